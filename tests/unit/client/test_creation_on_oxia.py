"""The requests with which a client creates ledgers on Oxia, where a listing involves every shard."""

from contextlib import asynccontextmanager

import pytest

from bkctl.client import BookKeeper
from bkctl.metadata.store import MetadataStore
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually_async

pytestmark = pytest.mark.system  # Oxia's test double is expensive

AVAILABLE = "/ledgers/available"


@pytest.fixture
def server():
    with OxiaServer(shards=6) as running:
        yield running


@asynccontextmanager
async def connected(server, *bookies):
    await (await MetadataStore.open(server.uri(), create=True)).close()
    for bookie in bookies:
        server.put(f"{AVAILABLE}/{bookie}")
    async with await BookKeeper.connect(server.uri(), session_timeout_ms=300_000) as client:
        yield client


async def create(client, size=1):
    ledger = await client.create_ledger(ensemble_size=size, write_quorum_size=1, ack_quorum_size=1)
    await ledger.close()
    return ledger


async def test_a_ledger_costs_two_reads_and_three_writes(server):
    async with connected(server, "127.0.0.1:1") as client:
        server.hold_notifications()  # a late one would cause another listing or read
        for _ in range(2):
            await create(client)
        before = server.calls.copy()
        await create(client)
        assert server.calls - before == {"Read": 2, "Write": 3}


async def test_a_shard_without_a_leader_stops_only_the_ledgers_that_need_it(server):
    async with connected(server, "127.0.0.1:1") as client:
        server.hold_notifications()
        for _ in range(2):
            await create(client)
        needed = set(map(server.shard_id_of, ["/ledgers/idgen", "/ledgers/00/0000/L0003"]))
        parents = ["/ledgers", "/ledgers/00", "/ledgers/00/0000"]
        server.start_election(next(key for key in parents if server.shard_id_of(key) not in needed))
        assert (await create(client)).ledger_id == 3


async def test_new_ledgers_use_the_current_bookies_after_the_registrations_change(server):
    async with connected(server, "127.0.0.1:1") as client:
        await create(client)
        server.put(f"{AVAILABLE}/127.0.0.2:1")
        server.delete(f"{AVAILABLE}/127.0.0.1:1")
        await eventually_async(lambda: is_created_on(client, "127.0.0.2:1"))
        for _ in range(5):
            assert await is_created_on(client, "127.0.0.2:1")


async def is_created_on(client, bookie):
    return (await create(client)).metadata.last_segment.ensemble == (bookie,)


async def test_a_creation_does_not_fail_because_a_notification_is_late(server):
    async with connected(server, "127.0.0.1:1") as client:
        await create(client)
        server.hold_notifications()
        server.put(f"{AVAILABLE}/127.0.0.2:1")
        assert len((await create(client, 2)).metadata.last_segment.ensemble) == 2


@pytest.mark.parametrize("deleter", ["another client", "this client"])
async def test_a_deleted_parent_is_created_again(server, deleter):
    async def has_parent():
        await create(client)
        return server.record("/ledgers/00/0000") is not None

    async with connected(server, "127.0.0.1:1") as client:
        ledgers = [await create(client) for _ in range(2)]
        if deleter == "another client":
            server.delete("/ledgers/00/0000")
            await eventually_async(has_parent)
        else:
            server.hold_notifications()
            for ledger in ledgers:
                await client.metadata.ledgers.delete(ledger.ledger_id)
            await client.metadata.tree.delete("/ledgers/00/0000", 0)
            assert await has_parent()
