"""Loads whole pieces of a ledger into the page cache, so that each costs a slow disk one seek.

A *piece* is a range of an entry log with consecutive entries of one ledger. Without a prefetch, each request
for a part of it would need a seek, and the kernel's read-ahead would continue into other ledgers. A prefetch
is only advice, so a location that has become stale wastes a read, but cannot affect a response.
"""

import threading
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise

import numpy as np

from bkctl.errors import CorruptDataError
from bkctl.formats.index import ID_MAX, entry_key
from bkctl.storage.block_prefetch import HDD_SEEK_BYTES, BlockPrefetcher, bytes_read
from bkctl.storage.device.model import DeviceModel
from bkctl.storage.entry_log import EntryLogReader
from bkctl.storage.index import LocationsIndex
from bkctl.storage.index.keys import RECORD

AHEAD_BYTES_MAX = HDD_SEEK_BYTES

# A scan of small entries covers more of them, because each scan makes the disk seek away from their piece.
_SCANNED_COUNT_MIN, _SCANNED_COUNT_MAX = 1024, 8192
_SCANNED_BYTES = 2 * AHEAD_BYTES_MAX
_CURSORS_MAX = 256
_KEPT_COUNT_MAX = _CURSORS_MAX * _SCANNED_COUNT_MIN  # in all cursors, with up to 24 bytes for each entry
_GAP_BYTES_MAX = 16 << 10  # within a piece
_SKIPPED_IDS_MAX = 16  # by a sequential reader of a striped ledger


