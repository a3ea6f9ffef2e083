"""Remembers the pieces of the entry logs that were written or punched last, so that holes need no read."""

import threading
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from bkctl.formats import entry_log as fmt
from bkctl.storage.gc.pieces import PIECE, Pieces, pieces_of
from bkctl.storage.index.keys import Keys

TABLES_BYTES_MAX = 4 << 20  # the pieces of about 30 GiB of logs, or more if few ledgers are active
_TABLE_BYTES = 256  # besides its pieces


class _Table(NamedTuple):
    rows: bytearray
    is_of_flushes: bool  # which know neither the log's duplicates, nor whether its ledgers map is intact


class PieceTables:
    """The pieces of the logs of one directory. Thread-safe.

    A table starts with its log. After a failed flush, it may lack the last records, which then get no hole.
    """

    def __init__(self, bytes_max: int) -> None:
        self._tables: dict[int, _Table] = {}  # by log id, the least recently changed first
        self._free_bytes = bytes_max
        self._lock = threading.RLock()

    def add_copies(self, keys: Keys, locations: NDArray[np.int64], sizes: NDArray[np.int64]) -> None:
        """Add the records that a flush has appended to entry logs, in their order."""
        owners, first = keys.view(">i8")[::2], 0
        for end in [*np.flatnonzero(np.diff(locations >> 32)) + 1, len(keys)] if len(keys) else ():
            log_id, position = fmt.unpack_location(int(locations[first]))
            ends = position - fmt.SIZE_BYTES + sizes[first:end].cumsum()
            with self._lock:
                self._extend(log_id, ends - sizes[first:end], ends, owners[first:end])
            first = end

    def _extend(
        self, log_id: int, starts: NDArray[np.int64], ends: NDArray[np.int64], owners: NDArray[np.int64]
    ) -> None:
        if starts[0] == fmt.FIRST_POSITION:
            self.drop(log_id)
        elif log_id not in self._tables:
            return
        rows = self.drop(log_id)
        last = np.frombuffer(rows[-PIECE.itemsize :], PIECE)  # the first records may continue it
        rows[-PIECE.itemsize :] = pieces_of(
            np.append(last["start"], starts), np.append(last["end"], ends), np.append(last["owner"], owners)
        ).tobytes()
        self._put(log_id, _Table(rows, is_of_flushes=True))

    def knows(self, log_id: int, *, trusts_flushes: bool) -> bool:
        """Return whether `get` has the pieces of a closed log."""
        table = self._tables.get(log_id)
        return table is not None and (trusts_flushes or not table.is_of_flushes)

    def get(self, log_id: int, *, trusts_flushes: bool) -> Pieces | None:
        """Return a copy of the pieces of a closed log. `drop` must precede any change of that log."""
        with self._lock:
            if not self.knows(log_id, trusts_flushes=trusts_flushes):
                return None
            return np.frombuffer(self._tables[log_id].rows.copy(), PIECE)

    def keep(self, log_id: int, pieces: Pieces) -> None:
        """Remember the pieces that a log has after an attempt to punch it."""
        with self._lock:
            self.drop(log_id)
            self._put(log_id, _Table(bytearray(pieces.tobytes()), is_of_flushes=False))

    def drop(self, log_id: int) -> bytearray:
        """Forget the pieces of a log, and return their rows."""
        with self._lock:
            if (table := self._tables.pop(log_id, None)) is None:
                return bytearray()
            self._free_bytes += _TABLE_BYTES + len(table.rows)
            return table.rows

    def _put(self, log_id: int, table: _Table) -> None:
        self._tables[log_id] = table
        self._free_bytes -= _TABLE_BYTES + len(table.rows)
        while self._free_bytes < 0:
            self.drop(next(iter(self._tables)))
