"""Replicas move between finite disks without filling them, and known defects are found."""

from collections import Counter
from pathlib import Path

import pytest

from tests.sim.operator.plans import Plan
from tests.sim.simulation import ViolationError
from tests.sim.space.mutants import MUTANTS
from tests.sim.space.plans import PROFILES, plan_of
from tests.sim.space.runner import run
from tests.support.sweeps import sweep

_SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))
_WITH_MUTANT = [path for path in _SCENARIOS if path.match("C[0-9]*")]


@sweep("path", _SCENARIOS, ids=lambda path: path.stem)
def test_a_scenario_holds(path):
    run(Plan.parse(path.read_text()))


@pytest.mark.mutants
@pytest.mark.parametrize("path", _WITH_MUTANT, ids=lambda path: path.stem)
def test_a_scenario_finds_its_defect(path):
    (mutant,) = (mutant for mutant in MUTANTS if path.name.startswith(f"{mutant.name}-"))
    with mutant.patch(), pytest.raises(ViolationError):
        run(Plan.parse(path.read_text()))


@pytest.mark.system
@pytest.mark.parametrize("profile", PROFILES)
def test_no_invariant_breaks(profile):
    run(plan_of(1, profile))


@pytest.mark.long
def test_workers_do_not_repeat_the_copy_of_a_fragment_that_cannot_move():
    run(plan_of(38))


@pytest.mark.system
def test_a_plan_gives_the_same_run_again_from_its_text():
    plan = plan_of(0, "killed workers")
    assert run(plan).fingerprint() == run(Plan.parse(str(plan))).fingerprint()


@pytest.mark.long
def test_the_seeds_reach_tight_disks():
    wanted = {
        *("bookie filled by clients", "entry copied to a volume above 80 % of its limit"),
        *("repaired on the existing disks", "repair waits for new disks", "rebalance with moves"),
        *("decommission lacks space", "decommission finished", "kill during a copy"),
        *("interrupted copy continued", "parts abandoned", "part kept as the last replica"),
        *("CPU limited", "process paused"),
    }
    covered = Counter()
    for seed in range(100):
        covered += run(plan_of(seed)).covered
        if wanted <= covered.keys():
            break
    assert wanted - covered.keys() == set()
