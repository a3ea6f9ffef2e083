"""Constructs the components of a bookie from its settings. Nothing here blocks or starts anything."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from bkctl.config.bookie import BookieSettings, scrub_window
from bkctl.config.fields import is_auto, nominal
from bkctl.config.memory_budget import MemoryBudget
from bkctl.formats.bookie_identity import BookieIdentity
from bkctl.formats.disk_parts import Capacity
from bkctl.formats.ledger_identity import provisional_identity
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.server.admission.denial_check import DenialCheck
from bkctl.server.admission.fence_check import FenceCheck
from bkctl.server.admission.fence_lookup import FenceLookup
from bkctl.server.admission.overwrite_lookup import OverwriteLookup
from bkctl.server.bookie import Bookie
from bkctl.server.component import BookieView
from bkctl.server.directories.isolation import FailureIsolation
from bkctl.server.directories.markers import ReplicaMarkers
from bkctl.server.disk_monitor import DirectoryReport
from bkctl.server.gc.collector import GarbageCollector
from bkctl.server.gc.index_compaction import IndexCompaction
from bkctl.server.gc.ledgers import GarbageLedgerFinder, GcRateLimits
from bkctl.server.gc.replica_check import ListingPeers
from bkctl.server.integrity.check import IntegrityCheck
from bkctl.server.life_cycle.ledger_identifier import LedgerIdentifier
from bkctl.server.life_cycle.recovery_check import RecoveryCheck
from bkctl.server.life_cycle.succession import Successions
from bkctl.server.phases import BookieContext, OpenDisks
from bkctl.server.requests.add_coalescer import AddCoalescer, coalescing_interval_s
from bkctl.server.requests.auth_setup import AuthSetup, Credentials
from bkctl.server.requests.listener import Listener
from bkctl.server.requests.reads import ReadProcessor
from bkctl.server.requests.v2 import RequestProcessor
from bkctl.server.requests.v3 import RequestProcessorV3
from bkctl.server.rollback.deletions import Deletions
from bkctl.server.rollback.reconciler import Reconciler
from bkctl.server.rollback.retained import RetainedLedgers
from bkctl.server.scrub.environment import SCAN_BYTES_MAX, ScrubEnvironment
from bkctl.server.scrub.service import Scrubber
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.checkpoint import Checkpointer, VolumeLabels
from bkctl.storage.index import LOCATIONS_NAME
from bkctl.storage.journal.writer import Journal
from bkctl.storage.ledger_storage import LedgerStorage

Flush = Callable[[], Awaitable[None]]


def new_guard(
    settings: BookieSettings, disks: OpenDisks, retained: RetainedLedgers, flush: Flush
) -> StoreGuard:
    checked, labels = disks.checked_store, disks.labels
    reconciler = Reconciler(
        checked, disks.storage, retained, checks_first_adds=settings.check_first_adds, flush=flush
    )
    return StoreGuard(checked, reconciler, commit_labels=labels.commit, on_raised=labels.request_update)


def new_deletions(
    settings: BookieSettings,
    disks: OpenDisks,
    guard: StoreGuard,
    retained: RetainedLedgers,
    delete_ledger: Callable[[int], None],
) -> Deletions:
    return Deletions(
        disks.checked_store,
        disks.storage,
        guard,
        retained,
        deletes_on_oxia=settings.oxia_delete_ledgers,
        delete_ledger=delete_ledger,
        commit_labels=disks.labels.commit,
    )


def new_bookie(
    settings: BookieSettings,
    budget: MemoryBudget,
    storage: LedgerStorage,
    journals: Sequence[Journal],
    guard: StoreGuard,
    identifier: LedgerIdentifier,
    fence_lookup: FenceLookup,
    markers: ReplicaMarkers,
    checkpoint_wanted: asyncio.Event,
    overwrite_lookup: OverwriteLookup,
) -> Bookie:
    def note_new_ledger(ledger_id: int) -> bytes:
        guard.note_new_ledger(ledger_id)
        identifier.note_new_ledger(ledger_id)
        return provisional_identity(guard.store_time_ms())

    fence_check = None
    if settings.check_first_adds:
        fence_check = FenceCheck(
            fence_lookup,
            held_bytes_max=budget.queued_add_bytes,
            waits_briefly=fence_lookup.waits_briefly,
        )
    bookie = Bookie(
        storage,
        journals,
        queued_bytes_max=budget.queued_add_bytes,
        request_checkpoint=checkpoint_wanted.set,
        history=guard.history,
        on_new_ledger=note_new_ledger,
        on_offline_ledger=markers.watch,
        journal_version=settings.journal_format,
        fence_check=fence_check,
        overwrite_lookup=overwrite_lookup,
    )
    adds = bookie.statistics.adds
    storage.devices.added_bytes = lambda: adds.size_bytes
    return bookie


def new_read_processor(context: BookieContext, bookie: Bookie, successions: Successions) -> ReadProcessor:
    settings, denials, recoveries = context.settings, None, None
    if settings.check_first_adds:
        denials = DenialCheck(context.store, context.bookie_id, context.tasks.spawn)
        recoveries = RecoveryCheck(context.store, successions, context.tasks.spawn, denials.note_metadata)
    return ReadProcessor(
        bookie,
        denials,
        settings.directory_timeout_s,
        recoveries,
        context.budget.disk_reads_bytes,
    )


def new_listener(
    view: BookieView,
    bookie: Bookie,
    reads: ReadProcessor,
    successions: Successions,
    credentials: Credentials,
    capacity: Callable[[Sequence[int]], Capacity],
) -> Listener:
    settings = view.settings
    identity = BookieIdentity(view.bookie_id, view.instance_id or "")
    v3 = RequestProcessorV3(bookie, reads, capacity, identity, successions)
    requests = RequestProcessor(bookie, reads, v3, batch_read_bytes_max=settings.batch_read_bytes_max)
    interval_s = coalescing_interval_s(settings)
    coalescer = AddCoalescer(bookie, interval_s) if interval_s else None
    return Listener(
        requests,
        settings,
        view.budget,
        AuthSetup.of(credentials.keys, credentials.authenticator, v3),
        coalescer,
    )


def _background_bytes(context: BookieContext) -> int:
    """Return each directory's memory for background work: half for the GC, and a quarter for scrubs."""
    return context.budget.background_bytes // len(context.settings.ledger_directories)


