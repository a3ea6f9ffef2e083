"""The columns of a command's rows."""

import json
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from bkctl.cli.column_names import plain_title, type_of
from bkctl.filters.conditions import Field, find_field
from bkctl.filters.values import ValueType, time_ms_of
from bkctl.runtime.text import format_bytes, format_span

Row = Mapping[str, Any]

_WORD_KEYS = ("state", "severity", "kind", "phase")  # filters on these keys ignore case
_WITH_UNIT = (ValueType.SIZE, ValueType.SECONDS, ValueType.RATIO)


@dataclass(frozen=True, slots=True)
class Column:
    """A table column that shows one key of the rows.

    Attributes:
        wide: Whether the column appears only with `-o wide` or `--columns`.
        text: Formats the value for tables. The other output formats use the value itself.
        words: All possible values. A filter that can match none of them is rejected.
        only: Who sees the column in the default table: people on a terminal, or scripts, which use a pipe.
            `-o wide`, the data formats, filters and `--sort` have it in either case.
        type: The type of the values, if the key does not imply it.
        derived: Values that are computed from it for filters and `--sort`, and that are not printed.
    """

    key: str
    wide: bool = False
    text: Callable[[Any], str] | None = None
    words: Collection[str] = ()
    only: Literal["people", "scripts"] | None = None
    type: ValueType | None = None
    derived: Sequence[Field[Row]] = ()

    @property
    def value_type(self) -> ValueType | None:
        """The type of the values, or None if only they can show it; see `column_names`."""
        if self.type is not None:
            return self.type
        if self.words or self.text is format_bytes:
            return ValueType.TEXT if self.words else ValueType.SIZE
        implied = type_of(self.key)
        return None if implied is ValueType.TEXT and self.text else implied  # it may format a whole object

    @property
    def title(self) -> str:
        """The title on a terminal."""
        return plain_title(
            self.key, has_unit=self.value_type in _WITH_UNIT and not self.key.endswith("_per_s")
        )

    def field(self) -> Field[Row]:
        """Return the column as the filter language sees it."""
        return Field(
            (self.key, self.title),
            lambda row: row.get(self.key),
            self.value_type,
            lambda row: (self.cell(row), self.plain_cell(row), Column(self.key).cell(row)),
            self.words,
            ignore_case=bool(self.words) or self.key in _WORD_KEYS,
        )

    def plain_cell(self, row: Row) -> str:
        """Return the cell for a terminal, where sizes and durations have units, and times whole seconds."""
        value = row.get(self.key)
        if self.text is None and value is not None and not isinstance(value, bool):
            value_type = self.value_type or ValueType.of(value)
            if value_type is ValueType.TIME and time_ms_of(value) is not None:
                return f"{value[:19]}Z" if value.endswith("Z") else str(value)
            if isinstance(value, int | float):
                if value_type is ValueType.SIZE:
                    return format_bytes(round(value))
                if value_type is ValueType.SECONDS:
                    return format_span(value * 1000) if value >= 60 else f"{value:.3g}s"
        return self.cell(row)

    def is_empty(self, row: Row) -> bool:
        """Return whether a terminal has nothing to show. A value that is itself "-" is not empty."""
        return self.plain_cell(row) in ("", "-") and row.get(self.key) != "-"

    def cell(self, row: Row) -> str:
        value = row.get(self.key)
        if value is None:
            return "-"
        if self.text is not None:
            return self.text(value)
        if type(value) in (int, str):  # most cells; the tests below are slow
            return str(value)
        if isinstance(value, bool):
            return "yes" if value else "no"
        if isinstance(value, list | tuple):
            return ",".join(str(item) for item in value) or "-"
        if isinstance(value, Mapping):
            return ",".join(f"{key}={item}" for key, item in value.items()) or "-"
        return str(value)


def in_script_order(columns: Sequence[Column]) -> list[Column]:
    """Move the columns for people to the end, because scripts rely on the positions of the others."""
    return sorted(columns, key=lambda column: column.only == "people")


def named_columns(names: Sequence[str], columns: Sequence[Column]) -> list[Column]:
    """Return the columns with these keys or titles. Raises BadInputError."""
    if not names:
        return []
    by_key = {column.key: column for column in columns}
    fields = [column.field() for column in columns]
    return [by_key[find_field(name, fields).names[0]] for name in names]


# Line ends, control characters that shells drop or split at, a byte-order mark, and the escaped form itself.
_AMBIGUOUS = re.compile(r'[\x00-\x1f\x7f-\x9f\u2028\u2029]|\A\ufeff|\A<"')

# The columns that commands read back as a list, with what `stdin_lists` would also split at or remove. One
# undecodable byte would change the decoding of all names. Only another client can create such a name.
LISTED = {
    "stream": re.compile(rf"{_AMBIGUOUS.pattern}|[ \ud800-\udfff]"),
    "bookie_id": re.compile(rf"{_AMBIGUOUS.pattern}|[ \ud800-\udfff,'\"#]"),
}


def name_line(value: object, key: str) -> str:
    r"""Return the line for a value of the column `key`.

    An ambiguous value becomes a JSON string in angle brackets, such as `<"a\nb">`. A plain escape would not
    do, because `a\nb` is a valid stream name. No stream name contains `<`, and no bookie id contains `"`.
    """
    text = "" if value is None else f"{value}"
    if LISTED.get(key, _AMBIGUOUS).search(text) is None:
        return f"{text}\n"
    word = json.dumps(text).replace(" ", r"\u0020").replace(",", r"\u002c")
    return f"<{word}>\n"
