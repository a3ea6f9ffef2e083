"""Parses durations, times, sizes, rates and percentages, with one grammar for all options and filters.

A number without a unit is read as Python reads it, so `.5` and `1e3` are valid. Negative, infinite and
undefined values are not. Every command imports this module, so it must not import anything heavy.
"""

import re
from datetime import UTC, datetime, timedelta

from bkctl.errors import BadInputError

_DECIMAL = r"(?:[0-9]{1,30}(?:\.[0-9]{0,30})?|\.[0-9]{1,30})"
UNIT_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 7 * 86_400_000}
_DURATION_S_MAX = 1_000_000 * 7 * 86_400
_INT64_MAX = 2**63 - 1
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def parse_duration_s(text: str, *, bare_unit: str | None = "s") -> float:
    """Parse `500ms`, `1.5h` or `1h30m` into seconds. Raises BadInputError.

    A number without a unit counts in `bare_unit`, or is rejected if that is None.
    """
    word, term = text.strip().lower(), rf"({_DECIMAL})(ms|[smhdw])"
    seconds = None
    if re.fullmatch(rf"(?:{term}){{1,6}}", word):
        seconds = sum(float(number) * (UNIT_MS[unit] / 1000) for number, unit in re.findall(term, word))
        if re.search("M(?![sS])", text):
            raise BadInputError(
                f"the M in '{text.strip()}' may mean months or minutes; write {word} for minutes, or use"
                " days, as in 30d"
            )
    elif bare_unit is not None and (number := _number(word)) is not None:
        seconds = number * (UNIT_MS[bare_unit] / 1000)
    return _checked(seconds, _DURATION_S_MAX, text, "duration", "500ms, 90s, 10m, 1h30m, 2d or 1w")


def parse_duration_ms(text: str, *, bare_unit: str | None = "s") -> int:
    """Parse a duration like `parse_duration_s`, and round it to milliseconds."""
    return round(parse_duration_s(text, bare_unit=bare_unit) * 1000)


def parse_size(text: str) -> int:
    """Parse `1500`, `1.5G`, `50MB` or `50MiB` into bytes. All units are powers of 1024.

    Raises BadInputError.
    """
    size = _checked(_bytes(text), _INT64_MAX, text, "size", "1500, 64K, 50M or 1.5G")
    if 0 < size < 1:
        raise BadInputError(f"'{text[:100]}' is less than one byte; use 1500, 64K, 50M or 1.5G")
    return int(size)


def parse_byte_rate(text: str) -> float:
    """Parse a size per second, with or without `/s`. Raises BadInputError."""
    rate = _bytes(text.strip().lower().removesuffix("/s"))
    return _checked(rate, _INT64_MAX, text, "rate", "bytes per second, such as 50M or 50MB/s")


def parse_count_rate(text: str) -> float:
    """Parse a number of items per second, with or without `/s`. Raises BadInputError."""
    rate = _number(text.strip().lower().removesuffix("/s"))
    return _checked(rate, _INT64_MAX, text, "rate", "a number per second, such as 100 or 100/s")


def parse_percent(text: str) -> float:
    """Parse `10%` or `10` into a number from 0 to 100. Raises BadInputError."""
    return _checked(_number(text.strip().removesuffix("%")), 100, text, "percentage", "0% to 100%")


def parse_ratio(text: str) -> float:
    """Parse `20%` or `0.2` into a number from 0 to 1. Raises BadInputError."""
    if text.strip().endswith("%"):
        return parse_percent(text) / 100
    return _checked(_number(text), 1, text, "ratio", "0 to 1, or 0% to 100%")


def is_duration(text: str) -> bool:
    """Return whether a time is given as a duration before now. A bare number is none, but may be a date."""
    return re.fullmatch(r"[0-9.][0-9.smhdw]*[a-y]", text.strip().lower()) is not None


def parse_since(text: str, now_ms: int) -> int:
    """Parse a duration before `now_ms`, or an ISO 8601 time (UTC by default), into milliseconds since 1970.

    Raises BadInputError.
    """
    if is_duration(text):
        return now_ms - parse_duration_ms(text)
    try:
        moment = datetime.fromisoformat(text.strip())
    except ValueError:
        raise BadInputError(
            f"'{text}' is not a valid time; use 30m, 4h or 2d, or a timestamp like 2026-01-31T12:00:00Z"
        ) from None
    return ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - _EPOCH) // timedelta(milliseconds=1)


def _number(text: str) -> float | None:
    try:
        number = float(text)
    except ValueError:
        return None
    return number if number >= 0 else None  # also rejects nan


def _bytes(text: str) -> float | None:
    match = re.fullmatch(rf"({_DECIMAL}) ?(?:([KMGTP])(?:IB?|B)?|B)?", text.strip().upper())
    if match is None:
        return _number(text)
    number = float(match[1]) if "." in match[1] else int(match[1])
    return number * (1 << 10 * " KMGTP".index(match[2] or " "))


def _checked(value: float | None, maximum: float, text: str, kind: str, examples: str) -> float:
    if value is None:
        raise BadInputError(f"'{text[:100]}' is not a {kind}; use {examples}")
    if value > maximum:
        raise BadInputError(f"'{text[:100]}' is too large for a {kind}; use {examples}")
    return value
