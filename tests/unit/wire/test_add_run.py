"""Runs of v2 ADD frames become records, byte for byte, in both forms of the loop."""

import random
import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

import bkctl.storage.write_cache  # noqa: F401  (registers the Python RecordIndex)
from bkctl import native
from bkctl.formats import request_v3 as v3
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.request_v2 import RECOVERY_ADD
from bkctl.formats.result_code import ResultCode
from bkctl.native.ledger_state import LedgerState
from bkctl.runtime.sharded_dict import ShardedDict
from bkctl.wire.add_run import end_of_same, rejected_responses
from tests.support.sweeps import sweep

pytestmark = pytest.mark.slow

KEY = bytes(range(20))
HEADER = 0x02010000
RECOVERY = HEADER | RECOVERY_ADD


def frame(
    ledger_id: int, entry_id: int, lac: int, payload: bytes, *, key: bytes = KEY, header: int = HEADER
) -> bytes:
    entry = struct.pack(">qqqq", ledger_id, entry_id, lac, 0) + b"\xaa\xbb\xcc\xdd" + payload
    return struct.pack(">II", 24 + len(entry), header) + key + entry


def record(add: bytes) -> bytes:
    """What the write cache holds of a frame."""
    return struct.pack(">I", len(add) - 28) + add[28:]


class Ledger(LedgerState):
    """A ledger; if it is `ready`, its adds need no check."""

    def __init__(self, ledger_id: int, max_lac: int | None = None, *, ready: bool = True) -> None:
        self.ledger_id, self.max_lac, self.master_key = ledger_id, max_lac, KEY
        self.writer_checked, self.key_journaled, self.fenced, self.limbo = ready, True, False, None
        self.highest_entry_id, self.watched = -1, False


@dataclass
class Run:
    """What the loop made of a received buffer. The ledger of the first frame is 7."""

    end: int
    used: int
    count: int
    answers: bytes
    raised: list[Ledger]
    arena: bytes
    ledgers: dict[int, Ledger]
    index: dict[bytes, int] = field(default_factory=dict)
    last_entry: dict[int, int] = field(default_factory=dict)

    @property
    def keys(self) -> list[bytes]:
        return [self.answers[at + 12 : at + 28] for at in range(0, len(self.answers), 28)]


def parts_of(ledgers: dict[int, Ledger]) -> tuple[dict[int, Ledger], ...]:
    split = ShardedDict[Ledger]()
    split.update(ledgers)
    return split.parts


def as_dict(index: Any, arena: bytearray) -> dict[bytes, int]:
    """Return the content of a `RecordIndex`, in the order of the arena."""
    keys = [key for (key,) in struct.iter_unpack("16s", index.sorted_records(memoryview(arena))[0])]
    assert keys == sorted(set(keys))
    return {key: index.get(key) for key in sorted(keys, key=index.get)}


def take(
    loops: Any,
    data: bytes,
    *others: Ledger,
    arena_bytes: int = 1 << 16,
    used: int = 0,
    start: int = 0,
    journals: int = 1,
    last_entry: dict[int, int] | None = None,
) -> Run:
    first = Ledger(7, ready=False)  # the caller has checked it
    ledgers = {ledger.ledger_id: ledger for ledger in (first, *others)}
    arena, index = bytearray(arena_bytes), loops.RecordIndex()
    last_entry = {} if last_entry is None else last_entry
    taken = loops.take_add_run(
        bytearray(data),
        start,
        len(data),
        ledgers[7],
        parts_of(ledgers),
        journals,
        memoryview(arena),
        used,
        index,
        last_entry,
    )
    return Run(*taken, bytes(arena), ledgers, as_dict(index, arena), last_entry)


