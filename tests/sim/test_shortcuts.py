"""The credit of adds and the shortcut of a recovery change nothing but the cost; see `shortcuts`."""

from collections import Counter

import pytest

from bkctl.native import extension
from tests.sim.mutant import seeds_until_violation
from tests.sim.shortcut_mutants import MUTANTS
from tests.sim.shortcuts import run_seed

FORMS = [
    "python",
    pytest.param(
        "compiled",
        marks=pytest.mark.skipif(extension.receive_adds is None, reason="needs the C extension, on Linux"),
    ),
]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    "seeds", [range(10), pytest.param(range(10, 600), marks=pytest.mark.slow)], ids=["few", "many"]
)
def test_the_shortcuts_give_the_results_of_the_general_path(form, seeds):
    counts = sum((run_seed(seed, form) for seed in seeds), Counter())
    assert counts["reads on credit"] > 2 * len(seeds)
    assert counts["short recovery reads"]


@pytest.mark.mutants
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_forgotten_condition_is_found(mutant):
    assert seeds_until_violation(mutant, run_seed), mutant.defect
