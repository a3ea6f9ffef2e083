"""Reads the wall clock, and formats its times for output and for files."""

import time


def iso_time(time_ms: int) -> str:
    """Format milliseconds since 1970 as ISO 8601 in UTC, or as a plain number if they are out of range."""
    try:
        return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(time_ms // 1000))}.{time_ms % 1000:03d}Z"
    except (OverflowError, OSError, ValueError):
        return str(time_ms)


def now_ms() -> int:
    """Return the wall-clock time in milliseconds since 1970."""
    return time.time_ns() // 1_000_000
