"""The gRPC calls to the servers of one Oxia namespace: shard assignments, reads and write streams.

Each method makes one attempt, except for `retry`. A failure that the server does not explain becomes
MetadataUnreachableError, and never a statement about the data.
"""

import asyncio
import logging
import os
import re
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from typing import Any, TypeVar

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC's socket messages duplicate bkctl's errors

import grpc.aio

from bkctl.errors import (
    BadInputError,
    BkctlError,
    CorruptDataError,
    MetadataAccessError,
    MetadataLostError,
    MetadataStoreError,
    MetadataUnreachableError,
    NoClusterError,
)
from bkctl.formats import oxia
from bkctl.formats.message import Message, Schema, decode, encode
from bkctl.formats.oxia import Shard, ShardMap
from bkctl.metadata.drivers.oxia_channel import OxiaChannel
from bkctl.runtime import connection_errors
from bkctl.runtime.text import one_line
from bkctl.runtime.threads import in_thread
from bkctl.security.oxia_access import OxiaAccess, TlsKeys
from bkctl.security.secrets import warn_once

RETRY_S, RETRY_S_MAX = 0.02, 0.5
_CREDENTIALS_VALID_S = 10.0  # tokens expire, and their files are replaced
_DECODED_ON_LOOP_BYTES_MAX = 64 << 10  # a listing comes in messages of 2 MiB, which take 100 ms each
_COMPLETION_S = 0.05
_SYNC = {"deletes": [{"key": "/bkctl-sync", "expected_version_id": 1 << 62}]}  # it never matches
_TLS_PREFIX = "tls://"
_TLS_REJECTED = re.compile(r"CERTIFICATE_VERIFY_FAILED|WRONG_VERSION_NUMBER|[Vv]erification [Cc]heck failed")

T = TypeVar("T")

log = logging.getLogger(__name__)


class SessionNotFoundError(MetadataLostError):
    """A shard does not know the session that a request named."""


class _UnknownServiceError(MetadataUnreachableError):
    """The server does not offer the gRPC service under the name that was tried."""


