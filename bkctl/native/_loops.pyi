"""The types and contracts of those compiled names that have no Python form.

The others have the signature and the docstring of their Python form; see `loop`. Modules get these names from
`bkctl.native.extension`. The protocols list the attributes that C reads by name, so that mypy notices when
one of them is renamed or changes its type.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol, final, type_check_only

from _typeshed import ReadableBuffer

# These classes are part of the extension, which accepts no substitute for them.
from bkctl.native.ledger_state import LedgerState
from bkctl.runtime.histogram import Histogram
from bkctl.storage.read_cache import ReadCache
from bkctl.storage.write_cache import RecordIndex

CHECKSUM: str
"""The `checksum` of the sources from which the extension was compiled."""

NEIGHBOURS: int
"""How many consecutive ledger ids share a shard of a `ShardedDict`. The loops access the shards directly."""

REQUESTS_MAX: int
"""The most reads that one call of `serve_reads`, or one fetch, takes."""

def run_callbacks(outcomes: list[object], /) -> None:
    """Run the callbacks of completed outcomes. Only outcome.c refers to this, to pass it to `call_soon`."""

# Reads from memory

@type_check_only
class _Ledgers(Protocol):
    @property
    def parts(self) -> tuple[Mapping[int, LedgerState], ...]:
        """The dicts of a `ShardedDict`."""

@type_check_only
class _WriteCache(Protocol):
    @property
    def index(self) -> RecordIndex: ...
    @property
    def last_entry(self) -> dict[int, int]:
        """A ledger that is not a key has no entries in this cache."""
    @property
    def view(self) -> memoryview: ...

@type_check_only
class _Directory(Protocol):
    write_cache_hits: int  # the only attribute that C assigns

    @property
    def ledgers(self) -> _Ledgers: ...
    @property
    def active(self) -> _WriteCache: ...
    @property
    def flushing(self) -> _WriteCache | None: ...
    @property
    def read_cache(self) -> ReadCache: ...
    @property
    def _deleted(self) -> set[int]:
        """The ledgers whose deletion awaits a flush. Their reads are declined."""
    @property
    def _being_deleted(self) -> set[int]:
        """The ledgers that the flush in progress deletes. Their reads are declined."""

def serve_reads[DirectoryT: _Directory](
    buffer: ReadableBuffer,
    position: int,
    end: int,
    version2: bool,
    batch_bytes_max: int,
    directories: tuple[DirectoryT, ...],
    /,
) -> tuple[int, bytes, int, int, dict[DirectoryT, list[bytes]], int]:
    """Respond to the run of plain reads at `position` from the write caches and the read caches.

    It must run on the event loop, makes no system call, and holds the GIL throughout. Ledger N belongs to
    `directories[N % len(directories)]`. The run ends before the first request that needs the general path.

    Returns:
        In order: the position after the run; the response frames; the number of entries in them; their size;
        the reads that need the disk, by directory; and 1 if a limit of one call ended the run, or else 0. A
        read is opaque, except that it starts with its frame.

    Raises:
        ValueError: The range is outside the buffer, or a record is outside its write cache.
        TypeError: An attribute of a directory has the wrong type.
    """

# Reads from entry logs

type _Fetched = tuple[int, bytes, int, int, list[bytes], int]
"""The number of reads taken, their responses, the count and size of the entries, and the declined reads.

