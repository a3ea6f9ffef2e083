"""The Oxia driver under the faults of a sharded store, which the test double injects."""

import asyncio
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from bkctl.errors import (
    BadVersionError,
    MetadataLostError,
    MetadataStoreError,
    MetadataUnreachableError,
    NoClusterError,
    UnsupportedByStoreError,
)
from bkctl.formats import oxia
from bkctl.metadata.api import ANY_VERSION, EventKind, SessionState, SetOp, WatchEvent
from bkctl.metadata.drivers import oxia_calls
from bkctl.metadata.drivers.oxia import OxiaTree
from bkctl.metadata.drivers.oxia_write_stream import Write
from tests.conformance.tree_drivers import Events
from tests.support.oxia_client import opened
from tests.support.oxia_server import OxiaProcess, OxiaServer
from tests.support.polling import eventually_async
from tests.support.reference_cycles import cyclic_garbage

pytestmark = pytest.mark.system

NAMES = [f"child-{number}" for number in range(30)]  # they fall on every shard
SHORT_MS = 2_000  # for tests that wait for a heartbeat or a timeout


@pytest.fixture
def server() -> Iterator[OxiaServer]:
    with OxiaServer() as running:
        yield running
        assert running.misrouted == []


def populate(server: OxiaServer) -> None:
    for key in ("/dir", *(f"/dir/{name}" for name in NAMES)):
        server.put(key, b"data")


async def until(condition: Any, what: str) -> None:
    async def check() -> bool:
        return bool(condition())

    await eventually_async(check, what)


# --- Opening


@pytest.mark.parametrize("old_release", [False, True])
async def test_a_missing_namespace_is_named(old_release: bool) -> None:
    with (
        OxiaServer(["other"], old_release=old_release) as server,
        pytest.raises(NoClusterError, match="has no namespace default"),
    ):
        async with opened(server):
            pass


async def test_the_newer_name_of_the_service_is_tried_too() -> None:
    with OxiaServer(services=oxia.SERVICES[1:]) as server:
        async with opened(server) as tree:
            await tree.create("/node", ephemeral=True)
            assert server.keys() == ["/node"]


async def test_a_namespace_in_natural_order_is_rejected_as_soon_as_it_has_a_key() -> None:
    with OxiaServer(natural_order=True) as server:
        async with opened(server) as tree:
            populate(server)
            with pytest.raises(UnsupportedByStoreError, match="natural order"):
                await tree.children("/dir")
        with pytest.raises(UnsupportedByStoreError, match="natural order"):
            async with opened(server):
                pass


async def test_without_notifications_only_watches_fail() -> None:
    with OxiaServer(notifications=False) as server:
        async with opened(server) as tree:
            assert await tree.exists("/node") is None
            with pytest.raises(MetadataStoreError, match="sends no notifications"):
                await tree.exists("/node", Events())


# --- Reads and listings


@pytest.mark.parametrize("skip", range(3))
async def test_a_listing_that_breaks_on_one_shard_is_repeated(server: OxiaServer, skip: int) -> None:
    populate(server)
    async with opened(server) as tree:
        server.fail_next("List", skip=skip, applied=True)
        assert sorted((await tree.children("/dir"))[0]) == sorted(NAMES)
        server.fail_next("Read", skip=skip, applied=True)
        assert None not in await tree.get_many([f"/dir/{name}" for name in NAMES])


async def test_an_unavailable_store_never_looks_empty(server: OxiaServer) -> None:
    populate(server)
    async with opened(server, SHORT_MS) as tree:
        server.fail_next("List", times=10_000, applied=True)
        server.fail_next("Read", times=10_000)
        calls = tree.children("/dir"), tree.descendants("/", 2), tree.get("/dir"), tree.exists("/dir")
        for outcome in await asyncio.gather(*calls, return_exceptions=True):
            assert isinstance(outcome, MetadataUnreachableError)


