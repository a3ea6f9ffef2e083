"""Keeps the entry logs that hold records for which the index cannot account.

A record is *unindexed* if the index leads to no intact replica of its entry. Usually its ledger was deleted,
but an index that is empty, stale or from another directory gives the same result. Such a record is therefore
discarded only after its ledger has been *cleared*, which `server.gc.clearance` decides.

Source: none. Upstream trusts the index.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache

import numpy as np
from numpy.typing import NDArray

from bkctl.formats import entry_log as fmt
from bkctl.formats.entry_log import ScannedEntry
from bkctl.formats.record_scan import ENTRY_ID_MAX, HAS_CRC, has_crc
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.gc.hidden_records import HiddenRecordSearch
from bkctl.storage.gc.log_usage import trusted_ledgers_map
from bkctl.storage.gc.records import Records
from bkctl.storage.gc.source_check import Search, detect_digest
from bkctl.storage.index.keys import NOT_INDEXED
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.scrub.log_scan import LogScan

_WINDOW_BYTES = 256 << 10


class UnindexedRecords:
    """Finds the unindexed records of one directory, on the GC thread.

    `kept` maps each log that was kept because of such records to their ledgers. Methods that read raise
    OSError or CorruptDataError.
    """

    def __init__(self, storage: DirectoryStorage, fs: Fs, is_cleared: Callable[[int], bool]) -> None:
        self._storage = storage
        self._fs = fs
        self._is_cleared = is_cleared
        self.kept: dict[int, NDArray[np.int64]] = {}
        self.warning = ""  # why logs were still kept at the end of the last collection

    def keep_for(self, log_id: int, ledger_ids: Iterable[int]) -> bool:
        """Keep the log, and return True, unless all of these ledgers are cleared."""
        uncleared = np.fromiter((i for i in ledger_ids if not self._is_cleared(i)), np.int64)
        if uncleared.size:
            self.kept[log_id] = uncleared
        else:
            self.kept.pop(log_id, None)
        return log_id in self.kept

    def is_kept(self, log_id: int) -> bool:
        """Return whether a log still waits for the ledgers for which it was kept."""
        return self.keep_for(log_id, map(int, self.kept.get(log_id, ())))

    def ledger_ids(self) -> NDArray[np.int64]:
        """Return the ledgers for which logs are kept, ascending."""
        return ascending_ids(np.empty(0, np.int64), *(self.kept[i] for i in [*self.kept] if self.is_kept(i)))

    def ledgers_among(self, log_id: int, records: Records, locations: NDArray[np.int64]) -> set[int]:
        """Return the uncleared ledgers with an unindexed record. `locations` are those in the index."""
        is_missing = locations == NOT_INDEXED
        found = set(ascending_ids(records.ledger_ids[is_missing]).tolist())
        superseded = list(records.select(~is_missing & ~records.are_at(log_id, locations)))
        if superseded:  # a stale index may point into a log that was compacted or repaired since
            wanted = [(each.ledger_id, each.entry_id) for each in superseded]
            indexed = self._storage.loader.load_entries(wanted)
            for record, entry in zip(superseded, indexed, strict=True):
                if not isinstance(entry, bytes) or not _replaces(entry, record.entry):
                    found.add(record.ledger_id)
        return {ledger_id for ledger_id in found if not self._is_cleared(ledger_id)}

    def ledgers_in_corrupt_log(self, log_id: int) -> Search[set[int]]:
        """Return the ledgers with an unindexed record that may be intact."""
        storage, mapped = self._storage, None
        path = storage.directory / fmt.file_name(log_id)
        with suppress(OSError):
            mapped = trusted_ledgers_map(self._fs, path)
        found = {ledger_id for ledger_id in mapped or () if not storage.is_stored(ledger_id)}

        @cache
        def may_lack_crc(ledger_id: int) -> bool:
            return (mapped is None or ledger_id in mapped) and not detect_digest(storage, ledger_id)

        def unindexed(entries: Sequence[ScannedEntry]) -> set[int]:
            records = Records.of_entries(entries)
            locations = storage.loader.locate(records.ledger_ids, records.entry_ids)
            return self.ledgers_among(log_id, records, locations)

        scan, hidden = LogScan(storage, self._fs, log_id), HiddenRecordSearch(storage, self._fs, path, mapped)
        while (window := scan.read(_WINDOW_BYTES)) is not None:
            rows = window.rows[["ledger_id", "entry_id", "offset", "size", "flags"]].tolist()
            records = [
                ScannedEntry(ledger_id, entry_id, window.position + at, bytes(window.data[at : at + size]))
                for ledger_id, entry_id, at, size, flags in rows
                if flags & HAS_CRC or (entry_id <= ENTRY_ID_MAX and may_lack_crc(ledger_id))
            ]
            found |= unindexed(records)
            yield
            for record in hidden.candidates(window):
                if has_crc(record.entry) or may_lack_crc(record.ledger_id):
                    found |= unindexed([record])
                yield
        return found.union(hidden.unread)


def _replaces(indexed: bytes, record: bytes) -> bool:
    """Return whether the indexed entry makes another record with its ids redundant."""
    if has_crc(record):
        return has_crc(indexed)
    return len(record) <= len(indexed)  # a corrupt size field makes a record include the following ones
