"""All ledger directories of a running bookie, and the durable record of their states.

A ledger directory and its index directory change state together. Invariants:

1. A directory goes offline only while another one works. Otherwise the bookie becomes read-only, because a
   failure that affects every disk is more likely to be temporary.
2. An offline directory accepts nothing and denies nothing. No log mark advances, and no store history is
   written, until the directory record says so durably. After an earlier crash the journal still completes it.
3. The record keeps the directory's fences and tombstones, and the next disk receives them.
4. Files of a directory that was offline are served only if an operator asks for it, and only in limbo.
5. Its unflushed journal records are retained before a log mark passes them; see `retention`.
6. Nothing waits for an offline directory, except the closing of its files; see `threads`.
7. Apache BookKeeper cannot start while a directory is not online or ledgers are in limbo; see `update_guard`.

Source: none. Upstream becomes read-only or shuts down.
"""

import asyncio
import errno
import logging
from array import array
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.errors import BadInputError, BkctlError, CorruptDataError, RefusedError
from bkctl.formats.directory_record import DirectoryEntry, DirectoryRecord, ServiceState
from bkctl.formats.journal import GUARD_NAME
from bkctl.runtime import running_time
from bkctl.runtime.tasks import shielded
from bkctl.runtime.timestamps import now_ms
from bkctl.server.directories.retention import JournalRetention
from bkctl.server.directories.slot import DirectorySlot, DiskAccess, RetiredStorage
from bkctl.server.directories.startup import offline_paths
from bkctl.server.disk_monitor import DirectoryReport, DirectoryRole
from bkctl.server.tasks import Spawn
from bkctl.storage.directory_record import write_copy, write_to_journals
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import NO_SPACE, suppress_errno
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.offline_directory import OfflineDirectory
from bkctl.storage.pools import Cancel, run_in, start_in

log = logging.getLogger(__name__)

_CLOSE_WAIT_S = 10.0
_DETACHMENT_WAIT_S = 1.0
_REASON_CHARS_MAX = 1000


@dataclass(frozen=True, slots=True)
class DirectoryStatus:
    """The state of one ledger directory. `released` is False while an offline one still has open files."""

    number: int
    paths: Sequence[str]
    state: ServiceState
    reason: str
    since_ms: int
    released: bool


@dataclass(frozen=True, slots=True)
class DirectoryHooks:
    """The callbacks of the components that keep something for each directory.

    Attributes:
        changed: A directory has gone offline or come online, or the record has received its ledgers.
        recorded: The states of all directories are durable again.
        joining: Loads what the component needs from a directory that is about to serve. Raises OSError.
        closing: Waits until the component has stopped using the former storage at a position.
    """

    changed: list[Callable[[], object]] = field(default_factory=list)
    recorded: list[Callable[[], object]] = field(default_factory=list)
    joining: list[Callable[[DirectoryStorage], Awaitable[None]]] = field(default_factory=list)
    closing: list[Callable[[int], Awaitable[None]]] = field(default_factory=list)


