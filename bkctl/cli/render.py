"""Prints results to stdout in one of seven output formats.

Rows are JSON-compatible dicts with snake_case keys, numeric ids, sizes in bytes, and ISO 8601 times in UTC.
The JSON document is `{"apiVersion":"bkctl/v1","kind":…,"items":[…]}` for any number of rows. Rows are
streamed, so memory does not grow with their number. Only `yaml`, --query, and --sort without --limit,
buffer all rows. A command that prints millions of rows passes them by column, as a `RowBatch`.

Without `-o`, a table on a terminal is laid out for people: it has plain titles, and omits empty columns.
Single results and objects have their own forms there; see `description`.
"""

import json
import os
import re
import shutil
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain, repeat
from operator import add
from types import SimpleNamespace
from typing import Any, Literal, TextIO, TypeVar

from bkctl.cli.column_names import full_title, plain_title, type_of
from bkctl.cli.narrow_table import NarrowTable
from bkctl.cli.options import GlobalOptions, Output, global_options
from bkctl.cli.result_ids import noting_ids
from bkctl.cli.row_batch import RowBatch
from bkctl.filters.conditions import Field, column_of, find_field, normal_name, parse_condition
from bkctl.filters.values import ValueType, time_ms_of
from bkctl.formats.long_names import natural_sort_key
from bkctl.runtime.text import format_bytes, format_span, one_line
from bkctl.runtime.timestamps import now_ms

Row = Mapping[str, Any]
Name = TypeVar("Name", bound=str)

API_VERSION = "bkctl/v1"
NO_RESULTS = "no results"
_MEASURED_ROWS = 200  # a table's column widths come from its first rows; longer cells may follow
_MEASURED_CHARS = 8 << 20  # fewer rows are measured if their text is this long
_BLOCK_CHARS = 8 << 10  # lines are joined up to the size of stdout's buffer, because it may be unbuffered
_PIECE_CHARS = 1 << 16  # of a long string, whose JSON form can be six times as long
_SORTED_SLACK_ROWS = 4_096  # buffered beyond the limit before they are sorted and truncated
# Most palettes have a yellow that is illegible on a light background, so words are amber instead.
_COLORS = {"red": "31", "green": "32", "yellow": "33", "amber": "38;5;130", "bold": "1"}
_NESTED = (list, tuple, dict)  # a CSV cell holds these as JSON
_WORD_KEYS = ("state", "severity", "kind", "phase")  # filters on these keys ignore case
_WITH_UNIT = (ValueType.SIZE, ValueType.SECONDS, ValueType.RATIO)
_STATE_COLORS = {
    "rw": "green",
    "ro": "yellow",
    "maint": "yellow",
    "lost": "red",
    "ok": "green",
    "failed": "red",
    "error": "red",
    "running": "green",
    "stopped": "red",
}


@dataclass(frozen=True, slots=True)
class Column:
    """A table column that shows one key of the rows.

    Attributes:
        wide: Whether the column appears only with `-o wide` or `--columns`.
        text: Formats the value for tables. The other output formats use the value itself.
        words: All possible values. A filter that can match none of them is rejected.
        only: Who sees the column without `--columns`: people on a terminal, or scripts, which use a pipe or
            `-o`. Filters and `--sort` accept it in either case.
    """

    key: str
    wide: bool = False
    text: Callable[[Any], str] | None = None
    words: Collection[str] = ()
    only: Literal["people", "scripts"] | None = None

    @property
    def value_type(self) -> ValueType | None:
        """The type of the values, or None if only they can show it; see `column_names`."""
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


def emit(
    kind: str,
    rows: Iterable[Row],
    columns: Sequence[Column],
    *,
    default: Output = Output.TABLE,
    stream: TextIO | None = None,
    empty: str = NO_RESULTS,
) -> None:
    """Write `rows` in the format of -o. `-o name` prints the first column. For `empty`, see `RowWriter`.

    Raises BadInputError for a column, filter or sort key that the rows do not have.
    """
    options = global_options()
    writer = RowWriter(kind, columns, options, default=default, stream=stream or sys.stdout, empty=empty)
    writer.write(rows)
    writer.end()


