"""Listens on the admin port, and starts the gRPC server only when the first client connects.

Loading gRPC costs 12 MiB and 80 ms, and most bookies never receive an admin connection. The listener
terminates TLS, if it is enabled, and relays each connection to the gRPC server on a loopback port. It also
records the identity of each caller, which that server cannot see.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

from bkctl.admin.authorizer import Authorizer, Caller, identify_caller
from bkctl.admin.sockets import create_listening_socket
from bkctl.errors import BookieExitCode, BookieStartError
from bkctl.runtime import resolver
from bkctl.runtime.connection_errors import NameLookupError
from bkctl.runtime.relay import RelayProtocol
from bkctl.runtime.servers import stop_accepting
from bkctl.runtime.tasks import cancel
from bkctl.server.fd_limit import open_files_max, with_fd_reserve
from bkctl.storage.pools import Cancel, run_alone

if TYPE_CHECKING:
    from bkctl.admin.rpc.server import AdminServer
    from bkctl.admin.rpc.service import AdminService
    from bkctl.security.tls import ReloadingContext

_CONNECTIONS_MAX = 256
_FILES_SHARE = 16  # connections are limited to 1/16 of the file limit; each needs three descriptors

log = logging.getLogger(__name__)


class LazyListener:
    """Relays connections to the gRPC server of one `AdminService`. Without `keys`, they are in plaintext."""

    def __init__(
        self, service: "AdminService", authorizer: Authorizer, keys: "ReloadingContext | None" = None
    ) -> None:
        self._service = service
        self._authorizer = authorizer
        self._tls = keys
        self._callers: dict[int, Caller] = {}  # keyed by the local port of the relay connection
        self._listener: asyncio.Server | None = None
        self._relays: set[RelayProtocol] = set()  # two for each relayed connection
        self._relay_tasks: set[asyncio.Task[None]] = set()
        self._starting = asyncio.Lock()
        self._server: AdminServer | None = None
        self._serving = False

    async def open(self, host: str, port: int) -> int:
        """Start listening and return the bound port. Port 0 selects a free one. Raises BookieStartError."""
        try:
            sock = await create_listening_socket(host, port)
        except NameLookupError as error:
            raise BookieStartError(
                f"the admin service cannot listen: {error}; correct bkctl.adminHost", BookieExitCode.SERVER
            ) from error
        except OSError as error:
            raise BookieStartError(
                f"the admin service cannot listen at {host}:{port}: the port is in use, or the host is not "
                "an address of this machine; set bkctl.adminHost and bkctl.adminPort (0 selects a free "
                "port), or bkctl.adminEnabled=false",
                BookieExitCode.SERVER,
            ) from error
        loop = asyncio.get_running_loop()
        self._listener = await loop.create_server(with_fd_reserve(self._protocol_factory()), sock=sock)
        bound: int = sock.getsockname()[1]
        return bound

    def _protocol_factory(self) -> Callable[[], asyncio.BaseProtocol]:
        """Return the protocol factory for new connections."""
        if self._tls is None:
            return partial(_ClientSide, self)
        from bkctl.admin.tls import TlsAcceptor

        return TlsAcceptor(self._tls, partial(_ClientSide, self), ["h2"])

    async def serving(self, yes: bool) -> None:
        """Set the status that the gRPC health service reports for the bookie."""
        self._serving = yes
        if self._server is not None:
            await self._server.serving(yes)

    async def close(self) -> None:
        """Stop listening, give the calls in flight a short grace period, and abort all connections."""
        if self._listener is not None:
            await stop_accepting(self._listener)
        async with self._starting:
            if self._server is not None:
                await self._server.close()
        await cancel(self._relay_tasks)
        for end in self._relays:
            end.transport.abort()
        while self._relays:
            await asyncio.sleep(0)

    async def _started(self) -> "AdminServer":
        async with self._starting:
            if self._server is None:
                # Import in a thread, so that the event loop continues to serve adds.
                module = await run_alone(
                    "import", import_module, "bkctl.admin.rpc.server", on_cancel=Cancel.ABANDON
                )
                server: AdminServer = module.AdminServer(self._service, self._authorizer, self._callers)
                await server.open()
                self._server = server
                await server.serving(self._serving)
            return self._server

    def on_connection(self, caller: "RelayProtocol") -> None:
        """Start relaying a new connection, or close it if the connection limit is reached."""
        limit = min(_CONNECTIONS_MAX, open_files_max() // _FILES_SHARE)
        if sum(isinstance(end, _ClientSide) for end in self._relays) > limit:
            caller.transport.close()
            return
        task = asyncio.get_running_loop().create_task(self._relay(caller))
        self._relay_tasks.add(task)
        task.add_done_callback(self._relay_tasks.discard)

    async def _relay(self, caller: "RelayProtocol") -> None:
        try:
            server = await self._started()
            transport, inner = await resolver.connect(lambda: RelayProtocol(self._relays), *server.address)
            port: int = transport.get_extra_info("sockname")[1]
            self._callers[port] = identify_caller(caller.transport)
            inner.forget = lambda: self._callers.pop(port, None)
        # Close the connection after any error, because the caller would otherwise wait indefinitely.
        except Exception as error:
            log.warning("cannot reach the admin service: %s", error)
            caller.transport.close()
        else:
            caller.join(inner)


class _ClientSide(RelayProtocol):
    """The client's side of a relayed connection."""

    def __init__(self, listener: LazyListener) -> None:
        super().__init__(listener._relays)
        self._listener = listener

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._listener.on_connection(self)
