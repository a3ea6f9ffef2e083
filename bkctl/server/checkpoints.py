"""Schedules a bookie's checkpoints, and makes it read-only while they fail."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from functools import partial

from bkctl.config.bookie import BookieSettings
from bkctl.errors import CorruptDataError
from bkctl.runtime.tasks import wait_for
from bkctl.server.bookie import Bookie
from bkctl.server.directories.isolation import FailureIsolation
from bkctl.server.directories.labels import LabelWriter
from bkctl.server.life_cycle.ledger_identifier import LedgerIdentifier
from bkctl.server.mode import BookieMode
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.fs import NO_SPACE

log = logging.getLogger(__name__)

_RETRY_S = 1.0
_DEFERRAL_S = 1.0
_SUBJECT = "checkpoint"


class CheckpointSchedule:
    """Takes a checkpoint every flushInterval, and whenever the event `wanted` is set.

    Fast writers fill a write cache many times a second, and the labels and log marks take five syncs or more
    each time. Within `_DEFERRAL_S` of a checkpoint, the caches are therefore only flushed if that is allowed.
    The next checkpoint then follows within that time, even if the adds have stopped.
    """

    def __init__(
        self,
        settings: BookieSettings,
        checkpointer: Checkpointer,
        wanted: asyncio.Event,
        *,
        bookie: Bookie,
        isolation: FailureIsolation,
        labels: LabelWriter,
        identifier: LedgerIdentifier,
        mode: BookieMode,
    ) -> None:
        self._interval_s = settings.flush_interval_ms / 1000
        self._checkpointer = checkpointer
        self._wanted = wanted
        self._bookie = bookie
        self._isolation = isolation
        self._labels = labels
        self._identifier = identifier
        self._mode = mode

    def reconfigure(self, settings: BookieSettings) -> None:
        """Adopt a reloaded interval, which begins with a checkpoint."""
        if (interval_s := settings.flush_interval_ms / 1000) != self._interval_s:
            self._interval_s = interval_s
            self._wanted.set()

    async def take_first(self) -> None:
        """Advance the marks past the replayed records, so that repeated kills replay each record only once.

        A full disk only makes the bookie read-only. Raises OSError or CorruptDataError for other failures.
        """
        try:
            await self._isolation.checkpoint(self._checkpointer.checkpoint)
            self._labels.note_checkpoint()
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self._note_failure(error)
            self._mode.apply()

    async def run(self) -> None:
        """Take checkpoints until cancelled."""
        now_s = asyncio.get_running_loop().time
        timeout_s, defer_until_s = self._interval_s, -math.inf
        while True:
            await wait_for(self._wanted, timeout_s)
            defers = self._wanted.is_set() and now_s() < defer_until_s and self._checkpointer.can_defer_marks
            timeout_s = min(self._interval_s, _DEFERRAL_S) if defers else self._interval_s
            self._wanted.clear()
            try:
                if defers:
                    await self._flush(self._checkpointer.flush_caches)
                else:
                    await self.take()
                    defer_until_s = now_s() + _DEFERRAL_S
            except (OSError, CorruptDataError) as error:
                defer_until_s = -math.inf  # only a whole checkpoint shows that the failure has ended
                self._note_failure(error)
                self._mode.publish_soon()
                await asyncio.sleep(_RETRY_S)
            else:
                if self._mode.policy.set_reason(_SUBJECT, None):
                    self._mode.publish_soon()

    async def take(self) -> None:
        """Take a checkpoint, which durably writes all journaled data to the entry logs and indexes.

        Raises:
            OSError, CorruptDataError: The flush failed. No data is lost, and the next flush retries.
        """
        await self._flush(self._checkpointer.checkpoint)
        self._labels.note_checkpoint()

    async def _flush(self, flush: Callable[[Callable[[], None]], Awaitable[None]]) -> None:
        statistics = self._bookie.statistics
        started_ns = statistics.now_ns()
        try:
            await self._isolation.checkpoint(partial(flush, self._bookie.resume_writers))
        except OSError, CorruptDataError:
            statistics.failed_checkpoints += 1
            raise
        self._identifier.note_checkpoint()
        statistics.checkpoint.record(statistics.now_ns() - started_ns)

    async def take_last(self, failed: asyncio.Future[BaseException]) -> bool:
        """Take the final checkpoint and return whether it succeeded. It is abandoned if the bookie fails."""
        if unflushed_mib := sum(each.unflushed_bytes for each in self._bookie.storage.directories) >> 20:
            log.info(
                "flushing %d MiB before stopping; after a kill, the journal restores them", unflushed_mib
            )
        checkpoint = asyncio.ensure_future(self._checkpointer.last_checkpoint())
        try:
            await asyncio.wait((checkpoint, failed), return_when=asyncio.FIRST_COMPLETED)
        finally:
            checkpoint.cancel()  # does nothing if it is done
        (error,) = await asyncio.gather(checkpoint, return_exceptions=True)
        if failed.done():
            return False
        if error is not None:
            log.error("the last checkpoint failed, the next startup replays the journal: %s", error)
        return error is None

    def _note_failure(self, error: OSError | CorruptDataError) -> None:
        """Make the bookie read-only. Nothing is lost, because the journal keeps all unflushed records."""
        if self._mode.policy.set_reason(_SUBJECT, f"checkpoints fail: {error}"):
            log.error("checkpoint failed and will be retried: %s", error)
