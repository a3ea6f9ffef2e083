"""The journal file that is being written, and its preallocation. Source: upstream JournalChannel."""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from bkctl.formats import journal as journal_format
from bkctl.formats import journal_commit
from bkctl.formats.journal_commit import Commit, CommitHeader
from bkctl.storage.fs import NO_SPACE, Buffer, Fs, SyncFailedError
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.zeroing import ZEROED_AHEAD_BYTES, Zeroing
from bkctl.storage.page_cache import DROPPED_BYTES

# The file is preallocated by writing zeros before small groups, which need low latency, and by reserving
# blocks before large groups, which need throughput. Write + fdatasync on ext4, on a virtual disk:
#
#                                       posix_fallocate   zeros 1 MiB ahead   plain growth
#   one append of 1 KiB at a time, p50       271 us            210 us
#   32 outstanding, p50 / p99            433 / 1,958       261 / 1,597
#   200 outstanding, p50 / p99           999 / 2,244       749 / 2,058
#   groups of 512 KiB, write + sync    820-939 MB/s       701-708 MB/s       341-416 MB/s
#   groups of 4 MiB, write + sync  1,324-1,626 MB/s  (4 MiB: 303-495)       504-522 MB/s
#
# - A slow volume gets few zeros; see `zeroing`.
# - When three bookies share a disk, writing zeros is a net loss for groups of 64 KiB and more.
# - Writing zeros 4 MiB ahead gives the same p50 as 1 MiB, but a p99 of up to 9.8 ms.
# - These were no faster: RWF_DSYNC, O_DIRECT, syncing two or three groups concurrently, and pausing 0.5 or 1
#   ms between groups.
# - Overwriting old blocks syncs in two thirds of the time, but files that become entry logs cannot be reused.
# - A group must not be written while the previous one is syncing, because after a power failure the older
#   group could be incomplete.
_ZEROED_GROUP_BYTES_MAX = 64 * 1024
# The size of one write. Linux caches each write in a folio of its size, and a sync visits every block of a
# dirty folio: it costs 165 us of CPU after a write of 1 MiB, and 112 us after writes of 64 KiB.
_ZEROS = memoryview(bytes(64 << 10))

# Buffers are joined if they need more than one system call, because each call may wait for the GIL. Joining
# fewer gains nothing: passing 512 buffers of 1 KiB costs 36 us, and joining them 33 us.
_PARTS_MAX = 1024

WriteGroups = Callable[[int, int, int, int, int, bytes, int, bytes, int, bool], tuple[int, bool, int]]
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
        self._zeroing = Zeroing()
        self._has_unsynced_zeros = False
        try:
            fs.write(self._fd, header, 0)
            self._reserve(1)
            written_ns = time.monotonic_ns()
            fs.fsync(self._fd)
            self._note_sync(written_ns)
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

        That is the case for a special append, or if the file must first grow or roll. Raises SyncFailedError.
        """
        self.position, continues, sync_errno = write_groups(
            self._fd, self.position, min(self._reserved, file_bytes_max), group_bytes_max,
            self._settings.alignment_bytes, *self._filler, self._commit_prefix, self._salt, may_respond,
        )  # fmt: skip
        if sync_errno:
            raise SyncFailedError(OSError(sync_errno, os.strerror(sync_errno)))
        return continues

    def write(self, parts: list[Buffer], size_bytes: int, *, sync: bool) -> int:
        """Append `parts`, which total `size_bytes`, with padding and a commit record, and optionally sync.

        Returns the `time.monotonic_ns()` at the end of the write. Raises SyncFailedError.
        """
        commit = None
        if self._commit_prefix:
            end = self.position + size_bytes + len(self._commit_prefix) + journal_format.COMMIT_BYTES
            padding = journal_format.filled(end, self._settings.alignment_bytes, *self._filler)
            zero_sectors, ids = journal_commit.summarize_group(parts, padding)
            before = self._unsynced or Commit(0, self.position, 0, 0)
            commit = Commit(end + len(padding), before.synced, before.zero_sectors + zero_sectors, ids)
            parts.append(padding + self._commit_prefix + journal_commit.pack(self._salt, commit))
            size_bytes = commit.end - self.position
        self._reserve(size_bytes)
        if len(parts) > _PARTS_MAX:
            parts = [b"".join(parts)]
        if sync:
            written_ns = self._fs.write_synced(self._fd, parts, self.position)
            self._note_sync(written_ns)
        else:
            self._fs.write_all(self._fd, parts, self.position)
            written_ns = time.monotonic_ns()
        self.position += size_bytes
        self._unsynced = None if sync else commit
        return written_ns

    def sync(self) -> None:
        began_ns = time.monotonic_ns()
        self._fs.fdatasync(self._fd)
        self._unsynced = None
        self._note_sync(began_ns)

    def _note_sync(self, began_ns: int) -> None:
        if self._has_unsynced_zeros:
            self._has_unsynced_zeros = False
            self._zeroing.note_sync(began_ns / 10**9, time.monotonic())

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
        self._fs.close(self._fd)

    def _reserve(self, group_bytes: int) -> None:
        """Preallocate space for the next group. It reads as zeros, which a replay treats as the end."""
        missing_bytes = self.position + group_bytes - self._reserved
        if missing_bytes <= 0:
            return
        try:
            self._extend(max(self._settings.preallocate_bytes, missing_bytes), group_bytes)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self._extend(missing_bytes, group_bytes)  # there may still be space for this one group

    def _extend(self, size_bytes: int, group_bytes: int) -> None:
        if group_bytes <= _ZEROED_GROUP_BYTES_MAX and self._zeroing.is_affordable(time.monotonic()):
            self._has_unsynced_zeros = True
            end = self._reserved + min(size_bytes, ZEROED_AHEAD_BYTES)
            for offset in range(self._reserved, end, len(_ZEROS)):
                self._fs.write(self._fd, _ZEROS[: end - offset], offset)
            self._reserved = end
        else:
            self._fs.allocate(self._fd, self._reserved, size_bytes)
            self._reserved += size_bytes
