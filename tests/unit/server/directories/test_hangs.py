"""A disk that makes no progress is noticed and blocks nothing else, but a slow one is left alone.

The tests advance the bookie's ticks themselves, so that no limit depends on the speed of the machine.
"""

import asyncio
import threading
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.server.directories import isolation
from bkctl.server.event_reporter import EventReporter
from bkctl.server.read_only_remedies import remedy
from bkctl.server.requests import directory_reads
from tests.support.bookie_health import problems_of
from tests.support.embedded_bookie import OWN_DISK, Wire, add, entry, read
from tests.support.polling import eventually_async
from tests.unit.server.directories.helpers import EREADONLY, ME, ONLINE, Site, hanging, states, tick

pytestmark = [pytest.mark.fault("F50"), pytest.mark.slow]

TIMEOUT_TICKS = 121
LARGE = bytes(300_000)
UNUSED_LEDGER = 1 << 40


@pytest.fixture(autouse=True)
def _no_ticks_of_its_own(monkeypatch):
    monkeypatch.setattr(isolation, "TICK_S", 86_400)


async def tick_until(server, condition):
    """Tick until the condition holds, with pauses in which the calls that do not hang can finish."""

    def holds():
        tick(server, 1)
        return condition()

    await eventually_async(holds)


class Gate:
    """Blocks the calls of a method until each is let through, or until the gate is open."""

    def __init__(self, owner, name):
        self.arrived, self._open, self._tickets = 0, False, threading.Semaphore(0)
        method = getattr(owner, name)

        def gated(*arguments, **named):
            with hanging():
                self.arrived += 1
                if not self._open:
                    self._tickets.acquire()
            return method(*arguments, **named)

        setattr(owner, name, gated)

    async def reached(self, count=1):
        await eventually_async(lambda: self.arrived >= count)

    def let_one_pass(self):
        self._tickets.release()

    def open(self):
        self._open = True
        self._tickets.release(1000)


@asynccontextmanager
async def bookie_with(tmp_path, count, cache_mib=4):
    """Yield a bookie with `count` directories, a connection, and a function that adds a gate."""
    site, gates = Site(tmp_path, count, dbStorage_writeCacheMaxSizeMb=str(cache_mib), **OWN_DISK), []

    def gate(owner, name):
        gates.append(Gate(owner, name))
        return gates[-1]

    async with site.bookie() as server:
        try:
            yield server, await Wire.to(server), gate
        finally:
            for each in gates:
                each.open()


async def fill(server, wire, ledger_id, count=20):
    """Send more adds than both write caches hold, and wait until they have paused the connection."""
    wire.send(b"".join(add(ledger_id, entry_id, LARGE).encode() for entry_id in range(count)))
    await eventually_async(lambda: server.bookie.backpressure.blocked_writers)


async def responses(wire, count):
    return [v2.decode_response(await wire.frame()) for _ in range(count)]


async def force_status(server, ledger_id):
    return (await (await Wire.to(server)).ask_v3(pb.FORCE_LEDGER, ledgerId=ledger_id)).status


async def writable(server):
    return ME in await server.store.registration.writable()


@pytest.mark.slow
@pytest.mark.parametrize(("part", "method"), [("_locations", "put"), ("_writer", "force")])
async def test_a_bookie_whose_only_directory_hangs_is_read_only_until_it_has_caught_up(
    tmp_path, part, method
):
    async with bookie_with(tmp_path, 1) as (server, wire, gate):
        (slot,), events = server.directories.slots, []
        reporter = EventReporter(server, SimpleNamespace(put=lambda _, kind, *_rest: events.append(kind)))
        disk = gate(getattr(slot.storage, part), method)
        await fill(server, wire, 7)
        await disk.reached()

        tick(server, 3)
        assert await force_status(server, UNUSED_LEDGER) == pb.EIO
        assert not slot.stuck
        tick(server, TIMEOUT_TICKS)
        results = await responses(wire, 20)
        assert {each.rc for each in results} == {0, EREADONLY}
        await eventually_async(lambda: server.mode.publisher._readonly)
        assert not await writable(server)
        assert slot.path in problems_of(server)["DIRECTORY_STUCK"]
        (reason,) = server.view.read_only_reasons
        assert slot.path in reason
        assert "caught up" in remedy(reason)
        reporter.check()
        assert "directory_stuck" in events

        disk.let_one_pass()
        await disk.reached(2)  # the second write cache
        tick(server, 1)
        assert slot.stuck
        disk.open()
        await server.flush()
        await tick_until(server, lambda: not slot.stuck)
        await eventually_async(lambda: writable(server))
        reporter.check()
        assert "directory_stuck_over" in events
        assert await force_status(server, UNUSED_LEDGER) == pb.EOK
        for stored in (each.entry_id for each in results if each.rc == 0):
            assert (await wire.ask(read(7, stored))).entry == entry(7, stored, LARGE)


