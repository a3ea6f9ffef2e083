"""Parses durations, sizes, rates and percentages. Every option of one of these kinds uses the same grammar.

A number without a unit is read as Python reads it, so `.5` and `1e3` are valid. Negative, infinite and
undefined values are not. Every command imports this module, so it must not import anything heavy.
"""

import re
from collections.abc import Callable
from typing import Any

import click

from bkctl.errors import BadInputError

_DECIMAL = r"(?:[0-9]{1,30}(?:\.[0-9]{0,30})?|\.[0-9]{1,30})"
_UNIT_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 7 * 86_400_000}
_DURATION_S_MAX = 1_000_000 * 7 * 86_400
_INT64_MAX = 2**63 - 1


def parse_duration_s(text: str, *, bare_unit: str | None = "s") -> float:
    """Parse `500ms`, `1.5h` or `1h30m` into seconds. Raises BadInputError.

    A number without a unit counts in `bare_unit`, or is rejected if that is None.
    """
    word, term = text.strip().lower(), rf"({_DECIMAL})(ms|[smhdw])"
    seconds = None
    if re.fullmatch(rf"(?:{term}){{1,6}}", word):
        seconds = sum(float(number) * (_UNIT_MS[unit] / 1000) for number, unit in re.findall(term, word))
    elif bare_unit is not None and (number := _number(word)) is not None:
        seconds = number * (_UNIT_MS[bare_unit] / 1000)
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


class Quantity(click.ParamType):  # type: ignore[type-arg] # not generic before Click 8.4
    """The type of an option whose value `parse` reads, within inclusive bounds that count in `unit`."""

    def __init__(
        self, name: str, parse: Callable[[str], float], unit: str, minimum: float, maximum: float | None
    ) -> None:
        self.name = name
        self._parse = parse
        self._unit = unit
        self._minimum = minimum
        self._maximum = maximum

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            number = self._parse(str(value))
        except BadInputError as error:
            self.fail(str(error), param, ctx)
        if number < self._minimum:
            self.fail(f"'{value}' is less than the minimum, {self._shown(self._minimum)}", param, ctx)
        if self._maximum is not None and number > self._maximum:
            self.fail(f"'{value}' is more than the maximum, {self._shown(self._maximum)}", param, ctx)
        return number

    def spell(self, value: float) -> str:
        """Format a parsed value as a user would write it, such as `1h30m`."""
        if self.name != "duration":
            return str(value).removesuffix(".0")
        left_ms, text = round(value * _UNIT_MS[self._unit.strip()]), ""
        for unit in ("d", "h", "m", "s", "ms"):
            count, left_ms = divmod(left_ms, _UNIT_MS[unit])
            text += f"{count}{unit}" if count else ""
        return text or "0s"

    def _shown(self, bound: float) -> str:
        return f"{bound:,.9f}".rstrip("0").removesuffix(".") + self._unit


class WholeNumber(click.types.IntParamType):
    """The type of an integer option with optional inclusive bounds."""

    def __init__(self, minimum: int | None, maximum: int | None = None) -> None:
        self._minimum = minimum
        self._maximum = maximum

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            number = int(value)
        except ValueError:
            self.fail(f"'{value[:100]}' is not a whole number", param, ctx)
        if self._minimum is not None and number < self._minimum:
            self.fail(f"'{value}' is less than the minimum, {self._minimum:,}", param, ctx)
        if self._maximum is not None and number > self._maximum:
            self.fail(f"'{value}' is more than the maximum, {self._maximum:,}", param, ctx)
        return number


def duration(minimum: float = 0, maximum: float | None = None) -> Quantity:
    """Return the type of an option whose value is in seconds."""
    return Quantity("duration", parse_duration_s, " s", minimum, maximum)


def whole_duration(unit: str, maximum: int) -> Quantity:
    """Return the type of an option whose value, and any number without a unit, is a whole `s` or `ms`."""

    def parse(text: str) -> int:
        count = round(parse_duration_s(text, bare_unit=unit) * 1000 / _UNIT_MS[unit], 6)
        if not count.is_integer():
            raise BadInputError(f"'{text[:100]}' is not a multiple of 1{unit}")
        return int(count)

    return Quantity("duration", parse, f" {unit}", 0, maximum)


def size(minimum: int = 0, maximum: int | None = None) -> Quantity:
    """Return the type of an option whose value is in bytes."""
    return Quantity("size", parse_size, " bytes", minimum, maximum)


def byte_rate(minimum: float = 0) -> Quantity:
    """Return the type of an option whose value is in bytes per second."""
    return Quantity("rate", parse_byte_rate, " B/s", minimum, None)


def count_rate(minimum: float = 0, maximum: float | None = None) -> Quantity:
    """Return the type of an option whose value is in entries or ledgers per second."""
    return Quantity("rate", parse_count_rate, "/s", minimum, maximum)


PERCENT = Quantity("percent", parse_percent, "%", 0, None)
RATIO = Quantity("ratio", parse_ratio, "", 0, None)
