from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from bkctl.errors import (
    BookKeeperError,
    CorruptDataError,
    LedgerFencedError,
    NoSuchEntryError,
    NoSuchLedgerError,
    ReadError,
    WriteError,
)
from bkctl.formats.entry_batch import IdPattern
from bkctl.formats.frame import FrameDecoder, pack_frame
from bkctl.formats.request_v2 import (
    HIGH_PRIORITY,
    STRIPED,
    AddResponse,
    AuthPacket,
    BatchReadRequest,
    BatchReadResponse,
    ReadRequest,
    ReadResponse,
    decode_request,
    pack_records,
)
from bkctl.wire.client_connection import ClientConnectionV2
from bkctl.wire.events import AddRejected, AddRunsStored, AddsStored, Event, PartialResponse, Response
from tests.support.golden_data import fixture_path


def _stored(ledger_id: int, *entry_ids: int) -> bytes:
    return b"".join(AddResponse(0, ledger_id, entry_id).encode() for entry_id in entry_ids)


def _requests(frames: bytes) -> list[Any]:
    return [decode_request(body) for body in FrameDecoder().cut(frames)]


def _seen(events: list[Event]) -> list[Any]:
    """Runs as single entries, and errors by their type, to compare whatever the chunks were."""
    seen: list[Any] = []
    for event in events:
        if isinstance(event, AddsStored):
            ids = range(event.first_entry_id, event.last_entry_id + 1)
            seen += [(event.ledger_id, entry_id) for entry_id in ids]
        elif isinstance(event, AddRunsStored):
            for ledger_id, first, last in event.runs:
                seen += [(ledger_id, entry_id) for entry_id in range(first, last + 1)]
        elif isinstance(event, AddRejected):
            seen.append((event.ledger_id, event.entry_id, type(event.error)))
        else:
            seen.append(event)
    return seen


@pytest.mark.parametrize("count", [1, 2, 1000])
def test_consecutive_good_adds_are_one_run(count: int) -> None:
    connection = ClientConnectionV2("b1")
    assert connection.receive(_stored(7, *range(50, 50 + count))) == [AddsStored(7, 50, 49 + count)]


def test_a_run_ends_where_ids_jump_and_where_the_ledger_changes() -> None:
    """Ids of a striped ledger jump; ids may also come again or out of order."""
    connection = ClientConnectionV2("b1")
    assert connection.receive(_stored(1, 0, 1, 3, 4, 6) + _stored(2, 7, 8) + _stored(1, 8, 8, 5)) == [
        AddRunsStored([(1, 0, 1), (1, 3, 4), (1, 6, 6), (2, 7, 8), (1, 8, 8), (1, 8, 8), (1, 5, 5)])
    ]


def test_adds_on_each_of_many_ledgers_are_one_event() -> None:
    """The last answer is not whole yet."""
    in_turn = b"".join(_stored(ledger_id, 5) for ledger_id in range(100))
    again = _stored(7, 6) + _stored(8, 6, 7) + _stored(9, 6) + _stored(10, 6)[:-1]
    assert ClientConnectionV2("b1").receive(in_turn + again) == [
        AddRunsStored([*((n, 5, 5) for n in range(100)), (7, 6, 6), (8, 6, 7), (9, 6, 6)]),
    ]


@pytest.mark.slow
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])  # `loops` has no state
@given(
    st.lists(
        st.tuples(st.sampled_from([0, 250, 65_280, 65_530, 65_536, 131_060, 2**48 - 9]), st.integers(1, 20)),
        max_size=6,
    )
)
def test_any_ids_are_seen_in_their_order(loops: Any, runs: list[tuple[int, int]]) -> None:
    """Runs that differ in any byte of the id, or cross from one to the next."""
    ids = [first + n for first, count in runs for n in range(count)]
    events = ClientConnectionV2("b1").receive(_stored(7, *ids))
    assert _seen(events) == [(7, entry_id) for entry_id in ids]
    assert len(events) <= 1
    found, end = loops.stored_runs(_stored(7, *ids), 0)
    assert end == 28 * len(ids)
    assert len(found) <= len(runs)
    assert _seen([AddRunsStored(found)]) == _seen(events)