@pytest.mark.parametrize("skip", range(3))
@pytest.mark.parametrize("change", ["split", "move"])
async def test_a_listing_is_complete_while_shards_change(server: OxiaServer, change: str, skip: int) -> None:
    populate(server)
    async with opened(server) as tree:
        action = partial(server.split, "/dir") if change == "split" else server.move_leaders
        server.before_next("List", action, skip=skip)
        assert sorted((await tree.children("/dir"))[0]) == sorted(NAMES)


async def test_children_of_a_missing_parent_are_listed(server: OxiaServer) -> None:
    server.put("/a/b/c")
    async with opened(server) as tree:
        assert (await tree.children("/a/b"))[0] == ["c"]
        assert await tree.descendants("/", 3) == ["/a/b/c"]


# --- Writes


async def test_a_write_whose_response_is_lost_is_not_sent_again(server: OxiaServer) -> None:
    async with opened(server) as tree:
        await tree.create("/node", b"0")
        server.fail_next("Write", applied=True)
        with pytest.raises(MetadataUnreachableError, match=r"^Oxia .* /node, so its outcome is unknown"):
            await tree.set("/node", b"1", 0)
        assert (await tree.set("/node", b"2", ANY_VERSION)).version == 2


async def test_an_interrupted_create_leaves_no_gap_among_the_parents(server: OxiaServer) -> None:
    async with opened(server) as tree:
        server.fail_next("Write", skip=2)
        with pytest.raises(MetadataUnreachableError):
            await tree.create("/a/b/c/d", parents=True)
        assert server.keys() == ["/a", "/a/b"]


@pytest.mark.parametrize("version", [0, ANY_VERSION])
async def test_an_update_does_not_bring_a_deleted_node_back(server: OxiaServer, version: int) -> None:
    server.put("/node", b"old")
    async with opened(server) as tree:
        server.before_next("Write", partial(server.delete, "/node"))
        with pytest.raises(MetadataStoreError, match="no metadata node /node"):
            await tree.set("/node", b"new", version)
        assert server.keys() == []


async def test_a_version_id_that_repeats_is_a_conflict(server: OxiaServer) -> None:
    server.put("/node", b"copied", override_version_id=0, override_modifications_count=0)
    async with opened(server) as tree:
        server.before_next("Write", partial(server.put, "/node", b"other"))  # it gets the id 0 again
        with pytest.raises(BadVersionError):
            await tree.set("/node", b"mine", 0)


async def test_an_old_server_cannot_raise_a_version() -> None:
    with OxiaServer(old_release=True) as server:
        async with opened(server) as tree:
            await tree.create("/node")
            with pytest.raises(UnsupportedByStoreError, match=r"0\.16"):
                await tree.multi([SetOp("/node", b"", 0, new_version=100)])


async def test_sync_ends_the_reads_from_a_deposed_leader(server: OxiaServer) -> None:
    async with opened(server) as tree:
        server.move_leaders(stale=True)
        server.put("/node")
        assert await tree.exists("/node") is None
        await tree.sync("/")
        assert await tree.exists("/node") is not None


async def test_an_update_does_not_fail_because_of_a_deposed_leader(server: OxiaServer) -> None:
    async with opened(server) as tree:
        server.move_leaders(stale=True)
        server.put("/node", b"0")
        assert (await tree.set("/node", b"1", 0)).version == 1


async def test_closing_fails_the_calls_in_flight(server: OxiaServer) -> None:
    async with opened(server) as tree:
        server.freeze()
        calls = asyncio.gather(
            tree.get("/node"), tree.sync("/"), tree.exists("/n", Events()), return_exceptions=True
        )
        await until(lambda: server.calls["Read"] and server.calls["WriteStream"], "the requests arrive")
        await tree.close()
        assert {type(outcome) for outcome in await calls} == {MetadataLostError}


