"""The read-ahead holds a limited number of bytes, whatever the sizes of the entries."""

import asyncio
import random
from itertools import accumulate

import pytest

from bkctl.client.read.read_ahead import ReadAhead
from bkctl.quorum.spans import Extent, ReadLimits
from bkctl.types import BookieId, EntryId, LedgerMetadata, Segment

pytestmark = [pytest.mark.slow, pytest.mark.instant, pytest.mark.fault("F75")]

LARGE = 4_000_000
LIMITS = ReadLimits(batch_entries=500, batch_bytes=1 << 20, batches=4)
BOUND = 5 * LIMITS.batches * LIMITS.batch_bytes + (LIMITS.batches + 2) * LARGE  # as the settings document it
OPEN = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BookieId("b"),)),))

_random = random.Random(1)
SIZES = {
    "small": [100] * 100_000,
    "empty": [0] * 10_000,
    "large": [LARGE] * 300,
    "medium": [100_000] * 3_000,
    "small, then large": [10] * 5_000 + [LARGE] * 300,
    "large, then small": [LARGE] * 300 + [10] * 50_000,
    "alternating": [10, LARGE] * 300,
    "bursts": ([10] * 3_000 + [LARGE] * 50) * 10,
    "random": [int(LARGE ** (_random.random() ** 8)) for _ in range(20_000)],
}


class Ledger:
    """Serves entries of the given sizes, and counts the requests and the bytes that are not consumed."""

    def __init__(self, sizes, lengths=None, unreadable=()):
        self.sizes, self.lengths, self.unreadable = sizes, lengths or [*accumulate(sizes)], unreadable
        self.requests = self.read_bytes = self.held_bytes = self.peak_bytes = 0

    async def fetch(self, entry_ids):
        size_bytes = sum(self.sizes[entry_id] for entry_id in entry_ids)
        self.requests, self.read_bytes = self.requests + 1, self.read_bytes + size_bytes
        batch = Batch(self, entry_ids, size_bytes)
        await asyncio.sleep(0.001)
        return batch

    def measure(self, batch):
        last = batch.entry_ids[-1]
        if last in self.unreadable:
            return None
        return Extent(last, self.lengths[last], len(batch.entry_ids), batch.size_bytes)

    async def read(self, entry_ids, metadata=OPEN):
        ahead = ReadAhead(metadata, LIMITS, self.fetch, self.measure)
        return [entry_id async for batch in ahead.batches(entry_ids) for entry_id in batch.entry_ids]


class Batch:
    def __init__(self, ledger, entry_ids, size_bytes):
        self.ledger, self.entry_ids, self.size_bytes = ledger, entry_ids, size_bytes
        ledger.held_bytes += size_bytes
        ledger.peak_bytes = max(ledger.peak_bytes, ledger.held_bytes)

    def __del__(self):
        self.ledger.held_bytes -= self.size_bytes


@pytest.mark.parametrize("closed", [False, True])
@pytest.mark.parametrize("first", [0, 123])
@pytest.mark.parametrize("pattern", SIZES)
async def test_all_entries_arrive_in_order_within_the_bound(pattern, first, closed):
    sizes = SIZES[pattern]
    ledger, wanted = Ledger(sizes), range(first, len(sizes))
    metadata = OPEN.with_closed(EntryId(len(sizes) - 1), sum(sizes)) if closed else OPEN
    assert await ledger.read(wanted, metadata) == list(wanted)
    assert ledger.peak_bytes <= BOUND
    assert ledger.read_bytes <= 1.25 * sum(sizes)


@pytest.mark.parametrize("pattern", ["small", "empty", "large, then small"])
async def test_small_entries_are_read_in_full_batches(pattern):
    sizes = SIZES[pattern]
    ledger = Ledger(sizes)
    await ledger.read(range(len(sizes)))
    assert ledger.requests <= sizes.count(LARGE) + len(sizes) / LIMITS.batch_entries + 30


async def test_a_sample_is_read_within_the_bound():
    ledger = Ledger(SIZES["bursts"])
    wanted = range(0, len(ledger.sizes), 3)
    assert await ledger.read(iter(wanted)) == list(wanted)
    assert ledger.peak_bytes <= BOUND


async def test_unreadable_entries_cause_few_probes():
    ledger = Ledger(SIZES["small, then large"], unreadable=range(4_000, 5_300))
    assert await ledger.read(range(5_300)) == list(range(5_300))
    assert ledger.peak_bytes <= BOUND
    assert ledger.requests <= 1.1 * 5_300


async def test_entries_that_were_added_in_reverse_order_are_read_within_the_bound():
    sizes = SIZES["small, then large"]
    ledger = Ledger(sizes, lengths=[*accumulate(reversed(sizes))][::-1])
    assert await ledger.read(range(len(sizes))) == list(range(len(sizes)))
    assert ledger.peak_bytes <= BOUND


async def test_entries_are_read_singly_once_their_lengths_have_proved_wrong():
    sizes = [10] * 100 + [100_000] * 20_000
    ledger = Ledger(sizes, lengths=list(range(len(sizes))))
    await ledger.read(range(len(sizes)))
    assert ledger.requests > 15_000
