"""The RocksDB indexes: what upstream finds in them, and what they find in upstream's."""

import errno
import os
import random
import time
import tracemalloc
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from rocksdict import Options, Rdict

from bkctl.errors import BookieStartError, CorruptDataError
from bkctl.formats import index as fmt
from bkctl.formats.entry_log_metadata import EntryLogMetadata, encode, pack_key
from bkctl.storage.fs import is_disk_full
from bkctl.storage.index import (
    EntryLogMetadataIndex,
    LedgersIndex,
    LocationsIndex,
    database,
    open_ledgers_offline,
    open_locations_offline,
)
from bkctl.storage.index.database import new_block_cache
from bkctl.storage.index.keys import NOT_INDEXED
from bkctl.storage.read_ahead import consecutive_locations
from bkctl.storage.rocksdb.engine import Engine
from tests.support.golden_data import fixture_path
from tests.support.polling import eventually

KEY = b"k" * 20


def open_locations(path: Path) -> LocationsIndex:
    return LocationsIndex.open(path / "locations", new_block_cache(8 << 20))


def raw(path: Path) -> Rdict:
    options = Options(raw_mode=True)
    return Rdict(str(path), options, {"default": options})


def options_of(directory: Path) -> dict[str, str]:
    newest = max(directory.glob("OPTIONS-*"))
    lines = (line.strip().partition("=") for line in newest.read_text().splitlines())
    return {name: value for name, separator, value in lines if separator}


def test_locations_are_found_counted_and_deleted_by_ledger(tmp_path: Path) -> None:
    locations = open_locations(tmp_path)
    keys = [fmt.entry_key(ledger_id, e) for ledger_id in (1, 2, 3) for e in range(0, 10_000, 2)]
    locations.put(keys, range(len(keys)))
    locations.sync()
    assert locations.get([keys[7], fmt.entry_key(1, 1), keys[-1]]) == [7, None, len(keys) - 1]
    assert [locations.last_entry_id(i) for i in (0, 1, 2, 3, 4)] == [-1, 9998, 9998, 9998, -1]
    assert list(locations.entry_ids(2)) == list(range(0, 10_000, 2))
    assert locations.following(2, 5, 3) == [(6, 5003), (8, 5004), (10, 5005)]
    assert locations.following(2, 9996, 3) == [(9998, 9999)]
    locations.delete_ledgers([2, 77])
    assert [len(locations.entry_ids(i)) for i in (1, 2, 3)] == [5000, 0, 5000]
    assert [locations.last_entry_id(i) for i in (1, 2, 3)] == [9998, -1, 9998]
    locations.close()
    locations = open_locations(tmp_path)
    assert [len(locations.entry_ids(i)) for i in (1, 2, 3)] == [5000, 0, 5000]
    locations.close()


def test_a_buffer_with_many_deletions_is_written_early(tmp_path: Path) -> None:
    locations = open_locations(tmp_path)

    def buffered() -> int | None:
        return locations._database._handle.property_int_value("rocksdb.num-entries-active-mem-table")

    locations.put([fmt.entry_key(10_000, 1)], [7])
    locations.delete_ledgers(range(4900))
    assert buffered()
    locations.delete_ledgers(range(4900, 5000))
    assert buffered() == 0
    assert locations.get([fmt.entry_key(10_000, 1)]) == [7]
    locations.close()


def test_the_range_deletions_of_short_lived_ledgers_are_dropped(tmp_path: Path) -> None:
    locations = open_locations(tmp_path)
    for first in range(0, 800, 100):  # eight files with disjoint ledgers, which trigger a compaction
        ledger_ids = range(first, first + 100)
        locations.put([fmt.entry_key(ledger_id, 0) for ledger_id in ledger_ids], ledger_ids)
        locations.delete_ledgers(ledger_ids)
        locations._database.flush(True)
    eventually(
        lambda: all(file["level"] for file in locations._database._handle.live_files()), "the compaction"
    )
    assert locations._database._handle.live_files() == []
    locations.close()


