"""Tells the shell which ledger, stream or bookie a command's result is about."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

_ID_KEYS = ("ledger_id", "stream", "bookie_id")
_IDS_MAX = 2  # enough to tell one from several


@dataclass(slots=True)
class ResultIds:
    """The first ids of a result. `key` is their column, or "" if the result is not a list of such objects."""

    key: str = ""
    ids: set[str] = field(default_factory=set)


_result: ContextVar[ResultIds | None] = ContextVar("result ids", default=None)


@contextmanager
def collected_ids() -> Iterator[ResultIds]:
    """Yield the ids of the result that the block prints."""
    result = ResultIds()
    token = _result.set(result)
    try:
        yield result
    finally:
        _result.reset(token)


def noting_ids[Row: Mapping[str, Any]](key: str, rows: Iterable[Row]) -> Iterable[Row]:
    """Pass on rows that are about to be printed. `key` is their first column."""
    result = _result.get()
    if result is None or key not in _ID_KEYS:
        return rows
    result.key = key
    return _noted(key, rows, result.ids)


def _noted[Row: Mapping[str, Any]](key: str, rows: Iterable[Row], found: set[str]) -> Iterator[Row]:
    for row in rows:
        if len(found) < _IDS_MAX and row.get(key) is not None:
            found.add(str(row[key]))
        yield row
