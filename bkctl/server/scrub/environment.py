"""The parts of a bookie that the scrubbers of all its ledger directories share."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TypeVar, TypeVarTuple

from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.underreplication import Underreplication
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.server.bookie import Bookie
from bkctl.server.integrity.check import Peers
from bkctl.storage.fs import Fs
from bkctl.types import BookieId

_THREADS_MAX = 2  # of the read pool, so that clients always find the others free

_Given = TypeVarTuple("_Given")
_Result = TypeVar("_Result")


def _now_ms() -> int:
    return int(time.time() * 1000)


@dataclass(frozen=True, slots=True)
class ScrubEnvironment:
    """The dependencies and settings of a scrub.

    Attributes:
        period_s: The interval between passes; 0 if they start only on request.
        repair_bytes_per_s: The rate of repairs, and of the scan of a log in which corruption was reported.
        flush: Makes all earlier changes durable in the entry logs and indexes.
        check_directories: Raises OSError if a directory has been replaced. It blocks.
        suspect_disk: Is called after an I/O error, so that the bookie checks whether a whole disk has failed.
    """

    bookie: Bookie
    bookie_id: BookieId
    ledgers: LedgerManager
    peers: Peers
    fs: Fs
    markers: Underreplication
    period_s: int
    repair_bytes_per_s: int
    repair_limiter: RateLimiter
    flush: Callable[[], Awaitable[None]]
    check_directories: Callable[[], None]
    suspect_disk: Callable[[], None] = lambda: None
    now_ms: Callable[[], int] = _now_ms
    _threads: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(_THREADS_MAX))

    async def in_thread(self, call: Callable[[*_Given], _Result], *given: *_Given) -> _Result:
        """Run a blocking call on the read pool."""
        async with self._threads:
            return await asyncio.get_running_loop().run_in_executor(
                self.bookie.storage.shared_pool, call, *given
            )
