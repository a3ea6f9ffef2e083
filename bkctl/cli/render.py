"""Prints results to stdout in one of seven output formats.

Rows are JSON-compatible dicts with snake_case keys, numeric ids, sizes in bytes, and ISO 8601 times in UTC.
The JSON document is `{"apiVersion":"bkctl/v1","kind":…,"items":[…]}` for any number of rows. Rows are
streamed, so memory does not grow with their number. Only `yaml`, --query, and --sort without --limit,
buffer all rows. A command that prints millions of rows passes them by column, as a `RowBatch`.

`rows.selection` decides which rows are printed, and `rows.formats` and `rows.table` print them. Single
results and objects have their own forms on a terminal; see `description`.
"""

import json
import sys
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import TextIO

import click

from bkctl.cli.option_warnings import is_change
from bkctl.cli.options import GlobalOptions, Output, global_options
from bkctl.cli.result_ids import noting_ids
from bkctl.cli.rows.columns import Column as Column
from bkctl.cli.rows.columns import Row as Row
from bkctl.cli.rows.columns import named_columns
from bkctl.cli.rows.formats import DATA_FORMATS, QueryFormat, RowFormat
from bkctl.cli.rows.options import warn_about_format, warn_unused
from bkctl.cli.rows.selection import RowSelection
from bkctl.cli.rows.table import TableFormat
from bkctl.cli.rows.table import colored as colored
from bkctl.cli.rows.table import use_color as use_color
from bkctl.errors import BadInputError, BkctlError
from bkctl.filters.conditions import column_of
from bkctl.formats.long_names import natural_sort_key

NO_RESULTS = "no results"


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


def emit_checks(kind: str, rows: Iterable[Row], columns: Sequence[Column]) -> None:
    """Write the results of checks like `emit`. The checks beyond --limit run too, for the exit code."""
    remaining = iter(rows)
    emit(kind, remaining, columns)
    for _ in remaining:
        pass


def check_row_options(columns: Sequence[Column], options: GlobalOptions) -> None:
    """Raise BadInputError if --columns, --filter, --sort or --query does not fit the columns."""
    named_columns(options.columns, columns)
    RowSelection(columns, options)
    _require_queried_columns(columns, options)


def _require_queried_columns(columns: Sequence[Column], options: GlobalOptions) -> None:
    """Reject a query on a column that --columns removes, because its conditions would compare null."""
    if options.query is None or not options.columns:
        return
    from bkctl.cli.query import item_fields

    printed = {column.key for column in named_columns(options.columns, columns)}
    omitted = {column.key for column in columns} - printed
    if names := ", ".join(sorted(omitted & item_fields(options.query))):
        raise BadInputError(f"--query would see null for {names}; add that to --columns")


def emit_count(kind: str, key: str, count: int) -> None:
    """Write the result of --count, which is a bare number unless -o is given."""
    writer = _count_writer(kind, key, global_options())
    writer.write([{key: count}])
    writer.end()


def _count_writer(kind: str, key: str, options: GlobalOptions) -> "RowWriter":
    warn_unused("with --count", ("--sort", "--limit"))
    on_count = tuple(expression for expression in options.filters if column_of(expression) == key)
    options = replace(options, filters=on_count, sort=None)
    return RowWriter(kind, [Column(key)], options, default=Output.NAME, stream=sys.stdout)


def is_for_people(stream: TextIO | None = None) -> bool:
    """Return whether output may be laid out for people. Pipes and `-o` keep the form that scripts rely on."""
    return global_options().output is None and (stream or sys.stdout).isatty()


def print_line(text: str = "") -> None:
    """Print free text that is part of the result. A terminal wraps it between words."""
    from bkctl.runtime.log_format import fit_terminal

    sys.stdout.write(fit_terminal(f"{text}\n", sys.stdout))


def screen_limit(count: int) -> int:
    """Return how many items of a long list a table shows: `count` on a terminal, and all in a pipe."""
    return count if sys.stdout.isatty() else sys.maxsize


