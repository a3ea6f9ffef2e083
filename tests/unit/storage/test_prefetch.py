"""A sequential reader costs one disk request for each piece of its ledger."""

import random
from types import SimpleNamespace

import numpy as np
import pytest

from bkctl.formats.index import entry_key
from bkctl.storage.device.model import DeviceModel
from bkctl.storage.index.keys import RECORD
from bkctl.storage.prefetch import Prefetcher

MIB = 1 << 20


def layout(record_bytes, counts, stride=1, ahead_count=100, is_fast=False, note_scan=lambda _: None):
    """Return a prefetcher for a ledger with pieces of these counts, the pieces, and the disk's requests."""
    pieces = [((number + 1) * 64 * MIB, count * record_bytes) for number, count in enumerate(counts)]
    locations = [at for start, size in pieces for at in range(start, start + size, record_bytes)]
    rows, requests = [(7, number * stride, at) for number, at in enumerate(locations)], []

    def scan(first, end, count_max):
        note_scan(count_max)
        return np.array(
            [row for row in rows if first <= entry_key(*row[:2]) < end][:count_max], RECORD
        ).tobytes()

    reader = SimpleNamespace(
        prefetch=lambda *span: requests.append(span), record_bytes=lambda *_: record_bytes
    )
    model = DeviceModel()
    model.is_fast = is_fast
    return Prefetcher(SimpleNamespace(packed_records=scan), reader, ahead_count, model), pieces, requests


@pytest.mark.parametrize("seed", range(20))
def test_each_piece_is_requested_once_however_the_reads_arrive(seed):
    chance = random.Random(seed)
    record_bytes, stride = chance.choice([100, 4200, 70_000]), chance.choice([1, 3])
    count_max = min(100, MIB // record_bytes)
    counts = [chance.randint(2, count_max) for _ in range(10)]
    prefetcher, pieces, requests = layout(record_bytes, counts, stride, is_fast=seed % 2 == 0)
    done, count = 0, 2
    while done < sum(counts):
        prefetcher.prefetch(7, done * stride, count, MIB, MIB)
        done, count = done + count, chance.choice([1, 1, 5, count_max])
    assert requests == pieces


def test_a_long_piece_is_loaded_in_steps_ahead_of_its_reader():
    prefetcher, ((start, size),), requests = layout(8192, [1000])
    for entry_id in range(0, 1000, 4):
        prefetcher.prefetch(7, entry_id, 4, MIB, MIB // 4)
        ahead_bytes = sum(requests[-1]) - (start + entry_id * 8192)
        assert MIB // 8 < ahead_bytes < MIB // 2 or sum(requests[-1]) == start + size
    assert sum(size for _, size in requests) == size
    assert len(requests) <= size // (MIB // 4) + 1


@pytest.mark.parametrize(("record_bytes", "scans"), [(240, 2), (4096, 5)])
def test_small_entries_do_not_multiply_the_scans_of_the_index(record_bytes, scans):
    found = []
    prefetcher, ((_, size),), requests = layout(record_bytes, [4500], note_scan=found.append)
    for entry_id in range(0, 4500, 100):
        prefetcher.prefetch(7, entry_id, 100, MIB, MIB)
    assert len(found) == scans
    assert sum(size for _, size in requests) >= size


def test_a_random_reader_loads_nothing_beyond_its_entries():
    prefetcher, ((start, _),), requests = layout(1000, [1000])
    for entry_id, count in (0, 1), (900, 1), (500, 10), (5000, 10):
        prefetcher.prefetch(7, entry_id, count, MIB, MIB)
    assert requests == [(start + 500_000, 10_000)]


def test_a_fast_device_prefetches_only_once_the_batches_are_consecutive():
    prefetcher, ((start, _),), requests = layout(1000, [2000], is_fast=True)
    for entry_id in 200, 800, 1400:  # the other batches go to the other two replicas
        prefetcher.prefetch(7, entry_id, 200, MIB, MIB)
    assert requests == []
    prefetcher.prefetch(7, 1600, 200, MIB, MIB)
    assert requests == [(start + 1_600_000, 400_000)]


def test_nothing_is_prefetched_if_read_ahead_is_disabled():
    prefetcher, _, requests = layout(1000, [100], ahead_count=0)
    prefetcher.prefetch(7, 0, 10, MIB, MIB)
    assert requests == []
