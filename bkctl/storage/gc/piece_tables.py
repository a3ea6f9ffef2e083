"""Remembers the pieces of the entry logs that were written or punched last, so that holes need no read."""

import threading

import numpy as np
from numpy.typing import NDArray

from bkctl.formats import entry_log as fmt
from bkctl.storage.gc.pieces import PIECE, Pieces, pieces_of
from bkctl.storage.index.keys import Keys

_BYTES_MAX = 4 << 20  # the pieces of about 30 GiB of logs, or more if few ledgers are active
_TABLE_BYTES = 256  # besides its pieces


class PieceTables:
    """The pieces of the logs of one directory. Thread-safe.

    A table starts with its log. After a failed flush, it may lack the last records, which then get no hole.
    """

    def __init__(self) -> None:
        self._tables: dict[int, bytearray] = {}  # by log id, the least recently used first
        self._size_bytes = 0
        self._lock = threading.Lock()

    def __contains__(self, log_id: int) -> bool:
        return log_id in self._tables

    def add_copies(self, keys: Keys, locations: NDArray[np.int64], sizes: NDArray[np.int64]) -> None:
        """Add the records that a flush has appended to entry logs, in their order."""
        owners, first = keys.view(">i8")[::2], 0
        for end in [*np.flatnonzero(np.diff(locations >> 32)) + 1, len(keys)] if len(keys) else ():
            log_id, position = fmt.unpack_location(int(locations[first]))
            ends = position - fmt.SIZE_BYTES + sizes[first:end].cumsum()
            pieces = pieces_of(ends - sizes[first:end], ends, owners[first:end])
            with self._lock:
                table = self._pop(log_id)
                if position == fmt.FIRST_POSITION + fmt.SIZE_BYTES:
                    table = bytearray()
                if table is not None:
                    table += pieces.tobytes()
                    self._put(log_id, table)
            first = end

    def take(self, log_id: int) -> Pieces | None:
        """Remove and return the pieces of a closed log, if they are known."""
        with self._lock:
            table = self._pop(log_id)
        return None if table is None else np.frombuffer(table, PIECE)

    def keep(self, log_id: int, pieces: Pieces) -> None:
        """Remember the pieces of a log after `take`, or after a scan."""
        with self._lock:
            self._put(log_id, bytearray(pieces.tobytes()))

    def _pop(self, log_id: int) -> bytearray | None:
        if (table := self._tables.pop(log_id, None)) is not None:
            self._size_bytes -= _TABLE_BYTES + len(table)
        return table

    def _put(self, log_id: int, table: bytearray) -> None:
        self._tables[log_id] = table
        self._size_bytes += _TABLE_BYTES + len(table)
        while self._size_bytes > _BYTES_MAX:
            self._pop(next(iter(self._tables)))