@pytest.mark.parametrize("rest", [b"", _stored(8, 7)[:-1], AddResponse(104, 8, 7).encode()])
def test_a_run_ends_at_another_ledger_a_gap_or_another_response(loops: Any, rest: bytes) -> None:
    stored = _stored(7, 65_535, 65_536) + _stored(8, 65_537, 4, 4, 5, 6)
    runs = [(7, 65_535, 65_536), (8, 65_537, 65_537), (8, 4, 4), (8, 4, 6)]
    assert loops.stored_runs(b"junk" + stored + rest, 4) == (runs, 4 + len(stored))


def test_an_entry_id_that_looks_like_the_start_of_an_answer_does_not_shift_the_run() -> None:
    ids = [0x0000001802010000, 0x0000001802010001, 0]
    assert _seen(ClientConnectionV2("b1").receive(_stored(0x1802010000, *ids))) == [
        (0x1802010000, entry_id) for entry_id in ids
    ]


def test_a_refused_add_stands_between_two_runs() -> None:
    connection = ClientConnectionV2("b1")
    before, refused, after = connection.receive(
        _stored(1, 0, 1) + AddResponse(104, 1, 2).encode() + _stored(1, 3)
    )
    assert (before, after) == (AddsStored(1, 0, 1), AddsStored(1, 3, 3))
    assert isinstance(refused, AddRejected)
    assert (refused.ledger_id, refused.entry_id) == (1, 2)
    assert isinstance(refused.error, LedgerFencedError)
    assert str(refused.error) == "bookie b1, ledger 1 entry 2: EFENCED"


def test_general_codes_of_an_add_are_write_errors() -> None:
    (refused,) = ClientConnectionV2("b1").receive(AddResponse(101, 1, 2).encode())
    assert isinstance(refused, AddRejected)
    assert type(refused.error) is WriteError


def test_reads_are_asked_in_one_piece_and_answered_in_the_order_of_asking() -> None:
    connection = ClientConnectionV2("b1")
    request_id, frames = connection.read_entries(5, [3, -1, 4], high_priority=True)
    assert _requests(frames) == [ReadRequest(HIGH_PRIORITY, 5, entry_id) for entry_id in (3, -1, 4)]
    assert connection.receive(ReadResponse(0, 5, 4, b"four").encode()) == []
    assert connection.receive(ReadResponse(2, 5, -1).encode()) == []
    (answer,) = connection.receive(ReadResponse(0, 5, 3, b"three").encode())
    assert isinstance(answer, Response)
    assert answer.request_id == request_id
    assert (answer.value[0], answer.value[2]) == (b"three", b"four")
    assert isinstance(answer.value[1], NoSuchEntryError)
    assert connection.ignored_count == 0


def test_reads_of_one_entry_take_the_answers_in_the_order_of_asking() -> None:
    connection = ClientConnectionV2("b1")
    first, _ = connection.read_entries(5, [1])
    twice, _ = connection.read_entries(5, [1, 1])
    response = [ReadResponse(0, 5, 1, text).encode() for text in (b"a", b"b", b"c", b"d")]
    assert connection.receive(response[0]) == [Response(first, [b"a"])]
    assert connection.receive(response[1]) == []
    assert connection.receive(response[2]) == [Response(twice, [b"b", b"c"])]
    assert connection.receive(response[3]) == []
    assert connection.ignored_count == 1


def test_a_forgotten_read_leaves_its_answer_to_the_next() -> None:
    connection = ClientConnectionV2("b1")
    given_up, _ = connection.read_entries(5, [1, 1, 2])
    waiting, _ = connection.read_entries(5, [1])
    connection.forget(given_up)
    connection.forget(given_up)
    assert connection.receive(ReadResponse(0, 5, 2, b"late").encode()) == []
    assert connection.receive(ReadResponse(0, 5, 1, b"x").encode()) == [Response(waiting, [b"x"])]
    assert connection.ignored_count == 1


