"""The types of options whose values are durations, sizes, rates, percentages or whole numbers."""

from collections.abc import Callable
from typing import Any

import click

from bkctl.errors import BadInputError
from bkctl.filters.quantities import (
    UNIT_MS,
    parse_byte_rate,
    parse_count_rate,
    parse_duration_s,
    parse_percent,
    parse_ratio,
    parse_size,
)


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
        left_ms, text = round(value * UNIT_MS[self._unit.strip()]), ""
        for unit in ("d", "h", "m", "s", "ms"):
            count, left_ms = divmod(left_ms, UNIT_MS[unit])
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
        count = round(parse_duration_s(text, bare_unit=unit) * 1000 / UNIT_MS[unit], 6)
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
