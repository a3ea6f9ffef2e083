"""Checks that random faults violate no invariant, and that a seed can be replayed."""

import os
import subprocess
import sys
from collections import Counter
from itertools import chain, product
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.quorum.adds import LedgerAdds
from tests.sim import watching
from tests.sim.coverage import missing
from tests.sim.generator import PROFILES, plan_of
from tests.sim.mutants import (
    MUTANTS,
    bookies_start_as_new,
    breaks,
    holds,
    seeds_needed,
    writers_unchecked,
)
from tests.sim.plan import parse
from tests.sim.shrink import shrink
from tests.sim.simulation import run
from tests.support.sweeps import sweep

_REACH_RARE_CELLS = [
    *((n, "silent metadata") for n in (10, 11, 12)),
    (14, "autorecovery"),
    (23, "re-replicated"),
]
_SEEDS = {"a": 15, "b": 8, "c": 3}  # of each profile; `make sim` runs many more
_FIRST_SEEDS = {"a": 4, "b": 2, "c": 1}


@sweep("mode", _SEEDS)
@pytest.mark.parametrize("profile", PROFILES)
def test_no_invariant_breaks(profile: str, mode: str) -> None:
    run(plan_of(0, profile), mode=mode)


@pytest.mark.system
@pytest.mark.parametrize("mode", [mode for mode, count in _FIRST_SEEDS.items() if count > 1])
@pytest.mark.parametrize("profile", PROFILES)
def test_no_invariant_breaks_with_the_next_seeds(profile: str, mode: str) -> None:
    for seed in range(1, _FIRST_SEEDS[mode]):
        run(plan_of(seed, profile), mode=mode)


@pytest.mark.long
@pytest.mark.parametrize("mode", _SEEDS)
@pytest.mark.parametrize("profile", PROFILES)
def test_no_invariant_breaks_with_more_seeds(profile: str, mode: str) -> None:
    for seed in range(_FIRST_SEEDS[mode], _SEEDS[mode]):
        run(plan_of(seed, profile), mode=mode)


@pytest.mark.long
def test_the_seeds_exercise_the_protocol() -> None:
    """There are ensemble changes, acknowledged entries, readers that read, and lost bookies."""
    simulations = [run(plan_of(seed)) for seed in range(100)]
    assert sum(simulation.cluster.oracle.acked >= 0 for simulation in simulations) > 30
    assert sum(len(simulation.cluster.oracle.latest.segments) > 1 for simulation in simulations) > 5
    assert sum(simulation.world.covered["bookie crash"] > 0 for simulation in simulations) > 15
    assert any(simulation.cluster.oracle.read for simulation in simulations)
    assert any(
        not acked for simulation in simulations for acked in simulation.cluster.oracle.outcomes.values()
    )


@pytest.mark.long
def test_every_cell_of_the_state_tables_is_reached() -> None:
    """The scenarios and a few seeds also reach every hook and every fault."""
    covered: Counter[str] = Counter()
    for path in Path(__file__).parent.glob("scenarios/*.txt"):
        covered.update(run(parse(path.read_text())).world.covered)
    simulations = chain(_REACH_RARE_CELLS, product(range(200), PROFILES))
    while missing(covered) and (simulation := next(simulations, None)) is not None:
        covered.update(run(plan_of(*simulation)).world.covered)
    assert missing(covered) == []


@pytest.mark.parametrize("mode", _SEEDS)
@pytest.mark.parametrize("seed", [3, 11, 29])
def test_the_same_seed_gives_the_same_trace(seed: int, mode: str) -> None:
    first, second = (run(plan_of(seed), trace=True, mode=mode) for _ in range(2))
    assert first.world.format_trace() == second.world.format_trace()


@pytest.mark.slow
@pytest.mark.parametrize("mode", _SEEDS)
def test_both_paths_of_the_writer_give_the_same_trace(mode: str) -> None:
    stored_next, taken = LedgerAdds.stored_next, Counter[bool]()

    def counted(*arguments: Any) -> Any:
        acked = stored_next(*arguments)
        taken[acked is not None] += 1
        return acked

    for profile in ("generic", "two failures", "missed entries", "calm"):
        fingerprints = set()
        for short in (True, False):
            with (
                patch.object(watching, "takes_fast_path", lambda _world, short=short: short),
                patch.object(LedgerAdds, "stored_next", counted),
            ):
                fingerprints.add(run(plan_of(5, profile), trace=True, mode=mode).world.fingerprint())
        assert len(fingerprints) == 1, profile
    assert taken[True] > 20


_PRINT_FINGERPRINT = """
import sys
from tests.sim.plan import parse
from tests.sim.simulation import run
print(run(parse(sys.argv[1]), trace=True).world.fingerprint())
"""


@pytest.mark.system
def test_another_process_gives_the_same_trace() -> None:
    """A failing seed would not be reproducible if it depended on the order of a set of strings."""
    plan = ["seed 1", "shape 9/9/5 of 9", "ensemble b0 b1 b2 b3 b4 b5 b6 b7 b8", "at 10 add 9"]
    plan += [f"at 5 cut writer b{number}" for number in range(4)]
    fingerprints = {
        subprocess.run(
            [sys.executable, "-c", _PRINT_FINGERPRINT, "\n".join(plan)],
            env={**os.environ, "PYTHONHASHSEED": order},
            cwd=Path(__file__).parents[2],
            capture_output=True,
            check=True,
        ).stdout
        for order in ("1", "2")
    }
    assert len(fingerprints) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(0, 40, 4))
def test_a_plan_survives_as_text(seed: int) -> None:
    """This allows a failing seed to be kept as a scenario."""
    plan = plan_of(seed)
    again = parse(plan.text())
    assert again.text() == plan.text()
    assert run(again, trace=True).world.format_trace() == run(plan, trace=True).world.format_trace()


@pytest.mark.parametrize("guard", ["the scan before the start", "the check of first adds"])
@pytest.mark.system
def test_each_guard_alone_rejects_a_stale_writer(guard: str) -> None:
    with writers_unchecked() if guard.startswith("the scan") else bookies_start_as_new():
        for seed in range(60):
            plan = plan_of(seed, "formatted")
            plan.settings.check_first_adds = True
            run(plan)


@pytest.mark.long
@pytest.mark.parametrize("name", ["M03", "M10"])
def test_a_failing_seed_shrinks_to_a_few_lines(name: str) -> None:
    (mutant,) = (m for m in MUTANTS if m.name == name)
    needed = seeds_needed(mutant)
    assert needed is not None
    small = shrink(plan_of(needed - 1, mutant.profile), lambda plan: breaks(plan, mutant))
    assert len(small.text().splitlines()) <= 10, small.text()
    assert breaks(parse(small.text()), mutant)


def test_a_plan_that_holds_is_not_shrunk() -> None:
    with pytest.raises(AssertionError, match="does not fail"):
        shrink(plan_of(1), lambda plan: not holds(plan))