@pytest.mark.slow
def test_a_list_of_entries_takes_a_few_bytes_for_each(tmp_path: Path) -> None:
    """Whoever asks for that of a ledger of millions must not take the bookie's memory."""
    locations = open_locations(tmp_path)
    locations.put([fmt.entry_key(1, i) for i in range(50_000)], range(50_000))
    tracemalloc.start()
    try:
        assert len(locations.entry_ids(1)) == 50_000
        assert tracemalloc.get_traced_memory()[1] < 50_000 * 30
    finally:
        tracemalloc.stop()
    locations.close()


def test_ledgers_come_back_as_they_were_written(tmp_path: Path) -> None:
    changed = {
        0: fmt.LedgerData(False, KEY),
        7: fmt.LedgerData(True, b"", explicit_lac=b"packet", limbo=True),
        2**63 - 1: fmt.LedgerData(True, KEY, limbo=False),
    }
    ledgers = LedgersIndex.open(tmp_path / "ledgers")
    ledgers.write(changed, [])
    ledgers.write({}, [0])
    ledgers.sync()
    ledgers.close()
    ledgers = LedgersIndex.open(tmp_path / "ledgers")
    assert ledgers.load() == {i: data for i, data in changed.items() if i}
    ledgers.close()


class CountedWrites:
    """A database that notes how many operations each write has."""

    def __init__(self, database: Engine) -> None:
        self._database = database
        self.sizes: list[int] = []

    def write(self, batch: list) -> None:
        self.sizes.append(len(batch))
        self._database.write(batch)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._database, name)


def test_ledgers_that_are_deleted_at_once_do_not_delay_lookups(tmp_path: Path) -> None:
    """A write holds the interpreter's lock: 100,000 ledgers in one took 0.7 s."""
    count = 3000
    database = CountedWrites(Engine(str(tmp_path / "locations"), None, "write"))
    locations = LocationsIndex(tmp_path / "locations", database)  # type: ignore[arg-type]
    locations.put([fmt.entry_key(i, 0) for i in range(count + 1)], range(count + 1))
    database.sizes.clear()
    locations.delete_ledgers(set(range(count)))
    assert locations.get([fmt.entry_key(i, 0) for i in (0, count - 1, count)]) == [None, None, count]
    assert max(database.sizes) < 1000
    locations.close()

    database = CountedWrites(Engine(str(tmp_path / "ledgers"), None, "write"))
    ledgers = LedgersIndex(tmp_path / "ledgers", database)  # type: ignore[arg-type]
    ledgers.write(dict.fromkeys(range(count + 1), fmt.LedgerData(True, KEY)), [])
    anew = {5: fmt.LedgerData(False, KEY)}
    ledgers.write(anew, set(range(count)), set(range(count)), [7])
    assert ledgers.load() == anew | {count: fmt.LedgerData(True, KEY)}
    assert ledgers.tombstones() == [i for i in range(count) if i != 7]
    assert max(database.sizes) < 1000
    ledgers.close()


def test_t2_the_16_byte_key_of_a_rebuilt_index_has_precedence_until_the_ledger_changes(
    tmp_path: Path,
) -> None:
    database = raw(tmp_path / "ledgers")
    for ledger_id in (5, 6, 7):
        database.put(fmt.ledger_key(ledger_id), fmt.pack_ledger_data(fmt.LedgerData(False, KEY)))
        rebuilt = fmt.pack_ledger_data(fmt.LedgerData(True, b""))
        database.put(fmt.ledger_key(ledger_id) + bytes(8), rebuilt)
    database.close()

    ledgers = LedgersIndex.open(tmp_path / "ledgers")
    assert ledgers.load() == dict.fromkeys((5, 6, 7), fmt.LedgerData(True, b""))
    ledgers.write({5: fmt.LedgerData(True, KEY)}, [6])
    ledgers.close()

    ledgers = LedgersIndex.open(tmp_path / "ledgers")
    assert ledgers.load() == {5: fmt.LedgerData(True, KEY), 7: fmt.LedgerData(True, b"")}
    ledgers.close()
    database = raw(tmp_path / "ledgers")
    assert [len(key) for key in database.keys()] == [8, 8, 16]  # noqa: SIM118  # not a dict
    database.close()


