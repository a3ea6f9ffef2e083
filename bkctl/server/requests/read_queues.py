"""Runs the tasks that build read responses, and queues those that need a disk.

A request first tries the caches. If it needs a disk, it gives up its task and its reservation, is charged to
`read_backlog`, and waits in one of the directory's `read_lanes`. Nothing that other requests need is
therefore held while a disk is busy.
"""

import asyncio
import errno
import logging
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, ref

from bkctl.server.bookie import Bookie
from bkctl.server.requests.connection_memory import POLL_BYTES
from bkctl.server.requests.directory_reads import DirectoryReads
from bkctl.server.requests.read_backlog import ReadBacklog
from bkctl.server.requests.read_lanes import Lane, Lanes
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.directory_storage import DirectoryStorage

log = logging.getLogger(__name__)

DISK_BATCH_BYTES_MAX = 1 << 20  # per batch, although a single entry may be larger
_HANDED_COUNT_MAX = 256  # queued reads at which the fast path keeps those that it has declined
_TASK_COUNT_MAX = 16  # concurrent tasks per peer that respond from the caches
_TASK_BYTES = 4 << 10  # memory charged per task, excluding the loaded data
_READ_BYTES = POLL_BYTES  # memory charged per queued read, which keeps its request and may become a denial
ENTRY_BYTES = 64 << 10  # assumed size of a response with one entry
_MANY_TASKS = "many tasks"  # pause reason

_Load = Callable[[int], Awaitable[list[bytes]]]


class _NeedsDiskError(Exception):
    """Ends the first attempt at a response, which may use only the caches."""

    def __init__(self, directory: DirectoryStorage, lane: Lane) -> None:
        self.directory = directory
        self.lane = lane


@dataclass(slots=True)
class _Access:
    """On whose behalf a task reads. Without a slot in a lane, it must not wait for a disk."""

    peer: ReadPeer
    kind: IoClass
    has_slot: bool


@dataclass(slots=True)
class _Queued:
    """The arrival times of one peer's reads that wait for one directory on this path.

    An entry list has none, because it is held back on purpose, and also waits for the journal.
    """

    since_ns: deque[int | None] = field(default_factory=deque)
    shrunk: asyncio.Event = field(default_factory=asyncio.Event)