class DirectorySet:
    """Keeps the directory record in step with the slots, on the event loop.

    Attributes:
        lock: Must be held for every change of `record` after the startup.
        started: Whether the startup has finished.
        stopped: Whether the shutdown has begun.
    """

    def __init__(
        self, settings: BookieSettings, record: DirectoryRecord, disks: DiskAccess, spawn: Spawn
    ) -> None:
        """`record` is the result of `open_storage`. Blocks."""
        self.slots = [
            DirectorySlot(number, entry.state, settings, disks) for number, entry in enumerate(record.entries)
        ]
        self.record = record
        self.disks = disks
        self.hooks = DirectoryHooks()
        self.lock = asyncio.Lock()
        self.started = self.stopped = False
        self.retention = JournalRetention(
            disks.fs,
            disks.threads.control,
            disks.storage.mark_thread,
            settings.journal_directories,
            lambda: self.record,
        )
        self._settings = settings
        self._control = disks.threads.control
        self._spawn = spawn
        self._recorded = True
        self._in_limbo = False  # whether ledgers in limbo need the guard files
        self._guard_is_current = False

    @property
    def has_several(self) -> bool:
        return len(self.slots) > 1

    @property
    def statuses(self) -> list[DirectoryStatus]:
        return [
            DirectoryStatus(
                slot.number, slot.paths, entry.state, entry.reason, entry.since_ms, slot.retired is None
            )
            for slot, entry in zip(self.slots, self.record.entries, strict=True)
        ]

    @property
    def lists_all_ledgers(self) -> bool:
        """Whether the record has the ledgers of every directory that has gone offline."""
        return not self._unlisted()

    @property
    def blocked(self) -> bool:
        """Whether a thread may be waiting for a hung disk, so that closing the storage would hang too."""
        return any(slot.blocked for slot in self.slots)

    def number_of(self, path: str) -> int:
        """Return the position of a ledger directory, given its path or its index's. Raises BadInputError."""
        for slot in self.slots:
            if Path(path) in map(Path, slot.paths):
                return slot.number
        known = ", ".join(self._settings.ledger_directories)
        raise BadInputError(f"{path} is not a ledger or index directory of this bookie, which has {known}")

    def apply_reports(self, reports: Sequence[DirectoryReport]) -> None:
        """Pass the results of a disk check to the slots."""
        ledgers = [report for report in reports if report.role is DirectoryRole.LEDGERS]
        for slot, report in zip(self.slots, ledgers, strict=True):
            slot.apply_report(report)

    def require_recorded(self) -> None:
        """Raise OSError if a change of state is not durable yet (any thread)."""
        if not self._recorded:
            raise OSError(errno.EAGAIN, "the state of the ledger directories is not recorded yet")

    def recorded_offline_paths(self) -> list[str]:
        """Return the directories that are durably offline. Raises as `require_recorded`."""
        self.require_recorded()
        return offline_paths(self._settings, self.record)

    async def find_detached(self) -> dict[int, str]:
        """Return why each directory in service is no longer at its path, without waiting for a hung disk."""
        slots = [slot for slot in self.slots if slot.in_service and not slot.stalls]
        checks = {slot.number: slot.start(slot.describe_detachment) for slot in slots}
        await running_time.wait(checks.values(), _DETACHMENT_WAIT_S)
        done = {number: check for number, check in checks.items() if check.done() and not check.exception()}
        return {number: reason for number, check in done.items() if (reason := check.result())}

    # -- startup and shutdown ----------------------------------------------------------------------

    async def open(self, replaced: Collection[Path]) -> None:
        """Make the record durable, before anything else is written. Raises OSError.

        `replaced` are the `current` directories that join empty, and whose former disks are therefore stale.
        """
        loaded = self.record
        for slot in self.slots if self.has_several else ():
            entry = self.record.entries[slot.number]
            if not slot.in_service:
                log.error("%s is offline: %s", slot.path, entry.reason)
                continue
            await run_in(self._control, slot.find_mounts, on_cancel=Cancel.ABANDON)
            if any(current in replaced for current in slot.currents):
                self.record = self.record.with_joined(slot.number, entry, now_ms())
        with suppress(OSError, CorruptDataError):  # the integrity check reports an unreadable flag
            self._in_limbo = await self._needs_integrity_check()
        if self.record.epoch:
            # A full disk may have prevented some copies of a record that only the guard files need.
            with suppress_errno(NO_SPACE if self.record is loaded and loaded.all_online else ()):
                await self.save()
        if self.has_several:
            await self._spread_integrity_flag()

    async def _needs_integrity_check(self) -> bool:
        return await run_in(self._control, self.disks.storage.needs_integrity_check, on_cancel=Cancel.ABANDON)

    async def _spread_integrity_flag(self) -> None:
        """Set the flag in every directory, because other versions set it only in the first one."""
        storage = self.disks.storage
        if await self._needs_integrity_check():
            with suppress_errno(NO_SPACE):
                await run_in(self._control, storage.set_needs_integrity_check, True, on_cancel=Cancel.ABANDON)

    async def record_replayed_fences(self) -> None:
        """Add the fences that the replay could not apply to the record. Raises OSError."""
        epoch = self.record.epoch
        for slot in self.slots:
            if isinstance(slot.storage, OfflineDirectory):
                entry = self.record.entries[slot.number]
                fenced = ascending_ids(entry.fenced, array("q", slot.storage.replayed_fences))
                if len(fenced) > len(entry.fenced):
                    self.record = self.record.with_entry(slot.number, replace(entry, fenced=fenced))
        if self.record.epoch > epoch:
            await self.save()

    def start(self) -> None:
        """Note that the startup has finished, so that each storage knows all ledgers of its directory."""
        self.started = True

    async def stop(self) -> None:
        """Allow no more changes, and give offline directories a moment to close unless they hang."""
        self.stopped = True
        retired = [slot.retired for slot in self.slots if slot.retired is not None]
        closing = [each.closing for each in retired if each.closing is not None and not each.hung]
        await running_time.wait(closing, _CLOSE_WAIT_S)

    # -- changes -----------------------------------------------------------------------------------

    async def uninterrupted(self, work: Callable[[], Awaitable[None]]) -> None:
        """Do `work`, which only a shutdown interrupts. A cancelled caller waits for it, keeping its lock."""
        if self.stopped:  # the shutdown has cancelled its tasks, and would not wait for a new one
            raise RefusedError("the bookie is shutting down; repeat the command after it has restarted")
        errors: list[Exception] = []

        async def run() -> None:
            try:
                await work()
            except (BkctlError, OSError) as error:
                errors.append(error)

        task = self._spawn(run())
        try:
            await shielded(task)
        except asyncio.CancelledError:
            await asyncio.wait([task])
            raise
        if errors:
            raise errors.pop()

    def retire(self, slot: DirectorySlot, reason: str) -> None:
        """Take a directory out of service. The caller holds the lock, and must `save` the record."""
        reason = reason[:_REASON_CHARS_MAX]
        log.error("%s goes offline: %s", slot.path, reason)
        self._recorded = False
        # During startup, the storage may lack the ledgers that only the journal has.
        slot.retire(complete=self.started)
        entry = DirectoryEntry(ServiceState.OFFLINE, 0, now_ms(), reason, slot.mounts)
        self.record = self.record.with_entry(slot.number, entry)
        _call_all(self.hooks.changed)

    async def await_closing(self, slot: DirectorySlot) -> None:
        """Give a directory that has gone offline a moment to close its files."""
        async with self.lock:  # its holder may be about to start closing the directory
            pass
        if slot.retired is not None and slot.retired.closing is not None:
            await running_time.wait([slot.retired.closing], _CLOSE_WAIT_S)

    async def join(
        self,
        slot: DirectorySlot,
        storage: DirectoryStorage,
        *,
        before_record: Callable[[], Awaitable[None]],
        after_record: Callable[[], Awaitable[None]],
    ) -> None:
        """Record that a joining directory is being restored, and put its storage in service.

        Nothing is checkpointed while the two callbacks write to its disks. If any step fails, the directory
        stays offline.
        """
        async with self.lock:
            old = self.record.entries[slot.number]
            entry = DirectoryEntry(ServiceState.RESTORING, since_ms=now_ms(), reason=old.reason)
            record = self.record.with_joined(slot.number, entry, entry.since_ms)
            self._recorded = False
            try:
                await before_record()
                await slot.start(self._write_copies, slot, record)
                await self._write(record)
                await after_record()
            except BaseException:  # some copies may have been written, so the old state needs a newer epoch
                self.record = record.with_entry(slot.number, old)
                raise
            self.record, self._recorded = record, True
            slot.join(storage)
            _call_all(self.hooks.changed)

    async def end_restoration(self, slots: Sequence[DirectorySlot]) -> None:
        """Record that these directories have all their entries again. Raises OSError."""
        async with self.lock:
            record = self.record
            for slot in slots:
                entry = DirectoryEntry(joined=record.entries[slot.number].joined, since_ms=now_ms())
                record = record.with_entry(slot.number, entry)
            self.record = replace(self.record, epoch=record.epoch + 1)  # in case only some copies are written
            await self._write(record)
            self.record = record
            for slot in slots:
                slot.restored()
        self.retention.request_release()

    # -- the record --------------------------------------------------------------------------------

    async def update_guard(self) -> bool:
        """Create the guard files if ledgers may be in limbo, or remove those that are no longer needed.

        Returns:
            Whether that has succeeded. A failure is only logged, because this bookie does not need the files.
        """
        try:
            in_limbo = await self._needs_integrity_check()
            async with self.lock:
                if in_limbo != self._in_limbo or not self._guard_is_current:
                    self._in_limbo, self._guard_is_current = in_limbo, False
                    if in_limbo and not self.record.epoch:
                        self.record = replace(self.record, epoch=1)
                    if self.record.epoch:
                        await self.save()
        except (OSError, CorruptDataError) as error:
            log.warning(
                "cannot update %s, which keeps Apache BookKeeper from starting: %s", GUARD_NAME, error
            )
            return False
        return True

    async def save_pending(self) -> None:
        """Save the record unless it is durable. The caller holds the lock. Raises OSError."""
        if not self._recorded:
            await self.save()

    async def save(self) -> None:
        """Make `record` durable. The caller holds the lock, except during startup. Raises OSError."""
        for slot, retired in self._unlisted():
            await self._list_ledgers(slot, retired)
            await self.retention.save_identities(slot.number, retired.storage)
            retired.closing = self._spawn(slot.close(self._release))
            _call_all(self.hooks.changed)
        await self._write(self.record)
        self._recorded = True
        _call_all(self.hooks.recorded)

    def _unlisted(self) -> list[tuple[DirectorySlot, RetiredStorage]]:
        return [(slot, slot.retired) for slot in self.slots if slot.retired and not slot.retired.closing]

    async def _list_ledgers(self, slot: DirectorySlot, retired: RetiredStorage) -> None:
        listing = retired.storage.stored_and_fenced
        stored, fenced = await run_in(self._control, listing, on_cancel=Cancel.ABANDON)
        entry = self.record.entries[slot.number]
        entry = replace(entry, stored=stored, fenced=fenced, complete=retired.complete)
        self.record = self.record.with_entry(slot.number, entry)

    async def _release(self, number: int) -> None:
        for release in self.hooks.closing:
            await release(number)

    async def _write(self, record: DirectoryRecord) -> None:
        writes = [
            start_in(slot.storage.thread, self._write_copies, slot, record)
            for slot in self.slots
            if slot.in_service
        ]
        await running_time.wait(writes, self._settings.directory_timeout_s)
        errors = [write.exception() if write.done() else TimeoutError("timed out") for write in writes]
        if all(errors):
            raise OSError(
                getattr(errors[0], "errno", errno.EIO), f"no ledger directory is writable: {errors[0]}"
            )
        fs, journals = self.disks.fs, [Path(path, "current") for path in self._settings.journal_directories]
        await run_in(
            self._control, write_to_journals, fs, journals, record, self._in_limbo, on_cancel=Cancel.ABANDON
        )
        self._guard_is_current = True

    def _write_copies(self, slot: DirectorySlot, record: DirectoryRecord) -> None:
        for current in slot.currents:
            write_copy(self.disks.fs, current, record)


def _call_all(callbacks: Sequence[Callable[[], object]]) -> None:
    for callback in callbacks:
        callback()
