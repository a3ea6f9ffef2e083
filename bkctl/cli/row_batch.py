"""A batch of rows that is stored by column."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from itertools import repeat
from typing import Any


@dataclass(slots=True)
class RowBatch:
    """Rows that are stored by column, so that they can be printed without a dict for each.

    Iterating yields the rows as dicts.

    Attributes:
        columns: The values of each key, in the order in which a row has the keys. All have the same length.
        optional: The keys that a row lacks if its value is None.
    """

    columns: Mapping[str, list[Any]]
    optional: Collection[str] = ()

    def __len__(self) -> int:
        return len(next(iter(self.columns.values())))

    def __iter__(self) -> Iterator[dict[str, Any]]:
        rows = map(dict, map(zip, repeat(self.columns), zip(*self.columns.values(), strict=True)))
        return map(self._without_absent, rows) if self.optional else rows

    def _without_absent(self, row: dict[str, Any]) -> dict[str, Any]:
        for key in self.optional:
            if row[key] is None:
                del row[key]
        return row

    def head(self, count: int) -> "RowBatch":
        """Return the first `count` rows."""
        return RowBatch({key: values[:count] for key, values in self.columns.items()}, self.optional)

    def column(self, key: str) -> list[Any]:
        """Return the value of `key` in each row, which is None if the row lacks it."""
        return self.columns[key] if key in self.columns else [None] * len(self)
