"""Reads a file that lists ledgers or entry ranges."""

from pathlib import Path

from bkctl.errors import BadInputError
from bkctl.runtime import text as user_text

_FILE_BYTES_MAX = 64 << 20


def read_words(path: Path) -> list[str]:
    """Return the words of the file. Raises BadInputError."""
    try:
        with path.open("rb") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise BadInputError(f"cannot read the ledgers in {path}: {error.strerror}") from error
    if len(data) > _FILE_BYTES_MAX:
        raise BadInputError(f"{path} is longer than {_FILE_BYTES_MAX:,} bytes; give it in parts")
    try:
        return user_text.decode(data).split()
    except UnicodeError as error:
        raise BadInputError(f"cannot read the ledgers in {path}: {error}") from error
