"""Copies entries and renames entry logs when a bookie with several directories changes its storage class.

DbLedgerStorage searches for a ledger only in the directory that its id selects, and each directory has its
own log ids. SortedLedgerStorage and InterleavedLedgerStorage search all directories, and use one sequence of
ids. For the former, entries in other directories are therefore copied to new logs, and garbage collection
later deletes the originals. For the latter, logs with conflicting ids are renamed.

Source: upstream SingleDirectoryDbLedgerStorage, DefaultEntryLogger. Upstream's conversion does neither.
"""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError, RefusedError
from bkctl.formats import entry_log as fmt
from bkctl.formats.entry_log import ScannedEntry
from bkctl.formats.index import ENTRY_KEY_BYTES
from bkctl.formats.small_files import LAST_ID_NAME, encode_last_id
from bkctl.offline.entry_logs import LogFile, entries, log_files, read_ledgers_map, scan_ledger_bytes
from bkctl.offline.files import open_read_only
from bkctl.runtime.advice import Command
from bkctl.storage.entry_log import SIZE_BYTES_MAX, log_ids
from bkctl.storage.entry_log_writer import EntryLogWriter, first_free_id
from bkctl.storage.fs import Fs, OsFs, write_file
from bkctl.storage.index import LocationsIndex
from bkctl.storage.index.keys import KEY

_BATCH_ENTRIES = 1024
_BATCH_BYTES = 4 << 20
_IDS_LEFT = 1 << 20  # ids that must remain after the last log id, before they wrap around to 0


def misplaced_bytes(directories: Sequence[Path]) -> list[int]:
    """Return, for each directory, the bytes of its ledgers' entries that are in other directories.

    Raises CorruptDataError, OSError.
    """
    _check_unique(directories)
    found = [0] * len(directories)
    for number, directory in enumerate(directories):
        for log in log_files([directory]):
            for ledger_id, size_bytes in _ledgers(log).items():
                if ledger_id >= 0 and ledger_id % len(found) != number:
                    found[ledger_id % len(found)] += size_bytes
    return found


def gather(
    directories: Sequence[Path],
    staging: Sequence[Path],
    locations: Sequence[LocationsIndex],
    fs: Fs,
    progress: Callable[[int], None],
) -> None:
    """Copy misplaced entries to new logs in `staging`, and point the new `locations` indexes to them.

    An entry is copied only if the index points to it. Raises CorruptDataError, OSError, RefusedError.
    """
    last_id = last_log_id(directories)
    copied = 0
    with ExitStack() as exits:
        writers = []
        for new in staging:
            write_file(fs, new / LAST_ID_NAME, encode_last_id(last_id + 1), sync=False)
            writers.append(EntryLogWriter(new, fs, log_bytes_max=SIZE_BYTES_MAX))
            exits.callback(writers[-1].close)
        for number, directory in enumerate(directories):
            for log in log_files([directory]):
                for target, found in _misplaced(log, number, len(directories)):
                    copied += _copy(log, found, writers[target], locations[target])
                    progress(copied)
                for writer in writers:
                    writer.force()
        for writer in writers:
            writer.end_log()


def _copy(
    log: LogFile, found: Sequence[ScannedEntry], writer: EntryLogWriter, locations: LocationsIndex
) -> int:
    """Copy those of the entries that the index points to, and return their number."""
    assert log.log_id is not None
    stored = locations.get([entry.entry[:ENTRY_KEY_BYTES] for entry in found])
    alive = [
        entry.entry
        for entry, location in zip(found, stored, strict=True)
        if location == fmt.pack_location(log.log_id, entry.position)
    ]
    if alive:
        alive.sort(key=lambda entry: entry[:ENTRY_KEY_BYTES])
        keys = np.array([entry[:ENTRY_KEY_BYTES] for entry in alive], KEY)
        records = b"".join(len(entry).to_bytes(fmt.SIZE_BYTES, "big") + entry for entry in alive)
        sizes = np.array([fmt.SIZE_BYTES + len(entry) for entry in alive], np.int64)
        locations.put(keys, writer.append(memoryview(records), keys, np.cumsum(sizes) - sizes, sizes))
    return len(alive)


