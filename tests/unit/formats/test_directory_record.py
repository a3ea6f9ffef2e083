"""The record of a bookie's ledger directories: its encoding, and the epochs that identify stale disks."""

import random
import zlib
from contextlib import suppress

import numpy as np
import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats.directory_record import DirectoryEntry, DirectoryRecord, ServiceState, decode, encode

OFFLINE = DirectoryEntry(
    ServiceState.OFFLINE, 3, 1000, "I/O error", ("/a", "/b"), np.array([1, 5]), np.array([5]), complete=True
)
RECORD = DirectoryRecord(7, (DirectoryEntry(), OFFLINE))


def test_a_record_is_decoded_as_it_was_encoded():
    found = decode(encode(RECORD))
    assert encode(found) == encode(RECORD)
    entry = found.entries[1]
    assert (found.epoch, entry.reason, entry.mounts) == (7, "I/O error", ("/a", "/b"))
    assert (entry.stored.tolist(), entry.fenced.tolist()) == ([1, 5], [5])


def test_every_changed_or_missing_byte_is_detected():
    data = encode(RECORD)
    for at in range(len(data)):
        for corrupt in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]):
            with pytest.raises(CorruptDataError):
                decode(corrupt)


@pytest.mark.slow
def test_random_content_with_a_valid_checksum_raises_no_other_error():
    chance, decoded = random.Random(1), 0
    for _ in range(2000):
        body = bytearray(encode(RECORD)[:-4])
        body[chance.randrange(len(body))] = chance.randrange(256)
        with suppress(CorruptDataError):
            decoded += decode(bytes(body) + zlib.crc32(body).to_bytes(4)) is not None
    assert 0 < decoded < 2000


@pytest.mark.parametrize(("now_ms", "epoch"), [(5000, 5000), (2, 8)])
def test_a_disk_joins_at_the_current_time_unless_the_clock_is_behind(now_ms, epoch):
    record = RECORD.with_joined(0, DirectoryEntry(), now_ms)
    assert (record.epoch, record.joined(0), record.joined(1), record.joined(2)) == (epoch, epoch, 3, 0)
