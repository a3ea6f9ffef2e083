"""The memory held for peers is bounded, and stalled peers are disconnected."""

import asyncio
import gc
import itertools
import struct
import weakref
from pathlib import Path
from socket import SO_SNDBUF, SOL_SOCKET
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.errors import BookKeeperError
from bkctl.formats import request_v2 as v2
from bkctl.formats.frame import pack_frame
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.server.admission import unknown_ledgers
from bkctl.server.requests.connection_memory import ConnectionLimits, ConnectionMemory
from bkctl.server.requests.memory_limiter import REQUEST_HEADROOM_BYTES, MemoryLimiter
from bkctl.server.requests.reads import ReadProcessor
from bkctl.server.requests.rejection_log import RejectionLog
from bkctl.server.start_stop import BookieServer
from bkctl.server.statistics import BookieStatistics
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import Scheduler
from tests.sim.storage_node import InlineExecutor
from tests.support.embedded_bookie import KEY, Wire, add, entry, fence, read, running_bookie
from tests.support.polling import eventually_async

pytestmark = pytest.mark.slow

MIB = 1 << 20
HALF_FRAME = struct.pack(">I", 5 * MIB - 4) + b"\x02\x01\0\0xx"


def held(server: BookieServer) -> int:
    """Bytes that are really there: received, and not sent yet."""
    return sum(
        len(connection._buffered) + connection.account._unsent_bytes()
        for connection in server.listener.connections
    )


