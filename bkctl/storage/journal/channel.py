"""The journal file that is being written, and its preallocation. Source: upstream JournalChannel."""

import errno
import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from bkctl.formats import journal as journal_format
from bkctl.formats import journal_commit
from bkctl.formats.journal_commit import Commit, CommitHeader
from bkctl.storage.fs import NO_SPACE, Buffer, Fs, SyncFailedError, suppress_errno
from bkctl.storage.journal.direct import RETRIED, SMALL_GROUP_BYTES, STEP_BYTES, DirectWriter
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.page_cache import DROPPED_BYTES

# Small groups need low latency, and go to `direct`. Large groups need throughput, and go through the page
# cache into reserved blocks, which is at least twice as fast as a growing file. Their entries may stay in the
# file, and readers then find them in that cache.
#
# - On a fast disk, these were no faster: RWF_DSYNC, syncing two or three groups concurrently, and pausing 0.5
#   or 1 ms between groups.
# - Old files are not reused, because a replay recognizes the end of the data and a torn write by zeros.
# - A group must not be written while the previous one is syncing, because after a power failure the older
#   group could be incomplete.

WriteGroups = Callable[
    [int, memoryview | None, int, int, int, int, bytes, int, bytes, int, bool],
    tuple[int, int, bool, int, int],
]
"""The compiled `GroupQueue.write_groups`."""


