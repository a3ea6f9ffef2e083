"""The screen that lists all bookies."""

from typing import ClassVar

from textual.app import ComposeResult

from bkctl.monitoring.snapshot import Bookie
from bkctl.tui.equivalents import Equivalent
from bkctl.tui.frame import Frame
from bkctl.tui.screens.bookie_table import BOOKIE_LIST, BookieTable
from bkctl.tui.screens.view import Target, View


class Bookies(View):
    """Shows a table of the bookies with their state, disk usage, rates and latencies."""

    HELP: ClassVar[str] = "Enter shows one bookie. AGE is how long ago the bookie last responded."

    def compose(self) -> ComposeResult:
        yield BookieTable()

    @property
    def table(self) -> BookieTable:
        return self.query_one(BookieTable)

    @property
    def equivalent(self) -> Equivalent:
        return BOOKIE_LIST.for_table(self.table)

    def draw(self, frame: Frame) -> None:
        self.table.draw(frame, frame.snapshot.bookies)

    def target_of(self, row: Bookie) -> Target:
        return "bookie", row.bookie_id
