"""Registers a writable, a read-only and a lost bookie in a metadata store."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from bkctl.formats.cookie import make_cookie
from bkctl.formats.service_info import BookieServiceInfo, Endpoint
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId

ALIVE, READONLY, LOST = map(BookieId, ("10.0.0.1:3181", "10.0.0.2:3181", "10.0.0.3:3181"))


async def register(store: MetadataStore, bookie_id: BookieId, *, readonly: bool = False) -> None:
    endpoint = Endpoint(bookie_id, "127.0.0.1", 1, "bookie-rpc")  # nobody listens there
    info = BookieServiceInfo((endpoint,), {"version": "4.18.0"})
    await RegistrationManager(store.tree, store.root).register(bookie_id, info, readonly=readonly)


async def with_bookies(store: MetadataStore) -> None:
    for bookie_id in (ALIVE, READONLY, LOST):
        await store.cookies.create(bookie_id, make_cookie(bookie_id, ["/j"], ["/l"], None))
    await register(store, ALIVE)
    await register(store, READONLY, readonly=True)


@asynccontextmanager
async def new_store(uri: str = "memory:///ledgers") -> AsyncIterator[MetadataStore]:
    """Yield the store of a new cluster, and close it afterwards."""
    tree = MemoryTree() if uri.startswith("memory:") else None
    store = await MetadataStore.open(uri, create=True, tree=tree)
    try:
        yield store
    finally:
        await store.close()
