"""Checks the filter language against the rows that commands really print."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import pytest

from bkctl.cli.render import Column, RowWriter
from bkctl.cli.row_batch import RowBatch
from bkctl.errors import BadInputError
from bkctl.filters.conditions import parse_condition
from bkctl.filters.values import ValueType, time_ms_of


def check_column(column: Column, row: dict) -> None:
    """Assert that the row's value selects it in each displayed form, and that nonsense is rejected."""
    fields, value = [column.field()], row[column.key]
    if value is not None and column.value_type is ValueType.TIME and time_ms_of(value) is None:
        return  # a corrupt time, such as one in the year 146140482, is shown as it is and cannot be typed
    for name, cell in (column.key, column.cell(row)), (column.title, column.plain_cell(row)):
        symbol = "=" if isinstance(value, int | float | None) else "=="  # `=` rejects lists and patterns
        assert parse_condition(f"{name}{symbol}{cell}", fields, 0)(row), f"{cell} does not select {value!r}"
        assert not parse_condition(f"{name}!=={cell}", fields, 0)(row)
    if value is None:
        return
    found, declared = ValueType.of(value), column.value_type
    if found is ValueType.NUMBER:
        assert declared not in (ValueType.TEXT, ValueType.TIME), f"{column.key} is a number"
    elif found is not ValueType.TEXT or declared is not ValueType.TIME:  # some times are only a date
        assert declared in (None, found), f"{column.key} is {found.value}, not {declared.value}"
    if found is not ValueType.TEXT or column.words:
        with pytest.raises(BadInputError):
            parse_condition(f"{column.key}>nonsense", fields, 0)(row)


@contextmanager
def all_columns_filterable() -> Iterator[None]:
    """Apply `check_column` to the first value of each type in each column that the block prints."""
    create, write = RowWriter.__init__, RowWriter.write
    samples = {}

    def create_and_keep(writer, kind, columns, *arguments, **options):
        create(writer, kind, columns, *arguments, **options)
        writer.checked_kind, writer.checked_columns = kind, columns

    def sample(writer, row):
        for column in writer.checked_columns:
            key = writer.checked_kind, column.key, type(row.get(column.key))
            if column.key in row:
                samples.setdefault(key, (column, row))
        return row

    def sample_and_write(writer, rows):
        if isinstance(rows, list | RowBatch):
            for row in rows:
                sample(writer, row)
        else:
            rows = map(partial(sample, writer), rows)
        write(writer, rows)

    with (
        patch.object(RowWriter, "__init__", create_and_keep),
        patch.object(RowWriter, "write", sample_and_write),
    ):
        yield
    for column, row in samples.values():
        check_column(column, row)
