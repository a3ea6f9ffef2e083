"""Imitates the coordinator of Pulsar's metadata store migration."""

import asyncio
import json
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from bkctl.errors import NodeExistsError
from bkctl.formats import service_uri
from bkctl.formats.service_uri import Driver
from bkctl.metadata import store as stores
from bkctl.metadata.api import ANY_VERSION, MetadataTree
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.metadata.migration_guard import guard_of
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment, Versioned
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually_async

TARGET = "oxia://127.0.0.1:21401/mig"
FLAG = "/pulsar/migration-coordinator/migration"
PARTICIPANTS = "/pulsar/migration-coordinator/participants"


def flag(phase: str, target: str = TARGET) -> bytes:
    return json.dumps({"phase": phase, "targetUrl": target}, separators=(",", ":")).encode()


async def put(tree: MetadataTree, path: str, data: bytes) -> None:
    try:
        await tree.create(path, data, parents=True)
    except NodeExistsError:
        await tree.set(path, data, ANY_VERSION)


class Cluster:
    """A cluster at `prefix`/ledgers, and an unguarded session that plays Pulsar's coordinator."""

    def __init__(self, uri: str, prefix: str, pulsar: MetadataTree, exits: AsyncExitStack) -> None:
        self.uri, self.prefix, self.pulsar, self.exits = uri, prefix, pulsar, exits
        self.root = f"{prefix}/ledgers"

    async def open(self, uri: str = "") -> MetadataStore:
        store = await MetadataStore.open(uri or self.uri)
        self.exits.push_async_callback(store.close)
        return store

    async def enter(self, phase: str, *watching: MetadataStore) -> None:
        """Set the flag, and wait until the watches of the given stores have reported it."""
        await put(self.pulsar, self.prefix + FLAG, flag(phase))
        for store in watching:
            guard = guard_of(store.tree)
            assert guard is not None
            await asyncio.wait_for(guard.wait_for(lambda state: state.phase == phase), 60)


@pytest.fixture(params=["sqlite", pytest.param("zookeeper", marks=pytest.mark.zookeeper)])
def uri(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    if request.param == "sqlite":
        return f"sqlite://{tmp_path}/metadata.db"
    return f"zk://{request.getfixturevalue('zookeeper_server').hosts}/{uuid.uuid4().hex}/ledgers"


@asynccontextmanager
async def cluster_at(uri: str) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as exits:
        first = await MetadataStore.open(uri, create=True)
        exits.push_async_callback(first.close)
        guard = guard_of(first.tree)
        assert guard is not None
        yield Cluster(uri, first.root.removesuffix("/ledgers"), guard.wrapped, exits)


@pytest.fixture
def oxia() -> Iterator[OxiaServer]:
    with OxiaServer(("default", "second")) as server:
        yield server


@pytest.fixture
def pulsar_uri(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return a ZooKeeper URI in Pulsar's syntax. In this process, an SQLite file replaces the server."""
    driver_tree = stores._driver_tree

    def without_zookeeper(uri: service_uri.ServiceUri, *arguments: object) -> MetadataTree:
        if uri.driver is Driver.ZOOKEEPER:
            return SqliteTree(str(tmp_path / "zookeeper.db"), session_timeout_ms=60_000, create=True)
        return driver_tree(uri, *arguments)

    monkeypatch.setattr(stores, "_driver_tree", without_zookeeper)
    return "metadata-store:zk:zookeeper.invalid:2181"


class Coordinator:
    """Migrates a cluster to a namespace of the Oxia double, with the steps of Pulsar 5.0.1."""

    def __init__(self, cluster: Cluster, oxia: OxiaServer, namespace: str = "default") -> None:
        self.cluster, self.oxia, self.namespace = cluster, oxia, namespace
        self.url, self.new_uri = oxia.url(namespace), oxia.uri(namespace)
        self._tree = cluster.pulsar

    async def participants(self) -> list[str]:
        await self._tree.sync("/")
        return (await self._tree.children(PARTICIPANTS))[0]

    async def expect(self, count: int) -> None:
        """Wait until there are `count` participant nodes."""

        async def reached() -> bool:
            return len(await self.participants()) == count

        await eventually_async(reached, f"{count} participants")

    async def enter(self, phase: str) -> None:
        await put(self._tree, FLAG, flag(phase, self.url))

    async def prepare(self) -> None:
        await self.enter("PREPARATION")
        await self.expect(0)

    async def copy(self, *, without: str = "/pulsar") -> None:
        """Copy the persistent nodes with their data versions, except for the subtree `without`."""
        await self.enter("COPYING")
        paths = ["/ledgers"]
        for path in paths:
            if path != without and not (node := await self._tree.get(path)).stat.owner:
                version = node.stat.version
                overrides = {"override_version_id": version, "override_modifications_count": version}
                self.oxia.put(path, node.data, self.namespace, **overrides)
                paths += [f"{path}/{name}" for name in (await self._tree.children(path))[0]]

    async def migrate(self) -> None:
        await self.prepare()
        await self.copy()
        await self.enter("COMPLETED")

    def has(self, path: str) -> bool:
        """Return whether the new store has a key."""
        return self.oxia.record(path, self.namespace) is not None


@asynccontextmanager
async def coordinator_of(uri: str, oxia: OxiaServer) -> AsyncIterator[Coordinator]:
    """Create a cluster at a URI in Pulsar's syntax, with the parent of the participant nodes."""
    guard = guard_of(stores.make_tree(service_uri.parse(uri)))
    assert guard is not None
    async with AsyncExitStack() as exits:
        exits.push_async_callback(guard.source.close)
        await guard.source.open()
        await (await MetadataStore.open(uri, create=True)).close()
        await guard.source.create(PARTICIPANTS, parents=True)
        yield Coordinator(Cluster(uri, "", guard.source, exits), oxia)


async def new_ledger(
    store: MetadataStore, timeout_ms: float | None = 0
) -> tuple[LedgerId, Versioned[LedgerMetadata]]:
    """Create the metadata of a ledger with a generated id."""
    metadata = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BookieId("b:1"),)),))
    return await store.ledgers.create(metadata, creator_token=1, timeout_ms=timeout_ms)


@pytest.fixture
def migration(pulsar_uri: str, oxia: OxiaServer) -> AbstractAsyncContextManager[Coordinator]:
    return coordinator_of(pulsar_uri, oxia)