def emit_count(kind: str, key: str, count: int) -> None:
    """Write the result of --count, which is a bare number unless -o is given."""
    options = global_options()
    writer = RowWriter(kind, [Column(key)], options, default=_count_format(options), stream=sys.stdout)
    writer.write([{key: count}])
    writer.end()


def _count_format(options: GlobalOptions) -> Output:
    return Output.NAME if options.query is None else Output.TABLE  # -o name would change a query's result


def is_for_people(stream: TextIO | None = None) -> bool:
    """Return whether output may be laid out for people. Pipes and `-o` keep the form that scripts rely on."""
    return global_options().output is None and (stream or sys.stdout).isatty()


def sort_for_output(names: Iterable[Name]) -> list[Name]:
    """Sort names naturally on a terminal, and lexicographically for scripts, which rely on that order."""
    return sorted(names, key=natural_sort_key) if sys.stdout.isatty() else sorted(names)


class RowWriter:
    """Streams rows to the output. Call `write` any number of times, and then `end`.

    If the command fails before `end`, the output is visibly incomplete. If there are no rows, a terminal
    shows the note `empty` instead of a header, unless that is "".
    """

    def __init__(
        self,
        kind: str,
        columns: Sequence[Column],
        options: GlobalOptions,
        *,
        default: Output = Output.TABLE,
        stream: TextIO,
        empty: str = NO_RESULTS,
    ) -> None:
        self._kind = kind
        self._first_key = columns[0].key if columns else ""
        self._for_people = options.output is None and stream.isatty()
        self._empty = "" if options.quiet else "no row matches the filter" if options.filters else empty
        self._form = options.output or default
        hidden = "scripts" if self._for_people and self._form is Output.TABLE else "people"
        self._columns = _shown_columns(columns, options, self._form, hidden)
        self._known = [column.key for column in columns if column.only != "people"]
        self._unlisted = {column.key for column in columns if column.only == "people"}
        self._keys = [column.key for column in self._columns] if options.columns else None
        self._tests = _row_tests(options.filters, columns)
        self._sort = _sort_key(options.sort, columns) if options.sort else None
        self._left = options.limit
        self._query = options.query
        self._has_header = not options.no_headers
        self._stream = stream
        self._is_terminal = stream.isatty()
        # For values that are printed verbatim.
        self._shown = _SanitizedTerminal(stream) if self._is_terminal else stream
        self._held: list[Row] = []  # buffered for sorting, YAML or measuring the columns
        self._held_chars = 0  # of the rows that are buffered for measuring
        self._started = False
        self._widths: list[int] = []
        self._color = use_color(stream, options.color)
        self._room = shutil.get_terminal_size().columns if stream.isatty() else None
        self._narrow: NarrowTable | None = None

    @property
    def full(self) -> bool:
        """Whether --limit is reached, so that no more rows will be written."""
        return self._left == 0

    @property
    def waits(self) -> bool:
        """Whether nothing is written before `end` (--sort, --query, YAML)."""
        return self._sort is not None or self._query is not None or self._form is Output.YAML

    @property
    def is_brief(self) -> bool:
        """Whether the rows need only the keys of the columns that are not `wide`."""
        return self._form is Output.TABLE and not (self._keys or self._tests or self.waits)

    def write(self, rows: Iterable[Row]) -> None:
        """Write rows. If an iterator raises an exception, its earlier rows are written nevertheless."""
        self._write(rows, self._forward)

    def write_large(self, rows: Iterable[Row]) -> None:
        """Write rows with strings of megabytes, which takes longer than `write` but less memory."""
        self._write(rows, self._forward_in_pieces)

    def _write(self, rows: Iterable[Row], forward: Callable[[Iterable[Row]], None]) -> None:
        for test in self._tests:
            rows = filter(test, rows)
        if self._sort is not None:
            self._held.extend(rows)
            if self._left is not None and len(self._held) > self._left + _SORTED_SLACK_ROWS:
                self._held = self._sorted()
            return
        if self._left is not None and isinstance(rows, RowBatch):
            rows = rows.head(self._left)
            self._left -= len(rows)
        elif self._left is not None:
            rows = self._counted(rows)
        forward(noting_ids(self._first_key, rows))

    def end(self) -> None:
        rows = noting_ids(
            self._first_key, [] if self._sort is None else self._sorted()
        )  # also an empty result
        if self._sort is not None:
            self._held = []
            self._forward(rows)
        if self._query is not None:
            from bkctl.cli.query import query_text

            self._shown.write(query_text(self._query, self._document(), self._form))
        elif self._form is Output.YAML:
            self._write_yaml()
        elif self._form is Output.JSON:
            self._stream.write(("" if self._started else self._json_head()) + "]}\n")
        elif self._form in (Output.TABLE, Output.WIDE) and not self._started:
            self._write_whole_table()
        elif self._form is Output.CSV and not self._started:
            self._write_csv([])
        self._stream.flush()

    def _sorted(self) -> list[Row]:
        """Return the buffered rows, sorted and truncated to the limit."""
        assert self._sort is not None
        key, descending = self._sort
        return sorted(self._held, key=key, reverse=descending)[: self._left]

    def flush(self) -> None:
        """Print the rows received so far, for output that is followed live."""
        if self._form in (Output.TABLE, Output.WIDE) and self._held and not self._started:
            self._write_table_head()
        self._stream.flush()

    def _counted(self, rows: Iterable[Row]) -> Iterator[Row]:
        assert self._left is not None
        iterator = iter(rows)
        while self._left > 0:
            row = next(iterator, None)
            if row is None:
                return
            self._left -= 1
            yield row

    def _forward(self, rows: Iterable[Row]) -> None:
        if self._query is not None or self._form is Output.YAML:
            self._held.extend(rows)
        elif self._form is Output.NAME:
            self._write_lines(self._shown.write, _name_lines(rows, self._columns[0].key), rows)
        elif self._form is Output.JSON:
            texts = self._json_texts(rows, ",\n")
            if (first := next(texts, None)) is not None:
                first = (",\n" if self._started else self._json_head()) + first
                self._started = True
                self._write_lines(self._stream.write, chain([first], map(add, repeat(",\n"), texts)), rows)
        elif self._form is Output.JSONL:
            self._write_lines(self._stream.write, map(add, self._json_texts(rows, "\n"), repeat("\n")), rows)
        elif self._form is Output.CSV:
            self._write_csv(rows)
        else:
            self._write_table(rows)

    def _write_lines(self, write: Callable[[str], int], lines: Iterable[str], rows: Iterable[Row]) -> None:
        """Write the lines of `rows` in blocks. A terminal shows each row of an iterator at once."""
        size_max = 0 if self._is_terminal and isinstance(rows, Iterator) else _BLOCK_CHARS
        block, size = [], 0
        try:
            for line in lines:
                block.append(line)
                size += len(line)
                if size >= size_max:
                    text, block, size = "".join(block), [], 0
                    write(text)
        finally:
            if block:
                write("".join(block))

    def _forward_in_pieces(self, rows: Iterable[Row]) -> None:
        if self._query is not None or self._form not in (Output.JSON, Output.JSONL):
            self._forward(rows)
            return
        for row in rows:
            if self._form is Output.JSON:
                self._stream.write(",\n" if self._started else self._json_head())
                self._started = True
            self._stream.writelines(_json_pieces(self._picked(row)))
            if self._form is Output.JSONL:
                self._stream.write("\n")

    def _picked(self, row: Row) -> Row:
        if self._keys is not None:
            return {key: row.get(key) for key in self._keys}
        return {key: row[key] for key in row if key not in self._unlisted} if self._unlisted else row

    def _json_head(self) -> str:
        return f'{{"apiVersion":"{API_VERSION}","kind":"{self._kind}","items":['

    def _json_texts(self, rows: Iterable[Row], separator: str) -> Iterator[str]:
        """Return the JSON objects of the rows. Those of a RowBatch are one text, joined by `separator`."""
        from bkctl.cli import compact_json

        if isinstance(rows, RowBatch) and not self._unlisted:
            batch = RowBatch({key: rows.column(key) for key in self._keys}) if self._keys else rows
            return iter([compact_json.batch_text(batch, separator)] if batch else [])
        return compact_json.json_texts(map(self._picked, rows) if self._keys or self._unlisted else rows)

    def _document(self) -> dict[str, Any]:
        items = [dict(self._picked(row)) for row in self._held]
        return {"apiVersion": API_VERSION, "kind": self._kind, "items": items}

    def _write_yaml(self) -> None:
        import yaml

        dumper = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
        yaml.dump(self._document(), self._shown, Dumper=dumper, sort_keys=False, allow_unicode=True)

    def _write_csv(self, rows: Iterable[Row]) -> None:
        import csv

        line_of = csv.writer(SimpleNamespace(write=str), lineterminator="\n").writerow  # returns the line
        keys = self._keys or self._known
        if not self._started and self._has_header:
            self._shown.write(line_of(keys))
        self._started = True
        records: Iterable[Iterable[Any]]
        if isinstance(rows, RowBatch):
            records = zip(*(_csv_cells(rows.column(key)) for key in keys), strict=True)
        else:
            records = (_csv_cells(map(row.get, keys)) for row in rows)
        self._write_lines(self._shown.write, map(line_of, records), rows)

    def _write_table(self, rows: Iterable[Row]) -> None:
        if not self._started:
            rows = iter(rows)
            for row in rows:
                self._held.append(row)
                self._held_chars += sum(len(value) for value in row.values() if isinstance(value, str))
                if len(self._held) >= _MEASURED_ROWS or self._held_chars >= _MEASURED_CHARS:
                    break
            else:
                return
            self._write_table_head()
        self._write_lines(self._stream.write, (self._table_line(self._cells(row), row) for row in rows), rows)

    def _write_whole_table(self) -> None:
        """Write a table whose rows are all known, so that a terminal can omit what is empty."""
        if self._for_people and not self._held:
            if self._empty:
                print(self._empty, file=sys.stderr)
            return
        if self._for_people and self._keys is None:
            first, *others = self._columns
            self._columns = [first, *(each for each in others if not all(map(each.is_empty, self._held)))]
        self._write_table_head()

    def _write_table_head(self) -> None:
        titles = (
            _plain_titles(self._columns) if self._for_people else [full_title(c.key) for c in self._columns]
        )
        lines = [self._cells(row) for row in self._held]
        self._widths = [max(map(len, column)) for column in zip(titles, *lines, strict=True)]
        head = _padded(titles, self._widths)
        width = sum(self._widths) + 2 * (len(titles) - 1)
        if self._room is not None and width > self._room and self._form is Output.TABLE:
            keys, encoding = [column.key for column in self._columns], self._stream.encoding or "utf-8"
            self._narrow = NarrowTable(keys, _plain_titles(self._columns), lines, self._room, encoding)
            head = self._narrow.head()
        if self._has_header:
            self._stream.write((f"\x1b[1m{head}\x1b[0m" if self._color else head) + "\n")
        self._write_lines(self._stream.write, map(self._table_line, lines, self._held), self._held)
        self._held = []
        self._started = True

    def _cells(self, row: Row) -> list[str]:
        if self._for_people:
            cells = [column.plain_cell(row) for column in self._columns]
        else:
            cells = [column.cell(row) for column in self._columns]
        return cells if "".join(cells).isprintable() else list(map(one_line, cells))

    def _table_line(self, cells: list[str], row: Row) -> str:
        if self._narrow is None and not self._color:
            return _padded(cells, self._widths) + "\n"
        line, *below = self._narrow.lines(cells) if self._narrow else [_padded(cells, self._widths)]
        state = next((each.cell(row) for each in self._columns if each.key == "state"), row.get("state", ""))
        color = _STATE_COLORS.get(str(state)) if self._color else None
        if color and self._for_people:  # a whole line in colour is hard to read on a light background
            word = colored(state, "amber" if color == "yellow" else color)
            line = re.sub(f"(?:^|(?<=  )){state}(?=  |$)", word, line, count=1)
        elif color:
            line = colored(line, color)
        return "\n".join([line, *below, ""])


