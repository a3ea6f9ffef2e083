"""The owner of one ledger directory of a running bookie."""

import asyncio
import enum
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.formats.directory_record import ServiceState
from bkctl.server.directories.probe import describe, is_separable, mount_point, paths_of, probe
from bkctl.server.directories.threads import DirectoryThreads
from bkctl.server.disk_monitor import DirectoryReport, DiskMonitor
from bkctl.server.identity import DirectoryLocks
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in

_STALL_TICKS = 2  # so that the requests behind a hung flush are still served within a client's timeout of 5 s
_OFFLINE_GRACE_TICKS = 5  # in which a hung directory normally goes offline, without affecting the bookie


class SlotState(enum.StrEnum):
    """The state of a `DirectorySlot`. The directory record stores only those that `ServiceState` has."""

    ONLINE = "online"
    RESTORING = "restoring"  # it serves, but its ledgers may still lack entries
    DRAINING = "draining"  # it rejects adds, because an operator is taking it offline
    CLOSING = "closing"  # it is offline, but its old files are still open
    OFFLINE = "offline"
    JOINING = "joining"  # it is offline while a disk is prepared for service


_ACCEPTING = (SlotState.ONLINE, SlotState.RESTORING)
_IN_SERVICE = (*_ACCEPTING, SlotState.DRAINING)


@dataclass(frozen=True, slots=True)
class DiskAccess:
    """The components through which a bookie uses its directories. Only a slot changes its part of them."""

    fs: Fs
    storage: LedgerStorage
    threads: DirectoryThreads
    monitor: DiskMonitor
    locks: DirectoryLocks


@dataclass(slots=True)
class RetiredStorage:
    """The storage of a directory that is CLOSING.

    Attributes:
        hung: Whether it went offline because its disk does not respond.
        closing: The task that closes its files. It starts once the directory record lists its ledgers.
        complete: Whether it knows all the ledgers of the directory.
    """

    storage: DirectoryStorage
    hung: bool
    complete: bool
    closing: asyncio.Task[None] | None = None


