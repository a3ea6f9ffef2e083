"""Generates the lists of Apache BookKeeper's own tests in docs/compatibility.md (`make upstream-table`)."""

from tests.upstream.expected import DIFFERENCES, NOT_APPLICABLE
from tools.pages.markdown import DOCS, table, update_page

PAGE = DOCS / "compatibility.md"


def parts() -> dict[str, str]:
    """Return the tests that are expected to fail, and the reasons why others do not count."""
    rows = [(why, ", ".join(f"`{test}`" for test in tests)) for why, tests in DIFFERENCES.items()]
    return {
        "differences": table(["Difference", "Tests"], rows),
        "not applicable": "".join(f"- {why} ({len(tests)})\n" for why, tests in NOT_APPLICABLE.items()),
    }


if __name__ == "__main__":
    update_page(PAGE, parts())
