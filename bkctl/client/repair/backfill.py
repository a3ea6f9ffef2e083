"""Backfills the replicas that bookies missed while a ledger was written or recovered.

This is the asyncio driver of `quorum.missing_replicas`. Writers and recoveries hand over their records of
missing replicas, and the backfill continues after the ledger is closed, for as long as the client runs. One
task per bookie reads the entries from other bookies and sends them unchanged, one batch at a time. It uses
separate connections, so that it does not delay adds.

Invariants:

- A bookie receives only entries that the ledger's metadata assigns to it. The metadata is read before each
  batch.
- All entries that are sent are confirmed.
- Nothing is sent while another client recovers the ledger, because that client may be replacing bookies.

Source: upstream LedgerFragmentReplicator.
"""

import asyncio
import logging
from collections.abc import Collection
from functools import partial
from typing import NamedTuple

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.repair.entry_copier import BATCH_ENTRIES_MAX, SINGLE_READS, EntryCopier
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import (
    BkctlError,
    NoSuchLedgerOnMetadataServerError,
    RequestTimeoutError,
)
from bkctl.formats.entry import Digester, read_header
from bkctl.metadata.ledgers import LedgerManager
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.missing_replicas import MissingReplicas
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime import running_time
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import cancel, wait_for
from bkctl.runtime.text import count_of, first_of
from bkctl.types import INVALID_ENTRY_ID, BookieId, BookieIndex, EntryId, LedgerId, MetadataState

LEDGERS_MAX = 10_000  # with a backlog
_PAUSE = 1  # between batches, as a multiple of the last batch's duration, to leave capacity for adds
_RETRY_S = 1
_RETRY_S_MAX = 10
_NAMED_LEDGERS_MAX = 5

log = logging.getLogger(__name__)


class _Backlog(NamedTuple):
    """The missing replicas of one ledger."""

    ledger_id: LedgerId
    missing_replicas: MissingReplicas
    digester: Digester


class Backfill:
    """Sends missing replicas to bookies in the background. Each client has one instance."""

    def __init__(
        self, pool: BookiePool, ledgers: LedgerManager, chooser: BookieWatcher, settings: ClientSettings
    ) -> None:
        self.pool = pool
        self.ledgers = ledgers
        self.chooser = chooser
        self.settings = settings
        self.entries = EntryCopier(pool, chooser, settings)
        self._backlogs: dict[
            MissingReplicas, _Backlog
        ] = {}  # a ledger's writer and recovery each have their own
        self._full = False
        self._tasks: dict[BookieId, asyncio.Task[None]] = {}
        self._closing = asyncio.Event()

    @property
    def closing(self) -> bool:
        return self._closing.is_set()

    def send(self, ledger_id: LedgerId, missing_replicas: MissingReplicas, digester: Digester) -> None:
        """Start backfilling `missing_replicas`, including any that are added to it in the meantime."""
        if not missing_replicas.by_bookie or self.closing or not self._has_capacity(missing_replicas):
            return
        self._backlogs[missing_replicas] = _Backlog(ledger_id, missing_replicas, digester)
        for bookie_id in missing_replicas.by_bookie:
            if bookie_id not in self._tasks:
                task = asyncio.create_task(self._serve(bookie_id), name=f"backfill for {bookie_id}")
                self._tasks[bookie_id] = task

    async def _serve(self, bookie_id: BookieId) -> None:
        try:
            await _BookieBackfill(self, bookie_id).run()
        finally:
            del self._tasks[bookie_id]  # so that the next `send` starts a new one

    def _has_capacity(self, missing_replicas: MissingReplicas) -> bool:
        was_full = self._full
        self._full = len(self._backlogs) >= LEDGERS_MAX and missing_replicas not in self._backlogs
        if self._full and not was_full:
            log.warning(
                "backfill queue is full (%d ledgers): further ledgers stay under-replicated", LEDGERS_MAX
            )
        return not self._full

    def backlogs_of(self, bookie_id: BookieId) -> list[_Backlog]:
        """Return the backlogs that include a bookie, and drop the backlogs that have become empty."""
        self._backlogs = {
            missing_replicas: backlog
            for missing_replicas, backlog in self._backlogs.items()
            if missing_replicas.by_bookie
        }
        return [
            backlog for backlog in self._backlogs.values() if bookie_id in backlog.missing_replicas.by_bookie
        ]

    def move_to_end(self, backlog: _Backlog) -> None:
        """Move a backlog to the end of the queue for the next round."""
        if self._backlogs.pop(backlog.missing_replicas, None):
            self._backlogs[backlog.missing_replicas] = backlog

    async def pause(self, seconds: float) -> None:
        """Sleep for `seconds`, or until the client starts closing."""
        await wait_for(self._closing, seconds)

    async def close(self) -> None:
        """Continue for up to `copies_linger_ms`, then stop and log the replicas that are still missing."""
        self._closing.set()
        if self._tasks:
            await running_time.wait(self._tasks.values(), self.settings.copies_linger_ms / 1000)
            await cancel(self._tasks.values())
        left = [backlog for backlog in self._backlogs.values() if backlog.missing_replicas.by_bookie]
        self._backlogs.clear()
        if left:
            log.warning("missing replicas could not be sent: %s", _describe(left))


