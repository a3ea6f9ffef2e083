"""Requests that reach the wrong bookie harm no ledger, but do so if the proof of identity is removed."""

import pytest

from tests.sim.connection_mutants import without_proof
from tests.sim.plan import parse
from tests.sim.simulation import ViolationError, run

pytestmark = pytest.mark.fault("F70")

TRUNCATION = """
shape 2/2/2 of 3
ensemble b0 b1
at 0 add 4
at 50 kill writer
at 55 slow recoverer1 b1 40
at 55 move b0 b2
at 60 recover
"""
DOUBLE_ACKNOWLEDGEMENT = """
shape 3/3/2 of 3
ensemble b0 b1 b2
at 0 move b0 b1
at 0 pause b2
at 5 add 4
"""


@pytest.mark.parametrize("mode", ["b", "c"])
@pytest.mark.parametrize(
    ("plan", "violation"),
    [
        (TRUNCATION, "I1: acknowledged up to 3, closed at -1"),
        (DOUBLE_ACKNOWLEDGEMENT, r"I6: entry 0 was acknowledged, .* only \[.{1,2}b1.{1,2}\] hold it"),
    ],
    ids=["truncation", "double acknowledgement"],
)
def test_the_proof_prevents(plan, violation, mode):
    assert run(parse(plan), mode=mode).world.covered["connection to the wrong bookie"]
    with without_proof(), pytest.raises(ViolationError, match=violation):
        run(parse(plan), mode=mode)
