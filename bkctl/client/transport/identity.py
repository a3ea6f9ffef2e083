"""Verifies the identity of the bookie on a new connection, before any of its responses is delivered."""

import asyncio
from typing import cast

from bkctl.errors import BookieHandleNotAvailableError, CorruptDataError
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.wire.identity_check import IdentityCheck


class IdentityHandler(asyncio.Protocol):
    """Sends the identity request, and receives in place of `protocol` until the first response has arrived.

    `protocol` can send at once. If the peer is not the expected bookie, `protocol` receives no data, and its
    `connection_lost` gets a BookieHandleNotAvailableError.
    """

    def __init__(self, protocol: asyncio.Protocol, target: BookieTarget) -> None:
        self._protocol = protocol
        self._check = IdentityCheck(target)
        self._transport: asyncio.Transport | None = None
        self._error: Exception | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if not self._transport.is_closing():  # uvloop would raise
            self._transport.write(self._check.request)
        self._protocol.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self._transport is None or self._error is not None:
            return
        try:
            responses = self._check.receive(data)
        except (BookieHandleNotAvailableError, CorruptDataError) as error:
            self._error = error.with_traceback(None)
            self._transport.abort()
            return
        if self._check.done:
            self._transport.set_protocol(self._protocol)
        if responses:
            self._protocol.data_received(responses)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._protocol.connection_lost(self._error or exc)
