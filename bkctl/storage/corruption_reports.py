"""Carries reports of corruption between the reads and compactions of one directory and its scrubber.

A client that receives a corrupt entry tries another bookie without reporting it, so the bookie checks the CRC
of what it reads from entry logs. It still returns the bytes unchanged, because only the ledger's metadata can
tell a corrupt entry from one with another digest type. A report is therefore only a suspicion.
"""

from collections.abc import Callable, Collection, Iterable

import numpy as np

from bkctl.formats.index import ENTRY_KEY_BYTES, LEDGER_KEY_BYTES, entry_key, ledger_key
from bkctl.formats.record_scan import HAS_CRC, ROW, scan_records, without_crc
from bkctl.storage.index import LOCATIONS_NAME
from bkctl.storage.index.corruption import is_corruption, rebuild_advice

_SUSPECTS_MAX = 1024  # further reports are dropped; the scrubber reads the whole log of a corrupt entry
_LEDGERS_MAX = 100_000


class CorruptionReports:
    """What is suspected or known to be corrupt in one ledger directory. Any thread may use it.

    Attributes:
        notify: Wakes the scrubber. Without a scrubber it is None, and nothing is checked or recorded.
        suspect_keys: The entries that the scrubber must examine.
        suspect_logs: The logs that the garbage collector found corrupt.
        unrepaired: The log id of each entry that is known to be corrupt or missing from the index. Reads do
            not deny these entries, and compactions keep their logs.
        corrupt_logs: The logs with corrupt bytes.
        rewritable_logs: Those of them whose entries are all repaired, so that they can be rewritten.
        unscanned_logs: The logs that the current pass has not finished.
        unreadable_ledgers: The ledgers for which the locations index has reported corruption.
        index_error: The last such error since the current pass began, with its remedy, or "".
    """

    def __init__(self) -> None:
        self.notify: Callable[[], None] | None = None
        self.suspect_keys: set[bytes] = set()
        self.suspect_logs: set[int] = set()
        self.unrepaired: dict[bytes, int] = {}
        self.corrupt_logs: set[int] = set()
        self.rewritable_logs: set[int] = set()
        self.unscanned_logs: set[int] = set()
        self.unreadable_ledgers: set[int] = set()
        self.index_error = ""
        self._without_crc: set[bytes] = set()  # ledger keys

    @property
    def unchecked_ledgers(self) -> set[bytes] | None:
        """The keys of the ledgers whose entries need no CRC check, or None if no entry needs one."""
        return None if self.notify is None else self._without_crc

    def check_entries(self, entries: Iterable[bytes]) -> None:
        """Report the entries that match no CRC."""
        if self.notify is not None:
            for entry in without_crc(entries):
                self.report_mismatch(entry)

    def check_records(self, ledger_id: int, first_entry_id: int, count: int, records: bytes) -> None:
        """Report those of a ledger's consecutive `size | entry` records that match no CRC."""
        if self.notify is None or ledger_key(ledger_id) in self._without_crc:
            return
        rows = np.frombuffer(scan_records(records, 0, 0, False)[0], ROW)
        if rows["flags"].tolist().count(HAS_CRC) == count:
            return
        intact = rows["entry_id"][rows["flags"] & HAS_CRC > 0]
        if len(intact) != count:
            for entry_id in set(range(first_entry_id, first_entry_id + count)).difference(intact.tolist()):
                self.report_entry(entry_key(ledger_id, entry_id))

    def report_mismatch(self, entry: bytes) -> None:
        """Report an entry that matches no CRC, unless its ledger is known to have none."""
        if entry[:LEDGER_KEY_BYTES] not in self._without_crc:
            self.report_entry(entry[:ENTRY_KEY_BYTES])

    def report_entry(self, key: bytes) -> None:
        notify, suspects = self.notify, self.suspect_keys
        if notify and len(suspects) < _SUSPECTS_MAX and key not in suspects and key not in self.unrepaired:
            suspects.add(key)
            notify()

    def report_log(self, log_id: int) -> None:
        if notify := self.notify:
            self.suspect_logs.add(log_id)
            notify()

    def report_index(self, error: Exception, ledger_id: int | None = None) -> bool:
        """Record an error of the locations index if it means corruption, and return whether it does."""
        if not is_corruption(error):
            return False
        if notify := self.notify:
            self.index_error = f"{error}; {rebuild_advice(LOCATIONS_NAME)}"
            if ledger_id is not None and ledger_id not in self.unreadable_ledgers:
                self.unreadable_ledgers.add(ledger_id)
                notify()
        return True

    def ignore_mismatches(self, ledger_id: int) -> None:
        """Record that the entries of a ledger have no CRC."""
        if len(self._without_crc) >= _LEDGERS_MAX:
            self._without_crc.clear()
        self._without_crc.add(ledger_key(ledger_id))

    def note_compaction(self, source_ids: Collection[int], log_id: int) -> None:
        """Add a compaction's output to the current pass if the pass has not verified its sources."""
        if not self.unscanned_logs.isdisjoint(source_ids):
            self.unscanned_logs.add(log_id)

    def forget_log(self, log_id: int) -> None:
        """Record that a log no longer exists."""
        self.corrupt_logs.discard(log_id)
        self.rewritable_logs.discard(log_id)
