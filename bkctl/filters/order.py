"""The order of rows in the commands and in `top`."""

from collections.abc import Callable, Iterable
from operator import itemgetter
from typing import Any

from bkctl.formats.long_names import natural_sort_key


def sort_rows[R](rows: Iterable[R], value_of: Callable[[R], Any], *, descending: bool = False) -> list[R]:
    """Sort rows by a value. Rows with equal values keep their order.

    Numbers precede text, and digits within text are compared as numbers. Rows whose value is missing or empty
    come last in both directions, so that the first rows are always the extremes of the known values.
    """
    numbers: list[tuple[Any, R]] = []
    texts: list[tuple[Any, R]] = []
    missing = []
    for row in rows:
        value = value_of(row)
        if isinstance(value, (int, float)):
            numbers.append((value, row))
        elif value:
            texts.append((natural_sort_key(str(value)), row))
        else:
            missing.append(row)
    numbers.sort(key=itemgetter(0), reverse=descending)
    texts.sort(key=itemgetter(0), reverse=descending)
    known = texts + numbers if descending else numbers + texts
    return [row for _, row in known] + missing
