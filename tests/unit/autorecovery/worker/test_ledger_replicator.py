"""A ledger keeps its under-replication marker until it is known to be fully replicated."""

import pytest

from bkctl.autorecovery.worker.fragment_replicator import FragmentReplicator
from bkctl.errors import DataUnknownError, ReadError
from tests.support.writers import kill_writer
from tests.unit.autorecovery.helpers import is_marked, lose_bookie, new_ledger_replicator, read_metadata
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = pytest.mark.instant


async def test_a_ledger_whose_metadata_keeps_changing_stays_marked_for_a_later_attempt(monkeypatch):
    cluster, fill = FakeCluster(4), FragmentReplicator.fill
    ledger_id = await cluster.closed_ledger(5)
    async with cluster.client() as client:
        ledgers, before = client.metadata.ledgers, await read_metadata(client, ledger_id)
        await lose_bookie(cluster, client, before.last_segment.ensemble[0])

        async def fill_and_revert(*arguments):
            await fill(*arguments)
            await ledgers.write(ledger_id, before, (await ledgers.read(ledger_id)).version)

        replicator = new_ledger_replicator(cluster, client)
        monkeypatch.setattr(FragmentReplicator, "fill", fill_and_revert)
        with pytest.raises(ReadError, match="keeps changing; try again later"):
            await replicator.replicate(ledger_id)
        assert await is_marked(client, ledger_id)

        monkeypatch.setattr(FragmentReplicator, "fill", fill)
        assert await replicator.replicate(ledger_id) is None
        assert not await is_marked(client, ledger_id)


@pytest.mark.parametrize("closed", [True, False])
async def test_a_bookie_in_limbo_delays_an_empty_ledger_only_if_that_is_open(monkeypatch, closed):
    cluster, list_entries = FakeCluster(4), FakeChannel.list_entries
    async with cluster.client() as client:
        writer = await client.create_ledger()
        await (writer.close() if closed else kill_writer(writer))
        ledger_id, before = writer.ledger_id, await read_metadata(client, writer.ledger_id)
        in_limbo = before.last_segment.ensemble[0]

        async def list_unless_in_limbo(channel, ledger_id, _identity=None):
            if channel._bookie is cluster.bookies[in_limbo]:
                raise DataUnknownError("limbo")
            return await list_entries(channel, ledger_id)

        monkeypatch.setattr(FakeChannel, "list_entries", list_unless_in_limbo)
        await client.metadata.underreplication.add_missing(ledger_id, [in_limbo], now_ms=1)
        replicator = new_ledger_replicator(cluster, client)
        if closed:
            assert await replicator.replicate(ledger_id) is None
        else:
            with pytest.raises(DataUnknownError, match="limbo"):
                await replicator.replicate(ledger_id)
        assert await read_metadata(client, ledger_id) == before  # a writable bookie is not replaced (I18)
        assert await is_marked(client, ledger_id) is not closed
