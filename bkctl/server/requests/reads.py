"""Serves reads: from memory on the event loop, and from disk in batches on the read pool.

Uncached entries wait in a queue per peer. One task per peer drains it in batches, so that no peer can occupy
the whole pool. A response is loaded only while the peer is reading and there is memory for it.
"""

import asyncio
import logging
import struct
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Coroutine
from copy import copy
from typing import Any, Protocol

from bkctl.errors import (
    BookKeeperError,
    CorruptDataError,
    NoSuchEntryError,
    ReadError,
    WriteOnReadOnlyBookieError,
)
from bkctl.formats.availability import encode_ids
from bkctl.formats.entry import HEADER as ENTRY_HEADER
from bkctl.formats.index import entry_key
from bkctl.formats.record_scan import has_crc
from bkctl.formats.request_v2 import READ_HEADER, RESPONSE, ReadResponse
from bkctl.formats.result_code import ResultCode, code_of_error
from bkctl.server.bookie import Bookie, Peer
from bkctl.server.requests.add_coalescer import CoalescingState
from bkctl.server.requests.connection_memory import ConnectionMemory
from bkctl.server.requests.missing_entry import check_not_limbo, missing_entry_error, no_such_entry_error
from bkctl.server.requests.read_throttle import ReadThrottle, ThrottleState
from bkctl.storage.directory_storage import UNBOUNDED, LedgerDescriptor, NotLoadedError
from bkctl.storage.gc.source_check import detect_digest
from bkctl.wire.plain_v3 import plain_read, plain_read_responses

log = logging.getLogger(__name__)

LAST_ENTRY = -1
_READ = struct.Struct(">II16s")  # frame length, header, ledger id ‖ entry id
_RESPONSE_HEAD = struct.Struct(">IIi")  # frame length, header, rc
READ_FRAME_BYTES = 24
_DISK_BATCH_COUNT_MAX = 32  # entries per batch
_DISK_BATCH_BYTES_MAX = 1 << 20  # per batch, although a single entry may be larger
_MEMORY_COUNT_MAX = 32  # lookups outside the write cache before yielding to other peers
_QUEUE_COUNT_MAX = 1024  # queued reads at which a peer is paused
_TASK_COUNT_MAX = 16  # concurrent response tasks per peer
_TASK_BYTES = 4 << 10  # memory charged per task, excluding the loaded data
_QUEUED_READ_BYTES = 400  # memory charged per queued read
_ENTRY_BYTES = 64 << 10  # assumed size of a response with one entry
_PIECE_BYTES_MIN = 4 << 10  # buffers of a smaller average size are cheaper to join than to send separately
_MANY_READS, _MANY_TASKS, _YIELDING = "many reads", "many tasks", "yielding after reads"  # pause reasons
_SEND_BYTES_MAX = 1 << 20  # bytes sent from the caches before checking that the peer is still reading

ReadCallback = Callable[[bytes | BookKeeperError], None]
# Ledger id, entry id or LAST_ENTRY, callback (None for a plain v2 read), and arrival time.
QueuedRead = tuple[int, int, ReadCallback | None, int]


class ReadPeer(Peer, Protocol):
    """A `Peer` with the memory accounting and flow control that read responses need."""

    account: ConnectionMemory
    throttle_state: ThrottleState
    coalescing: CoalescingState

    @property
    def remote_address(self) -> object:
        """The peer's address, for the log."""

    @property
    def reads(self) -> bool:
        """Whether the peer has consumed enough of its responses."""

    def send_pieces(self, pieces: list[bytes]) -> None:
        """Send a large response without joining its buffers."""

    def has_response_memory(self) -> bool:
        """Return whether there is memory for responses. If not, the peer is paused until there is."""

    def start_tls(self, response: bytes) -> bool:
        """Send `response`, then start TLS. Return False if TLS is not configured or has already started."""


