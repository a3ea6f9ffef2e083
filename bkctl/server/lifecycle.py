"""Starts, runs and stops a bookie's components in the right order.

Startup: bind the port, determine the identity, check the labels, lock the usable directories, validate
cookies, open the admin component and the storage, check for a metadata rollback, record lost data, replay and
start the journals, take a checkpoint, raise the generations, accept connections, and register.

Shutdown: unregister, close the port, raise the store's generation, take a final checkpoint, update the
labels, stop the garbage collector, journals, storage and admin component, and remove the DIRTY files.
It is abandoned after `stop_timeout_s`.

Killing the process at any point loses no data, because the journal holds everything that was acknowledged,
and the next startup replays it.

Source: upstream EmbeddedServer, BookieImpl.
"""

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

from bkctl.config.bookie import BookieSettings, scrub_window
from bkctl.errors import CorruptDataError, RefusedError
from bkctl.formats import journal as journal_format
from bkctl.formats.bookie_identity import BookieIdentity
from bkctl.formats.directory_record import DirectoryRecord
from bkctl.formats.service_info import (
    BOOKIE_RPC,
    HOST_PROPERTY,
    IDENTITY_PROPERTY,
    BookieServiceInfo,
    Endpoint,
)
from bkctl.metadata.generations import Generations
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.timestamps import now_ms
from bkctl.security.monitor import SecurityMonitor
from bkctl.security.tls import bookie_tls_context
from bkctl.server.bookie import Bookie, Token
from bkctl.server.denial_check import DenialCheck
from bkctl.server.directories.corrupt_indexes import open_storage
from bkctl.server.directories.directory_set import DirectorySet
from bkctl.server.directories.isolation import FailureIsolation
from bkctl.server.directories.labels import LabelWriter
from bkctl.server.directories.manager import DirectoryManager
from bkctl.server.directories.markers import ReplicaMarkers
from bkctl.server.directories.probe import paths_of
from bkctl.server.directories.reused_ids import StaleLedgers
from bkctl.server.directories.slot import DiskAccess
from bkctl.server.directories.startup import (
    StartPlan,
    confirm_plan,
    offline_paths,
    plan_start_with_timeout,
    without_offline,
)
from bkctl.server.directories.threads import DirectoryThreads
from bkctl.server.disk_monitor import DirectoryReport, DirectoryState, DiskMonitor, DiskSpace
from bkctl.server.disk_watchdog import DiskWatchdog
from bkctl.server.fence_check import FenceCheck
from bkctl.server.fence_lookup import FenceLookup
from bkctl.server.gc.collector import GarbageCollector
from bkctl.server.gc.index_compaction import IndexCompaction
from bkctl.server.gc.ledgers import GarbageLedgerFinder, GcRateLimits
from bkctl.server.gc.replica_check import ListingPeers
from bkctl.server.identity import (
    bind_port,
    bookie_address,
    bookie_id_of,
    check_cookies,
    current_directories,
    lock_directories,
)
from bkctl.server.integrity.check import IntegrityCheck
from bkctl.server.integrity.preboot_check import PreBootCheck
from bkctl.server.integrity.unclean_shutdown import clear_dirty, is_dirty, mark_dirty
from bkctl.server.journal_callbacks import JournalCallbacks
from bkctl.server.read_only import CHECKPOINT, ReadOnlyPolicy, journal_key
from bkctl.server.replay import ReplayCallback, ReplayLog, replay_journal
from bkctl.server.replay_digests import check_digest
from bkctl.server.requests.add_coalescer import AddCoalescer, coalescing_interval_s
from bkctl.server.requests.auth_setup import AuthSetup, create_authenticator
from bkctl.server.requests.listener import Listener, reject_connections
from bkctl.server.requests.reads import ReadProcessor
from bkctl.server.requests.v2 import RequestProcessor
from bkctl.server.requests.v3 import RequestProcessorV3
from bkctl.server.scrub.environment import ScrubEnvironment
from bkctl.server.scrub.service import Scrubber
from bkctl.server.state_publisher import StatePublisher
from bkctl.server.statistics import BookieStatistics
from bkctl.server.storage_settings import journal_settings, storage_settings
from bkctl.server.store_guard import StoreGuard
from bkctl.server.tasks import BookieTasks
from bkctl.storage.checkpoint import Checkpointer, wait_for_disks
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.disk_executor import DiskExecutor
from bkctl.storage.fs import NO_SPACE, Fs
from bkctl.storage.index import LOCATIONS_NAME, open_log_metadata
from bkctl.storage.journal.files import read_last_marks
from bkctl.storage.journal.writer import Journal
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in, start_in
from bkctl.storage.store_history import StoreHistory
from bkctl.storage.unchecked import mark_unchecked
from bkctl.types import Address, BookieId

