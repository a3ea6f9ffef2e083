"""The file arguments of operations, and the checks that their writers share."""

import errno
import os
from pathlib import Path
from typing import BinaryIO

from bkctl.errors import BadInputError, ConflictError
from bkctl.runtime.paths import is_directory, path_exists

FilePath = str | os.PathLike[str]


def path_or_stream(file: FilePath | BinaryIO) -> Path | BinaryIO:
    """Convert a file name to a path, and return a stream unchanged."""
    return Path(file) if isinstance(file, str | os.PathLike) else file


def require_new_file(path: Path) -> None:
    """Raise ConflictError if the file exists, and BadInputError if its directory does not."""
    if path_exists(path):
        raise ConflictError(f"{path} exists; name a new file")
    if not is_directory(path.parent):
        raise BadInputError(f"cannot write {path}: there is no directory {path.parent}")


def require_creatable_directory(directory: Path) -> None:
    """Raise the OSError that creating the directory with its parents would raise, without creating it."""
    existing = next(path for path in (directory, *directory.absolute().parents) if path_exists(path))
    if not is_directory(existing):
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(existing))
    if existing != directory and not os.access(existing, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(existing))
