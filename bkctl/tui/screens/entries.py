"""The screens that browse the entries of one ledger or the records of one stream."""

from collections.abc import Sequence
from typing import Any, ClassVar

from textual.app import ComposeResult

from bkctl.monitoring.entries.api import Item
from bkctl.tui import entry_browser
from bkctl.tui.actions import Selection
from bkctl.tui.entry_browser import EntryBrowser
from bkctl.tui.entry_table import EntryTable, item_document
from bkctl.tui.equivalents import Equivalent
from bkctl.tui.frame import Frame
from bkctl.tui.screens.view import View
from bkctl.tui.table import RowTable


class Entries(View):
    """Browses a ledger. `subject` is its id, which may be followed by an entry: `42` or `42:17`."""

    KIND: ClassVar[str] = "ledger"
    HELP: ClassVar[str] = (
        "Home and End go to the first and the newest entry. f follows new entries, until the cursor moves "
        "up. # goes to an id. / searches the payloads, n and N find the next and the previous match, and Esc "
        "cancels a search. h shows the payload as text, JSON or hex, and Enter expands it. Only confirmed "
        "entries are shown, and the ledger is never fenced."
    )

    def __init__(self, subject: str = "") -> None:
        name, _, start = subject.partition(":") if self.KIND == "ledger" else (subject, "", "")
        super().__init__(name)
        self.browser = EntryBrowser(self.KIND, name, start=start, asks=True)

    def compose(self) -> ComposeResult:
        yield self.browser

    @property
    def table(self) -> EntryTable:
        return self.browser.table

    @property
    def hints(self) -> Sequence[tuple[str, str]]:
        return entry_browser.HINTS

    @property
    def reads_entries(self) -> bool:
        return True

    @property
    def equivalent(self) -> Equivalent:
        item = self.table.chosen
        entries = self.subject if item is None else f"{self.subject}:{item.position.entry_id}"
        return Equivalent.of("ledger", "read", entries)

    @property
    def status(self) -> str:
        return ""

    @property
    def selection(self) -> Selection:
        return Selection(self.KIND, (self.subject,))

    def document(self, row: Item) -> Any:
        return item_document(row)

    def draw(self, frame: Frame) -> None:
        self.browser.resume(frame.palette)

    def cover(self) -> None:
        self.browser.pause()

    def filter_by(self, text: str) -> None:
        """Do nothing, because a filter would apply only to the items that happen to be loaded."""

    def reopen(self) -> None:
        self.browser.ask_for_password()

    def on_row_table_chosen(self, message: RowTable.Chosen) -> None:
        message.stop()
        self.end_zoom()
        self.zoom(self.browser.detail)

    def end_zoom(self) -> None:
        if self.zoomed:
            super().end_zoom()
            self.take_focus()


class Records(Entries):
    """Browses a stream. `subject` is its name."""

    KIND = "stream"
    HELP = Entries.HELP.replace("entries", "records").replace("entry", "record").replace("ledger", "stream")

    @property
    def equivalent(self) -> Equivalent:
        item = self.table.chosen
        return Equivalent.of("log", "read", self.subject, *(("--from", item.label) if item else ()))
