"""Advances the generation in a bookie's directory labels, so that any earlier copy of a disk is recognized.

    write generation G to every directory  ->  write "G is committed" to each  ->  publish that in the store

A crash between any two writes leaves every directory at or above each committed generation, which is all that
`verdict` requires. The store is needed only if all disks go back together, so its outage delays nothing.

Invariants:

1. A stale directory keeps its label until its ledgers are durably in limbo and the log marks are valid.
2. A generation is committed before a start changes data, so a disk that was left out is stale afterwards.
3. An offline directory is left out only once the directory record says so durably.
4. A generation is committed after a volume has changed and before another one relies on that change, for
   example between a flush and its log mark. Volumes that pass the verdict therefore fit together, whenever
   each was copied. Only a full disk suspends this rule, because the next step may be what frees its space.
5. Every change is followed within one interval by a generation that is also published. That bounds the
   writes which an unnoticed rollback can lose.
6. A generation is also a time, and `reused_ids` relies on its age. An idle bookie therefore writes one in
   every second interval. It neither commits nor publishes it, because no data has changed.
"""

import asyncio
import errno
import logging
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.errors import BkctlError, NoNodeError
from bkctl.formats.directory_label import DirectoryLabel, Positions, PublishedLabels, describe_positions
from bkctl.metadata.api import SessionState
from bkctl.metadata.generations import Generations
from bkctl.runtime import running_time
from bkctl.runtime.tasks import wait_for
from bkctl.runtime.timestamps import now_ms
from bkctl.server.directories.directory_set import DirectorySet
from bkctl.server.directories.probe import paths_of, positions_of
from bkctl.server.directories.startup import StartPlan
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.directory_label import UnexpectedLabelError, create_label, replace_label
from bkctl.storage.fs import NO_SPACE
from bkctl.types import BookieId

log = logging.getLogger(__name__)

INTERVAL_S = 10.0  # a thousand busy bookies then write 100 small nodes a second
_STORE_TIMEOUT_S = 5.0
_POLL_S = 1.0
_CLOSE_WAIT_S = 10.0


@dataclass(slots=True)
class _Member:
    """A labelled directory. `label` is the last one that is known to be durable."""

    path: str
    positions: Positions
    label: DirectoryLabel | None
    write: asyncio.Future[OSError | None] | None = None

    @property
    def writing(self) -> bool:
        return self.write is not None and not self.write.done()


