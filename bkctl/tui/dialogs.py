"""Modal dialogs that request a line of text, a confirmation, or a choice from a menu."""

from collections.abc import Iterable, Sequence
from typing import Any, ClassVar

from rich.text import Text
from textual import events
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Vertical
from textual.screen import ModalScreen
from textual.widgets import Input, Static

from bkctl.runtime.advice import join_quoted
from bkctl.tui.actions import Action, Danger, key_name
from bkctl.tui.contexts import ContextChoice
from bkctl.tui.palette import Palette
from bkctl.tui.preferences import TableLayout
from bkctl.tui.table import Column, RowTable

_BOX = """
{name} {{ align: center middle; }}
{name} #box {{
    width: 100; max-width: 96%; height: auto; max-height: 90%;
    border: round $accent; background: $surface; padding: 0 1;
}}
{name} #line {{ border: none; height: 1; padding: 0; background: $panel; }}
{name} RowTable {{ height: {height}; }}
"""


class Prompt(ModalScreen[str | None]):
    """Requests a line of text, and returns None on Escape. A `secret` is neither shown nor stripped."""

    DEFAULT_CSS = _BOX.format(name="Prompt", height=1)
    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape", "leave", show=False)]

    def __init__(self, title: str, words: Iterable[str], *, value: str = "", secret: bool = False) -> None:
        super().__init__()
        self._heading, self._words = title, "\n".join(words)
        self._value, self._secret = value, secret

    def compose(self) -> ComposeResult:
        with Vertical(id="box") as box:
            box.border_title, box.border_subtitle = Text(self._heading), "Enter: confirm   Esc: cancel"
            yield Static(self._words, id="words", markup=False)
            yield Input(self._value, select_on_focus=False, password=self._secret, id="line")

    def on_input_submitted(self, message: Input.Submitted) -> None:
        message.stop()
        if text := message.value if self._secret else message.value.strip():
            self.dismiss(text)

    def on_input_changed(self, message: Input.Changed) -> None:
        message.stop()  # otherwise the app would use the text as a filter

    def action_leave(self) -> None:
        self.dismiss(None)


class Question(ModalScreen[bool]):
    """Requests a confirmation. `y` confirms, and any other key declines."""

    DEFAULT_CSS = _BOX.format(name="Question", height=1)
    AUTO_FOCUS: ClassVar[str | None] = None

    def __init__(self, title: str, words: Iterable[str]) -> None:
        super().__init__()
        self._heading, self._words = title, "\n".join(words)
        self._leaving = False

    def compose(self) -> ComposeResult:
        with Vertical(id="box") as box:
            box.border_title, box.border_subtitle = Text(self._heading), "y: confirm   any other key: cancel"
            yield Static(self._words, markup=False)

    def on_key(self, event: events.Key) -> None:
        event.stop()
        if not self._leaving:  # more keys may arrive before the dialog has closed
            self._leaving = True
            self.dismiss(event.character in ("y", "Y"))


class Menu[R](ModalScreen[R | None]):
    """Lists rows, and returns the chosen one or None on Escape."""

    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape,a,c,q", "leave", show=False)]
    DEFAULT_CSS = _BOX.format(name="Menu", height=1)

    def __init__(
        self, title: str, hint: str, columns: Sequence[Column[R]], rows: Sequence[R], palette: Palette
    ) -> None:
        super().__init__()
        self._heading, self._hint, self._columns, self._palette = title, hint, columns, palette
        self.rows = rows

    def compose(self) -> ComposeResult:
        with Vertical(id="box") as box:
            box.border_title, box.border_subtitle = Text(self._heading), f"Enter: {self._hint}   Esc: close"
            yield RowTable(self._columns, lambda row: row, sorts=(), ranked=True)  # it counts the hidden rows

    def on_mount(self) -> None:
        table = self.query_one(RowTable)
        table.show(self.rows, self._palette)
        table.focus()

    def on_resize(self) -> None:
        self.query_one(RowTable).styles.height = min(
            len(self.rows) + 1, max(self.size.height * 9 // 10 - 2, 2)
        )

    def on_row_table_chosen(self, message: RowTable.Chosen) -> None:
        message.stop()
        self.dismiss(message.row)

    def action_leave(self) -> None:
        self.dismiss(None)


class ActionMenu(Menu[Action]):
    """Lists the actions for a row."""

    def __init__(self, title: str, actions: Sequence[Action], palette: Palette) -> None:
        super().__init__(title, "choose (a change shows its dry run first)", _COLUMNS, actions, palette)

    def on_key(self, event: events.Key) -> None:
        if action := next((action for action in self.rows if action.key == event.key), None):
            event.stop()
            self.dismiss(action)


class ColumnMenu(Menu[str]):
    """Lists the columns of `table`. Enter shows or hides one, and the last row restores the defaults."""

    _RESET = ""

    def __init__(self, table: RowTable[Any], palette: Palette) -> None:
        titles = table.optional_columns | {self._RESET: "restore the default columns and order"}

        def text(key: str) -> str:
            return f"{'   ' if not key else '[ ]' if key in table.hidden else '[x]'} {titles[key]}"

        columns: list[Column[str]] = [Column("column", "COLUMN", 44, text)]
        super().__init__("columns", "show or hide", columns, list(titles), palette)
        self._table = table

    def on_row_table_chosen(self, message: RowTable.Chosen) -> None:
        message.stop()
        message.prevent_default()  # the menu stays open
        table = self._table
        if message.row == self._RESET:
            table.arrange_as(TableLayout())
        else:
            table.hidden ^= {message.row}
        table.refresh()
        table.post_message(table.Rearranged(table))
        message.table.refresh()


class ContextMenu(Menu[ContextChoice]):
    """Lists the contexts."""

    def __init__(self, choices: Sequence[ContextChoice], palette: Palette) -> None:
        super().__init__("switch to a context", "switch", _CONTEXT_COLUMNS, choices, palette)


def _danger(action: Action, palette: Palette, _width: int) -> Text:
    styles = {
        Danger.SCREEN: palette.accent,
        Danger.CHECK: palette.accent,
        Danger.COPY: palette.muted,
        Danger.REVERSIBLE: palette.ok,
        Danger.HARD: palette.warning,
    }
    return Text(action.danger.value, styles.get(action.danger, palette.error))


def _context_notes(choice: ContextChoice) -> str:
    return ", ".join(["shown"] * choice.current + ["read-only"] * choice.read_only)


_CONTEXT_COLUMNS: list[Column[ContextChoice]] = [
    Column("name", "CONTEXT", 12, lambda c: c.name, flexible=True, width_max=24),
    Column("uri", "METADATA URI", 20, lambda c: c.metadata_uri, flexible=True, width_max=80),
    Column("notes", "", 16, _context_notes, lambda c, p, w: Text(_context_notes(c), p.muted)),
]
_COLUMNS: list[Column[Action]] = [
    Column(
        "key", "KEY", 6, lambda a: key_name(a.key), lambda a, p, w: Text(key_name(a.key), f"bold {p.accent}")
    ),
    Column("title", "ACTION", 25, lambda a: a.title, flexible=True, width_max=40),
    Column("danger", "", max(len(danger.value) for danger in Danger), lambda a: a.danger.value, _danger),
    # As they are entered after `:`. With a URI, every row would show only that.
    Column("command", "COMMAND", 16, lambda a: join_quoted(a.words), flexible=True, width_max=80, rank=1),
]