class ReadProcessor:
    """Serves read requests of all protocol versions. `share` configures the `ReadThrottle`."""

    def __init__(self, bookie: Bookie, share: float = 1) -> None:
        self._bookie = bookie
        self.throttle = ReadThrottle(bookie.statistics, share)
        self._statistics = bookie.statistics
        self._reads = bookie.statistics.reads
        self._now_ns = bookie.statistics.now_ns
        self._queues: dict[ReadPeer, deque[QueuedRead]] = {}
        self._tasks: dict[asyncio.Task[None], ReadPeer] = {}
        self._busy: Counter[ReadPeer] = Counter()  # number of tasks per peer
        self._listing = asyncio.Lock()  # entry lists can be long, so only one is built at a time
        self._served = 0  # reads that `read` has served from memory

    # -- from the caches -------------------------------------------------------------------------

    def process_reads(self, peer: ReadPeer, buffer: bytearray, position: int, end: int) -> int:
        """Process the run of plain v2 READ frames at `position`, and return the position after it."""
        now_ns = self._now_ns()
        unpack, pack = _READ.unpack_from, _RESPONSE_HEAD.pack
        parts: list[bytes | memoryview] = []
        sent_bytes = 0
        ledger, directory, known = b"", None, False
        looked_up = 0
        directories = self._bookie.storage.directories
        while position + READ_FRAME_BYTES <= end and sent_bytes < _SEND_BYTES_MAX:
            length, header, key = unpack(buffer, position)
            if length != READ_FRAME_BYTES - 4 or header != READ_HEADER:
                break
            position += READ_FRAME_BYTES
            if key[:8] != ledger:
                ledger = key[:8]
                ledger_id = int.from_bytes(ledger, "big", signed=True)
                directory = directories[ledger_id % len(directories)]
                known = ledger_id in directory.ledgers
            assert directory is not None
            cache = directory.active
            record = cache.index.get(key)
            if record is not None:
                size = int.from_bytes(cache.view[record : record + 4], "big")
                parts += (pack(24 + size, READ_HEADER, 0), key, cache.view[record + 4 : record + 4 + size])
                sent_bytes += size
                directory.write_cache_hits += 1
                continue
            entry = directory.in_memory(key) if known else None
            if entry is None:
                self._read_v2(peer, key, looked_up=known)
            else:
                parts += (pack(24 + len(entry), READ_HEADER, 0), key, entry)
                sent_bytes += len(entry)
            looked_up += 1
            if looked_up == _MEMORY_COUNT_MAX:
                self._yield_to_others(peer)
                break
        if parts:
            peer.send(b"".join(parts))
            self._reads.latency.record(self._now_ns() - now_ns, len(parts) // 3)
            self._reads.size_bytes += sent_bytes
        if looked_up > 1:
            self.throttle.served(peer, now_ns)
        return position

    def respond_to_single_read(self, peer: ReadPeer, buffer: bytearray) -> bool:
        """Serve a single v2 READ frame. Return False if it is not a plain read, or the ledger is unknown."""
        now_ns = self._now_ns()
        length, header, key = _READ.unpack_from(buffer)
        if length != READ_FRAME_BYTES - 4 or header != READ_HEADER:
            return False
        ledger_id = int.from_bytes(key[:8], "big", signed=True)
        directories = self._bookie.storage.directories
        directory = directories[ledger_id % len(directories)]
        position = directory.active.index.get(key)
        if position is not None:
            directory.write_cache_hits += 1
            entry: bytes | None = directory.active.entry_at(position)
        elif ledger_id in directory.ledgers:
            entry = directory.in_memory(key)
        else:
            return False
        if entry is None:
            self._read_v2(peer, key, looked_up=True)
        else:
            response = _RESPONSE_HEAD.pack(24 + len(entry), READ_HEADER, 0) + key + entry
            if peer.send_whole(response):  # send first, so that the client proceeds during the accounting
                peer.account.sent(len(response))
            else:
                peer.send(response)
            self.count(1, len(entry), now_ns)
        return True

    def process_v3_reads(self, peer: ReadPeer, buffer: bytearray, position: int, end: int) -> int:
        """Serve the plain v3 reads at `position` from memory, and return the position after them."""
        now_ns = self._now_ns()
        found: list[tuple[bytes, bytes, int]] = []
        sent_bytes = count = looked_up = 0
        descriptor: LedgerDescriptor | None = None
        while sent_bytes < _SEND_BYTES_MAX and count < _MEMORY_COUNT_MAX:
            read = plain_read(buffer, position, end)
            if read is None:
                break
            ledger_id, key, header, stop = read
            if descriptor is None or descriptor.ledger_id != ledger_id:
                descriptor = self._bookie.storage.ledger(ledger_id)
            if descriptor is None or descriptor.max_lac is None or descriptor.limbo:
                break
            directory = descriptor.directory
            if key in directory.active.index:
                entry = directory.cached(key)
            else:
                entry = directory.in_memory(key)
                looked_up += 1
            if entry is None:
                break
            found.append((header, entry, descriptor.max_lac))
            sent_bytes += len(entry)
            count += 1
            position = stop
        if found:
            peer.send(plain_read_responses(found))
            self.count(count, sent_bytes, now_ns)
            if count == _MEMORY_COUNT_MAX:
                self._yield_to_others(peer)
            if looked_up > 1:
                self.throttle.served(peer, now_ns)
        return position

    @staticmethod
    def _yield_to_others(peer: ReadPeer) -> None:
        """Pause `peer` for one event loop iteration, so that other peers are served."""
        peer.pause(_YIELDING)
        asyncio.get_running_loop().call_soon(peer.resume, _YIELDING)

    def count(self, count: int, size_bytes: int, received_ns: int) -> None:
        """Record successful reads in the statistics."""
        self._reads.latency.record(self._now_ns() - received_ns, count)
        self._reads.size_bytes += size_bytes

    def _read_v2(self, peer: ReadPeer, key: bytes, *, looked_up: bool) -> None:
        """Start a plain v2 read. `looked_up` means that the key is not in memory; LAST_ENTRY has no key."""
        ledger_id, entry_id = struct.unpack(">qq", key)
        if looked_up and entry_id >= 0:
            self._queue(peer, (ledger_id, entry_id, None, self._now_ns()))
        else:
            self.read(
                peer,
                ledger_id,
                entry_id,
                lambda result: _send_all(peer, _v2_response(ledger_id, entry_id, result)),
            )

    def read(self, peer: ReadPeer, ledger_id: int, entry_id: int, respond: ReadCallback) -> None:
        """Read an entry, and call `respond` with it, including its header, or with the error."""
        now_ns = self._now_ns()
        try:
            descriptor = self._bookie.ledger(ledger_id)
            entry = self.cached(descriptor, entry_id)
        except BookKeeperError as error:
            self._statistics.reads.failed += 1
            respond(error)
            return
        if entry is not None:
            respond(entry)
            self.count(1, len(entry), now_ns)
            self._served += 1
            if self._served % _MEMORY_COUNT_MAX == 0:
                self._yield_to_others(peer)
            return
        self._queue(peer, (ledger_id, entry_id, respond, now_ns))

    def _queue(self, peer: ReadPeer, wanted: QueuedRead) -> None:
        """Queue an entry to be read from disk."""
        self._statistics.disk_reads += 1
        queue = self._queues.get(peer)
        if queue is None:
            queue = self._queues[peer] = deque()
            self.spawn(peer, self._serve_all(peer, queue))
        queue.append(wanted)
        peer.account.hold(_QUEUED_READ_BYTES)
        if len(queue) >= _QUEUE_COUNT_MAX:
            peer.pause(_MANY_READS)

    def cached(self, descriptor: LedgerDescriptor, entry_id: int) -> bytes | None:
        """Return the entry if it is in memory. Raises NoSuchEntryError if the ledger is known to be empty."""
        if entry_id == LAST_ENTRY:
            last = _last_entry_id(descriptor)
            if last is None:
                return None
            if last == LAST_ENTRY:
                raise missing_entry_error(descriptor, entry_id)
            entry_id = last
        elif entry_id < 0:
            raise missing_entry_error(descriptor, entry_id)
        return descriptor.directory.in_memory(entry_key(descriptor.ledger_id, entry_id))

    # -- from disk -------------------------------------------------------------------------------

    def spawn(self, peer: ReadPeer, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Prepare a response in its own task, and pause the peer if it has too many tasks."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = peer
        peer.account.hold(_TASK_BYTES)
        task.add_done_callback(self._done)
        self._busy[peer] += 1
        if self._busy[peer] >= _TASK_COUNT_MAX:
            peer.pause(_MANY_TASKS)
        return task

    def _done(self, task: asyncio.Task[None]) -> None:
        peer = self._tasks.pop(task)
        peer.account.release(_TASK_BYTES)
        self._busy[peer] -= 1
        if not self._busy[peer]:
            del self._busy[peer]
        if self._busy.get(peer, 0) < _TASK_COUNT_MAX:
            peer.resume(_MANY_TASKS)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("a request failed unexpectedly: %r", error, exc_info=error)
            peer.drop()

    def close(self) -> None:
        """Cancel all outstanding responses."""
        for task in list(self._tasks):
            task.cancel()

    async def respond(
        self,
        peer: ReadPeer,
        load: Callable[[int], Awaitable[list[bytes]]],
        expected_bytes: int = _ENTRY_BYTES,
    ) -> None:
        """Call `load` with the number of bytes reserved for it, and send the buffers that it returns.

        It runs once the peer is reading and there is memory for `expected_bytes`, or for the size of earlier
        responses if that is less. If the response turns out larger and does not fit, `load` runs again.
        """
        account = peer.account
        expected_bytes = min(expected_bytes, account.response_bytes)
        while True:
            await peer.writable()
            await account.room(expected_bytes)
            try:
                if peer.closed:
                    return
                if not peer.reads:
                    continue
                found = await load(expected_bytes)
            finally:
                account.loaded(expected_bytes)
            size_bytes = sum(map(len, found))
            if size_bytes <= expected_bytes or account.has_capacity(size_bytes):
                account.response_bytes = max(2 * size_bytes, account.response_bytes // 2)
                peer.send_pieces(found)
                return
            expected_bytes = size_bytes
            del found  # free the memory while waiting

    async def _serve_all(self, peer: ReadPeer, queue: deque[QueuedRead]) -> None:
        try:
            await self._serve(peer, queue)
        finally:
            peer.account.release(len(queue) * _QUEUED_READ_BYTES)  # the queue is not empty after a disconnect

    async def _serve(self, peer: ReadPeer, queue: deque[QueuedRead]) -> None:
        account = peer.account
        try:
            while queue and not peer.closed:
                batch = [queue.popleft() for _ in range(min(len(queue), _DISK_BATCH_COUNT_MAX))]
                account.release(len(batch) * _QUEUED_READ_BYTES)
                await account.room(_DISK_BATCH_BYTES_MAX)
                began_ns = self._now_ns()
                try:
                    results = await self.load([wanted[:2] for wanted in batch], _DISK_BATCH_BYTES_MAX)
                finally:
                    account.loaded(_DISK_BATCH_BYTES_MAX)
                responses: list[bytes] = []  # sent together
                for wanted, result in zip(batch, results, strict=True):
                    ledger_id, entry_id, respond, received_ns = wanted
                    if result is None:
                        account.hold(_QUEUED_READ_BYTES)
                        queue.append(wanted)
                        continue
                    if respond is None:
                        responses += _v2_response(ledger_id, entry_id, result)
                    else:
                        respond(result)
                    if isinstance(result, bytes):
                        self.count(1, len(result), received_ns)
                    else:
                        self._statistics.reads.failed += 1
                if responses:
                    _send_all(peer, responses)
                if len(batch) > 1:
                    self.throttle.served(peer, began_ns)
                if len(queue) < _QUEUE_COUNT_MAX:
                    peer.resume(_MANY_READS)
                await peer.writable()
        finally:
            del self._queues[peer]

    async def load(
        self, wanted: list[tuple[int, int]], bytes_max: int = UNBOUNDED
    ) -> list[bytes | BookKeeperError | None]:
        """Load entries from disk, and return them in request order. An entry id may be LAST_ENTRY.

        An unavailable entry or ledger yields its error. None means that the other entries have used up
        `bytes_max`; at least one is always loaded.
        """
        loop = asyncio.get_running_loop()
        results: list[bytes | BookKeeperError | None] = [None] * len(wanted)
        by_directory: dict[Any, list[tuple[int, int, int]]] = {}
        unknown: dict[int, BookKeeperError] = {}  # the error for each entry in limbo, should it not be found
        for number, (ledger_id, entry_id) in enumerate(wanted):
            try:
                descriptor = self._bookie.ledger(ledger_id)
                real_id = await self.last_entry_id(descriptor) if entry_id == LAST_ENTRY else entry_id
                # The caches have not been checked for the last entry, and a flush may move it to the index
                # during this lookup.
                cached = self.cached(descriptor, real_id) if entry_id == LAST_ENTRY else None
                if cached is not None:
                    results[number] = cached
                    continue
                if real_id < 0:
                    results[number] = missing_entry_error(descriptor, entry_id)
                    continue
                if descriptor.limbo:  # check now, because limbo may end during the lookup
                    unknown[number] = missing_entry_error(descriptor, entry_id)
                by_directory.setdefault(descriptor.directory, []).append((number, ledger_id, real_id))
            except BookKeeperError as error:
                # The traceback would form a cycle with `results`.
                results[number] = error.with_traceback(None)
        for directory, rows in by_directory.items():
            keys = [(ledger_id, entry_id) for _, ledger_id, entry_id in rows]
            try:
                found = await loop.run_in_executor(
                    directory.read_pool, directory.load_entries, keys, bytes_max
                )
            except OSError as error:  # the directory has gone offline
                found = [error.with_traceback(None)] * len(keys)
            for (number, ledger_id, entry_id), entry in zip(rows, found, strict=True):
                cached = directory.cached_entry(ledger_id, entry_id) if entry is None else entry
                if isinstance(cached, bytes):
                    results[number] = cached
                elif cached is None:
                    results[number] = unknown.get(number) or no_such_entry_error(ledger_id, entry_id)
                elif not isinstance(cached, NotLoadedError):
                    results[number] = ReadError(str(cached))
        return results

    async def entry(self, descriptor: LedgerDescriptor, entry_id: int) -> bytes:
        """Return one entry, or the last one. Raises NoSuchEntryError, DataUnknownError, ReadError."""
        entry = self.cached(descriptor, entry_id)
        if entry is not None:
            return entry
        (result,) = await self.load([(descriptor.ledger_id, entry_id)])
        if isinstance(result, BookKeeperError):
            raise copy(result)  # a copy avoids a reference cycle through this frame
        assert result is not None, "one is always loaded"
        return result

    async def last_entry_id(self, descriptor: LedgerDescriptor) -> int:
        """Return the highest stored entry id, or -1. Raises DataUnknownError, ReadError."""
        check_not_limbo(descriptor)
        directory = descriptor.directory
        if descriptor.last_entry_id is None:
            loop = asyncio.get_running_loop()
            load = directory.load_last_entry_id
            try:
                descriptor.last_entry_id = await loop.run_in_executor(
                    directory.read_pool, load, descriptor.ledger_id
                )
            except (OSError, CorruptDataError) as error:
                raise ReadError(f"last entry of ledger {descriptor.ledger_id}: {error}") from error
        last = _last_entry_id(descriptor)
        assert last is not None
        return last

    async def max_lac(self, descriptor: LedgerDescriptor) -> int:
        """Return the ledger's highest known LAC. After a restart, that is the LAC in its last entry, or -1.

        Raises DataUnknownError, ReadError.
        """
        check_not_limbo(descriptor)
        if descriptor.max_lac is None:
            try:
                entry = await self.entry(descriptor, LAST_ENTRY)
                self._bookie.raise_lac(descriptor, await self._lac_in(descriptor, entry))
            except NoSuchEntryError:
                self._bookie.raise_lac(descriptor, -1)
        lac = descriptor.max_lac
        assert lac is not None
        return lac

    async def _lac_in(self, descriptor: LedgerDescriptor, entry: bytes) -> int:
        """Return the LAC in a stored entry, or -1 if the entry is corrupt, since a low LAC is safe."""
        if len(entry) < ENTRY_HEADER.size:  # its size field is corrupt
            return -1
        _, entry_id, lac, _ = ENTRY_HEADER.unpack_from(entry)
        if has_crc(entry):
            return int(lac)
        loop, directory = asyncio.get_running_loop(), descriptor.directory
        try:
            digest = await loop.run_in_executor(
                directory.read_pool, detect_digest, directory, descriptor.ledger_id
            )
        except (OSError, CorruptDataError) as error:
            raise ReadError(f"first entry of ledger {descriptor.ledger_id}: {error}") from error
        return int(lac) if digest is None and lac <= entry_id else -1

    async def availability(self, ledger_id: int) -> bytes:
        """Return the stored entry ids, encoded by `encode_ids`, once all of them are synced.

        The sync is required because the client may delete other replicas of these entries. Raises
        NoSuchLedgerError, DataUnknownError, ReadError, WriteOnReadOnlyBookieError.
        """
        descriptor = self._bookie.ledger(ledger_id)
        check_not_limbo(descriptor)
        self._bookie.pending_deletion.discard(ledger_id)
        loop = asyncio.get_running_loop()
        async with self._listing:
            try:
                found = await loop.run_in_executor(
                    descriptor.directory.read_pool, _load_availability, descriptor
                )
            except (OSError, CorruptDataError) as error:
                if descriptor.directory.corruption.report_index(error, ledger_id):
                    # As for an offline directory, so that replication workers replace this bookie.
                    raise WriteOnReadOnlyBookieError(f"entries of ledger {ledger_id}: {error}") from error
                raise ReadError(f"entries of ledger {ledger_id}: {error}") from error
        synced = asyncio.Event()
        self._bookie.force(ledger_id, synced.set)
        await synced.wait()
        return found

    async def fenced(self, ledger_id: int, master_key: bytes) -> None:
        """Fence the ledger, and wait until the fence is durable. Raises UnauthorizedAccessError."""
        durable = asyncio.Event()
        self._bookie.fence(ledger_id, master_key, durable.set)
        await durable.wait()


def _load_availability(descriptor: LedgerDescriptor) -> bytes:
    """Encode the ledger's entry ids. This runs on a thread, because there may be millions."""
    return encode_ids(descriptor.directory.load_entry_ids(descriptor.ledger_id))


def _last_entry_id(descriptor: LedgerDescriptor) -> int | None:
    """Return the highest entry id in the index or the caches, or None if the index has not been read."""
    indexed = descriptor.last_entry_id
    return (
        None
        if indexed is None
        else max(indexed, descriptor.directory.cached_last_entry(descriptor.ledger_id))
    )


def _v2_response(ledger_id: int, entry_id: int, result: bytes | BookKeeperError) -> list[bytes]:
    if isinstance(result, bytes):
        return [RESPONSE.pack(24 + len(result), READ_HEADER, 0, ledger_id, entry_id), result]
    return [ReadResponse(v2_rc(result), ledger_id, entry_id).encode()]


def _send_all(peer: ReadPeer, pieces: list[bytes]) -> None:
    """Send the pieces in one call. Small ones are joined, and large ones are not copied."""
    if sum(map(len, pieces)) < len(pieces) * _PIECE_BYTES_MIN:
        peer.send(b"".join(pieces))
    else:
        peer.send_pieces(pieces)


def v2_rc(error: BookKeeperError) -> int:
    """Return the v2 result code of `error`.

    Java v2 clients close the connection on the unknown code 107.
    """
    code = code_of_error(error)
    return (ResultCode.EIO if code is ResultCode.EUNKNOWNLEDGERSTATE else code).rc
