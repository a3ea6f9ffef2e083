"""Ledgers of every shape are read, verified and copied in batches, from any mix of bookies."""

import asyncio
import random

import pytest

from bkctl.client.read.batch_reads import BACKOFF_S, SINGLE_READS_MAX, SINGLE_READS_MIN, BatchReader
from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.errors import TooManyRequestsError
from bkctl.formats.entry import Digester
from bkctl.inspection.verify import VerificationScope, verify_ledger
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.reader import ReplicaReader
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster, payloads

pytestmark = [pytest.mark.slow, pytest.mark.instant]
every_shape = pytest.mark.parametrize(
    ("size", "write"), [(size, write) for size in range(1, 8) for write in range(1, size + 1)]
)
COUNT = 240


async def bad_replicas(client, ledger_id):
    found, turn = [], asyncio.Event()
    turn.set()
    reader, scope = ReplicaReader(client.pool.channel), VerificationScope(ledger_id)
    result = await verify_ledger(client, reader, scope, found.append, lambda _: None, turn)
    assert (result.entries, result.error) == (COUNT, None)
    return {(each.bookie_id, each.first, each.last, each.fault) for each in found}


async def assert_readable(client, ledger_id):
    """Read all entries as an iteration does, and as a re-replication of each ensemble position does."""
    reader = await client.open_ledger(ledger_id)
    assert [entry.payload async for entry in reader.entries()] == payloads(COUNT)
    metadata, copier = reader.metadata, EntryCopier(client.pool, client.chooser, client.settings)
    digester, schedule, segment = (
        Digester.of(metadata),
        RoundRobinSchedule.of(metadata),
        metadata.last_segment,
    )
    sources = dict(enumerate(segment.ensemble))
    for index in sources:
        wanted = [*schedule.stored_on(index, segment.first_entry_id, COUNT)]
        while wanted:
            found = await copier.read(ledger_id, digester, schedule, sources, wanted, set())
            assert wanted[0] in found
            assert digester.payloads([*found.values()]) == [payloads(1, n)[0] for n in found]
            wanted = [n for n in wanted if n not in found]


@every_shape
async def test_an_intact_ledger_needs_no_single_reads(monkeypatch, size, write):
    cluster = FakeCluster(size)
    ledger_id = await cluster.closed_ledger(
        COUNT, ensemble_size=size, write_quorum_size=write, ack_quorum_size=1
    )
    monkeypatch.delattr(FakeChannel, "read_entries")
    async with cluster.client() as client:
        await assert_readable(client, ledger_id)
        assert not await bad_replicas(client, ledger_id)


@every_shape
async def test_faulty_replicas_are_skipped_and_reported_on_any_mix_of_bookies(size, write):
    cluster, chance = FakeCluster(size + 1), random.Random(f"{size} {write}")
    for bookie in cluster.bookies.values():
        bookie.before_4_17, bookie.supports_patterns = chance.random() < 0.2, chance.random() < 0.6
    async with cluster.client() as client:
        shape = {"ensemble_size": size, "write_quorum_size": write, "ack_quorum_size": write}
        async with await client.create_ledger(**shape) as ledger:
            await ledger.append_many(payloads(101))
            replaced = cluster.bookies[chance.choice(ledger.metadata.last_segment.ensemble)]
            replaced.down = True
            await ledger.append_many(payloads(COUNT - 101, 101))
        replaced.down = False
    ledger_id, metadata, expected = ledger.ledger_id, ledger.metadata, set()
    assert len(metadata.segments) == 2
    for entry_id in chance.sample(range(0, COUNT, 11), 12):
        for index in chance.sample(RoundRobinSchedule.of(metadata).write_set(entry_id), write - 1):
            bookie_id, fault = (
                metadata.segment_at(entry_id).ensemble[index],
                chance.choice(["missing", "digest"]),
            )
            stored = cluster.bookies[bookie_id].ledgers[ledger_id]
            stored[entry_id] += b"!"
            if fault == "missing":
                del stored[entry_id]
            expected.add((bookie_id, entry_id, entry_id, fault))
    async with cluster.client(read_batch_entries=50) as client:
        await assert_readable(client, ledger_id)
        assert await bad_replicas(client, ledger_id) == expected
        reader = await client.open_ledger(ledger_id)
        concurrent = await asyncio.gather(*(reader.read(n, n) for n in range(COUNT)))
        assert [entry.payload for (entry,) in concurrent] == payloads(COUNT)


class OldBookie:
    """A channel without batch reads, whose bookie has a limited queue."""

    supports_batch_reads = False
    round_trip_s = 0.0

    def __init__(self, read_s, queue_max=1 << 20):
        self.read_s, self.queue_max = read_s, queue_max
        self.queued = self.peak = 0

    async def read_entries(self, _ledger_id, entry_ids):
        accepted = entry_ids[: self.queue_max - self.queued]
        self.queued += len(accepted)
        self.peak = max(self.peak, self.queued)
        await asyncio.sleep(self.queued * self.read_s)
        self.queued -= len(accepted)
        return [b"%d" % n if n in accepted else TooManyRequestsError("full") for n in entry_ids]


@pytest.mark.parametrize("callers", [1, 4])
@pytest.mark.parametrize(("read_s", "peak"), [(1e-5, SINGLE_READS_MAX), (1e-2, SINGLE_READS_MIN)])
async def test_only_a_fast_bookie_gets_many_single_reads_at_once(callers, read_s, peak):
    bookie, reader = OldBookie(read_s), BatchReader()
    results = await asyncio.gather(*(reader.read(bookie, 1, range(5000), 0) for _ in range(callers)))
    assert results == [([b"%d" % n for n in range(5000)], None)] * callers
    assert peak <= bookie.peak <= peak + (callers - 1) * SINGLE_READS_MIN


async def test_reads_that_overflow_a_short_queue_are_repeated():
    bookie, reader = OldBookie(1e-5, queue_max=4 * SINGLE_READS_MIN), BatchReader()
    results = await asyncio.gather(*(reader.read(bookie, 1, range(2000), 0) for _ in range(4)))
    assert results == [([b"%d" % n for n in range(2000)], None)] * 4
    bookie.queue_max = 0
    responses, _ = await reader.read(bookie, 1, range(100), 0)
    assert [*map(type, responses)] == [TooManyRequestsError] * 100


async def test_a_rejection_limits_the_reads_only_until_the_backoff_ends():
    reader = BatchReader()
    await reader.read(OldBookie(1e-5, queue_max=SINGLE_READS_MIN), 1, range(500), 0)
    for peak in (SINGLE_READS_MIN, SINGLE_READS_MAX):
        bookie = OldBookie(1e-5)
        await reader.read(bookie, 1, range(5000), 0)
        assert bookie.peak == peak
        await asyncio.sleep(BACKOFF_S)