def test_the_answers_to_some_reads_are_reported_as_they_come() -> None:
    """Those that come together are told together, good ones and errors."""
    connection = ClientConnectionV2("b1")
    first, _ = connection.read_entries(5, [1, 2, 3], in_parts=True)
    second, _ = connection.read_entries(5, [3, 4], in_parts=True)
    answers = {entry_id: ReadResponse(0, 5, entry_id, b"%d" % entry_id).encode() for entry_id in (1, 3, 4)}
    missing = ReadResponse(2, 5, 2).encode()
    (part,) = connection.receive(answers[3] + answers[1] + missing[:9])
    assert part == PartialResponse(first, [(3, b"3"), (1, b"1")])
    last, other = connection.receive(missing[9:] + answers[3])
    assert (last.request_id, last.value[0][0], type(last.value[0][1])) == (first, 2, NoSuchEntryError)
    assert isinstance(last, Response)
    assert other == PartialResponse(second, [(3, b"3")])
    connection.forget(second)
    assert connection.receive(answers[4]) == []
    assert connection.ignored_count == 1


@pytest.mark.parametrize("cut_off", [0, 1, 900, 1035, 1036])
def test_good_answers_to_reads_are_cut_up_to_the_first_other_frame(loops: Any, cut_off: int) -> None:
    def decode(*arguments):
        waiting, arrived = {}, {1: ([], [])}
        loops.request_reads(waiting, 1, 0, 5, [0, 1, 2, 9, 0])
        end = loops.read_responses(waiting, arrived, *arguments)
        return [*zip(*arrived[1], strict=True)], end

    good = [ReadResponse(0, 5, entry_id, bytes([entry_id]) * 1008).encode() for entry_id in range(3)]
    data = b"??" + b"".join(good)
    found = [(entry_id, bytes([entry_id]) * 1008) for entry_id in range(3)]
    whole = 3 - (cut_off + 1035) // 1036
    assert decode(data[: len(data) - cut_off], 2, 1032) == (found[:whole], 2 + whole * 1036)
    for other in (ReadResponse(1, 5, 9), AddResponse(0, 5, 9), ReadResponse(0, 5, 9, version=1)):
        assert decode(data + other.encode() + good[0], 2, 1032) == (found, len(data))
    short = (23).to_bytes(4) + good[0][4:]  # shorter than its ids
    endless = b"\xff" * 4 + good[0][4:]
    for broken in (short, endless):
        assert decode(broken, 0, 1 << 20) == ([], 0)
    assert decode(good[0], 0, 1031) == ([], 0)  # above the limit


@pytest.mark.parametrize("supported", [True, False])
def test_a_striped_batch_counts_only_if_the_bookie_confirms_its_pattern(supported: bool) -> None:
    connection, pattern = ClientConnectionV2("b1"), IdPattern(3, 0b101)
    failing, _ = connection.batch_read(5, 0, 10, 1000, pattern)
    connection.receive(BatchReadResponse(2, 5, 0, failing).encode())
    request_id, frame = connection.batch_read(5, 0, 10, 1000, pattern)
    assert _requests(frame) == [BatchReadRequest(STRIPED, 5, 0, request_id, 10, 1000, pattern=pattern)]
    response = BatchReadResponse(0, 5, 0, request_id, pack_records([b"a", b"b"]), striped=supported)
    ((_, value),) = connection.receive(response.encode())
    assert value == [b"a", b"b"] if supported else isinstance(value, ReadError)
    assert connection.ignores_patterns is not supported


def test_a_lone_read_is_answered_like_any_other() -> None:
    connection = ClientConnectionV2("b1")
    answer = ReadResponse(0, 5, 1, b"one").encode()
    for pieces in ([answer], [answer[:3], answer[3:]], [answer[:30], answer[30:]]):
        request_id, frame = connection.read_entry(5, 1)
        assert _requests(frame) == [ReadRequest(0, 5, 1)]
        assert [event for piece in pieces for event in connection.receive(piece)] == [
            Response(request_id, [b"one"])
        ]
    request_id, _ = connection.read_entry(5, 1)
    (failed,) = connection.receive(ReadResponse(2, 5, 1).encode())
    assert isinstance(failed, Response)
    assert isinstance(failed.value[0], NoSuchEntryError)
    assert connection.receive(answer) == []  # nobody waits any more
    assert connection.ignored_count == 1