def test_t13_reserved_negative_keys_are_not_ledgers_and_stay(tmp_path: Path) -> None:
    database = raw(tmp_path / "ledgers")
    database.put(fmt.STORAGE_FLAGS_KEY, fmt.pack_storage_flags(fmt.FLAG_NEEDS_INTEGRITY_CHECK))
    database.close()
    ledgers = LedgersIndex.open(tmp_path / "ledgers")
    assert ledgers.load() == {}
    ledgers.write({1: fmt.LedgerData(False, KEY)}, [])
    ledgers.close()
    database = raw(tmp_path / "ledgers")
    assert database.get(fmt.STORAGE_FLAGS_KEY) == bytes(7) + b"\1"
    database.close()


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (b"short", fmt.pack_ledger_data(fmt.LedgerData(False, KEY))),
        (fmt.ledger_key(1), b"no protobuf \xff"),
        (fmt.ledger_key(1), b""),
        (fmt.ledger_key(1), b"\x08\x01\x10\x00"),  # no master key
    ],
)
def test_a_record_that_breaks_the_format_of_ledgers_is_corrupt(
    tmp_path: Path, key: bytes, value: bytes
) -> None:
    database = raw(tmp_path / "ledgers")
    database.put(key, value)
    database.close()
    ledgers = LedgersIndex.open(tmp_path / "ledgers")
    with pytest.raises(CorruptDataError, match="ledgers index"):
        ledgers.load()
    ledgers.close()


def test_a_location_of_the_wrong_size_is_corrupt(tmp_path: Path) -> None:
    database = raw(tmp_path / "locations")
    database.put(fmt.entry_key(1, 0), b"seven")
    database.close()
    locations = open_locations(tmp_path)
    with pytest.raises(CorruptDataError, match="5 bytes"):
        locations.get([fmt.entry_key(1, 0)])
    with pytest.raises(CorruptDataError, match="5 bytes"):
        locations.following(1, -1, 1)
    locations.close()


@pytest.mark.parametrize("value", [b"", b"1", bytes(9), (2).to_bytes(8, "big"), b"\xff" * 8])
def test_undefined_storage_flags_are_corrupt(value: bytes) -> None:
    with pytest.raises(CorruptDataError, match="storage flags"):
        fmt.unpack_storage_flags(value)


def test_opening_an_index_twice_or_using_a_closed_one_fails(tmp_path: Path) -> None:
    locations = open_locations(tmp_path)
    with pytest.raises(BookieStartError, match="cannot open the index"):
        open_locations(tmp_path)
    locations.close()
    with pytest.raises(OSError, match="closed"):
        locations.get([fmt.entry_key(1, 0)])


def test_a_corrupt_index_is_one_clear_error(tmp_path: Path) -> None:
    locations = open_locations(tmp_path)
    locations.put([fmt.entry_key(1, 0)], [2000])
    locations.close()
    for file in (tmp_path / "locations").glob("*.sst"):
        file.write_bytes(b"\xff" * file.stat().st_size)
    with pytest.raises(BookieStartError, match="cannot open the index"):
        open_locations(tmp_path).get([fmt.entry_key(1, 0)])
    ((tmp_path / "locations") / "CURRENT").write_text("nonsense\n")
    with pytest.raises(BookieStartError, match="cannot open the index"):
        open_locations(tmp_path)


