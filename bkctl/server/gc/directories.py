"""The workers of a bookie's ledger directories, and the disks that they use."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.server.disk_monitor import DirectoryReport
from bkctl.server.gc import planner
from bkctl.server.gc.clearance import ClearedLedgers
from bkctl.server.gc.pressure import Disk, disks_by_path
from bkctl.server.gc.schedule import Schedule
from bkctl.server.gc.sweeper import Shared
from bkctl.server.gc.worker import DirectoryWorker
from bkctl.storage.fs import Fs
from bkctl.storage.gc.compaction import Limits
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.gc.log_usage import EntryLogMetadataStore
from bkctl.storage.gc.piece_tables import TABLES_BYTES_MAX


class Directories:
    """Keeps one worker for each ledger directory, on the event loop. The lists are in the configured order.

    Attributes:
        paths: Each ledger directory with its index directory.
        schedules: They outlast a worker that is replaced.
        reports: The result of the last disk check.
        disks: The file system of each directory that it could measure.
    """

    def __init__(
        self,
        shared: Shared,
        settings: BookieSettings,
        fs: Fs,
        open_metadata: Callable[[Path, Path], EntryLogMetadataStore],
        memory_bytes: int,
    ) -> None:
        self._shared = shared
        self._fs = fs
        self._open_metadata = open_metadata
        tables_bytes = min(memory_bytes // 4, TABLES_BYTES_MAX)
        self._limits = Limits(
            planner.step_bytes_max(shared.policy), memory_bytes - tables_bytes, tables_bytes
        )
        indexes = settings.index_directories or settings.ledger_directories
        self.paths = [*zip(settings.ledger_directories, indexes, strict=True)]
        self.schedules = [Schedule() for _ in self.paths]
        self.workers = [*map(self._new_worker, range(len(self.paths)))]
        self.reports: Sequence[DirectoryReport] = ()
        self.disks: Mapping[str, Disk] = {}
        self._replaced: list[DirectoryWorker] = []

    def _new_worker(self, number: int) -> DirectoryWorker:
        storage = self._shared.bookie.storage
        current = storage.current_directories[number]
        index_current, cleared = Path(self.paths[number][1], "current"), ClearedLedgers()
        collector = DirectoryCollector(
            current,
            self._fs,
            storage.directories[number],
            open_metadata=partial(self._open_metadata, current, index_current),
            is_cleared=cleared.__contains__,
            separate_index=index_current != current,
            limits=self._limits,
        )
        return DirectoryWorker(
            self._shared, collector, cleared, self.schedules[number], self._fs, index_current, number=number
        )

    @property
    def online(self) -> list[DirectoryWorker]:
        return [worker for worker in self.workers if not worker.thread.is_stopped]

    @property
    def pressed_disks(self) -> list[Disk]:
        """The disks on which the deletion of ledgers frees space."""
        return [self.disks[path] for paths in self.paths for path in paths if path in self.disks]

    @property
    def has_pressure(self) -> bool:
        return any(disk.pressure for disk in self.pressed_disks)

    def note_deleted(self, ledger_id: int) -> None:
        """Clear a ledger that the metadata store does not have."""
        self.workers[ledger_id % len(self.workers)].cleared.add(ledger_id)

    def start_sweeps(self) -> None:
        for worker in self.online:
            worker.start_collection()

    def follow_policy(self) -> None:
        """Adopt the shared policy after a reload."""
        self._limits.step_bytes_max = planner.step_bytes_max(self._shared.policy)
        for worker in self.workers:
            worker.follow_policy()

    def update_disks(self, reports: Sequence[DirectoryReport]) -> None:
        self.reports, self.disks = reports, disks_by_path(self._shared.policy, reports)
        for worker, paths in zip(self.workers, self.paths, strict=True):
            worker.update_disks(*map(self.disks.get, paths))

    def replace_changed(self) -> None:
        """Replace the workers of the directories that went offline or online."""
        for number, old in enumerate(self.workers):
            if old.collector.storage is not self._shared.bookie.storage.directories[number]:
                old.stop()
                self._replaced.append(old)
                self._shared.attempts.forget(str(old.collector.directory))
                self.workers[number] = self._new_worker(number)

    async def close_replaced(self, number: int) -> None:
        directory = self.workers[number].collector.directory
        for worker in [each for each in self._replaced if each.collector.directory == directory]:
            await worker.thread.close()
            self._replaced.remove(worker)

    async def close(self) -> None:
        for worker in self.workers:
            worker.stop()
        for worker in [*self._replaced, *self.workers]:
            await worker.thread.close()
