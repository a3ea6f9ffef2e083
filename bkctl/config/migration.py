"""Preserves an existing bookie's directories and id if its configuration file is now parsed differently.

The build before 0.1.0 parsed some files differently: the last of several assignments to a key won,
journalDirectory had the same precedence as journalDirectories, and references were not resolved. A bookie
that was first started that way must still find its disks and its id.
"""

from pathlib import Path

from bkctl.config.file import ALIASES, ConfigValues
from bkctl.errors import BadInputError, CorruptDataError
from bkctl.formats import cookie as cookie_format
from bkctl.formats.cookie import Cookie

_DIRECTORIES = ("journalDirectories", "ledgerDirectories", "indexDirectories")


def preserve_legacy_values(found: ConfigValues) -> list[str]:
    """Override values in `found` with those that match the bookie's cookie, and return a warning for each."""
    before = {
        key: found.last[key] for key in (*_DIRECTORIES, "bookieId", "bookiePort") if found.last.get(key)
    }
    now = {key: _current_value(found, key) for key in before}
    if all(split(now[key]) == split(text) for key, text in before.items()):
        return []
    journals = [split(texts.get("journalDirectories", "")) for texts in (before, now)]
    cookie = next(
        filter(None, (_read_cookie(directories[0]) for directories in journals if directories)), None
    )
    warnings = []
    for key, text in before.items():
        if (
            cookie is not None
            and _cookie_matches(cookie, key, text)
            and not _cookie_matches(cookie, key, now[key])
        ):
            found.kept[key] = text
            other = f"reads {now[key]}" if now[key] else "rejects that value"
            warnings.append(
                f"{found.place(key)}: {key}: the bookie keeps {text} to match its cookie; a new bookie"
                f" {other}"
            )
    return warnings


def _current_value(found: ConfigValues, key: str) -> str:
    """Return the value under the current parsing rules, or "" if they reject it."""
    try:
        text = found.text(key, whole=key in _DIRECTORIES)[0]
        old = next((old for old, new in ALIASES.items() if new == key), key)
        return text or found.text(old, whole=True)[0]
    except BadInputError:
        return ""


def split(text: str) -> list[str]:
    """Split a comma-separated list, dropping empty items."""
    return [part.strip() for part in text.split(",") if part.strip()]


def _read_cookie(directory: str) -> Cookie | None:
    try:
        return cookie_format.decode(Path(directory, "current", "VERSION").read_bytes())
    except OSError, ValueError, CorruptDataError:  # ValueError: the path has a NUL
        return None


def _cookie_matches(cookie: Cookie, key: str, text: str) -> bool:
    if key == "bookieId":
        return cookie.bookie_id == text
    if key == "bookiePort":
        return cookie.bookie_id.rpartition(":")[2] == text
    stored = dict(
        zip(_DIRECTORIES, (cookie.journal_dirs, cookie.ledger_dirs, cookie.index_dirs), strict=True)
    )
    directories = split(text)
    joined = ",".join(directories)
    return stored.get(key) in (joined, "\t".join([str(len(directories)), *directories]))
