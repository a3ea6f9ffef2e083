"""docs/reference/health-codes.md explains every health code as the code does."""

from pathlib import Path

from bkctl.monitoring.health_codes import EXPLANATIONS
from tools.pages.health_codes import SECTIONS, page

_PAGE = Path(__file__).parents[2] / "docs/reference/health-codes.md"


def test_the_page_is_up_to_date() -> None:
    assert _PAGE.read_text() == page(), "stale; run: make health-codes"


def test_every_code_has_exactly_one_runbook() -> None:
    listed = [code for runbooks in SECTIONS.values() for codes in runbooks.values() for code in codes]
    assert sorted(listed) == sorted(EXPLANATIONS), "update SECTIONS in tools/pages/health_codes.py"
