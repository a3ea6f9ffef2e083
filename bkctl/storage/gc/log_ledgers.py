"""Finds the entry logs that a deletion of ledgers may affect, without reading the record of every log.

Keeping the ledgers of all logs in memory would take 400 MB for 10,000 logs of 5,000 ledgers. Ledger ids
ascend with time, however, so those of one log form a few clusters. Each log is therefore summarized by at
most 64 id ranges, and each ledger id is kept once. A log is reported needlessly if a deleted ledger lies in
one of its ranges by chance, but an affected log is never missed.
"""

from collections.abc import Callable, Collection

import numpy as np
from numpy.typing import NDArray

from bkctl.storage.ledger_ids import ascending_ids

_RANGES_MAX = 64  # 1 KiB for each log
_GAP_MIN = 256  # smaller gaps between ids are common, because a bookie stores only a share of all ledgers
_UNMERGED_IDS_MIN = 1 << 16


class LogLedgers:
    """The approximate live ledgers of each log. It is not thread-safe."""

    def __init__(self) -> None:
        self._ranges: dict[int, NDArray[np.int64]] = {}  # by log id: a row of first ids and one of last ids
        self._ids: NDArray[np.int64] = np.empty(0, np.int64)  # of all logs, ascending
        self._unmerged: list[NDArray[np.int64]] = []
        self._unmerged_count = 0

    def put(self, log_id: int, ledger_ids: Collection[int]) -> None:
        """Replace the ledgers of a log."""
        if not ledger_ids:
            self.forget(log_id)
            return
        ids = np.fromiter(ledger_ids, np.int64, len(ledger_ids))
        ids.sort()
        self._ranges[log_id] = _covering_ranges(ids)
        self._unmerged.append(ids)
        self._unmerged_count += len(ids)
        if self._unmerged_count > max(len(self._ids), _UNMERGED_IDS_MIN):
            self._merge()

    def forget(self, log_id: int) -> None:
        self._ranges.pop(log_id, None)

    def take_affected(self, is_stored: Callable[[int], bool]) -> list[int]:
        """Return the logs that may contain a ledger that is no longer stored, and forget those ledgers."""
        self._merge()
        stored = np.fromiter((is_stored(i) for i in map(int, self._ids)), np.bool_, len(self._ids))
        deleted, self._ids = self._ids[~stored], self._ids[stored]
        return self.logs_with(deleted)

    def logs_with(self, ledger_ids: NDArray[np.int64]) -> list[int]:
        """Return the logs that may contain one of these ascending ledger ids."""
        return [
            log_id
            for log_id, (first, last) in self._ranges.items()
            if (ledger_ids.searchsorted(first) < ledger_ids.searchsorted(last, "right")).any()
        ]

    def _merge(self) -> None:
        if self._unmerged:
            self._ids = ascending_ids(self._ids, *self._unmerged)
            self._unmerged, self._unmerged_count = [], 0


def _covering_ranges(ids: NDArray[np.int64]) -> NDArray[np.int64]:
    """Split ascending ids at their largest gaps. Return the first and the last ids of the parts."""
    gaps = np.diff(ids)
    ends = np.flatnonzero(gaps >= _GAP_MIN)
    if len(ends) >= _RANGES_MAX:
        ends = np.sort(ends[gaps[ends].argsort()[1 - _RANGES_MAX :]])
    return np.array([ids[np.append(0, ends + 1)], ids[np.append(ends, -1)]])
