"""No fault of a disk breaks an invariant, the faults hit every phase, and the mutants fit the code."""

from collections import Counter
from pathlib import Path

import pytest

from tests.sim.disks.mutants import MUTANTS
from tests.sim.disks.plans import PROFILES, ROUNDS, Phase, Plan, plan_of
from tests.sim.disks.runner import run
from tests.sim.simulation import ViolationError
from tests.sim.world import World
from tests.support.sweeps import sweep

_SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))
_FIRST_SEEDS = range(3)  # of each profile; `make sim-disks` runs many more


@sweep("profile", PROFILES, every=9)
def test_no_invariant_breaks(profile):
    assert run(plan_of(_FIRST_SEEDS, profile)).covered["rounds"] == len(_FIRST_SEEDS)


@pytest.mark.slow
@pytest.mark.parametrize("path", _SCENARIOS, ids=lambda path: path.stem)
def test_a_sequence_that_once_failed_holds(path):
    assert run(Plan.parse(path.read_text())).covered["entry acknowledged"]


def _planned_faults(plan: Plan, phase: Phase) -> set[str]:
    names = {"rot": "bit rot", "fail": "failed disk", "crash": "crash"}
    steps = (step for step in plan.steps if phase in step.words and step.verb in names)
    return {"bad sector" if "sector" in step.words else names[step.verb] for step in steps}


@pytest.mark.parametrize(
    ("phase", "profile"),
    [
        (Phase.ADD, "faults during adds"),
        (Phase.FENCE, "faults during fences"),
        (Phase.FLUSH, "faults during flushes"),
        (Phase.COMPACTION, "faults during compactions"),
        (Phase.RELOCATION, "faults during compactions"),
        (Phase.REMOVAL, "faults during compactions"),
        (Phase.HOLES, "faults during holes"),
        (Phase.REPAIR, "faults during repairs"),
    ],
)
@pytest.mark.system
def test_every_kind_of_fault_hits_a_bookie_in_the_middle_of(phase, profile):
    missing = {"bit rot", "bad sector", "failed disk", "crash"}
    for seed in range(300):
        plan = plan_of(range(seed, seed + 1), profile)
        if missing & _planned_faults(plan, phase):
            covered = run(plan).covered
            missing = {kind for kind in missing if not covered[f"{kind} during {phase}"]}
        if not missing:
            break
    assert missing == set()


@pytest.mark.long
def test_the_seeds_reach_every_outcome():
    wanted = {
        *(f"crash during {phase}" for phase in (Phase.OFFLINE, Phase.REFILL, Phase.SCRUB)),
        *(f"crash during {phase}" for phase in (Phase.REPLACEMENT, Phase.START)),
        *(f"failed disk during {phase}" for phase in (Phase.REPLACEMENT, Phase.START)),
        *("directory online with an empty disk", "directory online with its old disk"),
        *("stale disk reappears in a running bookie", "stale disk reappears in a stopped bookie"),
        *("ledger moved off an offline directory", "sound directory serves beside a fault", "fence tested"),
        *(f"crash during {phase}" for phase in (Phase.COMMIT, Phase.STOP)),
        *("swapped volumes rejected", "volumes copied", "start without a false alarm", "ledger id reused"),
        *("all volumes rolled back", "some volumes rolled back", "replaced disk rejected"),
        *("store restored from a backup", "store restored from a snapshot", "deletion undone"),
        *("rollback within a generation", "snapshot during compaction", "snapshot during start"),
        *("adds succeed beside an offline directory", "second writer rejected", "write cache grown"),
        *("CPU limited", "process paused"),
        *("replica restored", "corrupt replica kept", "corrupt log reclaimed", "entry read by a client"),
    }
    covered = Counter()
    for first in range(0, 2000, ROUNDS):
        covered += run(plan_of(range(first, first + ROUNDS))).covered
        if wanted <= covered.keys():
            break
    assert wanted - covered.keys() == set()


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_known_defect_still_applies(mutant):
    with mutant.patch():
        pass  # `make sim-mutants` searches for all of them


@pytest.mark.slow
@pytest.mark.parametrize("volume", ["ledgers", "index"])
def test_a_rollback_across_a_compaction_is_noticed_only_because_of_its_generations(volume):
    text = f"""
        bookies 2 directories 2 separate_indexes 1 read_cache 0 check_first_adds 1
        round {{}}
        write A 2/2/2 CRC32C 3
        close A
        write C 2/2/2 CRC32C 2 A
        flush A.0
        delete C
        snapshot A.0 compaction 0
        crash A.0 kill removal 1
        gc A.0
        rollback A.0 {volume} crash
        start
        heal
    """
    # The outcome of the crash depends on the seed, and does not always lose an entry.
    plans = [Plan.parse(text.format(seed)) for seed in range(1, 7)]
    assert all(run(plan).covered["rollback within a generation"] for plan in plans)
    (mutant,) = (each for each in MUTANTS if each.name == "D22")
    with mutant.patch(), pytest.raises(ViolationError):
        list(map(run, plans))


@pytest.mark.slow
def test_a_plan_gives_the_same_trace_again_from_its_text():
    plan = plan_of(range(4))
    first, second = (run(each, World(0, trace=True)) for each in (plan, Plan.parse(str(plan))))
    assert first.format_trace() == second.format_trace()
