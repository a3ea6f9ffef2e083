"""Checks that random faults violate no invariant, and that known defects are detected."""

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
    Mutant,
    bookies_start_as_new,
    breaks,
    holds,
    seeds_needed,
    writers_unchecked,
)
from tests.sim.plan import parse
from tests.sim.shrink import shrink
from tests.sim.story import run

_REACH_RARE_CELLS = [*((n, "silent metadata") for n in (10, 11, 12)), (14, "mended"), (23, "re-replicated")]
_SEEDS = {"a": 15, "b": 8, "c": 3}  # of each profile; `make sim` runs many more
_FIRST_SEEDS = {"a": 4, "b": 2, "c": 1}


@pytest.mark.parametrize("mode", _SEEDS)
@pytest.mark.parametrize("profile", PROFILES)
def test_no_invariant_breaks(profile: str, mode: str) -> None:
    for seed in range(_FIRST_SEEDS[mode]):
        run(plan_of(seed, profile), mode=mode)


@pytest.mark.long
@pytest.mark.parametrize("mode", _SEEDS)
@pytest.mark.parametrize("profile", PROFILES)
def test_no_invariant_breaks_with_more_seeds(profile: str, mode: str) -> None:
    for seed in range(_FIRST_SEEDS[mode], _SEEDS[mode]):
        run(plan_of(seed, profile), mode=mode)


@pytest.mark.long
def test_the_stories_are_worth_telling() -> None:
    """There are ensemble changes, acknowledged entries, readers that read, and lost bookies."""
    stories = [run(plan_of(seed)) for seed in range(100)]
    assert sum(story.cluster.oracle.acked >= 0 for story in stories) > 30
    assert sum(len(story.cluster.oracle.latest.segments) > 1 for story in stories) > 5
    assert sum(story.world.covered["bookie crash"] > 0 for story in stories) > 15
    assert any(story.cluster.oracle.read for story in stories)
    assert any(not told for story in stories for told in story.cluster.oracle.outcomes.values())


@pytest.mark.long
def test_every_cell_of_the_state_tables_is_reached() -> None:
    """The scenarios and a few seeds also reach every hook and every fault."""
    covered: Counter[str] = Counter()
    for path in Path(__file__).parent.glob("scenarios/*.txt"):
        covered.update(run(parse(path.read_text())).world.covered)
    stories = chain(_REACH_RARE_CELLS, product(range(200), PROFILES))
    while missing(covered) and (story := next(stories, None)) is not None:
        covered.update(run(plan_of(*story)).world.covered)
    assert missing(covered) == []


@pytest.mark.parametrize("mode", _SEEDS)
@pytest.mark.parametrize("seed", [3, 11, 29])
def test_the_same_seed_gives_the_same_story(seed: int, mode: str) -> None:
    first, second = (run(plan_of(seed), trace=True, mode=mode) for _ in range(2))
    assert first.world.story() == second.world.story()


@pytest.mark.parametrize("mode", _SEEDS)
def test_both_paths_of_the_writer_give_the_same_trace(mode: str) -> None:
    stored_next, taken = LedgerAdds.stored_next, Counter[bool]()

    def counted(*arguments: Any) -> Any:
        acked = stored_next(*arguments)
        taken[acked is not None] += 1
        return acked

    for profile in ("generic", "two failures", "owed copies", "calm"):
        told = set()
        for short in (True, False):
            with (
                patch.object(watching, "takes_fast_path", lambda _world, short=short: short),
                patch.object(LedgerAdds, "stored_next", counted),
            ):
                told.add(run(plan_of(5, profile), trace=True, mode=mode).world.fingerprint())
        assert len(told) == 1, profile
    assert taken[True] > 20


_TELL = """
import sys
from tests.sim.plan import parse
from tests.sim.story import run
print(run(parse(sys.argv[1]), trace=True).world.fingerprint())
"""


def test_another_process_gives_the_same_story() -> None:
    """A failing seed would not be reproducible if it depended on the order of a set of strings."""
    plan = ["seed 1", "shape 9/9/5 of 9", "ensemble b0 b1 b2 b3 b4 b5 b6 b7 b8", "at 10 add 9"]
    plan += [f"at 5 cut writer b{number}" for number in range(4)]
    told = {
        subprocess.run(
            [sys.executable, "-c", _TELL, "\n".join(plan)],
            env={**os.environ, "PYTHONHASHSEED": order},
            cwd=Path(__file__).parents[2],
            capture_output=True,
            check=True,
        ).stdout
        for order in ("1", "2")
    }
    assert len(told) == 1


@pytest.mark.parametrize("seed", range(0, 40, 4))
def test_a_plan_survives_as_text(seed: int) -> None:
    """This allows a failing seed to be kept as a scenario."""
    plan = plan_of(seed)
    again = parse(plan.text())
    assert again.text() == plan.text()
    assert run(again, trace=True).world.story() == run(plan, trace=True).world.story()


@pytest.mark.long
@pytest.mark.parametrize("mutant", [m for m in MUTANTS if m.fast], ids=lambda mutant: mutant.name)
def test_a_known_defect_is_found(mutant: Mutant) -> None:
    assert seeds_needed(mutant) is not None, f"{mutant.name} was not found: {mutant.defect}"


@pytest.mark.parametrize("guard", ["the scan before the start", "the check of first adds"])
def test_each_guard_alone_refuses_a_writer_of_the_past(guard: str) -> None:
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
