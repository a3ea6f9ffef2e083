"""Every command has a budget of round trips, and keeps it at both sizes of the cluster."""

import re
import subprocess
import sys
from itertools import chain
from pathlib import Path

import click
import pytest

from bkctl.cli.traits import traits_of
from tests.sim.distance.budgets import BUDGETS, EXEMPT, Budget
from tests.sim.distance.cluster import SIZES
from tests.sim.distance.measure import Count, faults
from tests.unit.cli.declared_traits import NODES

COMMANDS = {
    " ".join(node.path)
    for node in NODES
    if traits_of(node.command).cluster
    and (not isinstance(node.command, click.Group) or node.command.invoke_without_command)
}
NOUNS = sorted({budget.line.split()[0] for budget in BUDGETS})
PARTS = 4  # each fills both clusters anew


def command_of(budget):
    line = re.sub(r"-conf \S+ ", "", budget.line)
    (command,) = (each for each in COMMANDS if f"{line} ".startswith(f"{each} "))
    return command


def test_every_command_that_uses_a_cluster_has_a_budget():
    exempt = set(chain.from_iterable(EXEMPT.values()))
    assert exempt <= COMMANDS
    assert set(map(command_of, BUDGETS)) == COMMANDS - exempt


def test_a_round_trip_for_each_bookie_or_item_is_a_fault_whatever_the_budget():
    for trips in zip(*SIZES, strict=True):
        counts = (Count(each, sessions=1, scans=1, code=0, messages="", trace=[]) for each in trips)
        assert list(faults(Budget(1000, ""), *counts)) == ["its round trips grow with the number of items"]


@pytest.mark.system
@pytest.mark.parametrize("part", range(PARTS))
def test_commands_keep_their_budgets(part):
    # A new process, because one with threads must not fork.
    command = [sys.executable, "-m", "tests.sim.distance", *NOUNS[part::PARTS]]
    result = subprocess.run(
        command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
