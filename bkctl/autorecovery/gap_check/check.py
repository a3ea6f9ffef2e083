"""Checks the replicas of each ledger once it is closed, and of an open ledger once its writer is idle.

If the ack quorum is smaller than the write quorum, a bookie can miss entries without anyone but the writer
noticing, and the writer may be gone or may keep no record. The check therefore depends on no observed fault.

Invariants:

1. A closed ledger is finished only when a check finds all its replicas. It is checked again after its marker
   is removed, because Apache BookKeeper's workers compare only the ends of a fragment.
2. A ledger is checked only after it has been closed or idle for a while, so that adds in flight are no gaps.
3. A ledger is marked only while all its bookies are registered. An absence is left to the auditor, which
   applies the recovery delay and maintenance.
4. A ledger is not marked if a read-only bookie rejects its entries and has no replacement. No worker could
   remove that marker, which would block rolling restarts, and `health` reports the read-only bookie.
5. An unfinished import is checked only after its end.
6. The check pauses for three quarters of the time, because bookies serve clients and it may run in a bookie.

There is no upstream counterpart.
"""

import asyncio
import logging
import random
from collections.abc import Collection, Sequence
from itertools import batched
from typing import NamedTuple

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.components import ReplicationComponents
from bkctl.autorecovery.gap_check.backlog import Backlog, may_have_gaps
from bkctl.autorecovery.session_guard import SessionGuard
from bkctl.errors import BkctlError, MetadataStoreError, NotEnoughBookiesError
from bkctl.formats.entry import read_header
from bkctl.metadata.gap_check import GapCheckNodes
from bkctl.metadata.retry import is_temporary
from bkctl.metadata.watcher import watching
from bkctl.quorum.lac import NEGATIVE
from bkctl.replicas.fragments import LedgerFragment
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, LedgerId, LedgerMetadata, is_unfinished_import

_SETTLE_S = 5.0  # for which a ledger must be closed or idle
_PAUSE_S = 5.0  # between rounds, unless new ledgers are waiting
_CHECKING_S_MAX = 30.0  # in one round, so that an unresponsive bookie does not delay newer ledgers
_LEDGERS_AT_ONCE = 16
_PAUSE_FACTOR, _PAUSE_S_MAX = 3, 10.0  # relative to the duration of a batch
_OPEN_PER_ROUND = 250  # whose bookies are asked for their last entry
_OPEN_ENTRIES_PER_S = 100_000  # listed on average, because an open ledger can be checked many times

log = logging.getLogger(__name__)

_Ledger = tuple[LedgerId, LedgerMetadata]


class _End(NamedTuple):
    """The end of an open ledger on its bookies. `digest` changes with every add and explicit LAC."""

    last_entry_id: int
    digest: int


