"""Corrupt records of log streams, and the compiled form of their loop."""

import random
import struct
from types import SimpleNamespace

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats.log_record import (
    PAYLOAD_BYTES_MAX,
    RECORD_SET,
    Codec,
    open_entry,
    pack_record,
    pack_records,
    pack_set,
    seal,
)

PAYLOADS = [b"one", b"", b"three" * 100]
RECORDS = pack_records(PAYLOADS, [5, 5, 1 << 62], 1)


def test_records_are_split(loops: SimpleNamespace) -> None:
    metas, txids, payloads = loops.split_records(RECORDS)
    assert (metas, txids, payloads) == ([1 << 16, 2 << 16, 3 << 16], [5, 5, 1 << 62], PAYLOADS)
    assert loops.split_records(b"") == ([], [], [])


def test_records_are_packed(loops: SimpleNamespace) -> None:
    one = struct.pack(">qqi", 7 << 16, -5, 3) + b"one"
    assert loops.pack_records([b"one"], [-5], 7) == one
    assert loops.pack_records([b"one", b""], [-5, 9], 7) == one + struct.pack(">qqi", 8 << 16, 9, 0)
    assert loops.pack_records([], [], 1) == b""
    for payloads, txids in ([b"one"], []), ([None], [1]), ([b"one"], [1 << 63]), ([b"one"], ["1"]):
        with pytest.raises((ValueError, TypeError, OverflowError, struct.error)):
            loops.pack_records(payloads, txids, 1)


def test_payloads_are_measured(loops: SimpleNamespace) -> None:
    for some in (list, tuple):
        assert loops.payload_sizes(some([b"one", b"", b"three"])) == (8, 5)
        assert loops.payload_sizes(some([b"one", bytearray(b"two")])) is None
        assert loops.payload_sizes(some([])) == (0, 0)
    assert loops.payload_sizes(b"one") is None
    with pytest.raises(TypeError):
        loops.payload_sizes(3)


def test_records_that_do_not_fill_their_entry_are_corrupt(loops: SimpleNamespace) -> None:
    whole = {0, 23, 43, len(RECORDS)}
    for end in range(len(RECORDS)):
        assert (loops.split_records(RECORDS[:end]) is None) == (end not in whole), end
    for length in (-1, 1 << 30, -(1 << 31)):
        assert loops.split_records(struct.pack(">qqi", 0, 0, length) + b"payload") is None


@pytest.mark.parametrize("codec", Codec)
def test_corruption_is_reported_and_nothing_else_happens(codec: Codec) -> None:
    """Whatever bytes change: the entry is refused, or has other records."""
    entry = seal(RECORDS + pack_records([pack_set(PAYLOADS, codec)], [7], 4), codec)
    chance = random.Random(1)
    for _ in range(2000):
        broken = bytearray(entry)
        for _ in range(chance.randrange(1, 4)):
            broken[chance.randrange(len(broken))] = chance.randrange(256)
        try:
            open_entry(bytes(broken[: chance.choice((len(broken), chance.randrange(len(broken))))]))
        except CorruptDataError:
            pass


@pytest.mark.slow
@pytest.mark.parametrize(("members", "sets"), [([bytes(8_000_000)], 250), ([b""] * 100_000, 3)])
def test_the_record_sets_of_an_entry_share_one_limit(members: list[bytes], sets: int) -> None:
    one = pack_record(pack_set(members, Codec.LZ4), 1, 1, RECORD_SET)
    assert len(open_entry(seal(one, Codec.LZ4))) == len(members)
    with pytest.raises(CorruptDataError, match="its record sets expand to"):
        open_entry(seal(one * sets, Codec.LZ4))


@pytest.mark.slow
def test_the_largest_set_that_a_writer_accepts_is_read() -> None:
    members = [b""] * ((PAYLOAD_BYTES_MAX - 16) // 4)
    assert len(open_entry(seal(pack_record(pack_set(members), 1, 1, RECORD_SET)))) == len(members)
