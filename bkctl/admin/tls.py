"""TLS for the gRPC and HTTP admin services: contexts, the server-side handshake and client connections."""

import asyncio
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from bkctl.admin.sockets import SILENCE_S
from bkctl.config.security import SecuritySettings
from bkctl.errors import SecurityError
from bkctl.runtime import resolver, running_time
from bkctl.runtime.keepalive import enable_keepalive
from bkctl.security.presented import https_settings
from bkctl.security.tls import ReloadingContext
from bkctl.security.tls_stream import TlsStream
from bkctl.server.requests.rejection_log import RejectionLog

if TYPE_CHECKING:
    from bkctl.admin.endpoint import AdminEndpoint

HANDSHAKE_TIMEOUT_S = 10.0
_CONNECT_TIMEOUT_S = 15.0
_HANDSHAKE = 0x16  # the first byte of a TLS handshake record
_WAITING_MAX = 256
_PLAINTEXT_RESPONSE = (
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 23\r\n\r\nthis port speaks HTTPS\n"
)


def grpc_tls_context(of_bookie: ReloadingContext | None) -> ReloadingContext | None:
    """Return a copy of the bookie's TLS context, if it has one, because the admin service changes its own.

    Raises BadInputError if a key or certificate file is unusable.
    """
    if of_bookie is None:
        return None
    keys = ReloadingContext.for_bookie(of_bookie.settings)
    keys.check_renewal = of_bookie.check_renewal
    return keys


def http_tls_context(
    settings: SecuritySettings, of_bookie: ReloadingContext | None
) -> ReloadingContext | None:
    """Return the HTTPS context, or None if HTTPS is disabled. Raises BadInputError if a file is unusable."""
    if not settings.http_tls:
        return None
    keys = ReloadingContext.for_bookie(https_settings(settings))
    if of_bookie is not None and keys.settings.tls_key_store == settings.tls_key_store:
        keys.check_renewal = of_bookie.check_renewal
    return keys


class TlsAcceptor:
    """A protocol factory that completes a TLS handshake, then attaches the application protocol."""

    def __init__(
        self,
        keys: ReloadingContext,
        create_protocol: Callable[[], asyncio.BaseProtocol],
        protocols: list[str],
    ) -> None:
        """Create the factory. `protocols` lists the ALPN names of the accepted application protocols."""
        self.keys = keys
        self.create_protocol = create_protocol
        self.protocols = protocols
        self.waiting: set[_Handshake] = set()
        self.rejections = RejectionLog()

    def __call__(self) -> asyncio.BaseProtocol:
        return _Handshake(self)


class _Handshake(asyncio.Protocol):
    """Handles one accepted connection until its TLS handshake completes, fails or times out."""

    def __init__(self, acceptor: TlsAcceptor) -> None:
        self._acceptor = acceptor
        self._transport: asyncio.Transport
        self._stream: TlsStream
        self._timer: running_time.Timer

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._timer = running_time.Timer(HANDSHAKE_TIMEOUT_S, self._transport.abort)
        self._acceptor.waiting.add(self)
        if len(self._acceptor.waiting) > _WAITING_MAX:
            self._reject("too many handshakes are in progress")

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()

    def data_received(self, data: bytes) -> None:
        transport, keys, protocols = self._transport, self._acceptor.keys, self._acceptor.protocols
        if data[0] != _HANDSHAKE:
            if "http/1.1" in protocols:
                transport.write(_PLAINTEXT_RESPONSE)
            self._reject("the client does not use TLS")
            return
        context = keys.context
        context.set_alpn_protocols(protocols)
        if context.verify_mode != ssl.CERT_NONE:
            context.verify_mode = ssl.CERT_OPTIONAL  # the authorizer decides which requests need one
        self._stream = stream = TlsStream(transport, keys, self._done, server_side=True)
        transport.pause_reading()
        transport.set_protocol(stream)
        transport.resume_reading()
        stream.get_buffer(len(data))[: len(data)] = data
        stream.buffer_updated(len(data))

    def _done(self, reason: str) -> None:
        self._end()
        if reason:
            self._reject(reason)
            return
        protocol = self._acceptor.create_protocol()
        self._stream.attach(cast(asyncio.Protocol, protocol))
        protocol.connection_made(self._stream)

    def _end(self) -> None:
        self._timer.cancel()
        self._acceptor.waiting.discard(self)

    def _reject(self, reason: str) -> None:
        self._acceptor.rejections.record(reason, self._transport.get_extra_info("peername"), f"TLS: {reason}")
        self._transport.close()


async def connect_tls(protocol: asyncio.Protocol, endpoint: "AdminEndpoint", protocols: list[str]) -> None:
    """Connect `protocol` to an admin service over TLS.

    Raises:
        OSError: the connection failed.
        SecurityError: the service does not use TLS, or its certificate was rejected.
    """
    loop = asyncio.get_running_loop()
    ready: asyncio.Future[str] = loop.create_future()

    def done(reason: str) -> None:
        if not ready.done():
            ready.set_result(reason)

    async with running_time.timeout(_CONNECT_TIMEOUT_S):
        transport, _ = await resolver.connect(
            asyncio.Protocol, endpoint.address.host, endpoint.address.port, endpoint.proxy
        )
    try:
        enable_keepalive(transport.get_extra_info("socket"), SILENCE_S)
        keys = endpoint.keys
        keys.context.set_alpn_protocols(protocols)
        stream = TlsStream(
            transport, keys, done, server_side=False, host=endpoint.host or endpoint.address.host
        )
        transport.pause_reading()
        transport.set_protocol(stream)
        transport.resume_reading()
        stream.start()
        async with running_time.timeout(HANDSHAKE_TIMEOUT_S):
            reason = await ready
    except BaseException:
        transport.abort()
        raise
    if reason:
        raise SecurityError(f"TLS with {endpoint.address}: {reason}")
    stream.attach(protocol)
    protocol.connection_made(stream)
