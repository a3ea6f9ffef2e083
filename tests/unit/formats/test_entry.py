import random
import struct
import zlib
from typing import Any, NamedTuple

import pytest
from crc32c import crc32c
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from bkctl.errors import DigestMatchError, IncorrectParameterError, NoSuchEntryError
from bkctl.formats.entry import Digester, EntryHeader, master_key, read_header
from bkctl.formats.frame import FrameDecoder
from bkctl.formats.request_v2 import HIGH_PRIORITY, RECOVERY_ADD, AddRequest, ReadResponse, decode_request
from bkctl.types import BookieId, DigestType, EntryId, LedgerMetadata, Segment
from tests.support.packing import pack_entries

pytestmark = pytest.mark.slow

PROTECTING = [DigestType.CRC32, DigestType.MAC, DigestType.CRC32C]
payload_lists = st.lists(st.binary(max_size=40), max_size=8)


@pytest.mark.parametrize("digest_type", DigestType)
@given(payloads=payload_lists, first=st.integers(0, 2**62), before=st.integers(0, 2**62))
def test_frames_and_entries_of_a_batch_agree(
    digest_type: DigestType, payloads: list[bytes], first: int, before: int
) -> None:
    digester = Digester(digest_type, b"pw")
    bodies, after = pack_entries(digester, 7, first, first - 1, before, payloads)
    parts, after_adds = digester.pack_adds(7, first, first - 1, before, payloads, flags=RECOVERY_ADD)
    requests = [decode_request(body) for body in FrameDecoder().cut(b"".join(parts))]
    assert requests == [AddRequest(RECOVERY_ADD, digester.master_key, body) for body in bodies]
    assert after == after_adds == before + sum(map(len, payloads))
    length = before
    for entry_id, (body, payload) in enumerate(zip(bodies, payloads, strict=True), first):
        length += len(payload)
        assert read_header(body) == EntryHeader(7, entry_id, first - 1, length)
        assert digester.open_entry(body, 7, entry_id) == payload
        assert digester.open_one(7, entry_id, body) == (entry_id, payload, first - 1, length)
    assert digester.verify_batch(7, range(first, first + len(bodies)), bodies).invalid == []


@pytest.mark.parametrize("digest_type", DigestType)
@given(batches=st.lists(payload_lists, max_size=4))
def test_a_block_equals_the_joined_parts(digest_type: DigestType, batches: list[list[bytes]]) -> None:
    digester = Digester(digest_type, b"pw")
    for payloads in batches:
        parts, length = digester.pack_adds(7, 5, 3, 90, payloads)
        assert digester.pack_block(7, 5, 3, 90, payloads) == (b"".join(parts), length)


@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])  # no state
@given(payloads=payload_lists, first=st.integers(0, 2**62), before=st.integers(0, 2**62))
def test_both_forms_pack_the_same_adds(loops: Any, payloads: list[bytes], first: int, before: int) -> None:
    digester = Digester(DigestType.CRC32, b"pw")
    parts, length = digester.pack_adds(7, first, first - 1, before, payloads)
    prefix = b"".join(parts)[4:28] or b"p" * 24
    packed = loops.pack_checked(zlib.crc32, 8, prefix, 7, first, first - 1, before, payloads)
    assert packed == (b"".join(parts), length)


def test_both_forms_pack_a_crc32c_for_every_size_up_to_the_highest_entry_id(loops: Any) -> None:
    digester, payloads = (
        Digester(DigestType.CRC32C, b"pw"),
        list(map(random.Random(1).randbytes, range(1100))),
    )
    arguments = 7, 2**63 - len(payloads), 3, 90, payloads
    parts, length = digester.pack_adds(*arguments)
    assert loops.pack_checked(*digester.packing, *arguments) == (b"".join(parts), length)


