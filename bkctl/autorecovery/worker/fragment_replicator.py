"""Re-replicates one ledger fragment, and replaces its bookie in the ensemble.

The caller holds the ledger's replication lock.

Invariants:

1. A bookie leaves a segment only after its replacement has synced all entries of that ensemble position,
   except for entries without an intact replica that an operator has explicitly given up.
2. That is verified with the new bookie itself, after the metadata was read and while the lock is held.
3. Metadata changes by compare-and-set. If another process replaced the bookie first, its choice stands. The
   same write records the entries that were given up.
4. An entry without an intact replica does not stop the others. In a closed ledger the segment is split, so
   that only the ranges with such entries keep the old bookie.
5. A reserved bookie does not join an ensemble, because it may stop at any time.
6. A bookie that keeps rejecting its missing entries, or lacks the space for them, is replaced.
7. A bookie joins an ensemble only if readers cannot get another ledger's entries from it (`membership`).
8. An unfinished import is not re-replicated, because its entries are still arriving.

Source: upstream LedgerFragmentReplicator.
"""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.statistics import WorkerStatistics
from bkctl.autorecovery.worker.copy_size import SMALL_COPY_BYTES, is_small, measure_copy
from bkctl.autorecovery.worker.fragment_copy import FragmentCopy, TargetRejectedError
from bkctl.autorecovery.worker.space_budget import NoSpaceError, SendGuard, Shortage, SpaceBudget, unlimited
from bkctl.autorecovery.worker.target_choice import PlannedCopy, TargetChoice
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import reject_unfinished_import
from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    ConflictError,
    MetadataVersionError,
    ReadError,
    WriteError,
    WriteOnReadOnlyBookieError,
)
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.ledger_metadata import is_same_ledger
from bkctl.formats.loss_record import LossRecord
from bkctl.metadata.decommissioned import first_decommissioned
from bkctl.quorum.gaps import Gap
from bkctl.replicas.fragments import (
    LedgerFragment,
    current_fragment,
    movable_ranges,
    with_replacement,
    with_replacement_in,
)
from bkctl.replicas.membership import MembershipCheck, OtherLedgerError
from bkctl.replicas.sources import SegmentReader
from bkctl.replicas.space import copy_bytes
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import together
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, LedgerId, LedgerMetadata, Versioned

_VERIFICATIONS_MAX = 20  # of one target; each concurrent change of the metadata costs one
_BLOCKED_MAX = 10_000  # fragments that are remembered
_REJECTION_PAUSES_S = (1.0, 4.0)  # between the attempts to give a bookie its missing entries
_REJECTING_S = 60.0  # for this long after they all failed, the bookie gets one attempt for each fragment

log = logging.getLogger(__name__)


class UnreadableEntriesError(ReadError):
    """Some entries have no intact replica on a registered bookie. All others were copied where possible."""


class OpenFragmentRejectedError(WriteError):
    """A bookie keeps rejecting its entries, and cannot be replaced while their segment is open."""


