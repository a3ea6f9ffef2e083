"""Estimates the *superseded* records of each entry log, whose entries the index locates elsewhere.

A ledgers map still counts them for their ledger. They are noticed where they arise:

| Cause | Noticed by |
|---|---|
| An entry is stored again, by a repair or a journal replay | The flush that replaces its location |
| A crash has kept a record from reaching the index | The scan of the log that the crash has left unsealed |
| A compaction was interrupted | That compaction, and its recovery |
| A ledger was deleted, and returns before its log has ended | The flush of the deletion |

Invariant: the estimate only selects logs for a compaction, which checks every record. It leaves each stored
ledger one live byte, so it never makes a log look dead. Its file therefore needs no sync, and may be lost.

Source: none. Upstream counts these records as live.
"""

import threading
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from operator import itemgetter
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats import superseded as fmt
from bkctl.storage.entry_log import SIZE_BYTES_MAX
from bkctl.storage.fs import Fs, read_file, write_file
from bkctl.storage.ledger_bytes import sum_by_ledger


class SupersededBytes:
    """The estimate for one directory. Thread-safe. Its methods may block, and ignore errors of the disk."""

    def __init__(self, fs: Fs, current: Path) -> None:
        self._fs = fs
        self._path = current / fmt.NAME
        self._lock = threading.RLock()
        self._logs: dict[int, dict[int, int]] = {}  # the bytes by log and ledger
        self._row_count = self._unsaved_bytes = 0
        self._changed: set[int] = set()
        with suppress(OSError, CorruptDataError):
            if fs.exists(self._path):
                self._replace_rows(fmt.decode(read_file(fs, self._path, fmt.SIZE_BYTES_MAX)))

    def among(self, log_id: int, ledger_bytes: Mapping[int, int]) -> int:
        """Return the superseded part of these ledgers' bytes in a log."""
        return sum(size_bytes for _, size_bytes in self._parts(log_id, ledger_bytes))

    def deduct(self, log_id: int, ledger_bytes: dict[int, int]) -> dict[int, int]:
        """Return the live part of each of these ledgers' bytes in a log."""
        return ledger_bytes | {i: ledger_bytes[i] - size for i, size in self._parts(log_id, ledger_bytes)}

    def _parts(self, log_id: int, ledger_bytes: Mapping[int, int]) -> Iterator[tuple[int, int]]:
        with self._lock:
            sizes = self._logs.get(log_id, {}).copy()
        for ledger_id, size_bytes in (ledger_bytes if fmt.ALL_LEDGERS in sizes else sizes).items():
            if ledger_id in ledger_bytes:
                yield ledger_id, max(0, min(size_bytes, ledger_bytes[ledger_id] - 1))

    def ledgers_of(self, log_id: int) -> list[int]:
        """Return the ledgers that have an estimate of their own in a log."""
        with self._lock:
            return [each for each in self._logs.get(log_id, ()) if each != fmt.ALL_LEDGERS]

    def take_changed(self) -> set[int]:
        """Return the logs whose estimate has changed since the last call."""
        with self._lock:
            changed, self._changed = self._changed, set()
        return changed

    def add(
        self, log_ids: NDArray[np.int64], ledger_ids: NDArray[np.int64], sizes: NDArray[np.int64]
    ) -> None:
        """Count records that have just been superseded. `ledger_ids` must be ascending."""
        for log_id in set(log_ids.tolist()):
            here = log_ids == log_id
            sums = np.column_stack(sum_by_ledger(ledger_ids[here], sizes[here])).tolist()
            with self._lock:
                known = self._logs.get(log_id, {})
                self.raise_to(log_id, {ledger_id: known.get(ledger_id, 0) + size for ledger_id, size in sums})

    def raise_to(self, log_id: int, ledger_bytes: Mapping[int, int]) -> None:
        """Record that at least these bytes of each ledger are superseded."""
        with self._lock:
            for ledger_id, size_bytes in ledger_bytes.items():
                sizes = self._logs.setdefault(log_id, {})
                if (added_bytes := size_bytes - sizes.get(ledger_id, 0)) > 0:
                    self._row_count += ledger_id not in sizes
                    self._unsaved_bytes += added_bytes
                    sizes[ledger_id] = size_bytes
                    self._changed.add(log_id)
                if self._row_count > fmt.ROWS_MAX:  # the largest ones remain
                    self._replace_rows(sorted(self._rows(), key=itemgetter(2))[fmt.ROWS_MAX // 4 :])

    def add_whole(self, log_ids: Collection[int]) -> None:
        """Count all records of these logs, and save that."""
        for log_id in log_ids:
            self.raise_to(log_id, {fmt.ALL_LEDGERS: SIZE_BYTES_MAX})
        self.save()

    def forget(self, log_id: int, ledger_ids: Collection[int] | None = None) -> None:
        """Drop the estimate of a log, or of some of its ledgers."""
        with self._lock:
            sizes = self._logs.pop(log_id, {})
            for ledger_id in [*sizes] if ledger_ids is None else sizes.keys() & ledger_ids:
                self._unsaved_bytes += sizes.pop(ledger_id)
                self._row_count -= 1
                self._changed.add(log_id)
            if sizes:
                self._logs[log_id] = sizes

    def save(self) -> None:
        """Store the estimate, unless it has changed by fewer bytes than its file has."""
        with self._lock, suppress(OSError):
            if self._unsaved_bytes <= self._row_count * fmt.ROW.size:
                return
            if self._row_count:
                write_file(self._fs, self._path, fmt.encode(self._rows()), sync=False)
            elif self._fs.exists(self._path):
                self._fs.unlink(self._path)
            self._unsaved_bytes = 0

    def _rows(self) -> list[fmt.Row]:
        return [(log_id, *item) for log_id, sizes in self._logs.items() for item in sizes.items()]

    def _replace_rows(self, rows: list[fmt.Row]) -> None:
        self._logs, self._row_count = {}, len(rows)
        for log_id, ledger_id, size_bytes in rows:
            self._logs.setdefault(log_id, {})[ledger_id] = size_bytes
            self._changed.add(log_id)
