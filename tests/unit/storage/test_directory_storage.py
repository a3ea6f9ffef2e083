"""Caches, flush, reads and ledgers of one directory; the ways of the facade above several."""

import random
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import BadInputError, BookieStartError, CorruptDataError, IllegalOperationError
from bkctl.formats.index import entry_key
from bkctl.formats.journal import JournalRecord, RecordKind, identity_record
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import OsFs
from bkctl.storage.index import LedgersIndex, LocationsIndex
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings
from bkctl.storage.write_cache import ENTRY_OVERHEAD_BYTES, WriteCache
from tests.unit.storage.faulty_fs import FaultyFs

pytestmark = pytest.mark.slow

KEY = b"k" * 20
KIB = 1024


def entry_of(ledger_id: int, entry_id: int, text: bytes = b"payload") -> bytes:
    return entry_key(ledger_id, entry_id) + bytes(16) + text


def settings(path: Path, directories: int = 1) -> StorageSettings:
    paths = [path / f"d{i}" for i in range(directories)]
    return StorageSettings(paths, paths, 256 * KIB, 64 * KIB, entry_log_bytes_max=64 * KIB)


@pytest.fixture
def storage(tmp_path: Path) -> Iterator[LedgerStorage]:
    storage = LedgerStorage(settings(tmp_path), FaultyFs())
    storage.open()
    yield storage
    storage.close()


@pytest.fixture
def directory(storage: LedgerStorage) -> DirectoryStorage:
    return storage.directories[0]


@pytest.fixture
def reopened(tmp_path: Path, storage: LedgerStorage) -> Iterator[Callable[[], DirectoryStorage]]:
    """Close without a flush and open again: what a crash leaves, when there is no journal."""
    opened: list[LedgerStorage] = [storage]

    def reopen() -> DirectoryStorage:
        opened[-1].close()
        opened.append(LedgerStorage(settings(tmp_path), FaultyFs()))
        opened[-1].open()
        return opened[-1].directories[0]

    yield reopen
    opened[-1].close()


def add(directory: DirectoryStorage, ledger_id: int, entry_id: int, text: bytes = b"payload") -> None:
    if ledger_id not in directory.ledgers:
        directory.create_ledger(ledger_id, KEY)
    assert directory.active.put(ledger_id, entry_id, entry_of(ledger_id, entry_id, text))


def flush(directory: DirectoryStorage) -> None:
    assert directory.rotate()
    directory.flush()
    directory.release()


def read(directory: DirectoryStorage, ledger_id: int, entry_id: int) -> bytes | Exception | None:
    cached = directory.cached_entry(ledger_id, entry_id)
    return cached if cached is not None else directory.loader.load_entries([(ledger_id, entry_id)])[0]


def last_entry(directory: DirectoryStorage, ledger_id: int) -> int:
    return max(directory.loader.load_last_entry_id(ledger_id), directory.cached_last_entry(ledger_id))


# Flush and read


def test_an_entry_is_readable_at_every_stage_of_a_flush(directory: DirectoryStorage) -> None:
    """1. active cache  2. flushing cache  3. flushed but not released  4. disk  5. read cache."""
    add(directory, 1, 0)
    expected = entry_of(1, 0)
    assert directory.cached_entry(1, 0) == expected
    assert directory.rotate()
    assert directory.cached_entry(1, 0) == expected
    directory.flush()
    assert directory.cached_entry(1, 0) == expected
    directory.release()
    assert directory.cached_entry(1, 0) is None
    assert directory.loader.load_entries([(1, 0)]) == [expected]
    assert directory.cached_entry(1, 0) == expected
    assert directory.loader.load_entries([(1, 1), (2, 0)]) == [None, None]


