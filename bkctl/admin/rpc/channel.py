"""A gRPC channel to an admin service, which is closed when the service stops responding.

A stream or a long call can be quiet for an hour, so its own timeout cannot reveal a dead peer. gRPC's pings
cannot either, because a server with default settings allows one in five minutes, and otherwise closes the
connection. A quiet channel therefore calls a method that does not exist. Every version responds to that at
once, without authorizing or logging it.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import grpc.aio

from bkctl.admin.rpc import stubs
from bkctl.runtime import running_time
from bkctl.runtime.tasks import cancel

_CHECK_S = 5.0  # a probe follows an interval of this length without a response
_PROBE_S = 15.0  # with two intervals, a silence lasts 25 s at most
_PROBE_METHOD = "/bkctl.Keepalive/Probe"
_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    # By default, a new channel can inherit another one's connection or its reconnect backoff.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", 4 << 20),
)


async def completes_within(call: Any, timeout_s: float) -> bool:
    """Wait for a call, and return whether it has completed."""
    done = asyncio.Event()
    call.add_done_callback(lambda _: done.set())
    with suppress(TimeoutError):
        await running_time.wait_for(done.wait(), timeout_s)
    return done.is_set()


class AdminChannel:
    """One connection to a gRPC target. Once it `is_lost`, its owner resolves the name and creates another.

    Attributes:
        has_response: Callers set this for each response, which makes a probe unnecessary.
    """

    def __init__(self, target: str, authority: str) -> None:
        self.grpc = grpc.aio.insecure_channel(target, (*_OPTIONS, ("grpc.default_authority", authority)))
        self.calls = stubs.create_stubs(self.grpc)
        self.has_response = False
        self._is_closed = False
        self._call_count = 0
        self._watchdog = asyncio.create_task(self._watch(), name=f"watch the admin service at {authority}")

    @property
    def is_lost(self) -> bool:
        """Whether the connection has ended. The calls in flight first receive the reason from gRPC."""
        ended = grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.TRANSIENT_FAILURE
        return self._is_closed or (not self._call_count and self.grpc.get_state() in ended)

    @contextmanager
    def using(self, call: Any) -> Iterator[None]:
        """Cancel `call` at the end of the block. Raises TimeoutError if the channel is closed meanwhile."""
        self._call_count += 1
        try:
            yield
        except asyncio.CancelledError:
            # gRPC raises this in a task that was not cancelled if the channel of its call is closed.
            task = asyncio.current_task()
            if not self._is_closed or (task is not None and task.cancelling()):
                raise
            raise TimeoutError from None
        finally:
            self._call_count -= 1
            call.cancel()

    async def close(self) -> None:
        self._is_closed = True
        await self.grpc.close()
        await cancel([self._watchdog])

    async def _watch(self) -> None:
        while True:
            self.has_response = False
            await asyncio.sleep(_CHECK_S)
            if self.is_lost or not (self.has_response or await self._responds()):
                break
        self._is_closed = True
        await self.grpc.close()

    async def _responds(self) -> bool:
        probe = self.grpc.unary_unary(_PROBE_METHOD)(b"")
        try:
            return await completes_within(probe, _PROBE_S) or self.has_response
        finally:
            probe.cancel()
