"""Sends the writes to one shard of Oxia, so that a failure shows which of them may have been applied.

Any error ends the whole stream, and Oxia drops the responses that it has not sent yet. Therefore:

1. Only one request is outstanding, so a rejection applies to exactly that request. The writes that arrive
   meanwhile share the next one.
2. The first request is empty. A server that does not lead the shard ends the stream as soon as it is opened,
   and grpcio loses that status if it is sending a request at that moment.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

import grpc.aio

from bkctl.errors import CorruptDataError
from bkctl.formats import oxia
from bkctl.formats.message import Message, decode, encode
from bkctl.metadata.drivers.oxia_errors import Failure
from bkctl.runtime import running_time

_REQUEST_BYTES_MAX = 128 << 10  # a larger write has a request of its own
_LAST_RESPONSE_S = 1.0

WriteKind = Literal["puts", "deletes"]


@dataclass(slots=True)
class Write:
    """A put or a delete. `may_be_applied` is set when it is sent, and cleared if the server rejects it."""

    kind: WriteKind
    fields: Message
    may_be_applied: bool = False


class _Pending(NamedTuple):
    write: Write
    encoded: bytes
    outcome: "asyncio.Future[Message | Failure]"


class WriteStream:
    """A stream of writes, which are applied in order. It is usable until `reader` is done."""

    def __init__(self, method: Any, namespace: str, shard_id: int, headers: Any, timeout_s: float) -> None:
        self._request_start = encode(oxia.WRITE_REQUEST, {"shard": shard_id})
        self._timeout_s = timeout_s
        self._queued: deque[_Pending] = deque()
        self._outstanding: list[_Pending] | None = []  # None while no request awaits its response
        self._changed = asyncio.Event()
        self._failure = Failure("UNAVAILABLE", "the write stream has ended")
        self._timer = self._start_timer()
        metadata = (*headers, ("namespace", namespace), ("shard-id", str(shard_id)))
        self._call = method(self._requests(), metadata=metadata)
        self.reader = asyncio.create_task(self._read(), name="read Oxia's write responses")
        self.reader.add_done_callback(self._ended)

    def send(self, write: Write) -> "asyncio.Future[Message | Failure]":
        """Queue a write, and return the future of its result. Cancelling that drops a write still queued."""
        encoded = encode(oxia.WRITE_REQUEST, {write.kind: [write.fields]})
        self._queued.append(pending := _Pending(write, encoded, asyncio.get_running_loop().create_future()))
        self._changed.set()
        return pending.outcome

    def close(self, because: str) -> None:
        """End the stream, and fail its writes with the text `because`."""
        self._failure = Failure("UNAVAILABLE", because)
        self.reader.cancel()

    def close_after_response(self, because: str) -> None:
        """Call `close`, but wait briefly for the outcome of an outstanding write, such as a rejection."""
        if self._outstanding:
            asyncio.get_running_loop().call_later(_LAST_RESPONSE_S, self.close, because)
        else:
            self.close(because)

    def _start_timer(self) -> running_time.Timer:
        because = f"the leader did not respond within {self._timeout_s:g} s"
        return running_time.Timer(self._timeout_s, lambda: self.close(because))

    async def _requests(self) -> AsyncIterator[bytes]:
        yield self._request_start
        while True:
            await self._changed.wait()
            self._changed.clear()
            if self._call is None:
                return
            if self._outstanding is None and not self._call.done() and (batch := self._next_batch()):
                self._outstanding, self._timer = batch, self._start_timer()
                yield b"".join([self._request_start, *(pending.encoded for pending in batch)])

    def _next_batch(self) -> list[_Pending]:
        """Take the next writes of one kind, because Oxia applies the puts of a request before its deletes."""
        batch: list[_Pending] = []
        size = 0
        while self._queued:
            pending = self._queued[0]
            if not pending.outcome.done():
                size += len(pending.encoded)
                if batch and (pending.write.kind != batch[0].write.kind or size > _REQUEST_BYTES_MAX):
                    break
                pending.write.may_be_applied = True
                batch.append(pending)
            self._queued.popleft()
        return batch

    async def _read(self) -> None:
        try:
            while (data := await self._call.read()) is not grpc.aio.EOF:
                self._deliver(decode(oxia.WRITE_RESPONSE, data))
        except grpc.aio.AioRpcError as error:
            self._failure = Failure(error.code().name, error.details() or "")
        except CorruptDataError as error:
            self._failure = Failure("UNKNOWN", f"invalid response from Oxia: {error}")
        except asyncio.CancelledError:
            pass  # a cancelled task keeps its traceback, which would form a reference cycle with this object

    def _deliver(self, response: Message) -> None:
        results = [*response["puts"], *response["deletes"]]
        if self._outstanding is None or len(results) != len(self._outstanding):
            raise CorruptDataError(f"{len(results)} results for {len(self._outstanding or ())} writes")
        self._timer.cancel()
        for pending, result in zip(self._outstanding, results, strict=True):
            if not pending.outcome.done():
                pending.outcome.set_result(result)
        self._outstanding = None
        self._changed.set()

    def _ended(self, _reader: "asyncio.Task[None]") -> None:
        self._timer.cancel()
        self._call.cancel()
        self._call = None  # it refers to this object
        self._changed.set()
        for pending in self._outstanding or ():
            pending.write.may_be_applied = not self._failure.is_rejection
        for pending in (*(self._outstanding or ()), *self._queued):
            if not pending.outcome.done():
                pending.outcome.set_result(self._failure)
