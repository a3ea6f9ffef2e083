"""Formats numbers compactly for display. An unknown value is shown as `-`."""

import math
import time

from bkctl.runtime.text import format_short_bytes, format_span

_NOTHING = "-"


def count(value: float | None) -> str:
    """Format a number in at most five characters, such as 950, 12.3k or 4.5M."""
    if value is None:
        return _NOTHING
    if abs(value) < 999.5:
        return f"{value:.0f}" if value >= 10 or value == int(value) else f"{value:.1f}"
    for unit in ("k", "M", "G", "T"):
        value /= 1000
        if abs(value) < 999.5 or unit == "T":
            return f"{value:.1f}{unit}" if abs(value) < 99.95 else f"{value:.0f}{unit}"
    raise AssertionError("unreachable")


def whole(value: int | None, width: int = 100) -> str:
    """Format an integer in full, with thousands separators if they fit into `width`."""
    if value is None:
        return _NOTHING
    grouped = f"{value:,}"
    return grouped if len(grouped) <= width else str(value)


def entry_id(value: int | None, width: int = 100) -> str:
    """Format an entry id. The protocol's -1 means that there is no entry."""
    return "none" if value is not None and value < 0 else whole(value, width)


def tail(text: str, width: int) -> str:
    """Truncate a name at the start, because the names of owners often share a prefix."""
    if len(text) <= width:
        return text
    kept = text[len(text) - width + 1 :]
    return f"…{kept[max(kept.find('/', 0, -1), 0) :]}"


def size(value: float | None) -> str:
    """Format a byte count in at most eight characters, such as 12 B, 1.5 KiB or 400 GiB."""
    return _NOTHING if value is None else format_short_bytes(value)


def milliseconds(value: float | None) -> str:
    """Format a latency in ms, such as 0.42, 6.5 or 120. From ten seconds on, it is shown as 12s."""
    if value is None or math.isnan(value):
        return _NOTHING
    if value < 9.95:
        return f"{value:.2g}" if value < 1 else f"{value:.1f}"
    return f"{value:.0f}" if value < 9_999.5 else f"{value / 1000:.0f}s"


def percent(ratio: float | None) -> str:
    return _NOTHING if ratio is None else f"{ratio * 100:.0f}%"


def span(value_ms: float | None) -> str:
    """Format a duration with its two largest units, such as 45s, 3m20s, 5h or 2d4h."""
    return _NOTHING if value_ms is None else format_span(value_ms)


def date(time_ms: int | None) -> str:
    """Format a wall time in UTC, such as 2026-01-01 12:00:00."""
    if time_ms is None:
        return _NOTHING
    return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(time_ms // 1000))
