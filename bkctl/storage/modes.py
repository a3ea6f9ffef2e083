"""The modes of a bookie's files, which hold entries and master keys.

They are private whatever the umask allows. A directory with the set-group-ID bit is the exception, because
that is how an operator, or Kubernetes' `fsGroup`, shares it: its group may read what is created in it.

An index process imports this module, so it depends only on `os` and `stat`.
"""

import os
import stat

_Path = str | os.PathLike[str]


def directory_mode(path: _Path) -> int:
    """Return the mode of a new directory at `path`. Raises OSError if its parent is missing."""
    return 0o750 if os.stat(os.path.dirname(path) or ".").st_mode & stat.S_ISGID else 0o700


def open_descriptor(path: _Path, flags: int) -> int:
    """Call `os.open` with the mode of a bookie's file."""
    return os.open(path, flags, directory_mode(path) & 0o666 if flags & os.O_CREAT else 0)


def create_directories(path: _Path) -> None:
    """Create a directory and its parents, unless it exists. Raises OSError."""
    parent = os.path.dirname(path)
    if parent and not os.path.lexists(parent):
        create_directories(parent)
    try:
        os.mkdir(path, directory_mode(path))
    except OSError:
        if not os.path.isdir(path):
            raise


def restrict(path: _Path, allowed: int) -> None:
    """Remove the permissions that are not `allowed` from an existing file or directory. Raises OSError."""
    mode = stat.S_IMODE(os.stat(path).st_mode)
    if excess := mode & 0o777 & ~allowed:
        os.chmod(path, mode & ~excess)
