"""Checks for files and directories, and raises OSError if a path cannot be examined.

Since Python 3.14, the methods of `Path` return False after any error. A failing disk or a missing permission
would then look like a missing file, which a command may skip or create again.
"""

import errno
import os
import stat
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def path_exists(path: Path) -> bool:
    return _mode(path) is not None


def is_directory(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path) or 0)


def is_regular_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path) or 0)


def names_file(word: str) -> bool:
    """Return whether an argument that may also be a name or a value is the path of a file.

    An error means no, so that a name works in any directory, for example after `sudo -u bookkeeper` in /root.
    """
    return os.path.isfile(word)


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
    except ValueError:  # no file can have this name
        pass
    return None
