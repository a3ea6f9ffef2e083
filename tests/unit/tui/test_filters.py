"""The filter line of `top` accepts what its tables display, and reports what it cannot parse."""

import re

import pytest

from bkctl.errors import BadInputError
from bkctl.filters.search import parse_filter
from bkctl.monitoring.ledger_filter import parse_ledger_filter
from bkctl.monitoring.snapshot import LedgerRow
from bkctl.tui.palette import PALETTES
from bkctl.tui.table import RowTable
from tests.unit.tui.stage import play, still

ROW = LedgerRow(4711, "CLOSED", 3, 3, 2, 1, ("b1", "b2", "b3"), 9, 50_000, ctime_ms=0)


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("size>1000", True), ("length>1M", False), ("size=48.8 KiB", True), ("age<10m", True),
        ("age>3m", False),
        ("E/Qw/Qa=3/3/2", True), ("seg=1 ledger=4711 entries=10", True), ("last ensemble~b2", True),
        ("state!=open", True), ("created<1971-01-01", True), ("1970", False),
    ],
)  # fmt: skip
def test_ledgers_are_filtered_by_the_titles_on_screen(text, holds):
    assert parse_ledger_filter(text, 120_000)(ROW) is holds


@pytest.mark.parametrize("text", ["colour=red", "app=billing", "size>big", "state=opn", "+/s>5"])
def test_an_invalid_ledger_filter_is_an_error(text):
    with pytest.raises(BadInputError):
        parse_ledger_filter(text, 0)


@pytest.mark.system
def test_an_invalid_filter_is_reported_and_can_be_corrected(last):
    app, _ = still(last)

    async def story(stage):
        await stage.press("2", "slash")
        await stage.type("disk>high")
        await stage.press("enter")
        assert "is not a percentage" in "".join(note.message for note in app._notifications)
        await stage.press(*["backspace"] * 4)
        await stage.type("99%")
        await stage.press("enter")
        assert "0 of 5" in stage.lines[2]

    play(app, story)


@pytest.mark.system
def test_every_displayed_number_selects_its_row(last):
    app, _ = still(last)
    checked = set()

    async def story(stage):
        for screen in "123567":
            await stage.press(screen)
            for table in app.query(RowTable):
                for column in table._columns:
                    field = column.field()
                    if column.type.name == "TEXT" or column.drawn:
                        continue
                    for row in (row for row in table.rows if field.value(row) is not None):
                        cell = column.cell(row, PALETTES[0], 20) if column.cell else column.value(row)
                        typed = re.sub(r"^\W+", "", str(cell))
                        assert parse_filter(f"{column.title}={typed}", [field], 0)(row), (column.title, cell)
                        checked.add(column.title)

    play(app, story, (200, 50))
    assert {"DISK", "IN/s", "P99 ms", "UPTIME", "FREE", "AGO"} <= checked