@pytest.mark.parametrize(
    "arguments",
    [
        (zlib.crc32, 8, b"p" * 24, 7, 0, -1, 0, ["text"]),
        (zlib.crc32, 8, b"p" * 24, 2**63, 0, -1, 0, [b"x"]),
        (None, 8, b"p" * 24, 7, 0, -1, 0, [b"x"]),
        (lambda *_: -1, 8, b"p" * 24, 7, 0, -1, 0, [b"x"]),
        (lambda *_: "x", 8, b"p" * 24, 7, 0, -1, 0, [b"x"]),
        (zlib.crc32, 8, b"p" * 24, 7, 0, -1, 0, 7),
    ],
)
def test_what_cannot_be_packed_is_an_error_and_no_crash(loops: Any, arguments: tuple[Any, ...]) -> None:
    with pytest.raises((TypeError, AttributeError, OverflowError, struct.error)):
        loops.pack_checked(*arguments)


@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])  # no state
@given(
    payload=st.binary(max_size=40),
    entry_id=st.integers(0, 2**62),
    at=st.integers(0, 200),
    bit=st.integers(0, 7),
)
def test_both_forms_open_a_good_entry_and_no_other(
    loops: Any, payload: bytes, entry_id: int, at: int, bit: int
) -> None:
    for digest_type, crc, size in ((DigestType.CRC32, zlib.crc32, 8), (DigestType.CRC32C, crc32c, 4)):
        ((body,), _) = pack_entries(Digester(digest_type, b"pw"), 7, entry_id, entry_id - 1, 9, [payload])
        found = (entry_id, payload, entry_id - 1, 9 + len(payload))
        assert loops.open_checked(crc, size, 7, entry_id, body) == found
        damaged = bytearray(body)
        damaged[at % len(body)] ^= 1 << bit
        for other in (bytes(damaged), body[:at], body + b"x", b"", None, NoSuchEntryError("none")):
            assert other == body or loops.open_checked(crc, size, 7, entry_id, other) is None
        assert loops.open_checked(crc, size, 8, entry_id, body) is None
        assert loops.open_checked(crc, size, 7, entry_id + 1, body) is None


class _Kind(NamedTuple):
    entry_id: int
    payload: bytes
    lac: int
    length: int


@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])  # no state
@given(payload=st.binary(max_size=40), entry_id=st.integers(0, 2**62), at=st.integers(0, 200))
def test_both_forms_open_the_answer_that_has_the_entry_and_no_other(
    loops: Any, payload: bytes, entry_id: int, at: int
) -> None:
    for digest_type, crc, size in ((DigestType.CRC32, zlib.crc32, 8), (DigestType.CRC32C, crc32c, 4)):
        digester = Digester(digest_type, b"pw")
        ((body,), _) = pack_entries(digester, 7, entry_id, entry_id - 1, 9, [payload])
        frame = ReadResponse(0, 7, entry_id, body).encode()
        found = loops.open_response(_Kind, crc, size, 7, entry_id, frame)
        assert type(found) is _Kind
        assert (
            found
            == (entry_id, payload, entry_id - 1, 9 + len(payload))
            == digester.open_one(7, entry_id, body)
        )
        damaged = bytearray(frame)
        damaged[at % len(frame)] ^= 1
        refused = ReadResponse(-1, 7, entry_id).encode()
        for other in (bytes(damaged), frame[: at % len(frame)], frame + b"x", 2 * frame, refused, b""):
            assert loops.open_response(_Kind, crc, size, 7, entry_id, other) is None
        assert loops.open_response(_Kind, crc, size, 8, entry_id, frame) is None
        assert loops.open_response(_Kind, crc, size, 7, entry_id + 1, frame) is None


@pytest.mark.parametrize("digest_type", DigestType)
def test_answers_are_opened_whatever_the_digest(digest_type: DigestType) -> None:
    digester = Digester(digest_type, b"pw")
    ((body,), _) = pack_entries(digester, 7, 3, 2, 0, [b"payload"])
    opened = digester.opener(_Kind, 7)
    assert opened(3, ReadResponse(0, 7, 3, body).encode()) == _Kind(3, b"payload", 2, 7)
    assert opened(4, ReadResponse(0, 7, 3, body).encode()) is None
    assert opened(3, ReadResponse(0, 7, 3, body[:20]).encode()) is None


