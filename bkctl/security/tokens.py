"""The tokens file, which maps the bearer tokens of the admin services to user names.

    # One user per line. `openssl rand -hex 32` generates a token.
    prometheus: 6f1e…
    alice: 90ab…

The file is reloaded when it changes. If the new content is invalid, the previous tokens stay in effect.
"""

import hashlib
import re
import stat
from contextlib import suppress
from pathlib import Path

from bkctl.errors import BadInputError
from bkctl.runtime.advice import quote
from bkctl.security.reloading_file import ReloadingFile
from bkctl.security.secrets import read_private

_BYTES_MAX = 1 << 20
_CHARS_MIN = 16
_TOKEN = re.compile(r"[A-Za-z0-9._~+/=-]+")  # the characters allowed in a bearer token


class TokensFile:
    """Authenticates bearer tokens against a file. Raises BadInputError if it is unreadable or invalid."""

    def __init__(self, path: Path) -> None:
        self._file = ReloadingFile(path, _read)

    def name_of(self, token: str) -> str | None:
        """Return the user who owns `token`, or None if the token is unknown."""
        self._file.refresh()
        return self._file.content.get(_hash(token))


def _read(path: Path) -> dict[bytes, str]:
    """Return {token hash: user}. Looking up hashes keeps the timing independent of how wrong a token is."""
    text = read_private(path, "the tokens of the admin services", _BYTES_MAX)
    with suppress(OSError):
        if path.stat().st_mode & stat.S_IWOTH:
            raise BadInputError(f"every user may add a token to {path}; run: chmod o-rwx {quote(path)}")
    return parse(text, str(path))


def parse(text: str, where: str) -> dict[bytes, str]:
    """Parse a tokens file. Raises BadInputError with the line number, but never with the token."""
    names: dict[bytes, str] = {}
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        name, colon, token = (part.strip() for part in line.rpartition(":"))
        if not colon or not name:
            problem = "expected 'NAME: TOKEN'"
        elif len(token) < _CHARS_MIN or not _TOKEN.fullmatch(token):
            problem = (
                f"a token needs {_CHARS_MIN} or more letters and digits; generate one with openssl rand "
                "-hex 32"
            )
        elif names.setdefault(_hash(token), name) != name:
            problem = "another user has the same token"
        else:
            continue
        raise BadInputError(f"{where}:{number}: {problem}")
    if not names:
        raise BadInputError(f"{where}: the file defines no tokens; add lines such as 'alice: TOKEN'")
    return names


def _hash(token: str) -> bytes:
    return hashlib.sha256(token.encode("utf-8", "surrogateescape")).digest()
