"""Generates the tables of docs/guarantees.md (`make faults-page`)."""

from tests.faults.cases import SECTIONS
from tools.pages.markdown import DOCS, table, update_page

PAGE = DOCS / "guarantees.md"


def parts() -> dict[str, str]:
    """Return the table of each section."""
    return {
        title: table(["Fault", "Guarantee", "Case"], [(*texts, case) for case, texts in cases.items()])
        for title, cases in SECTIONS.items()
    }


if __name__ == "__main__":
    update_page(PAGE, parts())
