"""Relays data between two connections."""

import asyncio
from collections.abc import Callable
from typing import cast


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
