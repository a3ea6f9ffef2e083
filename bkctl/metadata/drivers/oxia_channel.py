"""A gRPC channel to one Oxia server, which follows the server's name to new addresses."""

import asyncio
import os
import re
from functools import partial
from typing import Any

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC's socket messages duplicate bkctl's errors

import grpc.aio

from bkctl.errors import MetadataUnreachableError
from bkctl.formats.message import MAX_MESSAGE_BYTES
from bkctl.runtime import connection_errors, resolver
from bkctl.runtime.connection_errors import NameLookupError
from bkctl.runtime.tasks import cancel
from bkctl.runtime.tunnel import Tunnel
from bkctl.security.oxia_access import TlsKeys

_LOOKUP_INTERVAL_S = 1.0
_DEFAULT_PORT = 443  # that of gRPC
_AUTHORITY = re.compile(r"\[?(.*?)\]?(?::([0-9]{1,5}))?", re.DOTALL)
_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # Only pings reveal a dead peer on an idle stream. Oxia allows one every 5 s.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
)


class OxiaChannel:
    """Connects to the addresses of `authority`, and looks them up again while it has no connection.

    The previous addresses stay in use while the lookup fails. The authority is still sent to the server,
    which may check it, and the server's certificate must match it. A `proxy` does the lookups itself.
    """

    def __init__(self, authority: str, keys: TlsKeys | None, proxy: resolver.Proxy | None = None) -> None:
        parts = _AUTHORITY.fullmatch(authority)
        assert parts is not None  # the pattern matches any text
        self._host, self._port = parts[1], int(parts[2] or _DEFAULT_PORT)
        self._authority = authority
        self._keys = keys
        self._tunnel = (
            None if proxy is None else Tunnel(partial(_connect_through, proxy, self._host, self._port))
        )
        self._addresses: set[str] = set()
        self._channel: Any = None
        self._following: asyncio.Task[None] | None = None
        self._is_closed = False

    @property
    def is_failing(self) -> bool:
        return self._has_state(grpc.ChannelConnectivity.TRANSIENT_FAILURE)

    @property
    def proxy_failure(self) -> str:
        """Why the last connection through the proxy failed, or "". gRPC sees only a closed socket."""
        error = None if self._tunnel is None else self._tunnel.last_error
        return "" if error is None else connection_errors.reason(error)

    async def get(self) -> Any:
        """Return the gRPC channel. Only the first lookup delays that. Raises MetadataUnreachableError."""
        if self._channel is None:
            try:
                if self._tunnel is None:
                    addresses = await resolver.resolve(self._host)
                    target = resolver.grpc_target(addresses, self._port)
                else:
                    addresses, target = [], await self._tunnel.open()
            except OSError as error:
                raise MetadataUnreachableError(str(error)) from None
            if self._is_closed:
                raise MetadataUnreachableError("the connection to Oxia was closed")
            if self._channel is None:
                self._connect(target, addresses)
        is_following = self._following is not None and not self._following.done()
        is_ready = self._has_state(grpc.ChannelConnectivity.READY)
        if not (is_following or is_ready or self._tunnel or resolver.is_address(self._host)):
            self._following = asyncio.create_task(self._follow(), name=f"resolve {self._host}")
        return self._channel

    async def close(self) -> None:
        self._is_closed = True
        try:
            if self._channel is not None:
                await asyncio.gather(self._channel.close(), cancel([self._following]))
        finally:
            if self._tunnel is not None:
                await self._tunnel.close()

    def _has_state(self, *states: Any) -> bool:
        return self._channel is not None and self._channel.get_state() in states

    def _connect(self, target: str, addresses: list[str]) -> None:
        options = (*_OPTIONS, ("grpc.default_authority", self._authority))
        self._addresses = set(addresses)
        if self._keys is None:
            self._channel = grpc.aio.insecure_channel(target, options)
        else:
            credentials = grpc.ssl_channel_credentials(*self._keys)
            self._channel = grpc.aio.secure_channel(target, credentials, options)

    async def _follow(self) -> None:
        """Replace the channel whenever the addresses change, until it is connected or unused."""
        while True:
            try:
                addresses = await resolver.resolve(self._host)
            except NameLookupError:
                addresses = []
            is_valid = self._has_state(grpc.ChannelConnectivity.READY) and self._addresses & set(addresses)
            if addresses and set(addresses) != self._addresses and not is_valid:
                former = self._channel
                self._connect(resolver.grpc_target(addresses, self._port), addresses)
                await former.close()
            await asyncio.sleep(_LOOKUP_INTERVAL_S)
            if self._has_state(grpc.ChannelConnectivity.READY, grpc.ChannelConnectivity.IDLE):
                return


async def _connect_through(proxy: resolver.Proxy, host: str, port: int, protocol: asyncio.Protocol) -> None:
    await resolver.connect(lambda: protocol, host, port, proxy)
