"""Converts a line of Rich text for widgets that render line by line."""

from rich.console import Console
from rich.segment import Segment
from rich.style import Style
from rich.text import Text
from textual.strip import Strip

CONSOLE = Console(color_system="truecolor", force_terminal=True, width=1000)


def strip_of(line: Text, width: int, style: Style) -> Strip:
    """Return the line on the base `style`, padded or cropped to `width`."""
    segments = [
        Segment(segment.text, style + segment.style if segment.style else style)
        for segment in line.render(CONSOLE)
        if segment.text
    ]
    return Strip(segments).adjust_cell_length(width, style).crop(0, width)
