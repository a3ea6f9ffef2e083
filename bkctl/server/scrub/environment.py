"""The parts of a bookie that the scrubbers of all its ledger directories share."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from math import ceil
from pathlib import Path

from bkctl.config.daily_window import DAY_S, DailyWindow
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.underreplication import Underreplication
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.timestamps import now_ms
from bkctl.server.bookie import Bookie
from bkctl.server.integrity.check import Peers
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.pools import Cancel, run_in
from bkctl.types import BookieId

SCAN_BYTES_MAX = 8 << 20  # two windows, each of which must fit a buffer of `LogScan`
_OVERDUE_PERIODS = 2
_THREADS_MAX = 2  # of a directory's read pool, so that clients always find the others free


@dataclass(slots=True)
class ScrubEnvironment:
    """The dependencies and settings of a scrub.

    Attributes:
        period_s: The interval between passes; 0 if they start only on request.
        hours: When periodic passes may read.
        repair_bytes_per_s: The rate of repairs, and of the scan of a log in which corruption was reported.
        flush: Makes all earlier changes durable in the entry logs and indexes.
        suspect_disk: Is called after an I/O error, so that the bookie checks whether a whole disk has failed.
        scan_bytes_max: The memory for the two windows of a scan.
    """

    bookie: Bookie
    bookie_id: BookieId
    ledgers: LedgerManager
    peers: Peers
    fs: Fs
    markers: Underreplication
    period_s: int
    hours: DailyWindow
    repair_bytes_per_s: int
    repair_limiter: RateLimiter
    flush: Callable[[], Awaitable[None]]
    suspect_disk: Callable[[], None] = lambda: None
    scan_bytes_max: int = SCAN_BYTES_MAX
    now_ms: Callable[[], int] = now_ms
    _threads: defaultdict[Path, asyncio.Semaphore] = field(
        default_factory=lambda: defaultdict(lambda: asyncio.Semaphore(_THREADS_MAX))
    )

    @property
    def scan_time_s(self) -> float:
        """The time for which a pass may read in each period. A period below a day may use a whole window."""
        return min(self.period_s, self.hours.length_s * max(self.period_s / DAY_S, 1))

    @property
    def overdue_s(self) -> int:
        """The time without a complete pass after which the scrub is overdue."""
        period_s = self.period_s if self.hours.always_open else ceil(self.period_s / DAY_S) * DAY_S
        return _OVERDUE_PERIODS * period_s

    async def in_repair_turn[*Given, Result](
        self, storage: DirectoryStorage, call: Callable[[*Given], Result], *given: *Given
    ) -> Result:
        """Run a call as `in_thread` does, once the directory's device has time for a repair."""
        async with take_turn(storage.io, IoClass.REPAIR):
            return await self.in_thread(storage, call, *given)

    async def in_thread[*Given, Result](
        self, storage: DirectoryStorage, call: Callable[[*Given], Result], *given: *Given
    ) -> Result:
        """Run a blocking call on a directory's read pool. Raises OSError if the directory goes offline."""
        async with self._threads[storage.directory]:
            return await run_in(storage.read_pool, call, *given, on_cancel=Cancel.ABANDON)
