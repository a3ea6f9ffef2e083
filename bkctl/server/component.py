"""The interface between a bookie and its auxiliary services, such as the admin API."""

from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass
from typing import Protocol

from bkctl.config.bookie import BookieSettings
from bkctl.config.memory_budget import MemoryBudget
from bkctl.formats.disk_parts import Capacity
from bkctl.formats.service_info import Endpoint
from bkctl.metadata.store import MetadataStore
from bkctl.security.tls import ReloadingContext
from bkctl.server.bookie import Bookie
from bkctl.server.directories.directory_set import DirectorySet
from bkctl.server.directories.manager import DirectoryManager
from bkctl.server.directories.threads import DirectoryThreads
from bkctl.server.disk_checks import DiskChecks
from bkctl.server.disk_monitor import DiskSpace
from bkctl.server.disk_watchdog import DiskWatchdog
from bkctl.server.gc.collector import GarbageCollector
from bkctl.server.gc.index_compaction import IndexCompaction
from bkctl.server.integrity.check import IntegrityCheck
from bkctl.server.mode import BookieMode
from bkctl.server.reloader import Reloader
from bkctl.server.requests.listener import Listener
from bkctl.server.requests.reads import ReadProcessor
from bkctl.server.rollback.deletions import Deletions
from bkctl.server.rollback.retained import RetainedLedgers
from bkctl.server.saturation.monitor import SaturationMonitor
from bkctl.server.scrub.service import Scrubber
from bkctl.server.statistics import BookieStatistics
from bkctl.storage.journal.writer import Journal
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.types import Address, BookieId


class RunningBookie(Protocol):
    """The parts of a `BookieServer` that auxiliary services may use."""

    view: "BookieView"
    settings: BookieSettings
    bookie_id: BookieId
    bookie: Bookie
    collector: GarbageCollector
    deletions: Deletions
    directories: DirectorySet
    directory_manager: DirectoryManager
    disk_checks: DiskChecks
    index_compaction: IndexCompaction
    integrity: IntegrityCheck | None
    journals: Sequence[Journal]
    listener: Listener
    mode: BookieMode
    reads: ReadProcessor
    retained: RetainedLedgers
    saturation: SaturationMonitor
    scrubber: Scrubber | None
    storage: LedgerStorage
    watchdog: DiskWatchdog

    @property
    def statistics(self) -> BookieStatistics: ...

    def capacity(self) -> Capacity:
        """Return what the bookie still accepts."""

    async def flush(self) -> None:
        """Take a checkpoint. Raises OSError or CorruptDataError."""


@dataclass(slots=True)
class BookieView:
    """What a service knows about its bookie from before the replay on. Only the bookie changes it.

    Attributes:
        instance_id: The cluster's, as in the cookies.
        started_s: The time of the start on the monotonic clock.
        keys: The TLS context of the bookie's port, if it has one.
        read_only_reasons: Empty while the bookie is writable.
        threads: The threads on which a service must access the directories.
        disk_space: Returns the space of the ledger directories in service, at the last disk check.
        is_offline: Returns whether a configured directory is offline.
        endpoints: As registered.
        server: None until the journals are replayed. Use `running` for anything but reading its state.
    """

    reloader: Reloader
    budget: MemoryBudget
    store: MetadataStore
    bookie_id: BookieId
    address: Address
    instance_id: str | None
    started_s: float
    keys: ReloadingContext | None
    read_only_reasons: Set[str]
    threads: DirectoryThreads
    disk_space: Callable[[], DiskSpace]
    is_offline: Callable[[str], bool]
    endpoints: tuple[Endpoint, ...]
    server: RunningBookie | None = None
    serving: bool = False
    stopping: bool = False

    @property
    def settings(self) -> BookieSettings:
        """The current settings, including those that were reloaded."""
        return self.reloader.settings

    @property
    def running(self) -> RunningBookie | None:
        """The bookie from its registration until its shutdown begins, and otherwise None."""
        return self.server if self.serving else None


class Component(Protocol):
    """An auxiliary service, which is open from before the replay until after the last checkpoint."""

    async def open(self, view: BookieView) -> Sequence[Endpoint]:
        """Open the service, and return the endpoints to register. Raises BookieStartError."""

    async def serving(self, yes: bool) -> None:
        """Notify the service that the bookie has registered (True), or is about to stop (False)."""

    async def close(self) -> None: ...
