"""Reads the wall clock, and formats its times for output and for files."""

import time

SKEW_MS = 60_000  # clocks that differ by less count as correct


def iso_time(time_ms: int) -> str:
    """Format milliseconds since 1970 as ISO 8601 in UTC, or as a plain number if they are out of range."""
    try:
        return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(time_ms // 1000))}.{time_ms % 1000:03d}Z"
    except OverflowError, OSError, ValueError:
        return str(time_ms)


def now_ms() -> int:
    """Return the wall-clock time in milliseconds since 1970."""
    return time.time_ns() // 1_000_000


def is_older(limit_ms: float, *ages_ms: float) -> bool:
    """Return whether something is older than `limit_ms`, given its age as measured on independent clocks.

    A wrong clock falsifies only one of the ages, so all must exceed the limit. A negative age proves its own
    clock wrong and is ignored. A wrong clock therefore delays the expiry by about `limit_ms` at most.
    """
    possible = [age_ms for age_ms in ages_ms if age_ms >= -SKEW_MS]
    return bool(possible) and min(possible) > limit_ms
