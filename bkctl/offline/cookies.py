"""Compares the cookies in a bookie's directories with its configuration and the metadata store.

Source: upstream LegacyCookieValidation.
"""

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from bkctl.config.relative import UnusedDirectories
from bkctl.errors import CorruptDataError, NotFoundError
from bkctl.formats import cookie as cookie_format
from bkctl.formats.cookie import Cookie, format_field
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import is_directory

VERSION_NAME = "VERSION"


def read_version(directory: Path) -> tuple[Cookie, bytes]:
    """Return the cookie in a directory or its `current` subdirectory, and the cookie's exact bytes.

    Raises NotFoundError if the directory or its VERSION file is missing, CorruptDataError, or OSError.
    """
    path = version_path(directory)
    data = read_version_bytes(path)
    try:
        return cookie_format.decode(data), data
    except CorruptDataError as error:
        raise CorruptDataError(f"{path}: {error}") from error


def version_path(directory: Path) -> Path:
    """Return the path of the VERSION file, which is in `current` if that exists."""
    current = directory / "current"
    return (current if is_directory(current) else directory) / VERSION_NAME


def read_version_bytes(path: Path) -> bytes:
    """Read a VERSION file, up to just over the maximum size of a cookie. Raises as `read_version`."""
    try:
        with path.open("rb") as file:
            return file.read(cookie_format.MAX_COOKIE_BYTES + 1)
    except FileNotFoundError, NotADirectoryError:
        what = "no VERSION in" if is_directory(path.parent) else "no directory"
        raise NotFoundError(f"{what} {path.parent}; specify a directory that a bookie has written") from None


@dataclass(frozen=True, slots=True)
class CookieSource:
    """The cookie found in one location, or the reason why there is none.

    `problem` is that reason, such as "no VERSION" or "cannot be read: …". `absent` is True if the cookie does
    not exist, and False if it exists but is unreadable.
    """

    cookie: Cookie | None = None
    problem: str = ""
    absent: bool = False


@dataclass(frozen=True, slots=True)
class FieldComparison:
    """One cookie field across all locations. Values are as stored, or None if they are missing.

    If `same` is False, the bookie would refuse to start, and `fix` tells the operator what to do.
    """

    field: str
    configured: str | None
    stored: str | None
    directories: dict[str, str | None]
    same: bool
    fix: str | None = None


def version_source(name: str) -> CookieSource:
    """Read the cookie of a configured directory. Raises OSError."""
    try:
        return CookieSource(read_version(Path(name))[0])
    except NotFoundError:
        there = is_directory(Path(name))
        return CookieSource(problem="no VERSION" if there else "no directory", absent=True)
    except CorruptDataError as error:
        return CookieSource(problem=f"cannot be read: {error}")


def compare_cookies(
    configured: Cookie,
    stored: CookieSource | None,
    directories: Mapping[str, CookieSource],
    unused: UnusedDirectories | None = None,
) -> list[FieldComparison]:
    """Compare every cookie field across the configuration, the metadata store and the directories.

    `stored` is None if the metadata store is unavailable. Its fields are then omitted, as is the
    configuration's instance id, which comes from the store. `unused` is the result of `find_unused`.
    """
    presence = {name: source.problem or "present" for name, source in directories.items()}
    stored_presence = None if stored is None else stored.problem or "present"
    fix = _presence_fix(configured.bookie_id, stored, directories, unused)
    found = [FieldComparison("cookie", "present", stored_presence, dict(presence), fix is None, fix)]
    cookies = [source.cookie for source in (stored, *directories.values()) if source and source.cookie]
    for field, value_of in _FIELDS.items():
        if field == "index_directories" and not any(c.index_dirs for c in (configured, *cookies)):
            continue  # the indexes are in the ledger directories
        ours = None if field == "instance_id" and stored is None else value_of(configured)
        theirs = None if stored is None or stored.cookie is None else value_of(stored.cookie)
        on_disk = {
            name: value_of(source.cookie) if source.cookie else None for name, source in directories.items()
        }
        values = [value_of(cookie) for cookie in cookies]
        if ours is not None or (field == "instance_id" and stored is not None):
            values.append(ours)
        fix = _fix(field, ours, theirs, on_disk) if len(set(values)) > 1 else None
        found.append(FieldComparison(field, ours, theirs, on_disk, fix is None, fix))
    return [*found, _compare_layouts(configured, stored, directories)]