class OxiaConnection:
    """The channels to an Oxia cluster, and the current shards of one namespace.

    Attributes:
        shards: the latest assignments. They exist once `open` has returned.
        is_current: whether the stream of assignments is intact. `on_change` is called when that changes.
        ended_write_streams: a count that reveals every restart and every change of a leader that was used.
    """

    def __init__(self, address: str, namespace: str, access: OxiaAccess, timeout_ms: int) -> None:
        self.address, self.namespace = address, namespace
        self.shards: ShardMap
        self.is_current = False
        self.ended_write_streams = 0
        self.on_change: Callable[[], None] | None = None
        self._access = access
        self._timeout_s = timeout_ms / 1000
        self._service = oxia.SERVICES[0]
        self._channels: dict[str, OxiaChannel] = {}
        self._replaced: list[OxiaChannel] = []
        self._write_streams: dict[Shard, _WriteStream] = {}
        self._token = access.token()
        self._keys = access.tls_keys() if access.tls else None
        self._token_read_s = self._keys_read_s = float("-inf")
        self._next_shards = asyncio.Event()  # set and replaced when the assignments change
        self._following: asyncio.Task[None] | None = None
        self._is_closed = False

    # -- assignments -----------------------------------------------------------------------------

    async def open(self) -> None:
        """Receive the first assignments, and follow their changes until `close`."""
        if self._following is not None:
            return
        if self._token and not self._access.tls:
            warn_once("the token for Oxia is sent in plaintext; set bkctl.oxiaTls=true")
        updates = await self.retry(self._subscribe)
        self._following = asyncio.create_task(self._follow(updates), name="follow Oxia's assignments")

    async def close(self) -> None:
        """Close all channels, which fails the calls in flight. Idempotent."""
        self._is_closed, self.on_change = True, None
        tasks = [stream.reader for stream in self._write_streams.values()]
        tasks += [self._following] if self._following else []
        channels = [*self._channels.values(), *self._replaced]
        self._channels, self._replaced, self._write_streams, self._following = {}, [], {}, None
        for task in tasks:
            task.cancel()
        await asyncio.gather(*(channel.close() for channel in channels), *tasks, return_exceptions=True)
        await _wait_for_cancelled_calls()

    def next_shards(self) -> asyncio.Event:
        """Return an event that is set when a shard or a leader changes."""
        return self._next_shards

    async def _subscribe(self) -> AsyncGenerator[Message, None]:
        """Apply the first assignments of a new stream, and return the rest of it."""
        request = encode(oxia.ASSIGNMENTS_REQUEST, {"namespace": self.namespace})
        updates = self.stream(self.address, "GetShardAssignments", request, oxia.ASSIGNMENTS)
        try:
            if (first := await anext(updates, None)) is None:
                raise MetadataUnreachableError("it sent no shard assignments")
            self._assign(first)
        except BaseException as error:
            if isinstance(error, _UnknownServiceError):
                self._service = oxia.SERVICES[oxia.SERVICES.index(self._service) - 1]
            await updates.aclose()
            raise
        self._set_current(True)
        return updates

    async def _follow(self, updates: AsyncGenerator[Message, None] | None) -> None:
        while True:
            try:
                async with asyncio.timeout(self._timeout_s):
                    updates = updates or await self._subscribe()
                async with aclosing(updates):
                    async for update in updates:
                        self._assign(update)
                pause_s = RETRY_S
            except (BkctlError, TimeoutError) as error:
                log.debug("no shard assignments from Oxia at %s: %s", self.address, error)
                pause_s = RETRY_S if updates else RETRY_S_MAX
            updates = None
            self._set_current(False)
            await asyncio.sleep(pause_s)

    def _assign(self, update: Message) -> None:
        found = [each for each in update["namespaces"] if each.get("name") == self.namespace]
        if not found or "shards" not in found[0]:
            raise self._no_namespace()
        try:
            shards = ShardMap(found[0]["shards"])
        except CorruptDataError as error:
            raise MetadataUnreachableError(str(error)) from None
        if self._following is not None and shards.shards == self.shards.shards:
            return
        self.shards = shards
        for shard in set(self._write_streams).difference(shards.shards):
            self._write_streams.pop(shard).reader.cancel()
        changed, self._next_shards = self._next_shards, asyncio.Event()
        changed.set()

    def _set_current(self, is_current: bool) -> None:
        self.is_current = is_current
        if self.on_change is not None:
            self.on_change()

    # -- calls -----------------------------------------------------------------------------------

    async def retry(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat an idempotent `attempt` while it raises MetadataUnreachableError, up to the timeout."""
        pause_s, reason = RETRY_S, ""
        try:
            async with asyncio.timeout(self._timeout_s):
                while True:
                    try:
                        return await attempt()
                    except MetadataUnreachableError as error:
                        reason = str(error)
                    await asyncio.sleep(pause_s)
                    pause_s = min(2 * pause_s, RETRY_S_MAX)
        except TimeoutError as error:
            reason = reason or connection_errors.reason(error, late="no response")
        raise MetadataUnreachableError(
            f"Oxia at {self.address} did not respond within {self._timeout_s:g} s: {reason}"
        )

    async def call(self, shard: Shard, method: str, request: bytes, response: Schema) -> Message:
        """Send one request to a shard's leader, and return its response."""
        with self._translated():
            send = (await self._channel(shard.leader)).unary_unary(f"/{self._service}/{method}")
            return decode(response, await send(request, metadata=self._headers()))

    async def stream(
        self, address: str, method: str, request: bytes, response: Schema
    ) -> AsyncGenerator[Message, None]:
        """Yield the responses to one request. The iteration ends normally only if they are complete."""
        send = (await self._channel(address)).unary_stream(f"/{self._service}/{method}")
        call = send(request, metadata=self._headers())
        responses = aiter(call)  # unlike `call.read`, it never stops early because the status has arrived
        try:
            while True:
                with self._translated():
                    if (data := await anext(responses, None)) is None:
                        return
                    is_small = len(data) <= _DECODED_ON_LOOP_BYTES_MAX
                    message = decode(response, data) if is_small else await in_thread(decode, response, data)
                yield message
        finally:
            call.cancel()
            await responses.aclose()  # it forms a reference cycle with the call

    async def require_leader(self, shard: Shard) -> None:
        """Raise MetadataUnreachableError unless the leader is connected. Nothing has been sent yet."""
        while True:
            state = (await self._channel(shard.leader)).get_state(try_to_connect=True)
            if state is grpc.ChannelConnectivity.READY:
                return
            if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE or self._is_closed:
                raise MetadataUnreachableError(f"cannot connect to {shard.leader}")
            await asyncio.sleep(RETRY_S / 4)
            if self.shards.by_id.get(shard.id) != shard:
                raise MetadataUnreachableError(f"the leader of shard {shard.id} has changed")

    async def write(self, shard: Shard, request: Message) -> Message:
        """Send a write request, and return its response. The outcome of one that fails is unknown."""
        channel = await self._channel(shard.leader)
        stream = self._write_streams.get(shard)
        if stream is None or stream.reader.done():
            send = channel.stream_stream(f"/{self._service}/WriteStream")
            headers = (*self._headers(), ("namespace", self.namespace), ("shard-id", str(shard.id)))
            stream = self._write_streams[shard] = _WriteStream(send, headers)
            stream.reader.add_done_callback(self._count_ended_stream)
        try:
            async with asyncio.timeout(self._timeout_s):
                outcome = await stream.send(encode(oxia.WRITE_REQUEST, request | {"shard": shard.id}))
        except TimeoutError:
            stream.reader.cancel()
            raise MetadataUnreachableError(f"{shard.leader} did not respond to a write") from None
        if not isinstance(outcome, bytes):
            raise (
                MetadataUnreachableError("the write stream has ended")
                if outcome is None
                else self._error(*outcome)
            )
        with self._translated():
            return decode(oxia.WRITE_RESPONSE, outcome)

    def _count_ended_stream(self, _reader: object) -> None:
        self.ended_write_streams += 1

    async def sync(self, shard: Shard) -> None:
        """Prove that the shard's leader is current, with a write that changes nothing."""
        await self.write(shard, _SYNC)

    # -- channels and credentials ----------------------------------------------------------------

    async def _channel(self, address: str) -> Any:
        if self._is_closed:
            raise MetadataLostError("the metadata session was closed")
        if not address:
            raise MetadataUnreachableError("a shard has no leader")
        channel = self._channels.get(address)
        is_tls = self._access.tls or address.startswith(_TLS_PREFIX)
        if channel is not None and is_tls and channel.is_failing and self._renew_keys():
            self._replaced += self._channels.values()
            self._channels.clear()
        if address not in self._channels:
            if is_tls:
                self._keys = self._keys or self._access.tls_keys()
            authority = address.removeprefix(_TLS_PREFIX)
            self._channels[address] = OxiaChannel(authority, self._keys if is_tls else None)
        return await self._channels[address].get()

    def _renew_keys(self) -> bool:
        """Read the TLS keys again if that is due, and return whether they have changed."""
        before: TlsKeys | None = self._keys
        if (now_s := asyncio.get_running_loop().time()) >= self._keys_read_s + _CREDENTIALS_VALID_S:
            self._keys_read_s = now_s
            with _keeping_previous():
                self._keys = self._access.tls_keys()
        return self._keys != before

    def _headers(self) -> tuple[tuple[str, str], ...]:
        if not self._token:
            return ()
        if (now_s := asyncio.get_running_loop().time()) >= self._token_read_s + _CREDENTIALS_VALID_S:
            self._token_read_s = now_s
            with _keeping_previous():
                self._token = self._access.token()
        return (("authorization", f"Bearer {self._token}"),)

    # -- errors ----------------------------------------------------------------------------------

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except grpc.aio.AioRpcError as error:
            raise self._error(error.code(), error.details()) from None
        except CorruptDataError as error:
            raise MetadataUnreachableError(f"invalid response from Oxia: {error}") from None
        except asyncio.CancelledError:
            # gRPC raises this in a task that was not cancelled if the channel of its call is closed.
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise
            raise MetadataUnreachableError("the connection to Oxia was closed") from None

    def _error(self, code: Any, details: str | None) -> BkctlError:
        """Classify a failure by its text, because gRPC reports the codes of Oxia up to 0.16 as UNKNOWN."""
        text = one_line(details or code.name)[:300]
        if code in (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED):
            self._token_read_s = float("-inf")
            advice = "check bkctl.oxiaToken, and that the URI has the server's advertised name"
            return MetadataAccessError(f"Oxia at {self.address} denies access ({text}); {advice}")
        if _TLS_REJECTED.search(text):
            advice = "check that this port uses TLS, and bkctl.oxiaTrustStore"
            return MetadataAccessError(f"TLS with Oxia at {self.address} failed ({text}); {advice}")
        if "oxia: session not found" in text:
            return SessionNotFoundError("Oxia has ended the session")
        if "oxia: namespace not found" in text:
            return self._no_namespace()
        if "oxia: invalid session timeout" in text:
            return BadInputError(f"Oxia rejects a session timeout of {self._timeout_s:g} s; change zkTimeout")
        if "oxia: notifications not enabled" in text:
            return MetadataStoreError(
                f"the Oxia namespace {self.namespace} sends no notifications, which bookies and clients need;"
                " enable them in the configuration of Oxia's coordinator"
            )
        if code is grpc.StatusCode.UNIMPLEMENTED:
            return _UnknownServiceError("the server does not offer Oxia's client service; check the port")
        return MetadataUnreachableError(text)

    def _no_namespace(self) -> NoClusterError:
        return NoClusterError(
            f"Oxia at {self.address} has no namespace {self.namespace}; correct the URI, or add the namespace"
            " to the configuration of Oxia's coordinator"
        )


async def _wait_for_cancelled_calls() -> None:
    """Let gRPC's own tasks receive the completion of the calls that were just cancelled.

    If the event loop is closed first, their sockets stay open, and the next loop logs a traceback for each.
    gRPC offers no way to wait for them. The tasks of other channels do not finish, so the wait is limited.
    """
    tasks = {
        task
        for task in asyncio.all_tasks()
        if getattr(task.get_coro(), "__qualname__", "").startswith("_AioCall.")
    }
    finished = True
    while tasks and finished:
        done, tasks = await asyncio.wait(tasks, timeout=_COMPLETION_S)
        finished = bool(done)


@contextmanager
def _keeping_previous() -> Iterator[None]:
    try:
        yield
    except BadInputError as error:
        warn_once(f"cannot reload the credentials for Oxia, so the previous ones stay in use: {error}")


_Outcome = bytes | tuple[Any, str | None] | None
"""The response to a write, the code and the text with which its stream failed, or None if it just ended."""


class _WriteStream:
    """Pipelines the writes to one shard, whose responses come in order. Cancelling `reader` closes it."""

    def __init__(self, method: Any, headers: tuple[tuple[str, str], ...]) -> None:
        self._requests: asyncio.Queue[tuple[bytes, asyncio.Future[_Outcome]] | None] = asyncio.Queue()
        self._waiting: deque[asyncio.Future[_Outcome]] = deque()
        self._failure: _Outcome = None
        self._call = method(self._unsent(), metadata=headers)
        self.reader = asyncio.create_task(self._read(), name="read Oxia's write responses")
        self.reader.add_done_callback(self._ended)

    def send(self, request: bytes) -> "asyncio.Future[_Outcome]":
        self._waiting.append(outcome := asyncio.get_running_loop().create_future())
        self._requests.put_nowait((request, outcome))
        return outcome

    async def _unsent(self) -> AsyncIterator[bytes]:
        while (queued := await self._requests.get()) is not None:
            request, outcome = queued
            if not outcome.done():
                yield request
            elif outcome in self._waiting:  # the caller has given up, so no response will come
                self._waiting.remove(outcome)

    async def _read(self) -> None:
        try:
            while (response := await self._call.read()) is not grpc.aio.EOF and self._waiting:
                if not (outcome := self._waiting.popleft()).done():
                    outcome.set_result(response)
        except grpc.aio.AioRpcError as error:
            self._failure = error.code(), error.details()
        except asyncio.CancelledError:
            pass  # a cancelled task keeps its traceback, which would form a reference cycle with this object

    def _ended(self, _reader: "asyncio.Task[None]") -> None:
        self._call.cancel()
        self._call = None  # it refers to this object
        self._requests.put_nowait(None)
        while self._waiting:
            if not (outcome := self._waiting.popleft()).done():
                outcome.set_result(self._failure)
