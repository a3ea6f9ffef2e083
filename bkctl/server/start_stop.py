"""Starts and stops a bookie's components in the right order.

Startup: bind the port, determine the identity, check the labels, lock the usable directories, validate
cookies, open the admin component and the storage, check for a metadata rollback, record lost data and replay
the journals (see `phases`). Then construct the `BookieServer`, start the journals, take a checkpoint, raise
the generations, find the open ledgers, accept connections, and register.

Shutdown: unregister, close the port, raise the store's generation, take a final checkpoint, update the
labels, stop the garbage collector, journals, storage and admin component, and remove the DIRTY files.
It is abandoned after `stop_timeout_s`.

Killing the process at any point loses no data, because the journal holds everything that was acknowledged,
and the next startup replays it.

Source: upstream EmbeddedServer, BookieImpl.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.config.memory_budget import MemoryBudget, plan_memory
from bkctl.formats.disk_parts import Capacity
from bkctl.formats.service_info import (
    BOOKIE_RPC,
    HOST_PROPERTY,
    IDENTITY_PROPERTY,
    BookieServiceInfo,
    Endpoint,
)
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.runtime import running_time
from bkctl.runtime.timestamps import now_ms
from bkctl.server import assembly
from bkctl.server.admission.fence_lookup import FenceLookup
from bkctl.server.admission.known_fences import KnownFences
from bkctl.server.admission.overwrite_lookup import OverwriteLookup
from bkctl.server.admission.startup_scan import StartupScan
from bkctl.server.bookie import Token
from bkctl.server.checkpoints import CheckpointSchedule
from bkctl.server.component import BookieView, Component
from bkctl.server.directories.isolation import FailureIsolation
from bkctl.server.directories.manager import DirectoryManager
from bkctl.server.directories.markers import ReplicaMarkers
from bkctl.server.directories.threads import DirectoryThreads
from bkctl.server.disk_checks import DiskChecks
from bkctl.server.disk_monitor import DirectoryState
from bkctl.server.disk_watchdog import DiskWatchdog
from bkctl.server.environment import Environment, Port
from bkctl.server.fd_limit import warn_if_limit_is_low
from bkctl.server.gc.replica_check import ListingPeers
from bkctl.server.identity import bookie_address, bookie_id_of
from bkctl.server.integrity.unclean_shutdown import clear_dirty
from bkctl.server.journal_callbacks import JournalCallbacks
from bkctl.server.life_cycle.ledger_identifier import LedgerIdentifier
from bkctl.server.life_cycle.succession import Successions
from bkctl.server.mode import BookieMode
from bkctl.server.phases import (
    BookieContext,
    OpenDisks,
    ReplayedJournals,
    check_disks,
    open_disks,
    replay_journals,
)
from bkctl.server.read_only import ReadOnlyPolicy, journal_key
from bkctl.server.reloader import Reloader
from bkctl.server.replay import ReplayCallback, ReplayLog
from bkctl.server.requests.auth_setup import Credentials
from bkctl.server.rollback.retained import RetainedLedgers
from bkctl.server.saturation.monitor import SaturationMonitor
from bkctl.server.scrub.service import Scrubber
from bkctl.server.state_publisher import StatePublisher
from bkctl.server.statistics import BookieStatistics
from bkctl.server.status_files import StatusFiles
from bkctl.server.tasks import BookieTasks
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.writer import Journal
from bkctl.types import Address, BookieId

log = logging.getLogger("bkctl.server.lifecycle")  # the released name, on which operators may filter logs

_STOP_MARGIN_S = 15  # for the steps before and after the last flush


def stop_timeout_s(settings: BookieSettings) -> int:
    """Return the time after which a bookie abandons its shutdown."""
    return settings.directory_timeout_s + _STOP_MARGIN_S


async def start_bookie(
    settings: BookieSettings,
    store: MetadataStore,
    environment: Environment,
    component: Component | None = None,
    peers: ListingPeers | None = None,
    *,
    credentials: Credentials | None = None,
    host: str = "",
    replaying: ReplayCallback | None = None,
    on_identified: Callable[[BookieId], object] = lambda _bookie_id: None,
) -> "BookieServer":
    """Start a bookie, and return it once it has registered. On failure, everything is closed again.

    Args:
        peers: Gives access to other bookies, from which lost entries are copied.
        credentials: The TLS keys and the authenticator, if the caller has already loaded them.
        host: The host to advertise, if the caller has already resolved it.
        replaying: Receives the progress of the replay, which is logged by default.
        on_identified: Receives the bookie's id as soon as the port is bound.

    Raises:
        BookieStartError, BadInputError: The bookie cannot start.
        MetadataStoreError: The metadata store is unusable.
    """
    credentials, started_s = credentials or Credentials.load(settings), time.monotonic()
    exits, tasks = AsyncExitStack(), BookieTasks()
    threads = DirectoryThreads(settings, environment.fs, environment.new_pool)
    try:
        # The port comes first, so that a second instance fails at once without side effects.
        port = await environment.open_port(settings)
        exits.push_async_callback(port.close)
        address = Address(host, port.number) if host else bookie_address(settings, port.number)
        bookie_id = bookie_id_of(settings, address)
        on_identified(bookie_id)
        credentials.guard_renewals(settings, address.host)
        warn_if_limit_is_low(len(settings.ledger_directories))
        budget = plan_memory(settings, environment.memory_limit())
        _log_budget(budget)
        context = BookieContext(settings, budget, bookie_id, store, environment, threads, tasks, exits)
        checked = await check_disks(context)
        policy = ReadOnlyPolicy(settings)
        view = BookieView(
            reloader=Reloader(settings),
            budget=budget,
            store=store,
            bookie_id=bookie_id,
            address=address,
            instance_id=checked.instance_id,
            started_s=started_s,
            keys=credentials.keys,
            read_only_reasons=policy.reasons,
            threads=threads,
            disk_space=checked.monitor.ledger_space,
            is_offline=checked.monitor.is_ignored,
            endpoints=(Endpoint("bookie", address.host, address.port, BOOKIE_RPC),),
        )
        if component is not None:
            exits.push_async_callback(component.close)
            view.endpoints += tuple(await component.open(view))
        disks = await open_disks(context, checked)
        replayed = await replay_journals(context, disks, replaying or ReplayLog())
        server = view.server = BookieServer(
            context, view, disks, replayed, policy, credentials, component, peers
        )
        await server.serve(disks, replayed, port)
    except BaseException:
        tasks.cancel_all()
        await exits.aclose()
        threads.control.shutdown(wait=False)
        raise
    return server


def _log_budget(budget: MemoryBudget) -> None:
    is_detailed = log.isEnabledFor(logging.DEBUG) or not budget.fits
    figures = budget.describe() if is_detailed else budget.describe_total()
    log.info("memory budget (%s): %s", budget.limit.origin, figures)
    if not budget.fits:
        log.warning("the bookie may run out of memory: %s; %s", *budget.describe_excess())


class BookieServer:
    """The components of one bookie, which `start_bookie` returns. Implements `RunningBookie`.

    Attributes:
        failed: Receives the error if the bookie can no longer serve.
        crashed: Whether the previous run did not shut down cleanly.
        abandoned: Whether `stop` left files open because a disk hangs. The process must then exit.
        integrity: None without peers.
        scrubber: None without peers, or if scrubbing is disabled.
    """

    def __init__(
        self,
        context: BookieContext,
        view: BookieView,
        disks: OpenDisks,
        replayed: ReplayedJournals,
        policy: ReadOnlyPolicy,
        credentials: Credentials,
        component: Component | None,
        peers: ListingPeers | None,
    ) -> None:
        """Connect the components. This neither blocks nor starts anything."""
        settings, store, tasks = context.settings, context.store, context.tasks
        storage, directories, labels = disks.storage, disks.directories, disks.labels
        self._context, self._component, self._peers = context, component, peers
        self.view, self.failed = view, tasks.failed
        self.settings, self.store = settings, store
        self.bookie_id, self.address = view.bookie_id, view.address
        self.crashed, self.abandoned = replayed.crashed, False
        self.storage, self.directories, self.labels = storage, directories, labels

        self.journals: Sequence[Journal] = [self._new_journal(*each) for each in enumerate(replayed.settings)]
        self.retained = RetainedLedgers(disks.checked_store, storage, self.flush)
        self.guard = assembly.new_guard(settings, disks, self.retained, self.flush)
        self.deletions = assembly.new_deletions(
            settings, disks, self.guard, self.retained, lambda ledger_id: self.bookie.delete_ledger(ledger_id)
        )
        self.identifier = LedgerIdentifier(
            context.bookie_id, storage, self.guard, settings.gc_metadata_reads_per_s
        )
        self.known_fences = KnownFences(context.bookie_id, storage)
        self._startup_scan = StartupScan(store, self.known_fences, settings.gc_metadata_reads_per_s)
        markers = ReplicaMarkers(store, context.bookie_id, lambda: directories.record)
        checkpoint_wanted = asyncio.Event()
        self.bookie = assembly.new_bookie(
            settings,
            context.budget,
            storage,
            self.journals,
            self.guard,
            self.identifier,
            FenceLookup(store, context.bookie_id, self.known_fences, lambda: self.successions, tasks.spawn),
            markers,
            checkpoint_wanted,
            OverwriteLookup(self.guard, peers, tasks.spawn),
        )
        self.successions: Successions = Successions(
            context.bookie_id, self.bookie, self.deletions, self.flush, tasks.spawn
        )
        self.reads = assembly.new_read_processor(context, self.bookie, self.successions)
        self.listener = assembly.new_listener(
            view, self.bookie, self.reads, self.successions, credentials, self.capacity
        )

        registration = RegistrationManager(store.tree, store.root, on_failure=tasks.fail)
        status = StatusFiles(context.environment.fs, context.threads, lambda: storage.online_directories)
        directories.hooks.changed.append(status.start_writes)
        self.mode = BookieMode(settings, policy, self.bookie, StatePublisher(registration), status)
        cpu = context.environment.cpu_limit()
        self.saturation = SaturationMonitor(settings, self.bookie, self.journals, self.listener, cpu)
        self.watchdog = DiskWatchdog(settings, self.journals, directories, self.mode, cpu)
        self.isolation = FailureIsolation(settings, directories, tasks.spawn, self.bookie.resume_writers, cpu)
        self.checkpointer = Checkpointer(
            storage,
            self.journals,
            context.threads.fs,
            require_recorded=directories.require_recorded,
            retain=directories.retention.retain,
            persisted=replayed.marks,
            labels=labels,
            wanted=checkpoint_wanted,
        )
        self.collector = assembly.new_collector(
            context, self.bookie, self.deletions, self.checkpointer, labels, peers
        )
        self._checkpoints = CheckpointSchedule(
            settings,
            self.checkpointer,
            checkpoint_wanted,
            bookie=self.bookie,
            isolation=self.isolation,
            labels=labels,
            identifier=self.identifier,
            mode=self.mode,
        )
        self.index_compaction = assembly.new_index_compaction(
            settings, storage, lambda: self.mode.policy.reports
        )
        self.integrity = assembly.new_integrity_check(context, self.bookie, peers, self.flush)
        self.scrubber = assembly.new_scrubber(context, self.bookie, self.isolation, peers, self.flush)
        self.disk_checks = DiskChecks(
            settings,
            directories,
            self.journals,
            bookie=self.bookie,
            isolation=self.isolation,
            collector=self.collector,
            mode=self.mode,
            request_checkpoint=checkpoint_wanted.set,
            fail=tasks.fail,
        )
        self.directory_manager = DirectoryManager(
            settings,
            directories,
            cookie=disks.validation.cookie,
            isolation=self.isolation,
            deletions=self.deletions,
            labels=labels,
            markers=markers,
            integrity=self.integrity,
            flush=self.flush,
            spawn=tasks.spawn,
        )
        self.collector.on_freed.append(self.disk_checks.request_after_current)
        self._follow_directories()
        view.reloader.checks.append(self.disk_checks.check_settings)
        view.reloader.observers.append(self._reconfigure)

    def _reconfigure(self, settings: BookieSettings) -> None:
        """Pass reloaded settings to every component that uses one of them."""
        self.settings = settings
        self.collector.reconfigure(settings)
        self.disk_checks.reconfigure(settings)
        self._checkpoints.reconfigure(settings)
        self.index_compaction.set_interval(assembly.index_interval_s(settings))
        self.identifier.limiter.set_rate(settings.gc_metadata_reads_per_s)
        self._startup_scan.limiter.set_rate(settings.gc_metadata_reads_per_s)
        if self.integrity is not None:
            self.integrity.limiter.set_rate(settings.integrity_bytes_per_s)
        if self.scrubber is not None:
            self.scrubber.reconfigure(settings)

    def capacity(self, awaited_bytes: Sequence[int] | None = None) -> Capacity:
        """Return what the bookie still accepts.

        A client's request has `awaited_bytes`. Unless that is empty, it is what repairs wait to send to each
        pool, which the bookie then frees.
        """
        capacity = self.disk_checks.capacity()
        if awaited_bytes is None:
            return capacity
        self.collector.expect_copies()
        if len(awaited_bytes) == len(capacity.pool_copy_bytes):
            self.collector.free_for_repairs([awaited_bytes[pool] for pool in capacity.directory_pools])
        return capacity

    @property
    def statistics(self) -> BookieStatistics:
        return self.bookie.current_statistics()

    async def flush(self) -> None:
        """Take a checkpoint; see `CheckpointSchedule.take`."""
        await self._checkpoints.take()

    # -- journals ----------------------------------------------------------------------------------

    def _new_journal(self, number: int, settings: JournalSettings) -> Journal:
        calls = JournalCallbacks(asyncio.get_running_loop(), lambda: self.bookie)
        return self._context.environment.new_journal(
            settings,
            completed=calls.completed,
            may_respond=calls.may_respond,
            failed=partial(calls.post, self._journal_failed, settings.directory),
            stalled=partial(calls.post, self._journal_stalled, number),
            resumed=partial(calls.post, self._journal_resumed, number),
        )

    def _journal_stalled(self, number: int, tokens: list[Token]) -> None:
        directory = self.settings.journal_directories[number]
        self.mode.policy.set_reason(journal_key(number), f"no room for the journal in {directory}")
        self.mode.publish_soon()
        if tokens:
            self.bookie.reject_stalled(number, tokens)

    def _journal_resumed(self, number: int) -> None:
        self.mode.policy.set_reason(journal_key(number), None)
        self.mode.publish_soon()

    def _journal_failed(self, directory: Path, error: BaseException) -> None:
        self._context.tasks.fail(
            OSError(
                f"the journal in {directory} cannot be written or synced ({error}); all acknowledged adds"
                " were synced: check the disk and restart the bookie, which replays the journal"
            )
        )

    # -- ledger directories ------------------------------------------------------------------------

    def _follow_directories(self) -> None:
        """Adapt the components whenever a ledger directory goes offline or comes online."""
        hooks = self.directories.hooks
        hooks.changed.append(self.successions.note_directories_changed)
        hooks.changed.append(self.labels.request_update)
        hooks.changed.append(self.collector.directories_changed)
        hooks.changed.append(self.index_compaction.directories_changed)
        if self.scrubber is not None:
            hooks.changed.append(partial(self._attach, self.scrubber))
            hooks.joining.append(self.scrubber.load)
            hooks.closing.append(self.scrubber.detach)
        hooks.changed.append(self.disk_checks.request)
        hooks.changed.append(self.bookie.resume_writers)
        hooks.closing.append(self.collector.close_replaced)

    def _attach(self, scrubber: Scrubber) -> None:
        for slot in self.directories.slots:
            if slot.in_service and not self.view.stopping:
                scrubber.attach(slot.number, scrub_now=self.view.serving)

    # -- startup -----------------------------------------------------------------------------------

    async def serve(self, disks: OpenDisks, replayed: ReplayedJournals, port: Port) -> None:
        """Run the last phase of `start_bookie`, which ends with the registration."""
        context = self._context
        self.disk_checks.apply(replayed.reports)
        await self.disk_checks.make_space_for_journals(replayed.reports, replayed.marks)
        await context.run_step(self._start_journals, disks)
        await disks.preboot.finish_replay()
        await self.directories.record_replayed_fences()
        context.tasks.spawn(self.isolation.watch())
        await self._checkpoints.take_first()
        if any(report.state is DirectoryState.FULL for report in replayed.reports):
            await self.disk_checks.check()  # the replayed journal files may have been the cause
        await context.store.migration.wait_until_writable(f"bookie {context.bookie_id}")  # a replay is slow
        await self.guard.resume()
        await self.directories.update_guard()
        await disks.stale_ledgers.retain_reused(self.guard, self.retained)
        await self.labels.update(self.guard)
        await self.disk_checks.mark_dirty()
        await self.mode.restore()
        if self.settings.check_first_adds and disks.preboot.scan is not None:
            self._startup_scan.adopt(disks.preboot.scan)
        elif self.settings.check_first_adds:
            context.tasks.spawn(self._startup_scan.run())
            await self._startup_scan.wait_for_newest()
        if self.scrubber is not None:  # before the first read, which must not deny an unrepaired entry
            await self._start_scrubber(self.scrubber)
        await self.listener.open(await port.hand_over())
        context.exits.push_async_callback(self.listener.close)
        await self._register()
        context.exits.push_async_callback(self.mode.publisher.unregister)
        self._start_background_work()
        await self.directory_manager.start()
        self.view.serving = True
        if self._component is not None:
            await self._component.serving(True)

    def _start_journals(self, disks: OpenDisks) -> None:
        fs = self._context.environment.fs
        for number, journal in enumerate(self.journals):
            time_ms = now_ms()
            journal.start(time_ms, disks.preboot.last_used_journal_id(fs, number, time_ms))
            self._context.close_on_exit(journal.stop)

    async def _start_scrubber(self, scrubber: Scrubber) -> None:
        self._context.exits.push_async_callback(scrubber.close)
        for directory in self.storage.directories:
            if not directory.offline:
                await scrubber.load(directory)
        self._attach(scrubber)

    async def _register(self) -> None:
        self.mode.apply()
        view, properties = self.view, {IDENTITY_PROPERTY: "true"}
        if view.settings.host:
            properties[HOST_PROPERTY] = view.settings.host
        info = BookieServiceInfo(view.endpoints, properties)
        await self.mode.publisher.register(view.bookie_id, info, view.read_only_reasons)

    def _start_background_work(self) -> None:
        spawn, exits = self._context.tasks.spawn, self._context.exits
        spawn(self.guard.run())
        spawn(self.labels.run(self.guard, lambda: sum(journal.written for journal in self.journals)))
        spawn(self.identifier.run())
        exits.push_async_callback(self.collector.close)
        self.collector.update_disks(self.mode.policy.reports)
        spawn(self.collector.run())
        exits.push_async_callback(self.index_compaction.close)
        spawn(self.index_compaction.run())
        if self._peers is not None:
            exits.push_async_callback(self._peers.close)
        spawn(self._checkpoints.run())
        spawn(self.disk_checks.run())
        spawn(self.watchdog.run(self.saturation.sample))
        spawn(self.mode.run())

    # -- shutdown ----------------------------------------------------------------------------------

    async def stop(self) -> None:
        """Shut down in order, or set `abandoned` if a disk hangs. Call it only once.

        After a failure nothing is flushed, since the journal has all acknowledged data.
        """
        self.view.serving, self.view.stopping = False, True
        timeout_s, shutdown = stop_timeout_s(self.settings), asyncio.ensure_future(self._stop())
        try:
            await running_time.wait([shutdown], timeout_s)
        finally:
            timed_out = shutdown.cancel()
        if timed_out:
            self.abandoned = True
            log.error(
                "the shutdown is abandoned after %d s, because a disk or the metadata store does not respond;"
                " the next startup replays the journal",
                timeout_s,
            )
            return
        if not self.abandoned:
            self._context.threads.control.shutdown(wait=False)
        shutdown.result()

    async def _stop(self) -> None:
        context = self._context
        if self._component is not None:
            await self._component.serving(False)
        if not self.failed.done():
            await self.mode.publisher.unregister()  # before any step that may wait for a disk
            # A failed directory that is still in service would block the last labels.
            await self.isolation.isolate_failures()
        await self.directories.stop()
        context.tasks.cancel_all()
        clean = not self.failed.done()
        if clean:
            self.bookie.read_only = True
            await self.listener.close()
        if self.scrubber is not None:  # it may wait for a disk, so clients are sent away first
            await self.scrubber.close()
        if clean:
            await self.guard.close()
            clean = await self._checkpoints.take_last(self.failed)
            with suppress(OSError):  # the next start finds the stale directory
                await self.labels.update(self.guard)
        if clean and not self.directories.blocked:  # the integrity check may have finished just now
            await self.directories.update_guard()
        await self.labels.close()
        self.reads.close()
        self.abandoned = self.directories.blocked or self.labels.blocked
        try:
            if clean:  # while the directories are still pinned
                await context.run_step(clear_dirty, self.storage.online_directories, context.environment.fs)
        finally:
            if not self.abandoned:
                await context.exits.aclose()
