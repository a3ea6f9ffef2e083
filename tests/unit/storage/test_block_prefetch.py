"""Repairs of neighbouring ledgers share their seeks, and lose little if they have no such neighbours."""

import random
from collections import OrderedDict
from types import SimpleNamespace

import pytest

from bkctl.formats.entry_log import HEADER_BYTES, SIZE_BYTES, unpack_location
from bkctl.storage.block_prefetch import BlockPrefetcher

MIB = SEEK_BYTES = 1 << 20
PAGE_BYTES, START = 32 << 10, HEADER_BYTES + SIZE_BYTES


class HardDisk:
    """A log behind a page cache. Its `cost_bytes` is its busy time, as the bytes that it could transfer."""

    def __init__(self, cache_mib):
        self.read_bytes = self.cost_bytes = self.queued_blocks = 0
        self._pages, self._pages_max = OrderedDict(), cache_mib * MIB // PAGE_BYTES

    def prefetch(self, location, size_bytes):
        first = (unpack_location(location)[1] - START) // PAGE_BYTES
        missing = [page for page in range(first, first + size_bytes // PAGE_BYTES) if page not in self._pages]
        self.read_bytes += len(missing) * PAGE_BYTES
        self.cost_bytes += len(missing) * PAGE_BYTES + bool(missing) * SEEK_BYTES
        self.queued_blocks += size_bytes > MIB
        assert self.queued_blocks <= 1
        self._pages.update(dict.fromkeys(missing))
        while len(self._pages) > self._pages_max:
            self._pages.popitem(last=False)

    def read_spans(self, _spans):
        self.queued_blocks = 0


def cost_per_piece(ledgers, flushes, piece_bytes, cache_mib, seek_bytes=SEEK_BYTES):
    """Read these of 192 ledgers, one after the other. Without `seek_bytes`, the device is not measured."""
    disk, model = HardDisk(cache_mib), SimpleNamespace(is_measured=bool(seek_bytes), piece_bytes=seek_bytes)
    blocks = BlockPrefetcher(disk, model, lambda: disk.read_bytes)
    for ledger in ledgers:
        for flush in range(flushes):
            blocks.prefetch(START + (192 * flush + ledger) * piece_bytes, piece_bytes)
    return disk.cost_bytes / len(ledgers) / flushes


@pytest.mark.parametrize("seed", range(6))
def test_neighbouring_ledgers_are_read_with_half_of_the_bandwidth(seed):
    chance = random.Random(seed)
    piece_bytes, seek_bytes = PAGE_BYTES * chance.choice([1, 3, 7]), SEEK_BYTES * (seed % 2)
    assert cost_per_piece(range(192), chance.randint(4, 30), piece_bytes, 256, seek_bytes) < 2 * piece_bytes


@pytest.mark.parametrize(
    ("ledgers", "cache_mib"), [([0, 64, 128], 4096), (range(4), 4)], ids=["alone", "evicted"]
)
def test_blocks_that_save_nothing_cost_little(ledgers, cache_mib):
    assert cost_per_piece(ledgers, 300, PAGE_BYTES, cache_mib) < 1.1 * (SEEK_BYTES + PAGE_BYTES)


def test_a_device_with_cheap_operations_reads_only_the_pieces():
    assert cost_per_piece([0], 10, PAGE_BYTES, 64, seek_bytes=8192) == SEEK_BYTES + PAGE_BYTES
