"""What `close` waits for, and what it leaves behind."""

import asyncio
from contextlib import suppress

import pytest

from bkctl.errors import LedgerClosedError, MetadataVersionError, NotEnoughBookiesError
from bkctl.types import EntryId
from tests.unit.client.fake_cluster import FakeCluster, payloads

pytestmark = pytest.mark.instant

SLOW_S = 3.0


async def test_a_close_waits_for_pending_adds_even_without_a_linger_time(cluster: FakeCluster) -> None:
    cluster.delay_adds(SLOW_S)
    async with cluster.client(close_linger_ms=0) as client:
        ledger = await client.create_ledger()
        added = ledger.append_many(payloads(10))
        await ledger.close()
        assert added.done()
        assert added.result() == (0, 9)
        assert ledger.metadata.last_entry_id == 9


async def test_a_close_fails_if_another_client_has_closed_the_ledger_at_another_entry(cluster):
    async with cluster.client() as client, cluster.client() as rival:
        ledger = await client.create_ledger()
        await ledger.append(b"acknowledged")
        found = await rival.metadata.ledgers.read(ledger.ledger_id)
        elsewhere = found.value.with_closed(EntryId(-1), 0)
        await rival.metadata.ledgers.write(ledger.ledger_id, elsewhere, found.version)
        with pytest.raises(MetadataVersionError):
            await ledger.close()


async def _visible(cluster: FakeCluster, ledger_id: int) -> tuple[int, bool]:
    """Return the number of entries that a new reader sees, and whether the ledger is closed."""
    async with cluster.client() as client:
        reader = await client.open_ledger_no_recovery(ledger_id)
        return reader.last_add_confirmed + 1, reader.closed


@pytest.mark.parametrize("call", ["flush", "wait_visible", "close"])
async def test_a_wait_ends_although_another_task_keeps_appending(cluster: FakeCluster, call: str) -> None:
    cluster.delay_adds(0.25)
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        added = [ledger.append(b"earlier")]
        waiting = asyncio.create_task(getattr(ledger, call)())
        with suppress(LedgerClosedError):
            while not waiting.done():
                assert len(added) < 10
                added.append(ledger.append(b"later"))
                await asyncio.sleep(0.1)
        await waiting
        assert added[0].done()
        assert await asyncio.gather(*added) == list(range(len(added)))


@pytest.mark.parametrize("deferred_sync", [False, True])
async def test_wait_visible_covers_pending_adds(cluster: FakeCluster, deferred_sync: bool) -> None:
    async with cluster.client() as client:
        ledger = await client.create_ledger(deferred_sync=deferred_sync)
        ledger.append_many(payloads(10))
        await ledger.wait_visible()
        assert await _visible(cluster, ledger.ledger_id) == (10, False)


@pytest.mark.parametrize("call", ["flush", "wait_visible", "close", "close_soon"])
async def test_the_failure_of_a_pending_add_is_raised(cluster: FakeCluster, call: str) -> None:
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        await ledger.append(b"stored")
        for bookie in cluster.bookies.values():
            bookie.down = True
        failed = ledger.append(b"lost")
        with pytest.raises(NotEnoughBookiesError) as raised:
            await getattr(ledger, call)()
        assert raised.value is failed.exception()
        await ledger.close()  # a program that has handled the failure can still close the writer
        assert await _visible(cluster, ledger.ledger_id) == (1, True)


async def test_a_dropped_writer_stores_its_pending_adds_and_leaves_the_ledger_open(cluster):
    cluster.delay_adds(SLOW_S)
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        ledger_id, added = ledger.ledger_id, ledger.append_many(payloads(10))
        del ledger
        await added
        await asyncio.sleep(0.1)
        assert await _visible(cluster, ledger_id) == (10, False)


async def test_an_aborted_writer_does_not_confirm_entries_of_a_ledger_that_reuses_its_id(cluster):
    async with cluster.client() as client, cluster.client() as other:
        stale = await client.create_ledger(ledger_id=7)
        await stale.append_many(payloads(10))
        await other.delete_ledger(7)
        await other.create_ledger(ledger_id=7)
        await stale.abort()
        assert await _visible(cluster, 7) == (0, False)