async def test_closing_leaves_no_task_that_would_outlive_the_event_loop(
    server: OxiaServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(oxia_calls, "_COMPLETION_S", 60.0)
    async with opened(server) as tree:
        await tree.create("/node", ephemeral=True)
        await tree.get("/node", Events())
    assert asyncio.all_tasks() == {asyncio.current_task()}


async def test_requests_and_faults_leave_no_reference_cycles() -> None:
    async def use(tree: OxiaTree) -> None:
        await tree.sync("/")
        await tree.create("/node", ephemeral=True)
        await tree.children("/", events := Events())
        await tree.delete("/node", 0)
        await events.first()

    with OxiaProcess() as server:  # its own garbage must not count
        async with opened(server) as tree:
            await use(tree)
            with cyclic_garbage() as garbage:
                server.move_leaders()
                server.fail_next("List", applied=True)
                await use(tree)
    assert not garbage


# --- Sessions


async def hold_nodes(tree: OxiaTree) -> list[str]:
    return [await tree.create(f"/{name}", ephemeral=True) for name in NAMES[:10]]


async def test_the_session_with_id_0_owns_its_nodes(server: OxiaServer) -> None:
    async with opened(server) as tree:
        await tree.create("/node", ephemeral=True)
        await tree.set("/node", b"changed", 0)
        assert server.record("/node")["session_id"] == 0
        assert (await tree.exists("/node")).owner == tree.session_id
    assert server.keys() == []


@pytest.mark.parametrize("old_release", [False, True])
async def test_the_loss_of_one_shards_session_ends_all_of_them(old_release: bool) -> None:
    with OxiaServer(old_release=old_release) as server:
        async with opened(server, SHORT_MS) as tree:
            paths = await hold_nodes(tree)
            assert len({server.record(path)["shard"] for path in paths}) == 3
            server.expire_sessions(owner_of=paths[0])
            await until(lambda: tree.session_state is SessionState.LOST, "the session is lost")
            await until(lambda: not server.keys(), "all ephemeral nodes are deleted")


async def test_a_create_in_an_ended_session_loses_it_at_once(server: OxiaServer) -> None:
    async with opened(server) as tree:
        await tree.create("/node", ephemeral=True)
        server.expire_sessions()
        with pytest.raises(MetadataLostError):
            await tree.create("/node", ephemeral=True)
        assert tree.session_state is SessionState.LOST


async def test_both_halves_of_a_split_shard_get_heartbeats(server: OxiaServer) -> None:
    async with opened(server, 2 * SHORT_MS) as tree:
        paths, session_id = await hold_nodes(tree), tree.session_id
        server.split(paths[0])
        server.move_leaders()
        sent = server.calls["KeepAlive"]
        await until(lambda: server.calls["KeepAlive"] >= sent + 4 * 7, "more than a session timeout passes")
        assert (server.keys(), tree.session_id) == (sorted(paths), session_id)
    assert server.keys() == []


async def test_a_failed_heartbeat_suspends_the_session_until_the_next(server: OxiaServer) -> None:
    async with opened(server, 3 * SHORT_MS) as tree:
        states: list[SessionState] = []
        tree.on_session(states.append)
        server.fail_next("KeepAlive")
        await tree.create("/node", ephemeral=True)
        await until(lambda: len(states) == 2, "the session recovers")
        assert states == [SessionState.SUSPENDED, SessionState.CONNECTED]


async def test_a_session_is_lost_when_the_store_stalls_for_its_timeout(server: OxiaServer) -> None:
    async with opened(server, SHORT_MS) as tree:
        await tree.create("/node", ephemeral=True)
        states: list[SessionState] = []
        tree.on_session(states.append)
        server.freeze()
        await until(lambda: tree.session_state is SessionState.LOST, "the session is lost")
        assert states[0] is SessionState.SUSPENDED
        server.freeze(False)
        await tree.reopen()
        await until(lambda: not server.keys(), "the node is deleted")


async def test_a_session_without_ephemeral_nodes_outlasts_an_outage(server: OxiaServer) -> None:
    async with opened(server) as tree:
        session_id = tree.session_id
        server.set_available(False)
        await until(lambda: tree.session_state is SessionState.SUSPENDED, "the outage is noticed")
        server.set_available(True)
        await tree.connected()
        await tree.create("/node")
        assert tree.session_id == session_id
        assert server.record("/node") is not None


@pytest.mark.fault("F62")
async def test_elections_do_not_end_a_session(server: OxiaServer) -> None:
    async with opened(server, 3 * SHORT_MS) as tree:
        await tree.create("/node", ephemeral=True)
        for _ in range(2):
            server.start_election()
            await until(lambda: tree.session_state is not SessionState.CONNECTED, "a heartbeat fails")
            assert tree.session_state is SessionState.SUSPENDED
            server.move_leaders()
            await until(lambda: tree.session_state is SessionState.CONNECTED, "the session recovers")
        assert (await tree.exists("/node")).owner == tree.session_id


@pytest.mark.fault("F62")
async def test_a_session_that_was_given_up_is_closed_after_the_election(server: OxiaServer) -> None:
    async with opened(server) as tree:
        await tree.create("/node", ephemeral=True)
        server.start_election()
        tree._lose("the election outlasts the timeout")
        await until(lambda: server.calls["CloseSession"], "closing fails")
        server.move_leaders()
        await tree.reopen()
        assert server.keys() == []


async def test_a_write_that_is_abandoned_in_the_queue_is_not_sent(server: OxiaServer) -> None:
    async with opened(server) as tree:
        shard = tree._connection.shards.shard_of("/node")
        write = asyncio.create_task(tree._connection.write(shard, Write("puts", {"key": "/node"})))
        await asyncio.sleep(0)
        write.cancel()
        assert await tree.create("/node") == "/node"


# --- Watches


async def test_a_modification_that_is_reported_as_a_creation_fires_the_watch(server: OxiaServer) -> None:
    server.put("/node")
    async with opened(server) as tree:
        await tree.get("/node", events := Events())
        server.put("/node", b"new", override_modifications_count=0)
        assert await events.first() == WatchEvent(EventKind.CHANGED, "/node")


@pytest.mark.parametrize("fault", ["break", "split", "move"])
async def test_all_watches_fire_after_notifications_may_have_been_missed(
    server: OxiaServer, fault: str
) -> None:
    populate(server)
    async with opened(server) as tree:
        data, listing = Events(), Events()
        await tree.get("/dir", data)
        await tree.children("/dir", listing)
        {"break": server.break_streams, "split": partial(server.split, "/dir"), "move": server.move_leaders}[
            fault
        ]()
        assert await data.first() == WatchEvent(EventKind.CHANGED, "/dir")
        assert await listing.first() == WatchEvent(EventKind.CHILDREN, "/dir")
        await tree.exists("/new", later := Events())
        server.put("/new")
        await later.first()


async def test_a_late_notification_of_a_creation_does_not_fire_a_watch(server: OxiaServer) -> None:
    async with opened(server) as tree:
        await tree.exists("/other", Events())
        server.hold_notifications()
        await tree.create("/node")
        await tree.exists("/node", events := Events())
        server.hold_notifications(False)
        server.delete("/node")
        assert await events.first() == WatchEvent(EventKind.DELETED, "/node")


async def test_a_creation_that_is_reported_as_a_modification_fires_the_child_watch(
    server: OxiaServer,
) -> None:
    populate(server)
    async with opened(server) as tree:
        await tree.children("/dir", events := Events())
        server.put("/dir/new", times=2)
        assert await events.first() == WatchEvent(EventKind.CHILDREN, "/dir")


# --- Shards that go back in time


@pytest.mark.parametrize("fault", ["restored", "emptied", "split and restored"])
async def test_a_shard_that_goes_back_fires_the_watches_and_ends_a_newer_session(
    server: OxiaServer, fault: str
) -> None:
    populate(server)
    shard_id, keys = server.shard_id_of("/node"), server.keys()
    elsewhere = [key for key in keys if server.shard_id_of(key) != shard_id]
    snapshot = server.snapshot_shard(shard_id)
    if fault == "split and restored":
        server.split("/node")
    async with opened(server, SHORT_MS) as tree:
        await tree.create("/node", ephemeral=True)
        await tree.get("/node", events := Events())
        if fault == "emptied":
            server.empty_shard(shard_id)
        else:
            server.restore_shard(snapshot)
        await events.first()
        await until(lambda: tree.session_state is SessionState.LOST, "the session is lost")
        assert server.keys() == (elsewhere if fault == "emptied" else keys)
