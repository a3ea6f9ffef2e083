"""Writing, reading and scanning entry logs; broken bytes give one clear error."""

import errno
import os
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as fmt
from bkctl.formats.index import entry_key
from bkctl.storage.entry_log import EntryLocation, EntryLogReader, log_ids
from bkctl.storage.entry_log_writer import EntryLogWriter
from bkctl.storage.fs import OsFs
from bkctl.storage.index.keys import KEY
from tests.unit.storage.watched_cache import WatchedCache

Record = tuple[int, int, bytes]  # ledger id, entry id, payload


def append(writer: EntryLogWriter, records: Sequence[Record]) -> list[int]:
    """Put `records` (ascending ids) into an arena back to front, and append them in order."""
    entries = [entry_key(ledger_id, entry_id) + payload for ledger_id, entry_id, payload in records]
    arena, positions = b"", []
    for entry in reversed(entries):
        positions.insert(0, len(arena))
        arena += len(entry).to_bytes(4, "big") + entry
    sizes = [4 + len(entry) for entry in entries]
    keys = np.array([entry[:16] for entry in entries], KEY)
    return writer.append(memoryview(arena), keys, np.array(positions, np.int64), np.array(sizes)).tolist()


@pytest.fixture
def writer(tmp_path: Path) -> Iterator[EntryLogWriter]:
    writer = EntryLogWriter(tmp_path, OsFs(), log_bytes_max=2048)
    yield writer
    writer.close()


def entry_ids_in(directory: Path, log_id: int) -> list[int]:
    data = (directory / fmt.file_name(log_id)).read_bytes()
    return [entry.entry_id for entry in fmt.scan(lambda at, size: data[at : at + size], len(data))]


