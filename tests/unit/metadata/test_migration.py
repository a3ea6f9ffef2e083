"""The guard against a metadata store that Pulsar is migrating or has abandoned, on every driver."""

import asyncio
import json
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from bkctl.errors import (
    MetadataAccessError,
    MetadataMigrationError,
    MetadataStoreError,
    NoNodeError,
)
from bkctl.formats import service_uri
from bkctl.formats.pulsar_migration import Holder, Migration, Phase, decode_flag, flag_path
from bkctl.metadata.api import ANY_VERSION, CreateOp, SessionState
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.migration_flag import MigrationFlag
from bkctl.metadata.migration_guard import MigrationGuard, StoreUse, guard_of, store_use
from bkctl.metadata.store import MetadataStore, make_tree
from bkctl.streams import LogNamespace
from tests.support.polling import eventually_async
from tests.support.pulsar_migration import FLAG, PARTICIPANTS, TARGET, cluster_at, flag, put, uri

__all__ = ["uri"]  # fixtures


def writes_of(store: MetadataStore) -> list[Callable[[], Awaitable[object]]]:
    tree, root = store.tree, store.root
    return [
        lambda: tree.create(f"{root}/new"),
        lambda: tree.create(f"{root}/idgen/ID-", ephemeral=True, sequential=True, parents=True),
        lambda: tree.set(f"{root}/INSTANCEID", b"other", ANY_VERSION),
        lambda: tree.delete(f"{root}/INSTANCEID", ANY_VERSION),
        lambda: tree.multi([CreateOp(f"{root}/available/b:1", ephemeral=True), CreateOp(f"{root}/new")]),
    ]


def reads_of(store: MetadataStore) -> list[Callable[[], Awaitable[object]]]:
    tree, path = store.tree, f"{store.root}/INSTANCEID"
    return [
        lambda: tree.get(path),
        lambda: tree.get_many([path]),
        lambda: tree.exists(path),
        lambda: tree.children(store.root),
    ]


async def assert_refused(requests: list[Callable[[], Awaitable[object]]]) -> None:
    for request in requests:
        with pytest.raises(MetadataMigrationError, match=TARGET):
            await request()


# -- the flag ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("phase", list(Phase))
def test_flags_of_pulsar_are_parsed(phase: Phase) -> None:
    assert decode_flag(flag(phase), FLAG) == Migration(phase, TARGET)


@pytest.mark.parametrize(
    "data",
    [b"", b"{", b"[]", b"7", b'"FAILED"', b"{}", b'{"phase":"NEW"}', b'{"phase":[]}', b"\xff", b"[" * 60_000],
    ids=lambda data: repr(data[:16]),
)
def test_a_flag_that_cannot_be_parsed_counts_as_copying(data: bytes) -> None:
    found = decode_flag(data, FLAG)
    assert found.phase is Phase.COPYING
    assert f"{FLAG} cannot be parsed" in found.describe()


def test_the_target_is_shown_on_one_line_and_without_its_parameters() -> None:
    data = json.dumps({"phase": "COMPLETED", "targetUrl": "oxia://a\n:1/n?authParams=secret"}).encode()
    assert decode_flag(data, FLAG).target == "oxia://a\\n:1/n"


def test_only_a_root_named_ledgers_has_a_flag() -> None:
    assert flag_path("/ledgers") == FLAG
    assert flag_path("/a/b/ledgers") == f"/a/b{FLAG}"
    assert flag_path("/myledgers") is flag_path("/ledgers/one") is flag_path("/") is None


# -- requests ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("phase", ["PREPARATION", "COPYING"])
async def test_a_running_migration_stops_writes_until_it_fails(uri: str, phase: str) -> None:
    async with cluster_at(uri) as cluster:
        running = await cluster.open()
        await cluster.enter(phase, running)
        started = await cluster.open()
        before = await cluster.pulsar.children(cluster.root)
        for number, store in enumerate((running, started)):
            await assert_refused([*writes_of(store), store.migration.require_authoritative])
            for read in reads_of(store):
                assert await read()
            await store.tree.create(f"{cluster.root}/available/b:{number}", ephemeral=True)
        assert await cluster.pulsar.children(cluster.root) == before
        with store_use(StoreUse.CHANGE):
            await assert_refused([cluster.open])

        await cluster.enter("FAILED", running)
        await running.migration.require_authoritative()
        await running.tree.create(f"{cluster.root}/new")


