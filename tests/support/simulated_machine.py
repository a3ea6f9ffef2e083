"""Runs complete bookies in virtual time, without threads, processes or ports.

On a simulated machine, `running_bookie` starts the shipped bookie on a `SimEnvironment`. Its files are real,
so a test can corrupt, copy and swap them. Its timers keep their real values, because waiting costs almost
nothing. A job runs as soon as it is submitted, so a test of a hung disk, of a full or torn journal, of a race
between threads or of RocksDB's files needs a real machine.
"""

import asyncio
import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch

from bkctl.config.bookie import BookieSettings
from bkctl.server import bookie
from bkctl.server.environment import Environment
from bkctl.server.statistics import BookieStatistics
from bkctl.storage.disk_executor import offline_error
from bkctl.storage.index import database
from tests.sim.operator.bookie import SimEnvironment
from tests.sim.storage_node import InlineExecutor
from tests.support import embedded_bookie
from tests.support.file_engine import FileEngine
from tests.support.simulated_loop import SimulatedLoop, SimulatedPort


@contextmanager
def simulated_machine() -> Iterator[asyncio.Runner]:
    """Yield a runner in whose event loop all bookies are simulated."""
    loop = SimulatedLoop()
    with (
        loop.replace_clocks(),
        patch.object(embedded_bookie, "Environment", SimulatedEnvironment),
        patch.object(database, "_new_engine", lambda path, *_options: FileEngine(path)),
        patch.multiple(os, fsync=os.fstat, fdatasync=os.fstat),  # a closed file still fails
        # This would otherwise keep the real clock.
        patch.object(bookie, "BookieStatistics", partial(BookieStatistics, now_ns=time.monotonic_ns)),
        asyncio.Runner(loop_factory=lambda: loop) as runner,
    ):
        yield runner


class _Pool(InlineExecutor):
    """Rejects jobs once it is abandoned or shut down, as a `DiskExecutor` does."""

    def __init__(self) -> None:
        super().__init__()
        self._closed = False
        self.abandon = self.shutdown

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._closed = True

    def submit(self, fn: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        return super().submit(self.call, partial(fn, *arguments, **named))

    def call(self, fn: Callable[..., Any], /, *arguments: Any) -> Any:
        if self._closed:
            raise offline_error()
        return fn(*arguments)


class _Journal(SimEnvironment.journal_class):
    """A simulated journal that supports a clean shutdown."""

    def stop(self) -> None:
        self._queue.put(None)
        self._run(self._file.journal_id)  # commits the queue, and closes the file


class _Port:
    def __init__(self, bound: SimulatedPort) -> None:
        self.number = bound.number
        self._bound = bound

    async def hand_over(self) -> SimulatedPort:
        return self._bound

    async def close(self) -> None:
        self._bound.close()


class SimulatedEnvironment(SimEnvironment):
    """Keeps the shipped locks, cache sizes and index classes, which the simulators replace."""

    journal_class = _Journal
    lock_directories = Environment.lock_directories
    new_storage = Environment.new_storage
    open_log_metadata = Environment.open_log_metadata

    async def open_port(self, settings: BookieSettings) -> _Port:
        return _Port(asyncio.get_running_loop().bind(settings.port))

    def new_pool(self, threads_max: int, name: str) -> _Pool:
        return _Pool()
