"""The base class of all screens: a widget that draws frames and may have a table to filter and sort."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, ClassVar

from rich.text import Text
from textual.binding import Binding, BindingType
from textual.containers import Vertical
from textual.css.query import NoMatches
from textual.message import Message
from textual.widget import Widget

from bkctl.monitoring.serialization import to_document
from bkctl.monitoring.snapshot import LedgerQuery
from bkctl.tui.actions import Action, Selection
from bkctl.tui.actions import Target as Target
from bkctl.tui.equivalents import Equivalent
from bkctl.tui.frame import Frame
from bkctl.tui.panel import Panel
from bkctl.tui.table import RowTable
from bkctl.tui.text_pane import TextPane

TITLES = {
    "overview": "Overview",
    "bookies": "Bookies",
    "bookie": "Bookie",
    "ledgers": "Ledgers",
    "ledger": "Ledger",
    "replication": "Replication",
    "gc": "Disk & GC",
    "streams": "Streams",
    "events": "Events",
    "problem": "Problem",
    "entries": "Entries of ledger",
    "records": "Records of",
}

_SELECTABLE = {"bookie": "bookie", "ledger": "ledger", "records": "stream"}  # the kind for each screen


class View(Vertical):
    """One screen of `bkctl top`. `subject` is the bookie or ledger that it shows, if any."""

    HELP: ClassVar[str] = ""
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("tab", "next_box(1)", show=False),
        Binding("shift+tab", "next_box(-1)", show=False),
    ]

    class Goto(Message):
        """Posted when the user requests another screen."""

        def __init__(self, place: str, subject: str = "") -> None:
            super().__init__()
            self.place = place
            self.subject = subject

    class Run(Message):
        """Posted when the user chooses a command."""

        def __init__(self, action: Action) -> None:
            super().__init__()
            self.action = action

    class Asked(Message):
        """Posted when the screen needs another page of ledgers."""

    def __init__(self, subject: str = "") -> None:
        super().__init__()
        self.subject = subject
        self.asked: LedgerQuery | None = None  # the page of ledgers that the screen shows
        self.frame: Frame | None = None
        self._zoomed: Widget | None = None

    @property
    def table(self) -> RowTable[Any] | None:
        """The table that the filter and the sort keys apply to."""
        return None

    @property
    def equivalent(self) -> Equivalent:
        """The bkctl command that prints the same information, and the rows of the table in use."""
        raise NotImplementedError

    @property
    def hints(self) -> Sequence[tuple[str, str]]:
        """The screen's own keys, with what they do."""
        return ()

    @property
    def reads_entries(self) -> bool:
        """Whether the screen itself causes reads on the bookies."""
        return False

    def ask_for(self, query: LedgerQuery | None) -> None:
        if query != self.asked:
            self.asked = query
            self.post_message(self.Asked())

    def cover(self) -> None:
        """Stop any work, because another screen is displayed."""

    def reopen(self) -> None:
        """React to a request for this screen while it is already displayed."""

    def show(self, frame: Frame) -> None:
        """Draw a new frame."""
        self.frame = frame
        if self.is_mounted:
            with suppress(NoMatches):  # when a screen closes, its widgets vanish first
                self._draw_all(frame)

    def _draw_all(self, frame: Frame) -> None:
        for table in self.query(RowTable):
            table.failed = frame.failures.bookies
        self.draw(frame)

    def draw(self, frame: Frame) -> None:
        """Update the screen's widgets from a frame. Each subclass implements this."""
        raise NotImplementedError

    # -- rows ------------------------------------------------------------------------------------

    def target_of(self, row: Any) -> Target | None:
        """Return the screen that Enter opens for a row, or None."""
        return None

    def subject_of(self, row: Any) -> Target | None:
        """Return the screen of the object to which actions on a row apply."""
        return self.target_of(row)

    def can_mark(self, row: Any) -> bool:
        """Return whether actions apply to a row."""
        target = self.subject_of(row)
        return target is not None and target[0] in _SELECTABLE

    @property
    def selection(self) -> Selection | None:
        """The marked rows, or else the row under the cursor. Only rows of the first one's kind count."""
        table = self.table_in_use
        if table is None or table.chosen is None:
            return None
        targets = map(self.subject_of, table.marked_rows or [table.chosen])
        found = [target for target in targets if target and target[0] in _SELECTABLE and target[1]]
        if not found:
            return None
        subjects = dict.fromkeys(subject for place, subject in found if place == found[0][0])
        return Selection(_SELECTABLE[found[0][0]], tuple(subjects))

    @property
    def table_in_use(self) -> RowTable[Any] | None:
        """The focused table, or else the main table."""
        focused = self.screen.focused
        return focused if isinstance(focused, RowTable) and self in focused.ancestors else self.table

    def document(self, row: Any) -> Any:
        """Return all data of a row as a JSON document."""
        return to_document(row)

    @property
    def whole(self) -> Any:
        """The data to save if the screen has no table."""
        return None

    def on_row_table_chosen(self, message: RowTable.Chosen) -> None:
        message.stop()
        target = self.target_of(message.row)
        if target is not None:
            self.post_message(self.Goto(*target))

    # -- boxes -----------------------------------------------------------------------------------

    def action_next_box(self, step: int) -> None:
        zoomed = self.zoomed
        self.end_zoom()
        if step > 0:
            self.screen.focus_next()
        else:
            self.screen.focus_previous()
        if zoomed:
            self.zoom()

    @property
    def zoomed(self) -> bool:
        return self._zoomed is not None

    def zoom(self, box: Widget | None = None) -> None:
        """Expand `box`, or else the focused box or the first one, to fill the screen."""
        box = box or self.screen.focused
        if not isinstance(box, RowTable | Panel | TextPane):
            box = next(iter(self.query(Panel)), None)
        if box is None or self not in box.ancestors:
            return
        box.focus()
        self._zoomed = box
        node: Widget = box
        while node is not self:
            assert isinstance(node.parent, Widget)
            for other in node.parent.children:
                if other is not node:
                    other.styles.display = "none"
            node.styles.height = node.styles.width = "1fr"
            node = node.parent

    def end_zoom(self) -> None:
        if self._zoomed is None:
            return
        self._zoomed = None
        for widget in self.query(Widget):
            for rule in ("display", "height", "width"):
                widget.styles.inline.clear_rule(rule)
            widget.refresh(layout=True)

    # -- filter and focus ------------------------------------------------------------------------

    def take_focus(self) -> None:
        """Take the focus, so that the keys of this screen work."""
        self.can_focus = self.table is None
        (self.table or self).focus()

    def on_mount(self) -> None:
        if self.frame is not None:
            self._draw_all(self.frame)

    def filter_by(self, text: str) -> None:
        if self.table is not None:
            self.table.filter_by(text)

    @property
    def status(self) -> Text | str:
        """The row count for the line above the screen."""
        table = self.table
        if table is None:
            return ""
        shown = len(table.rows)
        return f"{shown:,}" if shown == table.total else f"{shown:,} of {table.total:,}"
