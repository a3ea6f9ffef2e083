"""The backlog of the gap check loses no ledger, and bounds its rounds and its stored progress."""

import asyncio

import pytest

from bkctl.autorecovery.gap_check import backlog as backlog_module
from bkctl.autorecovery.gap_check.backlog import Backlog
from bkctl.metadata.drivers import memory
from bkctl.metadata.gap_check import GapCheckNodes
from bkctl.types import LedgerMetadata, Segment
from tests.support.maintenance import use_loop_clock
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = [pytest.mark.instant, pytest.mark.fault("F78")]

_CLOSED = LedgerMetadata(2, 2, 1, (Segment(0, ("b1", "b2")),)).with_closed(-1, 0)


@pytest.fixture(autouse=True)
def virtual_store_clock(monkeypatch):
    use_loop_clock(monkeypatch)


async def create(store, ledger_ids):
    for ledger_id in ledger_ids:
        await store.ledgers.create(_CLOSED, ledger_id, creator_token=1)


async def loaded(store):
    backlog = Backlog(store, GapCheckNodes(store.tree, store.root))
    await backlog.load()
    await backlog.discover()
    return backlog


@pytest.mark.slow
async def test_a_round_takes_the_newest_ledgers_and_the_next_process_the_rest():
    async with FakeCluster(2).client() as client:
        await create(store := client.metadata, range(1500))
        await asyncio.sleep(1000)
        backlog = await loaded(store)
        assert backlog.take() == list(range(1499, 499, -1))
        backlog.wait(700)
        backlog.fail(800)
        backlog.put_back(900)
        await backlog.save()
        await create(store, [2**63 - 1])
        backlog = await loaded(store)
        assert backlog.take() == [2**63 - 1, 900, 800, 700, *range(499, -1, -1)]
        await backlog.save()
        await asyncio.sleep(1000)
        assert (await loaded(store)).take() == [2**63 - 1], "its creation was too recent to be ruled out"


async def test_too_many_ranges_are_merged_across_the_narrowest_intervals(monkeypatch):
    monkeypatch.setattr(backlog_module, "RANGES_MAX", 3)
    async with FakeCluster(2).client() as client:
        await create(store := client.metadata, [1, 3, 50, 51, 55, 90])
        await (await loaded(store)).save()
        assert (await GapCheckNodes(store.tree, store.root).read()).unchecked == ((1, 3), (50, 55), (90, 90))


async def test_the_scans_of_all_ledgers_keep_their_rate_across_processes():
    async with FakeCluster(2).client() as client:
        await create(store := client.metadata, range(1, 1001))
        await asyncio.sleep(1000)
        (backlog := await loaded(store)).take()
        await backlog.save()
        await create(store, [0])
        await asyncio.sleep(9)
        assert (await loaded(store)).take() == []
        await asyncio.sleep(2)
        assert (await loaded(store)).take() == [0]


async def test_a_clock_that_goes_back_hides_no_ledger(monkeypatch):
    async with FakeCluster(2).client() as client:
        await create(store := client.metadata, [9])
        (backlog := await loaded(store)).take()
        monkeypatch.setattr(memory, "now_ms", lambda: 5)
        await create(store, [3])
        await asyncio.sleep(61)
        await backlog.discover()
        assert 3 in backlog.take()


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[]",
        b'{"unchecked":[],"next_id":10}',
        b'{"unchecked":[[5,1]],"next_id":10,"scanned_ms":1,"ledgers":0}',
        b'{"unchecked":[[1]],"next_id":10,"scanned_ms":1,"ledgers":0}',
        b'{"unchecked":[],"next_id":1e99,"scanned_ms":1,"ledgers":0}',
    ],
)
async def test_corrupt_progress_is_replaced_and_all_ledgers_are_checked(data, caplog):
    async with FakeCluster(2).client() as client:
        await create(store := client.metadata, [7])
        nodes = GapCheckNodes(store.tree, store.root)
        await store.tree.create(nodes.path, data, parents=True)
        await (await loaded(store)).save()
        assert (await nodes.read()).unchecked == ((7, 7),)
        assert "is corrupt" in caplog.text