def _compare_layouts(
    configured: Cookie, stored: CookieSource | None, directories: Mapping[str, CookieSource]
) -> FieldComparison:
    """Compare layout versions, which may differ as long as none is too old."""

    def text(source: CookieSource | None) -> str | None:
        return str(source.cookie.layout_version) if source and source.cookie else None

    sources = [source.cookie for source in (stored, *directories.values()) if source and source.cookie]
    old = any(cookie.layout_version < cookie_format.OLDEST_LAYOUT_VERSION for cookie in sources)
    fix = "a layout before 3 has to be upgraded by the Apache BookKeeper that wrote it" if old else None
    layouts = {name: text(source) for name, source in directories.items()}
    return FieldComparison(
        "layout_version", str(configured.layout_version), text(stored), layouts, not old, fix
    )


_FIELDS: dict[str, Callable[[Cookie], str | None]] = {
    "bookie_id": lambda cookie: cookie.bookie_id,
    "journal_directories": lambda cookie: cookie.journal_dirs,
    "ledger_directories": lambda cookie: cookie.ledger_dirs,
    "index_directories": lambda cookie: cookie.effective_index_dirs,
    "instance_id": lambda cookie: cookie.instance_id,
}
_KEYS = {
    "journal_directories": "journalDirectories",
    "ledger_directories": "ledgerDirectories",
    "index_directories": "indexDirectories",
}


def _presence_fix(
    bookie_id: str,
    stored: CookieSource | None,
    directories: Mapping[str, CookieSource],
    unused: UnusedDirectories | None,
) -> str | None:
    if unused and unused.home:
        return str(unused)
    corrupt = [name for name, source in directories.items() if not source.cookie and not source.absent]
    absent = [name for name, source in directories.items() if source.absent]
    if corrupt:
        return (
            f"write VERSION in {corrupt[0]} again: copy it from another directory, or from the output of "
            f"'{Command('cookie show', bookie_id, '--raw')}'"
        )
    if stored is not None and stored.cookie is None and not stored.absent:
        return f"the cookie of {bookie_id} in the metadata store is corrupt: store the text of VERSION there"
    known = (stored is not None and stored.cookie is not None) or len(absent) < len(directories)
    if absent and known:
        return (f"{unused}; otherwise " if unused else "") + (
            f"{Path(absent[0]).absolute()} is missing, empty or foreign: mount the disk that belongs there; "
            "if its data is lost, leave it empty and start the bookie with --accept-empty"
        )
    if stored is not None and stored.absent and known:
        return (
            f"the metadata store has no cookie of {bookie_id}: check that it is the right store and bookie; "
            "if the cookie was deleted, store the text of VERSION there"
        )
    return None


def _fix(field: str, ours: str | None, theirs: str | None, on_disk: Mapping[str, str | None]) -> str:
    """Return advice for a field that differs."""
    written = {name: value for name, value in on_disk.items() if value is not None}
    if len(set(written.values())) > 1:
        usual = theirs or ours or next(iter(written.values()))
        name, value = next(item for item in written.items() if item[1] != usual)
        return (
            f"{name} has {format_field(value)}, unlike the others: it may belong to another bookie, or be "
            "out of date"
        )
    stored = next(iter(written.values()), theirs)
    if field == "instance_id":
        return (
            f"the directories belong to cluster {stored} and the metadata store is cluster {ours or theirs}: "
            "use the metadata store of their cluster, or empty directories"
        )
    if theirs is not None and written and theirs != stored:
        shown = format_field(theirs)
        return f"the metadata store has {shown}: is this the cookie of another bookie, or an old one?"
    if field == "bookie_id":
        return f"configure bookieId={stored}, or the advertisedAddress and bookiePort that produce this id"
    return f"configure {_KEYS[field]}={format_field(stored)}{_directories_hint(field, ours, stored)}"


def _directories_hint(field: str, ours: str | None, stored: str | None) -> str:
    if ours is None or stored is None:
        return ""
    mine, theirs = ([os.path.normpath(name) for name in _names(field, text)] for text in (ours, stored))
    if mine == theirs:
        return ": these are the same directories, but their names must be spelled as before"
    if sorted(mine) == sorted(theirs):
        return ": the same directories, but in their old order, which determines where a ledger is stored"
    if set(mine) > set(theirs):
        return ": without the new ones, since ledgers would then map to other directories"
    return ", or restore its directories"


def _names(field: str, text: str) -> list[str]:
    if field == "journal_directories":
        return text.split(",")
    return text.split("\t")[1:]
