"""How long the checker waits for the entry lists of a busy bookie."""

import asyncio

import pytest

from bkctl.errors import RequestTimeoutError
from bkctl.replicas.checker import LedgerChecker
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = pytest.mark.instant


async def test_a_bookie_whose_lists_are_late_gets_more_time_for_a_while(monkeypatch):
    cluster, list_entries, queued_s = FakeCluster(3), FakeChannel.list_entries, 0

    async def list_after_queue(channel, ledger_id, _identity=None):
        await asyncio.sleep(queued_s)
        return await list_entries(channel, ledger_id)

    monkeypatch.setattr(FakeChannel, "list_entries", list_after_queue)
    ledger_id = await cluster.closed_ledger(5)
    async with cluster.client(read_timeout_ms=5000) as client:
        checker = LedgerChecker(client, client.pool)
        metadata = (await client.metadata.ledgers.read(ledger_id)).value

        async def succeeds_after(pause_s):
            await asyncio.sleep(pause_s)
            try:
                return not (await checker.check(ledger_id, metadata, cluster.bookies)).fragments
            except RequestTimeoutError:
                return False

        assert await succeeds_after(0)
        queued_s = 12  # three workers with four requests each, and one turn of the disk per second
        assert not await succeeds_after(0)
        assert await succeeds_after(10)
        assert not await succeeds_after(700), "the usual timeout applies again"
        queued_s = 60
        assert not await succeeds_after(10), "the longer timeout is bounded too"
