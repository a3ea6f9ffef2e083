"""Draws what uses one file system, and when its garbage will be freed."""

import textwrap
from collections.abc import Iterator
from itertools import accumulate

from rich.text import Text

from bkctl.formats.disk_parts import DiskUse
from bkctl.monitoring.disk_use import describe_outlook, used_parts
from bkctl.tui import numbers
from bkctl.tui.palette import Palette

# Each part has its own symbol, so that the bar needs no colours.
_SYMBOLS = {
    "live": "█", "garbage": "▒", "moved": ">", "retained": "=", "journal": "▄", "index": "#", "other": "░",
    "free": "·",
}  # fmt: skip
_GAP = "  "


def draw_parts(disk: DiskUse, width: int, height: int, palette: Palette) -> list[Text]:
    """Return a bar, its legend and the outlook. The bar is omitted if the text needs its line."""
    sizes = used_parts(disk) | {"free": disk.free_bytes}
    style = palette.warning if disk.obstacle else palette.muted
    outlook = [Text(line, style) for line in textwrap.wrap(describe_outlook(disk), max(width, 1))]
    lines = [*_legend(sizes, width, palette), *outlook]
    if len(lines) > height > 0:
        lines[height - 1].append(" …")
    return [_bar(sizes, width, palette), *lines] if len(lines) < height else lines


def _style(part: str, palette: Palette) -> str:
    if part in ("garbage", "moved", "retained"):
        return palette.warning
    return {"live": palette.ok, "journal": palette.adds, "index": palette.reads}.get(part, palette.muted)


def _bar(sizes: dict[str, int], width: int, palette: Palette) -> Text:
    bar, total_bytes = Text(), max(1, sum(sizes.values()))
    for part, end_bytes in zip(sizes, accumulate(sizes.values()), strict=True):
        bar.append(
            _SYMBOLS[part] * (round(width * end_bytes / total_bytes) - len(bar)), _style(part, palette)
        )
    return bar


def _legend(sizes: dict[str, int], width: int, palette: Palette) -> Iterator[Text]:
    line = Text()
    for part, size_bytes in sizes.items():
        item = Text.assemble(
            (_SYMBOLS[part], _style(part, palette)),
            (f" {part} ", palette.muted),
            (numbers.size(size_bytes), palette.text),
        )
        if line and len(line) + len(_GAP) + len(item) > width:
            yield line
            line = Text()
        line.append(_GAP if line else "").append_text(item)
    yield line
