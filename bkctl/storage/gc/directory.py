"""Garbage collection in one ledger directory: deletes dead entry logs and compacts sparse ones.

This module never accesses the metadata store. `server.gc.ledgers` decides which ledgers are garbage, and
their deletion is durable before `refresh` is called. All calls block and run on the GC thread. A failure in
one directory or log does not prevent the others from being collected.

Source: upstream GarbageCollectorThread.
"""

import logging
import threading
import time
from collections.abc import Callable, Collection, Generator, Mapping
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path

from bkctl.formats.entry_log import file_name
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.gc.compaction import CompactionResult, Compactor
from bkctl.storage.gc.log_usage import EntryLogMetadataStore, EntryLogUsage, LogUsage
from bkctl.storage.gc.unindexed import UnindexedRecords
from bkctl.storage.scrub.uncached import file_size

log = logging.getLogger(__name__)

_SOURCES_MAX = 256  # per compaction; each source needs a marker file
RESERVE_BYTES = 64 << 20  # disk space that a large compaction leaves free
_RESERVE_BYTES_MIN = 1 << 20  # a small compaction leaves as much free as it copies, and at least this


class CompactionStoppedError(Exception):
    """A shutdown or pause aborted the compaction. `Compactor.recover` finishes or discards its work."""


class CompactionRateLimiter:
    """Limits a compaction to `per_second` entries, or bytes if `by_bytes`. 0 means unlimited.

    Setting the event `stopped` aborts the compaction, even during a wait.
    """

    def __init__(self, per_second: float, *, by_bytes: bool, stopped: threading.Event) -> None:
        self._per_second = per_second
        self._by_bytes = by_bytes
        self._stopped = stopped
        self._next = time.monotonic()

    def spend(self, entries: int, size_bytes: int) -> None:
        """Wait until this much may be copied. Raises CompactionStoppedError."""
        if self._per_second > 0:
            now = time.monotonic()
            self._next = max(self._next, now) + (size_bytes if self._by_bytes else entries) / self._per_second
            self._stopped.wait(self._next - now)
        self.check()

    def check(self) -> None:
        """Raise CompactionStoppedError if the compaction must stop."""
        if self._stopped.is_set():
            raise CompactionStoppedError


@dataclass(frozen=True, slots=True)
class CompactionThreshold:
    """Selects the logs whose usage is below `ratio`, for at most `time_s_max` seconds (0: unlimited).

    `log_bytes` is the target log size (useTargetEntryLogSizeForGc). The usage of a smaller log is computed
    against that size, so that small logs are merged. With 0, the actual size is used.
    """

    ratio: float
    time_s_max: float = 0
    log_bytes: int = 0

    def usage_of(self, usage: LogUsage) -> float:
        """Return the usage ratio to compare with the threshold."""
        if self.log_bytes and usage.ratio < 1:
            return usage.live_bytes / max(usage.total_bytes, self.log_bytes)
        return usage.ratio