class _Cursor:
    """The next entries of one ledger's reader, of which the first `advised` need no further prefetch."""

    __slots__ = ("advised", "entry_ids", "is_complete", "last_id", "locations", "piece_ends", "record_bytes")

    def __init__(self) -> None:
        self.last_id: int | None = None  # of the previous read
        self.forget_scan()

    def forget_scan(self) -> None:
        # These are memoryviews, because NumPy would release the GIL for each search.
        self.entry_ids: Sequence[int] = ()
        self.locations: Sequence[int] = ()
        self.piece_ends: Sequence[int] = ()
        self.is_complete = False  # whether the index had no further entries
        self.advised = self.record_bytes = 0

    def covers(self, first_id: int, count: int) -> bool:
        entry_ids = self.entry_ids
        if not (entry_ids and entry_ids[0] <= first_id <= entry_ids[-1]):
            return False
        return self.is_complete or bisect_left(entry_ids, first_id) + count <= len(entry_ids)

    def advance(self, first_id: int, count: int, bytes_max: int, ahead_bytes: int) -> list[tuple[int, int]]:
        """Return the new (location, size) ranges for these entries, and for the rest of their last piece."""
        locations, piece_ends = self.locations, self.piece_ends
        first = bisect_left(self.entry_ids, first_id)
        last = min(first + count, first + bytes_max // self.record_bytes + 1, len(locations)) - 1
        self.last_id = self.entry_ids[last]
        start = max(first, self.advised)
        piece = bisect_right(piece_ends, last)
        piece_end = piece_ends[piece]
        # The next part of a long piece is loaded before the reader arrives there.
        if start >= piece_end or (start > last and locations[start] - locations[last] > ahead_bytes // 2):
            return []
        base = max(start, last)
        end = bisect_right(locations, locations[base] + ahead_bytes, base, piece_end)
        self.advised = end
        bounds = [start, *piece_ends[bisect_right(piece_ends, start) : piece], end]
        return [
            (locations[low], locations[high - 1] - locations[low] + self.record_bytes)
            for low, high in pairwise(bounds)
        ]


class Prefetcher:
    """Follows the sequential readers of one directory. Thread-safe.

    Such a reader may find `ahead_count` entries in the read cache between two fetches. 0 disables prefetches.
    """

    def __init__(
        self, locations: LocationsIndex, reader: EntryLogReader, ahead_count: int, model: DeviceModel
    ) -> None:
        self._locations = locations
        self._reader = reader
        self._blocks = BlockPrefetcher(reader, model)
        self._ahead_count = ahead_count
        self._model = model
        self._cursors: OrderedDict[int, _Cursor] = OrderedDict()  # a thread removes the one that it uses
        self._lock = threading.Lock()

    def prefetch(
        self,
        ledger_id: int,
        first_id: int,
        count: int,
        bytes_max: int,
        ahead_bytes: int,
        *,
        repairs: bool = False,
    ) -> bool:
        """Start to load `count` entries within `bytes_max`, and return whether that needed the disk. Blocks.

        If they begin the ledger or continue its previous read, up to `ahead_bytes` of their piece follow.
        For a reader that `repairs`, so may the neighbouring pieces; see `block_prefetch`.
        """
        if not self._ahead_count:
            return False
        with self._lock:
            cursor = self._cursors.pop(ledger_id, None) or _Cursor()
        before = bytes_read()
        with suppress(OSError, CorruptDataError):  # the read itself reports the error
            ahead = self._follow(cursor, first_id, count, min(ahead_bytes, AHEAD_BYTES_MAX), repairs=repairs)
            if ahead is not None and (
                cursor.covers(first_id, count) or self._scan(cursor, ledger_id, first_id, ahead > 0)
            ):
                for piece in cursor.advance(first_id, count, bytes_max, ahead):
                    (self._blocks if repairs else self._reader).prefetch(*piece)
        with self._lock:
            self._cursors[ledger_id] = cursor
            if len(self._cursors) > _CURSORS_MAX:
                self._cursors.popitem(last=False)
        return bytes_read() > before

    def _follow(
        self, cursor: _Cursor, first_id: int, count: int, ahead_bytes: int, *, repairs: bool
    ) -> int | None:
        """Note a read, and return how much to load beyond its entries, or None if it needs no prefetch."""
        last_id, cursor.last_id = cursor.last_id, first_id + count - 1
        # A fetch may have taken only some of the previous entries.
        if last_id is not None and -count < first_id - last_id <= self._ahead_count + _SKIPPED_IDS_MAX:
            return ahead_bytes
        cursor.advised = 0
        if count == 1:
            return None
        if first_id < _SKIPPED_IDS_MAX:
            return ahead_bytes
        # A reader that jumps needs an index scan for almost every read, which costs more than it saves on
        # a fast device. That is common, because a client sends consecutive batches to different replicas.
        return None if self._model.is_fast and not repairs else 0

    def _scan(self, cursor: _Cursor, ledger_id: int, first_id: int, is_sequential: bool) -> bool:
        """Find the pieces from `first_id` on, and return whether there are any."""
        keys = entry_key(ledger_id, first_id), entry_key(ledger_id, ID_MAX)
        count = _SCANNED_BYTES // cursor.record_bytes if is_sequential and cursor.record_bytes else 0
        count = min(max(count, _SCANNED_COUNT_MIN), _SCANNED_COUNT_MAX)
        self._limit_kept_entries()
        packed = self._locations.packed_records(*keys, count)
        if not packed or len(packed) % RECORD.itemsize:
            return False
        records = np.frombuffer(packed, RECORD)
        entry_ids, locations = records["entry_id"].astype(np.int64), records["location"].astype(np.int64)
        steps = np.diff(locations)
        small = steps[(steps > 0) & (steps <= _GAP_BYTES_MAX)]
        # The index has no sizes, so only the log can distinguish large entries from scattered ones.
        if 2 * len(small) > len(steps):
            record_bytes = int(small.max())
        else:
            record_bytes = self._reader.record_bytes(int(locations[0]), ledger_id, int(entry_ids[0]))
        record_bytes = min(record_bytes, AHEAD_BYTES_MAX)
        is_end = (steps <= 0) | (steps > record_bytes * 3 // 2 + _GAP_BYTES_MAX)
        cursor.piece_ends = (np.flatnonzero(np.append(is_end, True)) + 1).data
        cursor.entry_ids, cursor.locations, cursor.record_bytes = entry_ids.data, locations.data, record_bytes
        cursor.is_complete, cursor.advised = len(records) < count, 0
        return True

    def _limit_kept_entries(self) -> None:
        """Forget the scans of the least recent readers if those of all readers need too much memory."""
        kept_count = 0
        with self._lock:
            for cursor in reversed(self._cursors.values()):
                kept_count += len(cursor.entry_ids)
                if kept_count > _KEPT_COUNT_MAX:
                    cursor.forget_scan()
