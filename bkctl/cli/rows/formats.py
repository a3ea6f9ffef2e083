"""One class for each output format except tables. A format prints every row that it receives."""

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, repeat
from operator import add
from types import SimpleNamespace
from typing import Any, ClassVar, TextIO

from bkctl.cli.options import GlobalOptions, Output
from bkctl.cli.row_batch import RowBatch
from bkctl.cli.rows.columns import Column, Row, in_script_order, name_line, named_columns
from bkctl.runtime.text import escape_lines

API_VERSION = "bkctl/v1"
_BLOCK_CHARS = 8 << 10  # lines are joined up to the size of stdout's buffer, because it may be unbuffered
_PIECE_CHARS = 1 << 16  # of a long string, whose JSON form can be six times as long
_NESTED = (list, tuple, dict)  # a CSV cell holds these as JSON


class RowFormat(ABC):
    """Prints rows of the given `kind`. Raises BadInputError if --columns names an unknown column."""

    waits: ClassVar[bool] = False  # whether nothing is printed before `end`

    def __init__(self, kind: str, columns: Sequence[Column], options: GlobalOptions, stream: TextIO) -> None:
        self._kind = kind
        self._columns = columns
        self._options = options
        self._stream = stream
        self._chosen = named_columns(options.columns, columns)
        self._is_terminal = stream.isatty()
        self._escaped = _SanitizedTerminal(stream) if self._is_terminal else stream  # for unquoted values
        self._started = False

    @property
    def keys(self) -> Sequence[str] | None:
        """The keys that the format reads from a row, or None if it may read any."""
        return None

    @abstractmethod
    def write(self, rows: Iterable[Row]) -> None:
        """Print rows. If an iterator raises an exception, its earlier rows are kept."""

    def write_large(self, rows: Iterable[Row]) -> None:
        """Print rows with strings of megabytes."""
        self.write(rows)

    def flush(self) -> None:
        self._stream.flush()

    def end(self) -> None:
        self._stream.flush()

    def _picked(self, row: Row) -> Row:
        """Return a row as it appears in JSON."""
        if self._chosen:
            return {column.key: row.get(column.key) for column in self._chosen}
        return row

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


class NameFormat(RowFormat):
    """Prints the first column. A row without a value there has an empty line."""

    @property
    def keys(self) -> Sequence[str]:
        main = (column for column in self._columns if not column.wide)
        return [next(chain(self._chosen, main)).key]

    def write(self, rows: Iterable[Row]) -> None:
        (key,) = self.keys
        lines: Iterable[str]
        if isinstance(rows, RowBatch) and {int} >= set(map(type, values := tuple(rows.column(key)))):
            lines = ["%s\n" * len(rows) % values]
        else:  # ids come by the million, and need no check
            lines = (f"{v}\n" if type(v := row.get(key)) is int else name_line(v, key) for row in rows)
        self._write_lines(self._escaped.write, lines, rows)


class _JsonObjects(RowFormat):
    def _texts(self, rows: Iterable[Row], separator: str) -> Iterator[str]:
        """Return the JSON objects of the rows. Those of a RowBatch are one text, joined by `separator`."""
        from bkctl.cli import compact_json

        if isinstance(rows, RowBatch):
            batch = (
                RowBatch({each.key: rows.column(each.key) for each in self._chosen}) if self._chosen else rows
            )
            return iter([compact_json.batch_text(batch, separator)] if batch else [])
        return compact_json.json_texts(map(self._picked, rows) if self._chosen else rows)


class JsonLinesFormat(_JsonObjects):
    """Prints one JSON object on each line."""

    def write(self, rows: Iterable[Row]) -> None:
        self._write_lines(self._stream.write, map(add, self._texts(rows, "\n"), repeat("\n")), rows)

    def write_large(self, rows: Iterable[Row]) -> None:
        for row in rows:
            self._stream.writelines(_json_pieces(self._picked(row)))
            self._stream.write("\n")


