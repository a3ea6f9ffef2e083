"""The phases of a bookie's startup that precede its construction: check the disks, open them, and replay.

Each phase needs the result of the previous one, and returns finished objects. It registers in `exits` how to
close whatever it opens. Blocking steps run on threads, because a replay takes seconds and the metadata
session must stay alive.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.config.memory_budget import MemoryBudget
from bkctl.errors import BookieStartError
from bkctl.formats.small_files import LogMark
from bkctl.metadata.generations import Generations
from bkctl.metadata.store import MetadataStore
from bkctl.server.directories.corrupt_indexes import open_storage
from bkctl.server.directories.directory_set import DirectorySet
from bkctl.server.directories.labels import LabelWriter
from bkctl.server.directories.reused_ids import StaleLedgers, skip_used_log_ids
from bkctl.server.directories.slot import DiskAccess
from bkctl.server.directories.startup import (
    StartPlan,
    confirm_plan,
    offline_paths,
    plan_start_with_timeout,
    without_offline,
)
from bkctl.server.directories.threads import DirectoryThreads
from bkctl.server.disk_monitor import DirectoryReport, DiskMonitor
from bkctl.server.environment import Environment
from bkctl.server.identity import (
    CookieValidation,
    DirectoryLocks,
    check_cookies,
    check_working_directory,
    create_directories,
)
from bkctl.server.integrity.preboot_check import PreBootCheck
from bkctl.server.integrity.unclean_shutdown import is_dirty
from bkctl.server.replay import ReplayCallback, replay_journal
from bkctl.server.replay_digests import check_digest
from bkctl.server.rollback.store_check import CheckedStore, check_store
from bkctl.server.storage_settings import journal_settings, storage_settings
from bkctl.server.tasks import BookieTasks
from bkctl.storage.journal.files import read_last_marks
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in
from bkctl.storage.store_history import StoreHistory
from bkctl.storage.unchecked import mark_unchecked
from bkctl.types import BookieId


@dataclass(frozen=True, slots=True)
class BookieContext:
    """What every phase needs. `exits` closes the bookie's resources in reverse order."""

    settings: BookieSettings
    budget: MemoryBudget
    bookie_id: BookieId
    store: MetadataStore
    environment: Environment
    threads: DirectoryThreads
    tasks: BookieTasks
    exits: AsyncExitStack

    async def run_step[*Arguments, Result](
        self, step: Callable[[*Arguments], Result], *arguments: *Arguments
    ) -> Result:
        """Run a blocking step of the startup or the shutdown. Both may be abandoned at any point."""
        return await run_in(self.threads.control, step, *arguments, on_cancel=Cancel.ABANDON)

    def close_on_exit(self, close: Callable[[], object]) -> None:
        """Register a step of the shutdown that blocks."""
        self.exits.push_async_callback(lambda: self.run_step(close))


@dataclass(frozen=True, slots=True)
class CheckedDisks:
    """Directories that are locked, and that belong to this bookie and its cluster."""

    plan: StartPlan
    locks: DirectoryLocks
    validation: CookieValidation
    monitor: DiskMonitor

    @property
    def instance_id(self) -> str | None:
        return self.validation.cookie.instance_id or None

    @property
    def lost(self) -> list[Path]:
        """The `current` directories that join empty, or that have gone back in time."""
        return [*self.validation.empty, *self.plan.verdict.stale]


@dataclass(frozen=True, slots=True)
class OpenDisks:
    """Open storage that has recorded any loss of data, and a metadata store that is not older than it."""

    validation: CookieValidation
    storage: LedgerStorage
    directories: DirectorySet
    checked_store: CheckedStore
    labels: LabelWriter
    stale_ledgers: StaleLedgers
    preboot: PreBootCheck


@dataclass(frozen=True, slots=True)
class ReplayedJournals:
    """Journals whose records the storage has applied.

    Attributes:
        marks: The log marks that the ledger directories hold.
        reports: The first disk check, which followed the flush of the replayed records.
        crashed: Whether the previous run did not shut down cleanly.
    """

    settings: Sequence[JournalSettings]
    marks: Sequence[LogMark]
    reports: Sequence[DirectoryReport]
    crashed: bool


