"""Renders area graphs, sparklines and bars with braille, block or ASCII characters.

Each function returns strings of an exact width. A point that is None leaves a gap.
"""

from collections.abc import Sequence

from bkctl.tui import numbers

Series = Sequence[float | None]  # oldest first; None is an unknown value

STYLES = ("braille", "block", "ascii")
_BLOCKS = " ▁▂▃▄▅▆▇█"
_ASCII = " .:-=+*#%@"
_STEPS_S = (5, 10, 30, 60, 120, 300, 600, 900, 1_800, 3_600, 7_200, 14_400)  # between two labels
_TICK_WIDTH = 8  # characters from one label to the next, at least
_TICKS_MAX = 6
_SPIKE_FACTOR = 4
_BRAILLE = 0x2800
# Dots of a braille cell from the bottom up: left column, right column.
_LEFT, _RIGHT = (0x40, 0x04, 0x02, 0x01), (0x80, 0x20, 0x10, 0x08)


def top_of(series: Series) -> float:
    """Return the top of the scale: a round number that is not far above the largest point."""
    largest = max((point for point in series if point is not None), default=0.0)
    if largest <= 0:
        return 1.0
    step = 10.0 ** (len(str(int(largest))) - 1 if largest >= 1 else -3)
    while True:
        for factor in (1, 1.5, 2, 3, 4, 5, 6, 8):
            if largest <= factor * step:
                return factor * step
        step *= 10


def without_spikes(series: Series) -> Series:
    """Lower the points that would flatten the rest. The newest one may start a new level, so it is kept."""
    points = [point for point in series if point]
    if not points:
        return series
    usual = max(sorted(points)[len(points) * 9 // 10], points[-1])
    return [2 * usual if point > _SPIKE_FACTOR * usual else point for point in points]


def resample(times_ms: Series, series: Series, span_ms: int, slots: int, hold_ms: int) -> list[float | None]:
    """Spread the points of the last `span_ms` over evenly spaced slots, the last of which has the newest one.

    A slot shows its largest point, so that no spike is lost. A point also fills the slots back to its
    predecessor, but for at most `hold_ms`, so that a pause in the data remains a gap.
    """
    result: list[float | None] = [None] * slots
    if not series or not times_ms or times_ms[-1] is None:
        return result
    slot_ms = span_ms / slots
    origin = int(times_ms[-1] // slot_ms) - slots + 1  # aligned, so that the past does not flicker
    before_ms = None
    for time_ms, point in zip(times_ms, series, strict=True):
        if time_ms is not None and point is not None:
            last = int(time_ms // slot_ms) - origin
            since_ms = time_ms if before_ms is None else max(before_ms, time_ms - hold_ms)
            first = min(int(since_ms // slot_ms) - origin + 1, last)
            for slot in range(max(first, 0), last + 1):
                result[slot] = max(result[slot] or 0.0, point)
        before_ms = time_ms
    return result


def time_axis(span_ms: int, width: int) -> str:
    """Render `width` characters with the ages along a graph, such as `─── -2m ─── -1m ─── now`."""
    ticks = min(width / _TICK_WIDTH, _TICKS_MAX)
    step_ms = next((step * 1000 for step in _STEPS_S if step * 1000 * ticks >= span_ms), span_ms)
    line = "─" * width
    for age_ms in (*range(0, span_ms, step_ms), span_ms):
        age = "90s" if age_ms == 90_000 else numbers.span(age_ms)
        label = f"{' ' * (age_ms < span_ms)}-{age} " if age_ms else " now"
        start = max(min(round(width * (1 - age_ms / span_ms) - len(label) / 2), width - len(label)), 0)
        if len(label) <= width and set(line[start : start + len(label) + 2]) == {"─"}:
            line = line[:start] + label + line[start + len(label) :]
    return line


def area(series: Series, width: int, height: int, top: float, style: str = "braille") -> list[str]:
    """Render `height` lines of `width` characters, with the newest point at the right edge."""
    if style == "braille":
        return _braille_area(series, width, height, top)
    ramp = _BLOCKS if style == "block" else _ASCII
    levels = _levels(series, width, height * (len(ramp) - 1), top)
    lines = []
    for row in range(height - 1, -1, -1):
        below = row * (len(ramp) - 1)
        lines.append(
            "".join(" " if v is None else ramp[min(max(v - below, 0), len(ramp) - 1)] for v in levels)
        )
    return lines


def sparkline(series: Series, width: int, style: str = "block") -> str:
    """Render one line of `width` characters, scaled to the largest point."""
    largest = max((point for point in series if point is not None), default=0.0)
    return area(series, width, 1, largest or 1.0, style)[0]


def bar(ratio: float | None, width: int, style: str = "block") -> str:
    """Render a bar of `width` characters that is filled from the left."""
    if ratio is None:
        return " " * width
    full = min(max(ratio, 0.0), 1.0) * width
    filled, empty = ("#", ".") if style == "ascii" else ("■", "·")
    return (filled * round(full)).ljust(width, empty)


def _braille_area(series: Series, width: int, height: int, top: float) -> list[str]:
    levels = _levels(series, width * 2, height * 4, top)
    lines = []
    for row in range(height - 1, -1, -1):
        cells = []
        for column in range(width):
            code = 0
            for value, dots in ((levels[2 * column], _LEFT), (levels[2 * column + 1], _RIGHT)):
                if value is not None:
                    for dot in range(min(max(value - row * 4, 0), 4)):
                        code |= dots[dot]
            cells.append(chr(_BRAILLE + code))
        lines.append("".join(cells))
    return lines


def _levels(series: Series, points: int, steps: int, top: float) -> list[int | None]:
    """Scale the last `points` values to `steps` levels. Every known value is at least one level high."""
    shown = list(series)[-points:]
    padding: list[int | None] = [None] * (points - len(shown))
    return padding + [
        None if point is None else max(min(round(point / top * steps), steps), 1) for point in shown
    ]
