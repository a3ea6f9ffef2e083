"""The write cache, which holds the entries of one ledger directory that are not yet in entry logs.

One memory region, the arena, holds the entries in arrival order as `size i32 | entry` records, the same bytes
as in the journal and the entry log. The bookie copies a run of records to `view[used:]`, advances `used`, and
indexes each record by the first 16 bytes of its entry (see `formats.index`). If an entry is added again,
readers get the new record, and the old one occupies its space until the flush.

A record that is larger than the whole arena enlarges it until the next flush. The cache is then full, so it
holds at most one such record.

All changes happen on the event loop. A flush reads an arena that no longer changes.

Source: upstream WriteCache.
"""

import mmap
from array import array
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import chain
from struct import Struct
from typing import cast

import numpy as np
from numpy.typing import NDArray

from bkctl.formats.index import ENTRY_KEY_BYTES, entry_ids_of_keys, ledger_key
from bkctl.native import loop
from bkctl.storage.fs import Buffer
from bkctl.storage.index.keys import KEY, Keys

_SIZE = Struct(">i")
_SIZE_BYTES = _SIZE.size
_SORT_KEYS = 16384
_HUGE_PAGE_BYTES = 2 << 20
_BYTES_PER_ENTRY_MIN = 512  # a key takes up to 200 bytes outside the arena, so small entries count as this
_ENTRIES_MAX = 65_536  # regardless of size: with more, single steps of a flush would stall the event loop