def test_a_run_becomes_contiguous_records_of_size_and_entry(loops: Any) -> None:
    frames = [frame(7, n, n - 1, b"x" * n) for n in range(5)]
    run = take(loops, b"junk" + b"".join(frames), start=4, used=100)
    assert run.end == 4 + sum(map(len, frames))
    assert run.keys == [struct.pack(">qq", 7, n) for n in range(5)]
    assert run.arena[100 : run.used] == b"".join(map(record, frames))
    assert (run.count, run.last_entry, run.ledgers[7].max_lac) == (5, {7: 4}, 3)
    assert list(run.index.items()) == list(zip(run.keys, [100, 140, 181, 223, 266], strict=True))


OTHERS = [
    pytest.param(frame(8, 3, 0, b"y" * 50), id="an unknown ledger"),
    pytest.param(frame(9, 3, 0, b"y" * 50), id="a ledger that is not ready"),
    pytest.param(frame(7, 999, 0, b"y" * 50, key=bytes(20)), id="another master key"),
    pytest.param(frame(7, 999, 0, b"y" * 50, header=0x02010002), id="another flag"),
    pytest.param(frame(7, 999, 0, b"y" * 50)[:-1], id="an incomplete frame"),
    pytest.param(struct.pack(">II", 55, HEADER) + KEY + bytes(32), id="shorter than an entry"),
]
NEGATIVE = pytest.param(frame(7, -3, 0, b"y" * 50), id="a negative entry id")


@pytest.mark.parametrize(
    "other",
    [
        *OTHERS,
        pytest.param(frame(7, 3, 0, b"y")[:20], id="an incomplete head"),
        pytest.param(b"", id="the end"),
    ],
)
def test_the_same_frames_end_before(other: bytes) -> None:
    frames = b"".join(frame(7, n, n - 1, b"x" * n) for n in range(3))
    received = bytearray(frame(9, 0, 0, b"") + frames + other)
    stale = frame(7, 3, 0, b"y" * 50)  # of what the buffer held before
    start = len(frame(9, 0, 0, b""))
    assert end_of_same(received + stale[len(other) :], start, len(received)) == start + len(frames)


def equal_frames(count: int, payload_bytes: int) -> list[bytes]:
    return [frame(7, 300 + n, 1000 - n, bytes([n % 251]) * payload_bytes) for n in range(count)]


@pytest.mark.parametrize("payload_bytes", [0, 101])
@pytest.mark.parametrize("count", [1, 31, 32, 33, 63, 64, 65, 200, 4095, 4096, 4097])
def test_frames_of_one_size_become_the_same_records(loops: Any, count: int, payload_bytes: int) -> None:
    frames = equal_frames(count, payload_bytes)
    record_bytes = len(frames[0]) - 24
    run = take(loops, b"".join(frames), arena_bytes=8 << 20, used=50)
    assert run.end == sum(map(len, frames))
    assert run.keys == [struct.pack(">qq", 7, 300 + n) for n in range(count)]
    assert run.arena[50 : run.used] == b"".join(map(record, frames))
    assert (run.last_entry, run.ledgers[7].max_lac) == ({7: 299 + count}, 1000)
    assert run.index == {key: 50 + n * record_bytes for n, key in enumerate(run.keys)}


@pytest.mark.parametrize("at", [1, 7, 31, 32, 33, 99])
@pytest.mark.parametrize("other", [*OTHERS, NEGATIVE])
def test_a_run_stops_before(loops: Any, other: bytes, at: int) -> None:
    """Nothing of the other frame is copied."""
    frames = equal_frames(100, 50)
    rest = [] if len(other) < len(frames[0]) else frames[at:]  # what is incomplete is the end
    run = take(loops, b"".join([*frames[:at], other, *rest]), Ledger(9, ready=False))
    assert run.keys == [struct.pack(">qq", 7, 300 + n) for n in range(at)] == list(run.index)
    assert run.end == sum(map(len, frames[:at]))
    assert run.arena.rstrip(b"\0") == b"".join(map(record, frames[:at])).rstrip(b"\0")


