"""Only readers of old entries are throttled, and only while adds arrive and CPU is short."""

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import create_autospec

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.server.requests import read_throttle
from bkctl.server.requests.connection import Connection
from bkctl.server.requests.read_throttle import ReadThrottle, ThrottleState
from bkctl.server.statistics import BookieStatistics
from bkctl.storage import directory_storage
from bkctl.storage.read_cache import ReadCache
from tests.support.embedded_bookie import KEY, Wire, add, entry, read, running_bookie

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

MS = 1_000_000


class Peer:
    def __init__(self):
        self.throttle_state, self.pauses, self.row = ThrottleState(), set(), (1_000 * 24, False)
        self.pause, self.resume = self.pauses.add, self.pauses.remove


class World:
    """A clock, timers, and a machine on which the loop waits for `waiting` of the time."""

    def __init__(self, monkeypatch, share=0.1):
        self.now_ns, self.waited_ns, self.waiting, self.adding, self.timers = 0, 0, 0.5, True, []
        self.statistics = BookieStatistics(now_ns=lambda: self.now_ns)
        monkeypatch.setattr(read_throttle, "cpu_wait_ns", lambda: self.waited_ns)
        loop = SimpleNamespace(call_later=lambda s, *call: self.timers.append((self.now_ns + s * 1e9, call)))
        monkeypatch.setattr(read_throttle, "asyncio", SimpleNamespace(get_running_loop=lambda: loop))
        self.throttle = ReadThrottle(self.statistics, share)

    def passes(self, ns):
        self.now_ns += ns
        self.waited_ns += ns * self.waiting
        self.statistics.adds.size_bytes += self.adding
        for timer in [timer for timer in self.timers if timer[0] <= self.now_ns]:
            self.timers.remove(timer)
            call, peer = timer[1]
            call(peer)

    def serve(self, peer, ns, *, new_row=True):
        if new_row:
            peer.throttle_state.on_received(*peer.row)
        self.passes(ns)
        self.throttle.served(peer, self.now_ns - ns)

    def share_of(self, *peers, ms=2_000):
        """The share of the time in which these are served, if each always asks for a little more."""
        end_ns, served_ns = self.now_ns + ms * MS, 0
        while self.now_ns < end_ns:
            ready = [peer for peer in peers if not peer.pauses]
            for peer in ready:
                self.serve(peer, MS // 2)
            served_ns += len(ready) * MS // 2
            self.passes(0 if ready else MS // 10)
        return served_ns / (ms * MS)


@pytest.mark.parametrize("share", [0.1, 0.25, 1])
@pytest.mark.parametrize("readers", [1, 4])
def test_greedy_readers_get_their_share_together(monkeypatch, share, readers):
    world, peers = World(monkeypatch, share), [Peer() for _ in range(readers)]
    world.share_of(*peers)
    assert world.share_of(*peers) == pytest.approx(share, rel=0.03)


@pytest.mark.parametrize("why", ["no adds", "processors to spare", "it adds", "a long row", "a cut row"])
def test_exempt_readers_are_never_throttled(monkeypatch, why):
    world, peer = World(monkeypatch), Peer()
    world.adding = why != "no adds"
    world.waiting = 0.05 if why == "processors to spare" else 0.5
    peer.throttle_state.writes = why == "it adds"
    peer.row = (2_000 if why == "a long row" else 1_000) * 24, why == "a cut row"
    assert world.share_of(peer) == 1


def test_the_throttle_releases_at_once_without_adds_and_slowly_without_a_shortage(monkeypatch):
    world, peer = World(monkeypatch), Peer()
    world.share_of(peer)
    world.waiting = 0
    assert world.share_of(peer, ms=500) < 0.2
    world.share_of(peer, ms=5_000)
    assert world.share_of(peer) > 0.95
    world.waiting = 0.5
    assert world.share_of(peer) < 0.25
    world.adding = False
    assert world.share_of(peer) > 0.85


def test_a_modest_reader_is_ready_again_soon_beside_a_greedy_one(monkeypatch):
    world, greedy, modest = World(monkeypatch), Peer(), Peer()
    for _ in range(200):
        world.passes(50 * MS)
        world.serve(greedy, 5 * MS)
        world.serve(modest, MS // 20)
        world.passes(5 * MS)
        assert not modest.pauses
    assert greedy.pauses


@pytest.mark.parametrize("answer_ms", [0.5, 3, 100])
def test_pauses_delay_a_sequence_by_less_than_half_a_second_whatever_its_latency(monkeypatch, answer_ms):
    world, peer = World(monkeypatch), Peer()
    world.share_of(peer)
    world.passes(100 * MS)
    rested_ms = 0
    for number in range(1_000):
        world.serve(peer, int(answer_ms * MS), new_row=not number)
        while peer.pauses:
            world.passes(MS // 10)
            rested_ms += 0.1
    assert 350 < rested_ms < 500


def test_a_slow_disk_costs_a_short_pause(monkeypatch):
    world, peer = World(monkeypatch), Peer()
    world.share_of(peer)
    world.passes(100 * MS)
    world.serve(peer, 3_000 * MS)
    world.passes(49 * MS)
    assert peer.pauses
    world.passes(MS)
    assert not peer.pauses


def test_the_time_that_a_thread_has_waited_is_known_or_zero(monkeypatch):
    real = read_throttle.cpu_wait_ns()
    assert 0 <= real <= read_throttle.cpu_wait_ns()
    for told, waited_ns in ((b"900 70 5\n", 70), (b"", 0), (b"a b c", 0)):
        monkeypatch.setattr(Path, "read_bytes", lambda _, told=told: told)
        assert read_throttle.cpu_wait_ns() == waited_ns


async def two_reads(wire):
    wire.send(read(7, 0).encode() + read(7, 1).encode())
    return min([v2.decode_response(await wire.frame()).entry for _ in range(2)])


async def batch_read(wire):
    return v2.unpack_records((await wire.ask(v2.BatchReadRequest(0, 7, 0, 1, 2, 1 << 20))).records)[0]


async def v3_reads(wire):
    wire.send(b"".join(wire.v3_frame(pb.READ_ENTRY, ledgerId=7, entryId=n) for n in range(2)))
    return min([v3.decode_response(await wire.frame()).readResponse.body for _ in range(2)])


async def one_read(wire):
    return (await wire.ask(read(7, 0))).entry


async def one_v3_read(wire):
    return (await wire.ask_v3(pb.READ_ENTRY, ledgerId=7, entryId=0)).readResponse.body


async def v2_add(wire):
    assert (await wire.ask(add(8, 0))).rc == 0


async def v3_add(wire, **more):
    fields = {"ledgerId": 8, "entryId": 0, "masterKey": KEY, "body": entry(8, 0)}
    assert (await wire.ask_v3(pb.ADD_ENTRY, **fields, **more)).status == pb.EOK


async def deferred_add(wire):
    await v3_add(wire, writeFlags=v3.DEFERRED_SYNC)


async def rests(tmp_path, monkeypatch, reading, *, flushed=True, adding=None, plenty=True, **settings):
    """How often a connection rests that reads five times, on a machine that is always short."""
    async with running_bookie(tmp_path, **settings) as server:
        monkeypatch.setattr(read_throttle, "cpu_wait_ns", lambda: server.statistics.now_ns() * 1_000)
        monkeypatch.setattr(read_throttle, "_SAMPLE_NS", 1)
        monkeypatch.setattr(read_throttle, "_PAUSE_NS_MIN", 1)
        resume = create_autospec(Connection.resume, side_effect=Connection.resume)
        monkeypatch.setattr(Connection, "resume", resume)
        writer, reader = await Wire.to(server), await Wire.to(server)
        for entry_id in range(2):
            assert (await writer.ask(add(7, entry_id))).rc == 0
        if flushed:
            await server.checkpointer.checkpoint()
        if not plenty:
            server.listener.memory.low_usage_bytes = -1
        if adding is not None:
            await adding(reader)
        for entry_id in range(5):
            assert (await writer.ask(add(9, entry_id))).rc == 0
            assert await reading(reader) == entry(7, 0)
        return sum(call.args[1] == "read throttle" for call in resume.call_args_list)


@pytest.mark.parametrize("where", ["write cache", "read cache", "disk"])
@pytest.mark.parametrize("reading", [two_reads, batch_read, v3_reads])
async def test_reads_of_old_entries_are_throttled_and_all_served(tmp_path, monkeypatch, reading, where):
    if where == "disk":
        monkeypatch.setattr(directory_storage, "ReadCache", lambda _: ReadCache(0))
    count = await rests(tmp_path, monkeypatch, reading, flushed=where != "write cache")
    assert count == 0 if where == "write cache" else count >= 3


@pytest.mark.parametrize(
    ("adding", "reading"),
    [
        pytest.param(v2_add, two_reads, marks=pytest.mark.real_machine),
        (v2_add, batch_read),
        (v3_add, v3_reads),
        (deferred_add, v3_reads),
    ],
)
async def test_a_connection_with_adds_is_never_paused(tmp_path, monkeypatch, adding, reading):
    assert await rests(tmp_path, monkeypatch, reading, adding=adding) == 0


@pytest.mark.parametrize("where", ["read cache", "disk"])
@pytest.mark.parametrize("reading", [one_read, one_v3_read])
async def test_a_client_that_waits_for_each_response_is_never_paused(tmp_path, monkeypatch, reading, where):
    if where == "disk":
        monkeypatch.setattr(directory_storage, "ReadCache", lambda _: ReadCache(0))
    assert await rests(tmp_path, monkeypatch, reading) == 0


async def test_the_throttle_can_be_turned_off(tmp_path, monkeypatch):
    assert await rests(tmp_path, monkeypatch, two_reads, **{"bkctl.readShareMin": "1"}) == 0


async def test_no_reader_is_paused_while_the_bookie_reads_sockets_in_small_pieces(tmp_path, monkeypatch):
    assert await rests(tmp_path, monkeypatch, two_reads, plenty=False) == 0


async def test_a_long_sequence_of_reads_costs_no_pause(tmp_path, monkeypatch):
    async def many_reads(wire):
        wire.send(read(7, 0).encode() * 1_100)
        return [v2.decode_response(await wire.frame()).entry for _ in range(1_100)][-1]

    assert await rests(tmp_path, monkeypatch, many_reads) == 0


async def test_each_sequence_has_its_own_pauses_and_no_more(tmp_path, monkeypatch):
    async def some_reads(wire):
        wire.send(read(7, 0).encode() * 1000)  # served in several iterations
        return [v2.decode_response(await wire.frame()).entry for _ in range(1000)][-1]

    monkeypatch.setattr(read_throttle, "_BATCH_PAUSE_NS_MAX", 1)
    assert 3 <= await rests(tmp_path, monkeypatch, some_reads) <= 5
