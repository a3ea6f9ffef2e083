"""A bkctl bookie gives identical responses to the recorded sessions of a Java client.

Each session starts on a new bookie, because it writes the data that it reads. Requests are sent in the
recorded order, and the replay waits for each recorded response, including those of long polls. Only
`FREE_NUMBERS`, `FREE_ORDER` and `MORE_ANSWERS` may differ, and the bookie must close the same connections.
"""

import asyncio
import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from bkctl.formats import request_v3 as v3
from bkctl.formats.availability import Availability
from bkctl.formats.frame import V3_FIRST_BYTE, FrameDecoder
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.server.start_stop import BookieServer
from tests.support.embedded_bookie import running_bookie
from tests.support.golden_data import fixture_path

SESSIONS = sorted(path.stem for path in fixture_path("wire").glob("*.json"))

# (message, field): values that depend on the machine or the clock, so only their presence is compared.
FREE_NUMBERS = (
    ("getBookieInfoResponse", "totalDiskCapacity"),
    ("getBookieInfoResponse", "freeDiskSpace"),
    ("readResponse", "lacUpdateTimestamp"),
)
# {session: {connection: (start, end) of the responses to concurrent requests}}
FREE_ORDER = {
    "v3-recovery-open": {2: (2, 4)},  # a recovery's add of the last entry, and the next read
}
# {session: {connection: number of responses beyond the recorded ones}}
MORE_ANSWERS = {
    "v3-list-of-entries": {1: 1},  # Java's DbLedgerStorage never responds, but bkctl must
}
# {session: connections that the recorded bookie closed}, because of a v3 request on a v2 connection.
CLOSED = {"v2-list-of-entries": {1}}
ANSWER_S_MAX = 60
SILENCE_S = 0.1  # how long to wait for unexpected data


class Replay:
    """Replays one session. Requests are sent in pieces of `piece_bytes`, or whole if that is None."""

    def __init__(self, session: str, server: BookieServer, piece_bytes: int | None) -> None:
        self._description: dict[str, Any] = json.loads(fixture_path("wire", f"{session}.json").read_text())
        self._session = session
        self._server = server
        self._piece_bytes = piece_bytes
        self._streams: dict[int, tuple[asyncio.StreamReader, asyncio.StreamWriter]] = {}
        self._unsent: dict[int, bytes] = {}
        self.recorded: dict[int, bytes] = {}
        self.received: dict[int, bytes] = {}
        self.closed: set[int] = set()

    async def run(self) -> None:
        for connection in self._description["connections"]:
            number = connection["conn"]
            self._unsent[number], self.recorded[number] = (
                fixture_path("wire", connection[side]["file"]).read_bytes() for side in ("c2b", "b2c")
            )
            self.received[number] = b""
        for event in self._description["timeline"]:
            if event.get("event") == "client connected":
                address = self._server.address
                self._streams[event["conn"]] = await asyncio.open_connection(address.host, address.port)
            elif event.get("dir") == "c2b":
                await self._send(event["conn"], event["bytes"])
            elif event.get("dir") == "b2c":
                await self._receive(event["conn"], event["bytes"])
        await asyncio.gather(*map(self._listen, self._streams))
        assert not any(self._unsent.values())

    async def _send(self, number: int, size_bytes: int) -> None:
        data, self._unsent[number] = self._unsent[number][:size_bytes], self._unsent[number][size_bytes:]
        _, writer = self._streams[number]
        for start in range(0, size_bytes, self._piece_bytes or size_bytes):
            writer.write(data[start : start + (self._piece_bytes or size_bytes)])
            await asyncio.sleep(0)  # the bookie is on this loop, too

    async def _receive(self, number: int, size_bytes: int) -> None:
        reader, _ = self._streams[number]
        async with asyncio.timeout(ANSWER_S_MAX):
            self.received[number] += await reader.readexactly(size_bytes)

    async def _listen(self, number: int) -> None:
        """Collect any unrecorded data, and note whether the bookie closes the connection."""
        reader, writer = self._streams[number]
        with suppress(TimeoutError):
            while number not in self.closed:
                async with asyncio.timeout(SILENCE_S if self._is_whole(number) else ANSWER_S_MAX):
                    data = await reader.read(1 << 16)
                self.received[number] += data
                if not data:
                    self.closed.add(number)
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()

    def _is_whole(self, number: int) -> bool:
        """Return whether no further response and no close is expected."""
        recorded, received = (
            len(list(FrameDecoder().cut(s[number]))) for s in (self.recorded, self.received)
        )
        more = MORE_ANSWERS.get(self._session, {}).get(number, 0)
        return number not in CLOSED.get(self._session, set()) and received >= recorded + more