@pytest.mark.parametrize("payload_bytes", [20, None])
@pytest.mark.parametrize("turns", [(1, 1), (2, 1), (5, 5), (31, 1), (32, 32), (40, 3), (64, 33)])
def test_ledgers_that_take_turns_are_one_run(
    loops: Any, turns: tuple[int, int], payload_bytes: int | None
) -> None:
    """With payloads of one size, or of many. Each ledger has its own highest ids."""
    owners = [
        ledger_id
        for _ in range(6)
        for ledger_id, count in zip((7, 8), turns, strict=True)
        for _ in range(count)
    ]
    count = len(owners)
    lacs = [(5 * n) % count for n in range(count)]
    frames = [
        frame(ledger_id, n, lacs[n], b"p" * (n % 50 if payload_bytes is None else payload_bytes))
        for n, ledger_id in enumerate(owners)
    ]
    run = take(loops, b"".join(frames), Ledger(8))
    assert run.end == sum(map(len, frames))
    assert run.keys == [struct.pack(">qq", ledger_id, n) for n, ledger_id in enumerate(owners)]
    assert run.arena[: run.used] == b"".join(map(record, frames))
    for ledger_id in (7, 8):
        own = [n for n, owner in enumerate(owners) if owner == ledger_id]
        assert run.last_entry[ledger_id] == max(own)
        assert run.ledgers[ledger_id].max_lac == max(lacs[n] for n in own)
        assert run.ledgers[ledger_id] in run.raised


def test_highest_ids_rise_and_never_fall(loops: Any) -> None:
    behind, ahead = Ledger(8, max_lac=50), Ledger(9, max_lac=-1)
    data = frame(7, 3, -1, b"") + frame(8, 4, 40, b"") + frame(9, 5, 4, b"")
    run = take(loops, data, behind, ahead, last_entry={7: 2, 8: 90})
    assert run.last_entry == {7: 3, 8: 90, 9: 5}
    assert [ledger.max_lac for ledger in run.ledgers.values()] == [-1, 50, 4]
    assert run.raised == [run.ledgers[7], ahead], "a LAC that was unknown counts as raised"


def test_a_run_has_the_ledgers_of_one_journal(loops: Any) -> None:
    frames = [frame(ledger_id, 0, -1, b"p") for ledger_id in (7, 10, 4, 8, 7)]
    run = take(loops, b"".join(frames), *map(Ledger, (4, 8, 10)), journals=3)
    assert run.end == sum(map(len, frames[:3]))


@pytest.mark.parametrize("larger_at", [5, 16, 40, 99])
def test_frames_of_another_size_belong_to_the_run(loops: Any, larger_at: int) -> None:
    frames = equal_frames(100, 50)
    frames[larger_at] = frame(7, 300 + larger_at, 1000, b"y" * 77)
    run = take(loops, b"".join(frames))
    assert run.end == sum(map(len, frames))
    assert run.arena[: run.used] == b"".join(map(record, frames))
    assert [run.arena[at + 4 : at + 20] for at in run.index.values()] == run.keys


@pytest.mark.parametrize("room_for", [0, 2, 77])
def test_a_run_stops_where_the_arena_is_full(loops: Any, room_for: int) -> None:
    frames = equal_frames(100, 50)
    record_bytes = len(frames[0]) - 24
    run = take(loops, b"".join(frames), arena_bytes=(room_for + 1) * record_bytes - 1)
    assert (run.count, run.end, len(run.index)) == (room_for, room_for * len(frames[0]), room_for)
    assert len(run.answers) == 28 * room_for


@pytest.mark.parametrize("ids", [(7, 5), (7, 4), (8, 3), (8, 0), (9, 0)])
def test_a_run_stops_before_an_add_that_may_replace_an_entry(loops: Any, ids: tuple[int, int]) -> None:
    stored, watched = Ledger(8), Ledger(9)
    stored.highest_entry_id, watched.watched = 3, True
    run = take(loops, frame(7, 5, 1, b"") + frame(*ids, 2, b""), stored, watched)
    assert (run.count, run.last_entry) == (1, {7: 5})
    found = [(each.highest_entry_id, each.max_lac) for each in run.ledgers.values()]
    assert found == [(5, 1), (3, None), (-1, None)]


