"""A bookie reads its writers' sockets once per interval, and no request gets lost or stuck in between.

The tests replace the policy and end each interval themselves.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from bkctl.admin.metrics.bookie import BookieMetrics
from bkctl.admin.rpc.stats import StatsFeed
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats import start_tls
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.server.requests.add_coalescer import AddCoalescer, coalescing_interval_s
from bkctl.server.start_stop import BookieServer
from bkctl.storage.fs import NativeFs, OsFs
from bkctl.types import BookieId
from tests.support.certificates import authority
from tests.support.embedded_bookie import KEY, Wire, add, entry, fence, read, running_bookie, settings_for
from tests.support.polling import eventually_async
from tests.unit.server.auth_helpers import client_keys, pool_to

pytestmark = pytest.mark.slow


class Coalescing:
    """Controls the coalescer of a bookie, and stands in for its policy and its clock."""

    def __init__(self, server: BookieServer) -> None:
        assert server.listener._coalescer is not None
        self.server, self.wanted, self.now_s = server, True, 0.0
        self._coalescer: Any = server.listener._coalescer
        self._coalescer._policy, self._coalescer._interval_s = self, 3600
        self._coalescer._now_s = lambda: self.now_s

    def should_start(self, *_: object) -> bool:
        return self.wanted

    def should_continue(self, *_: object) -> bool:
        return self.wanted

    @property
    def polled(self) -> int:
        return len(self._coalescer._polled)

    async def writer(self, ledger_id: int) -> Wire:
        """Return a polled connection that has added entry 0."""
        wire, before = await Wire.to(self.server), self.polled
        assert (await wire.ask(add(ledger_id, 0))).rc == 0
        assert self.polled == before + 1
        return wire

    async def mixed_writer(self, ledger_id: int) -> Wire:
        """Return a connection that has read and added entry 0, in the interval before the current one."""
        wire = await Wire.to(self.server)
        await wire.ask(read(ledger_id, 0))
        assert (await wire.ask(add(ledger_id, 0))).rc == 0
        await self.end_interval(0)
        return wire

    async def hold(self, wire: Wire, ledger_id: int, entry_id: int) -> None:
        """Send an add, and wait until a read shows that it is processed but not acknowledged."""
        wire.send(add(ledger_id, entry_id).encode() + read(ledger_id, entry_id).encode())
        assert isinstance(v2.decode_response(await wire.frame()), v2.ReadResponse)
        assert self.server.bookie.holds_appends

    async def readable(self, count: int = 1) -> None:
        """Wait until `count` sockets have data. Meanwhile, the event loop could read them."""
        await eventually_async(lambda: len(self._coalescer._poll.poll(0)) == count)
        for _ in range(5):
            await asyncio.sleep(0)

    async def end_interval(self, readable: int = 1) -> None:
        await self.readable(readable)
        self._coalescer._end_interval()


@asynccontextmanager
async def coalescing(directory: Path, **overrides: Any) -> AsyncIterator[Coalescing]:
    async with running_bookie(directory, **overrides) as server:
        yield Coalescing(server)


async def response(wire: Wire) -> tuple[int, int]:
    found: Any = v2.decode_response(await wire.frame())
    return found.entry_id, found.rc


@pytest.mark.slow
@pytest.mark.parametrize("fs", [OsFs, NativeFs])  # only the second uses the compiled journal queue
def test_the_adds_of_all_connections_wait_for_the_interval_and_share_one_commit(
    tmp_path: Path, runner: asyncio.Runner, fs: type[OsFs]
) -> None:
    async def scenario() -> None:
        async with coalescing(tmp_path, fs=fs()) as control:
            wires = [await control.writer(ledger_id) for ledger_id in range(5)]
            journal = control.server.journals[0]
            groups, appended = journal.statistics.groups, journal.appended
            for ledger_id, wire in enumerate(wires):
                wire.send(add(ledger_id, 1).encode() + add(ledger_id, 2).encode())
            await control.readable(5)
            assert journal.appended == appended
            await control.end_interval(5)
            for wire in wires:
                assert [await response(wire) for _ in range(2)] == [(1, 0), (2, 0)]
            assert (journal.statistics.groups, control.polled) == (groups + 1, 5)

    runner.run(scenario())


def test_a_frame_may_span_intervals(tmp_path: Path, runner: asyncio.Runner) -> None:
    async def scenario() -> None:
        async with coalescing(tmp_path) as control:
            wire, frame = await control.writer(7), add(7, 1, b"x" * 500).encode()
            for part in (frame[:2], frame[2:100], frame[100:]):
                wire.send(part)
                await control.end_interval()
            assert await response(wire) == (1, 0)
            assert control.server.storage.directory_for(7).cached_entry(7, 1) == entry(7, 1, b"x" * 500)

    runner.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("other", [read(7, 0), fence(8), v2.BatchReadRequest(0, 7, 0, 1, 1, 1 << 20)])
def test_another_request_is_delayed_once_and_exempts_its_connection(
    tmp_path: Path, runner: asyncio.Runner, other: Any
) -> None:
    async def scenario() -> None:
        async with coalescing(tmp_path) as control:
            wire = await control.writer(7)
            wire.send(other.encode())
            await control.end_interval()
            await wire.frame()
            for entry_id in (1, 2):
                assert (await wire.ask(add(7, entry_id))).rc == 0
                assert not control.polled
            control.now_s += 6
            assert (await wire.ask(add(7, 3))).rc == 0
            assert control.polled == 1

    runner.run(scenario())


@pytest.mark.parametrize("fs", [OsFs, NativeFs])
async def test_a_mixed_connection_gets_its_reads_at_once_and_its_adds_share_one_commit(
    tmp_path: Path, fs: type[OsFs]
) -> None:
    async with coalescing(tmp_path, fs=fs()) as control:
        polled, wire = (
            [await control.writer(ledger_id) for ledger_id in (8, 9)],
            await control.mixed_writer(7),
        )
        journal, statistics = control.server.journals[0], control.server.statistics
        groups, coalesced = journal.statistics.groups, statistics.coalesced_adds
        for entry_id in (1, 2, 3):
            await control.hold(wire, 7, entry_id)
        for ledger_id, other in enumerate(polled, 8):
            other.send(add(ledger_id, 1).encode())
        await control.end_interval(2)
        assert [await response(each) for each in [wire] * 3 + polled] == [(n, 0) for n in (1, 2, 3, 1, 1)]
        assert (journal.statistics.groups, statistics.coalesced_adds) == (groups + 1, coalesced + 5)


@pytest.mark.parametrize("reason", ["the policy stops", "no mixed adds"])
async def test_appends_are_not_held_beyond_the_last_interval(tmp_path: Path, reason: str) -> None:
    async with coalescing(tmp_path) as control:
        wire = await control.mixed_writer(7)
        await control.hold(wire, 7, 1)
        control.wanted = reason != "the policy stops"
        await control.end_interval(0)
        assert await response(wire) == (1, 0)
        if control.wanted:
            await wire.ask(fence(8))
            await control.end_interval(0)
        assert (await wire.ask(add(7, 2))).rc == 0


@pytest.mark.slow
@pytest.mark.parametrize("operation", [pb.READ_ENTRY, pb.WRITE_LAC, pb.FORCE_LEDGER])
async def test_a_fence_lac_or_force_releases_the_held_adds(tmp_path: Path, operation: Any) -> None:
    fields = {
        pb.READ_ENTRY: {"entryId": 1, "masterKey": KEY, "flag": pb.ReadRequest.FENCE_LEDGER},
        pb.WRITE_LAC: {"lac": 0, "masterKey": KEY, "body": entry(7, 0)[:20]},
        pb.FORCE_LEDGER: {},
    }[operation]
    async with coalescing(tmp_path) as control:
        wire, other = await control.mixed_writer(7), await Wire.to(control.server)
        await control.hold(wire, 7, 1)
        assert (await other.ask_v3(operation, ledgerId=7, **fields)).status == pb.EOK
        assert await response(wire) == (1, 0)


async def test_reads_alone_do_not_start_coalescing(tmp_path: Path) -> None:
    async with coalescing(tmp_path) as control:
        await (await Wire.to(control.server)).ask(fence(7))
        assert not control.server.statistics.coalescing


@pytest.mark.slow
@pytest.mark.parametrize("operation", [pb.READ_ENTRY, pb.READ_LAC])
def test_version_3_adds_are_coalesced_and_other_requests_are_not(
    tmp_path: Path, runner: asyncio.Runner, operation: Any
) -> None:
    async def scenario() -> None:
        async with coalescing(tmp_path) as control:
            wire = await Wire.to(control.server)
            await wire.ask_v3(pb.ADD_ENTRY, ledgerId=7, entryId=0, masterKey=KEY, body=entry(7, 0))
            assert control.polled == 1
            fields = {"entryId": 0} if operation == pb.READ_ENTRY else {}
            wire.send(wire.v3_frame(operation, ledgerId=7, **fields))
            await control.end_interval()
            assert (v3.decode_response(await wire.frame()).status, control.polled) == (pb.EOK, 0)

    runner.run(scenario())


def test_a_fence_rejects_the_adds_that_were_waiting_in_the_socket(
    tmp_path: Path, runner: asyncio.Runner
) -> None:
    async def scenario() -> None:
        async with coalescing(tmp_path) as control:
            writer, recovery = await control.writer(7), await Wire.to(control.server)
            writer.send(add(7, 1).encode())
            await control.readable()
            assert (await recovery.ask(fence(7, 1))).rc == ResultCode.ENOENTRY.rc
            await control.end_interval()
            assert await response(writer) == (1, ResultCode.EFENCED.rc)

    runner.run(scenario())


def test_all_connections_return_to_the_event_loop_when_the_policy_stops(
    tmp_path: Path, runner: asyncio.Runner
) -> None:
    async def scenario() -> None:
        async with coalescing(tmp_path) as control:
            wires = [await control.writer(ledger_id) for ledger_id in range(3)]
            control.wanted = False
            await control.end_interval(0)
            for ledger_id, wire in enumerate(wires):
                assert (await wire.ask(add(ledger_id, 1))).rc == 0
            assert not control.polled

    runner.run(scenario())


def test_a_bulk_writer_returns_to_the_event_loop_briefly_and_its_adds_still_share_commits(
    tmp_path: Path, runner: asyncio.Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bkctl.server.requests.add_coalescer._BULK_BYTES", 1000)

    async def scenario() -> None:
        async with coalescing(tmp_path) as control:
            wire = await control.writer(7)
            wire.send(add(7, 1, bytes(2 << 20)).encode())
            await control.end_interval()
            assert (await response(wire), control.polled) == ((1, 0), 0)
            # A steady writer also sends bulk data after a pause, so it must soon be polled again.
            for entry_id, now_s, polled in (2, 0.05, 0), (3, 0.15, 1):
                control.now_s = now_s
                assert (await wire.ask(add(7, entry_id))).rc == 0
                assert control.polled == polled
            await control.end_interval(0)
            assert control.server.bookie.holds_appends
            control.wanted = False
            await control.end_interval(0)
            assert not control.server.bookie.holds_appends

    runner.run(scenario())


@pytest.mark.parametrize(("intervals", "is_held"), [(2, True), (20, False)], ids=["fast syncs", "slow syncs"])
def test_a_mixed_connection_is_coalesced_only_if_that_saves_syncs(tmp_path, runner, intervals, is_held):
    async def scenario():
        async with coalescing(tmp_path) as control:
            wire, bookie = await control.mixed_writer(7), control.server.bookie
            control.wanted, control.now_s = False, 1e6
            await control.end_interval(0)
            for entry_id in range(1, 6):
                assert (await wire.ask(add(7, entry_id))).rc == 0
            control.wanted, control.now_s = True, control.now_s + 3600 * intervals
            await wire.ask(read(7, 0))
            assert (await wire.ask(add(8, 0))).rc == 0
            assert bookie.statistics.coalescing
            await control.end_interval(0)
            assert bookie.holds_appends == bookie.statistics.coalescing == is_held

    runner.run(scenario())


def test_a_paused_connection_is_not_read_at_the_end_of_an_interval(
    tmp_path: Path, runner: asyncio.Runner
) -> None:
    async def scenario() -> None:
        async with coalescing(tmp_path) as control:
            wire = await control.writer(7)
            [connection] = control.server.listener.connections
            connection.pause("test")
            wire.send(add(7, 1).encode())
            await control.end_interval(0)
            assert control.server.bookie.received_adds == 1
            connection.resume("test")
            assert await response(wire) == (1, 0)

    runner.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("end", ["close", "reset", "bad frame", "drop"])
def test_a_connection_that_ends_is_forgotten(tmp_path: Path, runner: asyncio.Runner, end: str) -> None:
    async def scenario() -> None:
        async with coalescing(tmp_path) as control:
            wire = await control.writer(7)
            if end == "close":
                await wire.close()
            elif end == "reset":  # closing a socket with unread data sends a reset
                wire._writer.transport.pause_reading()  # type: ignore[attr-defined]
                wire.send(add(7, 1).encode())
                await control.end_interval()
                await eventually_async(lambda: control.server.statistics.adds.latency.count == 2)
                wire._writer.transport.abort()
            elif end == "bad frame":
                wire.send(bytes(8))
            else:
                next(iter(control.server.listener.connections)).drop()
            await control.end_interval(end != "drop")
            await eventually_async(lambda: not control.server.listener.connections)
            assert not control.polled
            await control.writer(8)  # probably with the same descriptor

    runner.run(scenario())


def test_an_unexpected_error_closes_only_its_connection(
    tmp_path: Path, runner: asyncio.Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with coalescing(tmp_path) as control:
            failing, other = await control.writer(7), await control.writer(8)
            failing.send(add(7, 1).encode())
            control.wanted = False
            with monkeypatch.context() as patched, pytest.raises(ZeroDivisionError):  # noqa: PT012
                patched.setattr(control.server.bookie, "store_run", lambda *_: 1 / 0)
                await control.end_interval()
            assert await failing.closed_by_peer()
            assert (await other.ask(add(8, 1))).rc == 0

    runner.run(scenario())


def test_encrypted_adds_are_coalesced(tmp_path: Path, runner: asyncio.Runner) -> None:
    texts = authority().write_pem(tmp_path / "keys")

    class Sink(list[int]):
        def adds_stored(self, _bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> None:
            self.extend(range(first_entry_id, last_entry_id + 1))

        def channel_lost(self, *_: object) -> None: ...

    async def scenario() -> None:
        async with coalescing(tmp_path, **texts) as control:
            pool, sink = pool_to(control.server, client_keys(tmp_path, texts)), Sink()
            channel = pool.channel(BookieId("bookie-1"))
            channel.attach(7, sink)  # type: ignore[arg-type]
            for entry_id in range(2):  # the first add starts the exemption that START_TLS has caused
                channel.send_adds(7, add(7, entry_id).encode())
                await eventually_async(lambda: entry_id in sink)  # noqa: B023
                control.now_s += 6
                if control.polled:
                    break
            assert control.polled == 1
            channel.send_adds(7, add(7, len(sink)).encode())
            added = len(sink) + 1
            await control.end_interval()
            await eventually_async(lambda: len(sink) == added)
            await pool.close()

    runner.run(scenario())


def test_a_connection_returns_to_the_event_loop_before_its_tls_handshake(
    tmp_path: Path, runner: asyncio.Runner
) -> None:
    texts = authority().write_pem(tmp_path / "keys")

    async def scenario() -> None:
        async with coalescing(tmp_path, **texts) as control:
            await control.writer(7)
            [connection] = control.server.listener.connections
            assert connection.start_tls(start_tls.REQUEST)
            assert not control.polled

    runner.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "interval_s"),
    [
        ({}, 0.002),
        ({"journalMaxGroupWaitMSec": "1"}, 0.001),
        ({"journalMaxGroupWaitMSec": "200"}, 0.002),
        ({"journalMaxGroupWaitMSec": "0"}, 0),
        ({"journalMaxGroupWaitMSec": "-1"}, 0),
        ({"journalFlushWhenQueueEmpty": "true"}, 0),
    ],
)
async def test_upstreams_settings_select_the_interval(
    tmp_path: Path, settings: dict[str, str], interval_s: float
) -> None:
    assert coalescing_interval_s(settings_for(tmp_path, **settings)) == interval_s
    async with running_bookie(tmp_path, **settings) as server:
        assert isinstance(server.listener._coalescer, AddCoalescer) == bool(interval_s)


async def test_the_timer_ends_the_intervals(tmp_path: Path) -> None:
    async with coalescing(tmp_path) as control:
        control._coalescer._interval_s = 0.001
        wire = await control.writer(7)
        assert [(await wire.ask(add(7, entry_id))).rc for entry_id in range(1, 4)] == [0, 0, 0]
        assert control.polled == 1


async def test_adds_overlap_while_an_earlier_one_waits_for_the_journal(tmp_path: Path) -> None:
    async with running_bookie(tmp_path, journalMaxGroupWaitMSec="0") as server:
        wire, bookie = await Wire.to(server), server.bookie
        bookie.hold_appends()
        for count in (1, 2):
            wire.send(add(7, count).encode())
            await eventually_async(lambda: bookie.received_adds == count)  # noqa: B023
            assert bookie.adds_overlap == (count == 2)
        bookie.release_appends()
        assert [await response(wire) for _ in range(2)] == [(1, 0), (2, 0)]
        assert not bookie.adds_overlap


async def test_the_metrics_and_statistics_report_coalescing(tmp_path: Path) -> None:
    async with coalescing(tmp_path) as control:

        def assert_reported(*, active: bool, adds: int) -> None:
            stats = StatsFeed(control.server).next()
            assert (stats.add_coalescing_active, stats.coalesced_adds_total) == (active, adds)
            metrics = dict(
                line.rsplit(" ", 1) for line in BookieMetrics(control.server.view).text().splitlines()
            )
            assert float(metrics["bkctl_add_coalescing_active"]) == active
            assert float(metrics["bkctl_coalesced_adds"]) == adds

        assert_reported(active=False, adds=0)
        wire = await control.writer(7)
        assert_reported(active=True, adds=0)
        wire.send(add(7, 1).encode() + add(7, 2).encode())
        control.wanted = False
        await control.end_interval()
        assert_reported(active=False, adds=2)


@pytest.mark.parametrize("kind", ["v2", "v3", "deferred sync"])
async def test_the_latency_of_a_coalesced_add_includes_half_of_its_interval(
    tmp_path: Path, kind: str
) -> None:
    async with coalescing(tmp_path) as control:
        control.server.bookie._now_ns = lambda: 0  # so that only the wait counts
        control.now_s = 100
        wire, latency = await Wire.to(control.server), control.server.statistics.adds.latency
        for entry_id, interval_ms in enumerate((0, 2, 6, 0)):  # the event loop reads the first and the last
            before_ns = latency.sum_ns
            # An add with flags takes the general path, and is the last that its connection has coalesced.
            flags = {"writeFlags": 1} if (kind, entry_id) == ("deferred sync", 2) else {}
            fields = {"ledgerId": 7, "entryId": entry_id, "masterKey": KEY, "body": entry(7, entry_id)}
            wire.send(
                add(7, entry_id).encode() if kind == "v2" else wire.v3_frame(pb.ADD_ENTRY, **fields, **flags)
            )
            control.now_s += interval_ms / 1000
            control.wanted = entry_id < 2
            if interval_ms:
                await control.end_interval()
            await wire.frame()
            assert (latency.count, latency.sum_ns - before_ns) == (entry_id + 1, interval_ms * 500_000)
