"""Upgrades a plaintext bookie connection to TLS with the START_TLS request.

No other client data is sent until the handshake is complete and the bookie's certificate is verified.
bkctl's bookies accept the first handshake message directly after the request, which saves a round trip. Those
of Apache BookKeeper must respond first.

Source: upstream PerChannelBookieClient.
"""

import asyncio
from typing import cast

from bkctl.errors import ConnectionFault, CorruptDataError, SecurityError
from bkctl.formats import start_tls
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.formats.frame import LENGTH_BYTES
from bkctl.formats.result_code import ResultCode
from bkctl.runtime import resolver
from bkctl.security.tls import ReloadingContext
from bkctl.security.tls_stream import HANDSHAKE_BYTES_MAX, TlsStream
from bkctl.types import Address


async def connect_encrypted(
    protocol: asyncio.Protocol, target: BookieTarget, keys: ReloadingContext, proxy: resolver.Proxy | None
) -> None:
    """Connect `protocol` to a bookie over TLS; see `handshake.connect`."""
    starting = await StartTls.open(target.address, keys, proxy, protocol)
    try:
        await starting.encrypt(pipelined=target.is_bkctl)
    except BaseException:
        starting.close()
        raise


class StartTls(asyncio.Protocol):
    """Sends START_TLS, reads the response, and hands the connection to a TlsStream."""

    def __init__(self, host: str, keys: ReloadingContext, protocol: asyncio.Protocol | None = None) -> None:
        """Create the handler. `protocol`, if given, receives the connection once it is encrypted."""
        self._host = host
        self._keys = keys
        self._protocol = protocol
        self._response = b""
        self._stream: TlsStream | None = None  # of a handshake that has started before the response
        self._transport: asyncio.Transport
        self._ready: asyncio.Future[TlsStream] = asyncio.get_running_loop().create_future()
        self._ready.add_done_callback(lambda ready: ready.cancelled() or ready.exception())

    @classmethod
    async def open(
        cls,
        address: Address,
        keys: ReloadingContext,
        proxy: resolver.Proxy | None,
        protocol: asyncio.Protocol | None = None,
    ) -> "StartTls":
        """Open the plaintext connection. Raises OSError if it fails."""
        starting = cls(address.host, keys, protocol)
        await resolver.connect(lambda: starting, address.host, address.port, proxy)
        return starting

    async def encrypt(self, *, pipelined: bool = False) -> TlsStream:
        """Negotiate TLS. Raises SecurityError if the bookie does not offer it or fails verification."""
        if not self._transport.is_closing():
            self._transport.write(start_tls.REQUEST)
            if pipelined and not self._transport.is_closing():
                self._stream = self._start_handshake()
        return await self._ready

    def close(self) -> None:
        self._transport.abort()

    # -- transport callbacks -------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._response += data
        end = len(self._response)
        if self._stream is not None and end <= HANDSHAKE_BYTES_MAX:  # the bookie's handshake may follow
            end = LENGTH_BYTES + int.from_bytes(self._response[:LENGTH_BYTES])
        try:
            code = start_tls.read_response(self._response[:end])
        except CorruptDataError as error:
            self._fail(f"invalid response to START_TLS: {error}")
            return
        if code is ResultCode.EOK:
            stream, self._stream = self._stream or self._start_handshake(), None
            self._transport.set_protocol(stream)
            if self._response[end:]:
                stream.feed(self._response[end:])
        elif code is not None:
            self._fail("TLS is not enabled; set tlsProviderFactoryClass and tlsKeyStore on the bookie")

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(f"connection closed after the START_TLS request{f': {exc}' if exc else ''}")
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.connection_lost(exc)  # it releases its callback, which would form a reference cycle

    def _start_handshake(self) -> TlsStream:
        def done(reason: str) -> None:
            if reason:
                self._fail(reason, stream.handshake_fault)
            elif not self._ready.done():  # otherwise the caller gave up, and the connection is closing
                self._ready.set_result(stream)
                if self._protocol is not None:
                    stream.attach(self._protocol)
                    self._protocol.connection_made(stream)

        stream = TlsStream(self._transport, self._keys, done, server_side=False, host=self._host)
        stream.start()
        return stream

    def _fail(self, reason: str, fault: ConnectionFault = ConnectionFault.SECURITY) -> None:
        if not self._ready.done():
            error = SecurityError(reason)
            error.fault = fault
            self._ready.set_exception(error)