def test_a_run_ends_before_a_recovery_add_that_may_replace_an_entry(loops: Any) -> None:
    frames = [frame(7, 300 + n, 0, b"first", header=RECOVERY) for n in range(40)]
    again = frame(7, 310, 0, b"later" * 10, header=RECOVERY)
    run = take(loops, b"".join([*frames, again]))
    assert run.ledgers[7].highest_entry_id == 339
    assert run.end == sum(map(len, frames))


@pytest.mark.parametrize("header", [0x01010006, 0x02010000])
def test_answers_echo_the_ids_and_the_version_of_the_request(loops: Any, header: int) -> None:
    run = take(loops, b"".join(frame(7, n, 0, b"", header=header) for n in range(3)))
    version = header & 0xFF000000
    expected = b"".join(struct.pack(">IIIqq", 24, version | 0x00010000, 0, 7, n) for n in range(3))
    assert run.answers == expected


def v3_frame(
    ledger_id: int, entry_id: int, lac: int, payload: bytes, *, txn_id: int = 300, **more: Any
) -> bytes:
    """As Java's client sends it; `more`: further fields of the request, or other values."""
    request = v3.new_request(pb.ADD_ENTRY, txn_id, priority=more.pop("priority", 0))
    add = request.addRequest
    add.ledgerId, add.entryId, add.masterKey = ledger_id, entry_id, KEY
    add.body = frame(ledger_id, entry_id, lac, payload)[28:]
    for name, value in more.items():
        setattr(add, name, value)
    return v3.encode(request)


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(v3_frame(8, 3, 0, b"y"), id="another ledger"),
        pytest.param(v3_frame(7, 3, 0, b"y", masterKey=bytes(20)), id="another master key"),
        pytest.param(v3_frame(7, 3, 0, b"y", writeFlags=v3.DEFERRED_SYNC), id="not plain"),
        pytest.param(v3_frame(7, 3, 0, b"y")[:-1], id="incomplete"),
        pytest.param(b"", id="the end"),
    ],
)
def test_the_same_frames_of_version_3_end_before(other: bytes) -> None:
    frames = [v3_frame(7, n, n - 1, b"x" * n) for n in range(3)]
    received = bytearray(b"".join(frames) + other)
    assert end_of_same(received, 0, len(received)) == sum(map(len, frames))
    assert end_of_same(received, 0, len(received), lambda entry_id: entry_id < 2) == sum(map(len, frames[:2]))
    if other:
        behind = sum(map(len, frames))
        assert end_of_same(received, behind, len(received)) >= len(received), "it counts in any case"


