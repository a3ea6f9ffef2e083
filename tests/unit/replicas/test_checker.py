"""How long the checker waits for the entry lists of a busy bookie."""

import asyncio

import pytest

from bkctl.errors import RequestTimeoutError
from bkctl.formats.disk_parts import Capacity, estimate_capacity
from bkctl.replicas.checker import LedgerChecker
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = pytest.mark.instant

OF_BKCTL, OF_APACHE = Capacity(1 << 40, 0, 0), estimate_capacity(1 << 40, 0)


@pytest.mark.parametrize(
    ("capacity", "delays_s", "succeeds"),
    [
        pytest.param(OF_BKCTL, [60], True, id="behind the lists of other processes"),
        pytest.param(OF_APACHE, [4, 8, 12, 16], True, id="behind its own lists"),
        pytest.param(OF_APACHE, [60], False, id="no sign of progress"),
        pytest.param(None, [60], False, id="unresponsive"),
    ],
)
async def test_a_list_times_out_only_without_progress(monkeypatch, capacity, delays_s, succeeds):
    cluster, list_entries, queue = FakeCluster(3), FakeChannel.list_entries, []

    async def list_after_queue(channel, ledger_id, _identity=None):
        await asyncio.sleep(queue.pop(0) if queue and channel._bookie is cluster.bookies["b1"] else 0)
        return await list_entries(channel, ledger_id)

    async def report(_channel):
        return capacity or await asyncio.Future()

    monkeypatch.setattr(FakeChannel, "list_entries", list_after_queue)
    monkeypatch.setattr(FakeChannel, "capacity", report)
    ledger_id, clock = await cluster.closed_ledger(5), asyncio.get_running_loop().time
    async with cluster.client(read_timeout_ms=5000) as client:
        checker = LedgerChecker(client, client.pool)
        metadata = (await client.metadata.ledgers.read(ledger_id)).value
        assert not (await checker.check(ledger_id, metadata, cluster.bookies)).fragments
        queue[:], began_s = delays_s, clock()
        checks = asyncio.gather(*(checker.check(ledger_id, metadata, cluster.bookies) for _ in delays_s))
        if succeeds:
            assert not any(each.fragments for each in await checks)
        else:
            with pytest.raises(RequestTimeoutError):
                await checks
        assert clock() - began_s == pytest.approx(delays_s[-1] if succeeds else 5, abs=0.1)
