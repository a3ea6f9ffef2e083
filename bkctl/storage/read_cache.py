"""The read cache, which holds entries that were read from disk or read ahead, and locations of entries.

The compiled class keeps the entries in a ring, and locations in a table of a 32nd of that size. The Python
class caches no locations, and keeps two generations of entries: when the young one reaches half the size
limit, it replaces the old one. Like upstream, both evict the oldest entries first. The compiled fetch
admits a requested entry only if it has fetched it before, so that a single pass needs no memory. While
random reads are being repeated, it also fills the unused part of the normal size with first fetches.

Only the compiled class grows. When its ring is full, it adds a quarter of its normal size instead of
evicting, provided that repeated random reads outweigh the other recent fetches. It never shrinks.

Nothing in the cache is stale, because:

1. The storage thread calls `discard` after every change of the index, before it releases the write cache,
   ends a pending deletion or deletes a log.
2. A reader notes the `epoch` before it looks up a location, and adds nothing if that has changed since.
3. Readers check the write caches first, and bypass this cache for a ledger with a pending deletion.

Source: upstream ReadCache.
"""

import threading
from collections.abc import Collection, Mapping

import numpy as np
from numpy.typing import NDArray

from bkctl.formats.index import ENTRY_KEY_BYTES, LEDGER_KEY_BYTES, ledger_key
from bkctl.native import loop
from bkctl.storage.index.keys import KEY

# The cache holds at most one entry per this many bytes. Each entry has 140 bytes of overhead, and resizing,
# dropping or searching a dict of 250,000 entries blocks the event loop for 10 ms.
_ENTRY_BYTES_MIN = 512
_COUNT_MIN = 1024


@loop
class ReadCache:
    """Maps entry keys to entries, bounded in both bytes and count. Thread-safe.

    Args:
        normal_bytes: The capacity at the start.
        _bytes_max: The capacity to which the compiled class may grow, if that is higher.
    """

    def __init__(self, normal_bytes: int, _bytes_max: int = 0, /) -> None:
        self._generation_bytes_max = normal_bytes // 2
        self._generation_count_max = max(self._generation_bytes_max // _ENTRY_BYTES_MIN, _COUNT_MIN)
        self._young: dict[bytes, bytes] = {}
        self._old: dict[bytes, bytes] = {}
        self._young_bytes = 0
        self._old_bytes = 0
        self._lock = threading.Lock()  # for writers only; readers check one dict and then the other
        self.hits = 0  # of `get`
        self.read_ahead = 0  # entries, counted by the compiled `fetch_reads`
        # Counts discards. An entry whose location was looked up before a discard must not be added after it.
        self.epoch = 0

    def get(self, key: bytes) -> bytes | None:
        entry = self._young.get(key)
        if entry is None:
            entry = self._old.get(key)
        if entry is not None:
            self.hits += 1
        return entry

    @property
    def capacity_bytes(self) -> int:
        return 2 * self._generation_bytes_max

    @property
    def used_bytes(self) -> int:
        """An upper bound, because discarded entries count until their generation is dropped."""
        return self._young_bytes + self._old_bytes

    def add(self, entries: list[bytes], epoch: int) -> None:
        """Add `entries`, unless there has been a discard since `epoch` or they exceed half the size limit.

        An entry that is already cached with the same bytes is skipped.
        """
        keyed = ((entry[:ENTRY_KEY_BYTES], entry) for entry in entries)
        new = {key: entry for key, entry in keyed if (self._young.get(key) or self._old.get(key)) != entry}
        size_bytes = sum(map(len, new.values()))
        with self._lock:
            self._add(new, size_bytes, epoch)

    def _add(self, entries: Mapping[bytes, bytes], size_bytes: int, epoch: int) -> None:
        if epoch != self.epoch or size_bytes > self._generation_bytes_max:
            return
        many = len(self._young) >= self._generation_count_max
        if many or self._young_bytes + size_bytes > self._generation_bytes_max:
            self._old, self._old_bytes = self._young, self._young_bytes
            self._young, self._young_bytes = {}, 0
        self._young.update(entries)
        self._young_bytes += size_bytes

    def add_locations(self, keys: bytes, locations: NDArray[np.int64]) -> None:
        """Offer locations that the storage thread has just written to the index, after their `discard`."""

    def consecutive_locations(self, ledger_id: int, first_entry_id: int, count_max: int) -> list[int]:
        """Return the locations of the entries from `first_entry_id` up to the first that is not cached."""
        return []

    def discard(self, keys: bytes, ledger_ids: Collection[int]) -> None:
        """Evict the entries and locations of concatenated keys and of ledgers, whose index has changed."""
        listed = np.frombuffer(keys, KEY).tolist()
        prefixes = {ledger_key(ledger_id) for ledger_id in ledger_ids}
        with self._lock:
            self.epoch += 1
            for generation in (self._young, self._old):
                stale = generation.keys() & listed
                if prefixes:
                    stale.update(key for key in generation if key[:LEDGER_KEY_BYTES] in prefixes)
                for key in stale:
                    del generation[key]
