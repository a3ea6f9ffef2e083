"""Lets work that spans directories continue when one of their disks hangs.

Such work leaves each disk access to a thread of that ledger directory, and waits for the result. When the
directory goes offline, the wait ends with OSError, so the caller treats a hung disk like a failed one. A
directory that cannot go offline has such threads too, because their age shows which disk hangs.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, cast

from bkctl.config.bookie import BookieSettings
from bkctl.server.directories.probe import paths_of
from bkctl.storage.disk_executor import DiskExecutor, NewPool
from bkctl.storage.fs import Fs
from bkctl.storage.pools import start_in

TICK_S = 1.0
_THREADS_MAX = 4  # per directory
_CONTROL_THREADS_MAX = 8


@dataclass(slots=True)
class _Disk:
    """The threads of a ledger directory and its index directory, and the files that they have opened."""

    executor: DiskExecutor
    fds: set[int] = field(default_factory=set)
    abandoned: bool = False


class DirectoryThreads:
    """Runs short calls on the threads of the ledger directory that they access.

    A path must be a configured directory, its `current` directory or a file in that. `fs` passes every call
    to `run`. A call that already runs on these threads must use neither.

    `control` is the pool for the steps of a start or a shutdown, and for the small files of journal
    directories. Its owner shuts it down after `close`, which runs on it.
    """

    def __init__(self, settings: BookieSettings, fs: Fs, new_pool: NewPool) -> None:
        self.control = new_pool(_CONTROL_THREADS_MAX, "control")
        self._new_pool = new_pool
        numbers = range(len(settings.ledger_directories))
        self._disks = {number: self._new_disk() for number in numbers}
        self._roots = {Path(path): number for number in numbers for path in paths_of(settings, number)}
        self._currents = {path / "current": number for path, number in self._roots.items()}
        self._timeout_s = settings.directory_timeout_s
        self._fs = fs
        self.fs = cast(Fs, _DelegatingFs(fs, self._find))

    def run[Result](self, path: str | Path, call: Callable[..., Result], *arguments: object) -> Result:
        """Run a call that accesses `path`, and block. Raises OSError once its directory is abandoned."""
        return _run(self._find(Path(path)), call, *arguments)

    def inspect[Result](self, current: Path, call: Callable[[Path], Result]) -> Result:
        """Run a call that accesses a `current` directory without `fs`, and give it the path to use."""

        def locate_and_call() -> Result:
            with self._fs.locate(current) as located:
                return call(located)

        return self.run(current, locate_and_call)

    def start[Result](
        self, path: str, call: Callable[..., Result], *arguments: object
    ) -> asyncio.Future[Result]:
        """Start such a call from the event loop. The caller need not wait for it."""
        disk = self._find(Path(path))
        future = start_in(disk.executor if disk else self.control, call, *arguments)
        future.add_done_callback(lambda done: done.cancelled() or done.exception())
        return future

    def tick(self) -> None:
        """Note that `TICK_S` has passed. Unlike a clock, this ignores a pause of the whole process."""
        for disk in self._disks.values():
            disk.executor.tick()

    @property
    def hung(self) -> list[int]:
        """The directories with a call that has exceeded the timeout, except those already abandoned."""
        return [n for n, disk in self._disks.items() if not disk.abandoned and self.is_overdue(disk.executor)]

    def oldest_ticks(self, number: int) -> int:
        """Return the age of a directory's oldest running call, or 0."""
        return self._disks[number].executor.oldest_ticks

    def is_overdue(self, executor: DiskExecutor) -> bool:
        """Return whether a job of an executor has exceeded the timeout."""
        return executor.oldest_ticks * TICK_S > self._timeout_s

    def abandon(self, number: int) -> None:
        """Fail the current and later calls of a directory, until `reset`."""
        self._disks[number].abandoned = True
        self._disks[number].executor.abandon()

    def is_blocked(self, number: int) -> bool:
        """Return whether an abandoned call of this directory has not returned yet."""
        disk = self._disks[number]
        return disk.abandoned and disk.executor.busy

    def release(self, number: int) -> None:
        """Wait for a directory's threads, and close the files of abandoned work. Blocks."""
        disk = self._disks[number]
        disk.executor.shutdown()
        while disk.fds:
            with suppress(OSError):
                self._fs.close(disk.fds.pop())

    def reset(self, number: int) -> None:
        """Accept calls again for a directory that is about to come online. Blocks."""
        if self._disks[number].abandoned:
            self.release(number)
            self._disks[number] = self._new_disk()

    def close(self) -> None:
        """Stop the threads, without waiting for abandoned calls. Blocks."""
        for disk in self._disks.values():
            disk.executor.shutdown(wait=not disk.abandoned)

    def _new_disk(self) -> _Disk:
        return _Disk(self._new_pool(_THREADS_MAX, "directory"))

    def _find(self, path: Path) -> _Disk | None:
        number = self._roots.get(path, self._currents.get(path, self._currents.get(path.parent)))
        return None if number is None else self._disks[number]


class _DelegatingFs:
    """Implements the methods of `Fs` whose first argument is a path or a descriptor, except `locate`.

    It has its own descriptors, because `release` may close a file that a caller still refers to.
    """

    def __init__(self, fs: Fs, find: Callable[[Path], _Disk | None]) -> None:
        self._fs = fs
        self._find = find
        self._files: dict[int, tuple[_Disk | None, int]] = {}
        self._descriptors = count()

    def open(self, path: Path, flags: int) -> int:
        disk, descriptor = self._find(path), next(self._descriptors)
        self._files[descriptor] = disk, _run(disk, self._open, disk, path, flags)
        return descriptor

    def _open(self, disk: _Disk | None, path: Path, flags: int) -> int:
        fd = self._fs.open(path, flags)
        if disk is not None:
            disk.fds.add(fd)
        return fd

    def close(self, descriptor: int) -> None:
        disk, fd = self._files.pop(descriptor)
        _run(disk, self._close, disk, fd)

    def _close(self, disk: _Disk | None, fd: int) -> None:
        if disk is not None:
            disk.fds.discard(fd)
        self._fs.close(fd)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return partial(self._delegate, getattr(self._fs, name))

    def _delegate[Result](
        self, method: Callable[..., Result], file: Path | int, *arguments: object
    ) -> Result:
        disk, target = self._files[file] if isinstance(file, int) else (self._find(file), file)
        return _run(disk, method, target, *arguments)


def _run[Result](disk: _Disk | None, call: Callable[..., Result], *arguments: object) -> Result:
    return call(*arguments) if disk is None else disk.executor.call(call, *arguments)
