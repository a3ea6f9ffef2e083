"""A whole bookie under a retention like Pulsar's, for weeks of virtual time.

One byte stands for 16 KiB, so a volume of 64 MiB behaves like one of 1 TiB whose compactions copy 100 MB/s.
The garbage collector has its default settings and its real intervals. Only the timers that watch for hung
disks and clients are slowed down, because they would dominate the run. The bookie gets no
help from backpressure: the workload never waits, however full the disk is.
"""

import asyncio
import heapq
import math
import os
import random
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import patch

from bkctl.formats import request_v2 as v2
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server import disk_watchdog, read_only
from bkctl.server.admission.backpressure import Backpressure
from bkctl.server.directories import isolation, labels, markers
from bkctl.server.gc import planner
from bkctl.server.gc.thread import GcThread
from bkctl.server.requests import memory_limiter
from bkctl.server.start_stop import BookieServer
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.sparse import space_of
from bkctl.types import DigestType, LedgerMetadata, MetadataState, Segment
from tests.support.embedded_bookie import KEY, Wire, metadata_store, read, running_bookie
from tests.support.packing import pack_entries
from tests.support.simulated_machine import simulated_machine
from tests.support.small_disks import MIB, SMALL_RESERVES, SmallDisks, Volume, small_disks
from tests.unit.server.gc_world import DIGESTER

HOUR_S = 3600
DAY_S = 24 * HOUR_S
DISK_BYTES = 64 * MIB

_SCALE = 16 << 10
_COPIED_BYTES_PER_S = 100e6
ENTRY_BYTES = 64 << 10
_ADDED_PER_DAY = 0.5  # in disks, outside the bursts
_BURST_FACTOR = 5  # for one hour of each day
_TOPICS = 12
_LONG_TOPICS = 3
_LIFE_S = {False: (2 * HOUR_S, 10 * HOUR_S), True: (3 * DAY_S, 9 * DAY_S)}  # by whether the topic is long
_LEDGER_ENTRIES = 4, 16
_STEP_S = 600
METADATA = LedgerMetadata(
    1, 1, 1, (Segment(0, ("bookie-1",)),), MetadataState.OPEN, digest_type=DigestType.CRC32C, password=b""
)


class LogVolume(Volume):
    """Leaves out the indexes, because their substitutes never shrink."""

    @property
    def used_bytes(self) -> int:
        currents = self.root.glob("*/current")
        files = (each for current in currents for each in os.scandir(current) if each.is_file())
        return self.foreign_bytes + sum({each.inode(): space_of(each.stat()) for each in files}.values())


@dataclass
class _Ledger:
    ledger_id: int
    entries_max: int
    is_long: bool
    entries: int = 0


@dataclass
class Outcome:
    """What the bookie has done so far."""

    added_bytes: int = 0
    copied_bytes: int = 0
    rejected_adds: int = 0
    usage_max: float = 0.0
    live_shares: list[float] = field(default_factory=list)  # at the end of each day


