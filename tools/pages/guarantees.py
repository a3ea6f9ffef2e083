"""Generates the tables of docs/guarantees.md (`make faults-page`)."""

from tests.availability import results
from tests.availability.events import EVENTS
from tests.availability.rows import ROWS
from tests.faults.cases import SECTIONS
from tools.pages.markdown import DOCS, table, update_page

PAGE = DOCS / "guarantees.md"


def parts() -> dict[str, str]:
    """Return the table of each section."""
    faults = {
        title: table(["Fault", "Guarantee", "Case"], [(*texts, case) for case, texts in cases.items()])
        for title, cases in SECTIONS.items()
    }
    events = table(["Event", "What happens"], [(f"`{event.name}`", event.description) for event in EVENTS])
    return faults | {"events": events, "availability": _availability()}


def _availability() -> str:
    published = results.load(results.PUBLISHED)
    rows = []
    for name in ROWS:
        if runs := published.get(name):
            cells = [*results.summary(runs).values(), str(len(runs)), results.verdict(name, runs)]
        else:
            cells = [*[""] * len(results.MEASURES), "0", "not measured"]
        rows.append([f"`{name}`", *cells])
    text = table(["Row", *results.MEASURES, "Runs", "bkctl is"], rows)
    if runs := published.get("mass-recovery"):
        ratio = results.recovery_ratio(runs)
        text += f"\nThe mass recovery takes {ratio:.2f} times as long on bkctl's bookies (median).\n"
    return text


if __name__ == "__main__":
    update_page(PAGE, parts())
