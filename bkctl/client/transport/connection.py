"""One TCP connection to a bookie, from the first request until it is lost. It never reconnects.

Requests are queued while the connection is being established. Everything sent in one event loop iteration is
coalesced into one write, except that large amounts are flushed early, so that the bookie processes them while
the client packs more. One coarse timer detects all request timeouts, which exclude stalls of this process.
No timeout expires while the client's link explains the wait; see `progress`.

A timeout fails only its request. The connection is closed if the bookie stays silent for much longer, so that
the next one looks up the bookie's address again.

Source: upstream PerChannelBookieClient.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from operator import itemgetter
from typing import Any, Protocol, cast

from bkctl.client.transport.add_pacer import AddPacer
from bkctl.client.transport.handshake import NO_CREDENTIALS, Credentials, connect
from bkctl.client.transport.progress import PROGRESS_BYTES, Progress, SharedLink
from bkctl.client.transport.silence import SILENCE_MS_MIN, SilenceTimer
from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    ConnectionFault,
    CorruptDataError,
    RequestTimeoutError,
    UnauthorizedAccessError,
)
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.runtime import connection_errors, running_time
from bkctl.runtime.keepalive import enable_keepalive
from bkctl.runtime.tasks import shielded
from bkctl.security.faults import fault_of
from bkctl.wire.events import AddRejected, AddRunsStored, AddsStored, Event, PartialResponse, Response

TIMER_MS_MAX = 500  # the longest delay in detecting a request timeout
_SOCKETS_READ_S = 0.001  # the event loop polls its sockets before it runs a timer with this delay
_FLUSH_BYTES = 256 * 1024  # 128 KiB yields shorter runs of adds, which cost both sides more


class WireProtocol(Protocol):
    """The protocol state machine of a connection, as implemented in `bkctl.wire`."""

    sole_read: Any  # set while a single read is the only request in flight; assign None to drop it

    def receive(self, chunk: bytes) -> list[Event]: ...
    def forget(self, request_id: int) -> None: ...


class BookieConnection[M: WireProtocol](asyncio.Protocol):
    """Connects to a bookie, writes requests, and dispatches responses and timeouts.

    `on_add` receives the responses to adds. `on_lost` is called once when the connection fails, but not after
    `close`. For `silence_ms`, see `SilenceTimer`.
    """

    # Without slots, CPython accesses all attributes and methods more slowly from 30 attributes on.
    __slots__ = (
        "__weakref__", "_closed", "_connect_timeout_ms", "_connected_s", "_connecting", "_credentials",
        "_link", "_locate", "_loop", "_lost", "_on_add", "_on_lost", "_opened", "_pacer", "_peer",
        "_progress", "_received_bytes", "_silence", "_silence_ms", "_started_s", "_take", "_timer",
        "_transport", "_unsent", "_unsent_bytes", "_usable_s", "_waiting", "add_ledger_ids", "connected",
        "has_responded", "machine", "send", "was_dropped",
    )  # fmt: skip

    def __init__(
        self,
        machine: M,
        peer: str,
        locate: Callable[[], Awaitable[BookieTarget]],
        *,
        connect_timeout_ms: int,
        on_add: Callable[[AddsStored | AddRunsStored | AddRejected], None],
        on_lost: Callable[["BookieConnection[M]", BookKeeperError], None],
        credentials: Credentials = NO_CREDENTIALS,
        silence_ms: int = SILENCE_MS_MIN,
        link: SharedLink | None = None,
    ) -> None:
        self.machine = machine
        self.add_ledger_ids: set[int] = set()  # ledgers whose adds fail if this connection is lost
        self.connected = False  # whether the connection was ever established
        self.has_responded = False  # whether the bookie has responded to one of the caller's requests
        self.was_dropped = False  # whether the bookie or the network ended it after a response
        self._peer = peer
        self._locate = locate
        self._silence_ms = silence_ms
        self._silence = SilenceTimer(silence_ms, self._close_silent)
        self._connect_timeout_ms = connect_timeout_ms
        self._credentials = credentials
        self._on_add = on_add
        self._on_lost = on_lost
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._lost = False
        self._opened = False  # whether the connection attempt succeeded
        self._closed = self._loop.create_future()  # done once the socket is closed
        self._unsent: list[bytes | bytearray] = []
        self._unsent_bytes = 0
        self._link, self._progress = link or SharedLink(), Progress()
        self._link.connections.append(self._progress)
        self._pacer = AddPacer(self._link, self._progress, self._send_piece)
        self.send = self._pacer.submit  # queues add frames, which the caller must not modify afterwards
        self._received_bytes = 0  # since they last counted as progress
        self._started_s = self._connected_s = self._loop.time()
        self._usable_s = -inf  # the end of a handshake that had to share a saturated link
        # By request id: the callback, the deadline, the timeout in milliseconds, and when it was sent.
        self._waiting: dict[int, tuple[Callable[[Any], None], float, int, float]] = {}
        self._take: Callable[[bytes], bool] | None = None  # see `request_immediately`
        self._timer: asyncio.TimerHandle | None = None
        self._connecting = self._loop.create_task(self._connect())
        self._connecting.add_done_callback(self._connect_done)

    @property
    def outstanding_bytes(self) -> int:
        """The number of bytes passed to `send` that the kernel has not accepted yet."""
        buffered = 0 if self._transport is None else self._transport.get_write_buffer_size()
        return self._pacer.held_bytes + self._unsent_bytes + buffered

    @property
    def is_congested(self) -> bool:
        """Whether its adds wait for a saturated link, as far as the other connections show."""
        link, progress = self._link, self._progress
        return (
            bool(progress.pieces) and link.is_saturated and not link.is_outpaced(progress, self._loop.time())
        )

    def is_response_delayed(self, sent_s: float, timeout_s: float) -> bool:
        """Return whether the client's link explains why a request has had no response for `timeout_s`."""
        now_s = self._loop.time()
        return (
            now_s < self._usable_s + timeout_s
            or self._link.explains_wait(max(sent_s, self._usable_s), timeout_s, now_s)
            or (not self.connected and self._link.explains_handshake(self._started_s, now_s))
        )

    def are_adds_delayed(self, submitted_s: float, timeout_s: float) -> bool:
        """Return the same for the adds that were submitted by `submitted_s`, which may have been held."""
        now_s, sent_s = self._loop.time(), self._pacer.sent_s(submitted_s)
        if sent_s > max(submitted_s, now_s - timeout_s):
            return True
        is_outpaced = self.connected and self._link.is_outpaced(self._progress, now_s)
        return not is_outpaced and self.is_response_delayed(sent_s, timeout_s)

    def _send_piece(self, data: bytes | bytearray) -> None:
        self._silence.expect()
        self._queue(data)

    def _queue(self, data: bytes | bytearray) -> None:
        is_first = not self._unsent
        self._unsent.append(data)
        self._unsent_bytes += len(data)
        if self._unsent_bytes >= _FLUSH_BYTES:
            self.flush()
        elif is_first and self._transport is not None:
            self._loop.call_soon(self.flush)

    def send_request(
        self, request_id: int, frames: bytes, timeout_ms: int, callback: Callable[[Any], None]
    ) -> None:
        """Send a request. `callback` receives the response, or the error that `request` would raise."""
        self._expect(request_id, timeout_ms, callback)
        self._queue(frames)

    def request_immediately(
        self,
        request_id: int,
        frame: bytes,
        timeout_ms: int,
        callback: Callable[[Any], None],
        take: Callable[[bytes], bool],
    ) -> None:
        """Write a request now, whereas `send_request` waits for the end of the event loop iteration.

        If this is the only request in flight, `take` is offered the next bytes that arrive. It returns True
        if they were exactly the response and it has consumed them.
        """
        transport = self._transport
        if self._unsent or transport is None or transport.is_closing():
            self._queue(frame)
        else:
            transport.write(frame)
        self._expect(request_id, timeout_ms, callback)
        if self.machine.sole_read is not None:
            self._take = take

    def _expect(self, request_id: int, timeout_ms: int, callback: Callable[[Any], None]) -> None:
        now_s = self._loop.time()
        self._waiting[request_id] = callback, now_s + timeout_ms / 1000, timeout_ms, now_s
        self._silence.expect(timeout_ms)
        if self._timer is None:
            self._start_timer(timeout_ms / 1000, timeout_ms)

    def request(self, request_id: int, frames: bytes, timeout_ms: int) -> asyncio.Future[Any]:
        """Send a request and return a future for its response.

        The future fails with the bookie's error, with RequestTimeoutError, or with
        BookieHandleNotAvailableError if the connection fails.
        """
        future: asyncio.Future[Any] = self._loop.create_future()
        self.send_request(request_id, frames, timeout_ms, partial(_settle, future))
        future.add_done_callback(partial(self._forget, request_id))
        return future

    def _forget(self, request_id: int, _future: asyncio.Future[Any]) -> None:
        if self._waiting.pop(request_id, None) is not None:  # the future was cancelled
            self.machine.forget(request_id)

    async def close(self, error: BookKeeperError) -> None:
        """Close the connection, and fail all requests in flight with `error`."""
        self.start_close(error)
        await shielded(self._closed)

    def start_close(self, error: BookKeeperError) -> None:
        """Close the connection as `close` does, without waiting for its socket."""
        self._connecting.cancel()
        self._disconnect(error, notify=False)

    async def _connect(self) -> None:
        host = ""
        timeout_s = self._connect_timeout_ms / 1000
        is_delayed = partial(self.is_response_delayed, self._started_s, timeout_s)
        try:
            async with running_time.timeout(timeout_s, extend=is_delayed):
                target = await self._locate()
                host = target.address.host
                await connect(self, target, self._credentials)
                self._opened = True
        except Exception as failure:  # every failure must reach the waiting requests
            late = connection_errors.within(self._connect_timeout_ms, "connection")
            reason = connection_errors.reason(failure, host, late=late)
            refused = isinstance(failure, UnauthorizedAccessError)  # other bookies would reject it too
            kind = UnauthorizedAccessError if refused else BookieHandleNotAvailableError
            about = f"bookie {self._peer}"
            message = reason if reason.startswith((f"{about} ", f"{about}: ")) else f"{about}: {reason}"
            self._disconnect(_caused_by(failure, kind(message)))

    def _connect_done(self, task: asyncio.Task[None]) -> None:
        if task.cancelled() and not self._lost:  # the loop shuts down, and writers still need the bookie
            self._disconnect(BookieHandleNotAvailableError(f"bookie {self._peer}: connecting was cancelled"))
        if not self._opened:  # uvloop then closes the socket without a callback, even after connection_made
            _settle(self._closed, None)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.connected, self._connected_s = True, self._loop.time()
        if self._lost:
            self._transport.abort()
            return
        # The kernel detects the failure of an idle connection.
        enable_keepalive(transport.get_extra_info("socket"), int(1.5 * self._silence_ms / 1000))
        self._silence.left_ms = inf  # the time spent connecting has its own timeout
        if self._unsent:
            self._silence.expect(min(map(itemgetter(2), self._waiting.values()), default=0))
        if is_saturated := self._link.is_saturated:
            self._usable_s = self._loop.time()
        self._pacer.connected(restarts_timeouts=is_saturated)
        self.flush()

    def data_received(self, data: bytes) -> None:
        self._silence.left_ms = inf
        self._received_bytes = received_bytes = self._received_bytes + len(data)
        if received_bytes >= PROGRESS_BYTES:
            self._progress.moved_s = now_s = self._loop.time()
            self._link.downlink.record_bytes(self._peer, received_bytes, self._progress.reached_s, now_s)
            self._received_bytes = 0
        if not self.has_responded:
            self._link.downlink.record_round_trip(self._loop.time() - self._connected_s)
        take = self._take
        if take is not None:
            self._take = None
            if self.machine.sole_read is not None and take(data):
                self.machine.sole_read = None
                if self._waiting:
                    self._progress.reached_s = self._waiting.popitem()[1][3]
                self.has_responded = True
                return
        try:
            events = self.machine.receive(data)
        except CorruptDataError as failure:
            self._disconnect(
                BookieHandleNotAvailableError(
                    f"bookie {self._peer}: connection closed after an invalid response: {failure}"
                )
            )
            return
        if events:  # not for the late responses of a handshake, which even the oldest bookies send
            self.has_responded = True
        for event in events:
            if type(event) is AddsStored and not self._progress.pieces:  # the most frequent case
                self._on_add(event)
                continue
            if isinstance(event, Response):
                waiting = self._waiting.pop(event.request_id, None)
            elif isinstance(event, PartialResponse):
                waiting = self._waiting.get(event.request_id)
            else:
                if self._progress.pieces:
                    self._pacer.responded(_runs_of(event))
                self._on_add(event)
                continue
            if waiting is not None:
                self._progress.reached_s = waiting[3]
                waiting[0](event.value)

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, BookieHandleNotAvailableError):  # the peer is another bookie
            self._disconnect(exc)
        else:
            self.was_dropped = self.has_responded and not self._lost
            reason = f"lost: {connection_errors.reason(exc)}" if exc else "closed by the bookie"
            error = BookieHandleNotAvailableError(f"bookie {self._peer}: connection {reason}")
            self._disconnect(_caused_by(exc, error))
        _settle(self._closed, None)

    def _close_silent(self) -> None:
        sent = [waiting[3] for waiting in self._waiting.values()]
        sent += [piece.sent_s for piece in self._progress.pieces]
        if sent and self.is_response_delayed(min(sent), self._silence_ms / 1000):
            self._silence.extend()
        elif self.connected:
            reason = connection_errors.within(self._silence_ms)
            error = BookieHandleNotAvailableError(
                f"bookie {self._peer}: {reason}, so the connection was closed"
            )
            error.fault = ConnectionFault.TIMEOUT
            self._disconnect(error)

    def flush(self) -> None:
        """Write the queued frames to the transport, if it is connected."""
        if self._transport is None or not self._unsent:
            return
        if self._transport.is_closing():
            return  # uvloop would raise on a write, and connection_lost is about to be called
        unsent, self._unsent, self._unsent_bytes = self._unsent, [], 0
        if len(unsent) == 1:
            self._transport.write(unsent[0])
        else:
            self._transport.writelines(unsent)

    def _start_timer(self, left_s: float, timeout_ms: int) -> None:
        """Start a step of the timeout that expires next, in `left_s`."""
        step_s = min(running_time.step_of(timeout_ms / 1000), TIMER_MS_MAX / 1000)
        self._timer = self._loop.call_later(min(left_s, step_s), self._expire, self._loop.time(), step_s)

    def _expire(self, started_s: float, step_s: float) -> None:
        """Check the deadlines after the event loop has polled its sockets.

        uvloop runs timers first, so after a stall of this process, responses may be waiting unread.
        """
        self._timer = self._loop.call_later(_SOCKETS_READ_S, self._fail_timed_out, started_s, step_s)

    def _fail_timed_out(self, started_s: float, step_s: float) -> None:
        """Fail the requests that have timed out, and rearm the timer if others are in flight."""
        now = self._loop.time()
        if stalled_s := running_time.stalled_seconds(now - started_s, step_s):
            for request_id, (callback, deadline, timeout_ms, sent_s) in self._waiting.items():
                postponed = min(
                    deadline + stalled_s, now + timeout_ms / 1000
                )  # it may be newer than the stall
                self._waiting[request_id] = callback, postponed, timeout_ms, sent_s
        late = self._extend_or_list_late(now, step_s)
        overdue = [self._waiting.pop(request_id) for request_id in late]
        self._timer = None
        if self._waiting:
            _, deadline, timeout_ms, _ = min(self._waiting.values(), key=itemgetter(1))
            self._start_timer(deadline - now, timeout_ms)
        if late:  # other responses may have arrived since these requests were sent
            self._silence.expect()
        for request_id, (callback, _, timeout_ms, _) in zip(late, overdue, strict=True):
            self.machine.forget(request_id)
            callback(RequestTimeoutError(f"bookie {self._peer}: {connection_errors.within(timeout_ms)}"))

    def _extend_or_list_late(self, now_s: float, step_s: float) -> list[int]:
        """Give another step to the expired requests that the link delays, and return the others."""
        late = []
        for request_id, (callback, deadline, timeout_ms, sent_s) in self._waiting.items():
            if deadline <= now_s:
                if self.is_response_delayed(sent_s, timeout_ms / 1000):
                    self._waiting[request_id] = callback, now_s + step_s, timeout_ms, sent_s
                else:
                    late.append(request_id)
        return late

    def _disconnect(self, error: BookKeeperError, *, notify: bool = True) -> None:
        if self._lost:
            return
        self._lost = True
        self._silence.stop()
        self._pacer.close()
        self._link.connections.remove(self._progress)
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None:
            self._transport.abort()
        if notify:
            self._on_lost(self, error)
        waiting, self._waiting = self._waiting, {}
        for callback, *_ in waiting.values():
            callback(_caused_by(error, type(error)(str(error))))  # each waiter gets its own exception object


def _runs_of(event: AddsStored | AddRunsStored | AddRejected) -> list[tuple[int, int, int]]:
    if isinstance(event, AddsStored):
        return [event]
    if isinstance(event, AddRunsStored):
        return event.runs
    return [(event.ledger_id, event.entry_id, event.entry_id)]


def _caused_by(cause: Exception | None, error: BookKeeperError) -> BookKeeperError:
    """Give `error` the fault of its cause. Chaining them would keep the cause's frames alive."""
    error.fault = fault_of(cause)
    return error


def _settle(future: asyncio.Future[Any], value: Any) -> None:
    if future.done():  # its waiter was cancelled
        return
    if isinstance(value, BookKeeperError):
        future.set_exception(value)
    else:
        future.set_result(value)
