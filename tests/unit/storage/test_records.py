"""Consecutive entries as records, wherever they are: what a batch read answers with."""

import random
from collections.abc import Iterator
from itertools import accumulate
from pathlib import Path
from typing import Any

import pytest

from bkctl import native
from bkctl.errors import CorruptDataError
from bkctl.formats.index import entry_key
from bkctl.formats.request_v2 import pack_records, unpack_records
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import OsFs
from bkctl.storage.index import LocationsIndex
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings

KEY = b"k" * 20
KIB = 1024


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[DirectoryStorage]:
    paths = [tmp_path / "d"]
    storage = LedgerStorage(
        StorageSettings(paths, paths, 512 * KIB, 64 * KIB, entry_log_bytes_max=64 * KIB), OsFs()
    )
    storage.open()
    yield storage.directories[0]
    storage.close()


def entry_of(ledger_id: int, entry_id: int, payload: bytes) -> bytes:
    return entry_key(ledger_id, entry_id) + bytes(16) + payload


def add(directory: DirectoryStorage, ledger_id: int, entry_id: int, payload: bytes = b"payload") -> bytes:
    if ledger_id not in directory.ledgers:
        directory.create_ledger(ledger_id, KEY)
    entry = entry_of(ledger_id, entry_id, payload)
    assert directory.active.put(ledger_id, entry_id, entry)
    return entry


def flush(directory: DirectoryStorage) -> None:
    assert directory.rotate()
    directory.flush()
    directory.release()


def some(directory: DirectoryStorage, ledger_id: int, first: int, count: int, bytes_max: int) -> list[bytes]:
    """As the bookie asks: the caches, then the index for what is in none of them."""
    slices, found = directory.cached_records(ledger_id, first, count, bytes_max)
    records = b"".join(slices)
    if not slices:
        records, found = directory.loader.load_records(ledger_id, first, found, bytes_max)
    entries = unpack_records(records)
    assert len(entries) == found <= count
    assert len(entries) <= 1 or len(records) <= bytes_max
    return entries


@pytest.mark.slow
def test_a_batch_returns_the_stored_entries_from_any_cache_or_log(directory: DirectoryStorage) -> None:
    rng = random.Random(7)
    stored: dict[int, dict[int, bytes]] = {1: {}, 2: {}, 3: {}}
    frozen = False
    for _ in range(60):
        for _ in range(rng.randrange(30)):
            ledger_id, entry_id = rng.choice([1, 2, 3]), rng.randrange(60)
            size = rng.choice([0, 10, 10, 10, 900, 5000])
            stored[ledger_id][entry_id] = add(directory, ledger_id, entry_id, rng.randbytes(size))
        what = rng.randrange(6)
        if frozen:
            directory.flush()
            directory.release()
            frozen = False
        if what < 2:
            flush(directory)
        elif what == 2:
            frozen = directory.rotate()  # one cache is being flushed
        elif what == 3 and 3 in directory.ledgers:
            directory.delete_ledger(3)
            stored[3] = {}
        for _ in range(20):
            ledger_id, first, count = rng.choice([1, 2, 3]), rng.randrange(60), rng.randrange(1, 70)
            bytes_max = rng.choice([-5, 100, 2000, 10**6])
            at = first
            for entry in some(directory, ledger_id, first, count, bytes_max):
                assert entry == stored[ledger_id][at]
                at += 1
            assert at > first or first not in stored[ledger_id]


def test_one_read_returns_all_contiguous_records_within_its_limits(directory: DirectoryStorage) -> None:
    entries = [add(directory, 1, n, bytes(100)) for n in range(300)]
    flush(directory)
    assert some(directory, 1, 0, 300, 1 << 20) == entries
    assert some(directory, 1, 17, 100, 1 << 20) == entries[17:117]
    assert some(directory, 1, 17, 100, 3 * 136) == entries[17:20]
    assert some(directory, 1, 299, 100, 1 << 20) == entries[299:]
    assert some(directory, 1, 300, 100, 1 << 20) == []


def test_the_first_entry_of_a_batch_is_returned_even_if_it_exceeds_the_byte_limit(
    directory: DirectoryStorage,
) -> None:
    sizes = [100, 40_000, 100]
    entries = [add(directory, 1, n, bytes(size)) for n, size in enumerate(sizes)]
    flush(directory)
    assert some(directory, 1, 1, 3, 50) == [entries[1]]
    assert some(directory, 1, 0, 3, 1 << 20) == entries


def test_a_corrupt_record_ends_the_batch_and_is_an_error_when_it_is_the_first(
    directory: DirectoryStorage,
) -> None:
    entries = [add(directory, 1, n, bytes(100)) for n in range(10)]
    flush(directory)
    (log,) = directory.directory.glob("*.log")
    data = bytearray(log.read_bytes())
    at = data.index(entry_key(1, 6))
    data[at + 15] ^= 1
    log.write_bytes(data)
    assert some(directory, 1, 0, 10, 1 << 20) == entries[:6]
    with pytest.raises(CorruptDataError, match="entry 6 of ledger 1"):
        some(directory, 1, 6, 4, 1 << 20)
    assert some(directory, 1, 7, 3, 1 << 20) == entries[7:]
    log.write_bytes(data[: at + 50])
    with pytest.raises(CorruptDataError):
        some(directory, 1, 6, 1, 1 << 20)