@pytest.mark.parametrize("kind", [int, None, 7])
def test_an_answer_of_another_kind_is_an_error_and_no_crash(loops: Any, kind: Any) -> None:
    ((body,), _) = pack_entries(Digester(DigestType.CRC32, b""), 7, 3, 2, 0, [b"payload"])
    with pytest.raises(TypeError):
        loops.open_response(kind, zlib.crc32, 8, 7, 3, ReadResponse(0, 7, 3, body).encode())


@pytest.mark.parametrize("crc", [None, lambda *_: "x", lambda *_: -1])
def test_an_entry_that_cannot_be_checked_is_an_error_and_no_crash(loops: Any, crc: Any) -> None:
    with pytest.raises((TypeError, AttributeError, OverflowError)):
        loops.open_checked(crc, 4, 7, 0, struct.pack(">qq", 7, 0) + bytes(30))


@pytest.mark.parametrize("digest_type", DigestType)
def test_payloads_may_be_views(digest_type: DigestType) -> None:
    digester = Digester(digest_type, b"")
    data = bytearray(b"0123456789")
    views = [memoryview(data)[:4], bytearray(b"abc")]
    assert pack_entries(digester, 1, 0, -1, 0, views) == pack_entries(
        digester, 1, 0, -1, 0, [b"0123", b"abc"]
    )