def test_a_lone_read_keeps_its_turn_when_others_join() -> None:
    connection = ClientConnectionV2("b1")
    first, _ = connection.read_entry(5, 1)
    second, _ = connection.read_entry(5, 1)
    third, _ = connection.read_entries(5, [1])
    answers = [ReadResponse(0, 5, 1, text).encode() for text in (b"a", b"b", b"c")]
    assert connection.receive(answers[0]) == [Response(first, [b"a"])]
    assert connection.receive(answers[1] + answers[2]) == [Response(second, [b"b"]), Response(third, [b"c"])]
    lone, _ = connection.read_entry(5, 1)
    batch, _ = connection.batch_read(5, 1, 10, 1024)
    records = BatchReadResponse(0, 5, 1, batch, pack_records((b"x",))).encode()
    assert connection.receive(_stored(7, 0) + records + answers[0]) == [
        AddsStored(7, 0, 0),
        Response(batch, [b"x"]),
        Response(lone, [b"a"]),
    ]


def test_a_forgotten_lone_read_leaves_its_answer_to_the_next() -> None:
    connection = ClientConnectionV2("b1")
    given_up, _ = connection.read_entry(5, 1)
    connection.forget(given_up)
    other, _ = connection.read_entry(5, 2)
    assert connection.receive(ReadResponse(0, 5, 1, b"late").encode()) == []
    assert connection.receive(ReadResponse(0, 5, 2, b"x").encode()) == [Response(other, [b"x"])]
    assert connection.ignored_count == 1


def test_what_looks_like_the_answer_within_another_frame_is_none() -> None:
    """An entry may hold any bytes, and its frame may be cut anywhere."""
    connection = ClientConnectionV2("b1")
    answer = ReadResponse(0, 5, 1, b"forged").encode()
    late = ReadResponse(0, 5, 9, b"ab" + answer + b"cd").encode()
    cut = late.index(answer)
    assert connection.receive(late[:cut]) == []
    request_id, _ = connection.read_entry(5, 1)
    assert connection.receive(answer) == []
    assert connection.receive(b"cd" + ReadResponse(0, 5, 1, b"true").encode()) == [
        Response(request_id, [b"true"])
    ]


def test_batch_reads_are_matched_by_request_id() -> None:
    connection = ClientConnectionV2("b1")
    read, _ = connection.read_entries(5, [1])
    first, frame = connection.batch_read(5, 1, 10, 1024)
    second, _ = connection.batch_read(5, 1, 10, 1024)
    assert _requests(frame) == [BatchReadRequest(0, 5, 1, first, 10, 1024)]
    assert len({read, first, second}) == 3
    assert connection.receive(BatchReadResponse(0, 5, 1, second, pack_records((b"b", b"c"))).encode()) == [
        Response(second, [b"b", b"c"])
    ]
    (failed,) = connection.receive(BatchReadResponse(1, 5, 1, first).encode())
    assert isinstance(failed, Response)
    assert isinstance(failed.value, NoSuchLedgerError)


def test_a_batch_without_an_entry_is_an_error() -> None:
    connection = ClientConnectionV2("b1")
    request_id, _ = connection.batch_read(5, 1, 10, 1024)
    (answer,) = connection.receive(BatchReadResponse(0, 5, 1, request_id).encode())
    assert isinstance(answer, Response)
    assert isinstance(answer.value, ReadError)


def test_unexpected_responses_are_counted() -> None:
    connection = ClientConnectionV2("b1")
    batch, _ = connection.batch_read(5, 1, 10, 1024)
    connection.forget(batch)
    late = [
        ReadResponse(0, 5, 1, b"x").encode(),
        BatchReadResponse(0, 5, 1, batch, pack_records((b"x",))).encode(),
        BatchReadResponse(0, 5, 1, 99, pack_records((b"x",))).encode(),
        AuthPacket("AuthDisabledPlugin", b"").encode(),
        AuthPacket("", b"").encode(),  # shorter than any other response
        pack_frame(bytes.fromhex("0a06080310091800 10f503")),  # v3: START_TLS, EIO
    ]
    assert connection.receive(b"".join(late)) == []
    assert connection.ignored_count == 6


