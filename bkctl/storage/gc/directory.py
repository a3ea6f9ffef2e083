"""Garbage collection in one ledger directory: deletes dead entry logs, and punches or compacts sparse ones.

This module neither accesses the metadata store nor chooses its work. `server.gc.ledgers` decides which
ledgers are garbage, and `server.gc.planner` which logs are compacted. All calls block and run on the GC
thread. Any of them may run between two steps of a compaction.

Source: upstream GarbageCollectorThread.
"""

import logging
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from bkctl.formats.entry_log import file_name
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.gc.compaction import CompactionResult, Compactor, Limits
from bkctl.storage.gc.holes import HolePuncher
from bkctl.storage.gc.log_usage import EntryLogMetadataStore, EntryLogUsage, LogUsage
from bkctl.storage.gc.piece_tables import PieceTables
from bkctl.storage.gc.source_locator import find_superseded
from bkctl.storage.gc.steps import Steps
from bkctl.storage.gc.unindexed import UnindexedRecords
from bkctl.storage.scrub.uncached import file_size

log = logging.getLogger(__name__)


class CompactionStoppedError(Exception):
    """A shutdown or pause aborted the work. `Compactor.recover` finishes or discards a compaction."""


class DirectoryCollector:
    """Collects the garbage of one ledger directory. `refresh` must be the first call.

    Attributes:
        stopped: Any thread may set this event to abort the running call with CompactionStoppedError.
        sources: The logs that are being compacted.
    """

    def __init__(
        self,
        directory: Path,
        fs: Fs,
        storage: DirectoryStorage,
        *,
        open_metadata: Callable[[], EntryLogMetadataStore],
        is_cleared: Callable[[int], bool],
        separate_index: bool = False,
        limits: Limits | None = None,
    ) -> None:
        """`open_metadata` is called on the GC thread, during the first `refresh`.

        `is_cleared` returns whether the unindexed records of a ledger may be discarded; see `unindexed`.
        """
        self.directory = directory
        self.storage = storage
        self.separate_index = separate_index
        self.limits = limits or Limits()
        self.usage: EntryLogUsage | None = None
        self.stopped = threading.Event()
        self.sources: Sequence[int] = ()
        self.unindexed = UnindexedRecords(storage, fs, is_cleared)
        self.pieces = PieceTables(self.limits.tables_bytes_max)
        storage.flusher.on_copied = self.pieces.add_copies
        self._fs = fs
        self._open_metadata = open_metadata
        self._metadata: EntryLogMetadataStore | None = None
        self._compactor: Compactor | None = None  # like `usage`, from the first `refresh` on
        self._puncher: HolePuncher | None = None
        self._punched_ids: set[int] = set()

    def refresh(self, closed_ids: Collection[int]) -> Steps[None]:
        """Recover interrupted compactions, and update the usage of the closed logs.

        No step of a compaction may run between the listing of `closed_ids` and the end of the refresh. Raises
        OSError, CorruptDataError, CompactionStoppedError.
        """
        if self.usage is None or self._compactor is None or self._puncher is None:
            self._metadata = self._open_metadata()
            self.usage = EntryLogUsage(
                self.directory,
                self._fs,
                self._metadata,
                self.storage.superseded,
                partial(find_superseded, self.storage),
            )
            self._compactor = Compactor(
                self.directory,
                self._fs,
                self.storage,
                self.usage,
                self._check,
                self.unindexed,
                separate_index=self.separate_index,
                limits=self.limits,
            )
            self._puncher = HolePuncher(
                self._fs,
                self.storage,
                self.usage,
                self.unindexed,
                self._compactor,
                self.pieces,
                self._check,
                separate_index=self.separate_index,
            )
        finished_ids = set(closed_ids) - self._compactor.outputs
        for log_id in self.unindexed.kept.keys() - finished_ids:
            del self.unindexed.kept[log_id]
        known = set(self.usage.damaged)
        if not self.sources:
            yield from self._compactor.recover()
        deletions = self.storage.deletions  # read first, so that later deletions trigger the next refresh
        yield from self._compactor.in_steps(
            self.usage.refresh(finished_ids, self.storage.is_stored, deletions)
        )
        self._puncher.forget_deleted()
        for log_id in self.usage.damaged.keys() - known:
            self.storage.corruption.report_log(log_id)
            log.error(
                "%s/%x.log is corrupt and is not compacted: %s",
                self.directory, log_id, self.usage.damaged[log_id],
            )  # fmt: skip

    def _check(self) -> None:
        if self.stopped.is_set():
            raise CompactionStoppedError

    def dead_logs(self) -> list[int]:
        """Return the logs that have no live ledger, and that nothing else keeps."""
        assert self.usage is not None
        in_use = {*self.sources, *self._punched_ids}
        return [
            log_id
            for log_id, usage in self.usage.logs.items()
            if not usage.live_bytes and log_id not in in_use and not self.unindexed.is_kept(log_id)
        ]

    def compactable_logs(self) -> dict[int, LogUsage]:
        """Return the usage of the logs that may be compacted."""
        assert self.usage is not None
        return {
            log_id: usage
            for log_id, usage in self.usage.logs.items()
            if log_id not in self.usage.damaged and not self.unindexed.is_kept(log_id)
        }

    def may_punch(self, log_id: int, usage: LogUsage) -> bool:
        """Return whether holes are worth trying in a closed log if it has this usage."""
        assert self._puncher is not None
        return self._puncher.is_worthwhile(log_id, usage)

    def needs_scan(self, log_id: int, usage: LogUsage) -> bool:
        """Return whether holes in a closed log would need a read of it, or have begun (any thread)."""
        assert self._puncher is not None
        return log_id in self._punched_ids or self._puncher.needs_scan(log_id, usage)

    def punch(self, log_id: int) -> Steps[int]:
        """Punch holes into one of `compactable_logs`, and return their size. Raises as `compact`.

        Other logs may be getting holes or a compaction, but no compaction may start meanwhile.
        """
        assert self._puncher is not None
        assert self.usage is not None
        assert log_id not in self.sources
        if log_id not in self.usage.logs or not self.may_punch(log_id, self.usage.logs[log_id]):
            return 0  # it was deleted, or found corrupt, before the first step
        self._punched_ids.add(log_id)
        try:
            return (yield from self._puncher.punch(log_id))
        finally:
            self._punched_ids.remove(log_id)

    def repaired_logs(self) -> dict[int, LogUsage]:
        """Return the usage of the closed corrupt logs whose entries the scrubber has repaired."""
        assert self.usage is not None
        found = {}
        for log_id in sorted(
            self.storage.corruption.rewritable_logs & {*self.usage.logs, *self.usage.damaged}
        ):
            if not self.unindexed.is_kept(log_id):
                size_bytes = file_size(self._fs, self.directory / file_name(log_id))
                found[log_id] = self.usage.logs.get(log_id, LogUsage(size_bytes, size_bytes))
        return found

    def delete_dead(self, log_id: int) -> Steps[int]:
        """Delete one of `dead_logs`, and return its size, or 0 if it is kept. Raises as `compact`."""
        assert self._compactor is not None
        return self._compactor.delete_dead(log_id)

    def compact(self, source_ids: Sequence[int]) -> Steps[CompactionResult]:
        """Replace some of `compactable_logs` by one log of their live entries.

        A log that was deleted before the first step is skipped.

        Raises:
            OSError, CorruptDataError: The index cannot be read, or the new log cannot be written.
            CompactionStoppedError: The compaction was aborted.
        """
        assert self._compactor is not None
        present = [*filter(self._exists, source_ids)]
        return (yield from self._replace(present, self._compactor.compact(present)))

    def rewrite(self, log_id: int) -> Steps[CompactionResult]:
        """Replace one of `repaired_logs` by a log of its indexed entries. Raises as `compact`."""
        assert self._compactor is not None
        if not self._exists(log_id):
            return CompactionResult()
        done = yield from self._replace([log_id], self._compactor.rewrite(log_id))
        if log_id not in self.unindexed.kept:
            # If it is still corrupt, its next repair adds it again.
            self.storage.corruption.rewritable_logs.discard(log_id)
        return done

    def _exists(self, log_id: int) -> bool:
        assert self.usage is not None
        return log_id in self.usage.logs or log_id in self.usage.damaged

    def _replace(self, source_ids: Sequence[int], steps: Steps[CompactionResult]) -> Steps[CompactionResult]:
        assert not self.sources, "one compaction at a time"
        self.sources = source_ids
        try:
            with closing(steps):
                self._check()
                return (yield from steps)
        finally:
            self.sources = ()

    def close(self) -> None:
        if self._metadata is not None:
            self._metadata.close()
            self._metadata = None
            self.usage = None