@pytest.mark.parametrize(("size_mib", "is_large"), [(4, False), (20, True), (256, True)])
def test_ample_memory_needs_no_detailed_accounting(size_mib: int, is_large: bool) -> None:
    memory, much = MemoryLimiter(size_mib * MIB), SimpleNamespace(held_bytes=9 * MIB)
    assert (memory.low_usage_bytes >= 0) is is_large
    for held_bytes in range(0, memory.low_usage_bytes + 1, MIB // 4):
        memory.held_bytes = held_bytes
        assert len(memory.room) == memory.read_bytes()
        assert memory.fits(much, REQUEST_HEADROOM_BYTES)


def test_an_incomplete_frame_holds_only_the_bytes_that_have_arrived(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
            for _ in range(20):
                (await Wire.to(server)).send(HALF_FRAME)
            await eventually_async(lambda: held(server) == 20 * len(HALF_FRAME))
            assert server.listener.memory.held_bytes == 20 * len(HALF_FRAME)

    asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("payload_bytes", [100, 200_000, 3 * MIB])
def test_frames_that_arrive_in_pieces_are_reassembled_and_their_buffers_freed(
    tmp_path: Path, payload_bytes: int
) -> None:
    async def scenario() -> None:
        async with running_bookie(tmp_path, dbStorage_writeCacheMaxSizeMb="64") as server:
            wire = await Wire.to(server)
            frames = b"".join(add(1, n, bytes([n]) * payload_bytes).encode() for n in range(3))
            cuts = [0, 2, 70, len(frames) // 2, len(frames) - 1, len(frames)]
            for start, end in itertools.pairwise(cuts):
                wire.send(frames[start:end])
                await asyncio.sleep(0.01)
            for n in range(3):
                assert v2.decode_response(await wire.frame()) == v2.AddResponse(0, 1, n)
            answer = await wire.ask(read(1, 2))
            assert answer.entry.endswith(b"\2" * payload_bytes)
            assert not any(connection._buffered for connection in server.listener.connections)

    asyncio.run(scenario())


@pytest.mark.fault("F40")
def test_a_peer_that_does_not_read_holds_bounded_memory_and_blocks_no_other(tmp_path: Path) -> None:
    """And others are served; all it asked for comes once it reads."""

    async def scenario() -> None:
        async with running_bookie(tmp_path, dbStorage_writeCacheMaxSizeMb="64") as server:
            wire = await Wire.to(server)
            for n in range(40):
                assert (await wire.ask(add(1, n, bytes(200_000)))).rc == 0
            greedy = await Wire.to(server)
            greedy._writer.transport.pause_reading()
            for number in range(12):
                greedy.send(v2.BatchReadRequest(0, 1, 0, number, 0, 5 * MIB).encode())
            await eventually_async(lambda: any(not c.reads for c in server.listener.connections))
            for n in range(40):
                assert (await wire.ask(read(1, n))).rc == 0
            assert held(server) <= server.settings.held_bytes_max_each + 5 * MIB
            greedy._writer.transport.resume_reading()
            for _ in range(12):
                answer = v2.decode_response(await greedy.frame())
                assert answer.rc == 0
                assert len(answer.records) > 4 * MIB

    asyncio.run(scenario())


async def test_a_new_reader_gets_one_response_at_a_time_while_memory_is_exhausted(tmp_path, monkeypatch):
    async with running_bookie(tmp_path) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(1, 0, bytes(50_000)))).rc == 0
        (connection,) = server.listener.connections
        connection.socket_transport.get_extra_info("socket").setsockopt(SOL_SOCKET, SO_SNDBUF, 64 << 10)
        monkeypatch.setattr(MemoryLimiter, "is_exhausted", True)
        server.listener.memory.low_usage_bytes = -1
        wire.send(read(1, 0).encode() * 100)
        await eventually_async(lambda: not connection.reads)
        assert held(server) < 60_000
        for _ in range(100):
            assert len(await wire.frame()) > 50_000
        assert connection.socket_transport.get_write_buffer_limits()[1] == server.settings.unsent_bytes_high


def test_a_negative_size_frees_no_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Or its sender could hold all that there is."""
    least, count = 0, MemoryLimiter.counted

    def counted(memory: MemoryLimiter, *arguments: Any) -> None:
        nonlocal least
        count(memory, *arguments)
        least = min(least, memory.held_bytes)

    monkeypatch.setattr(MemoryLimiter, "counted", counted)

    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
            wire = await Wire.to(server)
            assert (await wire.ask(add(1, 0))).rc == 0
            answer = await wire.ask(v2.BatchReadRequest(0, 1, 0, 1, 5, -(1 << 60)))
            assert (answer.rc, v2.unpack_records(answer.records)) == (0, [entry(1, 0)])

    asyncio.run(scenario())
    assert least == 0


class _StuckPeer:
    """Takes one answer, then none."""

    closed = repairs = writes = False

    def __init__(self) -> None:
        self.account = ConnectionMemory(MemoryLimiter(), ConnectionLimits(5 * MIB), self)  # type: ignore[arg-type]
        self.answers: list[bytes] = []

    @property
    def reads(self) -> bool:
        return not self.answers

    def send(self, data: bytes) -> None:
        self.answers.append(data)

    async def writable(self) -> None:
        if self.answers:
            await asyncio.get_running_loop().create_future()

    def pause(self, reason: str) -> None: ...

    def resume(self, reason: str) -> None: ...


class _OnDisk:
    read_pool = InlineExecutor()

    def __init__(self) -> None:
        self.io = DirectoryIo(Scheduler(), lambda: 0)
        self.loader = self

    def cached_entry(self, _ledger_id: int, _entry_id: int) -> None:
        return None

    def load_entries(self, wanted: list[tuple[int, int]], _bytes_max: int) -> list[bytes]:
        return [bytes(1000) for _ in wanted]


def test_entries_on_disk_are_not_loaded_for_a_peer_that_does_not_read() -> None:
    descriptor = SimpleNamespace(ledger_id=7, directory=_OnDisk(), limbo=False)
    bookie = SimpleNamespace(ledger=lambda _ledger_id: descriptor, statistics=BookieStatistics())
    bookie.storage = SimpleNamespace(directories=[descriptor.directory])

    async def scenario() -> int:
        peer: Any = _StuckPeer()
        reads = ReadProcessor(bookie)

        def answer(result: bytes | BookKeeperError) -> None:
            assert isinstance(result, bytes)
            peer.send(result)

        for entry_id in range(1000):
            reads.read(peer, 7, entry_id, answer)
        for _ in range(200):
            await asyncio.sleep(0)
        reads.close()
        return len(peer.answers)

    assert asyncio.run(scenario()) == 32


def test_long_polls_end_with_their_connection_and_are_bounded(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running_bookie(tmp_path, **{"bkctl.heldBytesMaxPerConnection": str(MIB)}) as server:
            wire = await Wire.to(server)
            assert (await wire.ask(add(1, 0))).rc == 0
            poll = {"ledgerId": 1, "entryId": 1, "previousLAC": 5, "timeOut": 3_600_000}
            polling = await Wire.to(server)
            for _ in range(512):
                polling.send(polling.v3_frame(pb.READ_ENTRY, **poll))
            piggyback = poll | {"entryId": -1, "flag": pb.ReadRequest.ENTRY_PIGGYBACK}
            expired = await polling.ask_v3(pb.READ_ENTRY, **piggyback)
            assert (expired.status, expired.readResponse.maxLAC) == (pb.EOK, -1)
            await polling.identify()
            assert (await polling.ask_v3(pb.READ_ENTRY, **poll)).status == pb.ETOOMANYREQUESTS
            assert server.listener.memory.held_bytes >= MIB
            await polling.close()
            await eventually_async(lambda: not server.listener.memory.held_bytes)
            assert not server.bookie.lac_waiters.by_ledger

    asyncio.run(scenario())


def test_a_closed_connection_is_freed_without_the_cyclic_garbage_collector(tmp_path: Path) -> None:
    """There is none among what was there when many ledgers were created: see bkctl.runtime.python_gc."""

    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
            wire = await Wire.to(server)
            await wire.ask(read(1, 0))
            (connection,) = map(weakref.ref, server.listener.connections)
            gc.disable()
            try:
                await wire.close()
                await eventually_async(lambda: connection() is None)
            finally:
                gc.enable()

    asyncio.run(scenario())


def test_an_oversized_explicit_lac_is_rejected_and_creates_no_ledger(tmp_path: Path) -> None:
    """It stays in memory for as long as its ledger lives, and whoever writes it may name any ledger."""

    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
            wire = await Wire.to(server)
            body = struct.pack(">qq", 9, 0) + bytes(MIB)
            fields = {"ledgerId": 9, "lac": 0, "masterKey": KEY, "body": body}
            assert (await wire.ask_v3(pb.WRITE_LAC, **fields)).status == pb.EBADREQ
            assert server.storage.ledger(9) is None

    asyncio.run(scenario())


def test_an_oversized_master_key_is_rejected_and_creates_no_ledger(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
            wire = await Wire.to(server)
            key = bytes(MIB)
            asked: list[tuple[Any, dict[str, Any]]] = [
                (pb.ADD_ENTRY, {"ledgerId": 9, "entryId": 0, "masterKey": key, "body": entry(9, 0)}),
                (pb.READ_ENTRY, {"ledgerId": 9, "entryId": -1, "masterKey": key, "flag": 1}),
                (pb.WRITE_LAC, {"ledgerId": 9, "lac": 0, "masterKey": key, "body": struct.pack(">qq", 9, 0)}),
            ]
            for operation, fields in asked:
                assert (await wire.ask_v3(operation, **fields)).status in (pb.EBADREQ, pb.EUA)
            assert server.storage.ledger(9) is None

    asyncio.run(scenario())


def test_a_waiting_request_holds_no_unknown_fields(tmp_path: Path) -> None:
    """Java's clients may send names for log lines along."""

    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
            wire, kept = await Wire.to(server), list[pb.Request]()
            operations = server.listener._requests._v3._operations
            operations[pb.READ_ENTRY] = lambda _peer, request: kept.append(request)
            frame = wire.v3_frame(pb.READ_ENTRY, ledgerId=1, entryId=1, previousLAC=5, timeOut=3_600_000)
            name_and_value = b"\xc2\x0c\x06\x0a\x01a\x12\x01b"
            wire.send(pack_frame(frame[4:] + name_and_value * 100_000))
            await eventually_async(lambda: kept)
            assert kept[0].readRequest.previousLAC == 5
            assert kept[0].ByteSize() == len(frame) - 4

    asyncio.run(scenario())


def test_fencing_reads_create_only_a_limited_number_of_unknown_ledgers(tmp_path: Path) -> None:
    """The bookie must remember a fence; plain reads leave nothing behind."""

    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
            wire = await Wire.to(server)
            await wire.identify()
            assert (await wire.ask(add(1, 0))).rc == 0
            for ledger_id in (2, 3):
                assert (await wire.ask(fence(ledger_id))).rc == ResultCode.ENOENTRY.rc
            assert (await wire.ask(fence(4))).rc == ResultCode.ETOOMANYREQUESTS.rc
            assert (await wire.ask(read(5, 0))).rc == ResultCode.ENOLEDGER.rc
            assert (await wire.ask(fence(1))).rc == 0
            assert sorted(server.storage.directories[0].ledgers) == [1, 2, 3]

    with patch.object(unknown_ledgers, "_COUNT_MAX", 2):
        asyncio.run(scenario())


@pytest.mark.fault("F40")
def test_an_idle_connection_is_evicted_for_others(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running_bookie(tmp_path, **{"bkctl.connectionsMax": "3"}) as server:
            honest = await Wire.to(server)
            assert (await honest.ask(add(1, 0))).rc == 0
            silent = [await Wire.to(server) for _ in range(2)]
            for n in range(2):
                other = await Wire.to(server)
                assert (await other.ask(read(1, 0))).rc == 0
                assert await silent[n].closed_by_peer()
            assert await (await Wire.to(server)).closed_by_peer()
            assert (await honest.ask(read(1, 0))).rc == 0

    asyncio.run(scenario())


class _Holder:
    gone = False
    stall_timeout_s = 60.0

    def __init__(self, memory: MemoryLimiter, held_bytes: int, still_s: float) -> None:
        self.memory, self.held_bytes, self.still_s = memory, 0, still_s
        self.hold(held_bytes)

    def hold(self, more_bytes: int) -> None:
        before, self.held_bytes = self.held_bytes, self.held_bytes + more_bytes
        self.memory.counted(self, before, self.held_bytes)

    def stalled_seconds(self, _now_s: float, _pace_bytes: int) -> float:
        return self.still_s

    def disconnect_stalled(self, *, short: bool) -> None:
        self.gone = True
        self.hold(-self.held_bytes)


@pytest.mark.fault("F40")
@pytest.mark.parametrize(("wanted", "kept"), [(0, [True, True, False]), (60, [True, False, False])])
def test_a_stalled_peer_is_disconnected_sooner_while_others_wait(wanted: int, kept: list[bool]) -> None:
    """One moves, one has stood still for a while, one for longer than anybody may."""

    async def scenario() -> list[bool]:
        memory = MemoryLimiter(100 * MIB)
        holders = [_Holder(memory, size * MIB, still_s) for size, still_s in ((10, 0), (50, 3), (5, 61))]
        asking = _Holder(memory, 0, 0)
        granted = []
        if wanted:
            memory.ask(asking, wanted * MIB, lambda: granted.append(True))
            assert not granted
        little = []
        memory.ask(asking, MIB, lambda: little.append(True))
        assert little, "who needs little does not wait behind who needs much"
        await memory._check_stalls()
        assert bool(granted) == bool(wanted)
        return [not holder.gone for holder in holders]

    assert asyncio.run(scenario()) == kept


def test_peers_whose_incomplete_frames_fill_the_budget_finish_without_a_deadlock() -> None:
    """Each has begun a large frame, and together these beginnings take all that is for them."""

    async def scenario() -> None:
        memory = MemoryLimiter(100 * MIB)
        done = []

        def begin(size_bytes: int) -> None:
            holder = _Holder(memory, size_bytes, 0)

            def finish() -> None:
                holder.hold(4 * MIB)
                assert memory.held_bytes <= memory.bytes_max
                asyncio.get_running_loop().call_soon(holder.hold, -holder.held_bytes)
                done.append(holder)

            memory.ask(holder, 4 * MIB, finish)

        for _ in range(18):
            begin(4 * MIB)
        for _ in range(3):
            await memory._check_stalls()
            await asyncio.sleep(0)
        assert len(done) == 18

    asyncio.run(scenario())


@pytest.mark.instant
async def test_frames_take_turns_in_the_last_quarter_while_readers_hold_the_rest() -> None:
    memory, granted = MemoryLimiter(40 * MIB), []
    _Holder(memory, 30 * MIB, 0)
    writers = [_Holder(memory, 1, 0) for _ in range(6)]
    for writer in writers:
        memory.ask_for_frame(writer, 4 * MIB, lambda each=writer: (each.hold(4 * MIB), granted.append(each)))
    assert (memory.read_bytes(), memory.read_bytes(4 * MIB)) == (4096, MIB)
    for number, writer in enumerate(writers):
        assert granted == writers[: number + 2]
        writer.hold(-writer.held_bytes)
        memory.end_frame(writer)
        await asyncio.sleep(0)
    assert (memory.short, len(memory.room)) == (False, MIB)


@pytest.mark.instant
async def test_large_responses_are_granted_one_by_one_while_small_ones_fill_the_budget() -> None:
    memory = MemoryLimiter(40 * MIB)
    first, second, *_ = [_Holder(memory, MIB, 0) for _ in range(25)]
    watching = asyncio.create_task(memory.watch(lambda: None))
    for reader in (first, second):
        memory.ask(reader, 5 * MIB, lambda each=reader: each.hold(5 * MIB))
    await asyncio.sleep(1)
    assert (first.held_bytes, second.held_bytes) == (6 * MIB, MIB)
    first.hold(-5 * MIB)
    await asyncio.sleep(1)
    assert second.held_bytes == 6 * MIB
    watching.cancel()


def test_rejections_with_many_distinct_reasons_do_not_fill_the_log(caplog: pytest.LogCaptureFixture) -> None:
    refusals = RejectionLog(now_s=lambda: 0.0)
    for number in range(5000):
        refusals.record(f"there is no user {number}", "peer", f"there is no user {number}")
    assert len(caplog.records) == 101


@pytest.mark.parametrize(
    ("peer", "text"),
    [
        (("10.0.0.1", 7), "10.0.0.1:7"),
        (("::ffff:10.0.0.1", 7, 0, 0), "10.0.0.1:7"),
        (("fd00::1", 7, 0, 0), "[fd00::1]:7"),
        (None, "None"),
    ],
)
def test_a_rejected_peer_is_logged_as_host_and_port(
    caplog: pytest.LogCaptureFixture, peer: object, text: str
) -> None:
    RejectionLog().record("kind", peer, "reason")
    assert caplog.messages == [f"closing the connection from {text}: reason"]


def test_repeated_rejections_are_logged_once_and_then_as_a_count(caplog: pytest.LogCaptureFixture) -> None:
    now_s = 0.0
    refusals = RejectionLog(now_s=lambda: now_s)
    for port in range(5000):
        refusals.record("too many connections", ("10.0.0.1", port), "too many connections")
    refusals.log_suppressed()
    assert len(caplog.records) == 1
    now_s = 61.0
    refusals.log_suppressed()
    assert [record.getMessage() for record in caplog.records[1:]] == [
        "closed 4,999 more connections since: too many connections"
    ]
