"""Reuses journal files as entry logs, so that a fast writer's entries are written to disk only once.

    <id>.txn       written and synced before adds are acknowledged
    <log id>.log   a hard link to that file, created by the first flush that leaves its entries in place
    <log id>.log   its only name once lastMark has passed the file, which is then sealed as an entry log

Invariants:

1. The index may point into a journal file only after this module has synced that part. An acknowledged add
   does not imply a sync, because deferred-sync adds need none.
2. A flush leaves its entries in place only if all of them are in journal files, in long contiguous pieces.
   Otherwise it copies them in sorted order, because interleaved ledgers or small group commits would produce
   logs with scattered entries. While the copy limits the adds, shorter pieces suffice; see `copy_limit`.
3. A file is never modified while it has a journal name. That name is durably removed before sealing.
4. Journal readers and entry log readers, including those of Apache BookKeeper, skip each other's records at
   all times. Upstream's compaction, however, mistakes master key, fence and LAC records for entries, so
   sealing overwrites them with filler. They remain in the last log of a killed bookie. Upstream's default
   compactor then copies them, and its transactional one skips the log until its ledgers are deleted.

Upstream has no equivalent: it writes every entry to both a journal and an entry log.
"""

import errno
import logging
import os
from array import array
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bkctl.formats import entry_log as fmt
from bkctl.formats import journal as journal_format
from bkctl.formats.small_files import LogMark
from bkctl.storage.entry_log import seal
from bkctl.storage.fs import Fs
from bkctl.storage.index.keys import Keys
from bkctl.storage.journal.placements import journal_offsets, journal_ranges
from bkctl.storage.journal.writer import PlacementCallback
from bkctl.storage.ledger_bytes import LedgerBytes
from bkctl.storage.page_cache import PageCacheWindow, drop_from_page_cache

log = logging.getLogger(__name__)

_NO_LINKS = frozenset((errno.EXDEV, errno.EPERM, errno.EOPNOTSUPP, errno.EMLINK))


@dataclass(slots=True)
class _JournalLog:
    """A journal file that doubles as an entry log.

    Attributes:
        end: The end of the last flush that has left its entries in it. Later ones have been copied.
        ledger_bytes: The size of the entries that were left in it.
    """

    log_id: int
    fd: int
    end: int = fmt.FIRST_POSITION + fmt.FILLER_BYTES
    ledger_bytes: LedgerBytes = field(default_factory=LedgerBytes)


