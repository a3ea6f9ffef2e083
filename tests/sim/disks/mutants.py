"""Defects of scrubbing, repair, offline directories and startup, each of which the simulations must find."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from unittest.mock import AsyncMock, patch

from bkctl.errors import CorruptDataError
from bkctl.formats.directory_label import PublishedLabels
from bkctl.formats.ledger_identity import ANY_NODE
from bkctl.metadata.generations import Generations
from bkctl.server.admission.overwrite_check import OverwriteCheck
from bkctl.server.directories import join, reused_ids, startup, verdict
from bkctl.server.directories.directory_set import DirectorySet
from bkctl.server.directories.labels import LabelWriter
from bkctl.server.directories.retention import JournalRetention
from bkctl.server.directories.reused_ids import StoreClock
from bkctl.server.integrity.preboot_check import LossAction, PreBootCheck
from bkctl.server.life_cycle import tracker
from bkctl.server.life_cycle.table import Outcome, Request, Stage, decide
from bkctl.server.scrub.directory import DirectoryScrubber
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.gc.compaction import Compactor
from bkctl.storage.gc.unindexed import UnindexedRecords
from bkctl.storage.journal import tail
from bkctl.storage.scrub.log_scan import LogScan
from tests.sim.disks.plans import ROUNDS, plan_of
from tests.sim.disks.runner import run
from tests.sim.mutant import Mutant, edited, together
from tests.sim.simulation import ViolationError
from tests.sim.world import World


def _copy_what_is_readable(compactor, source, copier, _done):
    with suppress(CorruptDataError):
        for records in compactor._indexed_entries(source):
            yield from copier.add(records, 1 << 30)
    yield from copier.finish()
    return True


def _deny_while_offline(request, stages):
    stage, outcome = decide(request, stages)
    if stage is Stage.OFFLINE and request in (Request.READ, Request.FENCE, Request.RECOVER):
        return stage, Outcome.DENY
    return stage, outcome


def _trust_superseded_disks():
    return patch.object(verdict, "_is_superseded", lambda *_: False)


def _trust_stale_disks():
    return patch.object(
        startup, "judge", lambda *facts, **options: replace(verdict.judge(*facts, **options), stale={})
    )


def _ignore_published_labels():
    return patch.object(Generations, "published_labels", AsyncMock(return_value=PublishedLabels()))


def _ignore_identities():
    return patch.object(reused_ids, "is_stored_ledger", lambda _, metadata, cutoff: cutoff.admits(metadata))


def _trust_the_writers_clock():
    return edited(StoreClock, "cutoff", ("self.restored_ms", "ANY_NODE.node_ms"))


def _compact_without_pauses():
    return edited(
        Compactor,
        "_replace",
        ("if self._separate_index:", "if False:"),
        ("sources and self._separate_index", "False"),
    )


MUTANTS = [
    Mutant(
        "D1",
        "a scrub trusts the ids and sizes in a log, and does not search the index for what they hide",
        lambda: edited(DirectoryScrubber, "_search", ("page.select(chosen(page.locations))", "[]")),
        "rot on every replica",
        400,
    ),
    Mutant(
        "D2",
        "a repair that has failed is not retried",
        lambda: edited(DirectoryScrubber, "_next_repairs", ("sorted(reports.unrepaired)", "[]")),
        "rot on every replica",
        400,
    ),
    Mutant(
        "D3",
        "a corrupt log is rewritten without the entries that could not be repaired",
        together(
            lambda: edited(DirectoryScrubber, "_follow_up", (", reports.unrepaired.values())", ")")),
            lambda: patch.object(Compactor, "_copy_indexed_entries", _copy_what_is_readable),
        ),
        "rot on every replica",
        400,
    ),
    Mutant(
        "D4",
        "a scrub does not verify the entries that have a MAC digest",
        lambda: patch.object(LogScan, "verify", lambda *_: []),
        "faults during repairs",
        400,
    ),
    Mutant(
        "D5",
        "an offline directory denies its ledgers",
        lambda: patch.object(tracker, "decide", _deny_while_offline),
        "faults during flushes",
        400,
    ),
    Mutant(
        "D6",
        "a new disk comes online without putting the lost ledgers in limbo",
        lambda: patch.object(join, "_loss_action", lambda *_: LossAction.NOTHING),
        "faults during adds",
        400,
    ),
    Mutant(
        "D7",
        "a new disk puts its ledgers in limbo without fencing them, and they leave it unfenced",
        together(
            lambda: patch.object(join, "_restore_fences", AsyncMock()),
            lambda: edited(join, "_loss_action", ("    return action\n", "    return LossAction.LIMBO\n")),
        ),
        "faults during fences",
        400,
    ),
    Mutant(
        "D8",
        "a start accepts the stale disk that a replacement has superseded",
        together(_trust_superseded_disks, _trust_stale_disks),
        "stale disks",
        400,
    ),
    Mutant(
        "D9",
        "the log mark advances although nothing records that a directory is offline",
        lambda: patch.object(DirectorySet, "_write", AsyncMock()),
        "stale disks",
        400,
    ),
    Mutant(
        "D10",
        "a start accepts volumes that have changed places",
        lambda: patch.object(verdict, "_misplacement", lambda *_: ""),
        "swapped volumes",
        400,
    ),
    Mutant(
        "D11",
        "a start does not put the ledgers of a rolled-back volume in limbo",
        lambda: edited(PreBootCheck, "admit", ("self._settings, self._stale)", "self._settings, ())")),
        "rolled back volumes",
        400,
    ),
    Mutant(
        "D12",
        "a start accepts a whole bookie that is older than the metadata store",
        _ignore_published_labels,
        "rolled back volumes",
        400,
    ),
    Mutant(
        "D13",
        "a start accepts the former disks of a bookie whose disks were all replaced",
        _ignore_published_labels,
        "replaced disks return",
        400,
    ),
    Mutant(
        "D14",
        "the generation does not advance while the bookie runs",
        lambda: patch.object(LabelWriter, "run", lambda *_: asyncio.Event().wait()),
        "rolled back volumes",
        400,
    ),
    Mutant(
        "D15",
        "a generation is committed before all directories have it, so that a crash causes a false alarm",
        lambda: edited(
            LabelWriter, "_write_all", ("generation, self._committed)", "generation, generation)")
        ),
        "faithful copies",
        400,
    ),
    Mutant(
        "D16",
        "the log mark releases the unflushed records of an offline directory",
        lambda: patch.object(JournalRetention, "retain", AsyncMock()),
        "shared outages",
        400,
    ),
    Mutant(
        "D17",
        "a disk that returns serves a deleted ledger whose id was reused",
        together(_ignore_identities, lambda: patch.object(StoreClock, "cutoff", lambda *_: ANY_NODE)),
        "reused ids",
        400,
    ),
    Mutant(
        "D18",
        "a replay stores torn records",
        lambda: patch.object(tail, "_may_be_torn", lambda *_: False),
        "torn pages",
        400,
    ),
    Mutant(
        "D19",
        "the garbage collector discards the records that a stale index does not know",
        lambda: patch.object(UnindexedRecords, "keep_for", lambda *_: False),
        "rolled back volumes",
        400,
    ),
    Mutant(
        "D20",
        "a deleted ledger that only a stale journal has stays out of limbo, and undo restores it",
        lambda: patch.object(PreBootCheck, "finish_replay", AsyncMock()),
        "undone deletions",
        2000,
    ),
    Mutant(
        "D21",
        "a log mark advances without a generation after the flush, so that an earlier snapshot looks current",
        lambda: patch.object(Checkpointer, "_commit_changes", AsyncMock()),
        "snapshots at any point",
        400,
    ),
    Mutant(
        "D22",
        "a compaction commits no generation between its changes of the entry logs and of a separate index",
        _compact_without_pauses,
        "snapshots at any point",
        2000,
    ),
    Mutant(
        "D23",
        "the writer's clock decides whether an id was reused",
        together(_ignore_identities, _trust_the_writers_clock),
        "reused ids",
        400,
    ),
    Mutant(
        "D24",
        "a disk that returns ignores its identities, and retains a ledger whose deletion was undone",
        _ignore_identities,
        "undone deletions",
        400,
    ),
    Mutant(
        "D25",
        "a normal add replaces a stored entry with another payload",
        lambda: patch.object(OverwriteCheck, "must_hold", lambda *_: False),
        "second writers",
        100,
    ),
    Mutant(
        "D26",
        "after a restart, an add is not compared with the entries on disk",
        lambda: edited(OverwriteCheck, "_on_last_entry_id", ("writer.ledger, result", "writer.ledger, -1")),
        "second writers",
        400,
    ),
    Mutant(
        "D27",
        "after a conflict, the second writer's later entries extend the ledger",
        lambda: patch.object(OverwriteCheck, "is_watching", lambda *_: False),
        "second writers",
        100,
    ),
]


def seeds_needed(mutant: Mutant) -> int | None:
    """Return how many seeds it takes to break an invariant with this defect, or None if none does."""
    for first in range(0, mutant.seeds_max, ROUNDS):
        world = World(0)
        try:
            with mutant.patch():
                run(plan_of(range(first, first + ROUNDS), mutant.profile), world)
        except ViolationError:
            end = first + world.covered["rounds"]
            run(plan_of(range(first, end), mutant.profile))  # to prove that the defect is the cause
            return end
    return None
