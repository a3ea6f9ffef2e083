"""The help page: all keys, and a description of the current screen."""

from typing import ClassVar

from rich.console import Group
from rich.table import Table
from rich.text import Text
from textual import events
from textual.app import ComposeResult
from textual.containers import VerticalScroll
from textual.screen import ModalScreen
from textual.widgets import Static

KEYS = (
    ("1 2 4 6 7 8 9", "overview, bookies, ledgers, replication, disk and GC, streams, events"),
    ("3 5", "the last bookie, the last ledger"),
    ("Enter, click", "open the row under the cursor"),
    ("Esc", "go back, or clear the filter"),
    ("↑ ↓ k j PgUp PgDn Home End", "move; Tab: to the next box"),
    ("/", "filter: words (regular expressions), !word, column>value, as for --filter"),
    ("!", "show the rows that the filter hides"),
    ("s < >  S  click on a title", "sort by another column, reverse, by this column"),
    ("w", "all columns, at full width; ← → move sideways"),
    ("z", "expand the focused box; Tab: the next box"),
    ("|", "show or hide columns"),
    ("P", "open the worst problem, with its remedies"),
    ("a", "checks and actions on the marked rows, or on the row under the cursor"),
    ("m", "mark or unmark the row; Esc removes all marks"),
    ("e  l", "the entries of a ledger or stream; the ledgers of a bookie"),
    ("d  i  v", "describe; diagnose; verify or probe"),
    ("F  C", "fence a ledger; recover and close it"),
    ("O  M", "check if a bookie is safe to stop; start its maintenance"),
    ("Ctrl-D", "delete a ledger or stream, decommission a bookie, take a directory offline"),
    (":", "run any bkctl command, or open a screen by its name"),
    ("c", "switch to the cluster of another context"),
    ("o", "save the rows of the screen, as .json or .csv"),
    ("R", "start or stop a recording"),
    ("[  ]", "one step back or forward in a recording"),
    ("p  Space", "pause the display; polling and recording continue"),
    ("+  -", "refresh faster, slower"),
    ("r", "refresh now"),
    ("g  G", "graph style (braille, block, ascii); time range of the graphs"),
    ("Ctrl-P", "command palette: any screen, bookie, ledger"),
    ("x", "show and copy the equivalent command"),
    ("t", "colour theme: dark, for colour blindness, light, the terminal's own"),
    ("?  F1", "this page"),
    ("q  Ctrl-C", "quit"),
)


class HelpPage(ModalScreen[None]):
    """The help dialog. Any key closes it, except for the scrolling keys."""

    DEFAULT_CSS = """
    HelpPage { align: center middle; }
    HelpPage VerticalScroll {
        width: 88; max-width: 95%; height: auto; max-height: 95%;
        border: round $accent; background: $surface; padding: 0 1;
    }
    """
    AUTO_FOCUS: ClassVar[str | None] = None

    def __init__(self, title: str, words: str) -> None:
        super().__init__()
        self._heading = title
        self._words = words
        self._leaving = False

    def compose(self) -> ComposeResult:
        table = Table.grid(padding=(0, 2, 0, 0))
        table.add_column(no_wrap=True)
        table.add_column()
        for keys, words in KEYS:
            table.add_row(Text(keys), Text(words))
        with VerticalScroll() as box:
            box.border_title = f"help: {self._heading}"
            box.border_subtitle = "↑ ↓ PgUp PgDn scroll   any other key: back"
            yield Static(Group(Text(self._words), "", table))

    def on_key(self, event: events.Key) -> None:
        event.stop()
        box = self.query_one(VerticalScroll)
        scroll = {
            "up": box.scroll_up,
            "down": box.scroll_down,
            "pageup": box.scroll_page_up,
            "pagedown": box.scroll_page_down,
            "home": box.scroll_home,
            "end": box.scroll_end,
        }.get(event.key)
        if scroll is None:
            self._leave()
        else:
            scroll(animate=False)

    def on_click(self) -> None:
        self._leave()

    def _leave(self) -> None:
        """Dismiss the dialog only once, because more keys may arrive before it has closed."""
        if not self._leaving:
            self._leaving = True
            self.dismiss()
