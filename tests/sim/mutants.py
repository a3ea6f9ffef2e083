"""Known defects, reintroduced to prove that the simulator detects them.

A name's prefix gives the origin: M for Apache BookKeeper (with its issue), R for re-replication, C for the
client, B for the bookie, A for autorecovery (see `autorecovery_mutants`), and S for defects that this
simulator found.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import patch

from bkctl import native
from bkctl.client.reader import LedgerReader
from bkctl.client.recovery import RecoveryRun
from bkctl.client.repair.backfill import Backfill
from bkctl.client.writer import LedgerWriter
from bkctl.errors import MetadataUnreachableError, NoSuchEntryError
from bkctl.formats import journal as journal_format
from bkctl.formats import ledger_metadata
from bkctl.metadata.api import SetOp
from bkctl.metadata.ledgers import LedgerManager
from bkctl.quorum.actions import WriteMetadata
from bkctl.quorum.add_pipeline import WriterState
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.ensemble import with_ensemble
from bkctl.quorum.last_entries import LastEntries
from bkctl.quorum.metadata_update import MetadataUpdate
from bkctl.quorum.pending import PendingAdds
from bkctl.quorum.recovery import LedgerRecovery
from bkctl.quorum.recovery_read import RecoveryRead
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.server.admission.fence_check import ACCEPT_ALL, FenceCheck
from bkctl.server.admission.overwrite_check import OverwriteCheck
from bkctl.server.bookie import Bookie
from bkctl.server.integrity.preboot_check import LossAction
from bkctl.storage.tombstones import Tombstones
from bkctl.types import EntryId, MetadataState, Versioned
from tests.sim import oracle
from tests.sim.autorecovery_mutants import OF_AUTORECOVERY
from tests.sim.bookie_node import BookieNode, SimJournal
from tests.sim.connection_mutants import OF_CONNECTIONS
from tests.sim.generator import plan_of
from tests.sim.mutant import Mutant, edited
from tests.sim.plan import Plan
from tests.sim.programs import Recoverer
from tests.sim.rereplicator import Rereplicator
from tests.sim.simulation import ViolationError, run


def _reads_without_fence() -> AbstractContextManager[None]:
    return edited(RecoveryRun, "_read", ("fence_key=self._digester.master_key, ", ""))


@contextmanager
def _no_floor() -> Iterator[None]:
    """The check in `with_ensemble` reports a violation here, instead of an internal error of the recovery."""
    floor = "max(self._coverage.last_add_confirmed, before_last)"

    def checked(segments: Any, first_entry_id: int, ensemble: Any) -> Any:
        if first_entry_id < segments[-1].first_entry_id:
            asyncio.get_running_loop().fail(AssertionError("I7: a recovery changes a closed segment"))
        return with_ensemble(segments, max(first_entry_id, segments[-1].first_entry_id), ensemble)

    defect = edited(LedgerRecovery, "_begin_rewriting", (floor, "self._coverage.last_add_confirmed"))
    with defect, patch("bkctl.quorum.recovery.with_ensemble", checked):
        yield


def _acks_while_changing() -> AbstractContextManager[None]:
    def stored(self: LedgerAdds, bookie_id: object, first: int, last: int) -> object:
        self._pending.store(bookie_id, first, last)  # type: ignore[arg-type]
        if self.state not in (WriterState.OPEN, WriterState.CHANGING):
            return []
        acked = self._pending.drain()
        if acked is None:
            return []
        if not self._deferred_sync:
            self._confirm(acked.last_entry_id)
        return [acked]

    return patch.object(LedgerAdds, "stored", stored)


def _drains_between_resets() -> AbstractContextManager[None]:
    one = "self._pending.replace(ensemble, (index,))"
    one_by_one = f"[action for index in resend for action in (*{one}, *self._drain())]"
    return edited(LedgerAdds, "_move_to", ("self._pending.replace(ensemble, resend)", one_by_one))


def _negative_before_durable() -> AbstractContextManager[None]:
    fence = Bookie.fence

    def hasty(self: Bookie, ledger_id: int, key: bytes, then: Callable[[], None]) -> object:
        descriptor = fence(self, ledger_id, key, lambda: None)
        then()
        return descriptor

    return patch.object(Bookie, "fence", hasty)


def _fence_without_key() -> AbstractContextManager[None]:
    journal = Bookie._journal

    def keyless(self: Bookie, descriptor: Any, parts: Any, token: Any, **named: Any) -> None:
        if parts == (journal_format.fence_record(descriptor.ledger_id),) and not descriptor.key_journaled:
            self._journal_of(descriptor.ledger_id).append(parts, token)
        else:
            journal(self, descriptor, parts, token, **named)

    return patch.object(Bookie, "_journal", keyless)


def _one_negative_suffices() -> AbstractContextManager[None]:
    return patch.object(RoundRobinSchedule, "entry_coverage", 1)


def _acks_before_sync() -> AbstractContextManager[None]:
    append = SimJournal.append

    def early(self: SimJournal, parts: Any, token: Any, **named: Any) -> None:
        append(self, parts, token, **{**named, "deferred": True})

    return patch.object(SimJournal, "append", early)


def _lac_not_frozen() -> AbstractContextManager[None]:
    rewrite = LedgerRecovery._rewrite

    def advancing(self: LedgerRecovery, entry_id: EntryId, body: bytes) -> object:
        frozen, self._frozen_lac = self._frozen_lac, EntryId(entry_id - 1)
        try:
            return rewrite(self, entry_id, body)
        finally:
            self._frozen_lac = frozen

    return patch.object(LedgerRecovery, "_rewrite", advancing)


def _coverage_counted() -> AbstractContextManager[None]:
    def covers(self: RoundRobinSchedule, responded: object) -> bool:
        return len(responded) >= self.write_quorum_size - self.ack_quorum_size + 1  # type: ignore[arg-type]

    return patch.object(RoundRobinSchedule, "covers_ensemble", covers)


def _any_error_is_negative() -> AbstractContextManager[None]:
    failed = RecoveryRead.failed

    def read_failed(self: RecoveryRead, index: object, _error: object) -> None:
        failed(self, index, NoSuchEntryError("treated as a negative response"))  # type: ignore[arg-type]

    return patch.object(RecoveryRead, "failed", read_failed)


def _close_overwrites() -> AbstractContextManager[None]:
    conflict = MetadataUpdate.conflict

    def overwrite(self: MetadataUpdate, current: object) -> object:
        if current.value.closed and self.change.__name__ == "_as_closed":  # type: ignore[attr-defined]
            machine = self.change.__self__  # type: ignore[attr-defined]
            if isinstance(machine, LedgerAdds):
                wanted = machine.metadata.with_closed(machine.last_add_confirmed, machine._confirmed_length)
                return WriteMetadata(wanted, current.version)  # type: ignore[attr-defined]
        return conflict(self, current)  # type: ignore[arg-type]

    return patch.object(MetadataUpdate, "conflict", overwrite)


def _keeps_acks_of_replaced() -> AbstractContextManager[None]:
    replace = PendingAdds.replace

    def keeping(self: PendingAdds, ensemble: object, resend: object) -> object:
        with patch.object(type(self.acks), "reset", lambda _self, _index: None):
            return replace(self, ensemble, resend)  # type: ignore[arg-type]

    return patch.object(PendingAdds, "replace", keeping)


def _fence_not_atomic() -> AbstractContextManager[None]:
    """Two handles of one ledger have separate locks, so that adds in flight bypass the fence."""

    def read(self: BookieNode, ledger_id: int, entry_id: int, key: bytes, response: Any) -> None:
        self.world.after(self.sync_delay(), lambda: response(self.read(ledger_id, entry_id)))
        self.world.after(4 * self.sync_delay(), lambda: self.bookie.fence(ledger_id, key, lambda: None))

    return patch.object(BookieNode, "fencing_read", read)


@contextmanager
def _commits_midway() -> Iterator[None]:
    """A recovery stores its new ensembles at once, and reads from them."""
    stepped = Recoverer.stepped

    def committing(
        self: Recoverer, machine: Any, before: Any, event: str, arguments: tuple[Any, ...], actions: list[Any]
    ) -> None:
        stepped(self, machine, before, event, arguments, actions)
        node = self.cluster.metadata
        current = node.current
        if event != "replacements_chosen" or current is None or current.version != machine._metadata.version:
            return
        if current.value.state is MetadataState.IN_RECOVERY:
            changed = ledger_metadata.encode(current.value.with_segments(machine._segments))
            node.store.set(SetOp(node.path, changed, current.version))
            machine._metadata = node.current
            if machine._update is not None:
                machine._update.current = node.current

    legal = {*oracle._LEGAL, (MetadataState.IN_RECOVERY, MetadataState.IN_RECOVERY)}
    with patch.object(Recoverer, "stepped", committing), patch.object(oracle, "_LEGAL", legal):
        yield


def _starts_empty() -> AbstractContextManager[None]:
    """A bookie whose disks were lost starts as if it were new: neither cookie nor limbo."""

    def wipe(self: BookieNode) -> None:
        self.crash()
        self.journal = SimJournal(self, b"")

    return patch.object(BookieNode, "wipe", wipe)


@contextmanager
def _accepts_stale_writer() -> Iterator[None]:
    """A formatted bookie checks the metadata neither at its start nor at a ledger's first add."""
    with bookies_start_as_new(), writers_unchecked():
        yield


