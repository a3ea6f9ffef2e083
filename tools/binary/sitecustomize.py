"""Runs at the start of the bundled interpreter, to check the C library and to protect the unpacked files."""

import os
import sys

GLIBC_MIN = (2, 28)
COPY = "one-file"  # the name of the file's copy in its unpacked directory


class _Restorer:
    """Unpacks the one file again if its directory is deleted while this process runs.

    It is a finder that finds nothing, so it is called before each import. It keeps the directory's copy of
    the file open, so that the deletion does not affect it.
    """

    def __init__(self, launcher: int) -> None:
        self._launcher = launcher

    def find_spec(self, *_arguments: object) -> None:
        self.invalidate_caches()

    def invalidate_caches(self) -> None:
        if os.path.exists(sys.executable):
            return
        environment = os.environ | {"BKCTL_UNPACK_DIR": os.path.dirname(sys.prefix), "PATH": os.defpath}
        actions = [
            (os.POSIX_SPAWN_DUP2, self._launcher, 0),
            (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
        ]
        pid = os.posix_spawn("/bin/sh", ["sh", "/dev/stdin", "__unpack"], environment, file_actions=actions)
        os.waitpid(pid, 0)


def describe_unfit_library() -> str:
    """Return why the bundle cannot run with this system's C library, or ""."""
    try:
        found = os.confstr("CS_GNU_LIBC_VERSION") or ""
        if tuple(map(int, found.split()[1].split(".")[:2])) >= GLIBC_MIN:
            return ""
    except OSError, ValueError, IndexError:  # musl with a compatibility layer
        found = "another C library"
    return f"this build needs glibc {GLIBC_MIN[0]}.{GLIBC_MIN[1]} or newer, but this system has {found}"


def _protect_unpacked_files() -> None:
    copy = os.path.join(sys.prefix, COPY)
    if os.path.exists(copy):  # the archive has none
        sys.meta_path.insert(0, _Restorer(os.open(copy, os.O_RDONLY)))


if __name__ == "sitecustomize":
    if reason := describe_unfit_library():
        sys.stderr.write(f"bkctl: {reason}; use a newer system or a container image with glibc\n")
        os._exit(1)
    _protect_unpacked_files()
