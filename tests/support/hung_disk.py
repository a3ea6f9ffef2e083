"""A real bookie whose directories hang on request. It needs Linux and a C compiler, but not root.

Unlike a frozen file system, a directory here also blocks reads, `stat` and `close`.
"""

import ctypes
import mmap
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.bookie_process import BookieProcess, bkctl, numbered
from tests.support.http_client import HTTP

NAME = "bookie-1"
_WORKING, _ARMED = 0, 1
_SETTINGS = (
    "bkctl.directoryTimeoutSeconds=4",
    "diskCheckInterval=500",
    "flushInterval=3600000",
    "dbStorage_writeCacheMaxSizeMb=8",
    *map("=".join, HTTP.items()),
)


class _Shared(ctypes.Structure):
    _fields_ = (
        *(
            (name, ctypes.c_int64)
            for name in ("parent", "state", "blocked_calls", "longest_pause_ns", "report_bytes", "sync_ms")
        ),
        ("directory", ctypes.c_char * 1024),
        ("trigger", ctypes.c_char * 1024),
        ("report", ctypes.c_char * (1 << 20)),
    )


def build_library(directory: Path) -> Path:
    library, source = directory / "hung_disk.so", Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-fPIC", "-shared", source, "-o", library, "-ldl"], check=True)
    return library


class Disks:
    """Controls the directories below `root` for the processes that start with `prefix`."""

    def __init__(self, library: Path, home: Path) -> None:
        self.root, control = home / "disks", home / "control"
        self.root.mkdir()
        with control.open("w+b") as file:
            file.truncate(ctypes.sizeof(_Shared))
            self.shared = _Shared.from_buffer(mmap.mmap(file.fileno(), 0))
        self.shared.parent = os.getpid()
        self.prefix = [
            "env",
            f"LD_PRELOAD={library}",
            f"HUNG_DISK_CONTROL={control}",
            f"HUNG_DISK_ROOT={self.root}",
        ]

    def hang(self, name: str, trigger: str = "") -> None:
        """Hang a directory or file, from the next access to any path that contains `trigger`."""
        self.shared.directory, self.shared.trigger = bytes(self.root / name), trigger.encode()
        self.shared.blocked_calls, self.shared.state = 0, _ARMED

    def slow_down(self, name: str, sync_ms: int) -> None:
        """Let each sync in a directory take this long, until `thaw`."""
        self.shared.directory, self.shared.sync_ms = bytes(self.root / name), sync_ms

    def thaw(self) -> None:
        self.shared.state, self.shared.sync_ms = _WORKING, 0

    @property
    def violations(self) -> list[str]:
        """The calls that would have stalled the whole process if their disk had hung."""
        interpreter_startup = {"event loop: fstat /bookie.log", "event loop: fstat64 /bookie.log"}
        return sorted(set(self.shared.report.decode().splitlines()) - interpreter_startup)


@contextmanager
def bookie_on(disks: Disks, *settings: str, count: int = 2) -> Iterator[tuple[str, BookieProcess]]:
    """Yield a metadata URI and a bookie with the directories `journal`, `ledgers` and `index`.

    Those hold the ledgers with even ids, and `journal-2`, `ledgers-2` and `index-2` hold the others.
    With a `count` of 1, the bookie has only the first three.
    """
    uri = f"sqlite://{disks.root.parent}/metadata.db"
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    indexes = "indexDirectories=" + ",".join(map(str, numbered(disks.root, "index", count)))
    bookie = BookieProcess(
        uri,
        disks.root,
        NAME,
        [*_SETTINGS, indexes, *settings],
        journals=count,
        ledgers=count,
        prefix=disks.prefix,
    )
    try:
        bookie.start()
        yield uri, bookie
    finally:
        if bookie.process is not None:
            bookie.kill()
        disks.thaw()