def test_an_offline_tool_reads_the_indexes_of_a_running_bookie_without_changing_a_file(
    tmp_path: Path,
) -> None:
    ledgers, locations = LedgersIndex.open(tmp_path / "ledgers"), open_locations(tmp_path)
    ledgers.write({3: fmt.LedgerData(True, KEY)}, [])
    locations.put([fmt.entry_key(3, 0), fmt.entry_key(3, 1)], [1028, 1228])

    def listing() -> list[tuple[str, int, int]]:
        paths = sorted(path for path in tmp_path.rglob("*"))
        return [(path.name, path.stat().st_size, path.stat().st_mtime_ns) for path in paths]

    before = listing()
    for _ in range(2):
        with (
            open_ledgers_offline(tmp_path) as offline_ledgers,
            open_locations_offline(tmp_path) as offline_locations,
        ):
            assert offline_ledgers.load() == {3: fmt.LedgerData(True, KEY)}
            assert offline_locations.get([fmt.entry_key(3, 1), fmt.entry_key(3, 2)]) == [1228, None]
            assert offline_locations.last_entry_id(3) == 1
    assert listing() == before
    ledgers.close()
    locations.close()


MUST_MATCH = (
    "comparator", "format_version", "checksum", "compression", "merge_operator", "prefix_extractor", "ttl",
    "num_levels", "index_type", "level_compaction_dynamic_level_bytes", "max_total_wal_size",
    "max_open_files", "delete_obsolete_files_period_micros", "keep_log_file_num", "log_file_time_to_roll",
    "cache_index_and_filter_blocks", "max_write_buffer_number",
    "max_bytes_for_level_base", "partition_filters", "data_block_index_type",
)  # fmt: skip


@pytest.mark.parametrize("name", ["ledgers", "locations"])
def test_the_options_that_affect_compatibility_match_those_of_apache_bookkeeper(
    tmp_path: Path, name: str
) -> None:
    """Sizes of buffers, blocks, files and thread pools may differ, as may the number of files in level 0."""
    LedgersIndex.open(tmp_path / "ledgers").close()
    open_locations(tmp_path).close()
    ours = options_of(tmp_path / name)
    java = options_of(fixture_path("bookies-clean", "b1", "ledgers", "current", name))
    if name == "locations":  # this only schedules compactions, and each open sets it again
        java["max_bytes_for_level_base"] = str(32 << 20)
    assert {option: ours[option] for option in MUST_MATCH} == {option: java[option] for option in MUST_MATCH}
    # rocksdict writes the filter's name without its bits: 13.
    assert (ours["filter_policy"] == "nullptr") == (java["filter_policy"] == "nullptr")


def flip_data_bit(database: Path) -> None:
    """Flip a bit of the first data block of the only table."""
    [table] = database.glob("*.sst")
    content = bytearray(table.read_bytes())
    content[100] ^= 1
    table.write_bytes(content)


def test_a_block_that_cannot_be_read_is_an_error_and_not_the_end(tmp_path: Path) -> None:
    ledgers = LedgersIndex.open(tmp_path / "ledgers")
    ledgers.write({i: fmt.LedgerData(True, KEY) for i in range(100)}, [])
    ledgers.close()
    locations = open_locations(tmp_path)
    locations.put([fmt.entry_key(1, i) for i in range(100)], range(100))
    locations.close()
    for name in ("ledgers", "locations"):
        flip_data_bit(tmp_path / name)

    ledgers, locations = LedgersIndex.open(tmp_path / "ledgers"), open_locations(tmp_path)
    for read in (
        ledgers.load,
        lambda: list(locations.records()),
        lambda: locations.entry_ids(1),
        lambda: locations.following(1, 5, 10),
        lambda: locations.last_entry_id(1),
        lambda: locations.get([fmt.entry_key(1, 5)]),
    ):
        with pytest.raises(CorruptDataError, match="checksum mismatch"):
            read()
    ledgers.close()
    locations.close()


