"""Runs scenarios that reproduce known defects of the protocol.

Each scenario meets its expectations, and fails with the mutants that its `finds` line names.
"""

from pathlib import Path

import pytest

from tests.sim.cluster import MODES
from tests.sim.mutants import MUTANTS, breaks
from tests.sim.plan import parse
from tests.sim.simulation import SimulationError, ViolationError, run

SCENARIOS = sorted(Path(__file__).parent.glob("scenarios/*.txt"))
_MUTANTS = {mutant.name: mutant for mutant in MUTANTS}


def _name(path: Path) -> str:
    return path.stem


@pytest.mark.slow
@pytest.mark.parametrize("path", SCENARIOS, ids=_name)
def test_a_scenario_meets_its_expectations(path: Path) -> None:
    plan = parse(path.read_text())
    assert plan.expect
    run(plan)


@pytest.mark.parametrize("mode", MODES[1:])
@pytest.mark.parametrize("path", SCENARIOS, ids=_name)
@pytest.mark.system
def test_a_scenario_breaks_nothing_in_bytes_and_on_disks(path: Path, mode: str) -> None:
    """Only invariants are checked, because the delays differ in these modes and may change the outcome."""
    plan = parse(path.read_text())
    plan.expect.clear()
    run(plan, mode=mode)


@pytest.mark.parametrize("path", [p for p in SCENARIOS if "\nfinds" in p.read_text()], ids=_name)
@pytest.mark.mutants
def test_a_scenario_finds_its_defect(path: Path) -> None:
    plan = parse(path.read_text())
    for name in plan.finds:
        assert breaks(plan, _MUTANTS[name]), f"{name} goes unnoticed"


def test_a_wrong_expectation_is_noticed() -> None:
    plan = parse(SCENARIOS[0].read_text())
    plan.expect = ["closed at 99"]
    with pytest.raises(ViolationError, match="expect closed at 99: found closed at"):
        run(plan)
    plan.expect = ["fair weather"]
    with pytest.raises(SimulationError, match="no such expectation: fair weather"):
        run(plan)


@pytest.mark.parametrize("line", ["shape 3", "at noon crash b1", "set gravity=2", "once upon a time"])
def test_an_invalid_line_is_rejected(line: str) -> None:
    with pytest.raises(ValueError, match="line 1"):
        parse(line)
