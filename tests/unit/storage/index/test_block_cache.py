"""The size of the locations index's block cache, and what it holds."""

import random
from contextlib import closing

import pytest
from rocksdict import BlockBasedOptions, Options, Rdict

from bkctl.formats.index import entry_key
from bkctl.storage.index.database import divide_index_memory, open_database
from bkctl.storage.rocksdb.engine import Engine

pytestmark = pytest.mark.slow

MIB = 1 << 20
ENTRIES = 100_000
FILTER_BITS = 100  # for each key, so that a small table has a filter of more than 1 MiB
FILTER_BYTES = ENTRIES * FILTER_BITS // 8


def cache(engine, figure):
    return engine._handle.property_int_value(f"rocksdb.block-cache-{figure}")


@pytest.fixture(scope="module")
def large_filters(tmp_path_factory):
    """An index with ledger 1 in the last level, and ledger 2 in the first."""
    path = str(tmp_path_factory.mktemp("locations"))
    table, options = BlockBasedOptions(), Options(raw_mode=True)
    table.set_bloom_filter(FILTER_BITS, False)
    options.set_block_based_table_factory(table)
    with closing(Rdict(path, options, {"default": options})) as database:
        for ledger_id in (1, 2):
            database.compact_range(None, None)
            for entry_id in range(ENTRIES):
                database[entry_key(ledger_id, entry_id)] = b"location"
            database.flush()
    return path


def test_a_large_bloom_filter_stays_cached(large_filters):
    with closing(Engine(large_filters, 64 * MIB, "read")) as engine:
        assert engine.get([entry_key(2, 7)]) == [b"location"]
        assert cache(engine, "usage") > FILTER_BYTES


def test_a_lookup_does_not_load_the_filter_of_the_last_level(large_filters):
    with closing(Engine(large_filters, 64 * MIB, "read")) as engine:
        assert engine.get([entry_key(1, 7), entry_key(1, 7) + b"x"]) == [b"location", None]
        assert 0 < cache(engine, "usage") < FILTER_BYTES


def test_the_cache_grows_with_the_tables_up_to_its_limit(tmp_path):
    rng, capacities = random.Random(1), []
    with closing(Engine(str(tmp_path), 3 * MIB, "write")) as engine:
        for entry_id in range(4):
            engine.put_packed(entry_key(1, entry_id) + rng.randbytes(4 * MIB), 16, 4 * MIB)
            engine.flush()
            capacities.append(cache(engine, "capacity") // MIB)
    assert capacities == [1, 2, 3, 3]


@pytest.mark.parametrize(("mib", "cache_mib", "memtable_mib"), [(96, 64, 8), (40, 8, 8), (8, 4, 1)])
def test_the_cache_and_the_memtables_divide_the_limit(tmp_path, mib, cache_mib, memtable_mib):
    sizes = divide_index_memory(mib * MIB)
    assert sizes.size_bytes == cache_mib * MIB
    open_database(tmp_path, sizes, "write", None).close()
    assert f" write_buffer_size={memtable_mib * MIB}\n" in max(tmp_path.glob("OPTIONS-*")).read_text()