def sort_for_output[Name: str](names: Iterable[Name]) -> list[Name]:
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
        form = options.output or default
        self._format: RowFormat
        if options.query is not None:
            _require_queried_columns(columns, options)
            self._format = QueryFormat(kind, columns, options, stream)
        elif form in DATA_FORMATS:
            self._format = DATA_FORMATS[form](kind, columns, options, stream)
        else:
            self._format = TableFormat(kind, columns, options, stream, wide=form is Output.WIDE, empty=empty)
        self._selection = RowSelection(columns, options, self._omit)
        self._first_key = columns[0].key if columns else ""
        self._follows_change = is_change() and not options.dry_run
        self._failure: BadInputError | None = None
        if click.get_current_context(silent=True) is not None:
            warn_about_format(form, options)

    @property
    def full(self) -> bool:
        """Whether --limit is reached, so that no more rows will be written."""
        return self._selection.full

    @property
    def waits(self) -> bool:
        """Whether nothing is written before `end` (--sort, --query, YAML)."""
        return self._selection.waits or self._format.waits

    def needs_only(self, *keys: str) -> bool:
        """Return whether rows with only these keys give the same output. Every shortcut must ask this."""
        printed = self._format.keys
        return not self._selection.reads_values and printed is not None and set(printed) <= set(keys)

    def write(self, rows: Iterable[Row]) -> None:
        """Write rows. If an iterator raises an exception, its earlier rows are written nevertheless."""
        self._format.write(noting_ids(self._first_key, self._selection.select(rows)))

    def write_large(self, rows: Iterable[Row]) -> None:
        """Write rows with strings of megabytes, which takes longer than `write` but less memory."""
        self._format.write_large(noting_ids(self._first_key, self._selection.select(rows)))

    def flush(self) -> None:
        """Print the rows selected so far, for output that is followed live."""
        self._format.flush()

    def query_omits_rows(self) -> bool:
        """Return whether --query would leave out a selected row. Call this after the last `write`."""
        self._write_sorted()
        return isinstance(self._format, QueryFormat) and self._format.omits_rows()

    def end(self) -> None:
        self._write_sorted()
        try:
            self._format.end()
        except BadInputError as error:
            assert isinstance(self._format, QueryFormat)
            self._omit(error, self._format.document["items"])
        if self._failure is not None:
            raise BkctlError(f"the command has run, but its result cannot be printed: {self._failure}")

    def _write_sorted(self) -> None:
        self._format.write(noting_ids(self._first_key, self._selection.finish()))

    def _omit(self, error: BadInputError, rows: Sequence[Row]) -> None:
        """Handle a filter or query that turns out not to fit the values.

        A change continues, and its result goes to stderr. A usage error would invite the user to repeat it.
        """
        if not self._follows_change:
            raise error
        self._failure = error
        sys.stderr.writelines(f"{json.dumps(dict(row))}\n" for row in rows)


class RowCounter:
    """Replaces a RowWriter for --count. It writes the number of rows that match --filter, under `key`.

    A filter on `key` itself applies to that result.
    """

    full = False
    waits = True

    def __init__(self, kind: str, key: str, columns: Sequence[Column], options: GlobalOptions) -> None:
        self._writer = _count_writer(kind, key, options)
        self._selection = RowSelection(columns, GlobalOptions(filters=row_filters(options, key)))
        self._key = key
        self._count = 0

    def needs_only(self, *_keys: str) -> bool:
        return not self._selection.reads_values

    def write(self, rows: Iterable[Row]) -> None:
        self._count += sum(1 for _ in self._selection.select(rows))

    def end(self) -> None:
        self._writer.write([{self._key: self._count}])
        self._writer.end()


def row_filters(options: GlobalOptions, count_key: str) -> tuple[str, ...]:
    """Return the filters that select the rows to count, as opposed to those on the column `count_key`."""
    return tuple(expression for expression in options.filters if column_of(expression) != count_key)