def records_of(ledger_ids: Sequence[int], count: int, size: int = 100) -> list[Record]:
    return [(i, e, bytes([i, e]) * (size // 2)) for i in ledger_ids for e in range(count)]


def test_appended_entries_are_read_back_by_their_locations(tmp_path: Path, writer: EntryLogWriter) -> None:
    records = records_of([3, 5, 9], 20)
    locations = append(writer, records)
    writer.force()
    reader = EntryLogReader(tmp_path, OsFs())
    assert locations[0] == fmt.pack_location(0, 1028)
    for location, (ledger_id, entry_id, payload) in zip(locations, records, strict=True):
        entry = reader.entry(EntryLocation(location, ledger_id, entry_id))
        assert entry == entry_key(ledger_id, entry_id) + payload


def test_a_full_log_is_sealed_with_its_ledgers_map_and_the_newest_is_not(
    tmp_path: Path, writer: EntryLogWriter
) -> None:
    records = records_of([3, 5, 9], 20)
    append(writer, records)
    writer.force()
    ids = log_ids(tmp_path, OsFs())
    assert len(ids) == 8
    found = []
    for log_id in ids:
        data = (tmp_path / fmt.file_name(log_id)).read_bytes()
        entries = list(
            fmt.scan(lambda position, size, data=data: data[position : position + size], len(data))
        )  # type: ignore[misc]
        found += [(e.ledger_id, e.entry_id, e.entry[16:]) for e in entries]
        header = fmt.unpack_header(data)
        if log_id == ids[-1]:
            assert header == fmt.Header()
            continue
        assert header.ledgers_map_offset <= 2048
        ledger_bytes: dict[int, int] = {}
        for e in entries:
            ledger_bytes[e.ledger_id] = ledger_bytes.get(e.ledger_id, 0) + 4 + len(e.entry)
        assert fmt.unpack_ledgers_map(data[header.ledgers_map_offset :], header) == ledger_bytes
    assert found == records
    assert (tmp_path / "lastId").read_bytes() == b"%x\n" % ids[-1]


def test_no_log_is_created_in_a_directory_that_has_replaced_the_writers(tmp_path: Path) -> None:
    """As a mount point does when its disk is unmounted in the middle of a flush."""
    place = tmp_path / "current"
    place.mkdir()
    fs = OsFs()
    fs.pin(place)
    writer = EntryLogWriter(place, fs, log_bytes_max=2048)
    append(writer, records_of([1], 3))
    place.rename(tmp_path / "gone")
    place.mkdir()
    append(writer, records_of([2], 100))
    assert len(log_ids(tmp_path / "gone", OsFs())) > 1
    assert list(place.iterdir()) == []
    writer.close()


def test_an_entry_larger_than_a_log_gets_one_of_its_own(tmp_path: Path, writer: EntryLogWriter) -> None:
    append(writer, [(1, 0, b"a"), (1, 1, bytes(5000)), (1, 2, b"b")])
    assert [entry_ids_in(tmp_path, log_id) for log_id in log_ids(tmp_path, OsFs())] == [[0], [1], [2]]


def test_a_log_of_an_earlier_run_is_never_appended_to(tmp_path: Path) -> None:
    """After a crash, an unsealed log stays as it is, and so does an empty one."""
    for run in range(3):
        writer = EntryLogWriter(tmp_path, OsFs(), log_bytes_max=2048)
        (location,) = append(writer, [(1, run, b"x")])
        writer.force()
        writer.close()
        assert fmt.unpack_location(location) == (run, 1028)
    (tmp_path / "a.log").write_bytes(b"")
    writer = EntryLogWriter(tmp_path, OsFs(), log_bytes_max=2048)
    assert fmt.unpack_location(append(writer, [(1, 9, b"x")])[0])[0] == 0xB
    assert (tmp_path / "a.log").read_bytes() == b""
    assert entry_ids_in(tmp_path, 0xA) == []
    writer.close()


@pytest.mark.parametrize(
    ("files", "last_id", "next_id"),
    [
        ([], None, 0),
        ([], b"5\n", 6),
        ([], b"0\n", 1),
        (["0.log", "1.log"], None, 2),
        (["0.log", "1.log"], b"", 61),
        ([], b"no number\n", 61),
        (["ff.log"], b"", 0x100),
        (["0.log", "1.log"], b"7\n", 8),
        (["0.log"], b"0\n", 1),
        (["5.log"], b"3\n", 6),
        (["4.log", "5.log.4.compacted"], None, 6),
        (["7ffffffe.log"], None, 0x7FFFFFFF),
        (["7fffffff.log"], None, 0),
        (["0.log", "7fffffff.log"], None, 1),
        (["1.log", "7ffffffe.log", "zz.log", "1.log.compacting"], b"7ffffffe\n", 0x7FFFFFFF),
    ],
)
def test_the_id_of_a_new_log_follows_from_last_id_and_the_existing_files(
    tmp_path: Path, monkeypatch, files: list[str], last_id: bytes | None, next_id: int
) -> None:
    now = datetime(2026, 1, 1, 0, 1, tzinfo=UTC)
    monkeypatch.setattr("bkctl.storage.entry_log_writer.now_ms", lambda: int(now.timestamp() * 1000))
    for name in files:
        (tmp_path / name).touch()
    if last_id is not None:
        (tmp_path / "lastId").write_bytes(last_id)
    writer = EntryLogWriter(tmp_path, OsFs(), log_bytes_max=2048)
    (location,) = append(writer, [(1, 0, b"x")])
    assert fmt.unpack_location(location)[0] == next_id
    writer.close()


def test_entries_of_any_size_are_read_even_when_the_first_guess_is_short(tmp_path: Path) -> None:
    writer = EntryLogWriter(tmp_path, OsFs(), log_bytes_max=1 << 20)
    records = [(1, e, bytes([e]) * size) for e, size in enumerate((0, 1, 4072, 4080, 4096, 100_000, 3))]
    locations = append(writer, records)
    reader = EntryLogReader(tmp_path, OsFs())
    wanted = [EntryLocation(location, 1, e) for e, location in enumerate(locations)]
    expected = [entry_key(1, e) + payload for _, e, payload in records]
    assert [reader.entry(one) for one in wanted] == expected
    assert reader.extract_entries(wanted, *reader.read_windows([wanted], 1)) == expected
    writer.close()


def test_more_logs_than_open_files_are_read(tmp_path: Path) -> None:
    writer = EntryLogWriter(tmp_path, OsFs(), log_bytes_max=1)
    locations = append(writer, records_of([1], 200, 10))
    writer.close()
    reader = EntryLogReader(tmp_path, OsFs())
    for _ in range(2):
        for entry_id, location in enumerate(locations):
            assert reader.entry(EntryLocation(location, 1, entry_id))[:16] == entry_key(1, entry_id)
    reader.close()


def test_a_location_with_another_entry_or_none_is_reported_as_corrupt(
    tmp_path: Path, writer: EntryLogWriter
) -> None:
    locations = append(writer, records_of([1], 3))
    reader = EntryLogReader(tmp_path, OsFs())
    for wanted in (
        EntryLocation(locations[0], 1, 1),
        EntryLocation(locations[0], 2, 0),
        EntryLocation(locations[0] + 1, 1, 0),
        EntryLocation(locations[2] + 500, 1, 2),
        EntryLocation(0, 1, 0),
        EntryLocation(1024, 1, 0),
        EntryLocation(-1, 1, 0),
        EntryLocation(1 << 63, 1, 0),
    ):
        with pytest.raises(CorruptDataError):
            reader.entry(wanted)
    with pytest.raises(FileNotFoundError):
        reader.entry(EntryLocation(fmt.pack_location(77, 1028), 1, 0))


def test_an_entry_that_the_file_cuts_off_is_corrupt(tmp_path: Path, writer: EntryLogWriter) -> None:
    locations = append(writer, [(1, 0, bytes(100))])
    path = tmp_path / "0.log"
    data = path.read_bytes()
    for size in range(1024, len(data)):
        path.write_bytes(data[:size])
        with pytest.raises(CorruptDataError):
            EntryLogReader(tmp_path, OsFs()).entry(EntryLocation(locations[0], 1, 0))


def scanned(data: bytes) -> list[tuple[int, int]]:
    entries = fmt.scan(lambda position, size: data[position : position + size], len(data))
    return [(e.ledger_id, e.entry_id) for e in entries]


def log_of(*parts: bytes) -> bytes:
    return fmt.pack_header() + b"".join(parts)


def record(ledger_id: int, entry_id: int, size: int = 20) -> bytes:
    return (16 + size).to_bytes(4, "big") + entry_key(ledger_id, entry_id) + b"\xf0" * size


def test_a_scan_passes_over_padding_and_zeros() -> None:
    first, second = record(1, 0), record(1, 1, 300)
    for gap in range(1, 40):
        assert scanned(log_of(first, bytes(gap), second, bytes(gap))) == [(1, 0), (1, 1)]
    padding = b"\xf0" * (4096 - 1024 - len(first))
    assert scanned(log_of(first, padding, second)) == [(1, 0), (1, 1)]


def test_a_scan_of_a_torn_log_ends_with_the_last_whole_entry() -> None:
    whole = log_of(record(1, 0), record(1, 1, 3000), record(1, 2))
    assert scanned(whole) == [(1, 0), (1, 1), (1, 2)]
    for size in (*range(1024, 1100), *range(len(whole) - 50, len(whole))):
        assert scanned(whole[:size]) == [(1, 0), (1, 1), (1, 2)][: len(scanned(whole[:size]))]
    assert scanned(whole[:-1]) == [(1, 0), (1, 1)]
    assert scanned(whole[:1063]) == []
    assert scanned(b"") == []


def test_a_scan_crosses_its_window_at_any_place() -> None:
    entries = [(7, e) for e in range(1500)]
    assert scanned(log_of(*(record(7, e, 2000 + e % 97) for _, e in entries))) == entries


def test_a_scan_reports_a_negative_or_excessive_size_as_corruption() -> None:
    for broken in (b"\xff\xff\xff\xff", b"\x80\0\0\0"):
        data = log_of(record(1, 0), broken, bytes(100))
        entries = fmt.scan(lambda position, size, data=data: data[position : position + size], len(data))  # type: ignore[misc]
        assert next(entries).entry_id == 0
        with pytest.raises(CorruptDataError, match="position 1064"):
            next(entries)
    data = log_of(record(1, 0, 500))
    with pytest.raises(CorruptDataError, match="516 bytes"):
        list(
            fmt.scan(lambda position, size: data[position : position + size], len(data), entry_bytes_max=515)
        )


@settings(deadline=None)
@given(st.binary(max_size=3000), st.binary(max_size=40))
def test_a_scan_of_arbitrary_bytes_ends_or_reports_corruption(tail: bytes, head: bytes) -> None:
    for data in (log_of(tail), head + tail):
        try:
            assert len(scanned(data)) <= len(data)
        except CorruptDataError:
            assert data


@settings(deadline=None)
@given(st.binary(max_size=200), st.integers(-(2**31), 2**31 - 1))
def test_a_ledgers_map_of_arbitrary_bytes_is_reported_as_corrupt(data: bytes, count: int) -> None:
    header = fmt.Header(ledgers_map_offset=1024, ledgers_count=count)
    with pytest.raises(CorruptDataError):
        fmt.unpack_ledgers_map(data, header)


def test_a_cut_or_changed_ledgers_map_is_corrupt() -> None:
    data = fmt.pack_ledgers_map({i: i + 1 for i in range(3)})
    header = fmt.Header(ledgers_map_offset=1024, ledgers_count=3)
    assert fmt.unpack_ledgers_map(data, header) == {0: 1, 1: 2, 2: 3}
    assert fmt.unpack_ledgers_map(data + bytes(9), header) == {0: 1, 1: 2, 2: 3}
    for size in range(len(data)):
        with pytest.raises(CorruptDataError):
            fmt.unpack_ledgers_map(data[:size], header)
    for header in (
        fmt.Header(ledgers_map_offset=1024, ledgers_count=2),
        fmt.Header(version=0, ledgers_map_offset=1024, ledgers_count=3),
        fmt.Header(),
    ):
        with pytest.raises(CorruptDataError):
            fmt.unpack_ledgers_map(data, header)


@pytest.mark.parametrize("data", [b"", b"BKLO", b"BKLE" + bytes(1020), b"BKLO\0\0\0\2" + bytes(1016)])
def test_a_short_or_unknown_header_is_reported_as_corrupt(data: bytes) -> None:
    with pytest.raises(CorruptDataError, match="entry log header"):
        fmt.unpack_header(data)


def test_an_entry_that_reaches_past_the_end_is_corruption_in_a_sealed_log_only() -> None:
    torn = log_of(record(7, 0, 100))[:-1]
    assert scanned(torn) == []
    seal, at = fmt.pack_seal(fmt.HEADER_BYTES, 0)
    sealed = torn[:at] + seal + torn[at + len(seal) :]
    with pytest.raises(CorruptDataError, match="reach past its end"):
        scanned(sealed)


@pytest.mark.parametrize("sizes", [[100] * 3000, [20, 5000, 101, 4096] * 700], ids=["alike", "different"])
def test_records_are_written_in_the_order_of_their_keys(
    tmp_path: Path, loops: Any, monkeypatch: pytest.MonkeyPatch, sizes: list[int]
) -> None:
    """Short pieces that lie scattered, and long ones, in more than one write."""
    monkeypatch.setattr("bkctl.storage.entry_log_writer.gather_records", loops.gather_records)
    parts = [n.to_bytes(4) * (size // 4) + bytes(size % 4) for n, size in enumerate(sizes)]
    starts = np.cumsum([0, *sizes[:-1]])
    order = np.array([*range(1, len(sizes), 2), *range(0, len(sizes), 2)])
    order[-50:] = sorted(order[-50:])  # some are neighbours
    keys = [bytes(8) + n.to_bytes(8) for n in range(len(sizes))]
    log = EntryLogWriter(tmp_path, OsFs(), log_bytes_max=1 << 30)
    locations = log.append(
        memoryview(b"".join(parts)), np.array(keys, KEY), starts[order], np.array(sizes)[order]
    )
    log.close()
    written = (tmp_path / "0.log").read_bytes()[1024:]
    assert written == b"".join(parts[n] for n in order)
    assert locations[:2].tolist() == [1028, 1028 + sizes[order[0]]]


class FailingWriteBack(OsFs):
    """Like the kernel, this reports a write error once, so that a later sync succeeds."""

    failed = False

    def write_back(self, fd):
        if not self.failed:
            self.failed = True
            raise OSError(errno.EIO, os.strerror(errno.EIO))


def test_a_log_receives_nothing_more_after_a_failed_write_back(tmp_path):
    writer, step = (
        EntryLogWriter(tmp_path, FailingWriteBack(), log_bytes_max=1 << 30),
        [(1, 1, bytes(300_000))],
    )
    append(writer, [(1, 0, b"forced")])
    writer.force()
    with pytest.raises(OSError, match="Input/output"):
        append(writer, step)
    assert [location >> 32 for location in append(writer, step)] == [1]
    writer.close()


def test_the_page_cache_keeps_the_newest_bytes_of_all_logs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bkctl.storage.page_cache.DROPPED_BYTES", 1000)
    fs = WatchedCache()
    writer = EntryLogWriter(tmp_path, fs, log_bytes_max=2500)
    for entry_id in range(5):  # a log has room for two of these
        append(writer, [(1, entry_id, bytes(680))])
        writer.force()
    assert not fs.dropped
    writer.page_cache.keep(9, 0, (256 << 20) - 3000)  # a newer log leaves 3,000 bytes of the window
    writer.close()
    assert fs.dropped == [("0.log", 0, 1000), ("0.log", 1000, 1000), ("0.log", 2000, 424), ("1.log", 0, 1000)]
