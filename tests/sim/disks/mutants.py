"""Defects of scrubbing, repair and offline directories, each of which the stories must find."""

from contextlib import suppress
from unittest.mock import AsyncMock, patch

from bkctl.errors import CorruptDataError
from bkctl.server.bookie import Bookie
from bkctl.server.directories import join, startup
from bkctl.server.directories.manager import DirectoryManager
from bkctl.server.integrity.preboot_check import LossAction
from bkctl.server.scrub.directory import DirectoryScrubber
from bkctl.storage.gc.compaction import Compactor
from bkctl.storage.scrub.log_scan import LogScan
from tests.sim.disks.plans import ROUNDS, plan_of
from tests.sim.disks.runner import run
from tests.sim.mutant import Mutant, edited, together
from tests.sim.story import ViolationError
from tests.sim.world import World


def _copy_what_is_readable(compactor, source, copy, _done) -> bool:
    with suppress(CorruptDataError):
        for entry in compactor._indexed_entries(source):
            copy.append([entry])
    return True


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
        lambda: patch.object(Bookie, "_why_unknown", lambda *_: None),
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
        lambda: patch.object(startup, "_predates_record", lambda *_: False),
        "stale disks",
        400,
        fast=True,
    ),
    Mutant(
        "D9",
        "the log mark advances although nothing records that a directory is offline",
        lambda: patch.object(DirectoryManager, "_write", AsyncMock()),
        "stale disks",
        400,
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
