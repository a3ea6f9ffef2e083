"""Counts the bytes of each ledger in an entry log that is being written."""

from collections.abc import Collection, ItemsView, Iterator, Mapping

import numpy as np
from numpy.typing import NDArray

from bkctl.storage.index.keys import Keys

_AT_ONCE = 4096  # batch size; other threads can run between batches
_NEW_MIN = 256

Counts = tuple[NDArray[np.int64], NDArray[np.int64]]
"""Ledger ids, ascending, and the bytes of each."""


class LedgerBytes(Mapping[int, int]):
    """Maps ledger ids to byte counts, in id order. It needs 16 to 32 bytes per ledger; a dict needs 130."""

    def __init__(self) -> None:
        self._known: Counts = np.empty(0, np.int64), np.empty(0, np.int64)
        self._new: list[Counts] = []
        self._new_count = 0
        self.total = 0

    def add(self, keys: Keys, sizes: NDArray[np.int64]) -> None:
        """Count records of these sizes. Their entry `keys` must be in ascending order."""
        self.total += int(sizes.sum())
        ledger_ids = keys.view(">i8")[::2].astype(np.int64)  # without the entry ids
        self._new.append(sum_by_ledger(ledger_ids, sizes))
        self._new_count += len(self._new[-1][0])
        if self._new_count > max(len(self._known[0]), _NEW_MIN):
            self._counts()

    def _counts(self) -> Counts:
        if self._new:
            ledger_ids, sizes = map(np.concatenate, zip(self._known, *self._new, strict=True))
            order = ledger_ids.argsort(kind="stable")
            self._known, self._new, self._new_count = sum_by_ledger(ledger_ids[order], sizes[order]), [], 0
        return self._known

    def copy(self) -> "LedgerBytes":
        """Return a snapshot that another thread may read."""
        snapshot = LedgerBytes()
        snapshot._known = self._counts()  # these arrays are never changed in place
        snapshot.total = self.total
        return snapshot

    def select(self, ledger_ids: Collection[int]) -> dict[int, int]:
        """Return the bytes of those of these ledgers that have any."""
        known, sizes = self._counts()
        wanted = np.fromiter(ledger_ids, np.int64, len(ledger_ids))
        at = known.searchsorted(wanted)
        at = at[at < known.searchsorted(wanted, "right")]
        return dict(zip(known[at].tolist(), sizes[at].tolist(), strict=True))

    def __len__(self) -> int:
        return len(self._counts()[0])

    def __getitem__(self, ledger_id: int) -> int:
        ledger_ids, sizes = self._counts()
        at = int(ledger_ids.searchsorted(ledger_id))
        if at == len(ledger_ids) or ledger_ids[at] != ledger_id:
            raise KeyError(ledger_id)
        return int(sizes[at])

    def __iter__(self) -> Iterator[int]:
        return (ledger_id for ledger_id, _ in self.items())

    def items(self) -> ItemsView[int, int]:
        return _Items(self)

    def pairs(self) -> Iterator[tuple[int, int]]:
        ledger_ids, sizes = self._counts()
        for at in range(0, len(ledger_ids), _AT_ONCE):
            end = at + _AT_ONCE
            yield from zip(ledger_ids[at:end].tolist(), sizes[at:end].tolist(), strict=True)


class _Items(ItemsView[int, int]):
    """An items view that iterates over the arrays directly, instead of looking up each key."""

    _mapping: LedgerBytes

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return self._mapping.pairs()


def sum_by_ledger(ledger_ids: NDArray[np.int64], sizes: NDArray[np.int64]) -> Counts:
    """Return each of the ascending `ledger_ids` once, with the sum of its sizes."""
    if not len(ledger_ids):
        return ledger_ids, sizes
    starts = np.concatenate(([0], np.flatnonzero(ledger_ids[1:] != ledger_ids[:-1]) + 1))
    return ledger_ids[starts], np.add.reduceat(sizes, starts)