class DirectoryCollector:
    """Collects the garbage of one ledger directory.

    `current_log` is the log being compacted, if any. `too_large` collects the logs that were not compacted
    for lack of space, until the next `refresh`. With `separate_index`, the generators also yield None
    wherever the labels must be committed; see `compaction`.
    """

    def __init__(
        self,
        directory: Path,
        fs: Fs,
        storage: DirectoryStorage,
        *,
        open_metadata: Callable[[], EntryLogMetadataStore],
        is_cleared: Callable[[int], bool],
        limiter: CompactionRateLimiter,
        log_bytes_max: int,
        reserve_bytes: int = RESERVE_BYTES,
        usable_bytes_min_when_full: int = -1,
        separate_index: bool = False,
    ) -> None:
        """`open_metadata` is called on the GC thread, during the first `refresh`.

        `is_cleared` returns whether the unindexed records of a ledger may be discarded; see `unindexed`.
        While the directory is full, a compaction requires more than `usable_bytes_min_when_full` free bytes.
        """
        self.directory = directory
        self.storage = storage
        self.separate_index = separate_index
        self.usage: EntryLogUsage | None = None
        self.current_log: int | None = None
        self.too_large: set[int] = set()
        self.unindexed = UnindexedRecords(storage, fs, is_cleared)
        self._fs = fs
        self._open_metadata = open_metadata
        self._metadata: EntryLogMetadataStore | None = None
        self._limiter = limiter
        self._log_bytes_max = log_bytes_max
        self._reserve_bytes = reserve_bytes
        self._usable_bytes_min_when_full = usable_bytes_min_when_full
        self._compactor: Compactor | None = None  # like `usage`, from the first `refresh` on

    def refresh(self, closed_ids: Collection[int]) -> None:
        """Recover interrupted compactions, and update the usage of the closed logs.

        Raises OSError, CorruptDataError, CompactionStoppedError.
        """
        if self.usage is None or self._compactor is None:
            self._metadata = self._open_metadata()
            self.usage = EntryLogUsage(self.directory, self._fs, self._metadata)
            self._compactor = Compactor(
                self.directory,
                self._fs,
                self.storage,
                self.usage,
                self._limiter,
                self.unindexed,
                separate_index=self.separate_index,
            )
        for log_id in self.unindexed.kept.keys() - closed_ids:
            del self.unindexed.kept[log_id]
        self.too_large.clear()
        known = set(self.usage.damaged)
        self._compactor.recover()
        deletions = self.storage.deletions  # read first, so that later deletions trigger the next refresh
        self.usage.refresh(closed_ids, self.storage.is_stored, deletions, self._limiter.check)
        for log_id in self.usage.damaged.keys() - known:
            self.storage.corruption.report_log(log_id)
            log.error(
                "%s/%x.log is corrupt and is not compacted: %s",
                self.directory, log_id, self.usage.damaged[log_id],
            )  # fmt: skip

    def delete_dead(self) -> Generator[int | None, None, None]:
        """Delete the logs that have no live ledger, and yield the size of each. Raises as `compact`."""
        assert self.usage is not None
        assert self._compactor is not None
        for log_id in [log_id for log_id, usage in self.usage.logs.items() if not usage.live_bytes]:
            if not self.unindexed.is_kept(log_id):
                size_bytes = yield from self._compactor.delete_dead(log_id)
                if log_id not in self.unindexed.kept:
                    yield size_bytes

    def rewrite_repaired(self) -> Generator[CompactionResult | None, None, None]:
        """Rewrite the closed corrupt logs whose entries the scrubber has repaired. Raises as `compact`."""
        assert self.usage is not None
        assert self._compactor is not None
        rewritable = self.storage.corruption.rewritable_logs
        for log_id in sorted(rewritable & {*self.usage.logs, *self.usage.damaged}):
            size_bytes = file_size(self._fs, self.directory / file_name(log_id))
            if self._fitting(
                [log_id], {log_id: self.usage.logs.get(log_id, LogUsage(size_bytes, size_bytes))}
            ):
                self.current_log = log_id
                try:
                    done = yield from self._compactor.rewrite(log_id)
                finally:
                    self.current_log = None
                if log_id not in self.unindexed.kept:
                    rewritable.discard(log_id)  # if it is still corrupt, its next repair adds it again
                yield done

    def compact(self, threshold: CompactionThreshold) -> Generator[CompactionResult | None, None, None]:
        """Compact the logs below the threshold in groups, lowest usage first.

        Raises:
            OSError, CorruptDataError: The index cannot be read, or the new log cannot be written.
            CompactionStoppedError: The compaction was aborted.
        """
        assert self.usage is not None
        assert self._compactor is not None
        end = time.monotonic() + threshold.time_s_max
        logs = {
            i: usage
            for i, usage in self.usage.logs.items()
            if i not in self.usage.damaged and not self.unindexed.is_kept(i)
        }
        for planned in plan_compactions(logs, threshold, self._log_bytes_max):
            while planned:
                if threshold.time_s_max > 0 and time.monotonic() > end:
                    return
                sources = self._fitting(planned, logs)
                planned = planned[len(sources) or 1 :]
                if not sources:
                    continue  # a smaller log may still fit
                self.current_log = sources[0]
                try:
                    done = yield from self._compactor.compact(sources)
                    yield done
                finally:
                    self.current_log = None

    def _fitting(self, planned: list[int], logs: Mapping[int, LogUsage]) -> list[int]:
        """Return the longest prefix of `planned` whose live entries fit into the free disk space."""
        usable = self._fs.usable_bytes(self.directory)
        count = 0
        if self.storage.accepts_adds or usable > self._usable_bytes_min_when_full:
            for live_bytes in accumulate(logs[source].live_bytes for source in planned):
                count += live_bytes + min(self._reserve_bytes, max(live_bytes, _RESERVE_BYTES_MIN)) <= usable
        if not count and not self.too_large:
            live_bytes = logs[planned[0]].live_bytes
            log.warning(
                "%s: too little free space to compact: %d bytes to copy, %d free",
                self.directory,
                live_bytes,
                usable,
            )
        if not count:
            self.too_large.add(planned[0])
        self.too_large.difference_update(planned[:count])
        return planned[:count]

    def close(self) -> None:
        if self._metadata is not None:
            self._metadata.close()
            self._metadata = None
            self.usage = None


def plan_compactions(
    logs: Mapping[int, LogUsage], threshold: CompactionThreshold, log_bytes_max: int
) -> list[list[int]]:
    """Group the logs below the threshold, lowest usage first, so that each group fits into one log."""
    sparse = [log_id for log_id, usage in logs.items() if threshold.usage_of(usage) < threshold.ratio]
    groups: list[list[int]] = []
    group_bytes = 0
    for log_id in sorted(sparse, key=lambda i: (threshold.usage_of(logs[i]), i)):
        live_bytes = logs[log_id].live_bytes
        if not groups or group_bytes + live_bytes > log_bytes_max or len(groups[-1]) >= _SOURCES_MAX:
            groups.append([])
            group_bytes = 0
        groups[-1].append(log_id)
        group_bytes += live_bytes
    # Skip a small log with nothing to merge with, because it would be copied again in every run.
    return [group for group in groups if len(group) > 1 or logs[group[0]].ratio < threshold.ratio]
