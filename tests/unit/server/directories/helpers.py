"""Bookies with several ledger directories, on a file system whose disks fail on request."""

import asyncio
import errno
import os
import shutil
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

from bkctl.client.repair.peers import ClientPeers
from bkctl.formats.directory_record import ServiceState
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.directories.slot import DirectorySlot
from bkctl.server.start_stop import BookieServer
from bkctl.storage.disk_executor import DiskExecutor
from bkctl.storage.fs import OsFs
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.support.embedded_bookie import running_bookie
from tests.support.polling import eventually_async

ME = BookieId("bookie-1")
ONLINE, OFFLINE, RESTORING = ServiceState.ONLINE, ServiceState.OFFLINE, ServiceState.RESTORING
EREADONLY, EFENCED = ResultCode.EREADONLY.rc, ResultCode.EFENCED.rc
UNKNOWN = ResultCode.ETOOMANYREQUESTS.rc  # as protocol v2 reports it to a plain read of the Java client
EIO = ResultCode.EIO.rc

_hanging_threads: set[threading.Thread] = set()


@contextmanager
def hanging() -> Iterator[None]:
    """Mark the calling thread as blocked by a hung disk, so that `tick` ages its call."""
    _hanging_threads.add(threading.current_thread())
    try:
        yield
    finally:
        _hanging_threads.remove(threading.current_thread())


def _pools_of(server: BookieServer, slot: DirectorySlot) -> list[DiskExecutor]:
    return [server.view.threads._disks[slot.number].executor, slot.storage.thread, slot.storage.read_pool]


def _hangs(pool: DiskExecutor) -> bool:
    return not _hanging_threads.isdisjoint(pool._threads)


def tick(server: BookieServer, count: int) -> None:
    """Let `count` seconds pass for the detection of hung disks.

    These ticks take no time, so a healthy background call could last for all of them. A pool therefore makes
    progress before each tick, unless one of its threads is `hanging`.
    """
    for _ in range(count):
        for slot in server.directories.slots:
            for pool in _pools_of(server, slot) if slot.in_service else ():
                if not _hangs(pool):
                    pool.note_progress()
        server.isolation._tick()


class FailingFs(OsFs):
    """Real files without syncs.

    Attributes:
        dead: Every call fails for the files whose path contains one of these texts.
        unwritable: Likewise, but only writes fail.
        hung: Writes to these files set `blocked`, and wait for `resumed`.
        steps_left: If set, the number of changes after which every change fails.
    """

    def __init__(self) -> None:
        self.dead: set[str] = set()
        self.unwritable: set[str] = set()
        self.hung: set[str] = set()
        self.number = errno.EIO
        self.blocked = threading.Event()
        self.resumed = threading.Event()
        self.steps_left: int | None = None
        self._paths: dict[int, str] = {}

    def _check(self, path: object, *, writes: bool = False) -> None:
        if writes and any(text in str(path) for text in self.hung):
            assert threading.current_thread() is not threading.main_thread(), "the event loop would hang"
            with hanging():
                self.blocked.set()
                assert self.resumed.wait(600)
        if any(text in str(path) for text in (*self.dead, *(self.unwritable if writes else ()))):
            raise OSError(self.number, os.strerror(self.number))
        if writes and self.steps_left is not None and not str(path).endswith(".txn"):
            if self.steps_left <= 0:
                raise OSError(errno.ENOMEM, "the process was killed")  # a cause that fails no directory
            self.steps_left -= 1

    def open(self, path: Path, flags: int) -> int:
        self._check(path)
        fd = super().open(path, flags)
        self._paths[fd] = str(path)
        return fd

    def read(self, fd: int, size_bytes: int, offset: int) -> bytes:
        self._check(self._paths[fd])
        return super().read(fd, size_bytes, offset)

    def write(self, fd: int, data: Any, offset: int) -> None:
        self._check(self._paths[fd], writes=True)
        super().write(fd, data, offset)

    def write_all(self, fd: int, buffers: Sequence[Any], offset: int) -> None:
        self._check(self._paths[fd], writes=True)
        super().write_all(fd, buffers, offset)

    def rename(self, old: Path, new: Path) -> None:
        self._check(new, writes=True)
        super().rename(old, new)

    def unlink(self, path: Path) -> None:
        self._check(path, writes=True)
        super().unlink(path)

    def fsync(self, fd: int) -> None:
        pass

    fdatasync = fsync


class Site:
    """The directories and the metadata store of `bookie-1`, which outlive its restarts."""

    def __init__(self, root: Path, count: int = 2, **settings: str) -> None:
        self.root = root
        self.metadata = MemoryStore()
        self.fs = FailingFs()
        self.disks = [root / f"disk-{number}" for number in range(count)]
        self.settings = {"ledgerDirectories": ",".join(map(str, self.disks)), **settings}

    @asynccontextmanager
    async def bookie(self, **settings: str) -> AsyncIterator[BookieServer]:
        async with running_bookie(
            self.root, metadata=self.metadata, fs=self.fs, peers=ClientPeers, **(self.settings | settings)
        ) as server:
            yield server

    async def start_others(self, stack: AsyncExitStack, count: int, first: int = 2) -> list[BookieServer]:
        """Start further bookies, numbered from `first`, with one ledger directory each."""
        return [
            await stack.enter_async_context(
                running_bookie(self.root / name, metadata=self.metadata, fs=FailingFs(), bookieId=name)
            )
            for name in (f"bookie-{first + number}" for number in range(count))
        ]

    async def flush_past_timeout(self, server: BookieServer, number: int) -> None:
        """Flush, and let the timeout of a directory expire as soon as a write hangs.

        Only the calls of that directory age, because a short timeout could also expire for a healthy one. A
        write of the GC thread does not count, because it has no deadline.
        """
        flushing = asyncio.create_task(server.flush())
        pools = _pools_of(server, server.directories.slots[number])
        for pool in await eventually_async(lambda: [*filter(_hangs, pools)]):
            for _ in range(server.settings.directory_timeout_s + 1):
                pool.tick()
        await flushing

    def replace_disk(self, number: int) -> Path:
        """Install an empty disk, and return where the old one is now."""
        old = self.disks[number].with_name(f"old-{number}")
        shutil.rmtree(old, ignore_errors=True)
        self.disks[number].rename(old)
        self.disks[number].mkdir()
        return old


def states(server: BookieServer) -> list[ServiceState]:
    return [status.state for status in server.directories.statuses]


async def create_ledger(server: BookieServer, ledger_id: int, *, last: int | None = None) -> None:
    """Create the metadata of a ledger whose only bookie is `bookie-1`. It is closed if `last` is given."""
    metadata = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (ME,)),), password=b"")
    if last is not None:
        metadata = metadata.with_closed(EntryId(last), 0)
    await server.store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=1)
