"""A local TLS tunnel for the gRPC client, because gRPC cannot use bkctl's TLS contexts directly.

gRPC connects in plaintext to a Unix socket in a directory that only the current user can access. The tunnel
relays each connection to the admin service, with the same TLS settings as the other connections of this
process.
"""

import asyncio
import shutil
import tempfile

from bkctl.admin.endpoint import AdminEndpoint
from bkctl.admin.sockets import RelayProtocol
from bkctl.errors import BkctlError, SecurityError
from bkctl.runtime.tasks import cancel


class Tunnel:
    """Relays the connections of a private Unix socket to one admin service over TLS."""

    def __init__(self, endpoint: AdminEndpoint) -> None:
        self.last_error: Exception | None = None
        """The error of the last connection, or None if it succeeded."""
        self._endpoint = endpoint
        self._directory = ""
        self._server: asyncio.Server | None = None
        self._relays: set[RelayProtocol] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    async def open(self) -> str:
        """Create the Unix socket and return its address as a gRPC target."""
        self._directory = tempfile.mkdtemp(prefix="bkctl-")
        path = f"{self._directory}/admin"
        loop = asyncio.get_running_loop()
        self._server = await loop.create_unix_server(lambda: _LocalSide(self._relays, self), path=path)
        return f"unix:{path}"

    async def close(self) -> None:
        """Abort all connections and remove the socket's directory."""
        if self._server is not None:
            self._server.close()
        await cancel(self._tasks)
        for end in tuple(self._relays):
            end.transport.abort()
        if self._directory:
            shutil.rmtree(self._directory, ignore_errors=True)

    def relay(self, local: "RelayProtocol") -> None:
        """Start connecting a new local connection to the admin service."""
        task = asyncio.get_running_loop().create_task(self._relay(local))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _relay(self, local: "RelayProtocol") -> None:
        from bkctl.admin.tls import connect_tls  # a client without TLS imports this module too

        remote = _RemoteSide(self._relays, self)
        try:
            await connect_tls(remote, self._endpoint, ["h2"])
        except (BkctlError, OSError) as error:
            self.last_error = error
            local.transport.close()
        else:
            self.last_error = None
            local.join(remote)


class _LocalSide(RelayProtocol):
    """The local, plaintext side of a tunnelled connection."""

    def __init__(self, relays: set[RelayProtocol], tunnel: Tunnel) -> None:
        super().__init__(relays)
        self._tunnel = tunnel

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._tunnel.relay(self)


class _RemoteSide(RelayProtocol):
    """The remote, encrypted side of a tunnelled connection."""

    def __init__(self, relays: set[RelayProtocol], tunnel: Tunnel) -> None:
        super().__init__(relays)
        self._tunnel = tunnel

    def connection_lost(self, error: Exception | None) -> None:
        """Record a TLS error, because the service may reject the client certificate after the handshake."""
        if isinstance(error, ConnectionAbortedError):  # how TlsStream reports a TLS error
            self._tunnel.last_error = SecurityError(str(error))
        super().connection_lost(error)
