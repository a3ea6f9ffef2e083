"""A scrollable box of text that renders only its visible lines."""

from collections.abc import Callable, Sequence
from typing import ClassVar

from rich.text import Text
from textual import events
from textual.binding import BindingType
from textual.strip import Strip
from textual.widget import Widget

from bkctl.tui.movement import MOVEMENT_BINDINGS
from bkctl.tui.palette import PALETTES, Palette
from bkctl.tui.strips import CONSOLE, strip_of

Lines = Sequence[Text | str]
Sections = Callable[[int], Sequence[Lines]]
"""Returns consecutive runs of lines for a width. A run may compute each line only when it is indexed."""


class TextPane(Widget, can_focus=True):
    """Shows lines of text, and a marker in the last column for the visible part."""

    BINDINGS: ClassVar[list[BindingType]] = [*MOVEMENT_BINDINGS]
    DEFAULT_CSS = """
    TextPane { height: 1fr; }
    TextPane.box { border: round $panel; border-title-color: $accent; padding-left: 1; }
    TextPane.box:focus { border: round $accent; }
    """

    def __init__(self, *, id: str | None = None, classes: str = "") -> None:
        super().__init__(id=id, classes=classes)
        self._sections: Sections = lambda _width: ()
        self._laid_out: tuple[int, Sequence[Lines]] | None = None
        self._palette = PALETTES[0]
        self._top = 0
        self.at_end = False  # whether the last line stays visible while lines are added
        self.highlighted = ""

    def show(self, sections: Sections, palette: Palette) -> None:
        self._sections, self._palette, self._laid_out = sections, palette, None
        self.refresh()

    def move_to(self, line: int) -> None:
        self._top, self.at_end = max(line, 0), False
        self.refresh()

    def action_move(self, step: int) -> None:
        self.move_to(self._first + step)
        self.at_end = step > 0 and self._top >= self._last_top

    def action_page(self, direction: int) -> None:
        self.action_move(direction * max(self.size.height - 1, 1))

    def action_edge(self, direction: int) -> None:
        self.action_move(direction * (self._last_top + 1))

    def on_mouse_scroll_down(self, event: events.MouseScrollDown) -> None:
        self.action_move(3)
        event.stop()

    def on_mouse_scroll_up(self, event: events.MouseScrollUp) -> None:
        self.action_move(-3)
        event.stop()

    @property
    def _runs(self) -> Sequence[Lines]:
        width = max(self.size.width - 1, 1)
        if self._laid_out is None or self._laid_out[0] != width:
            self._laid_out = width, self._sections(width)
        return self._laid_out[1]

    @property
    def _last_top(self) -> int:
        return max(sum(map(len, self._runs)) - self.size.height, 0)

    @property
    def _first(self) -> int:
        return self._last_top if self.at_end else min(self._top, self._last_top)

    def render_line(self, y: int) -> Strip:
        width, style, last_top = self.size.width, self.rich_style, self._last_top
        marker = ""
        if last_top:
            marker = "█" if y == self._first * (self.size.height - 1) // last_top else "│"
        line = strip_of(self._line(self._first + y), max(width - 1, 0), style)
        return Strip.join([line, strip_of(Text(marker, self._palette.muted), 1, style)])

    def _line(self, index: int) -> Text:
        for run in self._runs:
            if index < len(run):
                found = run[index]
                if isinstance(found, Text):
                    return found
                line = Text(found, self._palette.text)
                if self.highlighted:
                    line.highlight_words([self.highlighted], "reverse", case_sensitive=False)
                return line
            index -= len(run)
        return Text()


def wrapped(text: Text, width: int) -> list[Text]:
    """Break a paragraph into lines, between words where that is possible."""
    return list(text.wrap(CONSOLE, width))
