"""The page of guarantees is current, and each guarantee has a test."""

from pathlib import Path

import pytest

from tests.faults.cases import CASES, found_tests
from tools.pages.guarantees import page

_PAGE = Path(__file__).parents[2] / "docs/guarantees.md"


@pytest.mark.parametrize("case", CASES)
def test_every_fault_has_a_test(case: str) -> None:
    assert found_tests()[case]


def test_no_test_claims_a_case_that_there_is_not() -> None:
    assert sorted(found_tests()) == CASES


def test_the_page_is_up_to_date() -> None:
    assert _PAGE.read_text() == page(), "stale; run: make faults-page"