def bookies_start_as_new() -> AbstractContextManager[None]:
    start_empty = BookieNode.start_empty

    def as_new(self: BookieNode, _trace: LossAction) -> None:
        start_empty(self, LossAction.NOTHING)

    return patch.object(BookieNode, "start_empty", as_new)


def writers_unchecked() -> AbstractContextManager[None]:
    return patch.object(FenceCheck, "check", lambda _self, _ledger_id: ACCEPT_ALL)


def _forgets_fence_of_deleted() -> AbstractContextManager[None]:
    return patch.object(Tombstones, "add", lambda _self, _ledger_id: None)


def _force_behind_close() -> AbstractContextManager[None]:
    """A force succeeds although the ledger was closed before the entries that it made durable."""

    def forced(self: LedgerAdds, point: Any) -> None:
        if point.entry_id > self.last_add_confirmed:
            self._confirm(point.entry_id)
            self._confirmed_length = point.length

    return patch.object(LedgerAdds, "forced", forced)


def _deferred_survives_loss() -> AbstractContextManager[None]:
    """A bookie that crashed between a deferred acknowledgement and the force still counts."""
    failed = LedgerAdds.bookie_failed

    def ignoring(self: LedgerAdds, bookie_id: Any, error: Any) -> Any:
        index = self._index_of(bookie_id)
        if index is None or self._pending.first_outstanding(index) is None:
            return []
        return failed(self, bookie_id, error)

    return patch.object(LedgerAdds, "bookie_failed", ignoring)