async def test_a_completed_migration_stops_everything_permanently(uri: str) -> None:
    async with cluster_at(uri) as cluster:
        store = await cluster.open()
        await cluster.enter("COMPLETED", store)
        bare = make_tree(service_uri.parse(uri))
        await assert_refused([cluster.open, bare.open, lambda: LogNamespace.open(uri, bind=True)])
        await bare.close()
        await cluster.pulsar.delete(cluster.prefix + FLAG, ANY_VERSION)
        await assert_refused([*writes_of(store), *reads_of(store), store.migration.require_authoritative])
        await assert_refused([lambda: store.tree.create(f"{cluster.root}/available/b:1", ephemeral=True)])


async def test_an_abandoned_store_can_be_read_on_request_but_never_changed(uri: str) -> None:
    async with cluster_at(uri) as cluster:
        await cluster.enter("COMPLETED")
        with store_use(StoreUse.READ_MIGRATED):
            store = await cluster.open()
        for read in reads_of(store):
            assert await read()
        await assert_refused([*writes_of(store), store.migration.require_authoritative])


async def test_the_check_before_a_deletion_does_not_wait_for_the_watch(uri: str) -> None:
    async with cluster_at(uri) as cluster:
        store = await cluster.open()
        guard = guard_of(store.tree)
        assert guard is not None
        guard.wrapped._watches.clear()  # as if the event were still on its way
        await cluster.enter("PREPARATION")
        await assert_refused([store.migration.require_authoritative])


async def test_a_clean_up_reads_the_flag_after_all_tasks_were_cancelled() -> None:
    tree = MemoryTree(MemoryStore())
    await tree.open()
    await tree.create(FLAG, flag("COPYING"), parents=True)
    watched = MigrationFlag(tree, lambda _before: None)
    watched.add(FLAG)
    others = asyncio.all_tasks()
    watched.start()
    (background_read,) = asyncio.all_tasks() - others
    background_read.cancel()  # as at the end of `asyncio.run`
    assert await watched.read() == Migration(Phase.COPYING, TARGET)
    await tree.close()


@pytest.mark.zookeeper
async def test_every_spelling_of_the_uri_finds_the_flag(zookeeper_server) -> None:
    hosts, prefix = zookeeper_server.hosts, f"/{uuid.uuid4().hex}"
    async with cluster_at(f"zk://{hosts}{prefix}/ledgers") as cluster:
        await (await LogNamespace.open(cluster.uri, f"{prefix}/logs", bind=True)).close()
        await cluster.enter("COMPLETED")
        await assert_refused(
            [
                lambda: cluster.open(f"zk+hierarchical://{hosts}{prefix}/ledgers/"),
                lambda: LogNamespace.open(f"metadata-store:zk:{hosts}{prefix}"),
                lambda: LogNamespace.open(f"distributedlog://{hosts}{prefix}/logs"),
            ]
        )


@asynccontextmanager
async def in_memory(
    driver: type[MemoryTree] = MemoryTree,
) -> AsyncIterator[tuple[MetadataStore, MemoryTree, MemoryTree]]:
    """A guarded store, its driver, and the session of Pulsar."""
    nodes = MemoryStore()
    tree, pulsar = driver(nodes), MemoryTree(nodes)
    await pulsar.open()
    store = await MetadataStore.open("memory://", create=True, tree=MigrationGuard(tree, "/ledgers"))
    try:
        yield store, tree, pulsar
    finally:
        await store.close()


@pytest.mark.instant
@pytest.mark.parametrize("outage", ["suspend", "expire_session"])
async def test_a_flag_that_changed_during_an_outage_is_noticed(outage: str) -> None:
    async with in_memory() as (store, tree, pulsar):
        getattr(tree, outage)()
        await put(pulsar, FLAG, flag("COMPLETED"))
        if outage == "suspend":
            tree.resume()
        await tree.connected()
        await assert_refused(reads_of(store))


