"""The compiled decoder of ledger metadata must accept exactly what the strict decoder accepts."""

import random
from dataclasses import fields, replace
from typing import Any

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats import ledger_metadata
from bkctl.formats.bulk_metadata import TYPES
from bkctl.formats.message import varint
from bkctl.types import BookieId, DigestType, EntryId, LedgerMetadata, MetadataState, Segment

HEADER = b"BookieMetadataFormatVersion\t3\n"
A, B = BookieId("a.example:3181"), BookieId("B_2-x")
METADATA = LedgerMetadata(
    2,
    2,
    1,
    (Segment(EntryId(0), (A, B)), Segment(EntryId(1 << 40), (B, A))),
    password=b"secret",
    ctime_ms=1_700_000_000_000,
    custom_metadata={"application": b"pulsar", "ä": b"\xff", "": b""},
    creator_token=(1 << 62) + 5,
)
CLOSED = METADATA.with_closed(EntryId((1 << 40) + 7), 1 << 50)


def number(field: int, value: int) -> bytes:
    return varint(field << 3) + varint(value)


def chunk(field: int, value: bytes) -> bytes:
    return varint(field << 3 | 2) + varint(len(value)) + value


def framed(body: bytes) -> bytes:
    return HEADER + varint(len(body)) + body


def assert_same(loops: Any, data: bytes) -> bool:
    """Compare a loop with the strict decoder, and return whether the data is valid."""
    found = loops.decode_ledger(data, 42, TYPES)
    try:
        expected = replace(ledger_metadata.decode(data), created_ms=42)
    except CorruptDataError:
        assert found is None, data
        return False
    assert found is not None, data
    for field in fields(LedgerMetadata):
        assert repr(getattr(found, field.name)) == repr(getattr(expected, field.name)), data
    return True


@pytest.mark.parametrize("state", MetadataState)
@pytest.mark.parametrize("digest_type", DigestType)
def test_every_field_is_decoded(loops: Any, state: MetadataState, digest_type: DigestType) -> None:
    metadata = replace(CLOSED if state is MetadataState.CLOSED else METADATA, state=state)
    data = ledger_metadata.encode(replace(metadata, digest_type=digest_type))
    assert assert_same(loops, data)
    assert assert_same(loops, data + b"ignored")
    assert not any(assert_same(loops, data[:end]) for end in range(len(data)))


def test_older_formats_are_left_to_the_strict_decoder(loops: Any) -> None:
    data = ledger_metadata.encode(replace(METADATA, format_version=2))
    assert loops.decode_ledger(data, 0, TYPES) is None


def test_bookie_ids_are_validated(loops: Any) -> None:
    names = [b"", b"readonly", b"ReadOnly", b"readonly1", b"readonl", b"x" * 4096, b"x" * 4097]
    sizes = number(1, 1) + number(2, 1) + number(3, 0) + number(5, 1)
    valid = [
        name
        for name in (*names, *(b"a%c" % code for code in range(256)))
        if assert_same(loops, framed(sizes + chunk(6, chunk(1, name) + number(2, 0))))
    ]
    assert len(valid) == 3 + 76


@pytest.mark.system
def test_missing_repeated_unknown_and_corrupt_fields(loops: Any) -> None:
    chance = random.Random(1)
    numbers = (0, 1, 2, 3, 4, 5, -1, -2, 1 << 31, (1 << 32) + 2, (1 << 63) - 1, 1 << 63)

    def any_field() -> bytes:
        field = chance.choice((*range(15), 1 << 33))
        return chance.choice(
            (
                number(field, chance.choice(numbers)),
                number(field, chance.choice(numbers)),
                chunk(field, chance.choice((b"", b"a", b"\xff", b"\xed\xa0\x80", chunk(1, b"k")))),
                varint(field << 3 | chance.randrange(8)) + chance.randbytes(chance.choice((4, 8))),
                varint(field << 3) + b"\x82" + b"\x80" * chance.choice((8, 9)) + b"\x7e",
            )
        )

    def changed(parts: list[bytes], changes: int) -> bytes:
        for _ in range(changes):
            if chance.random() < 0.3:
                del parts[chance.randrange(len(parts))]
            else:
                parts.insert(chance.randrange(len(parts) + 1), any_field())
        return b"".join(parts)

    valid = 0
    for _ in range(3_000):
        segments = [
            chunk(6, changed([chunk(1, b"a"), chunk(1, b"b"), number(2, first)], chance.random() < 0.15))
            for first in (0, 3)
        ]
        custom = chunk(11, changed([chunk(1, b"k"), chunk(2, b"v")], chance.random() < 0.3))
        values = {1: 2, 2: 2, 3: 9, 4: 5, 5: chance.choice((1, 3)), 7: 3, 9: 1, 10: 77, 12: 8}
        parts = [*(number(*each) for each in values.items()), *segments, chunk(8, b"p"), custom]
        body = bytearray(changed(parts, chance.randrange(4)))
        if chance.random() < 0.2:
            body[chance.randrange(len(body))] = chance.randrange(256)
        valid += assert_same(loops, framed(bytes(body)))
    assert 500 < valid < 2_500