def _swaps_before_durable() -> AbstractContextManager[None]:
    """A re-replication changes the ensemble while its adds are still in flight."""
    return edited(Rereplicator, "_copy", ("await self._stored_all", "pass"))


def _readers_stay() -> AbstractContextManager[None]:
    """A reader keeps using the ensembles that it read when it opened the ledger."""

    async def stays(_self: LedgerReader, *_arguments: object) -> None:
        return None

    return patch.object(LedgerReader, "_moved", stays)


def _unreadable_left_out() -> AbstractContextManager[None]:
    """A re-replication skips the entries that it cannot read."""
    copy = "await self._copy(await self._read(segment, batch), metadata.value, new)"
    return edited(Rereplicator, "_move", (copy, f"try: {copy}\n        except _SegmentSkippedError: pass"))


def _fences_one() -> AbstractContextManager[None]:
    """Fencing completes with the first response."""
    return edited(LedgerRecovery, "fenced", ("if coverage is Coverage.COVERED else []", ""))


def _young_segment_confirmed() -> AbstractContextManager[None]:
    """A reader treats the first entry of the last segment as confirmed."""
    last = "self.metadata.last_segment.first_entry_id"
    after = f"{last} - (len(self.metadata.segments) == 1)"
    return edited(LedgerReader, "_apply_metadata", (f"{last} - 1", after))