def test_the_lookup_is_repeated_once_if_a_compaction_has_deleted_the_log(
    directory: DirectoryStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    entries = [add(directory, 1, n) for n in range(3)]
    flush(directory)
    directory.read_cache.discard(b"", [1])
    get = LocationsIndex.get
    asked = []

    def first_the_old_log(index: LocationsIndex, keys: list[bytes]) -> list[int]:
        asked.append(keys)
        found = get(index, keys)
        return [at + (9 << 32) for at in found] if len(asked) == 1 else found

    monkeypatch.setattr(LocationsIndex, "get", first_the_old_log)
    assert some(directory, 1, 0, 3, 1 << 20) == entries
    assert len(asked) == 2
    monkeypatch.setattr(LocationsIndex, "get", lambda *_: [(9 << 32) + 2000])
    with pytest.raises(FileNotFoundError):
        directory.loader.load_records(1, 0, 3, 1 << 20)


def test_records_of_a_ledger_whose_deletion_is_not_durable_yet_are_gone(directory: DirectoryStorage) -> None:
    add(directory, 1, 0)
    flush(directory)
    directory.delete_ledger(1)
    assert some(directory, 1, 0, 1, 1 << 20) == []
    add(directory, 1, 0, b"new")
    assert some(directory, 1, 0, 1, 1 << 20) == [entry_of(1, 0, b"new")]


def test_cached_records_have_the_same_layout_as_on_disk(directory: DirectoryStorage) -> None:
    entries = [add(directory, 1, n) for n in range(3)]
    slices, count = directory.cached_records(1, 0, 3, 1 << 20)
    assert (b"".join(slices), count) == (pack_records(entries), 3)


@pytest.mark.slow
@pytest.mark.parametrize("again", [None, 0, 1, 20, 39])
@pytest.mark.parametrize("bytes_max", [1, 36 * 8, 36 * 9 - 1, 36 * 20, 1 << 20])
def test_a_batch_of_equal_sized_records_follows_the_index_if_one_was_added_again(
    directory: DirectoryStorage, again: int | None, bytes_max: int
) -> None:
    """Also where one was added again later, under the same size: then it stands elsewhere."""
    stored = {n: add(directory, 1, n, b"%4d" % n) for n in range(40)}
    flush(directory)
    if again is not None:
        stored[again] = add(directory, 1, again, b"more")
        flush(directory)
    for first in (0, 1, 7, 31, 32, 33, 39):
        found = some(directory, 1, first, 40 - first, bytes_max)
        assert found == [stored[n] for n in range(first, first + len(found))]
        assert found


def test_a_record_that_is_corrupt_among_others_of_its_size_ends_the_batch(
    directory: DirectoryStorage, tmp_path: Path
) -> None:
    for n in range(40):
        add(directory, 1, n, b"%4d" % n)
    flush(directory)
    (log,) = (tmp_path / "d").glob("current/*.log")
    stored = bytearray(log.read_bytes())
    stored[stored.index(entry_key(1, 25)) + 15] ^= 1
    log.write_bytes(stored)
    assert len(some(directory, 1, 0, 40, 1 << 20)) == 25
    with pytest.raises(CorruptDataError):
        some(directory, 1, 25, 15, 1 << 20)


def window_of(sizes: list[int], gap_bytes: int) -> tuple[bytes, list[int], list[bytes]]:
    """Return a range of a log with entries 5, 6, ... of ledger 1, their locations, and their records."""
    records = [pack_records([entry_of(1, 5 + n, bytes([n]) * size)]) for n, size in enumerate(sizes)]
    locations = [*accumulate((len(record) + gap_bytes for record in records[:-1]), initial=(3 << 32) + 1028)]
    return bytes(gap_bytes).join(records), locations, records


@pytest.mark.parametrize("gap_bytes", [0, 77])
@pytest.mark.parametrize("sizes", [[0], [10, 900, 10], [100_000] * 4])
def test_picking_records_stops_at_the_window_the_byte_limit_or_a_wrong_id(
    loops: Any, sizes: list[int], gap_bytes: int
) -> None:
    window, locations, records = window_of(sizes, gap_bytes)
    assert loops.pick_records(window, locations, 1, 5, 1 << 20) == (b"".join(records), len(sizes))
    assert loops.pick_records(window[:-1], locations, 1, 5, 1 << 20) == (
        b"".join(records[:-1]),
        len(sizes) - 1,
    )
    assert loops.pick_records(window, locations, 1, 5, 0) == (records[0], 1)
    assert loops.pick_records(window, locations, 2, 5, 1 << 20) == (b"", 0)
    assert loops.pick_records(window, locations, 1, 6, 1 << 20) == (b"", 0)


def test_both_implementations_pick_the_same_records_from_corrupt_input(loops: Any) -> None:
    draw, counts = random.Random(3), set()
    for _ in range(3000):
        window, locations, _ = window_of([draw.randrange(20) for _ in range(5)], draw.choice([0, 9]))
        corrupt = bytearray(window[: draw.choice([len(window), draw.randrange(len(window))])] + b"\0")
        corrupt[draw.randrange(len(corrupt))] = draw.choice([0, 15, 60, 0x7F, 0x80, 0xFF])
        locations[draw.randrange(5)] += draw.choice([0, 0, 0, -1, 1, -60, 1 << 32, -(1 << 62)])
        arguments = bytes(corrupt), locations, 1, 5, draw.choice([-5, 100, 1 << 20])
        picked = loops.pick_records(*arguments)
        assert picked == native.python_implementations["pick_records"](*arguments)
        counts.add(picked[1])
    assert counts == set(range(6))
