"""Looks up the records of a closed log in the index, with one lookup for all records of a deleted ledger."""

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats.index import entry_key_range
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.gc.records import BATCH_BYTES, Records
from bkctl.storage.index.keys import NOT_INDEXED

_PROBED_ENTRIES_MIN = 8  # per batch; fewer are cheaper to look up together with other ledgers
_LOOKUPS_AHEAD = 2  # one runs while the other is in transit
_AHEAD_ENTRIES_MIN = 512  # per batch; for fewer, the switches between threads cost more than the lookup

Lookup = tuple[Records, Callable[[], NDArray[np.int64]]]


def find_superseded(storage: DirectoryStorage, log_id: int, records: Records) -> dict[int, int]:
    """Return each ledger's bytes among the records that a readable index locates elsewhere."""
    try:
        locations = SourceLocator(storage).locate(records)
    except OSError, CorruptDataError:  # which is no fault of the log
        return {}
    return records.select((locations != NOT_INDEXED) & ~records.are_at(log_id, locations)).ledger_bytes()


class SourceLocator:
    """Remembers the ledgers that have no location at all. They cannot get one in a closed log later."""

    def __init__(self, storage: DirectoryStorage) -> None:
        self._storage = storage
        self._is_absent: dict[int, bool] = {}

    def look_ahead(self, batches: Iterator[Records], step_bytes: Callable[[], int]) -> Iterator[Lookup]:
        """Yield each batch with a call for its result of `locate`. Raises only the errors of `batches`.

        If adds and the size of a step allow it, the index process works on the next batches meanwhile.
        """
        pending, io = deque[Lookup](), self._storage.io
        for records in batches:
            locate = partial(self.locate, records)
            fits = step_bytes() > _LOOKUPS_AHEAD * BATCH_BYTES
            is_ahead = fits and io.may_hurry() and len(records) >= _AHEAD_ENTRIES_MIN
            pending.append((records, self._storage.read_pool.submit(locate).result if is_ahead else locate))
            while len(pending) > (_LOOKUPS_AHEAD if is_ahead else 0):
                yield pending.popleft()
        yield from pending

    def locate(self, records: Records) -> NDArray[np.int64]:
        """Return the location of each record, or NOT_INDEXED. Raises OSError, CorruptDataError."""
        ledger_ids, numbers, counts = np.unique(records.ledger_ids, return_inverse=True, return_counts=True)
        is_wanted = counts < _PROBED_ENTRIES_MIN
        is_wanted[~is_wanted] = [self._may_be_indexed(each) for each in ledger_ids[~is_wanted].tolist()]
        chosen, locations = is_wanted[numbers], np.full(len(records), NOT_INDEXED)
        locations[chosen] = self._storage.loader.locate(records.ledger_ids[chosen], records.entry_ids[chosen])
        return locations

    def _may_be_indexed(self, ledger_id: int) -> bool:
        if self._storage.is_stored(ledger_id):
            return True
        if ledger_id not in self._is_absent:  # a stale ledgers index may lack a ledger that has locations
            first, end = entry_key_range(ledger_id)
            self._is_absent[ledger_id] = not self._storage.loader.packed_locations(first, end, 1)
        return not self._is_absent[ledger_id]