def test_entries_that_are_far_apart_are_all_prefetched_before_the_first_read(
    directory: DirectoryStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = [bytes(100), bytes(20_000), bytes(200), bytes(20_000), bytes(300)]
    for entry_id, text in enumerate(expected):
        add(directory, 1, entry_id, text)
    flush(directory)
    asked: list[tuple[str, int]] = []
    read = FaultyFs.read

    def noted(fs: FaultyFs, fd: int, size: int, at: int) -> bytes:
        asked.append(("read", at))
        return read(fs, fd, size, at)

    monkeypatch.setattr(FaultyFs, "read", noted)
    monkeypatch.setattr(FaultyFs, "prefetch", lambda _fs, _fd, at, _size: asked.append(("soon", at)))
    wanted = [(1, 0), (1, 2), (1, 4)]
    assert directory.loader.load_entries(wanted) == [entry_of(1, n, expected[n]) for _, n in wanted]
    places = [at for kind, at in asked if kind == "read"]
    assert (len(places), asked[:3]) == (3, [("soon", at) for at in places])
    asked.clear()
    assert directory.loader.load_entries(wanted[:1]) == [entry_of(1, 0, expected[0])]
    assert asked == [("read", places[0])]


@pytest.mark.slow
def test_random_entries_survive_flush_and_reopen(
    directory: DirectoryStorage, reopened: Callable[[], DirectoryStorage]
) -> None:
    rng = random.Random(20)
    expected: dict[tuple[int, int], bytes] = {}
    for _ in range(4):
        for _ in range(200):
            ids = rng.randrange(5), rng.randrange(200)
            expected[ids] = rng.randbytes(rng.choice((0, 10, 100, 900)))
            add(directory, *ids, expected[ids])
        flush(directory)
        some = rng.sample(sorted(expected), 100)
        assert directory.loader.load_entries(some) == [entry_of(*ids, expected[ids]) for ids in some]
    directory = reopened()
    for ids, text in expected.items():
        assert read(directory, *ids) == entry_of(*ids, text)
    for ledger_id in range(5):
        entry_ids = sorted(e for i, e in expected if i == ledger_id)
        assert list(directory.loader.load_entry_ids(ledger_id)) == entry_ids
        assert directory.loader.load_last_entry_id(ledger_id) == entry_ids[-1]


def test_the_entry_ids_of_a_ledger_include_both_caches_and_the_index(directory: DirectoryStorage) -> None:
    for entry_id in (5, 1):
        add(directory, 1, entry_id)
    flush(directory)
    add(directory, 1, 3)
    directory.rotate()
    add(directory, 1, 9)
    add(directory, 2, 4)
    assert list(directory.loader.load_entry_ids(1)) == [1, 3, 5, 9]
    assert list(directory.loader.load_entry_ids(2)) == [4]
    assert list(directory.loader.load_entry_ids(3)) == []


def test_an_entry_added_again_replaces_the_one_on_disk_and_in_the_read_cache(
    directory: DirectoryStorage,
) -> None:
    """Also for read-ahead: the older copy still lies between its neighbours in the entry log."""
    for entry_id in range(6):
        add(directory, 1, entry_id, b"old")
    flush(directory)
    assert directory.loader.load_entries([(1, 3)]) == [entry_of(1, 3, b"old")]
    add(directory, 1, 3, b"new")
    flush(directory)
    assert read(directory, 1, 3) == entry_of(1, 3, b"new")
    directory.read_cache.discard(b"", [1])
    assert [read(directory, 1, e) for e in range(6)] == [
        entry_of(1, e, b"new" if e == 3 else b"old") for e in range(6)
    ]


def test_sequential_reads_are_served_by_read_ahead(directory: DirectoryStorage) -> None:
    for entry_id in range(250):
        add(directory, 1, entry_id, bytes(100))
    flush(directory)
    loads = 0
    for entry_id in range(250):
        entry = directory.cached_entry(1, entry_id)
        if entry is None:
            loads += 1
            (loaded,) = directory.loader.load_entries([(1, entry_id)])
            assert loaded == entry_of(1, entry_id, bytes(100))
    assert loads == 4  # entries 0, 1 (and 100 behind it), 102, 203


@pytest.mark.fault("F18", "F19")
def test_an_indexed_entry_in_an_unreadable_log_is_an_error_and_not_a_denial(
    directory: DirectoryStorage, tmp_path: Path, reopened: Callable[[], DirectoryStorage]
) -> None:
    """B4 in docs/internals/invariants.md: "absent" would let a recovery cut off the ledger."""
    for entry_id in range(3):
        add(directory, 1, entry_id)
    flush(directory)
    directory = reopened()
    path = tmp_path / "d0" / "current" / "0.log"
    data = bytearray(path.read_bytes())
    data[1028 + 8 : 1028 + 16] = b"\1" * 8  # another entry id
    path.write_bytes(data)
    first, second, third = directory.loader.load_entries([(1, 0), (1, 1), (1, 9)])
    assert isinstance(first, CorruptDataError)
    assert (second, third) == (entry_of(1, 1), None)
    directory = reopened()
    path.unlink()
    results = directory.loader.load_entries([(1, 0), (1, 2), (1, 9)])
    assert [type(result) for result in results] == [FileNotFoundError, FileNotFoundError, type(None)]


@pytest.mark.fault("F19")
def test_an_invalid_location_is_an_error_and_not_a_denial(directory: DirectoryStorage) -> None:
    directory.create_ledger(1, KEY)
    directory._locations.put([entry_key(1, 0), entry_key(1, 1)], [0, -1])
    assert [type(result) for result in directory.loader.load_entries([(1, 0), (1, 1)])] == [
        CorruptDataError
    ] * 2


def test_t11_the_last_entry_is_the_highest_of_caches_and_index(directory: DirectoryStorage) -> None:
    for entry_id in (7, 8, 9):
        add(directory, 1, entry_id)
    flush(directory)
    add(directory, 1, 3)  # a recovery add, below
    assert last_entry(directory, 1) == 9
    directory.rotate()
    add(directory, 1, 4)
    assert last_entry(directory, 1) == 9
    assert last_entry(directory, 2) == -1


def test_a_last_entry_loaded_before_a_flush_stays_correct_after_it(directory: DirectoryStorage) -> None:
    """The index is asked once; flushes that overtake the answer are counted by the caches."""
    add(directory, 1, 5)
    loaded = directory.loader.load_last_entry_id(1)
    assert loaded == -1
    flush(directory)
    assert max(loaded, directory.cached_last_entry(1)) == 5


# Ledgers


def test_the_state_of_a_ledger_without_entries_survives_a_restart(
    directory: DirectoryStorage, reopened: Callable[[], DirectoryStorage]
) -> None:
    """A flush without entries stores changed ledgers all the same."""
    descriptor = directory.create_ledger(4, b"")
    flush(directory)
    directory.set_master_key(descriptor, KEY)
    directory.set_fenced(descriptor)
    directory.set_explicit_lac(descriptor, b"packet")
    flush(directory)
    found = reopened().ledgers[4]
    assert (found.master_key, found.fenced, found.explicit_lac, found.limbo) == (KEY, True, b"packet", None)


def test_changes_after_the_rotation_belong_to_the_next_flush(
    directory: DirectoryStorage, reopened: Callable[[], DirectoryStorage]
) -> None:
    descriptor = directory.create_ledger(4, KEY)
    directory.rotate()
    directory.set_fenced(descriptor)
    directory.flush()
    directory.release()
    directory = reopened()
    assert not directory.ledgers[4].fenced
    directory.set_fenced(directory.ledgers[4])
    flush(directory)
    assert reopened().ledgers[4].fenced


@pytest.mark.fault("F39")
@pytest.mark.parametrize(
    ("stored", "offered", "after"),
    [
        (KEY, KEY, KEY),
        (KEY, b"", KEY),
        (KEY, bytes(20), KEY),
        (b"", KEY, KEY),
        (bytes(20), KEY, KEY),
        (b"", b"", b""),
        (KEY, b"x" * 20, None),
    ],
)
def test_a_master_key_is_set_while_it_is_unknown_and_never_changes_afterwards(
    directory: DirectoryStorage, stored: bytes, offered: bytes, after: bytes | None
) -> None:
    """A known key never changes; an empty key, or one of zeros, means "unknown"."""
    descriptor = directory.create_ledger(1, stored)
    if after is None:
        with pytest.raises(IllegalOperationError):
            directory.set_master_key(descriptor, offered)
        assert descriptor.master_key == stored
    else:
        directory.set_master_key(descriptor, offered)
        assert descriptor.master_key == after


def test_a_deleted_ledger_is_gone_from_caches_and_disk(
    directory: DirectoryStorage, reopened: Callable[[], DirectoryStorage]
) -> None:
    for ledger_id in (1, 2):
        add(directory, ledger_id, 0)
    flush(directory)
    for ledger_id in (1, 2):
        add(directory, ledger_id, 1)
    directory.rotate()
    for ledger_id in (1, 2):
        add(directory, ledger_id, 2)
    directory.delete_ledger(1)
    assert [read(directory, 1, e) for e in range(3)] == [None] * 3
    assert (last_entry(directory, 1), list(directory.loader.load_entry_ids(1))) == (-1, [])
    directory.flush()
    directory.release()
    flush(directory)
    directory = reopened()
    assert set(directory.ledgers) == {2}
    assert list(directory.loader.load_entry_ids(1)) == []
    assert list(directory.loader.load_entry_ids(2)) == [0, 1, 2]


@pytest.mark.parametrize("rotate_at", [1, 2, 3])
def test_t9_a_recreated_ledger_keeps_its_new_entries_and_none_of_the_old(
    directory: DirectoryStorage, reopened: Callable[[], DirectoryStorage], rotate_at: int
) -> None:
    """Rotated before the deletion, between deletion and new ledger, or after the new entries."""

    def rotate(step: int) -> None:
        if step == rotate_at:
            directory.rotate()

    def check(directory: DirectoryStorage) -> None:
        assert [read(directory, 1, e) for e in range(4)] == [None, entry_of(1, 1, b"new"), None, None]
        assert list(directory.loader.load_entry_ids(1)) == [1]
        assert last_entry(directory, 1) == 1
        assert directory.ledgers[1].fenced  # its old writer may still be there

    for entry_id in (0, 1, 2):
        add(directory, 1, entry_id, b"old")
    flush(directory)
    assert directory.loader.load_entries([(1, 0), (1, 1)]) == [entry_of(1, 0, b"old"), entry_of(1, 1, b"old")]
    add(directory, 1, 3, b"old")
    directory.set_fenced(directory.ledgers[1])
    rotate(1)
    directory.delete_ledger(1)
    rotate(2)
    add(directory, 1, 1, b"new")
    rotate(3)
    check(directory)
    directory.flush()
    check(directory)
    directory.release()
    check(directory)
    flush(directory)
    check(directory)
    check(reopened())


# Failure and bounds


@pytest.mark.fault("F24")
def test_a_failed_flush_loses_nothing_and_the_next_one_completes_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fs = OsFs()
    storage = LedgerStorage(settings(tmp_path), fs)
    storage.open()
    directory = storage.directories[0]
    add(directory, 1, 0)
    flush(directory)
    add(directory, 1, 1)
    directory.set_fenced(directory.ledgers[1])
    assert directory.rotate()

    def fail(fd: int) -> None:
        raise OSError("no space")

    monkeypatch.setattr(fs, "fsync", fail)
    for _ in range(5):
        with pytest.raises(OSError, match="no space"):
            directory.flush()
    # Tried again and again, it leaves no copies behind; the log with older entries stays.
    assert [path.name for path in (tmp_path / "d0" / "current").glob("*.log")] == ["0.log"]
    assert directory.cached_entry(1, 1) == entry_of(1, 1)
    assert list(directory.loader.load_entry_ids(1)) == [0, 1]
    assert directory.loader.load_last_entry_id(1) == 0
    assert not directory.rotate(), "what failed must not be mixed with what came after"
    with pytest.raises(AssertionError):
        directory.release()
    monkeypatch.undo()
    directory.flush()
    directory.release()
    storage.close()
    storage = LedgerStorage(settings(tmp_path), fs)
    storage.open()
    assert storage.directories[0].loader.load_entries([(1, 0), (1, 1)]) == [entry_of(1, 0), entry_of(1, 1)]
    assert storage.directories[0].ledgers[1].fenced
    # The file whose fsync failed is not trusted again: the entry is in a log of its own.
    assert len(list((tmp_path / "d0" / "current").glob("*.log"))) == 2
    storage.close()


def test_a_flush_that_only_an_index_failed_writes_no_entry_twice(
    directory: DirectoryStorage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add(directory, 1, 0)
    assert directory.rotate()

    def fail(_index: LedgersIndex) -> None:
        raise OSError("no space")

    monkeypatch.setattr(LedgersIndex, "sync", fail)
    for _ in range(3):
        with pytest.raises(OSError, match="no space"):
            directory.flush()
    monkeypatch.undo()
    directory.flush()
    directory.release()
    assert directory.loader.load_entries([(1, 0)]) == [entry_of(1, 0)]
    assert (tmp_path / "d0" / "current" / "0.log").stat().st_size == 1024 + 4 + len(entry_of(1, 0))


def test_a_full_cache_rejects_entries_until_it_is_rotated(directory: DirectoryStorage) -> None:
    directory.create_ledger(1, KEY)
    count = 0
    while directory.active.put(1, count, entry_of(1, count, bytes(1000))):
        count += 1
    assert count == 128 * KIB // (1036 + ENTRY_OVERHEAD_BYTES) + 1
    assert not directory.active.has_capacity(1036)
    assert directory.rotate()
    assert directory.active.put(1, count, entry_of(1, count, bytes(1000)))
    assert not directory.rotate()


def test_the_last_entry_of_a_cache_is_the_highest_not_the_latest() -> None:
    cache = WriteCache(64 * KIB)
    for entry_id in (3, 9, 4):
        assert cache.put(1, entry_id, entry_of(1, entry_id))
    assert cache.last_entry == {1: 9}


def test_a_cache_of_small_entries_is_limited_by_their_number() -> None:
    """A key costs more memory than an entry of a few bytes."""
    cache = WriteCache(64 * KIB)
    count = 0
    while cache.put(1, count, entry_of(1, count, b"")):
        count += 1
    assert count == 64 * KIB // (36 + ENTRY_OVERHEAD_BYTES) + 1


def test_a_write_cache_forgets_all_of_a_ledger_and_nothing_of_its_neighbours() -> None:
    cache = WriteCache(64 * KIB)
    ids = [(ledger_id, entry_id) for ledger_id in (254, 255, 256) for entry_id in (0, 1, 2**63 - 1)]
    for pair in ids:
        assert cache.put(*pair, entry_key(*pair) + bytes(16))
    cache.discard_ledger(255)
    assert cache.sorted_records()[0].tolist() == [entry_key(*pair) for pair in ids if pair[0] != 255]


@pytest.mark.slow
def test_records_are_sorted_by_ledger_and_entry_across_all_steps_of_the_sort(
    loops: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bkctl.storage.write_cache.RecordIndex", loops.RecordIndex)
    cache = WriteCache(64 << 20)
    ids = [(ledger_id, e) for ledger_id in (*range(6), 2**40) for e in range(7000)]
    random.Random(3).shuffle(ids)
    for ledger_id, entry_id in ids:
        assert cache.put(ledger_id, entry_id, entry_of(ledger_id, entry_id, bytes(entry_id % 9)))
    keys, positions, sizes = cache.sorted_records()
    assert keys.tolist() == [entry_key(*pair) for pair in sorted(ids)]
    assert [cache.entry_at(position)[:16] for position in positions] == keys.tolist()
    assert sizes.tolist() == [4 + len(entry_of(0, 0, bytes(entry_id % 9))) for _, entry_id in sorted(ids)]


# The facade


def test_ledgers_spread_over_directories_and_stay_there(tmp_path: Path) -> None:
    for _ in range(2):
        storage = LedgerStorage(settings(tmp_path, directories=3), OsFs())
        storage.open()
        for ledger_id in range(7):
            if storage.ledger(ledger_id) is None:
                add(storage.directory_for(ledger_id), ledger_id, 0)
            assert read(storage.directory_for(ledger_id), ledger_id, 0) == entry_of(ledger_id, 0)
        assert [sorted(d.ledgers) for d in storage.directories] == [[0, 3, 6], [1, 4], [2, 5]]
        storage.flush_all()
        storage.close()


def test_a_directory_is_laid_out_as_upstream_does(tmp_path: Path) -> None:
    storage = LedgerStorage(settings(tmp_path), OsFs())
    storage.open()
    add(storage.directories[0], 1, 0)
    storage.flush_all()
    storage.close()
    current = tmp_path / "d0" / "current"
    assert sorted(path.name for path in current.iterdir()) == ["0.log", "lastId", "ledgers", "locations"]
    assert (current / "lastId").read_bytes() == b"0\n"


def test_a_directory_in_use_is_refused_and_nothing_stays_open(tmp_path: Path) -> None:
    storage = LedgerStorage(settings(tmp_path, directories=2), OsFs())
    storage.open()
    other = LedgerStorage(settings(tmp_path, directories=2), OsFs())
    with pytest.raises(BookieStartError):
        other.open()
    storage.close()
    other = LedgerStorage(settings(tmp_path, directories=2), OsFs())
    other.open()
    other.close()


@pytest.mark.parametrize(
    "changes",
    [
        {"ledger_directories": []},
        {"index_directories": []},
        {"entry_log_bytes_max": 0},
        {"entry_log_bytes_max": (1 << 30) + 1},
    ],
)
def test_settings_without_directories_or_with_an_invalid_log_size_are_rejected(
    tmp_path: Path, changes: dict[str, object]
) -> None:
    given: dict[str, object] = {
        "ledger_directories": [tmp_path],
        "index_directories": [tmp_path],
        "write_cache_bytes": 1,
        "read_cache_bytes": 1,
    }
    with pytest.raises(BadInputError):
        StorageSettings(**(given | changes))  # type: ignore[arg-type]


def record(kind: RecordKind, ledger_id: int, entry_id: int = 0, value: bytes = b"") -> JournalRecord:
    if kind is RecordKind.ENTRY:
        return JournalRecord(kind, ledger_id, entry_id, entry_of(ledger_id, entry_id), 0)
    body = entry_key(ledger_id, kind.value)
    if kind in (RecordKind.LEDGER_KEY, RecordKind.EXPLICIT_LAC):
        body += len(value).to_bytes(4, "big") + value
    return JournalRecord(kind, ledger_id, kind.value, body, 0)


def test_replay_takes_every_kind_of_record_and_skips_deleted_ledgers(
    storage: LedgerStorage, directory: DirectoryStorage
) -> None:
    directory.create_ledger(3, b"")
    storage.replay(
        [
            record(RecordKind.ENTRY, 9),  # nothing tells its key: it was deleted
            record(RecordKind.FENCE, 9),
            record(RecordKind.LEDGER_KEY, 1, value=KEY),
            record(RecordKind.ENTRY, 1, 5),
        ]
    )
    storage.replay(
        [
            record(RecordKind.FENCE, 1),
            record(RecordKind.ENTRY, 1, 6),  # a fence keeps nothing out here
            record(RecordKind.EXPLICIT_LAC, 1, value=b"packet"),
            record(RecordKind.LEDGER_KEY, 3, value=KEY),
        ]
    )
    storage.flush_all()
    assert sorted(directory.ledgers) == [1, 3]
    descriptor = directory.ledgers[1]
    assert (descriptor.master_key, descriptor.fenced, descriptor.explicit_lac) == (KEY, True, b"packet")
    assert directory.ledgers[3].master_key == KEY
    assert list(directory.loader.load_entry_ids(1)) == [5, 6]
    with pytest.raises(IllegalOperationError):
        storage.replay([record(RecordKind.LEDGER_KEY, 1, value=b"x" * 20)])
    with pytest.raises(CorruptDataError):
        storage.replay([record(RecordKind.FENCE, -7)])


def test_replay_applies_only_an_intact_identity_of_a_ledger_that_the_index_lacks(storage, directory):
    directory.create_ledger(3, KEY)
    bodies = {ledger_id: identity_record(ledger_id, b"identity")[4:] for ledger_id in (1, 2, 3)}
    bodies[2] = bodies[2].replace(b"identity", b"identitY")
    for ledger_id, body in bodies.items():
        identity = JournalRecord(RecordKind.IDENTITY, ledger_id, RecordKind.IDENTITY, body, 0)
        storage.replay([record(RecordKind.LEDGER_KEY, ledger_id, value=KEY), identity])
    assert [directory.ledgers[ledger_id].identity for ledger_id in bodies] == [b"identity", None, None]


def test_replay_flushes_when_the_cache_is_full(storage: LedgerStorage, directory: DirectoryStorage) -> None:
    storage.replay([record(RecordKind.LEDGER_KEY, 1, value=KEY)])
    count = 1000
    storage.replay([record(RecordKind.ENTRY, 1, e) for e in range(count)])
    assert directory.loader.load_last_entry_id(1) >= 511
    storage.flush_all()
    assert list(directory.loader.load_entry_ids(1)) == list(range(count))
    huge = JournalRecord(RecordKind.ENTRY, 1, 0, entry_of(1, 0, bytes(200 * KIB)), 0)
    storage.replay([huge] * 3)
    storage.flush_all()
    assert directory.loader.load_entries([(1, 0)]) == [huge.body]


def test_read_ahead_looks_up_few_entries_if_they_are_large(tmp_path, monkeypatch, request) -> None:
    storage = LedgerStorage(StorageSettings([tmp_path], [tmp_path], 256 * KIB, 4096 * KIB), FaultyFs())
    storage.open()
    request.addfinalizer(storage.close)
    (directory,) = storage.directories
    for entry_id in range(12):
        add(directory, 1, entry_id, bytes(50 * KIB))
        flush(directory)
    get, counts = LocationsIndex.get, []
    monkeypatch.setattr(
        LocationsIndex, "get", lambda index, keys: counts.append(len(keys)) or get(index, keys)
    )
    for entry_id in range(2):
        directory.loader.load_entries([(1, entry_id)])
    assert counts == [1, 1, 8]
    assert [directory.cached_entry(1, entry_id) is not None for entry_id in (2, 3, 4)] == [True, True, False]


def test_freed_caches_keep_an_arena_only_while_a_journal_needs_it(directory: DirectoryStorage) -> None:
    assert directory.active.put(1, 0, entry_of(1, 0))
    queued = directory.active.view[4 : directory.active.used]
    directory.rotate()
    arenas = [weakref.ref(arena) for arena in (queued.obj, directory.active.view.obj)]
    directory.free_caches()
    assert queued == entry_of(1, 0)
    del queued
    assert [arena() for arena in arenas] == [None, None]
