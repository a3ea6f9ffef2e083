"""What sampling of replicas finds, and how much it reads."""

import random

import pytest

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.auditor.ledger_check import AllLedgersCheck
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.quorum.gaps import Stripe
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas import sampling
from bkctl.replicas.checker import LedgerChecker
from bkctl.replicas.sampling import _sample
from bkctl.types import BookieId, BookieIndex
from tests.unit.autorecovery.helpers import marked_ledgers, new_fragment_replicator
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant

B2 = BookieId("b2")


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["gone", "damaged"])
async def test_one_bad_entry_is_found_where_no_entries_are_listed_and_only_it_is_copied(damage: str) -> None:
    cluster = FakeCluster(3)
    for bookie in cluster.bookies.values():
        bookie.lists = False
    ledger_id = await cluster.closed_ledger(3000)
    held = cluster.bookies[B2].ledgers[ledger_id]
    good = held[1234]
    if damage == "gone":
        del held[1234]
    else:
        held[1234] = good[:-1] + b"?"
    async with cluster.client(read_timeout_ms=20) as client:
        look = LedgerChecker(client, client.pool)
        audit = BookieCheck(client, look)
        assert await AllLedgersCheck(client, audit, look).run(None)
        assert await marked_ledgers(client) == {ledger_id: ("b2",)}
        cluster.bookies[B2].blocks.clear()
        assert (
            await LedgerReplicator(
                client, audit, new_fragment_replicator(cluster, client), grace_s=0
            ).replicate(ledger_id)
            is None
        )
        assert await marked_ledgers(client) == {}
        assert held[1234] == good
        assert cluster.bookies[B2].blocks == [[1234]]


async def test_corrupt_entries_of_listed_replicas_are_found_if_a_share_is_read() -> None:
    cluster = FakeCluster(3)
    ledger_id = await cluster.closed_ledger(100)
    cluster.bookies[B2].ledgers[ledger_id][50] += b"?"
    async with cluster.client() as client:
        for share, expected in ((0, {}), (1, {ledger_id: ("b2",)})):
            look = LedgerChecker(client, client.pool, share)
            assert await AllLedgersCheck(client, BookieCheck(client, look), look).run(None)
            assert await marked_ledgers(client) == expected


def test_a_sample_has_the_ends_and_others_each_time() -> None:
    stripe = Stripe(RoundRobinSchedule(5, 2, 2), BookieIndex(1), 7, 100_006)
    every = set(stripe.entry_ids())
    first, again, other = ([*_sample(stripe, 100, random.Random(seed))] for seed in (1, 1, 2))
    assert first == again != other
    for sample in (first, other):
        assert sample == sorted(set(sample))
        assert set(sample) <= every
        assert {min(every), max(every)} <= set(sample)
        assert 95 <= len(sample) <= 102
    assert [*_sample(stripe, len(every), random.Random(1))] == sorted(every)
    assert [*_sample(Stripe(stripe.schedule, BookieIndex(1), 7, 6), 1, random.Random(1))] == []


async def test_a_worker_finds_the_fragment_that_a_sample_has_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another sample would miss it, and its mark would be dropped."""
    monkeypatch.setattr(sampling, "_SMALL_BYTES", 1)
    cluster = FakeCluster(3)
    for bookie in cluster.bookies.values():
        bookie.lists = False
    ledger_id = await cluster.closed_ledger(3000)
    async with cluster.client(read_timeout_ms=20) as client:
        look = LedgerChecker(client, client.pool)
        audit, marks = BookieCheck(client, look), client.metadata.underreplication
        metadata = (await client.metadata.ledgers.read(ledger_id)).value
        del cluster.bookies[B2].ledgers[ledger_id][1234]
        for seed in range(1, 500):
            if (await look.check(ledger_id, metadata, cluster.bookies, seed=seed)).fragments:
                break
        assert 1 < seed < 499
        await audit.mark_underreplicated([(ledger_id, [B2])], seed - 1)
        assert await audit.settle(ledger_id) is None, "a sample that misses it"
        await audit.mark_underreplicated([(ledger_id, [B2])], seed)
        assert await marks.read_marker(ledger_id) is not None
        found = await audit.settle(ledger_id)
        assert found is not None
        assert [gap.first for hole in found.fragments for gap in hole.gaps] == [1234]
