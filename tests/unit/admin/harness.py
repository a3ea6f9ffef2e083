"""A whole bookie with its administration, in the test's event loop."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from bkctl.admin.component import AdminComponent
from bkctl.admin.rpc.client import AdminClient
from bkctl.client.repair.peers import ClientPeers
from bkctl.formats.service_info import ADMIN_GRPC, HTTP
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.environment import Environment
from bkctl.server.start_stop import BookieServer, start_bookie
from bkctl.storage.fs import OsFs
from bkctl.types import Address
from tests.support.embedded_bookie import Wire, metadata_store, settings_for


@asynccontextmanager
async def administered_bookie(
    directory: Path, *, metadata: MemoryStore | None = None, conf: Path | None = None, **overrides: str
) -> AsyncIterator[BookieServer]:
    """A bookie that serves, stopped in order at the end; writers are not checked against metadata."""
    store = await metadata_store(metadata or MemoryStore())
    settings = settings_for(directory, conf, **overrides)
    try:
        server = await start_bookie(
            settings, store, Environment(OsFs()), AdminComponent(settings), ClientPeers(store)
        )
        try:
            yield server
        finally:
            if not server.view.stopping:
                await server.stop()
            while Wire.opened:
                await Wire.opened.pop().close()
    finally:
        await store.close()


def endpoint(server: BookieServer, protocol: str) -> Address:
    (found,) = (e for e in server.view.endpoints if e.protocol == protocol)
    return Address(found.host, found.port)


def admin_address(server: BookieServer) -> Address:
    return endpoint(server, ADMIN_GRPC)


def http_address(server: BookieServer) -> Address:
    return endpoint(server, HTTP)


def client_of(server: BookieServer) -> AdminClient:
    return AdminClient(admin_address(server), timeout_s=60)
