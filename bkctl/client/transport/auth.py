"""Authenticates the client with SASL on a new connection, before its first request.

Apache BookKeeper's bookies send no response to a wrong password, to an unreadable ticket, or to the last
Kerberos message. The client therefore follows each non-empty token with a harmless probe request, whose
response shows whether the client is authenticated.

Source: upstream AuthHandler.ClientSideHandler.
"""

import asyncio
from typing import cast

from bkctl.errors import BkctlError, BookieHandleNotAvailableError, UnauthorizedAccessError
from bkctl.formats import auth, bookie_identity
from bkctl.formats.frame import FrameDecoder
from bkctl.security.sasl import SASL, SaslClient

_RESPONSE_BYTES_MAX = 256 << 10


class ClientAuthHandler(asyncio.Protocol):
    """Owns a connection until the SASL exchange is complete."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport
        self._cutter = FrameDecoder(_RESPONSE_BYTES_MAX)
        self._responses: asyncio.Queue[bytes | bool | BkctlError] = asyncio.Queue()

    async def authenticate(self, login: SaslClient, token: bytes) -> None:
        """Run the SASL exchange, starting with the initial `token` of `login`.

        Raises:
            UnauthorizedAccessError: The bookie rejected the client, or failed to prove its own identity.
            BookieHandleNotAvailableError: The connection was lost.
            CorruptDataError: The bookie sent something other than an authentication response.
        """
        response = await self._send_token(token)
        while isinstance(response, bytes):
            token_to_send = login.evaluate(response)
            if token_to_send is None:
                return
            response = await self._send_token(token_to_send)
        if not response:
            raise UnauthorizedAccessError("authentication failed without a response; see the bookie's log")

    async def _send_token(self, token: bytes) -> bytes | bool:
        """Send a token, and return the bookie's next token or whether the client is authenticated."""
        self.transport.write(auth.auth_request(SASL, token) + (auth.PROBE if token else b""))
        response = await self._next_response()
        if token and isinstance(response, bytes):
            await self._next_response()  # discard the probe's response, because the exchange continues
        return response

    async def _next_response(self) -> bytes | bool:
        response = await self._responses.get()
        if isinstance(response, BkctlError):
            raise response
        return response

    # -- transport callbacks -------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        try:
            for body in self._cutter.cut(data):
                if not bookie_identity.is_response(body):  # it may be late if the bookie gives no proof
                    self._responses.put_nowait(auth.read_response(body))
        except BkctlError as error:
            self._responses.put_nowait(error)

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, BookieHandleNotAvailableError):
            self._responses.put_nowait(exc)
            return
        reason = f"connection closed during authentication{f': {exc}' if exc else ''}"
        self._responses.put_nowait(BookieHandleNotAvailableError(reason))
