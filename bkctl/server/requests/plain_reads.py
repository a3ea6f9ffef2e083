"""The fast path for plain reads: v2 reads, v2 batch reads and v3 reads by entry id, without flags.

1. On the event loop, the compiled loop `serve_reads` responds from the write caches and the read cache.
2. The reads that it misses wait in a queue for each peer and directory. One job at a time takes them to the
   directory's threads, where `DirectoryStorage.fetch` builds their responses. If their locations are cached
   and their logs are open, the event loop prepares and finishes the job, so that the thread needs no GIL.

The event loop reads no file, not even with RWF_NOWAIT: Linux then still submits read-ahead, on a miss and on
some hits, which waits while the device's queue is full.

Both steps only return entries. They *decline* any other request, and the general path (`reads` and
`batch_reads`) decides about it. Without the C extension, the general path serves all reads.
"""

from collections.abc import Callable
from functools import partial

from bkctl.errors import CorruptDataError
from bkctl.formats.frame import LENGTH, LENGTH_BYTES
from bkctl.native import extension
from bkctl.server.bookie import Bookie
from bkctl.server.requests.reads import (
    DISK_BATCH_BYTES_MAX,
    ReadPeer,
    ReadProcessor,
    drop_after_error,
    yield_to_others,
)
from bkctl.storage.directory_storage import DirectoryStorage, Fetched, LocatedFetch

_serve_reads = extension.serve_reads
_UNCHARGED_COUNT = 32  # the memory of a queue's fetch or task covers this many reads


class _Queue:
    """The reads of one peer that wait for one directory. Each is opaque, but starts with its frame."""

    __slots__ = ("charged", "directory", "peer", "reads", "received_ns")

    def __init__(self, peer: ReadPeer, directory: DirectoryStorage) -> None:
        self.peer = peer
        self.directory = directory
        self.charged = 0  # see `ReadProcessor.note_queued`
        self.reads: list[bytes] = []
        self.received_ns: list[int] = []

    def fetch(self) -> Fetched:
        """Fetch the leading reads, including those that arrived while the job was waiting (read thread)."""
        return self.directory.fetch(self.reads[: extension.REQUESTS_MAX], DISK_BATCH_BYTES_MAX)