log = logging.getLogger(__name__)

_CHECKPOINT_RETRY_MS = 1000
_SLOW_CHECK_S = 10.0
_STOP_MARGIN_S = 15  # for the steps before and after the last flush
_OPERATOR = "an operator asked for it"


def stop_timeout_s(settings: BookieSettings) -> int:
    """Return the time after which a bookie abandons its shutdown."""
    return settings.directory_timeout_s + _STOP_MARGIN_S


class Component(Protocol):
    """An auxiliary service, such as the admin API, open from before the replay until the last checkpoint."""

    async def open(self, server: "BookieServer") -> Sequence[Endpoint]:
        """Open the service, and return the endpoints to register. Raises BookieStartError."""

    async def serving(self, yes: bool) -> None:
        """Notify the service that the bookie has registered (True), or is about to stop (False)."""

    async def close(self) -> None: ...


class BookieServer:
    """One running bookie. The future `failed` receives the error if it can no longer serve.

    `serving` is True from registration until shutdown begins. Only during that time may other code use
    `bookie`, `reads`, `storage`, `journals`, `checkpointer`, `listener`, `collector` and `index_compaction`.
    """

    def __init__(
        self,
        settings: BookieSettings,
        store: MetadataStore,
        fs: Fs,
        component: Component | None = None,
        peers: ListingPeers | None = None,
    ) -> None:
        """`peers` gives access to other bookies, from which lost entries are copied.

        Raises BadInputError if the TLS keys or authentication settings are unusable.
        """
        self.settings = settings
        self.usable_settings = settings  # without the directories that are offline
        self.store = store
        self._fs = fs
        self.threads = DirectoryThreads(settings, fs, DiskExecutor)
        self._component = component
        self._peers = peers
        self.statistics = BookieStatistics()
        self.started_s = time.monotonic()
        self.serving = False
        self.stopping = False
        self.abandoned = False  # `stop` left files open, because a disk hangs; the process must exit
        self.endpoints: tuple[Endpoint, ...] = ()  # as registered
        self._exits = contextlib.AsyncExitStack()
        self.tasks = BookieTasks()
        self._spawn, self._fail = self.tasks.spawn, self.tasks.fail
        self._checkpoint_wanted = asyncio.Event()
        self._disk_check_wanted = asyncio.Event()
        # The reasons why the bookie is read-only; empty while it is writable.
        self.read_only_reasons: set[str] = {"forceReadOnlyBookie"} if settings.force_read_only else set()
        self._disks = ReadOnlyPolicy(settings, self.read_only_reasons)
        self._monitor: DiskMonitor
        self._dirty_marked = False
        self.crashed = False  # the previous run did not shut down cleanly
        self.on_change: Callable[[], object] = lambda: None  # the mode or a directory may have changed
        self.replaying: ReplayCallback = ReplayLog()
        self.host = ""  # the host to advertise, if the process has already resolved it
        self.keys = bookie_tls_context(settings)
        self.security: SecurityMonitor | None = None  # set by the process that owns the internal client
        self.authenticator = create_authenticator(settings)
        self.failed = self.tasks.failed
        self.bookie_id: BookieId
        self.instance_id: str | None = None  # the cluster's, as in the cookies
        self.address: Address
        self.bookie: Bookie
        self.reads: ReadProcessor
        self.storage: LedgerStorage
        self.journals: Sequence[Journal]
        self.watchdog: DiskWatchdog
        self.directories: DirectorySet
        self.checkpointer: Checkpointer
        self.listener: Listener
        self.guard: StoreGuard
        self.labels: LabelWriter
        self.collector: GarbageCollector
        self.index_compaction: IndexCompaction
        self.state_publisher: StatePublisher
        self.integrity: IntegrityCheck | None = None  # set while serving, if there are peers
        self.scrubber: Scrubber | None = None  # likewise, unless it is disabled

    @property
    def disk_reports(self) -> Sequence[DirectoryReport]:
        """The results of the last disk check; empty before the first one."""
        return self._disks.reports

    @property
    def disk_space(self) -> DiskSpace:
        """The space of the ledger directories in service, at the last disk check."""
        return self._monitor.ledger_space

    # -- startup ---------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start the bookie. On failure, everything opened so far is closed again.

        Raises:
            BookieStartError, BadInputError: The bookie cannot start.
            MetadataStoreError: The metadata store is unusable.
        """
        try:
            await self._start()
        except BaseException:
            await self._exits.aclose()
            self.threads.control.shutdown(wait=False)
            raise

    async def _start(self) -> None:
        settings = self.settings
        sock = bind_port(settings)  # first, so that a second instance fails at once without side effects
        self._exits.callback(sock.close)
        rejecting = await reject_connections(sock)
        self._exits.callback(rejecting.close)
        port = sock.getsockname()[1]
        self.address = Address(self.host, port) if self.host else bookie_address(settings, port)
        self.bookie_id = bookie_id_of(settings, self.address)
        integrity, stale_ledgers = await self._open_directories()
        loop = asyncio.get_running_loop()
        journals = await run_in(
            self.threads.control, self._replay_journals, loop, integrity, on_cancel=Cancel.ABANDON
        )
        await integrity.finish_replay()
        await self.directories.record_replayed_fences()
        self._serve(journals)
        self._exits.callback(self._spawn(self.isolation.watch()).cancel)
        # Advance the mark past the replayed records, so that a bookie that is killed repeatedly replays each
        # record only once.
        try:
            await self.isolation.checkpoint(self.checkpointer.checkpoint)
            self.labels.note_checkpoint()
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self._checkpoint_failed(error)
            self._apply_read_only()
        await self.store.migration.wait_until_writable(f"bookie {self.bookie_id}")  # a replay takes time
        await self.guard.resume(self.bookie, self.flush)
        await stale_ledgers.retain_reused(self.guard)
        await self.labels.update()
        self.guard.on_raised = self.labels.request_update
        await self._mark_dirty()
        await self._start_scrubber()  # before the first read, which must not deny an unrepaired entry
        rejecting.close()
        await self.listener.open(sock)
        self._exits.push_async_callback(self.listener.close)
        await self._register()
        self._exits.push_async_callback(self.state_publisher.unregister)
        self._spawn(self.guard.run())
        self._spawn(self.labels.run(lambda: sum(journal.written for journal in self.journals)))
        self._start_collector()
        self._create_integrity_check()
        if settings.check_first_adds:
            self._spawn(self.fence_lookup.list_old_ledgers())
        self._spawn(self._checkpoint_regularly())
        self._spawn(self._watch_disks())
        self._spawn(self.watchdog.run(self._apply_read_only))
        self._spawn(self.watchdog.publish_changes(self._publish_mode))
        self.directory_manager = DirectoryManager(
            settings,
            self.directories,
            cookie=self._cookie,
            isolation=self.isolation,
            guard=self.guard,
            labels=self.labels,
            markers=self._markers,
            integrity=self.integrity,
            flush=self.flush,
            spawn=self._spawn,
        )
        await self.directory_manager.start()
        self.serving = True
        if self._component is not None:
            await self._component.serving(True)

    async def _open_directories(self) -> tuple[PreBootCheck, StaleLedgers]:
        """Check the directories and the metadata store against each other, and open the storage."""
        settings = self.settings
        generations = Generations(self.store.tree, self.store.root, self.store.layout.manager)
        published = await generations.published_labels(self.bookie_id)
        self._close_in_thread(self.threads.close)
        plan = await plan_start_with_timeout(settings, self.threads, published)
        record, stale = plan.record, plan.verdict.stale
        usable = self.usable_settings = without_offline(settings, record)
        locked = contextlib.ExitStack()
        self._close_in_thread(locked.close)
        locks = await run_in(
            self.threads.control,
            lambda: locked.enter_context(lock_directories(usable)),
            on_cancel=Cancel.ABANDON,
        )
        self.store.warn_if_experimental()
        self.store.migration.join(f"bookie {self.bookie_id}")
        await self.store.migration.wait_until_writable(f"bookie {self.bookie_id}")
        validation = await check_cookies(settings, usable, self.bookie_id, self.store, self.threads.control)
        self.instance_id = validation.cookie.instance_id or None
        offline = offline_paths(settings, record)
        self._monitor = await run_in(
            self.threads.control,
            DiskMonitor,
            settings,
            self._fs,
            offline,
            self.threads,
            on_cancel=Cancel.ABANDON,
        )
        await run_in(
            self.threads.control, confirm_plan, settings, self._fs, plan, validation, on_cancel=Cancel.ABANDON
        )
        await run_in(
            self.threads.control, mark_unchecked, self._fs, validation.empty, on_cancel=Cancel.ABANDON
        )
        await self._open_component()
        # Use threads, because replaying a large journal takes seconds and the metadata session must stay
        # alive.
        record = await run_in(
            self.threads.control,
            self._open_storage,
            record,
            [*validation.empty, *stale],
            on_cancel=Cancel.ABANDON,
        )
        access = DiskAccess(self._fs, self.storage, self.threads, self._monitor, locks)
        self.directories = await run_in(
            self.threads.control,
            DirectorySet,
            settings,
            record,
            access,
            self._spawn,
            on_cancel=Cancel.ABANDON,
        )
        self.isolation = FailureIsolation(settings, self.directories, self._spawn)
        self._cookie = validation.cookie
        self._markers = ReplicaMarkers(self.store, self.bookie_id, lambda: self.directories.record)
        self.directories.hooks.changed.append(self.directories_changed)
        self.directories.hooks.joining.append(self.prepare_directory)
        self.directories.hooks.closing.append(self.release_directory)
        await self.directories.open(validation.empty if validation.known else ())
        history = await run_in(self.threads.control, self._load_history, plan, on_cancel=Cancel.ABANDON)
        self.guard = StoreGuard(
            self.store,
            self.bookie_id,
            self.instance_id,
            self.storage,
            history,
            deletes_on_oxia=settings.oxia_delete_ledgers,
        )
        await self.guard.open(empty=bool(validation.empty or stale))
        self.labels = LabelWriter(
            settings,
            self._fs,
            plan,
            self.guard,
            self._monitor,
            self.threads,
            self.directories.recorded_offline_paths,
        )
        await self.labels.open(validation.empty)
        stale_ledgers = await run_in(
            self.threads.control, StaleLedgers, plan, self.storage, on_cancel=Cancel.ABANDON
        )
        integrity = PreBootCheck(settings, self.bookie_id, self.storage, self.store, stale)
        await integrity.admit(validation, self._fs)
        return integrity, stale_ledgers

    def _close_in_thread(self, close: Callable[[], object]) -> None:
        """Register a step of the shutdown that blocks."""
        self._exits.push_async_callback(lambda: run_in(self.threads.control, close, on_cancel=Cancel.ABANDON))

    async def _open_component(self) -> None:
        address = self.address
        self.endpoints = (Endpoint("bookie", address.host, address.port, BOOKIE_RPC),)
        if self._component is not None:
            self._exits.push_async_callback(self._component.close)
            self.endpoints += tuple(await self._component.open(self))

    def _open_storage(self, record: DirectoryRecord, lost: Sequence[Path]) -> DirectoryRecord:
        self.storage = LedgerStorage(storage_settings(self.settings), self._fs)
        record = open_storage(self.storage, self.settings, record, lost)
        self._close_in_thread(self.storage.close)
        self.usable_settings = without_offline(self.settings, record)
        return record

    def _load_history(self, plan: StartPlan) -> StoreHistory:
        currents = plan.newest_first(self.storage.online_directories)
        history = StoreHistory(self.threads.fs, currents, self.directories.check_writable)
        history.replicate()
        history.directories = self.storage.online_directories
        return history

    def _replay_journals(self, loop: asyncio.AbstractEventLoop, integrity: PreBootCheck) -> list[Journal]:
        """Replay all journals and flush, then return the journals, started and ready for appends."""
        self.crashed = is_dirty(self.storage.online_directories)
        journal_currents = current_directories(self.settings.journal_directories)
        journals = []
        for number, directory in enumerate(journal_currents):
            calls = JournalCallbacks(loop, lambda: self.bookie)
            if (mark := integrity.replay_start(self._fs, number)) is not None:
                replay_journal(
                    directory,
                    self._fs,
                    mark,
                    self.storage,
                    skip_invalid=self.settings.journal_skip_invalid,
                    skipped=partial(integrity.journal_skipped, number),
                    replaying=self.replaying,
                    check_digest=partial(check_digest, self.store.ledgers, loop),
                )
            journals.append(
                Journal(
                    journal_settings(self.settings, directory),
                    self._fs,
                    completed=calls.completed,
                    failed=partial(calls.post, self._journal_failed, directory),
                    stalled=partial(calls.post, self._journal_stalled, number),
                    resumed=partial(calls.post, self._journal_resumed, number),
                )
            )
        self.storage.flush_all()
        self.journals = journals
        self.watchdog = DiskWatchdog(self.settings, journals, self.storage, self._disks)
        self._apply_disk_reports(self._monitor.check())
        self._drop_journal_backups()
        for number, journal in enumerate(journals):
            time_ms = now_ms()
            journal.start(time_ms, integrity.last_used_journal_id(self._fs, number, time_ms))
            self._close_in_thread(journal.stop)
        self.checkpointer = Checkpointer(
            self.storage,
            journals,
            self.threads.fs,
            check_directories=self.directories.check_writable,
            timeout_s=self.settings.directory_timeout_s if len(self.storage.directories) > 1 else math.inf,
            retain=self.directories.retention.retain,
        )
        return journals

    def _serve(self, journals: list[Journal]) -> None:
        settings = self.settings
        self.fence_lookup = FenceLookup(self.store, self.bookie_id, self.storage, self._spawn)
        self.bookie = Bookie(
            self.storage,
            journals,
            queued_bytes_max=settings.queued_add_bytes_max,
            request_checkpoint=self._checkpoint_wanted.set,
            statistics=self.statistics,
            explicit_lac_journaled=settings.journal_format >= journal_format.VERSION_EXPLICIT_LAC,
            fence_check=FenceCheck(self.fence_lookup, held_bytes_max=settings.queued_add_bytes_max)
            if settings.check_first_adds
            else None,
        )
        self.bookie.on_offline_ledger = self._markers.watch
        self._apply_read_only()
        denials = DenialCheck(self.store, self.bookie_id, self._spawn) if settings.check_first_adds else None
        self.reads = ReadProcessor(self.bookie, self.settings.read_share_min, denials)
        identity = BookieIdentity(self.bookie_id, self.instance_id or "")
        v3 = RequestProcessorV3(self.bookie, self.reads, self._disk_space, identity)
        requests = RequestProcessor(
            self.bookie, self.reads, v3, batch_read_bytes_max=settings.batch_read_bytes_max
        )
        interval_s = coalescing_interval_s(settings)
        coalescer = AddCoalescer(self.bookie, interval_s) if interval_s else None
        self.listener = Listener(
            requests, settings, AuthSetup.of(self.keys, self.authenticator, v3), coalescer
        )

    async def _mark_dirty(self) -> None:
        try:
            currents, synced = self.storage.online_directories, self.settings.journal_sync
            await run_in(
                self.threads.control,
                partial(mark_dirty, currents, self.threads.fs, synced=synced),
                on_cancel=Cancel.ABANDON,
            )
            self._dirty_marked = True
            self._disks.set_reason("dirty", None)
        except OSError as error:  # without the marker, no entry may be added
            self._disks.set_reason("dirty", f"cannot mark the bookie as running: {error}")

    def _disk_space(self) -> tuple[int, int]:
        space = self.disk_space
        return space.total_bytes, space.free_bytes

    def _start_collector(self) -> None:
        settings = self.settings
        rate = GcRateLimits(
            settings.gc_metadata_reads_per_s,
            settings.gc_over_replicated_at_once,
            settings.integrity_bytes_per_s,
        )
        self.collector = GarbageCollector(
            settings,
            self.bookie,
            GarbageLedgerFinder(self.guard, self.storage, rate, self._peers, self.bookie.pending_deletion),
            self.checkpointer,
            self._fs,
            open_metadata=open_log_metadata,
            shared_fs=self.threads.fs,
        )
        self._exits.push_async_callback(self.collector.close)
        self._spawn(self.collector.run())
        indexes = settings.index_directories or settings.ledger_directories
        interval_s = settings.index_compaction_interval_s
        paths = [Path(index, "current", LOCATIONS_NAME) for index in indexes]
        self.index_compaction = IndexCompaction(self.storage, paths, interval_s)
        self._exits.push_async_callback(self.index_compaction.close)
        if interval_s > 0:
            self._spawn(self.index_compaction.run())

    def _create_integrity_check(self) -> None:
        if self._peers is None:
            return
        self._exits.push_async_callback(self._peers.close)
        self.integrity = IntegrityCheck(
            self.bookie,
            self.bookie_id,
            self.store.ledgers,
            self._peers,
            flush=self.flush,
            bytes_per_s=self.settings.integrity_bytes_per_s,
            separate_indexes=bool({*self.settings.index_directories} - {*self.settings.ledger_directories}),
        )

    # -- ledger directories ----------------------------------------------------------------------

    def directories_changed(self) -> None:
        """Adapt the components to a ledger directory that has gone offline or come online."""
        self.usable_settings = without_offline(self.settings, self.directories.record)
        self.guard.history.directories = self.storage.online_directories
        self.labels.request_update()
        if hasattr(self, "collector"):
            self.collector.directories_changed()
            self.index_compaction.directories_changed()
        self.on_change()
        self._attach_scrubber()
        self._disk_check_wanted.set()
        self.bookie.resume_writers()

    async def prepare_directory(self, directory: DirectoryStorage) -> None:
        """Load what background work needs from a directory that is about to serve. Raises OSError."""
        if self.scrubber is not None and not directory.offline:
            await self.scrubber.load(directory)

    async def release_directory(self, number: int) -> None:
        """Wait until background work has stopped using the directory that went offline at this position."""
        if self.scrubber is not None:
            await self.scrubber.detach(number)
        if hasattr(self, "collector"):
            await self.collector.close_replaced(number)

    async def _start_scrubber(self) -> None:
        settings = self.settings
        if self._peers is None or not settings.scrub_enabled:
            return
        self.scrubber = Scrubber(
            ScrubEnvironment(
                self.bookie,
                self.bookie_id,
                self.store.ledgers,
                self._peers,
                self._fs,
                markers=self.store.underreplication,
                period_s=settings.scrub_period_s,
                hours=scrub_window(settings),
                repair_bytes_per_s=settings.integrity_bytes_per_s,
                repair_limiter=RateLimiter(settings.integrity_bytes_per_s),
                flush=self.flush,
                check_directory=self._check_directory,
                suspect_disk=self.isolation.suspect,
            )
        )
        self._exits.push_async_callback(self.scrubber.close)
        for directory in self.storage.directories:
            await self.prepare_directory(directory)
        self._attach_scrubber()

    def _check_directory(self, current: Path) -> None:
        number = self.storage.current_directories.index(current)
        self._monitor.check_identity_of(paths_of(self.settings, number))

    def _attach_scrubber(self) -> None:
        for number, directory in enumerate(self.storage.directories):
            if self.scrubber is not None and not (directory.offline or self.stopping):
                self.scrubber.attach(number, scrub_now=self.serving)

    # -- registration ----------------------------------------------------------------------------

    async def _register(self) -> None:
        self._apply_read_only()
        registration = RegistrationManager(self.store.tree, self.store.root, on_failure=self._fail)
        self.state_publisher = StatePublisher(registration)
        properties = {IDENTITY_PROPERTY: "true"}
        if self.settings.host:
            properties[HOST_PROPERTY] = self.settings.host
        await self.state_publisher.register(
            self.bookie_id, BookieServiceInfo(self.endpoints, properties), self.read_only_reasons
        )

    # -- background tasks ------------------------------------------------------------------------

    async def _checkpoint_regularly(self) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.settings.flush_interval_ms / 1000):
                    await self._checkpoint_wanted.wait()
            self._checkpoint_wanted.clear()
            try:
                await self.flush()
            except (OSError, CorruptDataError) as error:
                self._checkpoint_failed(error)
                await self._publish_mode()
                await asyncio.sleep(_CHECKPOINT_RETRY_MS / 1000)
            else:
                self._disks.set_reason(CHECKPOINT, None)
                await self._publish_mode()

    def _checkpoint_failed(self, error: OSError | CorruptDataError) -> None:
        """Make the bookie read-only.

        No data is lost, because the journal keeps all records after the mark.
        """
        if self._disks.set_reason(CHECKPOINT, f"checkpoints fail: {error}"):
            log.error("checkpoint failed and will be retried: %s", error)

    async def _watch_disks(self) -> None:
        while True:
            await self._publish_mode()
            self.collector.update_disk_usage(self._disks.usage)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._disks.next_check_s):
                    await self._disk_check_wanted.wait()
            self._disk_check_wanted.clear()
            # Use a thread, so that a hanging disk does not delay reads from other disks.
            check = start_in(self.threads.control, self._monitor.check)
            while not (check.done() or self._disk_check_wanted.is_set()):
                await wait_for_disks([check], _SLOW_CHECK_S)
                if not check.done() or any(each.state is DirectoryState.FAILED for each in check.result()):
                    await self.isolation.isolate_failures()
            if self._disk_check_wanted.is_set():
                continue  # the directories have changed, so the reports are out of date
            self._apply_disk_reports(check.result())
            if self._disks.full_journals:
                await run_in(self.storage.mark_thread, self._drop_journal_backups, on_cancel=Cancel.ABANDON)
            if not self._dirty_marked:
                await self._mark_dirty()

    def _apply_disk_reports(self, reports: Sequence[DirectoryReport]) -> None:
        self.directories.apply_reports(reports)
        fatal = self._disks.apply_reports(reports)
        self._apply_read_only()
        if fatal is not None:
            self._fail(OSError(fatal))

    def _drop_journal_backups(self) -> None:
        """Delete the backups of journalMaxBackups on full disks. Runs on `mark_thread`."""
        for number in self._disks.full_journals:
            journal = self.journals[number]
            mark = read_last_marks(
                self.threads.fs, self.storage.online_directories, number, len(self.journals)
            )
            with contextlib.suppress(OSError):  # a failed disk is reported elsewhere
                if dropped := journal.delete_before(mark, backups=False):
                    log.warning("deleted %d old journal files because the disk is full", len(dropped))

    def _journal_stalled(self, number: int, tokens: list[Token]) -> None:
        directory = self.settings.journal_directories[number]
        self._disks.set_reason(journal_key(number), f"no room for the journal in {directory}")
        self._apply_read_only()
        if tokens:
            self.bookie.reject_stalled(number, tokens)
        if self.serving:
            self._spawn(self._publish_mode())

    def _journal_resumed(self, number: int) -> None:
        self._disks.set_reason(journal_key(number), None)
        if self.serving:
            self._spawn(self._publish_mode())

    def _journal_failed(self, directory: Path, error: BaseException) -> None:
        self._fail(
            OSError(
                f"the journal in {directory} cannot be written or synced ({error}); all acknowledged adds"
                " were synced: check the disk and restart the bookie, which replays the journal"
            )
        )

    async def set_read_only(self, wanted: bool) -> None:
        """Enter or leave read-only mode at an operator's request. The request does not survive a restart.

        Raises RefusedError if readOnlyModeEnabled is false.
        """
        if wanted and not self.settings.read_only_mode_enabled:
            raise RefusedError("this bookie cannot become read-only: readOnlyModeEnabled is false")
        (self.read_only_reasons.add if wanted else self.read_only_reasons.discard)(_OPERATOR)
        await self._publish_mode()

    async def flush(self) -> None:
        """Take a checkpoint, which durably writes all journaled data to the entry logs and indexes.

        Raises:
            OSError, CorruptDataError: The flush failed. No data is lost, and the next flush retries.
        """
        started_ns = self.statistics.now_ns()
        try:
            await self.isolation.checkpoint(partial(self.checkpointer.checkpoint, self.bookie.resume_writers))
        except (OSError, CorruptDataError):
            self.statistics.failed_checkpoints += 1
            raise
        self.labels.note_checkpoint()
        self.statistics.checkpoint.record(self.statistics.now_ns() - started_ns)

    def _apply_read_only(self) -> None:
        """Make the bookie reject or accept adds, according to the current read-only reasons."""
        if not hasattr(self, "bookie"):
            return  # startup applies the reasons once the bookie exists
        self.bookie.high_priority_writes = self._disks.recovery_adds
        self.bookie.read_only = bool(self.read_only_reasons)
        if self.bookie.read_only:
            # Paused adds are now rejected, so that their peers can continue with reads.
            self.bookie.resume_writers()

    async def _publish_mode(self) -> None:
        """Apply the read-only reasons, then publish the mode."""
        self._apply_read_only()
        self.on_change()
        await self.state_publisher.update(self.read_only_reasons)

    # -- shutdown --------------------------------------------------------------------------------

    async def stop(self) -> None:
        """Shut down in order, or set `abandoned` if a disk hangs.

        After a failure nothing is flushed, since the journal has all acknowledged data.
        """
        self.serving, self.stopping = False, True
        timeout_s, shutdown = stop_timeout_s(self.settings), asyncio.ensure_future(self._stop())
        try:
            await wait_for_disks([shutdown], timeout_s)
        finally:
            timed_out = shutdown.cancel()
        if timed_out:
            self.abandoned = True
            log.error(
                "the shutdown is abandoned after %d s, because a disk or the metadata store does not respond;"
                " the next startup replays the journal",
                timeout_s,
            )
        else:
            shutdown.result()

    async def _stop(self) -> None:
        if self._component is not None:
            await self._component.serving(False)
        if not self.failed.done():
            await self.state_publisher.unregister()  # before any step that may wait for a disk
            # A failed directory that is still in service would block the last labels.
            await self.isolation.isolate_failures()
        await self.directories.stop()
        self.tasks.cancel_all()
        clean = not self.failed.done()
        if clean:
            self.bookie.read_only = True
            await self.listener.close()
        if self.scrubber is not None:  # it may wait for a disk, so clients are sent away first
            await self.scrubber.close()
        if clean:
            await self.guard.close()
            clean = await self._last_checkpoint()
            with contextlib.suppress(OSError):  # the next start finds the stale directory
                await self.labels.update()
        await self.labels.close()
        self.reads.close()
        self.abandoned = self.directories.blocked or self.labels.blocked
        if not self.abandoned:
            await self._exits.aclose()
        if clean:
            await run_in(
                self.threads.control,
                clear_dirty,
                self.storage.online_directories,
                self._fs,
                on_cancel=Cancel.ABANDON,
            )

    async def _last_checkpoint(self) -> bool:
        """Take the final checkpoint and return whether it succeeded. It is abandoned if a journal fails."""
        checkpoint = asyncio.ensure_future(self.checkpointer.last_checkpoint())
        try:
            await asyncio.wait((checkpoint, self.failed), return_when=asyncio.FIRST_COMPLETED)
        finally:
            checkpoint.cancel()  # does nothing if it is done
        (error,) = await asyncio.gather(checkpoint, return_exceptions=True)
        if self.failed.done():
            return False
        if error is not None:
            log.error("the last checkpoint failed, the next startup replays the journal: %s", error)
        return error is None
