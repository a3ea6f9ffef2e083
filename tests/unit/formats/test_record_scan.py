"""The scan that a scrub uses finds every intact record, whatever surrounds it."""

import random
from typing import Any

import numpy as np
import pytest

from bkctl.formats import record_scan
from bkctl.formats.entry import HEADER, Digester
from bkctl.formats.entry_log import ENTRY_HEAD, ENTRY_ROW, pack_ledgers_map
from bkctl.formats.journal import RecordKind, fence_record, filler_record
from bkctl.formats.record_scan import AFTER_GAP, HAS_CRC, ROW
from bkctl.native import python_implementations
from bkctl.types import DigestType
from tests.support.packing import pack_entries

pytestmark = pytest.mark.slow


def record(entry_id: int, size: int = 50, digest: DigestType = DigestType.CRC32C) -> bytes:
    payload = random.Random(entry_id).randbytes(size)
    (entry,), _ = pack_entries(Digester(digest, b""), 7, entry_id, entry_id - 1, 0, [payload])
    return len(entry).to_bytes(4) + entry


def found(loops: Any, data: bytes, after: int = 0) -> tuple[list[tuple[int, int]], int, bool]:
    rows, position, in_gap = loops.scan_records(data, 0, after, False)
    return np.frombuffer(rows, ROW)[["entry_id", "flags"]].tolist(), position, in_gap


@pytest.mark.parametrize("digest", DigestType)
def test_only_an_intact_entry_with_a_crc_matches(loops: Any, digest: DigestType) -> None:
    for size in (*range(20), *range(327, 345), 672, 1000, 5003):  # the C loop takes 336 bytes at once
        entry = record(1, size, digest)[4:]
        assert loops.has_crc(entry) == (digest in (DigestType.CRC32, DigestType.CRC32C))
        for at in {0, 31, 32, len(entry) - 1} - {len(entry)}:
            assert not loops.has_crc(entry[:at] + bytes([entry[at] ^ 4]) + entry[at + 1 :])
    assert not loops.has_crc(b"")


@pytest.mark.parametrize("seed", range(20))
def test_a_head_is_found_at_any_position_if_its_record_ends_in_time(seed: int) -> None:
    chance = random.Random(seed)
    before = chance.randbytes(chance.randrange(5000))
    data = before + record(3)
    expected = (len(before) + 4, len(record(3)) - 4, 7, 3, 0)
    for size in range(len(record(3))):
        heads = record_scan.find_heads(data[: len(before) + size], len(data)).tolist()
        assert heads == [expected] * (size >= record_scan.HEAD_BYTES)
    assert not record_scan.find_heads(data, len(data) - 1).size
    assert not record_scan.find_heads(data[:seed], len(data)).size


def test_fillers_and_padding_are_no_gap(loops: Any) -> None:
    data = record(0) + filler_record(100, 512) + fence_record(7) + b"\xf0" * 99
    data += record(1, digest=DigestType.MAC) + pack_ledgers_map({7: 100})
    assert found(loops, data) == ([(0, HAS_CRC), (1, 0)], len(data), False)


@pytest.mark.parametrize("junk", [bytes(700), b"\xff" * 700, b"\x7f" + record(9)[1:]])
def test_the_scan_continues_after_a_gap(loops: Any, junk: bytes) -> None:
    assert found(loops, record(0) + junk + record(1))[0] == [(0, HAS_CRC), (1, HAS_CRC | AFTER_GAP)]


def test_a_partial_record_is_a_gap_only_at_the_end_of_the_file(loops: Any) -> None:
    data = record(0) + record(1)[:-10]
    assert found(loops, data, after=10) == ([(0, HAS_CRC)], len(record(0)), False)
    assert found(loops, data, after=9)[::2] == ([(0, HAS_CRC)], True)


def test_both_implementations_agree_on_corrupt_input(loops: Any) -> None:
    chance, reference = random.Random(1), python_implementations[record_scan.scan_records.__name__]
    intact = b"".join(record(n, 7 * n, DigestType(n % 4 + 1)) + fence_record(7) for n in range(8))
    for _ in range(300):
        data = bytearray(intact[: chance.randrange(1, len(intact))])
        for _ in range(chance.randrange(8)):
            data[chance.randrange(len(data))] = chance.choice((0, 1, 0x80, 0xF0, 0xFF))
        arguments = (
            bytes(data),
            chance.choice((0, 0, 5, 5000)),
            chance.choice((0, 3, 1 << 40)),
            chance.random() < 0.5,
        )
        assert loops.scan_records(*arguments) == reference(*arguments)
    with pytest.raises(ValueError, match="negative"):
        loops.scan_records(intact, -1, 0, False)