@pytest.mark.parametrize(
    "data",
    [
        b"\xff\xff\xff\xff",
        b"\x00\x50\x00\x00",
        b"\0\0\0\0",
        b"\0\0\0\x04\x02\x01\0\0",
        b"\0\0\0\x18\x02\x05\0\0" + bytes(20),
        b"\0\0\0\x19\x02\x07\0\0" + bytes(21),
    ],
)
def test_an_invalid_response_is_corrupt_whatever_came_before(data: bytes) -> None:
    with pytest.raises(CorruptDataError):
        ClientConnectionV2("b1").receive(data)
    with pytest.raises(CorruptDataError):
        ClientConnectionV2("b1").receive(_stored(1, 0, 1, 2) + data)


def test_the_frame_limit_holds_for_answers() -> None:
    for ask in (
        ClientConnectionV2.read_entry,
        lambda connection, *ids: connection.read_entries(ids[0], ids[1:]),
    ):
        connection = ClientConnectionV2("b1", frame_bytes_max=100)
        ask(connection, 5, 1)
        with pytest.raises(CorruptDataError, match="limit is 96"):
            connection.receive(ReadResponse(0, 5, 1, bytes(73)).encode())


adds = st.builds(AddResponse, st.sampled_from([0, 0, 0, 101, 104]), st.integers(0, 2), st.integers(0, 9))
reads = st.builds(
    ReadResponse, st.sampled_from([0, 2]), st.just(0), st.integers(0, 3), st.binary(max_size=30)
)


@pytest.mark.slow
@given(st.lists(adds | reads, max_size=30), st.lists(st.integers(1, 70), min_size=1, max_size=8))
def test_events_do_not_depend_on_how_the_stream_is_cut(
    responses: list[AddResponse | ReadResponse], sizes: list[int]
) -> None:
    stream = b"".join(response.encode() for response in responses)
    whole, pieces = ClientConnectionV2("b1"), ClientConnectionV2("b1")
    for connection in (whole, pieces):
        for entry_id in range(4):
            connection.read_entries(0, [entry_id])
    expected = _seen(whole.receive(stream))
    seen: list[Any] = []
    start = turn = 0
    while start < len(stream):
        size = sizes[turn % len(sizes)]
        seen += _seen(pieces.receive(stream[start : start + size]))
        start += size
        turn += 1
    assert _without_errors(seen) == _without_errors(expected)
    assert sum(isinstance(response, AddResponse) for response in responses) == sum(
        not isinstance(event, Response) for event in expected
    )


def _without_errors(seen: list[Any]) -> list[Any]:
    """Errors of two connections are never equal: their types stand for them. Reads are sorted last."""
    return [
        (event.request_id, [type(v) if isinstance(v, BookKeeperError) else v for v in event.value])
        if isinstance(event, Response)
        else event
        for event in sorted(seen, key=lambda event: isinstance(event, Response))
    ]


def test_a_recorded_session_of_a_java_bookie_is_understood() -> None:
    """`v2-add-read`: entries 0..2 are added one by one, then read."""
    requests = _requests(fixture_path("wire", "v2-add-read.conn1.c2b.bin").read_bytes())
    asked = [request for request in requests if isinstance(request, ReadRequest)]
    assert [request.entry_id for request in asked] == [0, 1, 2]
    connection = ClientConnectionV2("java")
    request_id, _ = connection.read_entries(asked[0].ledger_id, [0, 1, 2])
    stored, answer = connection.receive(fixture_path("wire", "v2-add-read.conn1.b2c.bin").read_bytes())
    assert stored == AddsStored(asked[0].ledger_id, 0, 2)
    assert isinstance(answer, Response)
    assert answer.request_id == request_id
    assert [entry[36:] for entry in answer.value] == [b"entry-0", b"entry-1", b"entry-2"]
