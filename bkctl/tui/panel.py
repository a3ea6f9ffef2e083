"""A bordered box whose content is drawn for the available size."""

from collections.abc import Callable, Iterable

from rich.console import Group
from rich.text import Text
from textual import events
from textual.binding import Binding
from textual.message import Message
from textual.widget import Widget

from bkctl.tui.palette import PALETTES, Palette, styled

Draw = Callable[[int, int, Palette], Iterable[Text]]  # width and height in characters


class Panel(Widget, can_focus=True):
    """A box that draws its lines through a callback. `place` is the screen that Enter or a click opens."""

    BINDINGS = [Binding("enter", "open", show=False)]  # noqa: RUF012 as Textual declares it
    DEFAULT_CSS = """
    Panel { width: 1fr; height: 1fr; border: round $panel; padding: 0 1; border-title-color: $accent;
            border-subtitle-color: $foreground 70%; }
    Panel:focus { border: round $accent; }
    """

    class Opened(Message):
        """Posted when the user opens the panel's screen."""

        def __init__(self, place: str) -> None:
            super().__init__()
            self.place = place

    def __init__(self, title: str, *, place: str = "", id: str | None = None) -> None:
        super().__init__(id=id)
        self.border_title = Text(title)
        self._place = place
        self._stale = ""
        self._draw: Draw = lambda _width, _height, _palette: ()
        self._palette = PALETTES[0]

    def show(self, draw: Draw, palette: Palette, *, stale: str = "") -> None:
        """Draw new content. `stale` dims it, and is its age as the lower border shows it."""
        self._draw, self._palette = draw, palette
        if stale != self._stale:
            self._stale, self.border_subtitle = stale, styled(stale, palette.error)
        self.refresh()

    def render(self) -> Group:
        width, height = self.content_size.width, self.content_size.height
        lines = list(self._draw(width, height, self._palette))[:height]
        for line in lines:
            if self._stale:
                line.stylize(f"dim {self._palette.muted}")
            line.no_wrap = True
            line.truncate(width, overflow="ellipsis")
        return Group(*lines)

    def action_open(self) -> None:
        if self._place:
            self.post_message(self.Opened(self._place))

    def on_click(self, event: events.Click) -> None:
        if self._place:
            event.stop()
            self.action_open()


def pairs(palette: Palette, *facts: tuple[str, str | Text], name_width: int = 0) -> list[Text]:
    """Render `name value` lines with aligned values."""
    width = name_width or max((len(name) for name, _ in facts), default=0)
    lines = []
    for name, value in facts:
        line = Text(f"{name:<{width}} ", palette.muted)
        line.append_text(value.copy() if isinstance(value, Text) else Text(value, palette.text))
        lines.append(line)
    return lines