class FragmentReplicator:
    """Re-replicates fragments of any ledger."""

    def __init__(
        self,
        client: BookKeeper,
        bookie_check: BookieCheck,
        copier: EntryCopier,
        throttle: ReplicationThrottle,
        evacuating: frozenset[BookieId] = frozenset(),
        *,
        ignore_space: bool = False,
    ) -> None:
        """The `evacuating` bookies receive no replicas, even if they are writable."""
        self._client = client
        self._ledgers = client.metadata.ledgers
        self._bookie_check = bookie_check
        self._copier = copier
        self._throttle = throttle
        self.statistics = WorkerStatistics()
        self.budget = SpaceBudget(client, ignore_space=ignore_space)
        self.targets = TargetChoice(client, bookie_check.checker, self.budget, evacuating)
        self._rejecting_until_s: dict[BookieId, float] = {}
        self._blocked: dict[
            tuple[LedgerId, LedgerFragment, bool], EntrySet
        ] = {}  # fragments of which nothing can move

    async def fill(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fragment: LedgerFragment,
        given_up: EntrySet | None = None,
    ) -> None:
        """Copy the missing entries to the fragment's bookie, or to another if it is gone or rejects them.

        `given_up` are entries whose loss an operator accepts if they have no intact replica. Raises
        UnreadableEntriesError if there are other such entries, OpenFragmentRejectedError, or NoSpaceError.
        """
        reject_unfinished_import(ledger_id, metadata)
        shortages: Sequence[Shortage] = ()
        if not fragment.gone:
            is_open = not metadata.closed and fragment.segment == metadata.last_segment
            try:
                unreadable = await self._refill(ledger_id, metadata, fragment)
                if blocked := unreadable - LossRecord.of(metadata).entries:
                    raise await self._unreadable(ledger_id, metadata, fragment, blocked)
                return
            except TargetRejectedError as error:
                if is_open:
                    raise OpenFragmentRejectedError(str(error)) from None
            except NoSpaceError as error:
                if is_open or error.is_contended:
                    raise
                shortages = error.shortages
            fragment = fragment.as_gone()
        metadata = (await self._read_again(ledger_id, metadata)).value
        if (full_fragment := current_fragment(metadata, fragment)) is None:
            return
        given_up = given_up or EntrySet(full_fragment.entries.step)
        excused = given_up | LossRecord.of(metadata).entries
        await self._require_progress(ledger_id, metadata, full_fragment, excused)
        copy = await self._plan(ledger_id, metadata, full_fragment, excused)
        target, unreadable = await self.targets.run(copy, shortages)
        await self._replace_bookie(ledger_id, metadata, full_fragment, target, unreadable, given_up)
        await self.targets.finish(copy, target)

    async def rejects(self, ledger_id: LedgerId, metadata: LedgerMetadata, fragment: LedgerFragment) -> bool:
        """Return whether a bookie keeps rejecting the first and the last entry of a fragment with gaps."""
        ends = sorted({fragment.gaps[0].first, fragment.gaps[-1].last})
        probe = replace(fragment, gaps=tuple(Gap(end, end, 1) for end in ends))
        try:
            await self._copy_back(ledger_id, metadata, probe)
        except (TargetRejectedError, BookKeeperError) as error:
            return isinstance(error, TargetRejectedError)
        return False

    async def _refill(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, fragment: LedgerFragment
    ) -> EntrySet:
        """Run `_copy_back` under a claim, unless the bookie has only missed a few adds or is read-only.

        Missed adds are entitled to the space of clients. A read-only bookie reports no space, and decides
        itself whether it accepts entries.
        """
        size_bytes = await self._measure(ledger_id, metadata, fragment, fragment.entries)
        has_missed_few = (
            size_bytes < SMALL_COPY_BYTES and fragment.entries.count < fragment.stripe.entry_count
        )
        if not has_missed_few:
            try:
                async with self.budget.claim(
                    ledger_id, fragment.bookie_id, size_bytes, is_repair=True
                ) as guard:
                    return await self._copy_back(ledger_id, metadata, fragment, guard)
            except NoSpaceError:
                if fragment.bookie_id not in await self._client.chooser.read_only():
                    raise
        return await self._copy_back(ledger_id, metadata, fragment)

    async def _copy_back(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fragment: LedgerFragment,
        guard: SendGuard = unlimited,
    ) -> EntrySet:
        """Copy to the fragment's own bookie like `_copy`, but retry unless the rejection is permanent."""
        bookie_id, clock = fragment.bookie_id, asyncio.get_running_loop().time
        pauses_s = iter(() if clock() < self._rejecting_until_s.get(bookie_id, 0) else _REJECTION_PAUSES_S)
        while True:
            try:
                return await self._copy(ledger_id, metadata, fragment, bookie_id, guard)
            except TargetRejectedError as error:
                if isinstance(error.reason, BookieHandleNotAvailableError):  # the auditor handles an absence
                    raise error.reason from None
                if isinstance(error.reason, WriteOnReadOnlyBookieError):
                    raise
                if (pause_s := next(pauses_s, None)) is None:
                    log.warning("ledger %d: %s keeps rejecting its entries: %s", ledger_id, bookie_id, error)
                    self._rejecting_until_s[bookie_id] = clock() + _REJECTING_S
                    raise
            await asyncio.sleep(pause_s)

    async def _require_progress(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, full_fragment: LedgerFragment, excused: EntrySet
    ) -> None:
        """Fail early if the last attempt moved nothing and its obstacle remains, to avoid useless copies."""
        key = ledger_id, full_fragment, metadata.closed
        if key in self._blocked and (blocked := self._blocked[key] - excused):
            salvage = await (await self._sources(ledger_id, metadata, full_fragment)).read(
                [blocked.first], set()
            )
            if salvage is not None and not salvage.found:
                raise await self._unreadable(ledger_id, metadata, full_fragment, blocked)
        self._blocked.pop(key, None)

    async def _read_again(self, ledger_id: LedgerId, known: LedgerMetadata) -> Versioned[LedgerMetadata]:
        """Read the ledger's metadata again. Raises ConflictError if the id now belongs to another ledger."""
        current = await self._ledgers.read(ledger_id)
        if not is_same_ledger(current.value, known):
            raise ConflictError("the ledger was deleted, and another ledger has its id now")
        return current

    async def _replace_bookie(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fragment: LedgerFragment,
        target: BookieId,
        unreadable: EntrySet,
        given_up: EntrySet,
    ) -> None:
        """Verify that `target` has every readable entry, and put it into the ensemble.

        The target may have garbage-collected what it was sent. The metadata is read before the verification,
        so the compare-and-set fails if the ledger was deleted and restored after it.
        """
        for _ in range(_VERIFICATIONS_MAX):
            current = await self._read_again(ledger_id, metadata)
            metadata, record = current.value, LossRecord.of(current.value)
            full_fragment = current_fragment(metadata, fragment)
            if full_fragment is None or (wanted := with_replacement(metadata, full_fragment, target)) is None:
                return
            lost, required = (
                (unreadable & full_fragment.entries) - record.entries,
                full_fragment.entries - unreadable,
            )
            blocked = bool(lost - given_up)
            if not blocked:
                wanted = record.with_entries(lost, now_ms()).stored_in(wanted)
            elif ranges := movable_ranges(metadata, full_fragment, lost):
                wanted = with_replacement_in(metadata, full_fragment, target, ranges)
                required &= EntrySet.of_ranges(required.step, ranges)
            else:
                if len(self._blocked) < _BLOCKED_MAX:
                    self._blocked[ledger_id, full_fragment, metadata.closed] = lost
                raise await self._unreadable(ledger_id, metadata, full_fragment, lost)
            gaps = await self._bookie_check.checker.find_missing_entries(
                ledger_id, metadata, full_fragment.stripe, target
            )
            if full_fragment.stripe.entries(gaps) & required:
                log.warning("ledger %d: %s lacks entries that it was sent; copying again", ledger_id, target)
                missing = replace(full_fragment, gaps=gaps, to=target, alternatives=())
                copy = await self._plan(ledger_id, metadata, missing, None)
                unreadable |= (await self.targets.run(copy))[1]
                continue
            try:
                await self._write(ledger_id, current, wanted, target)
            except MetadataVersionError:
                continue
            log.info("ledger %d: %s replaces %s", ledger_id, target, fragment.bookie_id)
            if blocked:
                raise await self._unreadable(ledger_id, metadata, full_fragment, lost)
            return
        raise ReadError(f"{target} keeps losing the entries that it is sent, or the metadata keeps changing")

    async def _write(
        self,
        ledger_id: LedgerId,
        current: Versioned[LedgerMetadata],
        wanted: LedgerMetadata,
        target: BookieId,
    ) -> None:
        """Write `wanted`. Raises ConflictError if the lock is lost, or `target` may not receive replicas."""
        store = self._client.metadata
        holds_lock, reserved, decommissioned = await together(
            store.underreplication.holds_lock(ledger_id),
            store.maintenance.reserved(),
            first_decommissioned(store, [target]),
        )
        if not holds_lock:  # the target may then delete its replica as over-replicated at any time
            raise ConflictError("its replication lock was lost during the copy")
        if target in reserved:
            raise ConflictError(f"{target} is in maintenance, so it cannot receive replicas")
        if not decommissioned:
            written = await self._ledgers.write(ledger_id, wanted, current.version)
            if not await first_decommissioned(store, [target]):
                return
            await self._ledgers.write(ledger_id, current.value, written.version)
        raise ConflictError(f"{target} was decommissioned during the copy")

    async def _unreadable(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, fragment: LedgerFragment, entries: EntrySet
    ) -> UnreadableEntriesError:
        self.statistics.unreadable_entries += 1
        why = (await self._sources(ledger_id, metadata, fragment)).no_replica(entries.first)
        extent = f"; in all, {entries} cannot be read" if entries.count > 1 else ""
        return UnreadableEntriesError(
            f"{why}{extent}; see '{Command('ledger accept-loss', ledger_id, '--dry-run')}'"
        )

    async def _sources(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fragment: LedgerFragment,
        target: BookieId | None = None,
    ) -> SegmentReader:
        segment = metadata.segment_at(fragment.segment.first_entry_id)
        return SegmentReader(
            self._copier, ledger_id, metadata, segment, await self._bookie_check.registered() - {target}
        )

    async def _measure(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, fragment: LedgerFragment, entries: EntrySet
    ) -> int:
        """Estimate the disk space for some entries of a fragment."""
        if is_small(metadata):
            return copy_bytes(metadata, entries.count)
        lacking = None if fragment.gone else fragment.bookie_id
        return await measure_copy(
            await self._sources(ledger_id, metadata, fragment, lacking), metadata, entries
        )

    async def _plan(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fragment: LedgerFragment,
        excused: EntrySet | None,
    ) -> PlannedCopy:
        measure = partial(self._measure, ledger_id, metadata, fragment)
        send = partial(self._copy, ledger_id, metadata, fragment, excused=excused)
        return await self.targets.plan(ledger_id, metadata, fragment, measure, send)

    async def _copy(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fragment: LedgerFragment,
        target: BookieId,
        guard: SendGuard,
        excused: EntrySet | None = None,
    ) -> EntrySet:
        """Copy the fragment to `target`, as `FragmentCopy.run` describes."""
        sources = await self._sources(ledger_id, metadata, fragment, target)
        unreadable = sources.unavailable(fragment.entries)
        blocked = None if excused is None else unreadable - excused
        # If no range could name the target, a copy would only waste its space.
        if not blocked or movable_ranges(metadata, fragment, blocked):
            require_ledger = partial(self._read_again, ledger_id, metadata)
            copy = FragmentCopy(
                sources, target, self._copier, self._throttle, self.statistics, guard, require_ledger
            )
            unreadable = await copy.run(fragment, excused)
        if excused and (joined := with_replacement(metadata, fragment, target)):
            try:
                check = MembershipCheck(self._client, ledger_id, metadata, target)
                await check.after_copy(joined, unreadable & excused)
            except OtherLedgerError as error:
                raise TargetRejectedError(error) from error
        return unreadable
