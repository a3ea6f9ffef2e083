"""Entries of a stream as a reader gets them, and the compiled form of the loop over their records."""

import struct
from types import SimpleNamespace

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_record import Codec, control_record, end_record, pack_records, pack_set, seal
from bkctl.formats.log_segment import LogSegment
from bkctl.streams.reader_state import LogRecord, Pause, ReaderState, ReadSegment
from bkctl.types import LedgerId

PAYLOADS = [b"one", b"", b"three" * 100]
RECORDS = pack_records(PAYLOADS, [5, 5, 1 << 62], 8)
SEGMENT = LogSegment(LedgerId(3), 1, 5)
FOUND = [
    LogRecord(Dlsn(2, 9, 0), 5, b"one", 107),
    LogRecord(Dlsn(2, 9, 1), 5, b"", 108),
    LogRecord(Dlsn(2, 9, 2), 1 << 62, b"three" * 100, 109),
]


@pytest.mark.parametrize("before", [2**63 - 10, 2**63 - 1, 2**63 + 5])
def test_sequence_ids_do_not_overflow(loops: SimpleNamespace, before: int) -> None:
    records = loops.user_records(RECORDS, 2, 9, before, Dlsn, LogRecord)
    assert [record.sequence_id - before for record in records] == [8, 9, 10]


def test_records_for_users_are_read(loops: SimpleNamespace) -> None:
    found = loops.user_records(RECORDS, 2, 9, 99, Dlsn, LogRecord)
    assert found == FOUND
    assert {type(record) for record in found} == {LogRecord}
    assert {type(record.dlsn) for record in found} == {Dlsn}
    assert [hash(record) for record in found] == [hash(record) for record in FOUND]
    assert loops.user_records(b"", 2, 9, 99, Dlsn, LogRecord) == []


def test_other_records_and_corrupt_ones_are_left_to_others(loops: SimpleNamespace) -> None:
    whole = {0, 23, 43, len(RECORDS)}
    for end in range(len(RECORDS)):
        assert (loops.user_records(RECORDS[:end], 2, 9, 99, Dlsn, LogRecord) is None) == (end not in whole), (
            end
        )
    for length in (-1, 1 << 30, -(1 << 31)):
        assert loops.user_records(struct.pack(">qqi", 0, 0, length), 2, 9, 99, Dlsn, LogRecord) is None
    for other in control_record(5, 10), end_record(10):
        assert loops.user_records(RECORDS + other, 2, 9, 99, Dlsn, LogRecord) is None


@pytest.mark.parametrize("codec", Codec)
def test_a_reader_gets_what_is_for_users(codec: Codec) -> None:
    reading = ReaderState()
    assert reading.listed([SEGMENT]) == ReadSegment(SEGMENT, 0)
    members = seal(pack_records([b"a"], [1], 1) + struct.pack(">qqi", 2 << 16 | 4, 1, 0), codec)
    with pytest.raises(CorruptDataError, match="segment 1, entry 0 of ledger 3: a record set is too short"):
        reading.entry(0, members)
    together = pack_set([b"b", b"c"], codec)
    mixed = pack_records([b"a"], [1], 1) + struct.pack(">qqi", 2 << 16 | 4, 1, len(together)) + together
    found = reading.entry(0, seal(mixed + control_record(1, 3), codec))
    assert [(record.dlsn, record.payload, record.sequence_id) for record in found] == [
        (Dlsn(1, 0, 0), b"a", 0),
        (Dlsn(1, 0, 1), b"b", 1),
        (Dlsn(1, 0, 2), b"c", 2),
    ]
    assert [r.sequence_id for r in reading.entry(1, seal(pack_records([b"d"], [1], 4), codec))] == [3]
    assert reading.entry(2, seal(end_record(4), codec)) == []
    assert reading.listed([SEGMENT]) is Pause.END
