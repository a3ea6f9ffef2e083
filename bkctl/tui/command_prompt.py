"""The line that `:` opens, for a screen, a display option or any bkctl command."""

import shlex
from itertools import takewhile
from typing import ClassVar

from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Horizontal, Vertical
from textual.screen import ModalScreen
from textual.widgets import Input, Static

from bkctl.tui.command_palette import general_entries
from bkctl.tui.host import TopHost
from bkctl.tui.palette import styled

_HINT = "a bkctl command, a screen, or 'ledger 42'   Tab: complete   ↑: earlier lines"
_LINE_CHARS_MAX = 4_096


class CommandPrompt(ModalScreen[str | None]):
    """Requests a line, and returns None on Escape. `history` has the earlier lines, oldest first."""

    DEFAULT_CSS = """
    CommandPrompt { align: left bottom; }
    CommandPrompt Vertical { height: 2; background: $surface; }
    CommandPrompt #offers { height: 1; padding: 0 1; text-wrap: nowrap; text-overflow: ellipsis; }
    CommandPrompt #colon { width: 2; padding-left: 1; color: $accent; }
    CommandPrompt #line { width: 1fr; border: none; height: 1; padding: 0; background: $surface; }
    """
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape", "leave", show=False),
        Binding("tab", "complete", show=False),
        Binding("up", "recall(1)", show=False),
        Binding("down", "recall(-1)", show=False),
    ]

    def __init__(self, top: TopHost, history: list[str]) -> None:
        super().__init__()
        self._top, self._history = top, history
        self._back = 0  # how many lines ago the displayed one was entered

    def compose(self) -> ComposeResult:
        with Vertical():
            yield Static(styled(_HINT, self._top.palette.muted), id="offers")
            with Horizontal():
                yield Static(":", id="colon")
                yield Input(select_on_focus=False, max_length=_LINE_CHARS_MAX, id="line")

    def on_input_changed(self, message: Input.Changed) -> None:
        message.stop()  # otherwise the app would use the text as a filter

    def on_input_submitted(self, message: Input.Submitted) -> None:
        message.stop()
        self.dismiss(message.value.strip() or None)

    def action_complete(self) -> None:
        top, line = self._top, self.query_one(Input).value
        head, _, begun = line.rpartition(" ")
        offers = [name for name, _, _ in general_entries(top) if not head and name.startswith(begun)]
        try:
            words = shlex.split(head)
        except ValueError:
            return
        if top.commands is not None:
            offers += top.commands.complete(words[words[:1] == ["bkctl"] :], begun, top.snapshot)
        offers = sorted(set(offers))
        if offers:
            ending = " " if len(offers) == 1 else ""
            self._replace(line.removesuffix(begun) + _common_start(offers) + ending)
        shown = "  ".join(offers[:100]) if len(offers) > 1 else _HINT
        self.query_one("#offers", Static).update(styled(shown, top.palette.muted))

    def action_recall(self, step: int) -> None:
        self._back = min(max(self._back + step, 0), len(self._history))
        self._replace(self._history[-self._back] if self._back else "")

    def _replace(self, text: str) -> None:
        line = self.query_one(Input)
        line.value, line.cursor_position = text, len(text)

    def action_leave(self) -> None:
        self.dismiss(None)


def _common_start(offers: list[str]) -> str:
    """Return the common prefix of sorted words, which is that of the first and the last one."""
    pairs = takewhile(lambda pair: pair[0] == pair[1], zip(offers[0], offers[-1], strict=False))
    return "".join(letter for letter, _ in pairs)
