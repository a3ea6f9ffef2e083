"""The gap check's nodes, the claims and records of copies, and the marker watch work on every store."""

import asyncio
import random

import pytest

from bkctl.autorecovery.gap_check.backlog import Backlog
from bkctl.formats.underreplication import ledger_path
from bkctl.metadata.copies import CopyRecords, SpaceClaims
from bkctl.metadata.gap_check import GapCheckNodes
from bkctl.metadata.marker_watch import MarkerWatch
from bkctl.metadata.store import MetadataStore
from bkctl.types import LedgerMetadata, Segment
from tests.conformance.tree_drivers import OxiaDriver, SqliteDriver, ZooKeeperDriver
from tests.support.oxia_server import OxiaServer

pytestmark = pytest.mark.fault("F78")

_OPEN = LedgerMetadata(2, 2, 1, (Segment(0, ("b1", "b2")),))


@pytest.fixture(
    params=[
        "sqlite",
        pytest.param("zookeeper", marks=pytest.mark.zookeeper),
        pytest.param("oxia", marks=pytest.mark.system),
    ]
)
def driver(request, tmp_path):
    if request.param == "sqlite":
        yield SqliteDriver(tmp_path)
    elif request.param == "zookeeper":
        yield ZooKeeperDriver(request.getfixturevalue("zookeeper_server"), f"/{request.function.__name__}")
    else:
        with OxiaServer(()) as server:
            server.add_namespace("gap-check")
            yield OxiaDriver(server.uri("gap-check"))


async def test_the_next_process_continues_with_the_unfinished_and_the_new_ledgers(driver):
    first, second = [
        await MetadataStore.open("memory:///ledgers", create=True, tree=driver.tree()) for _ in "ab"
    ]
    try:
        for ledger_id in 1, 20_000, 10**10:
            await first.ledgers.create(_OPEN, ledger_id, creator_token=1)
        nodes, next_nodes = GapCheckNodes(first.tree, first.root), GapCheckNodes(second.tree, second.root)
        await nodes.wait_until_elected()
        elected = asyncio.create_task(next_nodes.wait_until_elected())
        backlog = Backlog(first, nodes)
        await backlog.load()
        await backlog.discover()
        await backlog.save()
        assert backlog.take() == [10**10, 20_000, 1]
        backlog.wait(20_000)
        await backlog.save()
        await first.ledgers.create(_OPEN, 10**10 + 1, creator_token=1)
        assert not elected.done()
        await first.close()
        await elected
        backlog = Backlog(second, next_nodes)
        await backlog.load()
        assert backlog.take() == [20_000]
        await backlog.discover()
        assert 10**10 + 1 in backlog.take()
    finally:
        await first.close()
        await second.close()


async def test_a_claim_ends_with_its_session_and_the_record_of_a_copy_stays(driver):
    first, second = [
        await MetadataStore.open("memory:///copies", create=True, tree=driver.tree()) for _ in "ab"
    ]
    try:
        claims, observer = (SpaceClaims(each.tree, each.root, 0) for each in (first, second))
        assert await observer.of_others() == {}
        for size in 7, 5:
            await claims.publish({"b1/0": size})
            assert await observer.of_others() == {claims.name: {"b1/0": size}}
        await CopyRecords(first.tree, first.root).add(3, "b1:3181", (0, 1), 10)
        await first.close()
        assert await observer.of_others() == {}
        assert await CopyRecords(second.tree, second.root).targets(3, (0, 1)) == ["b1:3181"]
    finally:
        await first.close()
        await second.close()


@pytest.mark.system
async def test_the_marker_watch_follows_random_changes_and_then_needs_no_reads(driver):
    store, other = [
        await MetadataStore.open("memory:///ledgers", create=True, tree=driver.tree()) for _ in "ab"
    ]
    watch, marked, rng = MarkerWatch(store), set(), random.Random(0)

    async def change():
        for ledger_id in rng.choices([0, 1, 65_535, 65_536, 1 << 40, (1 << 63) - 1], k=3):
            marked.symmetric_difference_update([ledger_id])
            if ledger_id in marked:
                await other.underreplication.add_missing(ledger_id, ["b1"], 1)
            elif rng.random() < 0.7:
                await other.underreplication.unmark(ledger_id, 0)
            else:  # as a client that does not prune
                await other.tree.delete(ledger_path(other.root, ledger_id), 0)
                watch.doubted.add(ledger_id)

    try:
        for _ in range(30):
            await asyncio.gather(change(), watch.refresh())
            async with asyncio.timeout(60):
                while watch.is_stale or [*watch] != sorted(marked):
                    await watch.refresh()
                    await asyncio.sleep(0.005)
            assert [i async for some in other.underreplication.list_marked() for i in some] == [*watch]
    finally:
        watch.close()
        await store.close()
        await other.close()
