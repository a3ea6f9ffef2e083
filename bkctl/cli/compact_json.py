"""Formats rows as JSON, exactly as `json.dumps` does with compact separators.

Import this module where it is used, so that commands that print no JSON need not load the C extension.
"""

import json
from collections.abc import Callable, Iterable, Iterator
from itertools import repeat
from typing import Any

from bkctl.cli.row_batch import RowBatch
from bkctl.native import loop

# The compiled loops pass it the values that they do not format themselves.
_encode = json.JSONEncoder(separators=(",", ":")).encode


def json_text(value: Any) -> str:
    return json_value(value, _encode)


def json_texts(values: Iterable[Any]) -> Iterator[str]:
    """Return the JSON text of each value, lazily."""
    return map(json_value, values, repeat(_encode))


def batch_text(batch: RowBatch, separator: str) -> str:
    """Return the JSON objects of the rows, joined by `separator`."""
    columns = [(key, values, key in batch.optional) for key, values in batch.columns.items()]
    return json_objects(tuple(columns), separator, _encode)


@loop
def json_value(value: Any, encode: Callable[[Any], str]) -> str:
    """Implement `json_text`."""
    return encode(value)


@loop
def json_objects(
    columns: tuple[tuple[str, list[Any], bool], ...], separator: str, encode: Callable[[Any], str]
) -> str:
    """Implement `batch_text`. A column consists of its key, its values, and whether None is omitted."""
    members = []
    for key, values, is_optional in columns:
        name = f"{encode(key)}:"
        members.append([None if value is None and is_optional else name + encode(value) for value in values])
    return separator.join("{" + ",".join(filter(None, row)) + "}" for row in zip(*members, strict=True))