class PlainReads:
    """Serves the plain reads of all connections. `general_path` processes the body of a declined frame."""

    def __init__(
        self,
        bookie: Bookie,
        reads: ReadProcessor,
        general_path: Callable[[ReadPeer, bytes], None],
        batch_bytes_max: int,
    ) -> None:
        self._storage = bookie.storage
        self._statistics = bookie.statistics
        self._now_ns = bookie.statistics.now_ns
        self._reads = reads
        self._general_path = general_path
        self._batch_bytes_max = min(batch_bytes_max, (1 << 31) - 1)
        self._queues: dict[tuple[ReadPeer, DirectoryStorage], _Queue] = {}

    @property
    def waiting(self) -> int:
        """The number of reads that are queued for a disk."""
        return sum(len(queue.reads) for queue in self._queues.values())

    def serve(self, peer: ReadPeer, buffer: bytearray, position: int, end: int) -> int:
        """Serve or queue the run of plain reads at `position`, and return the position after it."""
        if _serve_reads is None:
            return position
        now_ns = self._now_ns()
        position, responses, count, size_bytes, read_cache_hits, missed, interrupted = _serve_reads(
            buffer, position, end, peer.version2, self._batch_bytes_max, self._storage.directories
        )
        if count:
            _send(peer, responses)
            self._reads.count(count, size_bytes, now_ns)
            if read_cache_hits > 1:
                self._reads.throttle.served(peer, now_ns)
        if missed:
            for directory, reads in missed.items():
                self._enqueue(peer, directory, reads, now_ns)
        if interrupted:
            yield_to_others(peer)
        return position

    def _enqueue(self, peer: ReadPeer, directory: DirectoryStorage, reads: list[bytes], now_ns: int) -> None:
        queue = self._queues.get((peer, directory))
        idle = queue is None
        if queue is None:
            queue = self._queues[peer, directory] = _Queue(peer, directory)
        queue.reads += reads
        queue.received_ns += [now_ns] * len(reads)
        self._charge(queue)
        if idle:
            self._continue(queue)

    def _charge(self, queue: _Queue) -> None:
        """Account for the queue's new length, which may pause or resume the peer."""
        before, queue.charged = queue.charged, max(0, len(queue.reads) - _UNCHARGED_COUNT)
        if queue.charged > before:
            self._reads.note_queued(queue.peer, queue.charged - before)
        elif queue.charged < before:
            self._reads.note_dequeued(queue.peer, before - queue.charged)

    def _continue(self, queue: _Queue) -> None:
        """Start the queue's next fetch as soon as the peer can take the responses, or remove the queue."""
        peer = queue.peer
        if peer.closed or not queue.reads:
            del self._queues[peer, queue.directory]
            queue.reads.clear()
        elif _is_ready(peer):
            self._fetch(queue)
        else:
            self._reads.spawn(peer, self._fetch_later(queue))
        if queue.charged:
            self._charge(queue)

    async def _fetch_later(self, queue: _Queue) -> None:
        await _until_ready(queue.peer)
        if queue.peer.closed:
            self._continue(queue)
        else:
            self._fetch(queue)

    def _fetch(self, queue: _Queue) -> None:
        peer = queue.peer
        peer.account.hold(DISK_BATCH_BYTES_MAX)
        reads, began_ns = self._reads.of(queue.directory), self._now_ns()
        located = queue.directory.prepare_fetch(queue.reads, DISK_BATCH_BYTES_MAX)
        if located is None:
            reads.submit(peer, partial(self._on_fetched, queue, began_ns), queue.fetch)
        else:
            reads.submit_compiled(peer, partial(self._on_read, queue, began_ns), located)

    def _on_read(
        self, queue: _Queue, began_ns: int, located: LocatedFetch, error: BaseException | None
    ) -> None:
        fetched = None
        if error is None:
            try:
                fetched = queue.directory.finish_fetch(located)
            except Exception as failure:
                error = failure
        self._on_fetched(queue, began_ns, fetched, error)

    def _on_fetched(
        self, queue: _Queue, began_ns: int, fetched: Fetched | None, error: BaseException | None
    ) -> None:
        peer = queue.peer
        if fetched is None:
            reads = queue.reads[: extension.REQUESTS_MAX]
            fetched = len(reads), b"", 0, 0, reads
        if error is not None and not isinstance(error, OSError | CorruptDataError):
            drop_after_error(peer, error)
        taken, responses, count, size_bytes, declined = fetched
        if count:
            _send(peer, responses)
            self._reads.count(count, size_bytes, queue.received_ns[0])
            self._statistics.disk_reads += count
            if count > 1 or len(queue.reads) > 1:
                self._reads.throttle.served(peer, began_ns)
        del queue.reads[:taken], queue.received_ns[:taken]
        peer.account.release(DISK_BATCH_BYTES_MAX)
        if declined:
            self._reads.note_queued(peer, len(declined))
            self._reads.spawn(peer, self._hand_over(peer, declined))
        self._continue(queue)

    async def _hand_over(self, peer: ReadPeer, declined: list[bytes]) -> None:
        try:
            for read in declined:
                if not _is_ready(peer):
                    await _until_ready(peer)
                if not peer.closed:
                    self._general_path(peer, read[LENGTH_BYTES : LENGTH_BYTES + LENGTH.unpack_from(read)[0]])
        finally:
            self._reads.note_dequeued(peer, len(declined))


def _is_ready(peer: ReadPeer) -> bool:
    """Return whether the peer is reading, and there is memory for more responses."""
    return peer.reads and peer.account.has_capacity(DISK_BATCH_BYTES_MAX)


async def _until_ready(peer: ReadPeer) -> None:
    """Wait until the peer is reading and memory is granted, which the caller must use without yielding."""
    await peer.writable()
    await peer.account.room(DISK_BATCH_BYTES_MAX)
    peer.account.loaded(DISK_BATCH_BYTES_MAX)


def _send(peer: ReadPeer, responses: bytes) -> None:
    if len(responses) <= extension.SENT_MAX and peer.send_whole(responses):
        peer.account.sent(len(responses))
    else:
        peer.send(responses)
