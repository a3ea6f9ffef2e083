"""Plain version 3 requests mean what protobuf says that they mean."""

import random
from typing import Any

import pytest

from bkctl import native
from bkctl.formats import request_v3 as v3
from bkctl.formats.index import ID_MAX, entry_key
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.wire.plain_v3 import begins_read, plain_add, plain_poll


def request(txn_id: int, ledger_id: int, entry_id: int, **more: object) -> pb.Request:
    made = v3.new_request(pb.READ_ENTRY, txn_id)
    made.readRequest.ledgerId, made.readRequest.entryId = ledger_id, entry_id
    for name, value in more.items():
        setattr(made.readRequest, name, value)
    return made


@pytest.mark.parametrize("ids", [(0, 0), (127, 128), (1 << 14, 300), (ID_MAX, ID_MAX)])
@pytest.mark.parametrize("txn_id", [0, 200, (1 << 64) - 1])
def test_a_plain_read_is_decoded_once_it_is_complete(loops: Any, ids: tuple[int, int], txn_id: int) -> None:
    asked = request(txn_id, *ids)
    frame = bytearray(b"before" + v3.encode(asked))
    ledger_id, key, header, end = loops.plain_read(frame, 6, len(frame))
    assert (ledger_id, key, end) == (ids[0], entry_key(*ids), len(frame))
    assert header == asked.header.SerializeToString()
    assert [cut for cut in range(6, len(frame)) if loops.plain_read(frame, 6, cut)] == []


@pytest.mark.parametrize(
    "asked",
    [
        pytest.param(request(1, 7, -1), id="the last entry"),
        pytest.param(request(1, 7, 3, flag=pb.ReadRequest.FENCE_LEDGER, masterKey=b"k"), id="a fence"),
        pytest.param(request(1, 7, 3, previousLAC=2, timeOut=50), id="a long poll"),
    ],
)
def test_other_reads_are_left_to_protobuf(loops: Any, asked: pb.Request) -> None:
    frame = bytearray(v3.encode(asked))
    assert loops.plain_read(frame, 0, len(frame)) is None
    assert begins_read(frame, 0)


def test_whatever_is_plain_protobuf_reads_in_the_same_way(loops: Any) -> None:
    """Requests with damage; some of them still are plain."""
    draw, plain = random.Random(1), [0, 0]
    add = v3.new_request(pb.ADD_ENTRY, 5)
    add.addRequest.ledgerId, add.addRequest.entryId, add.addRequest.masterKey = 7, 3, bytes(20)
    add.addRequest.body = b"".join(n.to_bytes(8) for n in (7, 3, 2, 0)) + b"payload"
    for number in range(6000):
        frame = bytearray(v3.encode(add if number % 2 else request(5, 300, 3)))
        for _ in range(draw.randrange(3)):
            frame[draw.randrange(4, len(frame))] = draw.choice((0, 1, 2, 3, 8, 16, 0x7F, 0x80, 0xFF))
        found = (loops.plain_read, plain_add)[number % 2](frame, 0, len(frame))
        if not number % 2:
            assert found == native.python_implementations["plain_read"](frame, 0, len(frame))
        if found and not number % 2:
            read = v3.decode_request(bytes(frame[4:])).readRequest
            assert (found[1], found[3]) == (entry_key(read.ledgerId, read.entryId), len(frame))
        if found and number % 2:
            decoded = v3.decode_request(bytes(frame[4:]))
            added = decoded.addRequest
            assert (found.ids, found.txn_id) == ((added.ledgerId, added.entryId), decoded.header.txnId)
            assert (found.master_key, bytes(frame[found.entry :])) == (added.masterKey, added.body)
        plain[number % 2] += found is not None
    assert min(plain) > 1000


def test_a_plain_poll_means_what_protobuf_says_even_after_damage() -> None:
    draw, plain, piggyback = random.Random(1), 0, pb.ReadRequest.ENTRY_PIGGYBACK
    numbers = (0, 127, 128, 1 << 40, ID_MAX)
    for _ in range(3000):
        asked = {
            "previousLAC": draw.choice((-1, *numbers)),
            "timeOut": draw.choice(numbers),
            "flag": piggyback,
        }
        body = bytearray(request(draw.choice(numbers), draw.choice(numbers), -1, **asked).SerializeToString())
        assert plain_poll(bytes(body)) is not None
        for _ in range(draw.randrange(3)):
            body[draw.randrange(len(body))] = draw.choice((0, 1, 2, 3, 8, 16, 0x7F, 0x80, 0xFF))
        if found := plain_poll(bytes(body)):
            decoded = v3.decode_request(bytes(body))
            read = decoded.readRequest
            assert found == (decoded.header.txnId, read.ledgerId, read.previousLAC, read.timeOut, True, body)
            assert (read.entryId, read.flag) == (-1, piggyback)
            plain += 1
    assert plain > 1000
