"""The generated parts of the manual are current."""

from pathlib import Path

from tools.pages.changes import page


def test_the_page_of_changing_commands_is_current() -> None:
    assert Path("docs/reference/changes.md").read_text() == page(), "stale; run: make changes-page"
