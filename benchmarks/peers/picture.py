"""Draws a line chart with two axes as SVG.

It uses no charting library, because the one that was evaluated changes how Python imports later modules.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from xml.sax.saxutils import escape

_WIDTH, _HEIGHT = 720, 360
_LEFT, _RIGHT, _TOP, _BOTTOM = 70, 650, 40, 290
_STEPS = 5  # lines of the grid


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
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {_HEIGHT}" width="{_WIDTH}"'
        f' height="{_HEIGHT}" font-family="sans-serif" font-size="12">',
        f'<rect width="{_WIDTH}" height="{_HEIGHT}" fill="white"/>',
        _text(_WIDTH / 2, 22, title, size=14),
    ]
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
        parts.append(f'<rect x="{x}" y="{_HEIGHT - 22}" width="12" height="12" fill="{line.colour}"/>')
        parts.append(_text(x + 18, _HEIGHT - 12, line.name, "start"))
    return "\n".join([*parts, "</svg>", ""])


def _text(
    x: float, y: float, text: str, anchor: str = "middle", colour: str = "#24292f", size: int = 12
) -> str:
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" fill="{colour}" font-size="{size}">'
        f"{escape(text)}</text>"
    )