def _describe(backlogs: Collection[_Backlog]) -> str:
    counts: dict[BookieId, int] = {}
    for backlog in backlogs:
        for bookie_id in backlog.missing_replicas.by_bookie:
            counts[bookie_id] = counts.get(bookie_id, 0) + backlog.missing_replicas.count(bookie_id)
    entries = ", ".join(
        f"{bookie_id} lacks up to {count_of(count, 'entry')}" for bookie_id, count in sorted(counts.items())
    )
    ledger_ids = dict.fromkeys(backlog.ledger_id for backlog in backlogs)
    return f"{entries} of ledger {first_of(ledger_ids, _NAMED_LEDGERS_MAX)}"


class _BookieBackfill:
    """Sends missing replicas to one bookie until it has all of them."""

    def __init__(self, sender: Backfill, bookie_id: BookieId) -> None:
        self._sender = sender
        self._bookie_id = bookie_id
        self._backoff = Backoff(_RETRY_S, _RETRY_S_MAX)
        self._failed: set[BookieId] = set()  # sources that did not respond to reads in this round

    async def run(self) -> None:
        sender = self._sender
        while sender.backlogs_of(self._bookie_id):
            last_try = sender.closing
            await self._round()
            if last_try:
                return
            await sender.pause(self._backoff.take())

    async def _round(self) -> None:
        """Process each ledger's backlog once, stopping at the first failure."""
        backlog = None
        self._failed.clear()
        try:
            if self._bookie_id in await self._sender.chooser.writable():
                for backlog in self._sender.backlogs_of(self._bookie_id):
                    await self._send(backlog)
            elif self._bookie_id in await self._sender.chooser.read_only():
                # It accepts nothing now, but it may turn out to lack nothing.
                for backlog in self._sender.backlogs_of(self._bookie_id):
                    await self._find_last_entry(backlog)
        except BkctlError as error:
            log.info("cannot send missing replicas to bookie %s: %s", self._bookie_id, error)
            if backlog is not None:  # its ledger may be the cause, so do not let it block the others
                self._sender.move_to_end(backlog)

    async def _send(self, backlog: _Backlog) -> None:
        """Send the bookie its missing entries of one ledger, skipping those that no source can provide.

        Raises:
            BkctlError: The bookie does not accept the entries, or the metadata cannot be read.
        """
        loop, first = asyncio.get_running_loop(), 0
        while True:
            began = loop.time()
            try:
                metadata = await self._sender.ledgers.read(backlog.ledger_id)
            except NoSuchLedgerOnMetadataServerError:
                backlog.missing_replicas.by_bookie.clear()
                return
            if metadata.value.state is MetadataState.IN_RECOVERY:
                return
            backlog.missing_replicas.update_metadata(metadata)
            await self._find_last_entry(backlog)
            missing = backlog.missing_replicas.missing(self._bookie_id, first, BATCH_ENTRIES_MAX)
            if missing is None:
                return
            ids = missing.entry_ids
            sources = {BookieIndex(i): b for i, b in enumerate(missing.ensemble) if i != missing.bookie_index}
            schedule = RoundRobinSchedule.of(metadata.value)
            bodies = await self._sender.entries.read(
                backlog.ledger_id, backlog.digester, schedule, sources, ids, self._failed
            )
            if bodies:
                await self._deliver(backlog, bodies)
                self._backoff.reset()
            if bodies:  # no source has the entries before them
                start = min(bodies)
                first = next((e for e in ids if e > start and e not in bodies), ids[-1] + 1)
            else:  # skip the entries that were tried
                first = ids[:SINGLE_READS][-1] + 1
            await self._sender.pause(_PAUSE * (loop.time() - began))

    async def _find_last_entry(self, backlog: _Backlog) -> None:
        if self._bookie_id in backlog.missing_replicas.last_entry_unknown:
            last_entry_id = await self._last_entry(backlog.ledger_id)
            backlog.missing_replicas.set_last_entry(self._bookie_id, last_entry_id)

    async def _last_entry(self, ledger_id: LedgerId) -> int:
        """Return the id of the target bookie's last entry, or -1 if it has none."""
        try:
            body = await self._sender.pool.channel(self._bookie_id, replication=True).read_last(ledger_id)
        except NEGATIVE:
            return INVALID_ENTRY_ID
        return read_header(body).entry_id

    async def _deliver(self, backlog: _Backlog, bodies: dict[EntryId, bytes]) -> None:
        """Store the entries on the bookie. Raises BookKeeperError if none is stored."""
        if self._sender.pool.channel(self._bookie_id, replication=True).outstanding_bytes:
            raise RequestTimeoutError(f"bookie {self._bookie_id} has not read the previous batch yet")
        stored = partial(self._record_stored, backlog)
        key = backlog.digester.master_key
        await self._sender.entries.store(self._bookie_id, backlog.ledger_id, key, bodies, stored)

    def _record_stored(self, backlog: _Backlog, entry_ids: set[EntryId]) -> None:
        firsts = sorted(entry_id for entry_id in entry_ids if entry_id - 1 not in entry_ids)
        lasts = sorted(entry_id for entry_id in entry_ids if entry_id + 1 not in entry_ids)
        for first, last in zip(firsts, lasts, strict=True):
            backlog.missing_replicas.stored(self._bookie_id, first, last)