async def check_disks(context: BookieContext) -> CheckedDisks:
    """Compare the directories' labels and cookies with the metadata store, and lock the usable ones."""
    settings, store, threads, fs = context.settings, context.store, context.threads, context.environment.fs
    generations = Generations(store.tree, store.root, store.layout.manager)
    published = await generations.published_labels(context.bookie_id)
    context.close_on_exit(threads.close)
    plan = await plan_start_with_timeout(settings, threads, published)
    responding = [each.path for each in plan.observed if each.empty or not each.failure]
    await context.run_step(check_working_directory, settings, context.bookie_id, responding)
    usable, locked = without_offline(settings, plan.record), ExitStack()
    context.close_on_exit(locked.close)
    locks = await context.run_step(lambda: locked.enter_context(context.environment.lock_directories(usable)))
    store.migration.join(f"bookie {context.bookie_id}")
    await store.migration.wait_until_writable(f"bookie {context.bookie_id}")
    validation = await check_cookies(settings, usable, context.bookie_id, store, threads.control)
    if plan.verdict.refusal:
        raise BookieStartError(plan.verdict.refusal)
    await context.run_step(create_directories, usable, locks)
    monitor = await context.run_step(DiskMonitor, settings, fs, offline_paths(settings, plan.record), threads)
    context.close_on_exit(monitor.close)
    await context.run_step(confirm_plan, settings, fs, plan, validation, monitor)
    await context.run_step(mark_unchecked, fs, validation.empty)
    return CheckedDisks(plan, locks, validation, monitor)


async def open_disks(context: BookieContext, checked: CheckedDisks) -> OpenDisks:
    """Open the storage, check the metadata store for a rollback, and record the data that may be lost."""
    settings, store, fs = context.settings, context.store, context.environment.fs
    plan, validation = checked.plan, checked.validation
    directories = await context.run_step(_open_directories, context, checked)
    storage = directories.disks.storage
    await directories.open(validation.empty if validation.known else ())
    history = await context.run_step(_load_history, plan, directories)
    checked_store = await check_store(
        store, context.bookie_id, checked.instance_id, history, storage.shared_pool, empty=bool(checked.lost)
    )
    labels = LabelWriter(settings, context.bookie_id, plan, directories, checked_store.generations)
    await labels.open(validation.empty)
    stale_ledgers = await context.run_step(StaleLedgers, plan, storage)
    preboot = PreBootCheck(settings, context.bookie_id, storage, store, plan.verdict.stale)

    async def commit_limbo() -> None:
        await directories.update_guard()  # with its cookies, Apache BookKeeper would accept an empty disk
        await labels.commit()

    await preboot.admit(validation, fs, commit_limbo)
    return OpenDisks(validation, storage, directories, checked_store, labels, stale_ledgers, preboot)


def _open_directories(context: BookieContext, checked: CheckedDisks) -> DirectorySet:
    settings, environment = context.settings, context.environment
    for number, path in enumerate(settings.ledger_directories):
        if checked.validation.known and Path(path, "current") in checked.lost:
            skip_used_log_ids(settings, number, environment.fs)
    storage = environment.new_storage(storage_settings(settings, context.budget))
    storage.devices.cpu_limit = environment.cpu_limit()
    record = open_storage(storage, settings, checked.plan.record, checked.lost)
    context.close_on_exit(storage.close)
    access = DiskAccess(environment.fs, storage, context.threads, checked.monitor, checked.locks)
    return DirectorySet(settings, record, access, context.tasks.spawn)


def _load_history(plan: StartPlan, directories: DirectorySet) -> StoreHistory:
    storage = directories.disks.storage
    currents = plan.newest_first(storage.online_directories)
    history = StoreHistory(directories.disks.threads.fs, currents, directories.require_recorded)
    history.replicate()

    def follow_directories() -> None:
        history.directories = storage.online_directories

    follow_directories()
    directories.hooks.changed.append(follow_directories)
    return history


async def replay_journals(
    context: BookieContext, disks: OpenDisks, replaying: ReplayCallback
) -> ReplayedJournals:
    """Apply all journals to the storage, and flush it."""
    return await context.run_step(_replay, context, disks, replaying, asyncio.get_running_loop())


def _replay(
    context: BookieContext, disks: OpenDisks, replaying: ReplayCallback, loop: asyncio.AbstractEventLoop
) -> ReplayedJournals:
    settings, storage, fs = context.settings, disks.storage, context.environment.fs
    crashed = is_dirty(storage.online_directories, fs)
    currents = [Path(path, "current") for path in settings.journal_directories]
    for number, current in enumerate(currents):
        if (mark := disks.preboot.replay_start(fs, number)) is not None:
            replay_journal(
                current,
                fs,
                mark,
                storage,
                skip_invalid=settings.journal_skip_invalid,
                skipped=partial(disks.preboot.journal_skipped, number),
                replaying=replaying,
                replayed=partial(disks.stale_ledgers.note_replayed, number),
                check_digest=partial(check_digest, context.store.ledgers, loop),
            )
    journals = [journal_settings(settings, current) for current in currents]
    storage.flush_all()
    reports = disks.directories.disks.monitor.check()
    marks = [
        read_last_marks(context.threads.fs, storage.online_directories, number, len(currents))
        for number in range(len(currents))
    ]
    return ReplayedJournals(journals, marks, reports, crashed)