def new_collector(
    context: BookieContext,
    bookie: Bookie,
    deletions: Deletions,
    checkpointer: Checkpointer,
    labels: VolumeLabels,
    peers: ListingPeers | None,
) -> GarbageCollector:
    settings = context.settings
    rate = GcRateLimits.of(settings)
    return GarbageCollector(
        settings,
        bookie,
        GarbageLedgerFinder(deletions, bookie.storage, rate, peers, bookie.removals),
        checkpointer,
        context.environment.fs,
        open_metadata=context.environment.open_log_metadata,
        shared_fs=context.threads.fs,
        labels=labels,
        spawn=context.tasks.spawn,
        memory_bytes=_background_bytes(context) // 2,
        bookie_id=context.bookie_id,
    )


def new_index_compaction(
    settings: BookieSettings, storage: LedgerStorage, disk_reports: Callable[[], Sequence[DirectoryReport]]
) -> IndexCompaction:
    indexes = settings.index_directories or settings.ledger_directories
    paths = [Path(index, "current", LOCATIONS_NAME) for index in indexes]
    return IndexCompaction(storage, paths, index_interval_s(settings), disk_reports)


def index_interval_s(settings: BookieSettings) -> int | None:
    interval_s = settings.index_compaction_interval_s
    return None if is_auto(interval_s) else nominal(interval_s)


def new_integrity_check(
    context: BookieContext, bookie: Bookie, peers: ListingPeers | None, flush: Flush
) -> IntegrityCheck | None:
    """Return the integrity check, or None without peers."""
    if peers is None:
        return None
    settings = context.settings
    return IntegrityCheck(
        bookie,
        context.bookie_id,
        context.store.ledgers,
        peers,
        flush=flush,
        bytes_per_s=settings.integrity_bytes_per_s,
        separate_indexes=bool({*settings.index_directories} - {*settings.ledger_directories}),
    )


def new_scrubber(
    context: BookieContext,
    bookie: Bookie,
    isolation: FailureIsolation,
    peers: ListingPeers | None,
    flush: Flush,
) -> Scrubber | None:
    """Return the scrubber, or None without peers or if scrubbing is disabled."""
    settings = context.settings
    if peers is None or not settings.scrub_enabled:
        return None
    environment = ScrubEnvironment(
        bookie,
        context.bookie_id,
        context.store.ledgers,
        peers,
        context.environment.fs,
        markers=context.store.underreplication,
        period_s=settings.scrub_period_s,
        hours=scrub_window(settings),
        repair_bytes_per_s=settings.integrity_bytes_per_s,
        repair_limiter=RateLimiter(settings.integrity_bytes_per_s),
        flush=flush,
        suspect_disk=isolation.suspect,
        scan_bytes_max=min(_background_bytes(context) // 4, SCAN_BYTES_MAX),
    )
    return Scrubber(environment)
