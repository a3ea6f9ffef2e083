"""Known defects of the operations, each of which the simulations must find when it is put back."""

from typing import Any
from unittest.mock import AsyncMock, patch

from bkctl.autorecovery.auditor.absence_check import AbsenceCheck
from bkctl.autorecovery.gap_check.backlog import Backlog
from bkctl.autorecovery.gap_check.check import GapCheck
from bkctl.autorecovery.worker import fragment_replicator
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.client import reader
from bkctl.formats import journal, shard_witnesses
from bkctl.inspection import restorable
from bkctl.metadata.generations import Generations, StoredGeneration
from bkctl.metadata.import_progress import ImportProgress
from bkctl.metadata.maintenance import MaintenanceManager
from bkctl.operations.api.directories import DirectoryOperations
from bkctl.operations.bookies import decommission
from bkctl.operations.bookies.rolling_restart import RollingRestart
from bkctl.operations.bookies.stop_evidence import StopEvidence
from bkctl.operations.metadata import steps
from bkctl.quorum.failed_bookies import FailedBookies
from bkctl.replicas.checker import LedgerChecker
from bkctl.replicas.membership import MembershipCheck
from bkctl.server.admission.known_fences import KnownFences
from bkctl.server.gc import ledgers as gc_ledgers
from bkctl.server.gc import shortage
from bkctl.server.gc.removals import GracePeriods
from bkctl.server.gc.replica_check import ReplicaCheck
from bkctl.server.life_cycle import succession
from bkctl.server.life_cycle.ownership import Owner
from bkctl.server.life_cycle.tracker import LifeCycles
from bkctl.server.rollback import verdict
from bkctl.server.rollback.reconciler import Reconciler
from bkctl.server.rollback.retained import RetainedLedgers
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.store_history import StoreHistory
from tests.sim.mutant import Mutant, edited, seeds_until_violation, together
from tests.sim.operator.plans import plan_of
from tests.sim.operator.runner import run


async def _create_at_version_0(tree: Any, path: str, data: bytes, *_version: Any) -> int:
    await tree.create(path, data, parents=True)
    return 0


async def _delete_cookies(store, cookies, _progress) -> set:
    for bookie_id, cookie in cookies.items():
        await store.cookies.delete(bookie_id, cookie.version)
    return set()


async def _check_then_take_offline(self, bookie_id, path):
    if not (await self.plan_directory_offline(bookie_id, path)).objections:
        await self._take_offline(bookie_id, path, "", dry_run=False)