@pytest.mark.parametrize("size", [50, 100_000])
def test_the_entries_without_a_matching_crc_are_listed(loops: Any, size: int) -> None:
    entries = [record(entry_id, size)[4:] for entry_id in range(5)]
    assert loops.without_crc(entries) == []
    entries[1], entries[4] = entries[1][:-1], b""
    assert loops.without_crc(iter(entries)) == [entries[1], b""]


@pytest.mark.parametrize("kind", [kind for kind in RecordKind if kind is not RecordKind.ENTRY])
@pytest.mark.parametrize("ledger_id", [7, -1], ids=["unsealed", "sealed"])
def test_no_other_record_of_a_journal_is_a_gap(loops, kind, ledger_id):
    other = ENTRY_HEAD.pack(48, ledger_id, kind) + bytes(range(32))
    data = record(0) + other + record(1)
    assert found(loops, data) == ([(0, HAS_CRC), (1, HAS_CRC)], len(data), False)


def test_random_bytes_in_a_gap_do_not_hide_the_records_behind_them(loops):
    false_head = (100).to_bytes(4) + HEADER.pack(3**37, 5**27, 7**21, 11**17)
    data = record(0) + b"\x7f" + false_head + record(1) + record(2)
    assert found(loops, data)[0] == [(0, HAS_CRC), (1, HAS_CRC | AFTER_GAP), (2, HAS_CRC)]


@pytest.mark.parametrize("seed", range(10))
def test_each_entry_is_matched_with_its_own_crc_type(loops: Any, seed: int) -> None:
    chance, data, spans, expected = random.Random(seed), b"", [], []
    for entry_id in range(100):
        digest = chance.choice(list(DigestType))
        entry = bytearray(record(entry_id, chance.choice((0, 1, 50, 5000, 20_000)), digest)[4:])
        match chance.randrange(4):
            case 0:
                entry[chance.randrange(len(entry))] ^= 1
                expected.append(None)
            case 1:
                del entry[chance.randrange(min(len(entry), 45)) :]
                expected.append(None)
            case _:
                expected.append(digest if digest in record_scan.CRC_TYPES else None)
        spans.append((len(data), len(entry)))
        data += entry
    offsets, sizes = np.array(spans).T.copy()
    assert [record_scan.CRC_TYPES[n] for n in loops.match_crcs(data, offsets, sizes)] == expected
    assert loops.match_crcs(data, offsets[:0], sizes[:0]) == b""


@pytest.mark.parametrize(
    ("offsets", "sizes"),
    [
        ([-1], [1]),
        ([0], [-1]),
        ([0], [101]),
        ([101], [0]),
        ([2**63 - 1], [2**63 - 1]),
        ([0, 1], [1]),
        ([0], []),
    ],
)
def test_no_crc_is_computed_outside_the_data(loops: Any, offsets: list[int], sizes: list[int]) -> None:
    with pytest.raises(ValueError, match=r"outside|zip"):
        loops.match_crcs(bytes(100), np.array(offsets, np.int64), np.array(sizes, np.int64))


@pytest.mark.parametrize("seed", range(10))
def test_a_split_ends_before_the_first_record_that_is_invalid_or_incomplete(loops: Any, seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(100):
        data = chance.randbytes(first := chance.randrange(5))
        count_max, size_max = chance.choice((0, 3, 2**62)), chance.choice((-1, 40, 2**40))
        rows, end, is_valid = [], first, True
        for count in range(chance.randrange(8)):
            size = chance.choice((16, 17, 40, 41, 300) * 4 + (0, 15, -1, -(2**31), 2**31 - 1))
            ids = [chance.choice((0, 7, 2**63 - 1) * 3 + (-1, -(2**63))) for _ in range(2)]
            at = len(data) + 4
            data += ENTRY_HEAD.pack(size, *ids) + chance.randbytes(size - 16 if 16 <= size <= 300 else 0)
            if is_valid := is_valid and 16 <= size <= min(size_max, 300) and count < count_max:
                rows += [(at, size, *ids)] * (min(ids) >= 0)
                end = len(data)
        data += record(1)[: chance.randrange(len(record(1)))] * is_valid
        packed, reached = loops.split_entries(data, first, count_max, size_max)
        assert (list(ENTRY_ROW.iter_unpack(packed)), reached) == (rows, end)


@pytest.mark.parametrize(("at", "count_max"), [(-1, 1), (101, 1), (2**63 - 1, 1), (0, -1)])
def test_a_split_cannot_start_outside_the_data(loops: Any, at: int, count_max: int) -> None:
    with pytest.raises(ValueError, match="outside"):
        loops.split_entries(bytes(100), at, count_max, 100)