class ReadQueues:
    """The reads in flight of all connections. A disk read fails after `timeout_s`.

    The reads that wait for a disk and the buffers of the running ones share `bytes_max`.
    """

    def __init__(self, bookie: Bookie, timeout_s: float, bytes_max: int) -> None:
        self._timeout_s = timeout_s
        self._bookie = bookie
        self.backlog = ReadBacklog(bytes_max // 2, self._is_slow)
        self._buffer_bytes_max = bytes_max // 2
        self._queued: dict[tuple[ReadPeer, DirectoryStorage], _Queued] = {}
        self._tasks: dict[asyncio.Task[Any], _Access] = {}
        self._is_closed = False
        self._busy: Counter[ReadPeer] = Counter()  # number of tasks per peer that respond from the caches
        self._directories = WeakKeyDictionary[DirectoryStorage, DirectoryReads]()

    def of(self, directory: DirectoryStorage) -> DirectoryReads:
        """Return the disk reads of a directory."""
        found = self._directories.get(directory)
        if found is None:
            lanes = Lanes(self._buffer_bytes_max // len(self._bookie.storage.directories), self.spawn)
            is_blocking = partial(self._blocks_other_directories, ref(directory))
            found = DirectoryReads(directory.read_pool, directory.io, lanes, is_blocking, self._timeout_s)
            self._directories[directory] = found
        return found

    def _is_slow(self, directory: DirectoryStorage) -> bool:
        return self.of(directory).is_slow

    def _blocks_other_directories(self, directory: "ref[DirectoryStorage]") -> bool:
        full = self.backlog.full | {key for key in self._queued if key[0].account.overflow_count}
        return len(self._bookie.storage.directories) > 1 and any(each is directory() for _, each in full)

    @property
    def waiting(self) -> int:
        """The number of reads on the general path that are queued for a disk."""
        return sum(len(each.since_ns) for each in self._queued.values())

    def waiting_since_ns(self) -> Iterator[tuple[ReadPeer, DirectoryStorage, int]]:
        """Yield the arrival time of the oldest read of each queue, assuming that reads end in order."""
        for key, each in self._queued.items():
            if (since_ns := each.since_ns[0]) is not None:
                yield *key, since_ns

    @property
    def blocked_peers(self) -> int:
        """The number of peers that are paused, or whose reads are rejected, because of a full backlog."""
        return len({peer for peer, _ in self.backlog.full})

    def rejects(self, peer: ReadPeer, directory: DirectoryStorage, kind: IoClass = IoClass.READ) -> bool:
        """Return whether the peer's next read of this class must not wait for the directory."""
        # Any error of a fencing read can make Pulsar rewind a subscription.
        return kind is not IoClass.RECOVERY and self.backlog.rejects(peer, directory)

    def _note_queued(
        self, peer: ReadPeer, directory: DirectoryStorage, kind: IoClass, *, is_list: bool = False
    ) -> None:
        if (peer, directory) not in self._queued:
            self._queued[peer, directory] = _Queued()
        self._queued[peer, directory].since_ns.append(None if is_list else self._bookie.statistics.now_ns())
        if kind is not IoClass.RECOVERY:
            self.backlog.add(peer, directory, _READ_BYTES)
        else:
            peer.account.hold_recovery()

    def _note_dequeued(self, peer: ReadPeer, directory: DirectoryStorage, kind: IoClass, count: int) -> None:
        """Undo `_note_queued`. The peer's next requests may be processed before this returns."""
        queued = self._queued[peer, directory]
        for _ in range(count):
            queued.since_ns.popleft()
        queued.shrunk.set()
        if not queued.since_ns:
            del self._queued[peer, directory]
        if kind is not IoClass.RECOVERY:
            self.backlog.remove(peer, directory, count * _READ_BYTES)
        else:
            for _ in range(count):
                peer.account.release_recovery()

    async def wait_for_capacity(self, peer: ReadPeer, directory: DirectoryStorage) -> None:
        """Wait until this path can take over a queued read: either queue it with more memory, or respond."""
        while (queued := self._queued.get((peer, directory))) and (
            len(queued.since_ns) >= _HANDED_COUNT_MAX or 2 * self.backlog.held_bytes > self.backlog.bytes_max
        ):
            queued.shrunk.clear()
            await queued.shrunk.wait()
        if not (peer.reads and peer.account.has_capacity(DISK_BATCH_BYTES_MAX)):
            await peer.writable()
            await peer.account.room(DISK_BATCH_BYTES_MAX)
            peer.account.loaded(DISK_BATCH_BYTES_MAX)

    def run[Result](
        self, directory: DirectoryStorage, load: Callable[..., Result], *arguments: Any
    ) -> Awaitable[Result]:
        """Run `load` on a thread of the directory.

        Raises OSError if that is offline or unresponsive, or if the peer's backlog is full.
        """
        kind = self._require_slot(directory)
        result: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self.of(directory).submit(kind, partial(_settle, result), load, *arguments)
        return result

    def _require_slot(self, directory: DirectoryStorage, lane: Lane | None = None) -> IoClass:
        """Return the class of the running task's reads, or end its attempt if it must queue first."""
        task = asyncio.current_task()
        access = None if task is None else self._tasks.get(task)
        if access is None:  # the admin service
            return IoClass.READ
        if access.has_slot:
            return access.kind
        if self.rejects(access.peer, directory, access.kind):
            raise backlog_error()
        raise _NeedsDiskError(directory, lane or self.of(directory).lanes[access.kind])

    def spawn(
        self,
        peer: ReadPeer,
        work: Coroutine[Any, Any, None],
        kind: IoClass = IoClass.READ,
        *,
        has_slot: bool = False,
    ) -> asyncio.Task[None]:
        """Run a task for a peer, whose connection is closed if the task fails."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = _Access(peer, kind, has_slot)
        task.add_done_callback(self._done)
        if self._is_closed:
            task.cancel()
        return task

    def _done(self, task: asyncio.Task[None]) -> None:
        peer = self._tasks.pop(task).peer
        if not task.cancelled() and (error := task.exception()) is not None:
            drop_after_error(peer, error)

    def forget(self, peer: ReadPeer) -> None:
        """Free the queued reads of a peer that has disconnected, without waiting for their disks."""
        for directory in self._directories.values():
            for lane in (directory.lanes.lists, *directory.lanes.values()):
                lane.forget(peer)

    def close(self) -> None:
        """Cancel all outstanding responses."""
        self._is_closed = True
        for task in list(self._tasks):
            task.cancel()

    def respond(
        self, peer: ReadPeer, load: _Load, size_bytes: int = ENTRY_BYTES, *, urgent: bool = False
    ) -> asyncio.Task[None]:
        """Call `load` with the number of bytes reserved for it, and send the buffers that it returns.

        `load` runs again if it needs a disk, or if its response exceeds the expected `size_bytes` and does
        not fit. The returned task ends when the response is sent, or the request is queued for a disk.
        """
        kind = class_of(peer, urgent=urgent)
        task = self.spawn(peer, self._respond_from_caches(peer, load, size_bytes, kind), kind)
        task.add_done_callback(partial(self._attempted, peer))
        peer.account.hold(_TASK_BYTES)
        self._busy[peer] += 1
        if self._busy[peer] >= _TASK_COUNT_MAX or peer.account.is_rationed:
            peer.pause(_MANY_TASKS)
        return task

    def _attempted(self, peer: ReadPeer, _task: object) -> None:
        peer.account.release(_TASK_BYTES)
        self._busy[peer] -= 1
        if not self._busy[peer]:
            del self._busy[peer]
        if self._busy.get(peer, 0) < _TASK_COUNT_MAX:
            peer.resume(_MANY_TASKS)

    async def _respond_from_caches(self, peer: ReadPeer, load: _Load, size_bytes: int, kind: IoClass) -> None:
        account = peer.account
        expected_bytes: int | None = min(
            size_bytes, ENTRY_BYTES if account.is_rationed else account.response_bytes
        )
        while expected_bytes is not None:
            await peer.writable()
            await account.room(expected_bytes)
            try:
                if peer.closed:
                    return
                if not peer.reads:
                    continue
                found = await load(expected_bytes)
            except _NeedsDiskError as need:
                is_list = need.lane is self.of(need.directory).lanes.lists
                self._note_queued(peer, need.directory, kind, is_list=is_list)
                size_bytes = ENTRY_BYTES if account.is_rationed else max(size_bytes, ENTRY_BYTES)
                self._queue_response(peer, load, size_bytes, kind, need.directory, need.lane)
                return
            finally:
                account.loaded(expected_bytes)
            expected_bytes = _send_if_fitting(peer, found, expected_bytes)
            del found  # free the memory while waiting

    def _queue_response(
        self,
        peer: ReadPeer,
        load: _Load,
        size_bytes: int,
        kind: IoClass,
        directory: DirectoryStorage,
        lane: Lane,
    ) -> None:
        async def respond() -> None:
            needed_bytes = None
            try:
                if not peer.closed:
                    needed_bytes = _send_if_fitting(peer, await load(size_bytes), size_bytes)
            finally:
                lane.leave(peer, size_bytes)
                if needed_bytes is None:
                    self._note_dequeued(peer, directory, kind, 1)
                else:
                    self._queue_response(peer, load, needed_bytes, kind, directory, lane)

        lane.enter(peer, size_bytes, lambda: self.spawn(peer, respond(), kind, has_slot=True))


def class_of(peer: ReadPeer, *, urgent: bool = False) -> IoClass:
    """Return the class of a disk read. It is `urgent` if it fences or has a high priority."""
    if urgent:
        return IoClass.RECOVERY
    return IoClass.REPAIR if peer.repairs else IoClass.READ


def backlog_error() -> OSError:
    return OSError(errno.ENOMEM, "too many reads of the connection wait for the disk")


def _send_if_fitting(peer: ReadPeer, response: list[bytes], expected_bytes: int) -> int | None:
    """Send a response, or return its size if it is larger than expected and there is no memory for it."""
    size_bytes, account = sum(map(len, response)), peer.account
    if size_bytes > expected_bytes and not account.has_capacity(size_bytes):
        return size_bytes
    account.response_bytes = max(2 * size_bytes, account.response_bytes // 2)
    if response:
        peer.send_pieces(response)
    return None


def drop_after_error(peer: ReadPeer, error: BaseException) -> None:
    """Log an unexpected error, and close the connection so that the client does not wait for a response."""
    log.error("a request failed unexpectedly: %r", error, exc_info=error)
    peer.drop()


def _settle(future: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
    if future.cancelled():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)