MUTANTS = [
    Mutant(
        "O1",
        "a move names its target without asking it what it has",
        lambda: patch.object(LedgerChecker, "find_missing_entries", AsyncMock(return_value=())),
        "undo during a move",
        200,
    ),
    Mutant(
        "O2",
        "a bookie that gave a ledger away denies its entries to a recovery",
        lambda: patch.multiple(StoreHistory, was_handed_off=lambda *_: False, deleted=lambda *_: False),
        "restore after a move",
        200,
    ),
    Mutant(
        "O3",
        "a ledger comes back at version 0",
        lambda: patch.object(steps, "create_at_version", _create_at_version_0),
        "undo and an old writer",
        200,
    ),
    Mutant(
        "O4",
        "a bookie believes a store that has gone back in time",
        together(
            lambda: patch.object(StoredGeneration, "is_behind", lambda *_: False),
            lambda: patch.object(Reconciler, "retain_unconfirmed", AsyncMock()),
        ),
        "older store",
        200,
    ),
    Mutant(
        "O5",
        "a bookie deletes an over-replicated ledger without verifying the other replicas",
        lambda: patch.object(ReplicaCheck, "obstacle", AsyncMock(return_value="")),
        "moves back and forth",
        200,
    ),
    Mutant(
        "O6",
        "undo does not check the bookies again after it has created the ledger",
        lambda: edited(
            steps,
            "_recreate_ledger",
            ("current))\n    found = await check_restorable(client, ledger_id, metadata)\n", "current))\n"),
        ),
        "undo during gc",
        200,
    ),
    Mutant(
        "O7",
        "an accepted older store reuses ledger ids, and bookies serve the earlier ledgers' entries",
        together(
            lambda: patch.object(Generations, "skip_ledger_ids", AsyncMock()),
            lambda: patch.multiple(RetainedLedgers, reset=AsyncMock(), add=AsyncMock()),
        ),
        "older store",
        200,
    ),
    Mutant(
        "O8",
        "undo relies on a bookie that was decommissioned and still runs",
        lambda: patch.object(restorable, "first_decommissioned", AsyncMock(return_value=None)),
        "undo and a decommission",
        400,
    ),
    Mutant(
        "O9",
        "a move names a target that was decommissioned after its verification",
        lambda: patch.object(fragment_replicator, "first_decommissioned", AsyncMock(return_value=None)),
        "undo and a decommission",
        400,
    ),
    Mutant(
        "O10",
        "the undo of a move names a bookie that was decommissioned",
        lambda: patch.object(steps, "first_decommissioned", AsyncMock(return_value=None)),
        "undo and a decommission",
        400,
    ),
    Mutant(
        "O11",
        "a decommission does not scan the ledgers again after it has deleted the cookie",
        lambda: patch.object(decommission, "delete_cookies_unless_needed", _delete_cookies),
        "undo and a decommission",
        400,
    ),
    Mutant(
        "O12",
        "a bookie deletes acknowledged entries that the recovery of a restored ledger could not find",
        lambda: patch.object(StoreGuard, "predates_a_restore", lambda *_: False),
        "restore after a move",
        400,
    ),
    Mutant(
        "O13",
        "a writer gives up without trying the bookies that have returned",
        lambda: edited(FailedBookies, "end_change", ("(set(), untried & earlier, untried)", "(set(),)")),
        "rolling restart",
        400,
    ),
    Mutant(
        "O14",
        "the stop check takes membership of the ensemble for a replica",
        lambda: patch.object(StopEvidence, "find_last_copy", AsyncMock(return_value=None)),
        "missed entries",
        400,
    ),
    Mutant(
        "O15",
        "disk offline reserves nothing",
        lambda: patch.object(DirectoryOperations, "take_directory_offline", _check_then_take_offline),
        "two operators",
        400,
    ),
    Mutant(
        "O16",
        "a resumed rolling restart runs beside its earlier command",
        lambda: patch.object(RollingRestart, "_await_earlier_command", AsyncMock()),
        "rolling restart",
        400,
    ),
    Mutant(
        "O17",
        "the ledgers that were open during a maintenance are not checked",
        together(
            lambda: patch.object(AbsenceCheck, "_scan", AsyncMock()),
            lambda: patch.object(GapCheck, "run", AsyncMock()),
        ),
        "missed entries",
        400,
    ),
    Mutant(
        "O18",
        "maintenance excuses a loss that the running bookie reports",
        lambda: edited(LedgerReplicator, "_excused", (" - found.offline", "")),
        "obstructed repair",
        400,
    ),
    Mutant(
        "O19",
        "a bookie that rejects its entries is never replaced",
        lambda: patch.object(
            fragment_replicator.FragmentReplicator, "rejects", AsyncMock(return_value=False)
        ),
        "obstructed repair",
        400,
    ),
    Mutant(
        "O20",
        "a grant ignores those that were made during its check",
        lambda: edited(MaintenanceManager, "update", ("checked_epoch != epoch", "False")),
        "two operators",
        400,
    ),
    Mutant(
        "O21",
        "only an absence that the auditor has observed leads to a check",
        lambda: patch.object(GapCheck, "run", AsyncMock()),
        "unobserved gaps",
        100,
    ),
    Mutant(
        "O22",
        "the stored progress of the gap check omits the open ledgers",
        together(
            lambda: edited(Backlog, "_all", (" + self._waiting", "")),
            lambda: patch.object(Backlog, "_is_recent", lambda *_: False),  # it covers only young ledgers
        ),
        "unobserved gaps",
        100,
    ),
    Mutant(
        "O23",
        "a ledger is checked only once it is closed",
        lambda: patch.object(GapCheck, "_check_idle", AsyncMock()),
        "unobserved gaps",
        200,
    ),
    Mutant(
        "O24",
        "one generation key stands for all shards",
        lambda: patch.object(shard_witnesses, "oldest_generation", lambda number, *_: number),
        "older shards",
        200,
    ),
    Mutant(
        "O25",
        "a shard that splits have left without an edge is trusted, although it has lost everything",
        lambda: patch.object(shard_witnesses, "needed_witnesses", lambda *_: ([], ())),
        "splits during a stop",
        400,
    ),
    Mutant(
        "O26",
        "a shard without any witness is trusted",
        lambda: patch.object(Reconciler, "retain_unproven", AsyncMock()),
        "splits during a stop",
        400,
    ),
    Mutant(
        "O27",
        "a shard that goes back to just before a new ledger is trusted, because the id counter is current",
        lambda: edited(verdict, "suspects", ("if recent.is_sharded", "if False")),
        "shards just behind",
        200,
    ),
    Mutant(
        "O28",
        "the incarnation in one shard shows whether the ledgers of all shards are older than a lost disk",
        lambda: edited(verdict, "_predates_a_loss", ("if not store.witnesses", "if True")),
        "shards before a new disk",
        400,
    ),
    Mutant(
        "O29",
        "a ledger's identity is lost in a crash before its first flush",
        lambda: patch.object(journal, "VERSION_IDENTITY", journal.VERSION_DEFAULT + 1),
        "young ledgers return",
        100,
    ),
    Mutant(
        "O40",
        "after a restart, the first add of every existing ledger needs the store",
        lambda: patch.object(KnownFences, "note_metadata", lambda *_: None),
        "outage after restarts",
        20,
    ),
    Mutant(
        "O41",
        "without the store, a bookie trusts its fences although it may have lost some",
        lambda: patch.object(KnownFences, "suffice_for", lambda *_: True),
        "outage after lost fences",
        100,
    ),
    Mutant(
        "O42",
        "a format trusts the metadata instead of asking the other bookies",
        lambda: patch.object(StopEvidence, "find_last_copy", AsyncMock(return_value=None)),
        "formats",
        100,
    ),
    Mutant(
        "O43",
        "a deleted ledger has no grace period, so the overdue collection after a restart ends undo",
        lambda: edited(GracePeriods, "begin", ("), now_s,", "), now_s - GRACE_PERIOD_S,")),
        "time for undo",
        50,
    ),
    Mutant(
        "O44",
        "a restart ends the grace periods",
        lambda: edited(GracePeriods, "resume", ("now_s - ", "now_s - GRACE_PERIOD_S - ")),
        "time for undo",
        100,
    ),
    Mutant(
        "O45",
        "every restart begins the grace periods again",
        lambda: patch.object(GracePeriods, "resume", lambda *_: None),
        "time for undo",
        100,
    ),
    Mutant(
        "O46",
        "pressure ends the grace periods, although the disk does not need the space",
        lambda: patch.multiple(
            shortage,
            missing_bytes=lambda disk, _rate: disk.total_bytes if disk.pressure else 0,
            choose_ledgers=lambda _disk, sizes, *_: list(sizes),
        ),
        "time for undo",
        100,
    ),
    Mutant(
        "O47",
        "a bookie ignores the hold on deletions",
        lambda: patch.object(gc_ledgers, "are_deletions_paused", AsyncMock(return_value=False)),
        "time for undo",
        50,
    ),
    Mutant(
        "O48",
        "the ledger of an unfinished import can be read",
        lambda: patch.object(reader, "IMPORTING_KEY", "another key"),
        "imports",
        100,
    ),
    Mutant(
        "O49",
        "a repeated import with new ids starts again",
        lambda: patch.object(ImportProgress, "find", AsyncMock(return_value=None)),
        "imports",
        200,
    ),
    Mutant(
        "O51",
        "a recovery takes the entries of a deleted ledger for those of a new one with its id",
        lambda: patch.object(succession, "find_owner", lambda *_, **_named: Owner.CURRENT),
        "reused ids",
        50,
    ),
    Mutant(
        "O52",
        "a fence ends with the collection of its ledger",
        lambda: edited(LifeCycles, "stages", ("ledger_id in directory.tombstones", "False")),
        "reused ids",
        400,
    ),
    Mutant(
        "O53",
        "a bookie replaces one with given-up entries, and serves those of an earlier ledger with that id",
        lambda: patch.multiple(MembershipCheck, before_copy=AsyncMock(), after_copy=AsyncMock()),
        "losses after a reuse",
        150,
    ),
    Mutant(
        "O54",
        "replace-bookie accepts a bookie with another ledger, if its entries of this one were given up",
        lambda: patch.object(MembershipCheck, "without_copy", AsyncMock()),
        "losses after a reuse",
        400,
    ),
]


def seeds_needed(mutant: Mutant) -> int | None:
    """Return how many seeds it takes to break an invariant with this defect, or None if none does."""
    return seeds_until_violation(mutant, lambda seed: run(plan_of(seed, mutant.profile)))