def answers(stream: bytes) -> list[bytes]:
    """Return the frames of a stream, with the FREE_NUMBERS set to 1."""
    cutter = FrameDecoder()
    frames = [_without_free_numbers(body) for body in cutter.cut(stream)]
    assert cutter.pending_bytes == 0
    return frames


def _without_free_numbers(body: bytes) -> bytes:
    if body[0] != V3_FIRST_BYTE:
        return body
    response = v3.decode_response(body)
    found = [
        (getattr(response, message), field)
        for message, field in FREE_NUMBERS
        if response.HasField(message) and getattr(response, message).HasField(field)
    ]
    for message, field in found:
        assert getattr(message, field) > 0
        setattr(message, field, 1)
    return response.SerializeToString() if found else body


def replayed(session: str, directory: Path, piece_bytes: int | None = None) -> Replay:
    async def scenario() -> Replay:
        async with running_bookie(directory) as server:
            replay = Replay(session, server, piece_bytes)
            await replay.run()
            return replay

    return asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(
    "piece_bytes", [None, pytest.param(1, marks=pytest.mark.system)], ids=["as recorded", "byte by byte"]
)
@pytest.mark.parametrize("session", SESSIONS)
def test_the_answers_are_the_recorded_ones(session: str, piece_bytes: int | None, tmp_path: Path) -> None:
    replay = replayed(session, tmp_path, piece_bytes)
    for number, recorded in replay.recorded.items():
        found, wanted = answers(replay.received[number]), answers(recorded)
        first, end = FREE_ORDER.get(session, {}).get(number, (0, 0))
        for frames in (found, wanted):
            frames[first:end] = sorted(frames[first:end])
        assert found[: len(wanted)] == wanted
        assert len(found) - len(wanted) == MORE_ANSWERS.get(session, {}).get(number, 0)
    assert replay.closed == CLOSED.get(session, set())


def test_the_list_that_java_does_not_give_names_every_entry(tmp_path: Path) -> None:
    """Checks bkctl's response to the request that the recorded bookie ignored."""
    session = "v3-list-of-entries"
    replay = replayed(session, tmp_path)
    *others, last = answers(replay.received[1])
    assert others == answers(replay.recorded[1])
    response = v3.decode_response(last)
    assert response.header.operation == pb.GET_LIST_OF_ENTRIES_OF_LEDGER
    listed = response.getListOfEntriesOfLedgerResponse
    assert (response.status, listed.status) == (pb.EOK, pb.EOK)
    assert list(Availability.decode(listed.availabilityOfEntriesOfLedger)) == list(range(len(others)))


def test_the_exceptions_are_needed_no_more_than_they_are_used(tmp_path: Path) -> None:
    """An unused exception could hide a real difference later."""
    present = set()
    for session in SESSIONS:
        for file in fixture_path("wire").glob(f"{session}.conn*.b2c.bin"):
            for body in FrameDecoder().cut(file.read_bytes()):
                if body[0] == V3_FIRST_BYTE:
                    response = v3.decode_response(body)
                    present |= {
                        (message, field)
                        for message, field in FREE_NUMBERS
                        if response.HasField(message) and getattr(response, message).HasField(field)
                    }
    assert present == set(FREE_NUMBERS)
    assert {*FREE_ORDER, *MORE_ANSWERS, *CLOSED} <= set(SESSIONS)