def _close_does_not_linger() -> AbstractContextManager[None]:
    return edited(LedgerWriter, "_close_ledger", ("await self._await_replicas()", "pass"))


def _replicas_never_sent() -> AbstractContextManager[None]:
    return patch.object(Backfill, "send", lambda _self, *_arguments: None)


def _joins_late() -> AbstractContextManager[None]:
    """A bookie that joins a long recovery inherits an expired timeout."""
    resent = "self._timeouts.resent_to([bookie_id], asyncio.get_running_loop().time())"
    return edited(RecoveryRun, "_send", (resent, "pass"))


def _acknowledges_one_early() -> AbstractContextManager[None]:
    """The caller is notified of one more entry than the state machine has acknowledged."""
    appends = native.python_implementations["AppendQueue"]
    assert isinstance(appends, type)
    return edited(appends, "settle", ("last_entry_id > last:", "last_entry_id > last + 1:"))


def _fast_path_while_changing() -> AbstractContextManager[None]:
    """Responses take the fast path during an ensemble change."""
    assertion = "assert self._pending.ensemble == self._stored_ensemble"
    return edited(LedgerAdds, "stored_next", ("self.state is not WriterState.OPEN", "False"), (assertion, ""))


@contextmanager
def _replaced_bookie_counts() -> Iterator[None]:
    """Every ensemble change counts as long, because few simulated ones are."""
    defect = edited(LedgerAdds, "_discount_replaced", ("self._uncounted |= replaced", "pass"))
    with defect, patch("bkctl.client.writer._HELD_S", 0):
        yield


def _unknown_is_success() -> AbstractContextManager[None]:
    """A metadata write without a response is treated as successful."""
    write = LedgerManager.write

    async def hopeful(self: LedgerManager, ledger_id: Any, metadata: Any, version: int) -> Any:
        try:
            return await write(self, ledger_id, metadata, version)
        except MetadataUnreachableError:
            return Versioned(metadata, version + 1)

    return patch.object(LedgerManager, "write", hopeful)


def _recovery_adds_unchecked() -> AbstractContextManager[None]:
    return edited(OverwriteCheck, "_complete_rewrite", ("add.entry_id > ledger.highest_entry_id", "True"))


def _first_response_wins() -> AbstractContextManager[None]:
    return patch.object(LastEntries, "record_last", lambda self, *_: self._empty.update(range(9)) or [])


def _last_entries_unread() -> AbstractContextManager[None]:
    return edited(LastEntries, "record_last", ("self._schedule.entry_coverage == 1", "True"))


def _closes_before_repair() -> AbstractContextManager[None]:
    return patch.object(LedgerRecovery, "_stored_by_all", lambda _self: None)