class WriteCache:
    """One arena of `capacity` bytes, whose memory the kernel allocates on first use.

    `clear` replaces the following attributes instead of emptying them.

    Attributes:
        index: The position in `view` of each entry key's record.
        last_entry: The highest entry id of each ledger in this cache.
        placements: Flattened (start, end, journal id, offset) tuples. Each means that the records in [start,
            end) are contiguous at that offset of that journal file.
    """

    __slots__ = (
        "_normal_capacity",
        "capacity",
        "entries_max",
        "index",
        "last_entry",
        "placements",
        "used",
        "view",
    )

    def __init__(self, capacity: int) -> None:
        self.view = _new_arena(capacity)
        self.capacity = self._normal_capacity = capacity
        self.entries_max = min(capacity // _BYTES_PER_ENTRY_MIN, _ENTRIES_MAX)
        self.used = 0
        self.index = RecordIndex()
        self.last_entry: dict[int, int] = {}
        self.placements = array("q")

    def has_capacity(self, size_bytes: int) -> bool:
        """Return whether a record of this size can be added, after `enlarge_for`."""
        fits = self.used + size_bytes <= self.capacity or size_bytes > self.capacity == self._normal_capacity
        return fits and len(self.index) < self.entries_max

    def enlarge_for(self, size_bytes: int) -> None:
        """Enlarge the arena if it is smaller than a record that `has_capacity` has admitted."""
        if size_bytes > self.capacity:
            self._resize(self.used + size_bytes)

    def _resize(self, capacity: int) -> None:
        """Copy the records to a new arena. Slices of the old one stay valid."""
        view = _new_arena(capacity)
        view[: self.used] = self.view[: self.used]
        self.view, self.capacity = view, capacity

    @property
    def fill_ratio(self) -> float:
        """The used fraction of the byte limit or the entry limit, whichever is higher."""
        return max(self.used / self.capacity, len(self.index) / self.entries_max)

    @property
    def half_full(self) -> bool:
        """Whether a flush should start, so that it runs while there is still capacity for adds."""
        return 2 * self.used > self.capacity or 2 * len(self.index) > self.entries_max

    def put(self, ledger_id: int, entry_id: int, entry: bytes) -> bool:
        """Add one entry, which must start with these ids. Return False if it does not fit."""
        position = self.used
        end = position + _SIZE_BYTES + len(entry)
        if not self.has_capacity(end - position):
            return False
        self.enlarge_for(end - position)
        _SIZE.pack_into(self.view, position, len(entry))
        self.view[position + _SIZE_BYTES : end] = entry
        self.used = end
        self.index[entry[:ENTRY_KEY_BYTES]] = position
        if entry_id > self.last_entry.get(ledger_id, -1):
            self.last_entry[ledger_id] = entry_id
        return True

    def placed(self, start: int) -> Callable[[int, int], None]:
        """Return the callback through which the journal reports where it wrote the records [start, used)."""
        note, end = self.placements.extend, self.used
        return lambda journal_id, offset: note((start, end, journal_id, offset))

    def entry_at(self, position: int) -> bytes:
        """Return a copy of the entry whose record is at `position`."""
        start = position + _SIZE_BYTES
        return bytes(self.view[start : start + _SIZE.unpack_from(self.view, position)[0]])

    def records(self, positions: Iterable[int], bytes_max: int) -> tuple[list[memoryview], int]:
        """Return the leading records that fit, at least one, and their count. Adjacent ones share a slice."""
        slices: list[memoryview] = []
        view, unpack = self.view, _SIZE.unpack_from
        low = end = count = size_bytes = 0
        for position in positions:
            record_bytes = _SIZE_BYTES + unpack(view, position)[0]
            size_bytes += record_bytes
            if count and size_bytes > bytes_max:
                break
            if position != end:
                slices.append(view[low:end])
                low = position
            end = position + record_bytes
            count += 1
        slices.append(view[low:end])
        return slices, count

    def entry_ids(self, ledger_id: int) -> list[int]:
        """Return the entry ids of a ledger, unordered. Any thread may call this."""
        return self.index.entry_ids(ledger_id) if ledger_id in self.last_entry else []

    def discard_ledger(self, ledger_id: int) -> None:
        """Remove the entries of a ledger. Their space is not reused until `clear`."""
        if self.last_entry.pop(ledger_id, None) is not None:
            self.index.discard_ledger(ledger_id)

    def clear(self) -> None:
        """Empty the cache, and free the memory that a light load has not needed. It must not be in use."""
        needed_bytes = self.used + -self.used % _HUGE_PAGE_BYTES
        if not self.half_full and needed_bytes < self.capacity:
            with suppress(OSError):  # the memory is locked
                cast(mmap.mmap, self.view.obj).madvise(mmap.MADV_DONTNEED, needed_bytes)
        self.used = 0
        self.index = RecordIndex()
        self.last_entry = {}
        self.placements = array("q")
        if self.capacity != self._normal_capacity:
            self._resize(self._normal_capacity)

    def grow(self) -> None:
        """Double the capacity permanently."""
        self._resize(2 * self.capacity)
        self._normal_capacity = self.capacity
        self.entries_max *= 2

    def sorted_records(self) -> tuple[Keys, NDArray[np.int64], NDArray[np.int64]]:
        """Return (keys, positions, sizes) of all records, sorted by ledger id and entry id.

        A size includes the record's own size field.
        """
        keys, positions, sizes = self.index.sorted_records(self.view)
        return np.frombuffer(keys, KEY), np.frombuffer(positions, np.int64), np.frombuffer(sizes, np.int64)


def _new_arena(size_bytes: int) -> memoryview:
    arena = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    # Faulting in memory costs 2.3 ms per MiB with 4 KiB pages, and a tenth of that with huge pages.
    with suppress(AttributeError, OSError):  # macOS, or Linux built without huge pages
        arena.madvise(mmap.MADV_HUGEPAGE)
    return memoryview(arena)


@loop
class RecordIndex(dict[bytes, int]):
    """Maps entry keys to the positions of their records.

    Of a dict's operations, the compiled class has only `get`, `in`, `len` and item assignment.
    """

    def entry_ids(self, ledger_id: int) -> list[int]:
        prefix = ledger_key(ledger_id)
        # list() copies the keys atomically under the GIL, so the event loop cannot add any meanwhile.
        return entry_ids_of_keys(key for key in list(self) if key.startswith(prefix))

    def discard_ledger(self, ledger_id: int) -> None:
        first = ledger_key(ledger_id)
        last = first.ljust(ENTRY_KEY_BYTES, b"\xff")  # comparing is twice as fast as `startswith`
        for key in [key for key in self if first <= key <= last]:
            del self[key]

    def sorted_records(self, arena: memoryview) -> tuple[bytes, Buffer, Buffer]:
        """Implement `WriteCache.sorted_records`, with buffers instead of arrays.

        The keys are merge-sorted in short steps so that the event loop can run in between. A single sort of
        240,000 keys would block it for 100 ms.
        """
        unsorted = list(self)
        runs = [sorted(unsorted[at : at + _SORT_KEYS]) for at in range(0, len(unsorted), _SORT_KEYS)]
        while len(runs) > 1:
            pairs = [runs[at : at + 2] for at in range(0, len(runs), 2)]
            runs = [sorted(chain.from_iterable(pair)) for pair in pairs]
        keys = runs[0] if runs else []
        # A single writer's entries arrive in order, in which case the dict lookups can be skipped.
        found = self.values() if keys == unsorted else map(self.__getitem__, keys)
        positions = np.fromiter(found, np.int64, len(keys))
        stored = np.frombuffer(arena, np.uint8)
        sizes = np.full(len(keys), _SIZE_BYTES, np.int64)
        for at in range(_SIZE_BYTES):  # the size is big-endian and not aligned
            sizes += stored[positions + at].astype(np.int64) << 8 * (_SIZE_BYTES - 1 - at)
        return b"".join(keys), positions.data, sizes.data
