"""Lets the bookies in a test process reuse index processes, because starting one costs more than most tests.

A bookie kills its index process when it has closed the last database in it. With the pool, that process
stays, and serves the next bookie. The databases, the calls and the pipes are real all the same. A test of
the start or the end of these processes needs the marker `own_index_processes`.
"""

import os
import resource
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil

from bkctl.storage.rocksdb.process import _ExitedError, _Process

_IDLE_MAX = 4  # each keeps 18 file descriptors open
_DIRECTORIES_MAX = 200  # a process keeps a descriptor of every directory that it has served


def _inherited() -> tuple[object, ...]:
    """Return what a new process would inherit, and what tests change to inject faults."""
    limits = [resource.getrlimit(each) for each in (resource.RLIMIT_FSIZE, resource.RLIMIT_NOFILE)]
    return os.stat(".").st_ino, os.geteuid(), *limits


class IndexProcessPool:
    """Holds idle index processes. `lease` replaces the constructor of `_Process`."""

    def __init__(self) -> None:
        self._idle: list[_Process] = []
        self._lock = threading.Lock()
        self._inherited = _inherited()

    def lease(self, directory: Path) -> "_Process | _Lease":
        if _inherited() != self._inherited:
            return _Process(directory)
        with self._lock:
            process = self._idle.pop() if self._idle else None
        return _Lease(self, process or _Process(directory))

    def take_back(self, process: _Process) -> None:
        with self._lock:
            self._idle.append(process)
            if psutil.Process(process.child.pid).num_fds() > _DIRECTORIES_MAX:
                self._idle.pop().stop()
            elif len(self._idle) > _IDLE_MAX:
                self._idle.pop(0).stop()

    def clear(self) -> None:
        with self._lock:
            while self._idle:
                self._idle.pop().stop()


class _Lease:
    """One bookie's use of a process. After `stop`, calls fail as they do once a process has exited."""

    def __init__(self, pool: IndexProcessPool, process: _Process) -> None:
        self.child = process.child
        self._pool = pool
        self._process: _Process | None = process
        self._lock = threading.Lock()
        self._calls = 0  # in flight

    def open(self, number: int, directory_fd: int, arguments: tuple[object, ...]) -> int:
        with self._calling() as process:
            return process.open(number, directory_fd, arguments)

    def call(self, number: int, method: str, arguments: tuple[object, ...]) -> tuple[Any, int]:
        with self._calling() as process:
            return process.call(number, method, arguments)

    @contextmanager
    def _calling(self) -> Iterator[_Process]:
        with self._lock:
            if (process := self._process) is None:
                raise _ExitedError("its process was stopped")
            self._calls += 1
        try:
            yield process
        finally:
            with self._lock:
                self._calls -= 1

    def stop(self) -> None:
        with self._lock:
            process, self._process = self._process, None
            is_idle = not self._calls
        if process is not None and is_idle and self.child.poll() is None:
            self._pool.take_back(process)
        elif process is not None:
            process.stop()
