"""A bookie's durable record of its metadata store's generation, and of the ledgers that it has removed."""

import logging
from bisect import bisect_left
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import BookieStartError, CorruptDataError
from bkctl.formats import bookie_history as fmt
from bkctl.formats.bookie_history import GenerationRecord
from bkctl.storage.fs import Fs, read_file, write_atomically, write_file
from bkctl.storage.ledger_ids import ascending_ids

log = logging.getLogger(__name__)

DELETED_RANGES_MAX = 100_000

LedgerIdArray = NDArray[np.int64]
_NO_IDS = np.empty(0, np.int64)


class StoreHistory:
    """Loads and updates the files defined in `formats.bookie_history`.

    Only `was_handed_off` and `deleted` may be called on the event loop. The other methods block and must not
    run concurrently. They make their change durable or raise OSError.

    Attributes:
        record: None if the directories are new, or come from an older release or from Apache BookKeeper.
        handed_off: Existing ledgers whose local replica was deleted because other bookies hold it.
        retained: Ledgers that a restored metadata store does not know.
        directories: Each receives every change, in this order, so that the loss of one loses no history.
    """

    def __init__(
        self, fs: Fs, directories: Sequence[Path], require_recorded: Callable[[], None] = lambda: None
    ) -> None:
        """Load the files from one of the `current` directories. Raises BookieStartError if one is corrupt.

        `require_recorded` raises OSError if a directory is offline and that is not durable yet.
        """
        self.directories = directories
        self._fs = fs
        self._require_recorded = require_recorded
        self._incomplete: set[Path] = set()
        found = (current for current in directories if _has_record(fs, current))
        self._directory = next(found, directories[0])
        self.record = self._load(fmt.GENERATION_NAME, fmt.decode_record, None)
        self.handed_off = self._load(fmt.GIVEN_AWAY_NAME, fmt.decode_ids, _NO_IDS)
        self.retained = self._load(fmt.RETAINED_NAME, fmt.decode_ids, _NO_IDS)
        self._deleted = self._load(fmt.DELETED_NAME, fmt.decode_ids, _NO_IDS)

    def was_handed_off(self, ledger_id: int) -> bool:
        """Return whether the bookie deleted its replica of this ledger because other bookies hold it."""
        ledger_ids = self.handed_off
        position = bisect_left(ledger_ids, ledger_id)  # for one id, several times faster than numpy
        return bool(position < len(ledger_ids) and ledger_ids[position] == ledger_id)

    def deleted(self, ledger_id: int) -> bool:
        """Return whether the bookie may have deleted this ledger because the store did not have it."""
        bounds = self._deleted
        position = bisect_left(bounds, ledger_id)
        return bool(position % 2 or (position < len(bounds) and bounds[position] == ledger_id))

    def save_record(self, record: GenerationRecord) -> None:
        """Store the generation record."""
        self._write_everywhere(fmt.GENERATION_NAME, fmt.encode_record(record))
        self.record = record

    def copy_to(self, current: Path) -> None:
        """Bring the files of one directory up to date."""
        lists = {
            fmt.GIVEN_AWAY_NAME: self.handed_off,
            fmt.RETAINED_NAME: self.retained,
            fmt.DELETED_NAME: self._deleted,
        }
        for name, ledger_ids in lists.items():
            data = fmt.encode_ids(ledger_ids)
            if not self._fs.exists(current / name):
                if ledger_ids.size:
                    self._write(current, name, data)
            elif read_file(self._fs, current / name, len(data) + 1) != data:
                self._write(current, name, data)
        if self.record is not None:  # last, because this file makes a directory eligible for loading
            self._write(current, fmt.GENERATION_NAME, fmt.encode_record(self.record))

    def replicate(self) -> None:
        """Copy the loaded files to the other directories. The next change retries those that fail."""
        for current in self.directories:
            if current != self._directory:
                try:
                    self.copy_to(current)
                except OSError as error:
                    log.warning("cannot copy the store history to %s: %s", current, error)
                    self._incomplete.add(current)

    def add_handed_off(self, ledger_ids: LedgerIdArray) -> None:
        self.handed_off = self._save(fmt.GIVEN_AWAY_NAME, ascending_ids(self.handed_off, ledger_ids))

    def remove_handed_off(self, ledger_ids: LedgerIdArray) -> None:
        remaining = np.setdiff1d(self.handed_off, ledger_ids, assume_unique=True)
        if len(remaining) < len(self.handed_off):
            self.handed_off = self._save(fmt.GIVEN_AWAY_NAME, remaining)

    def save_retained(self, ledger_ids: LedgerIdArray) -> None:
        self.retained = self._save(fmt.RETAINED_NAME, ledger_ids)

    def add_deleted(self, ledger_ids: LedgerIdArray, stored: LedgerIdArray) -> None:
        """Record deleted ledgers. `stored` are the ledgers on this bookie, ascending.

        No deletion is ever forgotten. To bound the file, the lowest ranges are joined across gaps without a
        stored ledger, so `deleted` may also be true of old ledgers that the bookie never had.
        """
        firsts = np.sort(np.concatenate((self._deleted[::2], ledger_ids)))
        lasts = np.sort(np.concatenate((self._deleted[1::2], ledger_ids)))
        gaps = np.flatnonzero(firsts[1:] - lasts[:-1] > 1)  # each is between lasts[n] and firsts[n + 1]
        if len(gaps) >= DELETED_RANGES_MAX:
            unused = stored.searchsorted(lasts[gaps], "right") == stored.searchsorted(firsts[gaps + 1])
            gaps = np.delete(gaps, np.flatnonzero(unused)[: len(gaps) - DELETED_RANGES_MAX * 9 // 10])
        ranges = np.column_stack((firsts[np.append(0, gaps + 1)], lasts[np.append(gaps, -1)]))
        self._deleted = self._save(fmt.DELETED_NAME, ranges.ravel())

    def _load[Decoded](self, name: str, decode: Callable[[bytes], Decoded], default: Decoded) -> Decoded:
        path = self._directory / name
        if not self._fs.exists(path):
            return default
        data = read_file(self._fs, path, fmt.IDS_BYTES_MAX)
        try:
            return decode(data) if data else default  # a crash during the first write leaves an empty file
        except CorruptDataError as error:
            raise BookieStartError(
                f"{path} is corrupt ({error}); it protects this bookie's data if older metadata comes back:"
                " restore the file, or delete it if you are sure that the metadata store is current"
            ) from error

    def _save(self, name: str, ledger_ids: LedgerIdArray) -> LedgerIdArray:
        self._write_everywhere(name, fmt.encode_ids(ledger_ids))
        return ledger_ids

    def _write_everywhere(self, name: str, data: bytes) -> None:
        for current in self.directories:
            self._require_recorded()
            if current in self._incomplete:
                self.copy_to(current)
                self._incomplete.discard(current)
            self._write(current, name, data)

    def _write(self, current: Path, name: str, data: bytes) -> None:
        if name == fmt.GENERATION_NAME:  # it fits into a sector
            write_file(self._fs, current / name, data, sync=True)
        else:
            write_atomically(self._fs, current / name, data)


def _has_record(fs: Fs, current: Path) -> bool:
    """Return whether a directory has a generation record. A crash during the first write leaves none."""
    path = current / fmt.GENERATION_NAME
    return fs.exists(path) and bool(read_file(fs, path, 1))
