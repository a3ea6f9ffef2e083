"""Draws line charts and bar charts as SVG.

It uses no charting library, because the one that was evaluated changes how Python imports later modules.
"""

import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from xml.sax.saxutils import escape

from benchmarks.peers.conditions import rounded

_WIDTH, _HEIGHT = 720, 360
_LEFT, _RIGHT, _TOP, _BOTTOM = 70, 650, 40, 290
_STEPS = 5  # lines of the grid
_PANEL_WIDTH, _LABEL_WIDTH, _LONGEST_BAR = _WIDTH // 2, 165, 140
_BAR, _GAP, _HEADER = 13, 9, 52  # heights
_SIDE_COLOURS = "#0969da", "#d4a72c"


@dataclass(frozen=True, slots=True)
class Line:
    """One series, with a value for each label of the chart."""

    name: str
    colour: str
    values: Sequence[float]

    @property
    def top(self) -> float:
        """The end of the axis: a round number that no value exceeds."""
        largest = max(self.values)
        unit = 10 ** (len(str(int(largest))) - 1)
        return float(unit * next(n for n in (1, 1.5, 2, 3, 4, 5, 6, 8, 10) if n * unit >= largest))


def chart(title: str, grows: str, labels: Sequence[str], left: Line, right: Line) -> str:
    """Return a chart with one series on the left axis and one on the right. Both axes start at 0."""
    width = (_RIGHT - _LEFT) / max(1, len(labels) - 1)
    parts = []
    for step in range(_STEPS + 1):
        y = _BOTTOM - step * (_BOTTOM - _TOP) / _STEPS
        parts.append(f'<path d="M{_LEFT} {y:.1f}H{_RIGHT}" stroke="#d0d7de"/>')
        parts.append(_text(_LEFT - 6, y + 4, f"{left.top * step / _STEPS:,.6g}", "end", left.colour))
        parts.append(_text(_RIGHT + 6, y + 4, f"{right.top * step / _STEPS:,.3g}", "start", right.colour))
    parts += [_text(_LEFT + n * width, _BOTTOM + 18, label) for n, label in enumerate(labels)]
    parts.append(_text((_LEFT + _RIGHT) / 2, _BOTTOM + 36, grows))
    for line, x in ((left, _LEFT), (right, _WIDTH / 2)):
        at = [
            (_LEFT + n * width, _BOTTOM - value / line.top * (_BOTTOM - _TOP))
            for n, value in enumerate(line.values)
        ]
        points = " ".join(f"{x:.1f},{y:.1f}" for x, y in at)
        parts.append(f'<polyline points="{points}" fill="none" stroke="{line.colour}" stroke-width="2"/>')
        for (dot_x, dot_y), value in zip(at, line.values, strict=True):
            parts.append(f'<circle cx="{dot_x:.1f}" cy="{dot_y:.1f}" r="3" fill="{line.colour}">')
            parts.append(f"<title>{value:,.6g}</title></circle>")
        parts += _legend(x, _HEIGHT - 22, line.name, line.colour)
    return _document(title, _HEIGHT, parts)


@dataclass(frozen=True, slots=True)
class Panel:
    """One figure of a bar chart. Each of its `rows` has the runs of both sides, or why a side has none."""

    title: str
    subtitle: str
    rows: Mapping[str, Sequence[list[float] | str]]


def bar_chart(title: str, sides: tuple[str, str], panels: Sequence[Panel]) -> str:
    """Return panels in two columns. A bar starts at 0 and shows the median, and a line spans the runs."""
    panel_height = _HEADER + max(len(panel.rows) for panel in panels) * (2 * _BAR + _GAP)
    parts: list[str] = []
    for number, (name, colour) in enumerate(zip(sides, _SIDE_COLOURS, strict=True)):
        parts += _legend(_WIDTH / 2 - 115 + number * 80, 34, name, colour)
    for number, panel in enumerate(panels):
        row, column = divmod(number, 2)
        parts += _panel(panel, column * _PANEL_WIDTH, _HEADER + row * panel_height)
    return _document(title, _HEADER + (len(panels) + 1) // 2 * panel_height + _GAP, parts)


def _panel(panel: Panel, left: int, top: int) -> Iterator[str]:
    yield _text(left + 12, top + 24, panel.title, "start", size=13)
    yield _text(left + 12, top + 40, panel.subtitle, "start", "#57606a", size=11)
    bars = [runs for sides in panel.rows.values() for runs in sides if isinstance(runs, list)]
    largest = max(map(max, bars), default=0)
    scale = _LONGEST_BAR / (largest or 1)
    for number, (label, sides) in enumerate(panel.rows.items()):
        y = top + _HEADER + number * (2 * _BAR + _GAP)
        yield _text(left + _LABEL_WIDTH - 8, y + _BAR + 4, label, "end")
        for side, runs in enumerate(sides):
            yield from _bar(left + _LABEL_WIDTH, y + side * _BAR, runs, scale, _SIDE_COLOURS[side])


def _bar(x: int, y: int, runs: list[float] | str, scale: float, colour: str) -> Iterator[str]:
    if isinstance(runs, str):
        yield _text(x, y + 10, runs, "start", size=11)
        return
    median = statistics.median(runs)
    low, high = x + min(runs) * scale, x + max(runs) * scale
    yield f'<rect x="{x}" y="{y}" width="{median * scale:.1f}" height="{_BAR - 1}" fill="{colour}"/>'
    yield f'<path d="M{low:.1f} {y + _BAR // 2}H{high:.1f}" stroke="#24292f"/>'
    yield _text(high + 5, y + 10, rounded(median), "start", size=11)


def _legend(x: float, y: float, name: str, colour: str) -> Iterator[str]:
    yield f'<rect x="{x}" y="{y}" width="12" height="12" fill="{colour}"/>'
    yield _text(x + 18, y + 10, name, "start")


def _document(title: str, height: int, parts: Sequence[str]) -> str:
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {height}" width="{_WIDTH}"'
        f' height="{height}" font-family="sans-serif" font-size="12">'
    )
    background = f'<rect width="{_WIDTH}" height="{height}" fill="white"/>'
    return "\n".join([opening, background, _text(_WIDTH / 2, 22, title, size=14), *parts, "</svg>", ""])


def _text(
    x: float, y: float, text: str, anchor: str = "middle", colour: str = "#24292f", size: int = 12
) -> str:
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" fill="{colour}" font-size="{size}">'
        f"{escape(text)}</text>"
    )