@pytest.mark.parametrize("digest_type", PROTECTING)
@given(bit=st.integers(min_value=0), payload=st.binary(max_size=20))
def test_one_flipped_bit_anywhere_is_noticed(digest_type: DigestType, bit: int, payload: bytes) -> None:
    digester = Digester(digest_type, b"pw")
    (body,), _ = pack_entries(digester, 1, 0, -1, 0, [payload])
    damaged = bytearray(body)
    damaged[bit // 8 % len(body)] ^= 1 << bit % 8
    with pytest.raises(DigestMatchError):
        digester.open_entry(bytes(damaged), 1, 0)
    assert digester.verify_batch(1, [0], [bytes(damaged)]).invalid == [0]


def test_the_password_protects_only_mac() -> None:
    (body,), _ = pack_entries(Digester(DigestType.MAC, b"right"), 1, 0, -1, 0, [b"x"])
    with pytest.raises(DigestMatchError, match="MAC digest does not match"):
        Digester(DigestType.MAC, b"wrong").open_entry(body, 1, 0)


@pytest.mark.parametrize(
    ("digest_type", "stored", "given", "type_used", "password_used"),
    [
        (DigestType.MAC, b"pw", None, DigestType.MAC, b"pw"),
        (DigestType.CRC32C, b"pw", b"pw", DigestType.CRC32C, b"pw"),
        (None, None, None, DigestType.CRC32, b""),  # format 1
        (None, None, b"pw", DigestType.CRC32, b"pw"),
    ],
)
def test_the_digester_of_a_ledger_follows_its_metadata(
    digest_type: DigestType | None,
    stored: bytes | None,
    given: bytes | None,
    type_used: DigestType,
    password_used: bytes,
) -> None:
    segment = Segment(EntryId(0), (BookieId("b1"),))
    metadata = LedgerMetadata(1, 1, 1, (segment,), digest_type=digest_type, password=stored)
    digester = Digester.of(metadata, given)
    assert (digester.digest_type, digester.master_key) == (type_used, master_key(password_used))


@pytest.mark.parametrize("digest_type", DigestType)
def test_an_entry_of_another_place_is_refused(digest_type: DigestType) -> None:
    digester = Digester(digest_type, b"")
    (body,), _ = pack_entries(digester, 1, 5, -1, 0, [b"x"])
    with pytest.raises(DigestMatchError, match="got an entry of ledger 1"):
        digester.open_entry(body, 2, 5)
    with pytest.raises(DigestMatchError, match="got entry 5"):
        digester.open_entry(body, 1, 4)
    assert digester.open_last_entry(body, 1) == EntryHeader(1, 5, -1, 1)
    with pytest.raises(DigestMatchError, match="got an entry of ledger 1"):
        digester.open_last_entry(body, 2)


def test_one_bad_entry_does_not_spoil_the_others() -> None:
    digester = Digester(DigestType.CRC32C, b"")
    bodies, _ = pack_entries(digester, 1, 0, -1, 0, [b"a", b"b", b"c", b"d"])
    damaged = [bodies[0], bodies[1][:-1] + b"X", bodies[2][:35], bodies[3]]
    assert digester.verify_batch(1, [0, 1, 2, 3], damaged).invalid == [1, 2]
    assert "digest does not match" in str(digester.error_of(damaged[1], 1, 1))
    assert "35 bytes, at least 36" in str(digester.error_of(damaged[2], 1, 2))
    assert digester.verify_batch(1, [0, 1], [bodies[0], bodies[2]]).invalid == [1]
    assert "got entry 2" in str(digester.error_of(bodies[2], 1, 1))


@pytest.mark.parametrize("digest_type", DigestType)
@pytest.mark.parametrize("size", [0, 1, 31])
def test_an_entry_shorter_than_its_header_is_refused(digest_type: DigestType, size: int) -> None:
    with pytest.raises(DigestMatchError):
        Digester(digest_type, b"").open_entry(bytes(size), 0, 0)
    with pytest.raises(DigestMatchError, match="shorter than its header"):
        read_header(bytes(size))


@pytest.mark.parametrize("digest_type", DigestType)
def test_lac_packets_are_checked(digest_type: DigestType) -> None:
    digester = Digester(digest_type, b"pw")
    packet = digester.pack_lac(3, 17)
    assert digester.open_lac(packet, 3) == 17
    with pytest.raises(DigestMatchError, match="got the LAC of ledger 3"):
        digester.open_lac(packet, 4)
    with pytest.raises(DigestMatchError, match="LAC packet of"):
        digester.open_lac(packet[:-1], 3)
    if digest_type in PROTECTING:
        with pytest.raises(DigestMatchError, match="digest of the LAC packet"):
            digester.open_lac(bytes([packet[0] ^ 1]) + packet[1:], 3)


@pytest.mark.parametrize(
    ("ledger_id", "first_entry_id", "lac", "length"),
    [(-1, 0, -1, 0), (0, -1, -1, 0), (0, 0, -2, 0), (0, 0, -1, -1), (2**63, 0, -1, 0), (0, 2**63 - 1, -1, 0),
     (0, 0, 2**63, 0), (0, 0, -1, 2**63 - 3)],
)  # fmt: skip
def test_ids_and_lengths_out_of_range_are_refused(
    ledger_id: int, first_entry_id: int, lac: int, length: int
) -> None:
    digester = Digester(DigestType.CRC32C, b"")
    payloads = [b"ab", b"cd"]
    with pytest.raises(IncorrectParameterError):
        digester.pack_adds(ledger_id, first_entry_id, lac, length, payloads)
    with pytest.raises(IncorrectParameterError):
        digester.pack_block(ledger_id, first_entry_id, lac, length, payloads)


@pytest.mark.parametrize("digest_type", DigestType)
def test_the_largest_payload_just_fits_a_frame(digest_type: DigestType) -> None:
    digester = Digester(digest_type, b"")
    limit = digester.payload_bytes_max(1000)
    parts, _ = digester.pack_adds(
        0, 0, -1, 0, [b"small", bytes(limit)], frame_bytes_max=1000, flags=HIGH_PRIORITY
    )
    assert max(map(len, FrameDecoder(1000).cut(b"".join(parts)))) == 996
    assert len(digester.pack_block(0, 0, -1, 0, [bytes(limit)], frame_bytes_max=1000)[0]) == 1000
    for pack in (digester.pack_adds, digester.pack_block):
        with pytest.raises(IncorrectParameterError, match=f"at most {limit} fit a frame"):
            pack(0, 0, -1, 0, [b"small", bytes(limit + 1)], frame_bytes_max=1000)