class RowCounter(RowWriter):
    """Counts the rows that match --filter, and writes one row with their number under `key`.

    A filter on `key` itself applies to that row.
    """

    def __init__(self, kind: str, key: str, columns: Sequence[Column], options: GlobalOptions) -> None:
        on_rows = row_filters(options, key)
        on_count = tuple(expression for expression in options.filters if expression not in on_rows)
        super().__init__(
            kind,
            [Column(key)],
            replace(options, filters=on_count),
            default=_count_format(options),
            stream=sys.stdout,
        )
        self._row_tests = _row_tests(on_rows, columns)
        self._key = key
        self._count = 0

    @property
    def waits(self) -> bool:
        return True

    def write(self, rows: Iterable[Row]) -> None:
        self._count += sum(all(test(row) for test in self._row_tests) for row in rows)

    def end(self) -> None:
        super().write([{self._key: self._count}])
        super().end()


def row_filters(options: GlobalOptions, count_key: str) -> list[str]:
    """Return the filters that select the rows to count, as opposed to those on the column `count_key`."""
    return [expression for expression in options.filters if column_of(expression) != count_key]


class _SanitizedTerminal:
    """Wraps a terminal and escapes the control characters in each line."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        return self._stream.write("\n".join(map(one_line, text.split("\n"))))


def use_color(stream: TextIO, wish: str) -> bool:
    """Return whether to use colour for `wish`, the value of --color. NO_COLOR disables `auto`."""
    if wish != "auto":
        return wish == "always"
    return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def colored(text: str, color: str) -> str:
    return f"\x1b[{_COLORS[color]}m{text}\x1b[0m"


def _name_lines(rows: Iterable[Row], key: str) -> Iterable[str]:
    """Return the lines of `-o name`. A row that lacks the key has an empty line."""
    if isinstance(rows, RowBatch) and key in rows.columns and key not in rows.optional:
        return ["%s\n" * len(rows) % tuple(rows.columns[key])]
    return (f"{row.get(key, '')}\n" for row in rows)


def _csv_cells(values: Iterable[Any]) -> list[Any]:
    return [json.dumps(value) if isinstance(value, _NESTED) else value for value in values]


def _json_pieces(row: Row) -> Iterator[str]:
    """Yield the JSON form of a row in short pieces."""
    from bkctl.cli.compact_json import json_text

    yield "{"
    for number, (key, value) in enumerate(row.items()):
        yield f"{',' if number else ''}{json_text(key)}:"
        if isinstance(value, str):
            yield '"'
            for start in range(0, len(value), _PIECE_CHARS):
                yield json_text(value[start : start + _PIECE_CHARS])[1:-1]
            yield '"'
        else:
            yield json_text(value)
    yield "}"


def _padded(cells: Sequence[str], widths: Sequence[int]) -> str:
    return "  ".join(map(str.ljust, cells, widths)).rstrip()


def _row_tests(expressions: Sequence[str], columns: Sequence[Column]) -> list[Callable[[Row], bool]]:
    """Parse the values of --filter. A row's `ctime` can also be compared as its `age`."""
    if not expressions:
        return []
    time_ms, fields = now_ms(), [column.field() for column in columns]

    def age_s(row: Row) -> float | None:
        created_ms = time_ms_of(row.get("ctime"))
        return None if created_ms is None else (time_ms - created_ms) / 1000

    if any(column.key == "ctime" for column in columns):
        fields.append(Field(("age",), age_s, ValueType.SECONDS))
    return [parse_condition(expression, fields, time_ms) for expression in expressions]