def test_plain_adds_of_version_3_are_a_run(loops: Any) -> None:
    """Numbers of all lengths, ledgers in turn."""
    ids = [(7, 0), (7, 127), (8, 128), (7, 1 << 14), (8, (1 << 63) - 1), (1 << 62, 5)]
    txn_ids = [0, 127, 128, 1 << 32, (1 << 64) - 1, 5]
    adds = [
        v3_frame(*both, 3, b"p" * n, txn_id=txn)
        for n, (both, txn) in enumerate(zip(ids, txn_ids, strict=True))
    ]
    run = take(loops, b"".join(adds), Ledger(8), Ledger(1 << 62))
    assert (run.end, run.count) == (sum(map(len, adds)), len(adds))
    assert run.arena[: run.used] == b"".join(record(frame(*both, 3, b"p" * n)) for n, both in enumerate(ids))
    answer = v3.AddResponseEncoder().encode
    assert run.answers == b"".join(answer(txn, 0, *both) for both, txn in zip(ids, txn_ids, strict=True))
    assert list(run.index) == [struct.pack(">qq", *both) for both in ids]
    assert run.last_entry == {7: 1 << 14, 8: (1 << 63) - 1, 1 << 62: 5}
    refusals = rejected_responses(run.answers, ResultCode.EREADONLY)
    assert refusals == b"".join(
        answer(txn, ResultCode.EREADONLY.status, *both) for both, txn in zip(ids, txn_ids, strict=True)
    )


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(v3_frame(7, 3, 0, b"y", priority=100), id="a priority"),
        pytest.param(v3_frame(7, 3, 0, b"y", flag=pb.AddRequest.RECOVERY_ADD), id="a recovery"),
        pytest.param(v3_frame(7, 3, 0, b"y", writeFlags=v3.DEFERRED_SYNC), id="a deferred sync"),
        pytest.param(v3_frame(7, 3, 0, b"y", entryId=4), id="another entry than in the entry"),
        pytest.param(v3_frame(7, 3, 0, b"y", ledgerId=8), id="another ledger than in the entry"),
        pytest.param(v3_frame(7, -3, 0, b"y"), id="a negative entry id"),
        pytest.param(v3_frame(7, 3, 0, b"y", masterKey=b"short"), id="a short key"),
        pytest.param(v3_frame(7, 3, 0, b"y", body=b"short"), id="shorter than an entry"),
        pytest.param(v3_frame(7, 3, 0, b"y")[:-1], id="an incomplete frame"),
        pytest.param(v3.encode(v3.new_request(pb.READ_ENTRY, 5)) + bytes(80), id="another request"),
        pytest.param(frame(7, 3, 0, b"y" * 50), id="version 2"),
    ],
)
def test_a_run_of_version_3_stops_before(loops: Any, other: bytes) -> None:
    first = v3_frame(7, 0, -1, b"x")
    run = take(loops, first + other, Ledger(8))
    assert (run.count, run.end) == (1, len(first))


def odd_frames(draw: random.Random, make: Callable[..., bytes]) -> bytes:
    """Adds of some ledgers, alike for a while or not, with damage here and there."""
    adds, entry_id = bytearray(), 99
    while len(adds) < 40_000 and draw.random() < 0.9:
        size, same = draw.choice((0, 1, 50, 300)), draw.random() < 0.5
        for _ in range(draw.choice((1, 2, 5, 40, 70))):
            ledger_id = 7 if same else draw.choice((7, 8, 9, 12, -1, 1 << 62))
            payload = draw.randbytes(size if draw.random() < 0.95 else draw.randrange(60))
            entry_id += draw.randrange(1, 4) if draw.random() < 0.98 else -draw.randrange(4)
            adds += make(ledger_id, entry_id, draw.randrange(-1, 99), payload)
    first = make(7, draw.randrange(99), 0, b"")
    for _ in range(draw.choice((0, 0, 0, 1, 3)) if adds else 0):
        adds[draw.randrange(len(adds))] = draw.choice((0, 1, 0x7F, 0x80, 0xFF))
    return first + adds[: draw.choice((len(adds), draw.randrange(len(adds) + 1)))]


@sweep("seed", range(20), every=5)
def test_both_forms_do_the_same_with_odd_and_broken_input(seed: int) -> None:
    if native.compiled is None:
        pytest.skip("bkctl/native is not compiled")
    for number in range(25):
        draw = random.Random(f"{seed} {number}")
        make = draw.choice((frame, partial(frame, header=RECOVERY), v3_frame, v3_frame))
        data, journals = odd_frames(draw, make), draw.choice((1, 1, 5))
        arena_bytes, used = draw.choice((60, 5_000, 1 << 17)), draw.randrange(60)
        found = []
        for loops in (SimpleNamespace(**native.python_implementations), native.compiled):
            ledgers = {
                7: Ledger(7),
                8: Ledger(8, max_lac=50),
                9: Ledger(9, ready=number % 2 == 0),
                12: Ledger(12),
            }
            ledgers[8].highest_entry_id, ledgers[12].watched = 5 * number, number % 5 == 0
            arena, index, last_entry = bytearray(arena_bytes), loops.RecordIndex(), {8: 44}
            *taken, raised = loops.take_add_run(
                bytearray(data),
                0,
                len(data),
                ledgers[7],
                parts_of(ledgers),
                journals,
                memoryview(arena),
                used,
                index,
                last_entry,
            )
            lacs = {
                ledger_id: (ledger.max_lac, ledger.highest_entry_id) for ledger_id, ledger in ledgers.items()
            }
            known = {ledger.ledger_id for ledger in raised}
            found.append((taken, known, lacs, last_entry, as_dict(index, arena), arena))
        assert found[0] == found[1], (seed, number)


