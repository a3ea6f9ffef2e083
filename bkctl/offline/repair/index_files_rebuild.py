"""Rebuilds the `.idx` files of individual ledgers from the entry logs.

Invariants:

1. If an entry occurs twice, the one in the later log wins.
2. The ledger is fenced, because the logs do not record whether it was.
3. The master key and explicit LAC come from the old file, if it is readable. The new file replaces it
   atomically, and the old one remains as a backup until the operator deletes it.
4. No entry is lost silently: the rebuild is refused if a readable old file has an entry that is in no log.
   The bookie would otherwise deny that entry, and a recovery could truncate the ledger before it.

Source: upstream InterleavedStorageRegenerateIndexOp, which writes into the old file.
"""

import shutil
from array import array
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from bkctl.errors import BadInputError, CorruptDataError
from bkctl.formats import entry_log as log_format
from bkctl.formats import index_file as idx_format
from bkctl.formats.index import LedgerData
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.entry_logs import entries, log_files
from bkctl.offline.indexes import index_file_ledger
from bkctl.offline.repair.index_conversion import IdxTarget, LocationBatches, Progress, idx_locations
from bkctl.runtime.paths import path_exists
from bkctl.storage.fs import Fs, sync_file

_REPORTED_ENTRIES = 4096


@dataclass(slots=True)
class FoundLedger:
    """The entries of one ledger that were found in the logs. `old` is its existing or future `.idx` file."""

    ledger_id: int
    old: Path
    entry_ids: "array[int]" = field(default_factory=lambda: array("q"))
    locations: "array[int]" = field(default_factory=lambda: array("q"))
    backup: Path | None = None

    def iter_locations(self) -> LocationBatches:
        """Yield (entry ids, locations) in ascending order, with each entry once."""
        entry_ids, locations = np.array(self.entry_ids, np.int64), np.array(self.locations, np.int64)
        order = np.argsort(entry_ids, kind="stable")
        last = np.flatnonzero(np.diff(entry_ids[order], append=np.int64(-1)))  # the last of any duplicates
        if len(last):
            yield entry_ids[order[last]], locations[order[last]]

    @property
    def count(self) -> int:
        return len(set(self.entry_ids))


def find(
    directories: BookieDirectories, ledger_ids: Collection[int], progress: Progress
) -> list[FoundLedger]:
    """Search all entry logs for these ledgers, without writing. Raises CorruptDataError, OSError."""
    found = {i: FoundLedger(i, _file_of(directories, i)) for i in sorted(ledger_ids)}
    logs = sorted(log_files(directories.ledgers), key=lambda log: log.log_id or 0)
    count = 0
    for log in logs:
        if log.error is not None:
            raise CorruptDataError(f"{log.path}: {log.error}")
        for entry in entries(log.path) if log.size_bytes else ():
            count += 1
            if count % _REPORTED_ENTRIES == 0:
                progress(count)
            if entry.ledger_id in found:
                ledger = found[entry.ledger_id]
                ledger.entry_ids.append(entry.entry_id)
                ledger.locations.append(log_format.pack_location(log.log_id or 0, entry.position))
    return list(found.values())


def rebuild(
    found: Collection[FoundLedger], master_key: bytes | None, stamp: str, fs: Fs, page_bytes: int
) -> None:
    """Write the `.idx` file of each ledger in `found` that has entries.

    Raises:
        BadInputError: No master key is given, and an old file provides none. Nothing was changed.
        CorruptDataError: An old file has an entry that is in no log. Nothing was changed.
        OSError: A file cannot be read or written.
    """
    states = {ledger.ledger_id: _state(ledger, master_key) for ledger in found if ledger.entry_ids}
    for ledger in found:
        if ledger.ledger_id in states:
            _check_complete(ledger)
    for ledger in found:
        if ledger.ledger_id not in states:
            continue
        new = ledger.old.with_name(f"{ledger.old.name}.NEW-{stamp}")
        try:
            IdxTarget([new], fs, page_bytes).add(
                ledger.ledger_id, states[ledger.ledger_id], ledger.iter_locations()
            )
            written = new / idx_format.index_file_path(ledger.ledger_id)
            sync_file(written, fs)
            if path_exists(ledger.old):
                ledger.backup = ledger.old.with_name(f"{ledger.old.name}.BACKUP-{stamp}")
                fs.link(ledger.old, ledger.backup)
            fs.rename(written, ledger.old)
            fs.fsync_dir(ledger.old.parent)
        finally:
            shutil.rmtree(new, ignore_errors=True)


def _file_of(directories: BookieDirectories, ledger_id: int) -> Path:
    """Return the ledger's first `.idx` file in upstream's search order, or else the path for a new one."""
    paths = [index / idx_format.index_file_path(ledger_id) for index in directories.indexes]
    return next((path for path in paths if path_exists(path)), paths[ledger_id % len(paths)])


def _state(ledger: FoundLedger, master_key: bytes | None) -> LedgerData:
    explicit_lac = None
    try:
        old = index_file_ledger(ledger.old, ledger.ledger_id)
        master_key, explicit_lac = master_key or old.master_key, old.explicit_lac
    except FileNotFoundError, CorruptDataError:
        pass
    if master_key is None:
        raise BadInputError(
            f"the password of ledger {ledger.ledger_id} is needed, since no readable index file has its key:"
            " give --password-file"
        )
    return LedgerData(True, master_key, explicit_lac)


def _check_complete(ledger: FoundLedger) -> None:
    """Raise CorruptDataError if the old file has an entry that is in no log. Also raises OSError."""
    try:
        index_file_ledger(ledger.old, ledger.ledger_id)
    except FileNotFoundError, CorruptDataError:
        return
    logged = np.unique(np.array(ledger.entry_ids, np.int64))
    for entry_ids, _ in idx_locations(ledger.old):
        lost = entry_ids[~np.isin(entry_ids, logged)]
        if len(lost):
            raise CorruptDataError(
                f"{ledger.old} has entry {lost[0]} of ledger {ledger.ledger_id}, which is in no entry log;"
                " nothing was changed: restore the log, or move that file away to accept the loss of such"
                " entries"
            )
