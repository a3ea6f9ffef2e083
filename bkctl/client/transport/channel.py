"""The client's connections to one bookie.

A v2 connection carries adds and reads. A v3 connection carries fencing reads, deferred-sync adds and forces.
Requests that older bookies may not support use separate connections; see `capabilities`.

A connection is opened on first use, and again on the first use after it was lost. Concurrent callers share
one connection attempt.

A read is sent once more if a connection that has worked is dropped, because bookies and proxies close the
connections of a client that stalls. Adds, forces and long polls are left to their callers.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Protocol, cast

from bkctl.client.transport.append_queue import AppendQueue, settle_appends
from bkctl.client.transport.capabilities import Capabilities, Release, Request
from bkctl.client.transport.connection import BookieConnection, WireProtocol
from bkctl.client.transport.handshake import NO_CREDENTIALS, Credentials
from bkctl.client.transport.progress import SharedLink
from bkctl.client.transport.silence import SILENCE_MS_MIN
from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    ClientClosedError,
    DataUnknownError,
    IllegalOperationError,
    NoSuchEntryError,
    NoSuchLedgerError,
    ReadError,
)
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.formats.entry_batch import CONSECUTIVE, IdPattern
from bkctl.quorum.fast_path import FastPath
from bkctl.quorum.responses import note_stored
from bkctl.types import INVALID_ENTRY_ID, BookieId
from bkctl.wire.client_connection import ClientConnectionV2
from bkctl.wire.events import AddRejected, AddRunsStored, AddsStored, Contents, IdState, LongPollResponse

if TYPE_CHECKING:
    from bkctl.formats.availability import Availability

if TYPE_CHECKING:  # the import takes 30 ms, so it is deferred until a v3 connection opens
    from bkctl.formats.disk_parts import Capacity
    from bkctl.wire.client_connection_v3 import ClientConnectionV3


class AddSink(Protocol):
    """Receives the responses to the adds of one ledger. Its methods are called on the event loop."""

    def adds_stored(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> None:
        """Report that the bookie stored first..last, durably unless sync was deferred.

        After `attach_writer`, this means the bookie's stripe of that range. Otherwise, it means every entry.
        """

    def add_failed(self, bookie_id: BookieId, entry_id: int, error: BookKeeperError) -> None:
        """Report that the bookie rejected an entry."""

    def channel_lost(self, bookie_id: BookieId, error: BookKeeperError) -> None:
        """Report that the connection was lost, so the outcome of the adds in flight is unknown."""


class BookieChannel:
    """Sends requests to one bookie, and routes add responses to the ledgers' sinks.

    Methods that wait for a response raise the BookKeeperError that the bookie returned, RequestTimeoutError
    after `read_timeout_ms`, BookieHandleNotAvailableError if the connection fails or is lost, and
    ClientClosedError after `close`.
    """

    def __init__(
        self,
        bookie_id: BookieId,
        locate: Callable[[BookieId], Awaitable[BookieTarget]],
        *,
        response_bytes_max: int,
        connect_timeout_ms: int,
        read_timeout_ms: int,
        credentials: Credentials = NO_CREDENTIALS,
        replication: bool = False,
        silence_ms: int = SILENCE_MS_MIN,
        link: SharedLink | None = None,
    ) -> None:
        """Create a channel. Set `replication` if its adds copy entries that another client wrote."""
        self.bookie_id = bookie_id
        self._locate = locate
        self._link = link or SharedLink()
        self._silence_ms = silence_ms
        self._response_bytes_max = response_bytes_max
        self._connect_timeout_ms = connect_timeout_ms
        self._read_timeout_ms = read_timeout_ms
        self.credentials = credentials
        self._replication = replication
        self._sinks: dict[int, AddSink] = {}  # by ledger id
        # Fast paths of the sinks that are writers; see quorum.responses.
        self._writers: dict[int, FastPath] = {}
        self._appends: dict[int, AppendQueue] = {}  # queues to settle when `_writers` acknowledge entries
        self._v2: BookieConnection[ClientConnectionV2] | None = None
        self._v3: BookieConnection[ClientConnectionV3] | None = None
        self._capabilities = Capabilities(bookie_id, self._open_for_release, self._open_v2, read_timeout_ms)
        self._drops = 0  # the number of connections that were dropped
        self._closed = False

    def attach(self, ledger_id: int, sink: AddSink) -> None:
        """Route the add responses of a ledger to `sink`.

        Raises:
            IllegalOperationError: The ledger already has another sink. Responses do not identify the sender,
                so a recovery that runs beside a writer needs its own channel; see `BookiePool.channel`.
        """
        if self._sinks.setdefault(ledger_id, sink) is not sink:
            raise IllegalOperationError(
                f"bookie {self.bookie_id}: ledger {ledger_id} is already being written by this client"
            )

    def attach_writer(self, ledger_id: int, sink: AddSink, appends: AppendQueue) -> None:
        """Attach a writer as `attach` does, and settle `appends` directly for fast-path responses."""
        self.attach(ledger_id, sink)
        self._writers[ledger_id], self._appends[ledger_id] = appends.path, appends

    def detach(self, ledger_id: int) -> None:
        """Drop all further add responses of a ledger."""
        self._sinks.pop(ledger_id, None)
        self._writers.pop(ledger_id, None)
        self._appends.pop(ledger_id, None)
        for connection in self._connections():
            connection.add_ledger_ids.discard(ledger_id)

    @property
    def outstanding_bytes(self) -> int:
        """The number of bytes that are queued for sending, for backpressure."""
        v2, v3 = self._v2, self._v3
        return (v2.outstanding_bytes if v2 is not None else 0) + (
            v3.outstanding_bytes if v3 is not None else 0
        )

    @property
    def is_congested(self) -> bool:
        """Whether adds wait for the client's link rather than for the bookie."""
        return any(each.is_congested for each in self._connections())

    def are_adds_delayed(self, submitted_s: float, timeout_s: float) -> bool:
        """Return whether adds from `submitted_s` must not time out yet, although `timeout_s` has passed.

        The time is that of the event loop after their submission. `progress` has the rule.
        """
        return any(
            c.are_adds_delayed(submitted_s, timeout_s) for c in self._connections() if c.add_ledger_ids
        )

    def is_response_delayed(self, sent_s: float, timeout_s: float) -> bool:
        """Return the same for another request. The channel's own timeouts already apply this."""
        return any(each.is_response_delayed(sent_s, timeout_s) for each in self._connections())

    def is_read_delayed(self, sent_s: float, timeout_s: float, now_s: float) -> bool:
        """Return whether a speculative read would only add to the queue in which a late read waits."""
        if now_s - sent_s > timeout_s / 2 and not self.is_response_delayed(sent_s, timeout_s):
            return False
        link = self._link
        return link.is_behind_adds(sent_s, now_s) or link.downlink.is_bottleneck(
            self.bookie_id, sent_s, now_s
        )

    @property
    def round_trip_s(self) -> float:
        """The round-trip time to the nearest bookie of the pool, or 0 if none has responded."""
        return self._link.downlink.round_trip_s

    def send_adds(self, ledger_id: int, block: bytes | bytearray | list[Any]) -> None:
        """Send v2 add frames, given as one block or as a list of parts. The sink receives the responses.

        The caller must not modify `block` afterwards. All sends of one event loop iteration are coalesced.

        Raises:
            ClientClosedError: The channel is closed.
        """
        self.send_adds_of((ledger_id,), b"".join(block) if isinstance(block, list) else block)

    def send_adds_of(self, ledger_ids: Iterable[int], frames: bytes | bytearray) -> None:
        """Send add frames that belong to several ledgers; see `send_adds`."""
        connection = self._v2 or self._open_v2()
        connection.add_ledger_ids.update(ledger_ids)
        connection.send(frames)

    def flush(self) -> None:
        """Send the queued adds now instead of at the end of the event loop iteration."""
        if self._v2 is not None:
            self._v2.flush()

    def send_deferred_adds(
        self, ledger_id: int, first_entry_id: int, bodies: Sequence[bytes], master_key: bytes
    ) -> None:
        """Send consecutive entries that the bookie acknowledges before it syncs them; see `force_ledger`.

        Raises:
            ClientClosedError: The channel is closed.
        """
        connection = self._open_v3()
        connection.add_ledger_ids.add(ledger_id)
        frames = connection.machine.deferred_adds(ledger_id, first_entry_id, bodies, master_key)
        connection.send(frames, (ledger_id, first_entry_id + len(bodies) - 1))

    async def read_entry(
        self, ledger_id: int, entry_id: int, *, fence_key: bytes | None = None, high_priority: bool = False
    ) -> bytes:
        """Read one entry, including its header and digest.

        Entry id -1 reads the bookie's last entry. If `fence_key` is the ledger's master key, the bookie
        fences the ledger first.
        """
        if fence_key is not None:
            fence = partial(self._fencing_read, ledger_id, entry_id, fence_key, high_priority=high_priority)
            return cast(bytes, await self._read(fence))
        (value,) = await self._read(self._plain_read, ledger_id, (entry_id,), high_priority=high_priority)
        if isinstance(value, BookKeeperError):
            raise value
        return cast(bytes, value)

    async def read_entries(self, ledger_id: int, entry_ids: Sequence[int]) -> list[bytes | BookKeeperError]:
        """Return the entry, or the bookie's error, for each of `entry_ids`.

        Raises:
            BookKeeperError: The bookie did not respond.
        """
        if not entry_ids:
            return []
        return cast(list[bytes | BookKeeperError], await self._read(self._plain_read, ledger_id, entry_ids))

    def _plain_read(
        self, ledger_id: int, entry_ids: Sequence[int], *, high_priority: bool = False
    ) -> Awaitable[Any]:
        connection = self._open_v2()
        request = connection.machine.read_entries(ledger_id, entry_ids, high_priority=high_priority)
        return connection.request(*request, self._read_timeout_ms)

    def _fencing_read(
        self,
        ledger_id: int,
        entry_id: int,
        key: bytes,
        *,
        high_priority: bool = False,
        identity: bytes | None = None,
    ) -> Awaitable[Any]:
        connection = self._open_v3()
        request = connection.machine.fencing_read(
            ledger_id, entry_id, key, high_priority=high_priority, identity=identity
        )
        return connection.request(*request, self._read_timeout_ms)

    async def _read(self, send: Callable[..., Awaitable[Any]], *arguments: object, **options: object) -> Any:
        """Return the response to a read, which is sent once more if its connection is dropped."""
        drops = self._drops
        try:
            return await send(*arguments, **options)
        except BookKeeperError as error:
            if not self._should_resend(error, drops):
                raise
        return await send(*arguments, **options)

    def _should_resend(self, response: object, drops_before: int) -> bool:
        return (
            self._drops > drops_before
            and isinstance(response, BookieHandleNotAvailableError)
            and not self._closed
        )

    def request_entry(
        self, ledger_id: int, entry_id: int, callback: Callable[[Any], None], take: Callable[[bytes], bool]
    ) -> None:
        """Send a read of one entry immediately, without a task and without coalescing.

        `callback` receives what `read_entries` would return or raise. `take` may be offered the raw bytes
        that arrive next. If it returns True, it has consumed the response and `callback` is not called.
        """
        connection = self._v2 or self._open_v2()
        request_id, frame = connection.machine.read_entry(ledger_id, entry_id)
        on_response = partial(self._on_entry, ledger_id, entry_id, callback, self._drops)
        connection.request_immediately(request_id, frame, self._read_timeout_ms, on_response, take)

    def _on_entry(
        self, ledger_id: int, entry_id: int, callback: Callable[[Any], None], drops: int, response: Any
    ) -> None:
        if self._should_resend(response, drops):
            self._send_reads(ledger_id, (entry_id,), callback, in_parts=False)
        else:
            callback(response)

    def request_entries(
        self, ledger_id: int, entry_ids: Sequence[int], callback: Callable[[Any], None]
    ) -> None:
        """Request entries without a task, and deliver each response as it arrives; see `read_entries`.

        `entry_ids` must be distinct. `callback` receives lists of (entry id, entry or error) until all ids
        are covered, or, as its last call, the error that `read_entries` would raise.

        Raises:
            ClientClosedError: The channel is closed.
        """
        drops = self._drops
        delivered: list[int] = []

        def on_response(response: Any) -> None:
            if isinstance(response, list):
                delivered.extend(map(itemgetter(0), response))
            elif self._should_resend(response, drops):
                self._send_reads(ledger_id, sorted({*entry_ids} - {*delivered}), callback, in_parts=True)
                return
            callback(response)

        self._send_reads(ledger_id, entry_ids, on_response, in_parts=True)

    def _send_reads(
        self, ledger_id: int, entry_ids: Sequence[int], callback: Callable[[Any], None], *, in_parts: bool
    ) -> None:
        connection = self._open_v2()
        request = connection.machine.read_entries(ledger_id, entry_ids, in_parts=in_parts)
        connection.send_request(*request, self._read_timeout_ms, callback)

    @property
    def supports_batch_reads(self) -> bool:
        """Whether to use `batch_read`. Bookies before 4.17 lack it, which the first attempt reveals."""
        return self._capabilities.may_send(Release.BATCH_READS)

    @property
    def supports_patterns(self) -> bool:
        """Whether `batch_read` may skip entries. The first response reveals if the bookie cannot."""
        return self._capabilities.may_send_patterns()

    async def batch_read(
        self,
        ledger_id: int,
        first_entry_id: int,
        count_max: int,
        bytes_max: int,
        pattern: IdPattern = CONSECUTIVE,
    ) -> Sequence[bytes]:
        """Read the entries of `pattern`: at least one, and as many as the bookie has within the limits."""
        bytes_max = min(bytes_max, self._response_bytes_max)

        def request(machine: ClientConnectionV2) -> tuple[int, bytes]:
            return machine.batch_read(ledger_id, first_entry_id, count_max, bytes_max, pattern)

        return cast("Sequence[bytes]", await self._read(self._request, Release.BATCH_READS, request))

    async def read_last(
        self, ledger_id: int, *, fence_key: bytes | None = None, identity: bytes | None = None
    ) -> bytes:
        """Read the bookie's last entry of a ledger; see `read_entry`.

        With the ledger's `identity`, the bookie need not read the metadata to rule out a reused id.
        """
        if fence_key is None:
            return await self.read_entry(ledger_id, INVALID_ENTRY_ID)
        fence = partial(self._fencing_read, ledger_id, INVALID_ENTRY_ID, fence_key, identity=identity)
        return cast(bytes, await self._read(fence))

    async def read_lac(self, ledger_id: int) -> tuple[bytes | None, bytes | None]:
        """Return the explicit LAC packet and the last entry. At most one of them is None."""
        try:
            response = await self._read(
                self._request, Release.LACS, lambda machine: machine.read_lac(ledger_id)
            )
        except BookieHandleNotAvailableError:
            if not self._capabilities.too_old_for(Release.LACS):
                raise
            return None, await self.read_last(ledger_id)  # the bookie is too old for explicit LACs
        return cast(tuple[bytes | None, bytes | None], response)

    async def id_state(self, ledger_id: int, *, free: bool) -> IdState:
        """Return what the bookie has under an id. With `free`, it first removes a deleted ledger."""
        try:
            response = await self._read(
                self._request, Release.LACS, lambda machine: machine.id_state(ledger_id, free=free)
            )
        except NoSuchEntryError, NoSuchLedgerError:
            return IdState.UNUSED
        return cast(IdState, response)

    async def contents(self, ledger_id: int, identity: bytes, *, evict: bool) -> Contents:
        """Return whose entries the bookie has. With `evict`, it first removes another ledger with this id."""
        try:
            response = await self._read(
                self._request,
                Release.LACS,
                lambda machine: machine.contents(ledger_id, identity, evict=evict),
            )
        except NoSuchEntryError, NoSuchLedgerError, DataUnknownError, ReadError:
            return Contents.UNKNOWN  # the bookie has tried to read its last entry instead
        except BookieHandleNotAvailableError:
            if not self._capabilities.too_old_for(Release.LACS):
                raise
            return Contents.UNKNOWN
        return cast(Contents, response)

    def write_lac(self, ledger_id: int, lac: int, master_key: bytes, body: bytes) -> Awaitable[None]:
        """Store an explicit LAC, whose packet is `body`."""
        return self._request(
            Release.LACS, lambda machine: machine.write_lac(ledger_id, lac, master_key, body)
        )

    def long_poll(self, ledger_id: int, previous_lac: int, timeout_ms: int) -> Awaitable[LongPollResponse]:
        """Wait up to `timeout_ms` for the bookie's LAC to advance beyond `previous_lac`."""

        def request(machine: "ClientConnectionV3") -> tuple[int, bytes]:
            return machine.long_poll(ledger_id, previous_lac, timeout_ms)

        return self._request(Release.LACS, request, timeout_ms)

    async def force_ledger(self, ledger_id: int) -> None:
        """Make all adds durable that the bookie has already acknowledged."""
        # Use the connection of the adds, because after a restart a force would succeed although they may be
        # lost.
        connection = self._open_v3()
        await connection.request(*connection.machine.force_ledger(ledger_id), self._read_timeout_ms)

    async def list_entries(self, ledger_id: int, identity: bytes | None = None) -> "Availability":
        """Return which entries the bookie stores. With `identity`, those of another ledger do not count."""
        response = await self._read(
            self._request, Release.LISTS, lambda machine: machine.list_entries(ledger_id, identity)
        )
        return cast("Availability", response)

    async def bookie_info(self) -> tuple[int, int]:
        """Return the total and the free bytes of the bookie's ledger directories."""
        return cast(
            tuple[int, int],
            await self._read(self._request, Release.LACS, lambda machine: machine.bookie_info()),
        )

    async def capacity(self, awaited_bytes: Sequence[int] = ()) -> "Capacity":
        """Return what the bookie still accepts. An estimate does not show whether it is read-only.

        `awaited_bytes` is what repairs wait to send to each pool. The bookie frees deleted ledgers for it.
        """
        response = await self._read(
            self._request, Release.LACS, lambda machine: machine.capacity(awaited_bytes)
        )
        return cast("Capacity", response)

    def _request(self, release: Release, request: Request, waits_ms: int = 0) -> Awaitable[Any]:
        return self._capabilities.send(release, request, waits_ms + self._read_timeout_ms)

    async def close(self) -> None:
        """Close all connections. Requests in flight fail with ClientClosedError."""
        self._closed = True
        error = ClientClosedError(f"bookie {self.bookie_id}: the client was closed")
        connections = self._connections()
        self._v2 = self._v3 = None
        for connection in connections:
            self._capabilities.lost(connection)
            self._notify_lost(connection, error)
            connection.start_close(error)
        for connection in connections:
            await connection.close(error)
        await self._capabilities.close()

    def _connections(self) -> list[BookieConnection[Any]]:
        return [
            connection for connection in (self._v2, self._v3) if connection is not None
        ] + self._capabilities.connections()

    def _open_v2(self) -> BookieConnection[ClientConnectionV2]:
        if self._v2 is None:
            self._v2 = self._new_v2()
        return self._v2

    def _open_v3(self) -> "BookieConnection[ClientConnectionV3]":
        if self._v3 is None:
            self._v3 = self._new_v3()
        return self._v3

    def _open_for_release(self, release: Release) -> BookieConnection[Any]:
        return self._new_v2() if release is Release.BATCH_READS else self._new_v3()

    def _new_v2(self) -> BookieConnection[ClientConnectionV2]:
        return self._new_connection(
            ClientConnectionV2(self.bookie_id, self._response_bytes_max, self._rejection_reason)
        )

    def _new_v3(self) -> "BookieConnection[ClientConnectionV3]":
        from bkctl.wire.client_connection_v3 import ClientConnectionV3

        return self._new_connection(
            ClientConnectionV3(self.bookie_id, self._response_bytes_max, self._rejection_reason)
        )

    def _rejection_reason(self, permission: str) -> str:
        return self.credentials.explain_rejection(
            "recover" if self._replication and permission == "write" else permission
        )

    def _new_connection[M: WireProtocol](self, machine: M) -> BookieConnection[M]:
        if self._closed:
            raise ClientClosedError(f"bookie {self.bookie_id}: the client is closed")
        return BookieConnection(
            machine,
            self.bookie_id,
            lambda: self._locate(self.bookie_id),
            connect_timeout_ms=self._connect_timeout_ms,
            on_add=self._on_add_response,
            on_lost=self._on_connection_lost,
            credentials=self.credentials,
            silence_ms=self._silence_ms,
            link=self._link,
        )

    def _on_add_response(self, event: AddsStored | AddRunsStored | AddRejected) -> None:
        if isinstance(event, AddsStored):
            runs: Sequence[tuple[int, int, int]] = [event]
        elif isinstance(event, AddRunsStored):
            runs = event.runs
        else:
            if (sink := self._sinks.get(event.ledger_id)) is not None:
                sink.add_failed(self.bookie_id, event.entry_id, event.error)
            return
        bookie_id = self.bookie_id
        acked, rest = note_stored(self._writers, bookie_id, runs)
        if acked:
            for appends in settle_appends(self._appends, acked):
                appends.steps.wake_waiters()
        for ledger_id, first_entry_id, last_entry_id in rest:
            if (sink := self._sinks.get(ledger_id)) is not None:
                sink.adds_stored(bookie_id, first_entry_id, last_entry_id)

    def _on_connection_lost(self, connection: BookieConnection[Any], error: BookKeeperError) -> None:
        if connection.was_dropped:
            self._drops += 1
        if connection is self._v2:
            self._v2 = None
        elif connection is self._v3:
            self._v3 = None
        self._capabilities.lost(connection)
        self._notify_lost(connection, error)

    def _notify_lost(self, connection: BookieConnection[Any], error: BookKeeperError) -> None:
        for ledger_id in list(connection.add_ledger_ids):  # a sink may detach, or resend on a new connection
            sink = self._sinks.get(ledger_id)
            if sink is not None:
                sink.channel_lost(self.bookie_id, error)