@pytest.mark.parametrize("header", [HEADER, RECOVERY], ids=["normal", "recovery"])
@pytest.mark.parametrize("count", [3, 255, 256, 700])
def test_a_run_of_many_interleaved_ledgers_agrees_with_a_model(loops: Any, count: int, header: int) -> None:
    draw, data = random.Random(count), bytearray(frame(7, 0, -1, b"", header=header))
    others = [Ledger(ledger_id) for ledger_id in draw.sample(range(8, 1 << 40), count)]
    last, lacs, index, record_bytes = {7: 0}, {7: -1}, {struct.pack(">qq", 7, 0): 0}, len(record(bytes(data)))
    for number in range(1, 3000):
        ledger_id, lac = draw.choice(others).ledger_id, draw.randrange(-1, 999)
        entry_id = last.get(ledger_id, -1) + draw.randrange(1, 8)
        data += frame(ledger_id, entry_id, lac, b"", header=header)
        index[struct.pack(">qq", ledger_id, entry_id)] = number * record_bytes
        last[ledger_id] = max(last.get(ledger_id, -1), entry_id)
        lacs[ledger_id] = max(lacs.get(ledger_id, -1), lac)
    wrong_key = frame(ledger_id, 1 << 20, 1 << 20, b"", key=KEY[:-1] + b"x", header=header)
    run = take(loops, bytes(data) + wrong_key, *others, arena_bytes=1 << 18)
    assert (run.end, run.index, run.last_entry) == (len(data), index, last)
    assert {ledger.ledger_id: ledger.max_lac for ledger in run.raised} == lacs
    assert {ledger.ledger_id: ledger.highest_entry_id for ledger in run.raised} == last


def test_a_run_finds_its_ledgers_in_every_part_of_their_dict(loops: Any) -> None:
    others = [65, 66, 67_385, 67_386, 10**6, (1 << 63) - 1]
    data = b"".join(frame(ledger_id, 0, -1, b"x") for ledger_id in (7, *others))
    run = take(loops, data, *map(Ledger, others))
    assert (run.end, sorted(run.last_entry)) == (len(data), [7, *others])


@pytest.mark.parametrize(("count", "size"), [(3, 9000), (20, 64 << 10), (200, 9000), (1500, 1024)])
def test_large_entries_among_small_ones_become_the_same_records(loops: Any, count: int, size: int) -> None:
    """The compiled loop copies a limited number of large entries last, without the GIL."""
    frames = [frame(7, n, n - 1, random.Random(n).randbytes(size if n % 5 else 10)) for n in range(count)]
    run = take(loops, b"".join(frames) + frame(8, 0, -1, bytes(size)), arena_bytes=2 << 20)
    assert (run.count, run.arena[: run.used]) == (count, b"".join(map(record, frames)))


@pytest.mark.parametrize(
    ("add", "flags"),
    [(frame(7, 3, 0, b"xy", header=HEADER | 6), 6), (v3_frame(7, 3, 0, b"xy"), 0)],
    ids=["v2", "v3"],
)
def test_the_first_add_is_parsed_alike_whatever_is_corrupt(loops: Any, add: bytes, flags: int) -> None:
    assert loops.first_add(bytearray(b"junk" + add), 4) == (42, flags, KEY, 7, 3)
    for at in range(len(add)):
        assert loops.first_add(bytearray(add[:at]), 0) is None
        for value in (0, 1, 0x0A, 0x7F, 0x80, 0xFF):
            changed = bytearray(add)
            changed[at] = value
            assert loops.first_add(changed, 0) == native.python_implementations["first_add"](changed, 0)