@pytest.mark.instant
async def test_a_write_that_the_flag_overtakes_is_not_reported_as_done(monkeypatch) -> None:
    async with in_memory() as (store, tree, pulsar):
        create = tree.create

        async def overtaken(*arguments, **options) -> str:
            await put(pulsar, FLAG, flag("COPYING"))
            return await create(*arguments, **options)

        monkeypatch.setattr(tree, "create", overtaken)
        with pytest.raises(MetadataMigrationError, match="may be missing in the new store"):
            await store.tree.create("/ledgers/new")


@pytest.mark.instant
async def test_a_flag_without_read_permission_counts_as_copying() -> None:
    class Denying(MemoryTree):
        async def get(self, path, watcher=None):
            if path == FLAG:
                raise MetadataAccessError("denied")
            return await super().get(path, watcher)

    async with in_memory(Denying) as (store, _, pulsar):
        await put(pulsar, FLAG, flag("FAILED"))
        with pytest.raises(MetadataMigrationError, match="no permission to read its flag"):
            await store.migration.require_authoritative()


@pytest.mark.instant
async def test_requests_and_repeated_checks_add_no_reads_or_watches(monkeypatch) -> None:
    async with in_memory() as (store, tree, _):
        for _ in range(3):
            await store.migration.require_authoritative()
        assert len(tree._watches._data[FLAG]) == 1
        monkeypatch.setattr(tree, "exists", None)
        monkeypatch.setattr(tree, "sync", None)
        await store.tree.create("/ledgers/new", b"x")
        assert (await store.tree.get("/ledgers/new")).data == b"x"


# -- long-running work -------------------------------------------------------------------------------


@pytest.mark.instant
async def test_work_pauses_during_a_migration_and_ends_with_its_completion() -> None:
    events: list[str] = []

    async def work() -> None:
        events.append("start")
        try:
            await asyncio.Event().wait()
        finally:
            events.append("stop")

    async with in_memory() as (store, _, pulsar):
        running = asyncio.create_task(store.migration.run_unless_migrating(work))
        for phase in ("NOT_STARTED", "PREPARATION", "COPYING", "FAILED", "COMPLETED"):
            events.append(phase)
            await put(pulsar, FLAG, flag(phase))
            await asyncio.sleep(1)
        await assert_refused([lambda: running])
    assert events == [
        "NOT_STARTED",
        "start",
        "PREPARATION",
        "stop",
        "COPYING",
        "FAILED",
        "start",
        "COMPLETED",
        "stop",
    ]


async def test_a_participant_node_is_held_once_its_parent_exists(uri: str) -> None:
    async with cluster_at(uri) as cluster:
        store, parent = await cluster.open(), cluster.prefix + PARTICIPANTS
        store.migration.join("bookie b:1")
        assert await store.migration.holders() == []
        with pytest.raises(NoNodeError):
            await cluster.pulsar.get(f"{cluster.prefix}/pulsar")

        broker = await cluster.pulsar.create(f"{parent}/id-", ephemeral=True, sequential=True, parents=True)
        await eventually_async(store.migration.holders, ignoring=(MetadataStoreError,))
        await cluster.enter("PREPARATION", store)
        await cluster.pulsar.delete(broker, ANY_VERSION)
        (own,), _ = await cluster.pulsar.children(parent)
        await cluster.pulsar.delete(f"{parent}/{own}", ANY_VERSION)
        await eventually_async(store.migration.holders, ignoring=(MetadataStoreError,))
        assert await store.migration.holders() == [Holder("bookie b:1", follows=False)]


@pytest.mark.instant
async def test_each_session_has_exactly_one_participant_node() -> None:
    async with in_memory() as (store, tree, pulsar):
        await pulsar.create(PARTICIPANTS, parents=True)
        tree.fail_next_reply()
        store.migration.join("autorecovery a:1")
        for _ in range(2):
            await asyncio.sleep(10)
            assert tree.session_state is SessionState.CONNECTED
            (name,), _ = await pulsar.children(PARTICIPANTS)
            assert (await pulsar.get(f"{PARTICIPANTS}/{name}")).stat.owner == tree.session_id
            tree.expire_session()
