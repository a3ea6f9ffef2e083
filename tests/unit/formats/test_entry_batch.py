"""The compiled pass over a batch agrees with its reference and with the check of a single entry."""

import random
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl import native
from bkctl.errors import CorruptDataError, DigestMatchError, NoSuchEntryError
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.entry_batch import EntryBatch, entries_among, total_size
from bkctl.formats.request_v2 import pack_records
from bkctl.quorum.reads import Entry
from bkctl.types import DigestType
from tests.support.packing import pack_entries

LEDGER_ID, FIRST = 7, 2**40
SIZES = (0, 1, 7, 8, 100, 335, 336, 337, 1024, 5000)  # the CRC32C has lanes from 336 bytes on


def damaged(body, drawn):
    """Return the entry, or one of the ways in which it can be wrong."""
    at = drawn.randrange(len(body))
    flipped = body[:at] + bytes([body[at] ^ 1 << drawn.randrange(8)]) + body[at + 1 :]
    return drawn.choice([body] * 6 + [flipped, flipped, body[:at], body + b"\0", b""])


def batch_of(digester, drawn):
    bodies, length = [], 0
    for entry_id in range(FIRST, FIRST + drawn.randrange(30)):
        ledger_id = drawn.choice([LEDGER_ID] * 15 + [LEDGER_ID + 1])
        entry_id += drawn.choice([0] * 15 + [1])
        lac, payload = drawn.randrange(-1, entry_id), drawn.randbytes(drawn.choice(SIZES))
        (body,), length = pack_entries(digester, ledger_id, entry_id, lac, length, [payload])
        bodies.append(damaged(body, drawn))
    return bodies


def opened_singly(digester, entry_id, body):
    try:
        return Entry(entry_id, digester.open_entry(body, LEDGER_ID, entry_id), *read_header(body)[2:])
    except DigestMatchError:
        return None


def invalid_among(loops, digester, entry_ids, entries):
    return loops.verify_batch(digester._digest, digester.digest_bytes, LEDGER_ID, entry_ids, entries)[0]


def forms_of(bodies):
    """Return the entries as single responses, and as the records of a batch read in both kinds of buffer."""
    return bodies, pack_records(bodies), memoryview(b"x" + pack_records(bodies))[1:]


@pytest.mark.slow
@pytest.mark.parametrize("digest_type", DigestType)
def test_a_batch_gives_the_results_of_its_single_entries(loops, digest_type):
    digester = Digester(digest_type, b"secret")
    for seed in range(100):
        bodies = batch_of(digester, random.Random(seed))
        entry_ids = range(FIRST, FIRST + len(bodies))
        opened = [opened_singly(digester, *each) for each in zip(entry_ids, bodies, strict=True)]
        valid = [entry for entry in opened if entry is not None]
        invalid = [position for position, entry in enumerate(opened) if entry is None]
        lac = max((entry.last_add_confirmed for entry in valid), default=-1)
        for entries in forms_of(bodies):
            found = loops.verify_batch(digester._digest, digester.digest_bytes, LEDGER_ID, entry_ids, entries)
            assert found == (invalid, lac), seed
        for entries in forms_of([bodies[entry.entry_id - FIRST] for entry in valid]):
            unpacked = loops.unpack_batch(Entry, 32 + digester.digest_bytes, entries)
            assert unpacked == valid, seed
            assert all(type(entry) is Entry for entry in unpacked)
            assert loops.unpack_batch(None, 32 + digester.digest_bytes, entries) == [e.payload for e in valid]


def test_a_digest_of_another_type_is_invalid(loops):
    bodies, _ = pack_entries(Digester(DigestType.CRC32, b""), LEDGER_ID, 0, -1, 0, [b"payload"])
    assert invalid_among(loops, Digester(DigestType.CRC32C, b""), [0], bodies) == [0]


def test_errors_and_absent_entries_are_invalid_and_extra_ones_are_ignored(loops):
    digester = Digester(DigestType.CRC32C, b"")
    bodies, _ = pack_entries(digester, LEDGER_ID, 0, -1, 0, [b"a", b"b", b"c"])
    assert invalid_among(loops, digester, range(3), [bodies[0], NoSuchEntryError("none")]) == [1, 2]
    assert invalid_among(loops, digester, range(3), pack_records(bodies)[:-1]) == [2]
    assert invalid_among(loops, digester, [0], pack_records(bodies)) == []


def test_an_error_of_the_digest_function_is_raised(loops):
    bodies, _ = pack_entries(Digester(DigestType.MAC, b""), LEDGER_ID, 0, -1, 0, [b"a"])
    with pytest.raises(ZeroDivisionError):
        loops.verify_batch(lambda *_: 1 // 0, 20, LEDGER_ID, [0], bodies)


@pytest.mark.parametrize(("offset", "entry"), [(36, bytes(35)), (31, bytes(40)), (36, None)])
def test_only_verified_entries_are_unpacked(loops, offset, entry):
    with pytest.raises(ValueError, match="expected verified entries"):
        loops.unpack_batch(Entry, offset, [bytes(40), entry])


def test_an_entry_is_referenced_only_by_its_list(loops):
    entry = loops.unpack_batch(Entry, 32, [bytes(100)]).pop()
    like = Entry(0, bytes(len(entry.payload)), 0, 0)
    counts = [(sys.getrefcount(each), sys.getrefcount(each.payload)) for each in (entry, like)]
    assert counts[0] == counts[1]


def test_arbitrary_records_are_split_alike(loops):
    drawn, reference = random.Random(0), native.python_implementations
    for _ in range(1_000):
        parts = (
            drawn.randrange(-2, 9).to_bytes(4, signed=True) + bytes(drawn.randrange(9)) for _ in range(4)
        )
        records = b"".join(parts)[: drawn.randrange(50)]
        assert loops.count_records(records) == reference["count_records"](records)
        assert loops.copy_records(records) == reference["copy_records"](records)
        assert invalid_among(loops, Digester(DigestType.DUMMY, b""), range(3), records) == [0, 1, 2]


@pytest.mark.slow
@given(st.lists(st.binary(max_size=9), min_size=1))
def test_a_batch_is_a_sequence_of_its_entries(entries):
    batch = EntryBatch(memoryview(pack_records(entries)))
    assert (len(batch), batch[0], batch[-1], batch[1:]) == (
        len(entries),
        entries[0],
        entries[-1],
        entries[1:],
    )
    assert batch == entries == EntryBatch(pack_records(entries))
    assert batch != EntryBatch(pack_records([*entries, b""]))
    assert total_size(batch) == total_size(entries_among([*entries, NoSuchEntryError("none")]))
    with pytest.raises(CorruptDataError):
        EntryBatch(pack_records(entries)[:-1])
