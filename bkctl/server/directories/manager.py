"""Takes a ledger directory offline or brings it online at an operator's request, and restores its entries.

`directory_set` has the invariants.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

from bkctl.config.bookie import BookieSettings
from bkctl.errors import BkctlError, BookieStartError, CorruptDataError, RefusedError
from bkctl.formats import cookie as cookie_format
from bkctl.formats.cookie import Cookie
from bkctl.formats.directory_record import DirectoryEntry
from bkctl.server.directories import join
from bkctl.server.directories.directory_set import DirectorySet
from bkctl.server.directories.isolation import FailureIsolation
from bkctl.server.directories.labels import LabelWriter
from bkctl.server.directories.markers import ReplicaMarkers
from bkctl.server.directories.reused_ids import skip_used_log_ids
from bkctl.server.directories.slot import DirectorySlot, SlotState
from bkctl.server.directories.startup import check_position, without_offline
from bkctl.server.identity import check_separate_disks, current_directories
from bkctl.server.integrity.check import IntegrityCheck
from bkctl.server.integrity.unclean_shutdown import mark_dirty
from bkctl.server.rollback.deletions import Deletions
from bkctl.server.tasks import Spawn
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import write_file
from bkctl.storage.journal.files import read_last_marks, write_last_mark
from bkctl.storage.ledger_storage import flush_now
from bkctl.storage.pools import Cancel, run_in
from bkctl.storage.unchecked import UNCHECKED

log = logging.getLogger(__name__)

_RETRY_S = 5.0


class DirectoryManager:
    """Runs an operator's directory commands one at a time, and the repairs that follow a change of state."""

    def __init__(
        self,
        settings: BookieSettings,
        directories: DirectorySet,
        *,
        cookie: Cookie,
        isolation: FailureIsolation,
        deletions: Deletions,
        labels: LabelWriter,
        markers: ReplicaMarkers,
        integrity: IntegrityCheck | None,
        flush: Callable[[], Awaitable[None]],
        spawn: Spawn,
    ) -> None:
        """`integrity` is None if the bookie has no access to other bookies."""
        self._settings = settings
        self._directories = directories
        self._cookie = cookie
        self._isolation = isolation
        self._deletions = deletions
        self._guard = deletions.guard
        self._labels = labels
        self._markers = markers
        self._integrity = integrity
        self._flush = flush
        self._spawn = spawn
        self._fs = directories.disks.fs
        self._storage = directories.disks.storage
        self._threads = directories.disks.threads
        self._commands = asyncio.Lock()
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Start the background work. With `accept_empty`, offline directories that are empty come online."""
        directories = self._directories
        directories.start()
        directories.hooks.changed.append(self._restart_tasks)
        directories.hooks.recorded.append(self._catch_up)
        self._restart_tasks()
        if directories.has_several:
            self._spawn(directories.retention.run(self._deletions))
        if self._settings.integrity_checking and self._settings.accept_empty:
            for slot in [slot for slot in directories.slots if not slot.in_service]:
                try:
                    await self.bring_online(slot.number)
                except RefusedError as error:
                    log.warning("a directory stays offline: %s", error)

    def _restart_tasks(self) -> None:
        """Restart the work that depends on the directories, so that no step spans a change."""
        directories = self._directories
        for task in self._tasks:
            task.cancel()
        if not directories.stopped:
            self._tasks = [self._spawn(self._restore())]
            if directories.lists_all_ledgers and not all(slot.in_service for slot in directories.slots):
                self._tasks.append(self._spawn(self._markers.run()))

    def _catch_up(self) -> None:
        """Write the small files that had to wait for the directory record."""
        if not self._directories.stopped:
            self._labels.request_update()
            self._spawn(self._guard.save_pending())

    # -- offline -----------------------------------------------------------------------------------

    async def take_offline(self, number: int, reason: str, *, dry_run: bool = False) -> None:
        """Flush a directory, take it offline and close its files. Nothing happens if it is offline already.

        Raises:
            RefusedError: The bookie cannot do without this directory.
            OSError: The directory is offline, but that is not durable yet.
        """
        directories, slot = self._directories, self._directories.slots[number]
        async with self._commands:
            if not slot.in_service:
                await self._isolation.isolate_failures()  # this retries a record that is not durable
                directories.require_recorded()
                return
            self._require_another(slot)
            if not slot.separable:
                raise RefusedError(f"{slot.path} also holds a journal, or files of another ledger directory")
            if dry_run:
                return
            slot.drain()
            try:
                with suppress(OSError, CorruptDataError):  # a failing disk must not prevent its replacement
                    await self._flush()
                await directories.uninterrupted(partial(self._retire, slot, reason))
            finally:
                if slot.state is SlotState.DRAINING:
                    slot.resume()
            await directories.await_closing(slot)

    def _require_another(self, slot: DirectorySlot) -> None:
        if not any(other.in_service for other in self._directories.slots if other is not slot):
            raise RefusedError(
                f"{slot.path} is the bookie's last ledger directory in service: stop or decommission the"
                " bookie instead"
            )

    async def _retire(self, slot: DirectorySlot, reason: str) -> None:
        async with self._directories.lock:
            if slot.in_service:
                self._require_another(slot)
                self._directories.retire(slot, reason)
            await self._directories.save()

    # -- online ------------------------------------------------------------------------------------

    async def bring_online(
        self, number: int, *, keep_data: bool = False, force: bool = False, dry_run: bool = False
    ) -> None:
        """Return an offline directory to service. Nothing happens if it is not offline.

        It must be empty unless `keep_data` is set. Unless `force` is set, it must be on its former mount
        point, and a kept index must belong to the kept entry logs.

        Raises:
            RefusedError: The directory is not suitable, or cannot be used.
            MetadataStoreError: The metadata store is unusable.
        """
        directories, slot = self._directories, self._directories.slots[number]
        async with self._commands:
            if slot.in_service:
                return
            await directories.await_closing(slot)
            if not slot.is_released:
                raise RefusedError(
                    f"the old files of {slot.path} are still open, because its disk or a garbage collection"
                    " does not respond: try again later, or restart the bookie"
                )
            entry = directories.record.entries[number]
            try:
                await slot.begin_join()
                check = partial(self._check_disks, slot, entry, keep_data=keep_data, force=force)
                await check()
                if not dry_run:
                    await directories.uninterrupted(partial(self._join, slot, entry, keep_data, check))
            except (OSError, CorruptDataError, BookieStartError) as error:
                raise RefusedError(f"{slot.path} stays offline: {error}") from error
            finally:
                if slot.state is SlotState.JOINING:
                    slot.abort_join()

    async def _check_disks(
        self, slot: DirectorySlot, entry: DirectoryEntry, *, keep_data: bool, force: bool
    ) -> None:
        settings, number = self._settings, slot.number
        check = partial(join.check_replacement, keep_data=keep_data, any_mount=force)
        await slot.start(check, settings, number, entry, self._cookie)
        await slot.start(check_position, settings, self._fs, number)
        if keep_data and not force:
            await slot.start(join.check_same_disks, settings, number, self._fs)

    async def _join(
        self,
        slot: DirectorySlot,
        entry: DirectoryEntry,
        keep_data: bool,
        check: Callable[[], Awaitable[None]],
    ) -> None:
        await self._flush()  # retains the records from before the failure, and no replay applies them
        storage, thread, directory = self._storage, slot.storage.thread, None
        try:
            await slot.start(self._lock_disks, slot)
            await check()  # again, because a disk may have been detached before it was pinned
            if not keep_data:
                await slot.start(self._mark_unchecked, slot)
            await slot.start(skip_used_log_ids, self._settings, slot.number, self._fs)
            directory = await run_in(thread, storage.open_directory, slot.number, on_cancel=Cancel.ABANDON)
            await self._fill(slot, directory, entry, keep_data)
            await self._directories.join(
                slot,
                directory,
                before_record=partial(self._copy_history_and_label, slot),
                after_record=partial(slot.start, self._remove_unchecked, slot),
            )
        except BkctlError, OSError:
            if directory is not None:
                await run_in(thread, storage.close_directory, directory, on_cancel=Cancel.ABANDON)
            await run_in(thread, slot.unlock_disks, on_cancel=Cancel.ABANDON)
            raise
        log.warning("%s is online again, and its entries are being restored", directory.directory.parent)

    def _lock_disks(self, slot: DirectorySlot) -> None:
        current_directories(slot.paths)
        joined = self._directories.record.with_entry(slot.number, DirectoryEntry())
        check_separate_disks(without_offline(self._settings, joined))
        slot.lock_disks()

    def _mark_unchecked(self, slot: DirectorySlot) -> None:
        for current in slot.currents:
            write_file(self._fs, current / UNCHECKED, b"", sync=True)
            self._fs.fsync_dir(current.parent)

    async def _fill(
        self, slot: DirectorySlot, directory: DirectoryStorage, entry: DirectoryEntry, keep_data: bool
    ) -> None:
        """Store what the bookie knows about the directory's ledgers, and record what it has lost."""
        directories, thread = self._directories, slot.storage.thread
        gone, unknown = await join.reconcile(
            directory,
            slot.number,
            len(directories.slots),
            entry,
            self._guard,
            fs=self._fs,
            retention=directories.retention,
            thread=thread,
            keep_data=keep_data,
        )
        await run_in(thread, self._complete_files, slot, directory, on_cancel=Cancel.ABANDON)
        for prepare in directories.hooks.joining:
            await prepare(directory)
        await self._guard.begin_incarnation()
        await self._deletions.record_lost(gone)
        # Unknown ledgers are not garbage, because the store may have gone back in the meantime.
        await self._deletions.retained.reset_directory(directory, slot.number, unknown)
        await self._labels.commit()

    def _complete_files(self, slot: DirectorySlot, directory: DirectoryStorage) -> None:
        fs, journals = self._fs, len(self._settings.journal_directories)
        directory.set_needs_integrity_check(True)
        flush_now(directory)
        for journal in range(journals):
            mark = read_last_marks(self._threads.fs, self._storage.online_directories, journal, journals)
            write_last_mark(fs, [directory.directory], journal, journals, mark)
        mark_dirty([directory.directory], fs, synced=self._settings.journal_sync)
        for current in slot.currents:
            if fs.exists(current / UNCHECKED):
                write_file(fs, current / "VERSION", cookie_format.encode(self._cookie), sync=True)

    async def _copy_history_and_label(self, slot: DirectorySlot) -> None:
        await self._guard.copy_history(slot.currents[0])
        await self._labels.admit(slot.number)

    def _remove_unchecked(self, slot: DirectorySlot) -> None:
        for current in slot.currents:
            if self._fs.exists(current / UNCHECKED):
                self._fs.unlink(current / UNCHECKED)
                self._fs.fsync_dir(current)

    # -- restoration -------------------------------------------------------------------------------

    async def _restore(self) -> None:
        """Run the integrity check, until the directories that are being restored are complete."""
        control, require_check = self._threads.control, self._storage.set_needs_integrity_check
        while True:
            try:
                restoring = [slot for slot in self._directories.slots if slot.restoring]
                if restoring:
                    await run_in(control, require_check, True, on_cancel=Cancel.ABANDON)
                await self._directories.update_guard()
                if self._integrity is not None:
                    await self._integrity.run()
                is_updated = await self._directories.update_guard()
                if (not restoring or await self._end_restoration(restoring)) and is_updated:
                    return
            except (OSError, CorruptDataError) as error:
                log.warning("the data integrity check failed and will be retried: %s", error)
                self._isolation.suspect()
            await asyncio.sleep(_RETRY_S)

    async def _end_restoration(self, slots: Sequence[DirectorySlot]) -> bool:
        control, storage = self._threads.control, self._storage
        if await run_in(control, storage.needs_integrity_check, on_cancel=Cancel.ABANDON):
            return False
        # The flag is not sufficient, because a cancelled check may have cleared it late.
        in_limbo = await run_in(control, storage.ledgers_in_limbo, on_cancel=Cancel.ABANDON)
        if in_limbo.size:
            return False
        await self._directories.end_restoration(slots)
        for slot in slots:
            log.info("%s has been restored", slot.path)
        return True
