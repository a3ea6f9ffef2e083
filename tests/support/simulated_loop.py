"""An event loop with virtual time and a private network, for servers and clients that use no threads."""

import asyncio
import errno
import os
import selectors
import socket
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from tests.sim.storage_node import InlineExecutor

_EPOCH_S = 1_800_000_000
_BOOT_S = 100_000.0  # a real monotonic clock does not start at zero either
_ITERATION_S = 1e-5  # so that a task that never waits cannot stop the clock
_TEST_S_MAX = 4 * 3600
_CPU_PERIOD_S = 0.1  # Linux's default


class _JumpingSelector(selectors.DefaultSelector):
    """Advances its clock instead of waiting."""

    now_s = _BOOT_S
    cpu_share = 1.0
    _deadline_s = _BOOT_S + _TEST_S_MAX

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.now_s += _ITERATION_S
        if not (events := super().select(0)):
            self.now_s += _TEST_S_MAX if timeout is None else timeout
        if (phase_s := self.now_s % _CPU_PERIOD_S) > self.cpu_share * _CPU_PERIOD_S:
            self.now_s += _CPU_PERIOD_S - phase_s + _ITERATION_S
        if self.now_s > self._deadline_s:
            self._deadline_s = self.now_s + _TEST_S_MAX  # the cleanup needs the loop too
            raise AssertionError(f"the test is still waiting after {_TEST_S_MAX} s of virtual time")
        return events


class _Socket(socket.socket):
    """A Unix socket that replaces a TCP socket."""

    def setsockopt(self, level: int, *option: Any) -> None:
        if level != socket.IPPROTO_TCP:
            super().setsockopt(level, *option)


@dataclass
class SimulatedPort:
    """A port of the private network, which is also its own server. It refuses connections while closed."""

    number: int
    accept: Callable[[], asyncio.BaseProtocol] | None = None

    def setsockopt(self, *_option: int) -> None:
        raise OSError("a simulated port has no options")

    def close(self) -> None:
        self.accept = None

    async def wait_closed(self) -> None: ...


class SimulatedLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock jumps to the next timer whenever no callback or connection is ready.

    A connection is a pair of Unix sockets. Unlike with TCP, its data is readable as soon as it is sent, so
    the clock cannot jump while a message is in flight.
    """

    def __init__(self) -> None:
        self._clock = _JumpingSelector()
        self._ports: dict[int, SimulatedPort] = {}
        super().__init__(self._clock)

    def time(self) -> float:
        return self._clock.now_s

    def block(self, seconds: float) -> None:
        """Let time pass without running any callback."""
        self._clock.now_s += seconds

    def limit_cpu(self, share: float) -> None:
        """Run callbacks only in this share of each period, as under a quota that other threads use up."""
        self._clock.cpu_share = share

    def replace_clocks(self) -> AbstractContextManager[object]:
        """Return a context in which the module `time` follows this loop."""
        return patch.multiple(
            time,
            monotonic=self.time,
            monotonic_ns=self._read_ns,
            time=lambda: _EPOCH_S + self.time(),
            time_ns=lambda: _EPOCH_S * 10**9 + self._read_ns(),
        )

    def _read_ns(self) -> int:
        """Return a later time on each call, so that measured work never appears to be free."""
        self.block(1e-6)
        return int(self.time() * 10**9)

    def run_in_executor(self, executor: Any, call: Callable[..., Any], *arguments: Any) -> Any:
        """Run the call at once, because the clock would not wait for a thread."""
        inline = executor if isinstance(executor, InlineExecutor) else InlineExecutor()
        job, result = inline.submit(call, *arguments), self.create_future()
        # `wrap_future` would deliver the result at once in some versions of Python, and later in others.
        self.call_soon(asyncio.futures._copy_future_state, job, result)
        return result

    def bind(self, number: int) -> SimulatedPort:
        """Return the port with this number, or an unused one for 0. Pass it to `create_server`."""
        number = number or max(self._ports, default=3180) + 1
        return self._ports.setdefault(number, SimulatedPort(number))

    async def create_server(self, factory: Callable[[], Any], *, sock: SimulatedPort, **_options: Any) -> Any:
        sock.accept = factory
        return sock

    async def create_connection(self, factory: Callable[[], Any], host: str, port: int) -> Any:
        if port not in self._ports or (accept := self._ports[port].accept) is None:
            raise OSError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        near, far = (_Socket(fileno=end.detach()) for end in socket.socketpair())
        far.setblocking(False)
        self._make_socket_transport(far, accept(), extra={"peername": (host, far.fileno())})
        return await super().create_connection(factory, sock=near)