class JournalChannel:
    """An open journal file. Its name and header are durable before its first record is written."""

    def __init__(self, settings: JournalSettings, fs: Fs, journal_id: int, previous_end: int) -> None:
        """Create the file. `previous_end` is the synced size of the file that it continues, or 0."""
        self._settings = settings
        self._fs = fs
        path = Path(settings.directory, journal_format.file_name(journal_id))
        self._fd = fs.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        self.journal_id = journal_id
        if settings.entry_log:
            header = journal_format.entry_log_header(settings.write_format)
        else:
            header = journal_format.header(settings.write_format)
        self._salt = journal_commit.salt_for(journal_id)
        self._commit_prefix = b""
        if settings.write_format >= journal_format.VERSION_PADDED:
            self._commit_prefix = journal_format.commit_prefix(entry_log=settings.entry_log)
            header = journal_commit.extend_header(
                header, CommitHeader(self._salt, previous_end, settings.sync_data)
            )
        self.position = len(header)
        self._unsynced: Commit | None = None  # the last commit record, until it is synced
        self._reserved = self.position  # end of the preallocated space
        self._filler = journal_format.filler(settings.write_format, entry_log=settings.entry_log)
        self._cached_from = 0  # start of the part that may still be in the page cache
        self._direct: DirectWriter | None = None
        self._alignment_bytes = settings.alignment_bytes
        try:
            # Direct writes need padding, and would delay the adds that do not wait for a sync.
            if settings.sector_bytes and self._commit_prefix and settings.sync_data:
                with suppress_errno({errno.EINVAL}):
                    self._direct = DirectWriter(fs, path, settings.sector_bytes)
                    self._alignment_bytes += -self._alignment_bytes % settings.sector_bytes
            fs.write(self._fd, header, 0)
            self._reserve(1)
            fs.fsync(self._fd)
            fs.fsync_dir(settings.directory)
        except OSError:
            self.close()
            with suppress(OSError):  # the file is empty; the caller reports the first failure
                fs.unlink(path)
            raise

    def write_queued(
        self, write_groups: WriteGroups, group_bytes_max: int, file_bytes_max: int, *, may_respond: bool
    ) -> bool:
        """Wait for appends, and commit some groups in C. Return False if the next one needs the Python path.

        That is the case for a special append, or if the file must first be prepared, grow or roll. Raises
        OSError and SyncFailedError, which are both final.
        """
        direct, start = self._direct, self.position
        fd, buffer, end = self._fd, None, self._reserved
        if direct is not None and direct.accepts(start):
            fd, buffer, end = direct.fd, direct.buffer, direct.prepared
        self.position, groups, continues, write_errno, sync_errno = write_groups(
            fd, buffer, start, min(end, file_bytes_max), group_bytes_max,
            self._alignment_bytes, *self._filler, self._commit_prefix, self._salt, may_respond,
        )  # fmt: skip
        if direct is not None:
            direct.note_groups(groups, self.position - start)
        if write_errno and write_errno not in RETRIED:
            raise OSError(write_errno, os.strerror(write_errno))
        if sync_errno:
            raise SyncFailedError(OSError(sync_errno, os.strerror(sync_errno)))
        return continues

    def write(self, parts: list[Buffer], size_bytes: int, *, sync: bool) -> int:
        """Append `parts`, which total `size_bytes`, with padding and a commit record, and optionally sync.

        Returns the `time.monotonic_ns()` at which the write ended, or began if it waited for the device.
        Raises OSError and SyncFailedError.
        """
        commit = None
        if self._commit_prefix:
            end = self.position + size_bytes + len(self._commit_prefix) + journal_format.COMMIT_BYTES
            padding = journal_format.filled(end, self._alignment_bytes, *self._filler)
            zero_sectors, ids = journal_commit.summarize_group(parts, padding)
            before = self._unsynced or Commit(0, self.position, 0, 0)
            commit = Commit(end + len(padding), before.synced, before.zero_sectors + zero_sectors, ids)
            parts.append(padding + self._commit_prefix + journal_commit.pack(self._salt, commit))
            size_bytes = commit.end - self.position
        self._reserve(size_bytes)
        end, written_ns = self.position + size_bytes, None
        if self._direct is not None:
            self._direct.note_groups(1, size_bytes)
            if sync:
                written_ns = self._direct.write_synced(parts, self.position, end, self._reserved)
        if written_ns is None:
            written_ns = self._write_cached(parts, sync=sync)
        self.position = end
        self._unsynced = None if sync else commit
        return written_ns

    def _write_cached(self, parts: list[Buffer], *, sync: bool) -> int:
        if sync:
            return self._fs.write_synced(self._fd, parts, self.position)
        self._fs.write_all(self._fd, parts, self.position)
        return time.monotonic_ns()

    def sync(self) -> None:
        self._fs.fdatasync(self._fd)
        self._unsynced = None

    def drop_cached(self) -> None:
        """Evict synced pages from the page cache, unless this is an entry log, whose flush does that.

        New writes then reuse the pages, which costs 0.35 us of CPU per KiB instead of 1.31 us for fresh ones.
        With groups of 4 MiB, p99 latency is 4.7 ms instead of 22 ms. Upstream: journalRemoveFromPageCache.
        """
        new_bytes = self.position - self._cached_from
        if new_bytes >= DROPPED_BYTES and not self._settings.entry_log:
            self._fs.drop_cached(self._fd, self._cached_from, new_bytes)
            self._cached_from = self.position

    def close(self) -> None:
        try:
            if self._direct is not None:
                self._direct.close()
        finally:
            self._fs.close(self._fd)

    def _reserve(self, group_bytes: int) -> None:
        """Preallocate space for the next group. It reads as zeros, which a replay treats as the end."""
        end = self.position + group_bytes
        missing_bytes = end - self._reserved
        if missing_bytes <= 0:
            return
        size_bytes = max(self._settings.preallocate_bytes, missing_bytes)
        if group_bytes <= SMALL_GROUP_BYTES:  # a light load takes only the space of one full step
            size_bytes = min(size_bytes, missing_bytes + -end % STEP_BYTES)
        try:
            self._extend(size_bytes)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self._extend(missing_bytes)  # there may still be space for this one group

    def _extend(self, size_bytes: int) -> None:
        self._fs.allocate(self._fd, self._reserved, size_bytes)
        self._reserved += size_bytes