class DirectorySlot:
    """Owns the state of the ledger directory at one position, together with its index directory.

        ┌───────────── in service ──────────────┐
        │                                       │
        │   ONLINE ◄─── restored ─── RESTORING ◄┼──── join ──── JOINING
        │     ▲                          ▲      │                ▲   │
        │     └───────► DRAINING ◄───────┘      │     begin_join │   │ abort_join
        │             drain, resume             │                │   ▼
        └───────────────────┬───────────────────┘               OFFLINE
                            │                                      ▲
                            └──── retire ────► CLOSING ─── close ──┘

    Each transition checks the state from which it starts, and updates the storage, the threads, the disk
    monitor and the lock. `DirectorySet` makes the new state durable. The methods run on the event loop unless
    they block.

    In service, the slot also measures for how long its threads have made no progress. An overloaded disk
    completes steps, so it reaches none of these limits, however long its queue is:

    1. After 2 to 3 s it `stalls`. Stop checks no longer count on it, and its adds block no other directory.
    2. After bkctl.directoryTimeoutSeconds it `hangs`, and goes offline if it can.
    3. Otherwise it is `stuck`, and the bookie is read-only until it has flushed its write caches.

    Attributes:
        separable: Whether the directory can go offline without another one.
        mounts: The mount points of `paths` while the directory was last in service, if they are known.
        retired: The former storage while the state is CLOSING.
        label_errors: The last two errors of writing its labels, since that last succeeded.
    """

    def __init__(
        self, number: int, recorded: ServiceState, settings: BookieSettings, disks: DiskAccess
    ) -> None:
        """Take over a directory in the state that the startup has determined. Blocks."""
        self.number = number
        self.paths = paths_of(settings, number)
        self.currents = [Path(path, "current") for path in self.paths]
        self.separable = is_separable(settings, number)
        self.mounts: tuple[str, ...] = ()
        self.retired: RetiredStorage | None = None
        self.label_errors: list[OSError] = []
        self._disks = disks
        self._state = SlotState(recorded)
        self._after_drain = SlotState.ONLINE
        self._hung_ticks = 0
        self._stuck = False
        self._space: DirectoryReport | None = None
        self._probe: asyncio.Future[str | None] | None = None
        if not self.in_service:  # the startup learns of a corrupt index only after it has locked the disk
            disks.monitor.ignore(self.paths)
            self.unlock_disks()
        self._update_storage()

    @property
    def state(self) -> SlotState:
        return self._state

    @property
    def in_service(self) -> bool:
        return self._state in _IN_SERVICE

    @property
    def restoring(self) -> bool:
        """Whether the directory may lack entries, even if it is draining."""
        state = self._after_drain if self._state is SlotState.DRAINING else self._state
        return state is SlotState.RESTORING

    @property
    def path(self) -> str:
        """The configured ledger directory."""
        return self.paths[0]

    @property
    def storage(self) -> DirectoryStorage:
        """The storage at this position, which is an `OfflineDirectory` unless the slot is in service."""
        return self._disks.storage.directories[self.number]

    # -- transitions -------------------------------------------------------------------------------

    def drain(self) -> None:
        """Reject all adds, so that a flush leaves nothing in the write caches."""
        self._after_drain = self._move(_ACCEPTING, SlotState.DRAINING)

    def resume(self) -> None:
        """Accept adds again, because the directory stays in service."""
        self._move((SlotState.DRAINING,), self._after_drain)

    def retire(self, *, complete: bool) -> None:
        """Replace the storage by its stand-in, and fail everything that waits for the disk.

        The old storage keeps its content, so that reads in flight deny nothing.
        """
        self.retired = RetiredStorage(self.storage, self.hangs or self.probing, complete)
        self._move(_IN_SERVICE, SlotState.CLOSING)
        self._stuck = False
        self.storage.read_pool.abandon()
        self._disks.storage.install_stand_in(self.number)
        self._update_storage()
        self._disks.monitor.ignore(self.paths)
        self._disks.threads.abandon(self.number)

    async def close(self, release: Callable[[int], Awaitable[None]]) -> None:
        """Close the old files, so that the disk can be unmounted. This lasts as long as the disk hangs.

        `release` must wait until background work has stopped using the old storage at this position.
        """
        assert self.retired is not None
        old = self.retired.storage
        await release(self.number)
        # The stand-in's storage thread is idle, and a thread of a shared pool might never return.
        await run_in(self.storage.thread, self._close_files, old, on_cancel=Cancel.ABANDON)
        old.forget_ledgers()
        old.free_caches()
        self.retired = None
        self._move((SlotState.CLOSING,), SlotState.OFFLINE)

    async def begin_join(self) -> None:
        """Allow calls on the directory's threads again. The caller must check `is_released` first."""
        self._move((SlotState.OFFLINE,), SlotState.JOINING)
        threads = self._disks.threads
        await run_in(threads.control, threads.reset, self.number, on_cancel=Cancel.ABANDON)

    def abort_join(self) -> None:
        """Stay offline. If the caller has locked the disks, it must call `unlock_disks` first."""
        self._move((SlotState.JOINING,), SlotState.OFFLINE)

    def join(self, storage: DirectoryStorage) -> None:
        """Put the storage of the new disks in service, once the directory record says so durably."""
        self._disks.storage.install(self.number, storage)
        self._space = self._probe = None
        self.label_errors = []
        self._move((SlotState.JOINING,), SlotState.RESTORING)
        self._disks.monitor.watch(self.paths)

    def restored(self) -> None:
        """Note that no entry is missing any more."""
        if self._state is SlotState.DRAINING:
            self._after_drain = SlotState.ONLINE
        else:
            self._move((SlotState.RESTORING,), SlotState.ONLINE)

    def _move(self, sources: tuple[SlotState, ...], target: SlotState) -> SlotState:
        """Change the state, and return the previous one."""
        source = self._state
        assert source in sources, f"{self.path} cannot become {target} while it is {source}"
        self._state = target
        self._update_storage()
        return source

    def _update_storage(self) -> None:
        """Copy the state to the plain attributes that each request reads."""
        storage, space, accepting = self.storage, self._space, self._state in _ACCEPTING
        storage.offline = not self.in_service
        storage.accepts_adds = accepting and (space is None or space.accepts_adds)
        storage.accepts_recovery_adds = accepting and (space is None or space.recovery_adds)
        storage.confirms_recovery_adds = accepting

    # -- the disks ---------------------------------------------------------------------------------

    def apply_report(self, space: DirectoryReport) -> None:
        """Accept only the adds for which the last disk check has found space."""
        self._space = space
        self._update_storage()

    def note_label_write(self, error: OSError | None) -> None:
        """Note the result of writing the directory's labels."""
        self.label_errors = [] if error is None else [*self.label_errors[-1:], error]

    def start[*Arguments, Result](
        self, call: Callable[[*Arguments], Result], *arguments: *Arguments
    ) -> asyncio.Future[Result]:
        """Start a short call that accesses only this directory. It fails if the directory goes offline."""
        return self._disks.threads.start(self.path, call, *arguments)

    def find_mounts(self) -> None:
        """Remember the mount points. Blocks. Raises OSError."""
        self.mounts = tuple(map(mount_point, self.paths))

    def lock_disks(self) -> None:
        """Lock and pin the joining disks. Blocks. Raises BookieStartError, OSError."""
        self._disks.locks.acquire(self.currents[0])
        self._disks.monitor.expect(self.paths)
        self.find_mounts()

    def unlock_disks(self) -> None:
        """Undo `lock_disks`. Blocks."""
        self._disks.locks.release(self.currents[0])
        self._disks.monitor.release(self.paths)

    def _close_files(self, old: DirectoryStorage) -> None:
        self._disks.threads.release(self.number)
        self._disks.storage.close_directory(old)
        self.unlock_disks()

    @property
    def is_released(self) -> bool:
        """Whether the directory is offline, and no thread still waits for its disk."""
        return self._state is SlotState.OFFLINE and not self._disks.threads.is_blocked(self.number)

    # -- hangs -------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Note that `TICK_S` has passed. Call `DirectoryThreads.tick` first, and `judge` afterwards."""
        if self.in_service:
            self.storage.read_pool.tick()
            self.storage.thread.tick()
        elif self.number in self._disks.threads.hung:  # it was about to come online
            self._disks.threads.abandon(self.number)

    def judge(self, *, another_responds: bool) -> None:
        """Decide whether the directory is stuck, and how it applies backpressure."""
        storage = self.storage
        self._hung_ticks = self._hung_ticks + 1 if self.hangs else 0
        if self._hung_ticks > (_OFFLINE_GRACE_TICKS if self.separable else 0):
            self._stuck = True
        elif not self._hung_ticks and not self.stalls and (storage.flush_errors or not storage.has_backlog):
            self._stuck = False  # a flush that fails has its own reason for being read-only
        storage.unresponsive = self._stuck or self.stalls
        storage.rejects_when_full = another_responds and storage.thread.oldest_ticks > _STALL_TICKS

    @property
    def stalls(self) -> bool:
        """Whether a flush or a short call has made no progress for some seconds. Reads may take longer."""
        ticks = max(self.storage.thread.oldest_ticks, self._disks.threads.oldest_ticks(self.number))
        return self.in_service and ticks > _STALL_TICKS

    @property
    def hangs(self) -> bool:
        """Whether a flush, a read or a short call has made no progress for the whole timeout."""
        threads, storage = self._disks.threads, self.storage
        pools = storage.read_pool, storage.thread
        return self.in_service and (self.number in threads.hung or any(map(threads.is_overdue, pools)))

    @property
    def stuck(self) -> bool:
        """Whether the directory has hung without going offline, and has not caught up yet."""
        return self._stuck

    def probe(self) -> asyncio.Future[str | None]:
        """Test the disks, unless a test is still running. The result is why they have failed, or None."""
        if self._probe is None or self._probe.done():  # one hung thread is enough
            self._probe = self.start(self._test_disks)
        return self._probe

    @property
    def probing(self) -> bool:
        return self._probe is not None and not self._probe.done()

    def _test_disks(self) -> str | None:
        for path in self.paths:
            if (error := probe(self._disks.fs, path)) is not None:
                return self.describe_detachment() or describe(path, error)
        return self.describe_detachment()

    def describe_detachment(self) -> str | None:
        """Return why a path no longer leads to its pinned directory, or None if all do. Blocks."""
        losses = ((path, self._disks.monitor.loss_of(path)) for path in self.paths)
        return next((f"{path} {loss.summary}" for path, loss in losses if loss is not None), None)

    @property
    def blocked(self) -> bool:
        """Whether a thread may be waiting for a hung disk, so that closing the storage would hang too."""
        closing = None if self.retired is None else self.retired.closing
        return (
            (closing is not None and (closing.cancelled() or not closing.done()))
            or self.probing
            or self.hangs
        )
