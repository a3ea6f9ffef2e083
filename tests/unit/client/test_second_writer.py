"""A recovery keeps the acknowledged entries beside a second writer's, even if no bookie compares them."""

import pytest

from bkctl.errors import LedgerRecoveryError
from bkctl.formats.entry import Digester
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieIndex
from bkctl.wire.events import Contents
from tests.support.packing import pack_entries
from tests.unit.client.fake_cluster import FakeCluster, payloads

pytestmark = [pytest.mark.instant, pytest.mark.fault("F86"), pytest.mark.slow]


def _replace_replica(cluster: FakeCluster, ledger, index: int, count: int) -> None:
    """Leave a bookie with only its share of the first `count` entries of another writer."""
    bodies, _ = pack_entries(Digester.of(ledger.metadata), ledger.ledger_id, 0, -1, 0, [b"second"] * count)
    entry_ids = RoundRobinSchedule.of(ledger.metadata).stored_on(BookieIndex(index), 0, count)
    bookie = cluster.bookies[ledger.metadata.last_segment.ensemble[index]]
    bookie.ledgers[ledger.ledger_id] = {entry_id: bodies[entry_id] for entry_id in entry_ids}


@pytest.mark.parametrize(("ensemble_size", "index"), [(3, 0), (3, 1), (3, 2), *((5, n) for n in range(5))])
@pytest.mark.parametrize("count", [10, 30, 60], ids=["shorter", "as long", "longer"])
@pytest.mark.parametrize("batches", [1, 6])
async def test_every_replica_has_the_acknowledged_entries_afterwards(
    ensemble_size: int, index: int, count: int, batches: int
) -> None:
    cluster, written = FakeCluster(ensemble_size), payloads(30 // batches) * batches
    async with cluster.client() as client, cluster.client() as rival:
        ledger = await client.create_ledger(
            ensemble_size=ensemble_size, write_quorum_size=3, ack_quorum_size=2
        )
        for _ in range(batches):
            await ledger.append_many(payloads(30 // batches))
        _replace_replica(cluster, ledger, index, count)
        metadata = (await rival.recover_ledger(ledger.ledger_id)).metadata.value
        assert (metadata.last_entry_id, metadata.length) == (29, sum(map(len, written)))
        for entry_id, payload in enumerate(written):
            for position in RoundRobinSchedule.of(metadata).write_set(entry_id):
                bookie = cluster.bookies[metadata.segment_at(entry_id).ensemble[position]]
                body = bookie.read(ledger.ledger_id, entry_id)
                assert Digester.of(metadata).open_entry(body, ledger.ledger_id, entry_id) == payload


@pytest.mark.parametrize("contents", [Contents.UNKNOWN, Contents.OWN], ids=["Apache", "bkctl"])
async def test_a_tie_ends_the_ledger_only_if_no_bookie_can_have_lost_its_entry(contents: Contents) -> None:
    cluster = FakeCluster(3)
    async with cluster.client() as client, cluster.client() as rival:
        ledger = await client.create_ledger()
        await ledger.append_many(payloads(3))
        _replace_replica(cluster, ledger, 0, 3)
        _replace_replica(cluster, ledger, 2, 0)
        for bookie in cluster.bookies.values():
            bookie.contents = contents
        before = [dict(bookie.ledgers[ledger.ledger_id]) for bookie in cluster.bookies.values()]
        if contents is Contents.OWN:
            assert (await rival.recover_ledger(ledger.ledger_id)).last_entry_id == -1
        else:
            with pytest.raises(LedgerRecoveryError, match="the replicas of entry 0 differ"):
                await rival.recover_ledger(ledger.ledger_id)
        assert [bookie.ledgers[ledger.ledger_id] for bookie in cluster.bookies.values()] == before
