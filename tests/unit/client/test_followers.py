"""A follower returns what is known to be confirmed, and waits through outages."""

import asyncio

import pytest

from bkctl.errors import ClientClosedError, NoSuchEntryError, ReadError
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.types import EntryId, Segment
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster, payloads

pytestmark = [pytest.mark.instant, pytest.mark.fault("F76")]

TWO = {"ensemble_size": 2, "write_quorum_size": 2, "ack_quorum_size": 1}
OUTAGE_S = 300


def _set_down(cluster, down):
    for bookie in cluster.bookies.values():
        bookie.down = down


async def _add(ledger, count):
    """Add entries one by one, so that all but the last are confirmed."""
    for payload in payloads(count, ledger.last_add_confirmed + 1):
        await ledger.add(payload)


@pytest.mark.parametrize("fault", ["down", "silent"])
@pytest.mark.parametrize("bookie_id", ["b1", "b2"])
async def test_one_bookie_keeps_a_follower_of_an_idle_writer_up_to_date(fault, bookie_id):
    cluster = FakeCluster(2)
    async with cluster.client() as client:
        ledger = await client.create_ledger(**TWO)
        await _add(ledger, 1)
        following = asyncio.ensure_future(
            anext((await client.open_ledger_no_recovery(ledger.ledger_id)).tail())
        )
        setattr(cluster.bookies[bookie_id], fault, True)
        await asyncio.sleep(OUTAGE_S)
        await _add(ledger, 1)
        async with asyncio.timeout(0.5):
            assert (await following).entry_id == 0


async def test_a_follower_waits_until_its_callers_timeout_and_then_resumes(caplog):
    cluster = FakeCluster(2)
    async with cluster.client() as client:
        ledger = await client.create_ledger(**TWO)
        tail = (await client.open_ledger_no_recovery(ledger.ledger_id)).tail()
        await _add(ledger, 10)
        _set_down(cluster, True)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(tail), OUTAGE_S)
        assert [record.levelname for record in caplog.records].count("WARNING") == 1
        _set_down(cluster, False)
        await ledger.close()
        assert [entry.payload async for entry in tail] == payloads(10)


async def test_the_entries_before_an_unavailable_one_are_returned():
    cluster = FakeCluster(2)
    ledger_id = await cluster.closed_ledger(100, **TWO)
    del cluster.bookies["b1"].ledgers[ledger_id][50]
    cluster.bookies["b2"].down = True
    async with cluster.client() as client:
        tail = (await client.open_ledger_no_recovery(ledger_id)).tail()
        async with asyncio.timeout(0.5):
            assert [(await anext(tail)).payload for _ in range(50)] == payloads(50)
        asyncio.get_running_loop().call_later(OUTAGE_S, _set_down, cluster, False)
        assert [entry.payload async for entry in tail] == payloads(50, 50)


async def test_an_entry_that_all_bookies_deny_is_an_error():
    cluster = FakeCluster(2)
    ledger_id = await cluster.closed_ledger(3, **TWO)
    for bookie in cluster.bookies.values():
        del bookie.ledgers[ledger_id][0]
    async with cluster.client() as client, asyncio.timeout(OUTAGE_S):
        with pytest.raises(NoSuchEntryError):
            await anext((await client.open_ledger(ledger_id)).tail())


async def test_entries_that_moved_during_a_store_outage_are_awaited():
    cluster = FakeCluster(2)
    ledger_id = await cluster.closed_ledger(3, ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
    async with cluster.client() as client:
        reader, ledgers, tree = (
            await client.open_ledger(ledger_id),
            client.metadata.ledgers,
            client.metadata.tree,
        )
        (old,) = reader.metadata.last_segment.ensemble
        (new,) = cluster.bookies.keys() - {old}
        cluster.bookies[new].ledgers[ledger_id] = cluster.bookies[old].ledgers.pop(ledger_id)
        moved = reader.metadata.with_segments((Segment(EntryId(0), (new,)),))
        await ledgers.write(ledger_id, moved, (await ledgers.read(ledger_id)).version)
        assert isinstance(tree, MemoryTree)
        tree.suspend()
        asyncio.get_running_loop().call_later(OUTAGE_S, tree.resume)
        assert [entry.payload async for entry in reader.tail()] == payloads(3)


async def test_a_follower_opens_with_one_bookie_and_waits_for_the_first():
    cluster = FakeCluster(2)
    async with cluster.client() as client:
        ledger = await client.create_ledger(**TWO)
        await _add(ledger, 5)
        _set_down(cluster, True)
        opening = asyncio.create_task(client.open_ledger_no_recovery(ledger.ledger_id, follows=True))
        await asyncio.sleep(OUTAGE_S)
        cluster.bookies["b1"].down = False
        assert (await opening).last_add_confirmed == 3
        with pytest.raises(ReadError, match="too few bookies"):
            await client.open_ledger_no_recovery(ledger.ledger_id)


async def test_closing_the_client_ends_the_followers_that_wait():
    cluster = FakeCluster(2)
    async with cluster.client() as client:
        ledger = await client.create_ledger(**TWO)
        tail = (await client.open_ledger_no_recovery(ledger.ledger_id)).tail()
        _set_down(cluster, True)
        opening = client.open_ledger_no_recovery(ledger.ledger_id, follows=True)
        waiting = asyncio.gather(opening, anext(tail), return_exceptions=True)
        await asyncio.sleep(10.5)
    assert list(map(type, await asyncio.wait_for(waiting, 0.1))) == [ClientClosedError] * 2


async def test_a_follower_does_not_spin_if_one_bookie_is_down_and_the_other_denies(monkeypatch):
    cluster, polls = FakeCluster(2), []

    async def deny(channel, *_arguments):
        polls.append(channel)
        assert len(polls) < 100
        await channel._reached()
        raise NoSuchEntryError("no such entry")

    monkeypatch.setattr(FakeChannel, "long_poll", deny)
    async with cluster.client() as client:
        ledger = await client.create_ledger(**TWO)
        tail = (await client.open_ledger_no_recovery(ledger.ledger_id)).tail()
        cluster.bookies["b1"].down = True
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(tail), 10)
