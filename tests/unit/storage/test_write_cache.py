"""Both implementations of the write cache's index behave like a dict, and an idle cache frees its memory."""

import random
from typing import Any

import numpy as np
import pytest

from bkctl.formats.index import entry_key
from bkctl.storage.flushed_ledgers import split_between_ledgers
from bkctl.storage.index.keys import pack_keys
from bkctl.storage.write_cache import WriteCache

LEDGER_IDS = (0, 1, 255, 256, 1 << 32, 2**63 - 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_the_index_agrees_with_a_dict_through_growth_replacements_and_deletions(
    loops: Any, seed: int
) -> None:
    draw, index, model = random.Random(seed), loops.RecordIndex(), dict[tuple[int, int], int]()
    index.discard_ledger(0)
    for position in range(6000):
        ids = draw.choice(LEDGER_IDS), draw.randrange(600) << draw.choice((0, 53))
        key = entry_key(*ids)
        assert (index.get(key), key in index, len(index)) == (model.get(ids), ids in model, len(model))
        index[key] = model[ids] = position
        if position % 997 == 996:
            assert sorted(index.entry_ids(ids[0])) == sorted(each[1] for each in model if each[0] == ids[0])
            index.discard_ledger(ids[0])
            model = {each: at for each, at in model.items() if each[0] != ids[0]}
    packed, positions, _sizes = index.sorted_records(memoryview(bytes(6003)))
    keys = [entry_key(*ids) for ids in sorted(model)]
    assert packed == b"".join(keys)
    expected = [model[ids] for ids in sorted(model)]
    assert np.frombuffer(positions, np.int64).tolist() == [*map(index.get, keys)] == expected
    assert index.get(b"short") is None


@pytest.mark.parametrize("position", [17, 2**70, None])
def test_an_invalid_position_is_an_error(loops: Any, position: Any) -> None:
    index, arena = loops.RecordIndex(), memoryview(bytes(20))
    assert [list(column) for column in index.sorted_records(arena)] == [[], [], []]
    with pytest.raises((ValueError, IndexError, OverflowError, TypeError)):  # noqa: PT012
        index[entry_key(1, 2)] = position
        index.sorted_records(arena)


@pytest.mark.parametrize("repeated", [0, 1999])
def test_ascending_keys_are_found_and_replaced(loops: Any, repeated: int) -> None:
    index, keys = loops.RecordIndex(), [entry_key(0, entry_id) for entry_id in range(2000)]
    for position, key in enumerate(keys):
        index[key] = position
        if position % 700 == 0:
            assert index.get(key) == position
    index[keys[repeated]] = 5000
    assert len(index) == 2000
    assert [*map(index.get, keys)] == [5000 if at == repeated else at for at in range(2000)]


@pytest.mark.parametrize(("used_mib", "kept_mib"), [(0, 0), (1, 2), (5, 6), (7, 12), (70, 4)])
def test_only_a_busy_cache_of_the_normal_size_keeps_its_memory(used_mib: int, kept_mib: int) -> None:
    cache = WriteCache(12 << 20, 80 << 20)
    for mib in (12, used_mib):
        cache.resize(mib << 20)
        cache.view[:: 1 << 20] = b"x" * mib
        cache.used = mib << 20
        cache.clear()
    while cache.trim():
        pass
    assert cache.capacity == 12 << 20
    cache.resize(80 << 20)
    assert bytes(cache.view[:: 1 << 20]).count(b"x") == kept_mib  # Linux replaces freed pages with zeros
    entry = entry_key(1, 0) + b"payload"
    assert cache.put(1, 0, entry)
    assert cache.entry_at(0) == entry


def test_a_grown_cache_keeps_pages_for_reuse_only_while_it_is_filled() -> None:
    cache = WriteCache(4 << 20, 16 << 20)
    for used_mib, kept_mib in ((16, 10), (6, 6), (0, 0)):
        cache.resize(used_mib << 20)
        cache.view[:: 1 << 20] = b"x" * used_mib
        cache.used = used_mib << 20
        cache.clear(reused_bytes=10 << 20)
        cache.resize(16 << 20)
        assert bytes(cache.view[:: 1 << 20]).count(b"x") == kept_mib


def test_an_index_of_several_segments_replaces_and_discards_across_them(loops: Any) -> None:
    numbers, index = np.arange(70_000), loops.RecordIndex()
    keys = pack_keys(numbers % 2, numbers).tolist()
    for position, key in enumerate(keys):
        index[key] = position
    index.discard_ledger(1)
    index[keys[0]], index[keys[1]], index[keys[-1]] = 7, 8, 9
    assert [*map(index.get, (*keys[:4], *keys[-3:]))] == [7, 8, 2, None, None, 69_998, 9]
    assert (len(index), index.entry_ids(1)) == (35_002, [1, 69_999])
    assert index.sorted_records(memoryview(bytes(70_004)))[0] == b"".join([*keys[::2], keys[1], keys[-1]])


def test_the_keys_of_a_flush_are_split_only_between_ledgers() -> None:
    keys = pack_keys(np.array([1, 1, 1, 2, 3, 4, 256, 256, 257]), np.arange(9))
    assert [*map(len, split_between_ledgers(keys, 2))] == [3, 2, 3, 1]
