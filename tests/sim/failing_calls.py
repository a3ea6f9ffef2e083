"""Fails each write, write-back or sync of a storage workload in turn, and checks that nothing is lost."""

import errno
import os
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from bkctl.storage.entry_log import log_ids
from bkctl.storage.gc.log_usage import open_log, scan_log
from tests.sim.disk import Disk, Loss, SimFs
from tests.sim.storage_node import StorageNode
from tests.sim.storage_workloads import Work, check

SECTOR_BYTES = 512


class BookieStoppedError(Exception):
    """The bookie has stopped because its journal failed."""


class EnduringNode(StorageNode):
    """A bookie that survives a failed checkpoint, and stops if its journal fails."""

    def sync(self) -> None:
        try:
            super().sync()
        except OSError as error:
            raise BookieStoppedError from error

    def checkpoint(self) -> None:
        with suppress(OSError):
            super().checkpoint()


@dataclass
class Fault:
    """A failure of the `nth` call of one kind, counted from 0. `struck` is set once it has occurred."""

    kind: str  # "write", "write back" or "sync"
    nth: int
    number: int = errno.EIO
    torn: bool = False  # write half of the data first, rounded down to a sector
    struck: bool = False

    def strikes(self, kind: str) -> bool:
        if kind != self.kind or self.struck:
            return False
        self.nth -= 1
        self.struck = self.nth < 0
        return self.struck


@contextmanager
def failing(fault: Fault) -> Iterator[None]:
    """Inject `fault` into the simulated disks. A failed sync loses its pages even if a later one succeeds."""
    write = SimFs.write

    def failing_write(self: SimFs, fd: int, data: Any, offset: int) -> None:
        if fault.strikes("write"):
            if fault.torn:
                end = (offset + len(data) // 2) // SECTOR_BYTES * SECTOR_BYTES
                write(self, fd, bytes(data)[: max(0, end - offset)], offset)
            raise OSError(fault.number, os.strerror(fault.number))
        write(self, fd, data, offset)

    def losing_pages(kind, call):
        def failing_call(self, fd):
            if fault.strikes(kind):
                file, _ = self._open[fd]
                file.data[:] = file.durable
                file.unsynced.clear()
                raise OSError(fault.number, os.strerror(fault.number))
            call(self, fd)

        return failing_call

    sync, write_back = losing_pages("sync", SimFs.fdatasync), losing_pages("write back", SimFs.write_back)
    with patch.multiple(SimFs, write=failing_write, fdatasync=sync, fsync=sync, write_back=write_back):
        yield


def fences_in_the_end(work: Work) -> Work:
    def both(node: StorageNode) -> None:
        work(node)
        node.fence(77)
        node.sync()
        node.checkpoint()

    return both


def struck_everywhere(work: Work, kind: str, layout: dict[str, int], **fault: Any) -> int:
    """Inject the fault at each call of this kind in turn, and return the number of calls."""
    nth = 0
    while True:
        disk = Disk()
        strike = Fault(kind, nth, **fault)
        before = EnduringNode(disk, **layout)
        stopped = False
        with failing(strike):
            try:
                before.start()
                fences_in_the_end(work)(before)
            except BookieStoppedError, OSError:
                stopped = True
        if not strike.struck:
            return nth
        where = f"{kind} {nth}"
        if not stopped:
            check(before, before, f"{where}, before the restart")
        before.close()
        for loss in (Loss.ALL, Loss.NOTHING):
            after = StorageNode(disk.after_power_loss(loss, random.Random(nth)), **layout)
            after.start()
            check(before, after, f"{where}, the disk keeps {loss.value}")
            parse_entry_logs(after)
            after.close()
        nth += 1


def parse_entry_logs(node: StorageNode) -> None:
    """Parse all entry logs. Raises CorruptDataError if one is corrupt."""
    for current in node.storage.current_directories:
        for log_id in log_ids(current, node.fs):
            with open_log(node.fs, current / f"{log_id:x}.log") as (reader, size_bytes):
                list(scan_log(reader, size_bytes))
