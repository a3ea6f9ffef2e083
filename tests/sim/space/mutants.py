"""Known defects in the handling of space, each of which the simulation must detect."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, patch

from bkctl.autorecovery.worker import space_account
from bkctl.autorecovery.worker.fragment_copy import FragmentCopy
from bkctl.autorecovery.worker.space_account import SpaceAccount
from bkctl.autorecovery.worker.space_budget import SpaceBudget
from bkctl.autorecovery.worker.target_choice import TargetChoice
from bkctl.formats.disk_parts import Capacity
from bkctl.metadata.copies import SpaceClaims
from bkctl.operations.bookies.space_check import SpaceCheck
from bkctl.server import capacity
from bkctl.server.gc.collector import GarbageCollector
from bkctl.server.gc.replica_check import ReplicaCheck
from bkctl.storage.superseded import SupersededBytes
from tests.sim.mutant import Mutant, edited, seeds_until_violation
from tests.sim.operator.plans import Plan
from tests.sim.space.plans import plan_of
from tests.sim.space.runner import run

MUTANTS = [
    Mutant(
        "C1",
        "copies ignore the space of their target",
        lambda: patch.object(SpaceBudget, "_limits", lambda *_: False),
        "lost bookie",
        40,
    ),
    Mutant(
        "C2",
        "a decommission does not check the space of the other bookies",
        lambda: patch.object(SpaceCheck, "problem", None),
        "decommission",
        40,
    ),
    Mutant(
        "C3",
        "an interrupted copy starts again at its first entry",
        lambda: patch.object(FragmentCopy, "_begin_comparison", AsyncMock(return_value=False)),
        "killed workers",
        40,
    ),
    Mutant(
        "C4",
        "a part waits for a confirmation from the lost bookie",
        lambda: edited(ReplicaCheck, "obstacle", ("if is_unfinished or ", "if False and ")),
        "abandoned parts",
        40,
    ),
    Mutant(
        "C5",
        "a part is deleted although it is the last replica",
        lambda: patch.object(ReplicaCheck, "obstacle", AsyncMock(return_value="")),
        "abandoned parts",
        40,
    ),
    Mutant(
        "C6",
        "superseded records count as live",
        lambda: patch.object(SupersededBytes, "among", lambda *_: 0),
        "killed workers",
        40,
    ),
    Mutant(
        "C7",
        "a worker ignores the claims of other processes",
        lambda: patch.object(SpaceClaims, "of_others", AsyncMock(return_value={})),
        "competing workers",
        40,
    ),
    Mutant(
        "C8",
        "a copy starts without fitting, and stops at the limit",
        lambda: patch.object(SpaceAccount, "fits", lambda *_, **_named: True),
        "competing workers",
        40,
    ),
    Mutant(
        "C9",
        "the claims of a killed worker stay",
        lambda: edited(SpaceClaims, "publish", ("ephemeral=True", "ephemeral=False")),
        "killed workers",
        40,
    ),
    Mutant(
        "C10",
        "a bookie's figure ignores its threshold and reserves",
        lambda: edited(capacity, "_room", (" - pending_bytes", " + disk.floor_bytes - pending_bytes")),
        "competing workers",
        40,
    ),
    Mutant(
        "C11",
        "every copy is charged to the first directory",
        lambda: patch.object(Capacity, "pool_of", lambda *_: 0),
        "competing workers",
        40,
    ),
    Mutant(
        "C12",
        "a copy starts without a margin for the overhead of storage",
        lambda: patch.object(space_account, "with_margin", lambda size_bytes: size_bytes),
        "scenario",  # generated plans rarely have a copy that fits only without the margin
        40,
    ),
    Mutant(
        "C13",
        "copies count on garbage that only a full disk frees",
        lambda: edited(
            capacity, "_room", ("*directories,", "*((d.client_bytes,) * 3 for d in directories),")
        ),
        "scenario",  # generated plans rarely have such garbage
        40,
    ),
    Mutant(
        "C14",
        "deleted ledgers keep their space from a repair",
        lambda: patch.object(GarbageCollector, "free_for_repairs", lambda *_: None),
        "garbage on the targets",
        40,
    ),
    Mutant(
        "C15",
        "a move gets the space of deleted ledgers",
        lambda: patch.object(TargetChoice, "_is_repair", AsyncMock(return_value=True)),
        "garbage on the targets",
        40,
    ),
]


def seeds_needed(mutant: Mutant) -> int | None:
    """Return how many seeds it takes to break an invariant with this defect, or None if none does."""
    if mutant.profile == "scenario":
        (path,) = (Path(__file__).parent / "scenarios").glob(f"{mutant.name}-*")
        plan = Plan.parse(path.read_text())
        return seeds_until_violation(mutant, lambda seed: run(replace(plan, seed=seed)))
    return seeds_until_violation(mutant, lambda seed: run(plan_of(seed, mutant.profile)))