async def test_a_log_mark_that_hangs_makes_its_directory_stuck(tmp_path):
    async with bookie_with(tmp_path, 1) as (server, wire, _gate):
        assert (await wire.ask(add(7, 0))).rc == 0
        fs = server.directories.disks.fs
        fs.hung.add("lastMark")
        flushing = asyncio.create_task(server.flush())
        try:
            await tick_until(server, lambda: server.directories.slots[0].stuck)
            assert not any(server.watchdog._sample_marks() for _ in range(TIMEOUT_TICKS))
        finally:
            fs.resumed.set()
        await flushing


async def test_a_checkpoint_that_hangs_in_a_journal_directory_makes_the_bookie_read_only(tmp_path):
    async with bookie_with(tmp_path, 1) as (server, _wire, gate):
        disk = gate(server.journals[0], "delete_before")
        flushing = asyncio.create_task(server.flush())
        await disk.reached()
        for _ in range(TIMEOUT_TICKS):
            server.watchdog._sample_marks()
        await eventually_async(lambda: server.bookie.read_only)
        assert server.view.read_only_reasons == {"checkpoints are stuck in a journal directory"}
        disk.open()
        await flushing
        await eventually_async(lambda: not server.bookie.read_only)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2])
async def test_a_flush_that_completes_steps_may_take_longer_than_the_timeout(tmp_path, count):
    async with bookie_with(tmp_path, count, cache_mib=64) as (server, wire, gate):
        slot = server.directories.slots[0]
        for entry_id in range(20):
            assert (await wire.ask(add(2, entry_id, LARGE))).rc == 0
        disk = gate(slot.storage._writer, "_timed")
        flushing = asyncio.create_task(server.flush())
        for step in range(1, 4):
            await disk.reached(step)
            tick(server, TIMEOUT_TICKS - 1)
            assert not slot.hangs
            disk.let_one_pass()
        disk.open()
        await flushing


async def test_the_adds_of_a_hung_directory_do_not_block_their_connection(tmp_path):
    async with bookie_with(tmp_path, 2) as (server, wire, gate):
        assert (await wire.ask(add(2, 0))).rc == 0
        disk = gate(server.storage.directories[1]._locations, "put")
        await fill(server, wire, 1)
        await disk.reached()
        wire.send(read(2, 0).encode())

        await tick_until(server, lambda: server.storage.directories[1].rejects_when_full)
        results = await responses(wire, 21)
        assert [each.rc for each in results if each.ledger_id == 2] == [0]
        assert {each.rc for each in results if each.ledger_id == 1} == {0, EREADONLY}
        for entry_id in range(1, 20):  # more than the write caches of the healthy directory hold
            assert (await wire.ask(add(2, entry_id, LARGE))).rc == 0
        assert (states(server), server.bookie.read_only) == ([ONLINE, ONLINE], False)

        disk.open()
        await server.flush()
        tick(server, 1)
        assert (await wire.ask(add(1, 20, LARGE))).rc == 0


@pytest.mark.slow
async def test_a_flush_that_an_earlier_checkpoint_has_left_does_not_stop_the_other_directories(tmp_path):
    async with bookie_with(tmp_path, 2) as (server, wire, gate):
        hung = server.storage.directories[1]
        assert (await wire.ask(add(1, 0))).rc == 0
        hung.rotate()
        disk = gate(hung._locations, "put")
        flushing = asyncio.create_task(server.flush())
        await disk.reached()
        for entry_id in range(20):
            assert (await wire.ask(add(2, entry_id, LARGE))).rc == 0
        disk.open()
        await flushing


