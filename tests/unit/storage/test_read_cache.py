"""The read cache never returns a stale entry or location, and stays within its limits."""

import random

import numpy as np
import pytest

from bkctl.formats.index import entry_key
from bkctl.storage import read_cache  # noqa: F401  # registers the Python implementation


def test_the_oldest_entries_are_evicted_first(loops):
    cache, keys = loops.ReadCache(4000), [entry_key(1, entry_id) for entry_id in range(100)]
    for key in keys:
        cache.add([key + bytes(84)], cache.epoch)
    kept = [key for key in keys if cache.get(key)]
    assert kept == keys[-len(kept) :]
    assert 20 <= len(kept) == cache.hits <= 40
    assert 2000 <= cache.used_bytes <= cache.capacity_bytes == 4000
    cache.add([entry_key(2, 0) + bytes(2000)], cache.epoch)
    assert cache.get(entry_key(2, 0)) is None


def test_a_cached_entry_is_replaced_only_by_other_bytes(loops):
    cache, key = loops.ReadCache(4000), entry_key(1, 0)
    cache.add([key + b"corrupt"], cache.epoch)
    used_bytes = cache.used_bytes
    cache.add([key + b"corrupt"], cache.epoch)
    assert cache.used_bytes == used_bytes
    for entry in key + b"correct", key + b"cor":
        cache.add([entry], cache.epoch)
        assert cache.get(key) == entry


def test_each_mib_holds_at_most_2048_entries(loops):
    cache, keys = loops.ReadCache(4 << 20), [entry_key(1, entry_id) for entry_id in range(20_000)]
    for key in keys:
        cache.add([key + bytes(16)], cache.epoch)
    assert 4096 < sum(cache.get(key) is not None for key in keys) <= 8192
    assert all(map(cache.get, keys[-1000:]))


@pytest.mark.slow
@pytest.mark.parametrize("size_bytes", [0, 50, 3000, 40_000])
def test_random_operations_leave_nothing_stale(loops, size_bytes):
    chance, cache = random.Random(size_bytes), loops.ReadCache(size_bytes)
    entries, locations = {}, {}
    for _ in range(5000):
        ids = chance.randrange(4), chance.randrange(100)
        key, epoch = entry_key(*ids), cache.epoch
        assert cache.get(key) in (None, entries.get(ids))
        for entry_id, location in enumerate(cache.consecutive_locations(*ids, 5), ids[1]):
            assert location == locations[ids[0], entry_id]
        if chance.random() < 0.01:
            cache.discard(b"", [ids[0]])
            entries = {each: entry for each, entry in entries.items() if each[0] != ids[0]}
            locations = {each: locations[each] for each in entries}
        else:
            cache.discard(key, ())
            entries[ids] = key + chance.randbytes(chance.choice([0, 5, 300]))
            locations[ids] = (chance.random() < 0.1) << 32 | chance.randrange(1, 1 << 31)
            if chance.random() < 0.7:
                cache.add([entries[ids]], cache.epoch)
                cache.add_locations(key, np.array([locations[ids]], np.int64))
        cache.add([key + b"stale"], epoch)
    assert bool(cache.hits) == bool(size_bytes)
