"""Socket helpers for the admin services: listening sockets, and a relay between two connections."""

import asyncio
import socket
from collections.abc import Callable
from typing import cast

from bkctl.runtime import resolver
from bkctl.runtime.addresses import WILDCARD_HOSTS
from bkctl.runtime.keepalive import enable_keepalive

SILENCE_S = 60


async def create_listening_socket(host: str, port: int) -> socket.socket:
    """Create a listening socket. A wildcard `host` includes IPv6 if the machine has it. Raises OSError.

    An accepted connection is dropped if its peer is unreachable, or accepts no response data, for a minute.
    """
    if host in WILDCARD_HOSTS:
        address, both = "", socket.has_dualstack_ipv6()
    else:
        address, both = min(await resolver.resolve(host), key=lambda each: ":" in each), False  # IPv4 first
    family = socket.AF_INET6 if both or ":" in address else socket.AF_INET
    sock = socket.create_server((address, port), family=family, backlog=128, dualstack_ipv6=both)
    enable_keepalive(sock, SILENCE_S)  # accepted connections inherit it
    return sock


class RelayProtocol(asyncio.Protocol):
    """One side of a relay, which writes the data that it receives to the other side.

    It is a member of the set `relays` while its connection is open.
    """

    transport: asyncio.Transport

    def __init__(self, relays: "set[RelayProtocol]") -> None:
        self._relays = relays
        self._other: RelayProtocol | None = None
        self._early = b""  # data received before the other side was connected
        self.forget: Callable[[], object] = lambda: None  # called when the connection ends

    def join(self, other: "RelayProtocol") -> None:
        """Start relaying between this side and `other`, in both directions."""
        self._relay_to(other)
        other._relay_to(self)

    def _relay_to(self, other: "RelayProtocol") -> None:
        self._other = other
        if self.transport.is_closing():
            other.transport.close()
        else:
            other.transport.write(self._early)
            self.transport.resume_reading()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._relays.add(self)

    def data_received(self, data: bytes) -> None:
        if self._other is not None:
            self._other.transport.write(data)
        else:
            self._early += data
            self.transport.pause_reading()

    def pause_writing(self) -> None:
        if self._other is not None:
            self._other.transport.pause_reading()

    def resume_writing(self) -> None:
        if self._other is not None:
            self._other.transport.resume_reading()

    def connection_lost(self, _error: Exception | None) -> None:
        self._relays.discard(self)
        self.forget()
        if self._other is not None:
            self._other.transport.close()
