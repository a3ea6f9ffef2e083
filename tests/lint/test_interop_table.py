"""docs/compatibility.md matches the interop suite."""

import re
from pathlib import Path

from tests.interop.matrix import claims
from tools.pages import upstream as upstream_page

_TABLE = Path(__file__).parents[2] / "docs/compatibility.md"


def test_every_test_holds_beside_the_newest_release() -> None:
    text = _TABLE.read_text()
    for title, tests in claims().values():
        assert f"| {title} | {len(tests)} |" in text, "run `make interop-table`"
    assert not re.search(r"\| \*\*\d+ of ", text), "a test failed"


def test_the_page_lists_the_expected_failures_of_the_upstream_suite() -> None:
    assert upstream_page.render() in _TABLE.read_text(), "run `make interop-table`"