MUTANTS = [
    Mutant("M01", "recovery reads without fence (2614)", _reads_without_fence, "lost fence", 4000),
    Mutant("M02", "no floor before the last segment (2615)", _no_floor, "wiped", 1000),
    Mutant("M03", "acknowledges while the ensemble changes (1591)", _acks_while_changing, None, 500),
    Mutant("M04", "drains between resets (3005)", _drains_between_resets, "two failures", 500),
    Mutant(
        "M05",
        "stores ensembles during a recovery (BOOKKEEPER-355)",
        _commits_midway,
        "failing recovery",
        2000,
    ),
    Mutant("M06", "a fencing read completes too early", _negative_before_durable, "crash at fence", 3000),
    Mutant("M07", "journals a fence without its key", _fence_without_key, "crash at fence", 3000),
    Mutant("M08", "one negative response suffices (2908)", _one_negative_suffices, None, 500),
    Mutant("M09", "acknowledges before the sync", _acks_before_sync, None, 100),
    Mutant("M10", "a bookie starts with its disks lost", _starts_empty, "wiped", 500),
    Mutant("M11", "fence and add are not atomic (4701)", _fence_not_atomic, "lost fence", 3000),
    Mutant("M12", "a formatted bookie accepts any writer (4812)", _accepts_stale_writer, "formatted", 500),
    Mutant("M13", "the fence is deleted with the ledger (4462)", _forgets_fence_of_deleted, "deleted", 1000),
    Mutant("M14", "the LAC of a recovery advances", _lac_not_frozen, None, 1000),
    Mutant("M15", "coverage is counted, not windowed", _coverage_counted, "deaf fence", 500),
    Mutant("M16", "any error counts as a negative response", _any_error_is_negative, None, 2000),
    Mutant("M17", "a close overwrites an end (BOOKKEEPER-584)", _close_overwrites, None, 1000),
    Mutant("M18", "responses of a replaced bookie still count", _keeps_acks_of_replaced, None, 1000),
    Mutant("M40", "a replaced bookie counts during a long change", _replaced_bookie_counts, None, 2000),
    Mutant("R01", "replaced before the replicas are durable", _swaps_before_durable, "re-replicated", 500),
    Mutant("R02", "a reader keeps using replaced bookies", _readers_stay, "re-replicated", 1000),
    Mutant("R03", "unreadable entries are skipped", _unreadable_left_out, "re-replicated", 2000),
    Mutant("C01", "a fence by one bookie", _fences_one, "deaf fence", 500),
    Mutant("C02", "an unconfirmed entry may be read", _young_segment_confirmed, None, 1000),
    Mutant("C03", "a close abandons adds in flight", _close_does_not_linger, "calm", 1000),
    Mutant("C04", "a bookie that joins a recovery times out at once", _joins_late, "failing recovery", 500),
    Mutant("C05", "a caller is notified too early", _acknowledges_one_early, None, 100),
    Mutant("C06", "an unknown write is treated as successful", _unknown_is_success, "silent metadata", 500),
    Mutant("C07", "missed entries are never resent", _replicas_never_sent, "missed entries", 200),
    Mutant("C08", "the fast path acknowledges during a change", _fast_path_while_changing, None, 1000),
    Mutant("C09", "a recovery rewrites the first response", _first_response_wins, "second writer", 200),
    Mutant("C10", "only equal last entries are compared", _last_entries_unread, "second writer", 200),
    Mutant(
        "C11", "a second writer's replica outlasts the close", _closes_before_repair, "second writer", 500
    ),
    Mutant("B01", "a recovery add replaces any entry", _recovery_adds_unchecked, "second writer", 500),
    Mutant("S01", "a force succeeds after the close", _force_behind_close, "deferred", 1000),
    Mutant("S02", "a deferred add outlives its bookie", _deferred_survives_loss, "deferred", 2000),
    *OF_AUTORECOVERY,
    *OF_CONNECTIONS,
]


def holds(plan: Plan, mode: str = "a") -> bool:
    """Return whether `plan` runs without a violation."""
    try:
        run(plan, mode=mode)
    except ViolationError:
        return False
    return True


def breaks(plan: Plan, mutant: Mutant, mode: str | None = None) -> bool:
    """Return whether the plan causes a violation with the mutant, and none without it."""
    mode = mode or mutant.mode
    with mutant.patch():
        broken = not holds(plan, mode)
    return broken and holds(plan, mode)


def seeds_needed(mutant: Mutant) -> int | None:
    """Return how many seeds it takes to detect the mutant, or None if `seeds_max` is not enough."""
    with mutant.patch():
        for seed in range(mutant.seeds_max):
            if not holds(plan_of(seed, mutant.profile), mutant.mode):
                return seed + 1
    return None
