"""Every command keeps its budget of round trips at both sizes of the cluster."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.commands import BUDGETS
from tests.commands.record import Trips
from tests.sim.distance.cluster import SIZES
from tests.sim.distance.measure import Count, faults

NOUNS = sorted({line.split()[0] for line in BUDGETS})
PARTS = 4  # each fills both clusters anew


def test_a_round_trip_for_each_bookie_or_item_is_a_fault_whatever_the_budget():
    for trips in zip(*SIZES, strict=True):
        counts = (Count(each, sessions=1, scans=1, code=0, messages="", trace=[]) for each in trips)
        assert list(faults(Trips(1000), *counts)) == ["its round trips grow with the number of items"]


@pytest.mark.system
@pytest.mark.parametrize("part", range(PARTS))
def test_commands_keep_their_budgets(part):
    # A new process, because one with threads must not fork.
    command = [sys.executable, "-m", "tests.sim.distance", *NOUNS[part::PARTS]]
    result = subprocess.run(
        command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