class GapCheck:
    """Takes part in its election, and checks while it is elected. Call `run` once, and cancel it to stop."""

    def __init__(self, parts: ReplicationComponents) -> None:
        self._parts = parts
        self._store = parts.client.metadata
        self._nodes = GapCheckNodes(self._store.tree, self._store.root)
        self._guard = SessionGuard(self._store.tree)
        self._clock = asyncio.get_running_loop().time
        self._random = random.Random(0)
        self._checked_ends: dict[LedgerId, int] = {}  # of open ledgers that had no gap, as digests
        self._open_due_s = 0.0
        self._rejecting: set[BookieId] = set()  # those that the log has reported

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            try:
                await self._store.tree.connected()
                in_doubt = await self._nodes.wait_until_elected()
                with watching(self._store.tree, in_doubt):
                    await self._guard.run(self._work(), in_doubt)
            except MetadataStoreError as error:
                if not is_temporary(error):
                    raise
                log.info("the gap check is waiting for the metadata store: %s", error)
            except BkctlError as error:
                log.warning("the gap check is interrupted, and will continue: %s", error)
            await asyncio.sleep(_PAUSE_S)

    async def _work(self) -> None:
        self._checked_ends.clear()
        backlog = Backlog(self._store, self._nodes)
        await backlog.load()
        while True:
            await self._store.underreplication.wait_until_enabled()
            await backlog.discover()
            await self._round(backlog)
            await backlog.save()
            if not backlog.has_new:
                await asyncio.sleep(_PAUSE_S)

    async def _round(self, backlog: Backlog) -> None:
        closed, unclosed = await self._select(backlog)
        count = min(len(unclosed), _OPEN_PER_ROUND) if self._clock() >= self._open_due_s else 0
        changed = await self._changed_ends(self._random.sample(unclosed, count))
        await asyncio.sleep(_SETTLE_S)
        await self._check_closed(closed, backlog)
        again = await self._changed_ends([each for each in unclosed if each[0] in changed])
        await self._check_idle({i: end for i, end in again.items() if end == changed[i]})

    async def _select(self, backlog: Backlog) -> tuple[list[_Ledger], list[_Ledger]]:
        """Take the ledgers of a round. Return the closed and the unclosed ones that can be checked now."""
        closed: list[_Ledger] = []
        unclosed: list[_Ledger] = []
        if not (taken := backlog.take()):
            return closed, unclosed
        registered = await self._parts.bookie_check.registered()
        async for group in self._store.ledgers.read_many(taken):
            for ledger_id, found in group:
                if not isinstance(found, LedgerMetadata) or not may_have_gaps(found):
                    self._checked_ends.pop(ledger_id, None)  # the auditor reports corrupt metadata
                elif is_unfinished_import(found) or not ledger_bookies(found) <= registered:
                    backlog.wait(ledger_id)
                elif found.closed:
                    self._checked_ends.pop(ledger_id, None)
                    closed.append((ledger_id, found))
                else:
                    backlog.wait(ledger_id)
                    unclosed.append((ledger_id, found))
        return closed, unclosed

    # -- closed ledgers --------------------------------------------------------------------------

    async def _check_closed(self, ledgers: list[_Ledger], backlog: Backlog) -> None:
        deadline_s = self._clock() + _CHECKING_S_MAX
        for batch in batched(ledgers, _LEDGERS_AT_ONCE):
            if self._clock() >= deadline_s:
                for ledger_id, _ in batch:
                    backlog.put_back(ledger_id)
                continue
            for (ledger_id, metadata), complete in zip(batch, await self._check_batch(batch), strict=True):
                if complete:
                    backlog.finish(ledger_id, metadata)
                elif complete is None:
                    backlog.fail(ledger_id)
                else:
                    backlog.wait(ledger_id)

    # -- open ledgers ----------------------------------------------------------------------------

    async def _changed_ends(self, ledgers: list[_Ledger]) -> dict[LedgerId, tuple[LedgerMetadata, _End]]:
        """Return the ledgers whose ends differ from those at their last successful check."""
        changed, deadline_s = {}, self._clock() + _SETTLE_S
        for batch in batched(ledgers, _LEDGERS_AT_ONCE):
            ends = await asyncio.gather(*(self._end(*ledger) for ledger in batch))
            for (ledger_id, metadata), end in zip(batch, ends, strict=True):
                if end is not None and end.digest != self._checked_ends.get(ledger_id):
                    changed[ledger_id] = metadata, end
            if self._clock() >= deadline_s:
                break
        return changed

    async def _end(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> _End | None:
        """Ask the last ensemble for the ledger's end. Return None if a bookie does not report it."""

        async def read(bookie_id: BookieId) -> tuple[int, bytes | None]:
            try:
                explicit_lac, last = await self._parts.client.pool.channel(bookie_id).read_lac(ledger_id)
            except NEGATIVE:
                return -1, None
            return (read_header(last).entry_id if last else -1), explicit_lac

        try:
            ends = await asyncio.gather(*map(read, metadata.last_segment.ensemble))
        except BkctlError as error:
            log.debug("cannot read the end of ledger %d: %s", ledger_id, error)
            return None
        last_entry_id = max(metadata.last_segment.first_entry_id - 1, *(entry_id for entry_id, _ in ends))
        return _End(last_entry_id, hash((metadata.created_ms, metadata.segments, *ends)))

    async def _check_idle(self, idle: dict[LedgerId, tuple[LedgerMetadata, _End]]) -> None:
        deadline_s = self._clock() + _CHECKING_S_MAX
        for batch in batched(idle, _LEDGERS_AT_ONCE):
            results = await self._check_batch([(ledger_id, idle[ledger_id][0]) for ledger_id in batch])
            for ledger_id, complete in zip(batch, results, strict=True):
                end = idle[ledger_id][1]
                listing_s = end.last_entry_id / _OPEN_ENTRIES_PER_S
                self._open_due_s = max(self._open_due_s, self._clock()) + listing_s
                if complete:
                    self._checked_ends[ledger_id] = end.digest
            if self._clock() >= deadline_s:
                return

    # -- checking and marking --------------------------------------------------------------------

    async def _check_batch(self, ledgers: Sequence[_Ledger]) -> list[bool | None]:
        """Check the ledgers as `_check` does, and then pause."""
        began_s, registered = self._clock(), await self._parts.bookie_check.registered()
        results = await asyncio.gather(*(self._check(*ledger, registered) for ledger in ledgers))
        if None not in results:  # otherwise the time was probably spent waiting
            await asyncio.sleep(min(_PAUSE_FACTOR * (self._clock() - began_s), _PAUSE_S_MAX))
        return results

    async def _check(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, registered: Collection[BookieId]
    ) -> bool | None:
        """Return whether the ledger has all its replicas, and mark it if not. Return None after a failure."""
        checked_ms = now_ms()
        try:
            if not ledger_bookies(metadata).issubset(registered):
                return False
            if await self._store.underreplication.read_marker(ledger_id) is not None:
                return False
            found = await self._parts.checker.check(ledger_id, metadata, registered, seed=checked_ms)
            if not found.fragments:
                return True
            lacking = {fragment.bookie_id: fragment for fragment in found.fragments if not fragment.gone}
            if not lacking or not await self._is_repairable(ledger_id, metadata, lacking.values()):
                return None
            is_current = (await self._store.ledgers.read(ledger_id)).value == metadata
            if is_current and ledger_bookies(metadata) <= await self._parts.bookie_check.registered():
                log.info("ledger %d lacks entries on %s", ledger_id, ", ".join(sorted(lacking)))
                await self._store.underreplication.add_missing(ledger_id, sorted(lacking), checked_ms)
        except MetadataStoreError:
            raise
        except BkctlError as error:
            log.debug("ledger %d cannot be checked for gaps now: %s", ledger_id, error)
            return None
        return False

    async def _is_repairable(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, fragments: Collection[LedgerFragment]
    ) -> bool:
        """Return whether any of the fragments has a bookie that accepts its entries, or a replacement."""
        replicator, writable = self._parts.fragment_replicator, await self._store.registration.writable()
        for fragment in fragments:
            if fragment.bookie_id in writable:
                self._rejecting.discard(fragment.bookie_id)
                return True
            try:
                await replicator.targets.replacement(metadata, fragment)
                return True
            except NotEnoughBookiesError as error:
                if not await replicator.rejects(ledger_id, metadata, fragment):
                    return True
                if fragment.bookie_id not in self._rejecting:
                    self._rejecting.add(fragment.bookie_id)
                    log.warning(
                        "a read-only bookie rejects missed entries of ledger %d: %s", ledger_id, error
                    )
        return False