def _shown_columns(
    columns: Sequence[Column], options: GlobalOptions, form: Output, hidden: str
) -> list[Column]:
    if not options.columns:
        return [
            column for column in columns if column.only != hidden and (form is Output.WIDE or not column.wide)
        ]
    by_key = {column.key: column for column in columns}
    return [by_key[_known_key(name, columns)] for name in options.columns]


def _known_key(name: str, columns: Sequence[Column]) -> str:
    return find_field(name, [column.field() for column in columns]).names[0]


def _plain_titles(columns: Sequence[Column]) -> list[str]:
    """Return the titles for a terminal. A column keeps its full title if the plain one would be ambiguous."""
    names = [normal_name(name) for column in columns for name in {column.key, normal_name(column.title)}]
    return [
        column.title if names.count(normal_name(column.title)) == 1 else full_title(column.key)
        for column in columns
    ]


def _sort_key(wish: str, columns: Sequence[Column]) -> tuple[Callable[[Row], Any], bool]:
    """Return a natural sort key for the value of --sort, and whether the order is descending."""
    key = _known_key(wish.removeprefix("-"), columns)

    def rank(row: Row) -> tuple[bool, float, Any]:
        value = row.get(key)
        if isinstance(value, int | float):
            return (False, value, natural_sort_key(""))
        return (value is None, 0.0, natural_sort_key(str(value)))

    return rank, wish.startswith("-")