class JournalLogs:
    """Manages the journal files that become entry logs of one directory, on its storage thread.

    Any thread may read `entry_bytes`, which has the bytes of the entries in each such file, by log id.
    """

    def __init__(
        self,
        directory: Path,
        journal_directory: Path,
        fs: Fs,
        *,
        allocate_log_id: Callable[[], int],
        page_cache: PageCacheWindow,
        piece_bytes_min: int,
    ) -> None:
        """A flush leaves entries in the journal if their contiguous pieces average `piece_bytes_min` bytes.

        Smaller pieces occur at low add rates, where clients do not notice the cost of copying.
        """
        self._directory = directory
        self._journal_directory = journal_directory
        self._fs = fs
        self._take_log_id = allocate_log_id
        self._kept_pages = page_cache
        self._piece_bytes_min = piece_bytes_min
        self._logs: dict[int, _JournalLog] = {}  # by journal id
        self.entry_bytes: Mapping[int, int] = {}
        self._meta_records: dict[int, list[int]] = {}  # journal id -> offsets of its non-entry records

    @property
    def log_ids(self) -> set[int]:
        """The ids of the entry logs that are still journal files."""
        return {journal_log.log_id for journal_log in self._logs.values()}

    def open_ledger_bytes(self) -> dict[int, LedgerBytes]:
        """Return a snapshot of the ledgers in each of these logs, by log id."""
        return {each.log_id: each.ledger_bytes.copy() for each in self._logs.values()}

    def note_meta_record(self, journal_id: int, offset: int) -> None:
        """Record the position of a non-entry record. The journal calls this, on any thread."""
        self._meta_records.setdefault(journal_id, []).append(offset)

    def after_meta_record(self, size_bytes: int, placed: PlacementCallback | None) -> PlacementCallback:
        """Return a placement callback for a non-entry record of `size_bytes` and the entries after it."""

        def both(journal_id: int, offset: int) -> None:
            self.note_meta_record(journal_id, offset)
            if placed is not None:
                placed(journal_id, offset + size_bytes)

        return both

    def locations(
        self,
        placements: "array[int]",
        keys: Keys,
        positions: NDArray[np.int64],
        sizes: NDArray[np.int64],
        piece_bytes_min: int | None,
    ) -> NDArray[np.int64] | None:
        """Return durable journal locations for these write cache records, or None if they must be copied.

        `placements` comes from the write cache, and the arrays are as for `EntryLogWriter.append`.
        `piece_bytes_min` may lower the configured size. Raises OSError, after which nothing is durable.
        """
        placements = placements[:]  # a journal that has waited for space may still extend the original
        ranges = [*journal_ranges(placements)]
        if not (ranges and len(keys) and self._piece_bytes_min):
            return None
        piece_bytes = min(self._piece_bytes_min, piece_bytes_min or self._piece_bytes_min)
        found = journal_offsets(placements, positions, sizes, int(sizes.sum()) // piece_bytes)
        if found is None:
            return None
        journal_ids, offsets = np.frombuffer(found, np.int64).reshape(2, -1)
        return self._leave(ranges, journal_ids, offsets, keys, sizes)

    def drop_copied_pages(self, placements: "array[int]") -> None:
        """Evict copied journal records from the page cache, since reads now use the entry log."""
        for journal_id, first, last in journal_ranges(placements):
            drop_from_page_cache(
                self._fs, self._journal_directory / journal_format.file_name(journal_id), first, last
            )

    def _leave(
        self,
        ranges: list[tuple[int, int, int]],
        journal_ids: NDArray[np.int64],
        offsets: NDArray[np.int64],
        keys: Keys,
        sizes: NDArray[np.int64],
    ) -> NDArray[np.int64] | None:
        """Link the journal files of these entries as entry logs, sync them, and count the entries' bytes."""
        locations = offsets + fmt.SIZE_BYTES
        counts: list[tuple[LedgerBytes, Keys, NDArray[np.int64]]] = []
        for journal_id, first, end in ranges:
            chosen = journal_ids == journal_id if len(ranges) > 1 else slice(None)
            if not len(held := keys[chosen]):
                continue
            journal_log = self._linked(journal_id)
            if journal_log is None:
                return None
            self._fs.fdatasync(journal_log.fd)
            journal_log.end = end
            self._kept_pages.keep(journal_log.log_id, first, end)
            locations[chosen] += fmt.pack_location(journal_log.log_id, 0)
            counts.append((journal_log.ledger_bytes, held, sizes[chosen]))
        for ledger_bytes, held, held_sizes in counts:
            ledger_bytes.add(held, held_sizes)
        self._update_entry_bytes()
        return locations

    def _update_entry_bytes(self) -> None:
        self.entry_bytes = {each.log_id: each.ledger_bytes.total for each in self._logs.values()}

    def _linked(self, journal_id: int) -> _JournalLog | None:
        """Link a journal file as an entry log. Return None if the file systems do not allow the link."""
        journal_log = self._logs.get(journal_id)
        if journal_log is None:
            log_id = self._take_log_id()
            path = self._directory / fmt.file_name(log_id)
            try:
                self._fs.link(self._journal_directory / journal_format.file_name(journal_id), path)
            except OSError as error:
                if error.errno not in _NO_LINKS:
                    raise
                log.info(
                    "entries are copied from journals to entry logs: hard links between them are not"
                    " possible (%s)",
                    error,
                )
                self._piece_bytes_min = 0
                return None
            try:
                self._fs.fsync_dir(self._directory)
                journal_log = self._logs[journal_id] = _JournalLog(log_id, self._fs.open(path, os.O_RDWR))
            except OSError:
                with suppress(OSError):  # if the link remains, the next flush uses another name
                    self._fs.unlink(path)
                raise
        return journal_log

    def seal_before(self, mark: LogMark) -> None:
        """Turn the journal files before `mark`, which must already be in lastMark, into ordinary entry logs.

        Raises OSError, in which case the next call continues the work.
        """
        # list() takes a snapshot, as other threads add keys.
        known = {*self._logs, *list(self._meta_records)}
        for journal_id in sorted(journal_id for journal_id in known if journal_id < mark.journal_id):
            journal_log = self._logs.get(journal_id)
            if journal_log is not None:
                with suppress(FileNotFoundError):
                    self._fs.unlink(self._journal_directory / journal_format.file_name(journal_id))
                self._fs.fsync_dir(self._journal_directory)
                self._seal(journal_id, journal_log)
                self._fs.close(journal_log.fd)
                del self._logs[journal_id]
                self._update_entry_bytes()
            self._meta_records.pop(journal_id, None)

    def _seal(self, journal_id: int, journal_log: _JournalLog) -> None:
        fs, fd, end = self._fs, journal_log.fd, journal_log.end
        for offset in self._meta_records.get(journal_id, ()):
            if offset < end:
                fs.write(fd, journal_format.NO_LEDGER, offset + fmt.SIZE_BYTES)
        other_bytes = end - fmt.FIRST_POSITION - journal_log.ledger_bytes.total
        fs.truncate(fd, end)
        fs.write(fd, *fmt.pack_filler(other_bytes))
        fs.write(fd, fmt.pack_header(), 0)
        seal(fs, fd, end, journal_log.ledger_bytes)
        fs.fsync(fd)

    def close(self) -> None:
        """Close the files without sealing them."""
        for journal_log in self._logs.values():
            self._fs.close(journal_log.fd)
        self._logs.clear()