@pytest.mark.slow
@pytest.mark.parametrize("isolated", [False, True])
def test_a_scan_raises_after_the_records_that_precede_a_corrupt_block(tmp_path: Path, isolated: bool) -> None:
    locations = open_locations(tmp_path)
    keys = [fmt.entry_key(1, i) for i in range(30_000)]
    locations.put(keys, range(len(keys)))
    locations.close()
    [table] = (tmp_path / "locations").glob("*.sst")
    content = bytearray(table.read_bytes())
    content[len(content) // 2] ^= 1
    table.write_bytes(content)
    locations = LocationsIndex.open(tmp_path / "locations", new_block_cache(8 << 20), isolated=isolated)
    found: list[bytes] = []
    for read in (
        lambda: found.extend(key for batch in locations.records() for key, _ in batch),
        lambda: locations.entry_ids(1),
        lambda: locations.get([keys[len(found)]]),
        lambda: locations.packed_records(keys[len(found)], None, 9),
    ):
        with pytest.raises(CorruptDataError, match="checksum mismatch"):
            read()
    assert len(found) > 5000
    assert found == keys[: len(found)]
    locations.close()


def test_corruption_in_an_offline_index_names_the_file_and_not_its_link(tmp_path: Path) -> None:
    LedgersIndex.open(tmp_path / "ledgers").close()
    locations = open_locations(tmp_path)
    locations.put([fmt.entry_key(1, i) for i in range(100)], range(100))
    locations.close()
    flip_data_bit(tmp_path / "locations")
    with (
        open_locations_offline(tmp_path) as offline,
        pytest.raises(CorruptDataError, match=f"in {tmp_path}/locations/[0-9]+.sst"),
    ):
        list(offline.records())


# The cache of entry logs' metadata


def test_a_corrupt_metadata_cache_is_recreated_empty(tmp_path: Path) -> None:
    path = tmp_path / "metadata-cache"
    store = EntryLogMetadataIndex.open(path)
    store.put(EntryLogMetadata(7, 100, 60, {1: 60}))
    store.sync()
    store.close()
    (path / "CURRENT").write_bytes(b"no manifest\n")
    store = EntryLogMetadataIndex.open(path)
    assert (store.log_ids(), store.get(7)) == ([], None)
    store.put(EntryLogMetadata(8, 100, 60, {1: 60}))
    assert (store.log_ids(), store.get(8)) == ([8], EntryLogMetadata(8, 100, 60, {1: 60}))
    store.close()


def test_a_cached_record_that_is_unreadable_or_of_another_log_counts_as_missing(tmp_path: Path) -> None:
    store = EntryLogMetadataIndex.open(tmp_path / "metadata-cache")
    store._database.put(pack_key(7), b"no metadata")
    store._database.put(pack_key(8), encode(EntryLogMetadata(9, 100, 60, {1: 60})))
    assert store.get(7) is None
    assert store.get(8) is None
    store.close()


def test_tombstones_are_not_ledgers(tmp_path: Path) -> None:
    ledgers = LedgersIndex.open(tmp_path / "ledgers")
    ledgers.write({1: fmt.LedgerData(False, b"k")}, [2, 3], [2, 3], [])
    ledgers.write({}, [], [61_180], [3])
    assert set(ledgers.load()) == {1}
    assert ledgers.tombstones() == [2, 61_180]
    ledgers.close()


def test_closing_an_index_only_logs_an_earlier_write_error(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """RocksDB says so once more at the end; what was synced is there."""

    class Database:
        def close(self) -> None:
            raise Exception("IO error: Writer has previous error.")  # so does rocksdict

    LocationsIndex(tmp_path / "locations", Database()).close()  # type: ignore[arg-type]
    assert "Writer has previous error" in caplog.text


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_an_index_on_a_full_disk_can_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    """A quota is a full disk, too."""
    index = open_locations(tmp_path)
    index.put([fmt.entry_key(1, 0)], [77])
    index.sync()
    index.close()

    errors = [Exception(f"IO error: {os.strerror(number)}: MANIFEST")]

    def full_once(*arguments: Any) -> Rdict:
        if errors:
            raise errors.pop()
        return Rdict(*arguments)

    monkeypatch.setattr("bkctl.storage.rocksdb.engine.Rdict", full_once)
    index = open_locations(tmp_path)
    assert index._database.is_read_only()
    assert index.get([fmt.entry_key(1, 0)]) == [77]
    index.put([fmt.entry_key(1, 1)], [78])  # there is room again
    assert index.get([fmt.entry_key(1, 1)]) == [78]
    index.close()


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT, errno.EIO])
def test_an_error_of_rocksdb_keeps_its_errno(tmp_path: Path, number: int) -> None:
    with (
        pytest.raises(OSError, match="locations") as caught,
        database.translate_errors(tmp_path / "locations"),
    ):
        raise Exception(f"IO error: No such luck: {os.strerror(number)}")
    assert caught.value.errno == number


