"""A local tunnel for gRPC clients, because gRPC can use neither bkctl's TLS contexts nor a SOCKS proxy.

gRPC connects to a Unix socket in a directory that only the current user can access. The tunnel relays each
connection to one fixed server.
"""

import asyncio
import os
import shutil
import tempfile
from collections.abc import Awaitable, Callable

from bkctl.errors import BkctlError, SecurityError
from bkctl.runtime import running_time
from bkctl.runtime.relay import RelayProtocol
from bkctl.runtime.tasks import cancel

_PARENT_BYTES_MAX = 80  # the whole path of a Unix socket has at most 107
_CONNECT_S = 30.0


class Tunnel:
    """Relays a private Unix socket to the server to which `connect` attaches a protocol."""

    def __init__(self, connect: Callable[[asyncio.Protocol], Awaitable[object]]) -> None:
        self.last_error: Exception | None = None
        """The error of the last connection, or None if it succeeded."""
        self._connect = connect
        self._changing = asyncio.Lock()
        self._is_closed = False
        self._directory = ""
        self._server: asyncio.Server | None = None
        self._relays: set[RelayProtocol] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    async def open(self) -> str:
        """Create the Unix socket if necessary, and return its address as a gRPC target. Raises OSError."""
        async with self._changing:
            if self._is_closed:
                raise ConnectionError("the client was closed")
            if not self._directory:
                fits = len(os.fsencode(tempfile.gettempdir())) <= _PARENT_BYTES_MAX
                self._directory = tempfile.mkdtemp(prefix="bkctl-", dir=None if fits else "/tmp")
            path = f"{self._directory}/grpc"
            if self._server is None:
                loop = asyncio.get_running_loop()
                self._server = await loop.create_unix_server(
                    lambda: _LocalSide(self._relays, self), path=path
                )
        return f"unix:{path}"

    async def close(self) -> None:
        """Abort all connections and remove the socket's directory."""
        self._is_closed = True
        async with self._changing:
            if self._server is not None:
                self._server.close()
            if self._directory:
                shutil.rmtree(self._directory, ignore_errors=True)
        try:
            await cancel(self._tasks)
        finally:
            for end in tuple(self._relays):
                end.transport.abort()

    def relay(self, local: "RelayProtocol") -> None:
        """Start connecting a new local connection to the server."""
        if self._is_closed:
            local.transport.abort()
            return
        task = asyncio.get_running_loop().create_task(self._relay(local))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _relay(self, local: "RelayProtocol") -> None:
        remote = _RemoteSide(self._relays, self)
        try:
            async with running_time.timeout(_CONNECT_S):
                await self._connect(remote)
        except (BkctlError, OSError) as error:
            self.last_error = error
            local.transport.close()
        else:
            self.last_error = None
            local.join(remote)


class _LocalSide(RelayProtocol):
    """The local side of a tunnelled connection."""

    def __init__(self, relays: set[RelayProtocol], tunnel: Tunnel) -> None:
        super().__init__(relays)
        self._tunnel = tunnel

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._tunnel.relay(self)


class _RemoteSide(RelayProtocol):
    """The remote side of a tunnelled connection."""

    def __init__(self, relays: set[RelayProtocol], tunnel: Tunnel) -> None:
        super().__init__(relays)
        self._tunnel = tunnel

    def connection_lost(self, error: Exception | None) -> None:
        """Record a TLS error, because the service may reject the client certificate after the handshake."""
        if isinstance(error, ConnectionAbortedError):  # how TlsStream reports a TLS error
            self._tunnel.last_error = SecurityError(str(error))
        super().connection_lost(error)
