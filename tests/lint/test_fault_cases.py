"""Each guarantee has a test."""

import pytest

from tests.faults.cases import CASES, found_tests


@pytest.mark.parametrize("case", CASES)
def test_every_fault_has_a_test(case: str) -> None:
    assert found_tests()[case]


def test_no_test_claims_a_case_that_there_is_not() -> None:
    assert sorted(found_tests()) == CASES
