"""An ensemble change that the writer does not need stops no add, whenever the store stops writing."""

import asyncio

import pytest

from bkctl.errors import MetadataAccessError, MetadataUnreachableError, WriteError
from bkctl.formats.announced_spare import is_announced
from bkctl.metadata.ledgers import LedgerManager
from tests.support.sweeps import sweep
from tests.unit.autorecovery.helpers import bookies_missing_entries, read_metadata
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = [pytest.mark.instant, pytest.mark.fault("F79")]

_OUTAGES = ["stalls", "applies without a response", "is unreachable", "denies"]


class WriteOutage:
    """Lets `passing` writes of ledger metadata succeed, and obstructs the others until `end`."""

    def __init__(self, monkeypatch, kind, passing=0):
        self.reached, self._over = asyncio.Event(), asyncio.Event()
        write, left = LedgerManager.write, iter(range(passing))

        async def obstructed(*arguments):
            if self._over.is_set() or next(left, None) is not None:
                return await write(*arguments)
            self.reached.set()
            if kind in ("is unreachable", "denies"):
                raise (MetadataAccessError if kind == "denies" else MetadataUnreachableError)(kind)
            written = await write(*arguments) if kind == "applies without a response" else None
            await self._over.wait()
            return written or await write(*arguments)

        monkeypatch.setattr(LedgerManager, "write", obstructed)

    def end(self):
        self._over.set()


def slow_down(monkeypatch, bookie_id):
    send_adds = FakeChannel.send_adds

    def delayed(channel, *adds):
        channel._loop.call_later(0.4 * (channel._bookie_id == bookie_id), send_adds, channel, *adds)

    monkeypatch.setattr(FakeChannel, "send_adds", delayed)


async def add_for(seconds, cluster, client, ledger):
    """Add entries, each of which must promptly be on an ack quorum of the stored ensemble."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + seconds
    while loop.time() < end_s:
        entry_id = await asyncio.wait_for(ledger.add(b"entry"), 1)
        metadata = await read_metadata(client, ledger.ledger_id)
        holders = cluster.holders(ledger.ledger_id, entry_id) & {*metadata.segment_at(entry_id).ensemble}
        assert len(holders) >= metadata.ack_quorum_size
        await asyncio.sleep(0.01)


@pytest.mark.slow
@sweep("kind", _OUTAGES)
async def test_a_failed_bookie_is_replaced_while_adds_continue(monkeypatch, kind):
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        await ledger.add(b"first")
        outage, failed = WriteOutage(monkeypatch, kind), ledger.metadata.last_segment.ensemble[0]
        cluster.bookies[failed].down, cluster.bookies[failed].unread = True, 1 << 30
        await asyncio.wait_for(ledger.append(b"second"), 1)
        await add_for(10, cluster, client, ledger)
        assert outage.reached.is_set()
        outage.end()
        await add_for(5, cluster, client, ledger)
        await ledger.close()
        assert failed not in ledger.metadata.last_segment.ensemble
        assert await bookies_missing_entries(cluster, client, ledger.ledger_id) <= {failed}


@pytest.mark.parametrize("passing", [0, 1], ids=["announcement", "change"])
@pytest.mark.parametrize("kind", _OUTAGES)
@sweep("ensemble_size", [2, 3])
async def test_a_slow_bookie_is_replaced_while_adds_continue(monkeypatch, ensemble_size, kind, passing):
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger = await client.create_ledger(ensemble_size=ensemble_size, write_quorum_size=2)
        outage, slow = WriteOutage(monkeypatch, kind, passing), ledger.metadata.last_segment.ensemble[0]
        slow_down(monkeypatch, slow)
        await add_for(40, cluster, client, ledger)
        assert outage.reached.is_set()
        outage.end()
        while slow in ledger.metadata.last_segment.ensemble:
            await add_for(0.1, cluster, client, ledger)
        assert not ledger.metadata.custom_metadata
        await ledger.close()
        assert not await bookies_missing_entries(cluster, client, ledger.ledger_id)


@pytest.mark.parametrize("fault", ["refuse", "silent", "down"])
async def test_a_spare_that_stores_nothing_does_not_join(cluster, monkeypatch, fault):
    async with cluster.client() as client:
        ledger = await client.create_ledger(ensemble_size=2, write_quorum_size=2)
        segments = ledger.metadata.segments
        (spare,) = cluster.bookies.keys() - segments[0].ensemble
        setattr(cluster.bookies[spare], fault, WriteError("rejected"))
        slow_down(monkeypatch, segments[0].ensemble[0])
        await add_for(30, cluster, client, ledger)
        assert is_announced(ledger.metadata, spare)
        assert (ledger._adds.handover, spare in client.chooser.quarantined()) == (None, True)
        await ledger.close()
        assert (ledger.metadata.segments, ledger.metadata.custom_metadata) == (segments, {})


async def test_a_rejected_write_ends_the_writer_once_its_adds_need_the_change(monkeypatch):
    cluster = FakeCluster(5)
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        WriteOutage(monkeypatch, "denies")
        first, second, _ = ledger.metadata.last_segment.ensemble
        cluster.bookies[first].down = True
        await add_for(3, cluster, client, ledger)
        cluster.bookies[second].down = True
        with pytest.raises(MetadataAccessError):
            await ledger.add(b"entry")