def _misplaced(log: LogFile, number: int, count: int) -> Iterator[tuple[int, list[ScannedEntry]]]:
    """Yield (target directory number, entries) for the entries that belong elsewhere, in batches."""
    if not any(ledger_id % count != number for ledger_id in _ledgers(log) if ledger_id >= 0):
        return
    waiting: dict[int, list[ScannedEntry]] = {}
    size_bytes = 0
    for entry in entries(log.path):
        if entry.ledger_id % count != number:
            waiting.setdefault(entry.ledger_id % count, []).append(entry)
            size_bytes += len(entry.entry)
            if size_bytes >= _BATCH_BYTES or len(waiting[entry.ledger_id % count]) >= _BATCH_ENTRIES:
                yield from waiting.items()
                waiting, size_bytes = {}, 0
    yield from waiting.items()


def _ledgers(log: LogFile) -> Mapping[int, int]:
    """Return the bytes of each ledger in a log."""
    if log.error is not None:
        raise CorruptDataError(f"{log.path}: {log.error}")
    if log.header is None:  # preallocated
        return {}
    if log.is_mapped:
        try:
            with open_read_only(log.path) as (read, size_bytes):
                return read_ledgers_map(read, size_bytes, log.header)
        except CorruptDataError:
            pass  # scanning the entries below gives the same result
    return scan_ledger_bytes(log.path)


def _check_unique(directories: Sequence[Path]) -> None:
    """Raise CorruptDataError if two directories have a log with the same id."""
    known: dict[int, Path] = {}
    for directory in directories:
        for log_id in log_ids(directory, OsFs()):
            if log_id in known:
                raise CorruptDataError(
                    f"{directory} and {known[log_id]} both have {fmt.file_name(log_id)}; no ledger storage"
                    " with .idx files does that: specify the right directories"
                )
            known[log_id] = directory


# -- one sequence of ids ------------------------------------------------------------------------------------


def new_ids(directories: Sequence[Path]) -> list[dict[int, int]]:
    """Return, for each directory, the new ids of the logs whose ids an earlier directory already uses.

    Raises RefusedError if a compaction was interrupted, because its marker files refer to logs by id.
    """
    taken: set[int] = set()
    following = last_log_id(directories) + 1
    found: list[dict[int, int]] = []
    for directory in directories:
        found.append({})
        for log_id in log_ids(directory, OsFs()):
            if log_id in taken:
                found[-1][log_id] = following
                following += 1
            taken.add(log_id)
        if found[-1] and fmt.compacted_log_ids(os.listdir(directory)):
            raise RefusedError(
                f"{directory}: a compaction was interrupted; start the bookie, and run '{Command('gc run')}'"
            )
    return found


def last_log_id(directories: Sequence[Path], renamed: Sequence[Mapping[int, int]] = ()) -> int:
    """Return the highest log id, including new and deleted logs. Raises RefusedError if too few remain."""
    ids = [log_id for directory in directories for log_id in log_ids(directory, OsFs())]
    ids += [first_free_id(directory, OsFs()) - 1 for directory in directories]
    last_id = max([0, *ids, *(log_id for names in renamed for log_id in names.values())])
    if last_id > fmt.LOG_ID_MAX - _IDS_LEFT:
        raise RefusedError(f"there are too few free ids for new entry logs after {last_id:x}.log")
    return last_id


def link(directory: Path, staging: Path, renamed: Mapping[int, int], last_id: int, fs: Fs) -> list[str]:
    """Link logs under their new names in `staging`, and return the old names to retire. Raises OSError."""
    for old, new in renamed.items():
        fs.link(directory / fmt.file_name(old), staging / fmt.file_name(new))
    write_file(fs, staging / LAST_ID_NAME, encode_last_id(last_id), sync=False)
    return [LAST_ID_NAME, *map(fmt.file_name, renamed)]


def relocated(locations: NDArray[np.int64], renamed: Mapping[int, int]) -> NDArray[np.int64]:
    """Return the locations, rewritten with the new ids of their logs."""
    ids = locations >> 32
    moved = locations.copy()
    for old in set(np.unique(ids).tolist()).intersection(renamed):
        moved[ids == old] += (renamed[old] - old) << 32
    return moved