@pytest.mark.slow
async def test_adds_only_wait_if_every_directory_stalls(tmp_path):
    async with bookie_with(tmp_path, 2) as (server, wire, gate):
        disks = [gate(directory._locations, "put") for directory in server.storage.directories]
        await fill(server, wire, 1)
        for disk in disks:
            await disk.reached()
        tick(server, 60)
        for disk in disks:
            disk.open()
        assert {each.rc for each in await responses(wire, 20)} == {0}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("alone_ticks", "shared_ticks", "later_ticks", "stays"),
    [(0, 500, 4, True), (0, 500, 120, True), (0, 500, 122, False), (0, 118, 10, True), (100, 5, 20, False)],
)
@pytest.mark.parametrize("count", [2, 3])
async def test_directories_that_hung_together_get_time_to_return(
    tmp_path, count, alone_ticks, shared_ticks, later_ticks, stays
):
    async with bookie_with(tmp_path, count) as (server, _wire, gate):

        async def hang(slot):
            disk = SimpleNamespace(call=lambda: None)
            blocked = gate(disk, "call")
            slot.storage.thread.submit(disk.call)
            await blocked.reached()
            return blocked

        first, *others = server.directories.slots
        slower = [await hang(slot) for slot in others]
        tick(server, alone_ticks)
        faster = await hang(first)
        tick(server, shared_ticks)
        faster.open()
        await eventually_async(lambda: not first.stalls)
        tick(server, later_ticks)
        await server.isolation.isolate_failures()
        assert [slot.in_service for slot in others] == [stays] * len(others)
        for disk in slower:
            disk.open()
        await tick_until(server, lambda: not any(slot.stuck for slot in server.directories.slots))


async def test_a_read_of_the_only_directory_fails_at_its_deadline(tmp_path, monkeypatch):
    async with bookie_with(tmp_path, 1) as (server, wire, gate):
        (slot,) = server.directories.slots
        assert (await wire.ask(add(7, 0))).rc == 0
        await server.flush()
        for method in ("fetch", "load_entries"):  # with and without the C extension
            gate(slot.storage.loader, method)
        monkeypatch.setattr(directory_reads, "_CHECK_S", 0.001)
        server.reads.of(slot.storage)._timeout_s = 0.01
        assert (await wire.ask(read(7, 0))).rc == ResultCode.ETOOMANYREQUESTS.rc
        await tick_until(server, lambda: slot.stuck)


async def test_entry_lists_of_a_hung_directory_do_not_block_their_connection(tmp_path, monkeypatch):
    monkeypatch.setattr(directory_reads, "_CHECK_S", 0.01)  # each check fails only the lists in flight
    async with bookie_with(tmp_path, 2) as (server, wire, gate):
        for ledger_id in (1, 2):
            assert (await wire.ask_v3(pb.ADD_ENTRY, **add_fields(ledger_id))).status == pb.EOK
        disk = gate(server.storage.directories[1]._locations, "entry_ids")
        server.reads.backlog.bytes_max = 200_000
        listed = [1] * 1000 + [2]
        wire.send(b"".join(wire.v3_frame(pb.GET_LIST_OF_ENTRIES_OF_LEDGER, ledgerId=each) for each in listed))
        await disk.reached()
        await eventually_async(lambda: server.reads.blocked_peers)
        await tick_until(server, lambda: server.storage.directories[1].read_pool.oldest_ticks > 4)
        statuses = set()
        while pb.EOK not in statuses:
            statuses.add(v3.decode_response(await wire.frame()).status)
        assert statuses == {pb.ETOOMANYREQUESTS, pb.EOK}
        assert disk.arrived == 1


def add_fields(ledger_id):
    return {"ledgerId": ledger_id, "entryId": 0, "masterKey": b"", "body": entry(ledger_id, 0)}
