"""How readers of an open ledger learn its last add confirmed."""

import asyncio

import pytest

from bkctl.errors import BookKeeperError
from bkctl.types import BookieId, EntryId, LedgerMetadata, Segment
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant

B1, B2, B3, B4 = (BookieId(f"b{number}") for number in range(1, 5))


async def test_a_new_readers_lac_is_the_entry_before_the_last_segment() -> None:
    """Its first entry may be on a bookie already, and may vanish again; what lies before it cannot."""
    cluster = FakeCluster(4)
    for segments, lac in (
        ((Segment(EntryId(0), (B1, B2, B3)),), -1),
        ((Segment(EntryId(0), (B1, B2, B3)), Segment(EntryId(10), (B1, B2, B4))), 9),
    ):
        async with cluster.client() as client:
            metadata = LedgerMetadata(3, 3, 2, segments)
            ledger_id, _ = await client.metadata.ledgers.create(metadata, creator_token=1)
            async with await client.open_ledger_no_recovery(ledger_id) as reader:
                assert reader.last_add_confirmed == lac


async def test_a_writer_notifies_the_bookie_where_readers_wait(cluster: FakeCluster) -> None:
    async with cluster.client() as client, await client.create_ledger() as ledger:
        for entry_id in range(2):
            assert await ledger.append(b"entry") == entry_id
        ledger.tell_readers()
        bookies = [cluster.bookies[bookie_id] for bookie_id in ledger.metadata.last_segment.ensemble]
        while not any(bookie.explicit_lacs for bookie in bookies):
            await asyncio.sleep(0)
        # The add of entry 1 told them of entry 0.
        assert [bool(bookie.explicit_lacs) for bookie in bookies] == [False, True, False]


@pytest.mark.parametrize("failed", [0, 1, 2])
async def test_publishing_the_lac_needs_an_ack_quorum(cluster: FakeCluster, failed: int) -> None:
    async with cluster.client() as client:
        ledger = await client.create_ledger(ensemble_size=3, write_quorum_size=3, ack_quorum_size=2)
        await asyncio.gather(*(ledger.append(b"entry") for _ in range(3)))
        for bookie in list(cluster.bookies.values())[:failed]:
            bookie.down = True
        if failed == 2:
            with pytest.raises(BookKeeperError):
                await ledger.publish_last_add_confirmed()
            return
        await ledger.publish_last_add_confirmed()
        async with await client.open_ledger_no_recovery(ledger.ledger_id) as reader:
            assert (reader.last_add_confirmed, reader.closed) == (2, False)


async def test_an_unacknowledged_entry_is_not_published(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        await ledger.append(b"acknowledged")
        for bookie in cluster.bookies.values():
            bookie.silent = True
        in_flight = ledger.append(b"in flight")
        await asyncio.sleep(0.01)
        for bookie in cluster.bookies.values():
            bookie.silent = False
        await ledger.publish_last_add_confirmed()
        async with await client.open_ledger_no_recovery(ledger.ledger_id) as reader:
            assert (reader.last_add_confirmed, in_flight.done()) == (0, False)
        in_flight.cancel()


async def test_a_poll_after_the_connections_were_closed_fails_at_once(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        await client.pool.close()
        with pytest.raises(BookKeeperError, match="the client is closed"):
            await reader.poll(EntryId(0), 60_000)


async def test_a_poll_fails_if_the_connections_are_closed_before_it_tries_other_bookies() -> None:
    cluster, defects = FakeCluster(3), []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: defects.append(context))
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        await ledger.append(b"entry")
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        polling = asyncio.create_task(reader.poll(EntryId(1), 1_000))
        await asyncio.sleep(0)
        await client.pool.close()
        with pytest.raises(BookKeeperError, match="the client is closed"):
            await polling
        assert not defects


async def test_a_writer_sends_no_lac_after_the_connections_were_closed(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        await ledger.append(b"entry")
        await client.pool.close()
        ledger.tell_readers()
        await asyncio.sleep(1)
        assert not any(bookie.explicit_lacs for bookie in cluster.bookies.values())
