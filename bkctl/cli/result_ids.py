"""Tells the shell which ledger, stream or bookie a command's result is about."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, TypeVar

Row = TypeVar("Row", bound=Mapping[str, Any])

_ID_KEYS = ("ledger_id", "stream", "bookie_id")
_IDS_MAX = 2  # enough to tell one from several

_ids: ContextVar[set[str] | None] = ContextVar("result ids", default=None)


@contextmanager
def collected_ids() -> Iterator[set[str]]:
    """Yield the set to which the first ids are added that the block prints."""
    found: set[str] = set()
    token = _ids.set(found)
    try:
        yield found
    finally:
        _ids.reset(token)


def noting_ids(key: str, rows: Iterable[Row]) -> Iterable[Row]:
    """Pass on rows that are about to be printed. `key` is their first column."""
    found = _ids.get()
    return rows if found is None or key not in _ID_KEYS else _noted(key, rows, found)


def _noted(key: str, rows: Iterable[Row], found: set[str]) -> Iterator[Row]:
    for row in rows:
        if len(found) < _IDS_MAX and row.get(key) is not None:
            found.add(str(row[key]))
        yield row
