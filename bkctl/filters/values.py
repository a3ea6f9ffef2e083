"""The types of columns, and how the values in filters are parsed for each of them."""

import enum
import math
import re
from contextlib import suppress
from datetime import datetime
from typing import Any

from bkctl.errors import BadInputError
from bkctl.filters.quantities import UNIT_MS, parse_duration_s, parse_since, parse_size

_FACTORS = {"k": 10**3, "m": 10**6, "g": 10**9, "t": 10**12}
_GROUPED = re.compile(r"-?[0-9]{1,3}(,[0-9]{3})+(\.[0-9]+)?")
_STORED_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")
_CLOCK = re.compile(r"[Tt ](\d\d)(:?\d\d)?(:?\d\d)?([.,]\d+)?")
_NUMBER_CHARS_MAX = 100
_FLAGS = {"yes": True, "true": True, "no": False, "false": False}


class ValueType(enum.Enum):
    """The type of a column's values. Its own value describes it in error messages."""

    TEXT = "text"
    LIST = "a list"  # or a mapping
    FLAG = "yes or no"
    NUMBER = "a number"
    ENTRY_ID = "an entry id"  # a number, of which -1 is displayed as `none`
    SIZE = "a size"  # in bytes
    RATIO = "a percentage"  # from 0 to 1
    SECONDS = "a duration in seconds"
    MILLISECONDS = "a duration in milliseconds"
    TIME = "a time"  # in ISO 8601

    @classmethod
    def of(cls, value: Any) -> "ValueType":
        """Return the most general type of a value, for columns that declare none."""
        if isinstance(value, bool):
            return cls.FLAG
        if isinstance(value, int | float):
            return cls.NUMBER
        if isinstance(value, str):
            return cls.TIME if _STORED_TIME.fullmatch(value) else cls.TEXT
        return cls.LIST


def parse_flag(text: str) -> bool:
    """Parse `yes`, `no`, `true` or `false`. Raises BadInputError."""
    if text.lower() not in _FLAGS:
        raise BadInputError(f"'{text[:100]}' is neither yes nor no")
    return _FLAGS[text.lower()]


def parse_amount(text: str, value_type: ValueType) -> float:
    """Parse a value of one of the numeric types, in the unit of its column. Raises BadInputError."""
    if value_type is ValueType.ENTRY_ID:
        return -1 if text.lower() == "none" else parse_amount(text, ValueType.NUMBER)
    word = text.replace(",", "") if _GROUPED.fullmatch(text) else text
    word = re.sub(r"/[sd]$", "", word.removeprefix("+"))
    if word.startswith("-") and word[1:2] not in ("-", "+"):
        return -parse_amount(word[1:], value_type)
    if value_type is ValueType.RATIO:
        return _parse_ratio(word)
    if (number := _plain_number(word)) is not None:
        return number
    if value_type is ValueType.SIZE:
        return parse_size(word)
    if value_type is not ValueType.NUMBER:
        seconds = parse_duration_s(word.replace(" ", ""), bare_unit=None)
        return round(seconds * (1000 if value_type is ValueType.MILLISECONDS else 1), 6)
    if (factor := _FACTORS.get(word[-1:].lower())) and (number := _plain_number(word[:-1])) is not None:
        return round(number * factor, 6)
    with suppress(BadInputError):
        return parse_size(word)
    raise BadInputError(f"'{text[:100]}' is not a number; use 1500, 1,500, 1.5k or 0x5dc")


def _plain_number(word: str) -> float | None:
    """Parse a finite number. An integer stays exact, because ledger ids exceed the precision of a float."""
    if len(word) > _NUMBER_CHARS_MAX:
        return None
    with suppress(ValueError):
        return int(word, 16 if word.lower().startswith("0x") else 10)
    with suppress(ValueError):
        number = float(word)
        return number if math.isfinite(number) else None
    return None


def _parse_ratio(word: str) -> float:
    number = _plain_number(word.removesuffix("%"))
    if number is None or (number > 1 and not word.endswith("%")):
        raise BadInputError(f"'{word[:100]}' is not a percentage; use 80% or 0.8")
    return round(number / 100, 12) if word.endswith("%") else number


def parse_period(text: str, now_ms: int) -> tuple[int, int]:
    """Return the start and the end in milliseconds of the period that a time names. Raises BadInputError.

    `2026-01-31` names a day, and `2026-01-31T12:00+01:00` a minute. `30d` names the instant 30 days ago.
    """
    word = re.sub(r" ?(UTC|GMT)$", "Z", text)
    word = re.sub(r" (?=[+-]\d\d:?\d\d$)", "", word)
    if match := re.fullmatch(r"(\d{4})(?:-(\d\d))?", word):
        year, month = int(match[1]), int(match[2] or 1)
        end = (year, month + 1) if match[2] and month < 12 else (year + 1, 1)
        with suppress(BadInputError):
            return parse_since(f"{year}-{month:02}-01", 0), parse_since(f"{end[0]}-{end[1]:02}-01", 0)
    start_ms = parse_since(word, now_ms)
    if (clock := _CLOCK.search(word)) is not None:
        unit = ("h", "m", "s", "ms")[(clock.lastindex or 1) - 1]
    elif re.fullmatch(r"\d{4}-?W\d\d", word):
        unit = "w"
    else:
        unit = "ms" if word[-1:].isalpha() else "d"
    return start_ms, start_ms + UNIT_MS[unit]


def time_ms_of(value: Any) -> int | None:
    """Return a time column's value in milliseconds since 1970, or None if it is not a valid time."""
    try:
        return round(datetime.fromisoformat(value).timestamp() * 1000)
    except TypeError, ValueError:
        return None