def entry_of(ledger_id: int, entry_id: int) -> bytes:
    payload = (b"%07d/%07d " % (ledger_id, entry_id)) * (ENTRY_BYTES // 16)
    (packed,), _ = pack_entries(DIGESTER, ledger_id, entry_id, entry_id - 1, 0, [payload])
    return packed


class Retention:
    """Topics that roll their ledgers, and a retention that deletes them by age and by the size of each disk.

    With one disk, the journal shares it. With several, it has its own.
    """

    server: BookieServer

    def __init__(self, home: Path, fs: SmallDisks, disks: int, seed: int) -> None:
        self.outcome = Outcome()
        self._home, self._fs = home, fs
        self._random = random.Random(seed)
        self._nodes = MemoryStore()
        self._volumes = [LogVolume(home / f"disk-{number}", DISK_BYTES) for number in range(disks)]
        journal = self._volumes[0] if disks == 1 else LogVolume(home / "journal-disk", DISK_BYTES // 4)
        fs.volumes += {each.root: each for each in (*self._volumes, journal)}.values()
        self._settings = SMALL_RESERVES | {
            "journalDirectories": str(journal.root / "journal"),
            "ledgerDirectories": ",".join(str(each.root / "ledgers") for each in self._volumes),
            "dbStorage_writeCacheMaxSizeMb": str(4 * disks),
            "bkctl.ledgerReserveBytes": str(MIB),
            "bkctl.checkFirstAdds": "true",
            "diskCheckInterval": str(_STEP_S * 1000),
        }
        self._open: list[_Ledger | None] = [None] * (_TOPICS * disks)
        self._live: dict[int, _Ledger] = {}
        self._expiries: list[tuple[float, int]] = []

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run one incarnation of the bookie."""
        self._store = await metadata_store(self._nodes)
        try:
            async with running_bookie(
                self._home, metadata=self._nodes, fs=self._fs, **self._settings
            ) as server:
                self.server, self._wire = server, await Wire.to(server)
                yield
                status = server.collector.status()
                assert status.error is None
                self.outcome.copied_bytes += status.counters.copied_bytes
        finally:
            await self._store.close()

    async def run_day(self, live_share_max: float) -> None:
        """Add a day's entries, with a burst at a random hour. Old ledgers go to keep within the share."""
        burst_hour, owed = self._random.randrange(24), 0.0
        for step in range(DAY_S // _STEP_S):
            factor = _BURST_FACTOR if step * _STEP_S // HOUR_S == burst_hour else 1
            owed += factor * _ADDED_PER_DAY * len(self._volumes) * DISK_BYTES / ENTRY_BYTES * _STEP_S / DAY_S
            for _ in range(count := int(owed)):
                await self.add()
                await self._expire(live_share_max)
                await asyncio.sleep(_STEP_S / count)
            owed -= count
        self.outcome.live_shares.append(max(self.live_shares()))

    async def fill(self, live_share: float) -> None:
        """Add entries to the long topics at the usual rate, until they take this share or one is rejected."""
        while max(self.live_shares()) < live_share and await self.add(_LONG_TOPICS):
            await asyncio.sleep(DAY_S * ENTRY_BYTES / DISK_BYTES / _ADDED_PER_DAY / len(self._volumes) / 5)

    async def add(self, topics: int = _TOPICS) -> bool:
        """Add one entry to one of the first `topics` of any group, and return whether it was accepted."""
        topic = self._random.randrange(topics) + _TOPICS * self._random.randrange(len(self._volumes))
        if (ledger := self._open[topic]) is None:
            ledger_id, _ = await self._store.ledgers.create(METADATA, None, creator_token=1)
            ledger = _Ledger(
                ledger_id, self._random.randint(*_LEDGER_ENTRIES), topic % _TOPICS < _LONG_TOPICS
            )
            self._open[topic] = self._live[ledger_id] = ledger
        response = await self._wire.ask(v2.AddRequest(0, KEY, entry_of(ledger.ledger_id, ledger.entries)))
        if response.rc:
            self.outcome.rejected_adds += 1
            return False
        ledger.entries += 1
        self.outcome.added_bytes += ENTRY_BYTES
        if ledger.entries == ledger.entries_max:
            self._open[topic] = None
            life_s = self._random.uniform(*_LIFE_S[ledger.is_long])
            heapq.heappush(self._expiries, (asyncio.get_running_loop().time() + life_s, ledger.ledger_id))
            usage = max(each.used_bytes for each in self._volumes) / DISK_BYTES
            self.outcome.usage_max = max(self.outcome.usage_max, usage)
        return True

    def live_shares(self) -> list[float]:
        """Return the share of each disk that the entries of the existing ledgers take."""
        entries = [0] * len(self._volumes)
        for ledger in self._live.values():
            entries[ledger.ledger_id % len(entries)] += ledger.entries
        return [count * ENTRY_BYTES / DISK_BYTES for count in entries]

    async def _expire(self, live_share_max: float) -> None:
        while self._expiries and self._expiries[0][0] <= asyncio.get_running_loop().time():
            await self._delete(heapq.heappop(self._expiries)[1])
        await self.delete_down_to(live_share_max)

    async def delete_down_to(self, live_share_max: float) -> None:
        """Delete the closed ledgers of each disk that expire next, until its live share is low enough."""
        for number, share in enumerate(self.live_shares()):
            if share <= live_share_max:
                continue
            for _, ledger_id in sorted(self._expiries):
                if ledger_id % len(self._volumes) == number and self.live_shares()[number] > live_share_max:
                    await self._delete(ledger_id)

    async def _delete(self, ledger_id: int) -> None:
        if self._live.pop(ledger_id, None) is not None:
            await self._store.ledgers.delete(ledger_id)

    async def check_entries(self) -> None:
        """Read every acknowledged entry of the existing ledgers."""
        for ledger in self._live.values():
            for entry_id in range(ledger.entries):
                response = await self._wire.ask(read(ledger.ledger_id, entry_id))
                assert response.entry == entry_of(ledger.ledger_id, entry_id), (ledger, entry_id, response.rc)


@contextmanager
def slow_watchdogs() -> Iterator[None]:
    """Slow down the timers that watch for hung disks and clients."""
    with ExitStack() as stack:
        for module, name in (
            (disk_watchdog, "_SAMPLE_S"),
            (isolation, "TICK_S"),
            (labels, "INTERVAL_S"),
            (markers, "_POLL_S"),
            (memory_limiter, "_CHECK_S"),
        ):
            stack.enter_context(patch.object(module, name, 10 * HOUR_S))
        yield


@contextmanager
def retention(
    home: Path, disks: int, seed: int = 0, *, holes: bool = False
) -> Iterator[tuple[asyncio.Runner, Retention]]:
    """Yield the runner of a simulated machine, and the workload of its bookie."""
    real_advance, share = GcThread.advance, 1.0

    async def advance(thread, steps):
        nonlocal share
        reached = await real_advance(thread, steps)
        share = thread._collector.storage.io._scheduler._reserved_share(IoClass.COMPACTION)
        return reached

    def pause_s(_policy, copied, _took_s):
        """Let the last step take the time of its real size, beside clients that are always active."""
        return _SCALE * copied.size_bytes / _COPIED_BYTES_PER_S / share

    with ExitStack() as stack:
        stack.enter_context(slow_watchdogs())
        stack.enter_context(patch.object(planner, "rate_pause_s", pause_s))
        stack.enter_context(patch.object(GcThread, "advance", advance))
        stack.enter_context(patch.object(Backpressure, "limit_adds"))
        stack.enter_context(patch.object(read_only, "_BYTES_PER_S_MAX", read_only._BYTES_PER_S_MAX / _SCALE))
        fs, runner = stack.enter_context(small_disks()), stack.enter_context(simulated_machine())
        fs.has_holes = holes
        runner.get_loop()._clock._deadline_s = math.inf
        yield runner, Retention(home, fs, disks, seed)
