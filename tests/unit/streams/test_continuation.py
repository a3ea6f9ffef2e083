"""The limits of a continuing writer. `tests/sim/streams` checks the order and positions of its records."""

import asyncio
import math
from functools import partial

import pytest

from bkctl.errors import (
    ClientClosedError,
    CorruptDataError,
    NotEnoughBookiesError,
    StreamTakenError,
    UnauthorizedAccessError,
    WriteError,
)
from bkctl.formats.log_record import TXID_MAX
from bkctl.streams import WriterOptions
from bkctl.streams.lock import owner_of
from tests.sim.streams.fault_free import play
from tests.sim.streams.simulation import Simulation

DOWN = NotEnoughBookiesError("the bookies are down")


def play_outage(program, limit_ms=math.inf, seed=1):
    """Run `program(logs, writer, bookies)` after one record, when the bookies have just failed."""
    simulation = Simulation(seed)

    async def run(logs):
        writer = await logs.writer("s", options=WriterOptions(max_outage_ms=limit_ms))
        await writer.write(b"before")
        await writer.wait_visible()
        simulation.ledgers.outage = DOWN
        await program(logs, writer, simulation.ledgers)

    play(run, simulation)


async def payloads(logs):
    return [record.payload async for record in await logs.reader("s")]


@pytest.mark.parametrize("registered", [True, False])
def test_a_long_outage_leaves_nothing_behind_and_ends_promptly(registered):
    async def program(logs, writer, bookies):
        bookies.registered = registered
        empty = await logs.writer("empty", options=WriterOptions(max_outage_ms=math.inf))
        pending = asyncio.gather(writer.append(b"during"), empty.append(b"first"))
        await asyncio.sleep(20)
        assert await owner_of(logs.store, "s") is not None
        bookies.outage, bookies.registered = None, True
        await asyncio.wait_for(pending, 1.3)
        await writer.wait_visible()
        assert await payloads(logs) == [b"before", b"during"]
        segments = [*await logs.store.segments("s"), *await logs.store.segments("empty")]
        assert len(segments) <= 4
        assert set(bookies.ledgers) == {segment.ledger_id for segment in segments}

    play_outage(program)


def test_each_outage_has_the_whole_limit():
    async def program(logs, writer, bookies):
        for _ in range(3):
            pending = writer.append(b"during")
            await asyncio.sleep(1.5)
            bookies.outage = None
            await pending
            bookies.outage = DOWN
        with pytest.raises(WriteError, match=r"gave up after an outage of 3\.0 s: .*bookie"):
            await writer.write(b"too long")
        await asyncio.sleep(1)
        assert await owner_of(logs.store, "s") is None

    play_outage(program, 3_000)


def test_a_permanent_error_ends_the_writer_at_once():
    async def program(_logs, writer, bookies):
        bookies.outage = UnauthorizedAccessError("the permission was revoked")
        with pytest.raises(UnauthorizedAccessError):
            await asyncio.wait_for(writer.write(b"denied"), 0.1)

    play_outage(program)


def test_a_ledger_without_its_acknowledged_entries_ends_the_writer():
    async def program(_logs, writer, bookies):
        (ledger,) = bookies.ledgers.values()
        bookies.outage, ledger.fenced = None, True
        ledger.close(-1)
        with pytest.raises(CorruptDataError, match="entry 0 was acknowledged"):
            await writer.write(b"after a gap")

    play_outage(program)


@pytest.mark.parametrize("expires", [True, False], ids=["lock expired", "lock taken"])
def test_a_successor_that_has_left_ends_the_writer(expires):
    async def program(logs, writer, bookies):
        bookies.outage = None
        await (await logs.writer("s", take_over=True)).close()
        if expires:  # the writer gets the free lock again
            logs.store.tree.expire()
            await asyncio.sleep(1)
        with pytest.raises(StreamTakenError):
            await writer.write(b"too late")
        assert await payloads(logs) == [b"before"]

    play_outage(program)


@pytest.mark.parametrize(
    ("end", "error", "limit_s"),
    [("close", WriteError, 5.2), ("end_stream", WriteError, 5.2), ("abandon", ClientClosedError, 0.2)],
)
def test_an_end_during_an_unlimited_outage_is_bounded(end, error, limit_s):
    async def program(logs, writer, _bookies):
        pending = writer.append(b"during")
        await asyncio.sleep(3)
        await asyncio.wait_for(asyncio.gather(getattr(writer, end)(), return_exceptions=True), limit_s)
        assert isinstance(pending.exception(), error)
        assert await owner_of(logs.store, "s") is None

    play_outage(program)


@pytest.mark.parametrize("seed", range(8))
def test_a_stream_ends_once_through_a_short_outage(seed):
    async def program(logs, writer, bookies):
        asyncio.get_running_loop().call_later(0.1, partial(setattr, bookies, "outage", None))
        await writer.end_stream()
        assert [segment.last_txid for segment in await logs.store.segments("s")].count(TXID_MAX) == 1
        assert await payloads(logs) == [b"before"]

    play_outage(program, seed=seed)
