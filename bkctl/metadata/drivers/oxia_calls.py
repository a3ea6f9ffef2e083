"""The gRPC calls to the servers of one Oxia namespace, with their channels and credentials.

Each method makes one attempt, except for `retry`. A failure that the server does not explain becomes
MetadataUnreachableError, and never a statement about the data.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC's socket messages duplicate bkctl's errors

import grpc.aio

from bkctl.errors import (
    BadInputError,
    BkctlError,
    CorruptDataError,
    MetadataAccessError,
    MetadataLostError,
    MetadataUnreachableError,
)
from bkctl.formats import oxia
from bkctl.formats.message import Message, Schema, decode, encode
from bkctl.formats.oxia import Shard, ShardMap
from bkctl.metadata.drivers.oxia_channel import OxiaChannel
from bkctl.metadata.drivers.oxia_errors import Failure, NotInitializedError, error_of
from bkctl.metadata.drivers.oxia_write_stream import Write, WriteStream
from bkctl.runtime import connection_errors, running_time
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import cancel
from bkctl.runtime.threads import in_thread
from bkctl.security.oxia_access import OxiaAccess, TlsKeys
from bkctl.security.secrets import warn_once

RETRY_S, RETRY_S_MAX = 0.02, 0.5
_CREDENTIALS_VALID_S = 10.0  # tokens expire, and their files are replaced
_DECODED_ON_LOOP_BYTES_MAX = 64 << 10  # a listing comes in messages of 2 MiB, which take 100 ms each
_INITIALIZATION_TIMEOUTS = 3  # the coordinator reaches a started server only after a backoff of up to 30 s
_COMPLETION_S = 0.05
_SYNC = {"key": "/bkctl-sync", "expected_version_id": 1 << 62}  # a delete that never matches
_TLS_PREFIX = "tls://"


class OxiaCalls:
    """The channels to the servers of an Oxia cluster, and the calls on them.

    Attributes:
        ended_write_streams: a count that reveals every restart and every change of a leader that was used.
    """

    def __init__(self, address: str, namespace: str, access: OxiaAccess, timeout_ms: int) -> None:
        self.address, self.namespace = address, namespace
        self.ended_write_streams = 0
        self._access = access
        self._timeout_s = timeout_ms / 1000
        self._service = oxia.SERVICES[0]
        self._channels: dict[str, OxiaChannel] = {}
        self._replaced: list[OxiaChannel] = []
        self._write_streams: dict[Shard, WriteStream] = {}
        self._readers: set[asyncio.Task[None]] = set()  # of these streams, and of those to former leaders
        self._in_flight: dict[Any, Shard] = {}  # the other calls to leaders
        self._token = access.token()
        self._keys = access.tls_keys() if access.tls else None
        self._token_read_s = self._keys_read_s = float("-inf")
        self._is_closed = False

    async def close(self) -> None:
        """Close all channels, which fails the calls in flight. Idempotent."""
        self._is_closed = True
        channels = [*self._channels.values(), *self._replaced]
        self._channels, self._replaced, self._write_streams = {}, [], {}
        await asyncio.gather(
            cancel(self._readers), *(channel.close() for channel in channels), return_exceptions=True
        )
        await _wait_for_cancelled_calls()

    # -- calls -----------------------------------------------------------------------------------

    async def retry[T](
        self, attempt: Callable[[], Awaitable[T]], may_repeat: Callable[[], bool] = lambda: True
    ) -> T:
        """Repeat `attempt` while it raises MetadataUnreachableError and `may_repeat`, up to the timeout.

        The timeout is longer if a server responds that it is not initialized yet.
        """
        backoff, reason = Backoff(RETRY_S, RETRY_S_MAX), ""
        started_s, timeout_s = asyncio.get_running_loop().time(), self._timeout_s
        try:
            async with running_time.timeout(timeout_s) as limit:
                while True:
                    try:
                        return await attempt()
                    except MetadataUnreachableError as error:
                        if not may_repeat():
                            raise
                        reason = str(error)
                        if isinstance(error, NotInitializedError) and not limit.expired():
                            timeout_s = _INITIALIZATION_TIMEOUTS * self._timeout_s
                            limit.reschedule(started_s + timeout_s)
                    await asyncio.sleep(backoff.take())
        except TimeoutError as error:
            reason = reason or connection_errors.reason(error, late="no response")
        raise MetadataUnreachableError(
            f"Oxia at {self.address} did not respond within {timeout_s:g} s: {reason}"
        )

    async def call(self, shard: Shard, method: str, request: bytes, response: Schema) -> Message:
        """Send one request to a shard's leader, and return its response."""
        send = (await self._channel(shard.leader)).unary_unary(f"/{self._service}/{method}")
        self._in_flight[call := send(request, metadata=self._headers())] = shard
        try:
            with self._translated(shard.leader):
                return decode(response, await call)
        finally:
            del self._in_flight[call]

    def stream(self, shard: Shard, method: str, request: bytes, response: Schema) -> AsyncGenerator[Message]:
        """Yield a leader's responses to a request. The iteration ends normally only if they are complete."""
        return self._responses(shard.leader, method, request, response, shard)

    async def _responses(
        self, address: str, method: str, request: bytes, response: Schema, shard: Shard | None = None
    ) -> AsyncGenerator[Message]:
        send = (await self._channel(address)).unary_stream(f"/{self._service}/{method}")
        call = send(request, metadata=self._headers())
        if shard is not None:
            self._in_flight[call] = shard
        responses = aiter(call)  # unlike `call.read`, it never stops early because the status has arrived
        try:
            while True:
                with self._translated(address):
                    if (data := await anext(responses, None)) is None:
                        return
                    is_small = len(data) <= _DECODED_ON_LOOP_BYTES_MAX
                    message = decode(response, data) if is_small else await in_thread(decode, response, data)
                yield message
        finally:
            self._in_flight.pop(call, None)
            call.cancel()
            await responses.aclose()  # it forms a reference cycle with the call

    async def write(self, shard: Shard, write: Write) -> Message:
        """Send a write, and return its result. After a failure, `write.may_be_applied` shows its state."""
        channel = await self._channel(shard.leader)
        stream = self._write_streams.get(shard)
        if stream is None or stream.reader.done():
            send = channel.stream_stream(f"/{self._service}/WriteStream")
            stream = WriteStream(send, self.namespace, shard.id, self._headers(), self._timeout_s)
            stream.reader.add_done_callback(self._count_ended_stream)
            stream.reader.add_done_callback(self._readers.discard)
            self._write_streams[shard] = stream
            self._readers.add(stream.reader)
        outcome = await stream.send(write)
        if isinstance(outcome, Failure):
            raise self._error(outcome, shard.leader)
        return outcome

    def _count_ended_stream(self, _reader: object) -> None:
        self.ended_write_streams += 1

    async def sync(self, shard: Shard) -> None:
        """Prove that the shard's leader is current, with a write that changes nothing."""
        await self.write(shard, Write("deletes", _SYNC))

    async def probe(self, shard: Shard) -> None:
        """Prove the same as `sync` for a leader that may not be in use, without opening a write stream."""
        request = encode(oxia.WRITE_REQUEST, {"shard": shard.id, "deletes": [_SYNC]})
        await self.call(shard, "Write", request, oxia.WRITE_RESPONSE)

    def _abandon_others(self, shards: ShardMap) -> None:
        """Fail the calls to all other leaders, because a frozen one would not end them."""
        for shard in [shard for shard in self._write_streams if shard not in shards]:
            stream = self._write_streams.pop(shard)
            stream.close_after_response(f"the leader of shard {shard.id} has changed")
            # It must be counted before a write to the new leader can succeed.
            self.ended_write_streams += stream.reader.remove_done_callback(self._count_ended_stream)
        for call, shard in list(self._in_flight.items()):
            if shard not in shards:
                call.cancel()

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
            self._channels[address] = OxiaChannel(
                authority, self._keys if is_tls else None, self._access.proxy
            )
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
    def _translated(self, address: str) -> Iterator[None]:
        try:
            yield
        except grpc.aio.AioRpcError as error:
            raise self._error(Failure(error.code().name, error.details() or ""), address) from None
        except CorruptDataError as error:
            raise MetadataUnreachableError(f"invalid response from Oxia: {error}") from None
        except asyncio.CancelledError:
            # gRPC raises this in a task that was not cancelled if its call or its channel is closed.
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise
            raise MetadataUnreachableError(f"the call to Oxia at {address} was abandoned") from None

    def _error(self, failure: Failure, address: str) -> BkctlError:
        channel = self._channels.get(address)
        if failure.code == "UNAVAILABLE" and channel is not None and channel.proxy_failure:
            return MetadataUnreachableError(f"{address}: {channel.proxy_failure}")
        error = error_of(failure, address, self.namespace)
        if isinstance(error, MetadataAccessError):
            self._token_read_s = float("-inf")
        return error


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