class JsonFormat(_JsonObjects):
    """Streams one JSON document."""

    def write(self, rows: Iterable[Row]) -> None:
        texts = self._texts(rows, ",\n")
        if (first := next(texts, None)) is not None:
            lines = chain([self._next_prefix() + first], map(add, repeat(",\n"), texts))
            self._write_lines(self._stream.write, lines, rows)

    def write_large(self, rows: Iterable[Row]) -> None:
        for row in rows:
            self._stream.write(self._next_prefix())
            self._stream.writelines(_json_pieces(self._picked(row)))

    def end(self) -> None:
        self._stream.write(("" if self._started else self._next_prefix()) + "]}\n")
        super().end()

    def _next_prefix(self) -> str:
        """Return the start of the document for the first row, and a separator for the others."""
        if self._started:
            return ",\n"
        self._started = True
        return f'{{"apiVersion":"{API_VERSION}","kind":"{self._kind}","items":['


class CsvFormat(RowFormat):
    """Prints a header and one record for each row."""

    def write(self, rows: Iterable[Row]) -> None:
        import csv

        line_of = csv.writer(SimpleNamespace(write=str), lineterminator="\n").writerow  # returns the line
        columns = self._chosen or in_script_order(self._columns)
        keys = [column.key for column in columns]
        if not self._started and not self._options.no_headers:
            self._escaped.write(line_of(keys))
        self._started = True
        records: Iterable[Iterable[Any]]
        if isinstance(rows, RowBatch):
            records = zip(*(_csv_cells(rows.column(key)) for key in keys), strict=True)
        else:
            records = (_csv_cells(map(row.get, keys)) for row in rows)
        self._write_lines(self._escaped.write, map(line_of, records), rows)

    def end(self) -> None:
        self.write([])  # an empty result has a header too
        super().end()


class DocumentFormat(RowFormat):
    """Collects all rows as plain JSON values, for a format that needs the whole document."""

    waits = True

    def __init__(self, kind: str, columns: Sequence[Column], options: GlobalOptions, stream: TextIO) -> None:
        super().__init__(kind, columns, options, stream)
        self._items: list[Row] = []
        self.document: dict[str, Any] = {"apiVersion": API_VERSION, "kind": kind, "items": self._items}

    def write(self, rows: Iterable[Row]) -> None:
        self._items.extend(json.loads(json.dumps(dict(self._picked(row)))) for row in rows)


class YamlFormat(DocumentFormat):
    """Prints one YAML document."""

    def end(self) -> None:
        import yaml

        def represent_text(dumper: yaml.SafeDumper, text: str) -> yaml.Node:
            # YAML cannot hold the lone surrogates of undecodable file names.
            return dumper.represent_str(text.encode(errors="backslashreplace").decode())

        dumper: Any = type("Dumper", (getattr(yaml, "CSafeDumper", yaml.SafeDumper),), {})
        dumper.add_representer(str, represent_text)
        yaml.dump(self.document, self._escaped, Dumper=dumper, sort_keys=False, allow_unicode=True)
        super().end()


class QueryFormat(DocumentFormat):
    """Prints the result of --query on the JSON document. `end` raises BadInputError if the query fails."""

    def omits_rows(self) -> bool:
        """Return whether the result lacks some of the rows so far."""
        from bkctl.cli.query import keeps_all_items

        assert self._options.query is not None
        return not keeps_all_items(self._options.query, self.document)

    def end(self) -> None:
        from bkctl.cli.query import query_text

        assert self._options.query is not None
        self._escaped.write(
            query_text(self._options.query, self.document, self._options.output or Output.JSON)
        )
        super().end()


DATA_FORMATS: dict[Output, Callable[[str, Sequence[Column], GlobalOptions, TextIO], RowFormat]] = {
    Output.NAME: NameFormat,
    Output.JSON: JsonFormat,
    Output.JSONL: JsonLinesFormat,
    Output.CSV: CsvFormat,
    Output.YAML: YamlFormat,
}


class _SanitizedTerminal:
    """Wraps a terminal and escapes the control characters in each line."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        return self._stream.write(escape_lines(text))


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
