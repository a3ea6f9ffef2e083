"""An oversized add fails without affecting the other adds on its connection."""

import struct
from pathlib import Path

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.frame import pack_frame
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from tests.support.embedded_bookie import KEY, Wire, add, running_bookie

pytestmark = pytest.mark.slow

LIMIT = {"nettyMaxFrameSizeBytes": "65536"}
SIZES = (70_000, 65_536, 3_000_000)


def large_v2(size: int) -> bytes:
    body = struct.pack(">qqqq", 1, 7, -1, size) + bytes(size)
    return v2.AddRequest(0, KEY, body).encode()


def large_v3(size: int) -> bytes:
    request = v3.new_request(pb.ADD_ENTRY, 99)
    request.addRequest.ledgerId, request.addRequest.entryId = 1 << 40, 7
    request.addRequest.masterKey, request.addRequest.body = KEY, bytes(size)
    return v3.encode(request)


@pytest.mark.parametrize("size", SIZES)
async def test_an_oversized_v2_add_is_rejected_and_the_connection_continues(
    tmp_path: Path, size: int, caplog: pytest.LogCaptureFixture
) -> None:
    async with running_bookie(tmp_path, **LIMIT) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(1, 0))).rc == 0
        wire.send(large_v2(size) + add(1, 1).encode())
        answers = [v2.decode_response(await wire.frame()) for _ in range(2)]
        assert sorted((a.entry_id, a.rc) for a in answers) == [(1, 0), (7, ResultCode.EBADREQ.rc)]
        large = f"its {len(large_v2(size)):,} bytes exceed nettyMaxFrameSizeBytes"
        assert [line for line in caplog.messages if line.endswith(large)]


@pytest.mark.parametrize("size", SIZES)
async def test_an_oversized_v3_add_is_rejected_and_the_connection_continues(
    tmp_path: Path, size: int
) -> None:
    async with running_bookie(tmp_path, **LIMIT) as server:
        wire = await Wire.to(server)
        small = v3.new_request(pb.GET_BOOKIE_INFO, 100)
        small.getBookieInfoRequest.requested = v3.FREE_DISK_SPACE
        wire.send(large_v3(size) + v3.encode(small))
        answers = [v3.decode_response(await wire.frame()) for _ in range(2)]
        assert [(a.header.txnId, a.status) for a in answers] == [
            (99, ResultCode.EBADREQ.status),
            (100, pb.EOK),
        ]
        refused = answers[0].addResponse
        assert (refused.ledgerId, refused.entryId) == (1 << 40, 7)


@pytest.mark.parametrize(
    "frame",
    [
        struct.pack(">i", 2_000_000_000) + large_v2(10)[4:] + bytes(300),
        struct.pack(">i", -5) + bytes(300),
        pack_frame(bytes(70_000)),
        pack_frame(b"\x0a\x06" + b"\xff" * 70_000),
    ],
)
async def test_any_other_oversized_frame_ends_the_connection(tmp_path: Path, frame: bytes) -> None:
    async with running_bookie(tmp_path, **LIMIT) as server:
        wire = await Wire.to(server)
        wire.send(frame)
        with pytest.raises((EOFError, ConnectionError)):
            await wire.frame()