def test_the_search_for_a_last_entry_does_not_walk_over_deleted_ledgers(tmp_path: Path) -> None:
    locations = LocationsIndex.open(tmp_path / "locations", new_block_cache(8 << 20))
    locations.put([fmt.entry_key(1, n) for n in range(50_000)], [1 << 32] * 50_000)
    locations.delete_ledgers([1])
    began_s = time.thread_time()
    found = {locations.last_entry_id(2) for _ in range(100)}
    cpu_s = time.thread_time() - began_s
    locations.close()
    assert found == {-1}
    assert cpu_s < 0.3  # a few milliseconds; a walk takes 20 ms or more each time


def test_consecutive_locations_end_at_the_first_missing_entry(tmp_path: Path) -> None:
    locations = open_locations(tmp_path)
    ids = [(1, 0), (1, 1), (1, 2), (1, 4), (1, 5), (2, 6)]
    locations.put([fmt.entry_key(*each) for each in ids], range(10, 16))
    found = [[*consecutive_locations(locations, 1, first, 9)] for first in range(7)]
    assert found == [[10, 11, 12], [11, 12], [12], [], [13, 14], [14], []]
    assert [*consecutive_locations(locations, 1, 0, 2)] == [10, 11]
    locations.close()


@pytest.mark.parametrize("scanned_max", [3, 10_000], ids=["scans end early", "complete scans"])
def test_entries_are_located_alike_by_range_and_by_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, scanned_max: int
) -> None:
    chance, locations, scan = random.Random(1), open_locations(tmp_path), Engine.scan_packed
    monkeypatch.setattr(Engine, "scan_packed", lambda *given: scan(*given)[: 24 * scanned_max])
    ids = [(ledger_id, n) for ledger_id in range(6) for n in chance.sample(range(200), 40 * ledger_id)]
    locations.put([fmt.entry_key(*each) for each in ids], range(len(ids)))
    locations.delete_ledgers([3])
    stored = {each: location for location, each in enumerate(ids) if each[0] != 3}
    for count in (0, 1, 50, 120, 2000):
        wanted = [(chance.randrange(7), chance.randrange(220)) for _ in range(count)]
        found = locations.locate(*np.array(wanted, np.int64).reshape(-1, 2).T)
        assert found.tolist() == [stored.get(each, NOT_INDEXED) for each in wanted]
    locations.close()


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT, errno.EACCES])
def test_a_failure_to_open_an_index_has_a_full_disk_as_its_cause(tmp_path, monkeypatch, number):
    def fail(*_):
        raise RuntimeError(f"IO error: While appending to file: {os.strerror(number)}")

    monkeypatch.setattr("bkctl.storage.rocksdb.engine.Rdict", fail)
    with pytest.raises(BookieStartError) as raised:
        EntryLogMetadataIndex.open(tmp_path / "metadata-cache")
    assert is_disk_full(raised.value) == (number != errno.EACCES)
    assert not is_disk_full(BookieStartError(str(raised.value)))