The last item is the duration in ns of the reads that missed the page cache, as far as that is known.
"""

def fetch_reads(
    reads: list[bytes],
    bytes_max: int,
    ahead_max: int,
    cache: ReadCache,
    unchecked_ledgers: set[bytes] | None,
    scan: Callable[[bytes, bytes, int], bytes],
    look_up: Callable[[list[bytes]], list[int | None]],
    read_spans: Callable[[list[tuple[int, int, int]]], Sequence[bytes | OSError]],
    /,
) -> tuple[_Fetched, list[bytes]]:
    """Build the responses to the leading `reads`, which `serve_reads` has missed, on a read thread.

    It does all I/O through the three functions, and propagates their exceptions.

    Args:
        bytes_max: The approximate limit of the bytes that it reads and returns.
        ahead_max: How many entries it may read ahead for a sequential reader.
        unchecked_ledgers: The keys of the ledgers whose CRCs are not checked, or None to check none at all.
        scan: Returns up to a count of index keys between two keys, each followed by its location.
        look_up: Returns the location of each entry key, or None if it has none.
        read_spans: Returns the bytes or the error of each (log id, size, offset).

    Returns:
        The result, and the keys of the entries that match no CRC.
    """

# Everything below exists only on Linux.

@type_check_only
class _OpenLog(Protocol):
    @property
    def fd(self) -> int:
        """A descriptor that must stay open for as long as this object is referenced."""

def prepare_fetch(
    reads: list[bytes],
    bytes_max: int,
    ahead_max: int,
    cache: ReadCache,
    unchecked_ledgers: set[bytes] | None,
    open_logs: Mapping[int, _OpenLog],
    /,
) -> LocatedFetch | None:
    """Return `fetch_reads` as a job for a `JobQueue`, without any I/O. `open_logs` is a dict by log id.

    Returns None if a location is not cached, or its log is not open.
    """

@final
class LocatedFetch:
    """A fetch that a thread runs without the GIL. It keeps its logs open until the queue has returned it."""

    def running(self) -> bool: ...
    def withdraw(self) -> None:
        """Prevent the job from starting. The queue still reports it, and its reads are declined."""
    def finish(self) -> tuple[_Fetched, list[bytes]]:
        """Cache the entries, and return what `fetch_reads` returns.

        Raises ValueError if the queue has not finished the job, or on a second call.
        """

@type_check_only
class _CompiledJob(Protocol):
    def running(self) -> bool: ...
    def withdraw(self) -> None: ...

@final
class JobQueue[Outcome]:
    """A thread-safe queue of (outcome, job) pairs, whose consumers run each `LocatedFetch` inside `get`."""

    def put(self, item: tuple[Outcome, Callable[[], object] | _CompiledJob] | None, /) -> None:
        """Queue an item. Raises ValueError for a compiled job that was queued before, or before `fileno`."""
    def get(self) -> tuple[Outcome, Callable[[], object]] | None:
        """Run compiled jobs without the GIL until another item arrives, and return that."""
    def fileno(self) -> int:
        """Return a descriptor that is readable when `finished` has results. Raises OSError."""
    def finished(self) -> list[tuple[Outcome, _CompiledJob]]:
        """Return the pairs whose compiled jobs have run or were withdrawn since the last call."""

def read_parts(parts: list[tuple[int, int, int]], /) -> list[bytes | int]:
    """Read each (descriptor, size, offset) without the GIL, and return its bytes or its errno.

    The bytes are fewer than requested at the end of a file.
    """

# The journal

type _Buffer = bytes | bytearray | memoryview

@final
class GroupQueue[Append: tuple[Sequence[_Buffer], int, object, bool, object]]:
    """The journal's queue, which also performs group commits. Only one thread may take items.

    An append has its parts, their total size, a token, whether its sync is deferred, and `placed`.

    The parts of a queued append must not change, and cannot be resized. Only the event loop may queue
    an `AddResponses` token, because that resumes its peer's `Outbox`.
    """

    @property
    def committed(self) -> int:
        """The number of appends that `write_groups` has made durable."""
    @property
    def committed_bytes(self) -> int: ...
    def put(self, append: Append | None, /) -> None: ...
    def put_all(self, appends: list[Append], /) -> None:
        """Queue the appends at once, so that no group starts with only some of them."""
    def empty(self) -> bool: ...
    def get(self, timeout: float | None = None) -> Append | None:
        """Return the next item. Raises `queue.Empty` after `timeout` seconds."""
    def write_groups(
        self,
        fd: int,
        aligned: memoryview | None,
        position: int,
        end: int,
        bytes_max: int,
        alignment_bytes: int,
        filler_start: bytes,
        filler_size_at: int,
        commit_prefix: bytes,
        salt: int,
        may_respond: bool,
        /,
    ) -> tuple[int, int, bool, int, int]:
        """Wait for appends, and write and sync them from `position` on, without the GIL.

        A group has about `bytes_max` at most. It gets padding and a commit record, unless `filler_start` is
        empty. That record claims that the file is synced up to the group, which the caller must ensure.
        For direct I/O, each group is copied to `aligned`, and its write counts as a part of its sync.

        With `may_respond`, each sync is followed by `respond_to_adds`. The call returns once a token
        remains, and otherwise after 20 ms or `bytes_max`. The caller must then call `collect`.

        Returns:
            The end and the number of the durable groups, whether another call can continue, and the errno of
            a failed write and of a failed sync, or 0. It cannot continue if the first item is None, deferred,
            empty or has too many parts, if the group would pass `end`, exceed `aligned` or need too much
            padding, or if the write fails. Those items stay queued.

        Raises:
            ValueError: The alignment or the filler is invalid.
        """
    def collect(
        self, journal_id: int, writes: Histogram, syncs: Histogram, left: list[Any], /
    ) -> tuple[int, int, int]:
        """Finish the appends that were committed since the last call. Any thread may call this.

        It calls their `placed`, records the durations, and adds the tokens without a response to `left`.
        It returns the number of groups, the size of their appends, and the end of the last one.
        """

def write_sliced(fd: int, buffers: list[_Buffer], offset: int, syncs: bool, /) -> tuple[int, int]:
    """Write the buffers and optionally sync the file, without the GIL.

    Returns:
        The `time.monotonic_ns()` after the write, and the sync's errno or 0.

    Raises:
        OSError: The write failed.
    """

# Adds

def receive_adds(bookie: object, buffer: bytearray, peer: object, size_bytes: int, /) -> None:
    """Do what `server.requests.add_intake.receive_adds` does. The bookie's journals must be compiled.

    `tests/sim/test_shortcuts.py` compares the two forms.
    """

def receive_buffer(
    memory: object, peer: object, otherwise: Callable[[int], memoryview], size_hint: int, /
) -> memoryview:
    """Return `memory.room` if the peer `uses_credit` and memory is ample, and else call `otherwise`."""

# Responses

@final
class Outbox:
    """The access of other threads to a connection's socket. Only the event loop may call its methods.

    `unsent_bytes` returns the size of the transport's write buffer. `latency` records the responses to adds.
    """

    def __init__(self, fd: int, unsent_bytes: Callable[[], int], latency: Histogram, /) -> None: ...
    def send(self, response: bytes, /) -> bool:
        """Send a response completely or not at all, and return whether it was sent.

        Nothing is sent while the transport has unsent bytes, or if more than 16 KiB would be in flight. If
        the kernel still takes only a part, the socket is shut down.
        """
    def write[Data](self, write: Callable[[Data], None], data: Data, /) -> None:
        """Call a write method of the transport, and prevent sends until that has written everything."""
    def close(self) -> None:
        """Prevent all further sends. Call this before the descriptor is closed."""

def respond_to_adds[Token](tokens: list[Token], is_busy: bool, /) -> list[Token]:
    """Send the responses of completed journal tokens through their peers' outboxes, and return the others.

    It sends none if a token is no `AddResponses`, if a peer has no outbox, or if there are more than four
    peers. While the journal `is_busy`, the limit is one peer, which takes no longer than waking the loop.
    """
