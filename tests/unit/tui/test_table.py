"""Tables: exact widths, the cursor, and only the rows on the screen."""

from typing import Any

import pytest
from textual.app import App, ComposeResult

from bkctl.tui.table import Column, RowTable
from tests.unit.tui.virtual_app import run_app

pytestmark = pytest.mark.slow

Row = tuple[int, str]


class Shelf(App[None]):
    """One table and nothing else."""

    def __init__(self, rows: list[Row], columns: list[Column[Row]]) -> None:
        super().__init__()
        self.shown = rows
        self.columns = columns
        self.heard: list[Any] = []

    def compose(self) -> ComposeResult:
        yield RowTable(self.columns, lambda row: row[0])

    def on_mount(self) -> None:
        self.table.show(self.shown)
        self.table.focus()

    @property
    def table(self) -> RowTable[Row]:
        return self.query_one(RowTable)

    def on_row_table_chosen(self, message: RowTable.Chosen) -> None:
        self.heard.append(message.row)

    def on_row_table_beyond(self, message: RowTable.Beyond) -> None:
        self.heard.append(message.direction)

    def line(self, y: int) -> str:
        return self.table.render_line(y).text


def columns() -> list[Column[Row]]:
    return [
        Column("id", "ID", 8, lambda row: row[0], right=True),
        Column("name", "NAME", 10, lambda row: row[1], flexible=True, width_max=20),
        Column("extra", "EXTRA", 12, lambda row: "x", rank=1),
    ]


def shown(app: Shelf, size: tuple[int, int], *keys: str) -> list[str]:
    """The lines after these keys."""

    async def run() -> list[str]:
        async with app.run_test(size=size) as pilot:
            await pilot.pause()
            for key in keys:
                await pilot.press(key)
                await pilot.pause()
            return [app.line(y) for y in range(size[1])]

    return run_app(run())


@pytest.mark.parametrize("width", [5, 12, 20, 33, 34, 60, 120])
def test_every_line_is_exactly_as_wide_as_the_table(width: int) -> None:
    rows = [(1, "a name that is far too long for its column"), (2, "日本語の名前は二倍の幅"), (3, "")]
    app = Shelf(rows, columns())

    async def run() -> None:
        async with app.run_test(size=(width, 6)) as pilot:
            await pilot.pause()
            for y in range(6):
                assert app.table.render_line(y).cell_length == width

    run_app(run())


def test_columns_of_less_rank_stay_when_there_is_no_space() -> None:
    assert "EXTRA" in shown(Shelf([], columns()), (40, 4))[0]
    assert "EXTRA" not in shown(Shelf([], columns()), (30, 4))[0]


def test_only_rows_on_the_screen_are_drawn() -> None:
    drawn = []
    watched = columns()
    watched.append(Column("w", "W", 3, lambda row: 0, lambda row, p, w: drawn.append(row[0]) or "w"))  # type: ignore[func-returns-value]
    rows = [(number, f"row {number}") for number in range(100_000)]
    lines = shown(Shelf(rows, watched), (60, 20), "pagedown", "end")
    assert "99999" in lines[-1]
    assert len(set(drawn)) < 100


def test_the_cursor_stays_on_its_row_when_rows_come_and_go() -> None:
    rows = [(number, f"row {number}") for number in range(50)]
    app = Shelf(rows, columns())

    async def run() -> None:
        async with app.run_test(size=(60, 10)) as pilot:
            await pilot.press(*["down"] * 20)
            assert app.table.chosen == (20, "row 20")
            app.table.show([(number, f"row {number}") for number in range(10, 90)])
            assert app.table.chosen == (20, "row 20")
            app.table.show([(1, "row 1")])
            assert app.table.chosen == (1, "row 1")
            app.table.show([])
            assert app.table.chosen is None

    run_app(run())


def test_enter_chooses_and_the_ends_are_reported() -> None:
    app = Shelf([(1, "a"), (2, "b")], columns())
    shown(app, (60, 10), "enter", "up", "down", "enter", "down", "pagedown", "home", "pageup")
    assert app.heard == [(1, "a"), -1, (2, "b"), 1, 1, -1]


def test_none_is_sorted_last_and_numbers_as_numbers() -> None:
    rows: list[Any] = [(10, "a"), (9, "b"), (None, "c"), (100, "d")]
    app = Shelf(rows, columns())

    async def run() -> None:
        async with app.run_test(size=(60, 10)):
            app.table.sort_by("id", descending=False)
            assert [row[0] for row in app.table.rows] == [9, 10, 100, None]
            app.table.filter_by("id>9")
            assert [row[0] for row in app.table.rows] == [10, 100]

    run_app(run())


def test_pods_can_be_distinguished_and_sort_by_number() -> None:
    domain = ".pulsar-prod-bookkeeper.pulsar.svc.cluster.local:3181"
    pods = [(number, f"pulsar-prod-bookkeeper-{number}{domain}") for number in (10, 9, 11)]
    column: Column[Row] = Column("name", "NAME", 18, lambda row: row[1], names=True)

    async def run() -> list[str]:
        app = Shelf(pods, [column])
        async with app.run_test(size=(20, 5)) as pilot:
            app.table.sort_by("name", descending=False)
            await pilot.pause()
            return [app.line(y)[2:].rstrip() for y in range(1, 4)]

    assert run_app(run()) == ["…bookkeeper-9…", "…bookkeeper-10…", "…bookkeeper-11…"]
