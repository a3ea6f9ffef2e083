"""Looks up the records of a closed log in the index, with one lookup for all records of a deleted ledger."""

import numpy as np
from numpy.typing import NDArray

from bkctl.formats.index import entry_key_range
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.gc.records import Records
from bkctl.storage.index.keys import NOT_INDEXED

_PROBED_ENTRIES_MIN = 8  # per batch; fewer are cheaper to look up together with other ledgers


class SourceLocator:
    """Remembers the ledgers that have no location at all. They cannot get one in a closed log later."""

    def __init__(self, storage: DirectoryStorage) -> None:
        self._storage = storage
        self._is_absent: dict[int, bool] = {}

    def locate(self, records: Records) -> NDArray[np.int64]:
        """Return the location of each record, or NOT_INDEXED. Raises OSError, CorruptDataError."""
        ledger_ids, numbers, counts = np.unique(records.ledger_ids, return_inverse=True, return_counts=True)
        is_wanted = counts < _PROBED_ENTRIES_MIN
        is_wanted[~is_wanted] = [self._may_be_indexed(each) for each in ledger_ids[~is_wanted].tolist()]
        chosen, locations = is_wanted[numbers], np.full(len(records), NOT_INDEXED)
        locations[chosen] = self._storage.locate(records.ledger_ids[chosen], records.entry_ids[chosen])
        return locations

    def _may_be_indexed(self, ledger_id: int) -> bool:
        if self._storage.is_stored(ledger_id):
            return True
        if ledger_id not in self._is_absent:  # a stale ledgers index may lack a ledger that has locations
            self._is_absent[ledger_id] = not self._storage.packed_locations(*entry_key_range(ledger_id), 1)
        return not self._is_absent[ledger_id]