class LabelWriter:
    """Keeps the labels of one running bookie, on the event loop. Call `open`, `update` and then `run`.

    It implements `storage.checkpoint.VolumeLabels`.
    """

    def __init__(
        self,
        settings: BookieSettings,
        bookie_id: BookieId,
        plan: StartPlan,
        directories: DirectorySet,
        generations: Generations,
    ) -> None:
        self._settings = settings
        self._bookie_id = bookie_id
        self._directories = directories
        self._generations = generations
        self._fs = directories.disks.fs
        self._monitor = directories.disks.monitor
        self._threads = directories.disks.threads
        self._members = {each.path: _Member(each.path, each.positions, each.label) for each in plan.observed}
        self._stale = {each.path for each in plan.observed if each.current in plan.verdict.stale}
        self._separable = {path for slot in directories.slots if slot.separable for path in slot.paths}
        self._committed = plan.verdict.committed
        self._generation = max(self._committed, *(each.generation for each in plan.observed))
        self._joined = dict(plan.published.joined)
        self._wanted = asyncio.Event()
        self._has_checkpointed = False
        self._behind = False  # the last update has failed
        self._uncommitted = True  # a volume has changed since the last generation, as at every start
        self._changed = False  # a volume has changed since the last update
        self._lock = asyncio.Lock()  # for writing to all directories

    @property
    def blocked(self) -> bool:
        """Whether a thread may be waiting for a hung disk."""
        return any(member.writing for member in self._members.values())

    async def open(self, empty: Collection[Path]) -> None:
        """Make the former disks of the `empty` and the stale directories stale.

        Raises OSError, MetadataStoreError.
        """
        if empty or self._stale:
            async with self._lock:
                await self._advance()
            for member in self._members.values():
                if Path(member.path, "current") in empty:
                    self._joined[describe_positions(member.positions)] = self._committed
            await self._publish(create=True)

    def note_checkpoint(self) -> None:
        """Note that a checkpoint has succeeded, after which `update` gives stale directories a current label.

        `commit_changes` never does, because the start must first have checked them for reused ids.
        """
        self._has_checkpointed = True
        if self._stale:
            self.request_update()

    def note_change(self) -> None:
        """Note that a volume has changed other than by a journal write."""
        self._uncommitted = self._changed = True

    async def commit_changes(self) -> None:
        """Commit a generation after the noted changes, if there is none yet. This does not access the store.

        Raises:
            OSError: A label cannot be written, so no volume may rely on these changes yet.
        """
        async with self._lock:  # its holder may be committing them
            if not self._uncommitted:
                return
            try:
                await self._advance()
            except OSError as error:
                if error.errno not in NO_SPACE:  # `update` reports a full disk
                    raise

    async def commit(self) -> None:
        """Commit a generation after a change that has just become durable. Raises as `commit_changes`."""
        self.note_change()
        await self.commit_changes()

    def request_update(self) -> None:
        """Update the labels without waiting for the interval."""
        self._wanted.set()

    async def admit(self, number: int) -> None:
        """Label an offline ledger directory that is ready to come online. Raises OSError."""
        generation = self._next_generation()
        for path in paths_of(self._settings, number):
            member = self._members[path] = _Member(path, positions_of(self._settings, path), None)
            label = DirectoryLabel(member.positions, generation, self._committed)
            if error := await self._threads.start(path, self._write, member, label):
                raise error

    async def run(self, guard: StoreGuard, count_writes: Callable[[], int]) -> None:
        """Update the labels after each interval with a noted change, or another result of `count_writes`.

        It ends only with UnexpectedLabelError, if a directory that cannot go offline has gone back in time.
        """
        covered = idle_intervals = 0
        while True:
            await wait_for(self._wanted, INTERVAL_S)
            is_due = self._changed or self._wanted.is_set() or self._behind
            if (writes := count_writes()) != covered or is_due:
                covered, idle_intervals = writes, 0
                await self.update(guard)
            elif (idle_intervals := idle_intervals + 1) % 2 == 0:
                await self._refresh()

    async def _refresh(self) -> None:
        """Write a generation without committing it. After an error, a full update retries and reports it."""
        try:
            async with self._lock:
                await self._write_all(self._in_service(), self._next_generation())
        except OSError:
            self.request_update()

    async def update(self, guard: StoreGuard) -> None:
        """Commit a new generation if the disks and the store allow it. Raises UnexpectedLabelError."""
        self._wanted.clear()
        if self._has_checkpointed:
            self._stale.clear()
        was_behind, self._behind, self._changed = self._behind, True, False
        try:
            async with self._lock:
                await self._advance()
            if guard.store.tree.session_state is SessionState.CONNECTED:
                async with asyncio.timeout(_STORE_TIMEOUT_S):
                    await self._publish_to_own_store(guard)
                self._behind = False
        except UnexpectedLabelError:
            raise
        except (BkctlError, OSError) as error:
            is_routine = isinstance(error, BlockingIOError)  # a directory is going offline or online
            level = logging.DEBUG if was_behind or is_routine else logging.WARNING
            log.log(level, "cannot update the directory labels yet: %s", str(error) or "timed out")

    async def close(self) -> None:
        """Give the writes of an interrupted update a moment to finish."""
        await running_time.wait([each.write for each in self._members.values() if each.write], _CLOSE_WAIT_S)

    async def _publish_to_own_store(self, guard: StoreGuard) -> None:
        try:
            await self._publish(create=False)
        except NoNodeError:
            await guard.verify()  # creating the parents must not revive a deleted cluster
            await self._publish(create=True)

    async def _publish(self, *, create: bool) -> None:
        published = PublishedLabels(self._committed, self._joined)
        await self._generations.publish_labels(self._bookie_id, published, create=create)

    def _next_generation(self) -> int:
        # The time keeps a new disk from repeating the generations that only its predecessor has seen.
        self._generation = max(self._generation + 1, now_ms())
        return self._generation

    async def _advance(self) -> None:
        """Write and commit a generation. The caller holds the lock."""
        members, generation = self._in_service(), self._next_generation()
        self._uncommitted = False  # a change that is noted from now on needs another generation
        try:
            await self._write_all(members, generation)
            self._committed = generation
            await self._write_all(members, generation)
        except BaseException:
            self._uncommitted = True
            raise

    def _in_service(self) -> list[_Member]:
        excluded = self._stale.union(self._directories.recorded_offline_paths())
        return [member for path, member in self._members.items() if path not in excluded]

    async def _write_all(self, members: Collection[_Member], generation: int) -> None:
        await self._await_writes()  # those of a cancelled or failed update
        for member in members:
            label = DirectoryLabel(member.positions, generation, self._committed)
            member.write = self._threads.start(member.path, self._write, member, label)
        await self._await_writes()
        errors = {
            each.path: type(error)(error.errno, error.strerror, each.path)
            for each in self._in_service()
            if each in members and each.write is not None and (error := each.write.result())
        }
        for slot in self._directories.slots:
            slot.note_label_write(next((errors[path] for path in slot.paths if path in errors), None))
        for error in errors.values():
            raise error

    async def _await_writes(self) -> None:
        """Wait for the writes to the directories that are still in service. Raises OSError."""
        waited_s = 0.0
        while pending := {
            each.path: each.write for each in self._in_service() if each.write and each.writing
        }:
            if waited_s >= self._settings.directory_timeout_s:
                raise TimeoutError(f"{next(iter(pending))} does not respond")
            await running_time.wait(pending.values(), _POLL_S)
            waited_s += _POLL_S

    def _write(self, member: _Member, label: DirectoryLabel) -> OSError | None:
        """Write one label, and return the error, because the caller may have stopped waiting. Blocks."""
        try:
            if member.label is None:
                create_label(self._fs, Path(member.path, "current"), label)
            else:
                replace_label(self._fs, Path(member.path, "current"), member.label, label)
        except OSError as error:
            if isinstance(error, UnexpectedLabelError) and member.path in self._separable:
                self._monitor.note_replaced(member.path)  # the next disk check takes it offline
                return OSError(errno.ENOENT, "it was unmounted or replaced", member.path)
            return error.with_traceback(None)
        member.label = label
        return None
