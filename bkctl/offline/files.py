"""Read-only access to a bookie's files, which are opened with O_RDONLY."""

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from bkctl.errors import BadInputError, NotFoundError
from bkctl.storage.fs import OsFs, open_file

Read = Callable[[int, int], bytes]
"""`read(position, size_bytes)` returns those bytes, or fewer at the end of the file."""

_WINDOW_BYTES = 1 << 20


def file_status(path: Path) -> os.stat_result:
    """Return the status of a regular file. Raises NotFoundError, BadInputError for other types, OSError."""
    try:
        status = path.stat()
    except FileNotFoundError, NotADirectoryError:
        raise NotFoundError(f"no file {path}") from None
    if not stat.S_ISREG(status.st_mode):
        what = "a directory" if stat.S_ISDIR(status.st_mode) else "not a regular file"
        raise BadInputError(f"{path} is {what}; specify a file")
    return status


@contextmanager
def open_read_only(path: Path) -> Iterator[tuple[Read, int]]:
    """Open a regular file, and yield a read function and the file size. Raises as `file_status`."""
    size_bytes = file_status(path).st_size
    fs = OsFs()
    with open_file(fs, path) as fd:
        yield lambda position, size: fs.read(fd, size, position), size_bytes


def data_end(read: Read, start: int, file_bytes: int) -> int:
    """Return the position after the last nonzero byte, or `start` if only zeros follow it."""
    while file_bytes > start:
        at = max(start, file_bytes - _WINDOW_BYTES)
        kept = read(at, file_bytes - at).rstrip(b"\0")
        if kept:
            return at + len(kept)
        file_bytes = at
    return start


def next_nonzero(read: Read, position: int, file_bytes: int) -> int | None:
    """Return the position of the first nonzero byte at or after `position`, or None."""
    while position < file_bytes:
        data = read(position, min(_WINDOW_BYTES, file_bytes - position))
        rest = data.lstrip(b"\0")
        if rest:
            return position + len(data) - len(rest)
        if not data:
            return None
        position += len(data)
    return None
