"""The library of streams, one feature a test, on ledgers that are simulated."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.errors import (
    BadInputError,
    ConflictError,
    CorruptDataError,
    NotEnoughBookiesError,
    NotFoundError,
    RecordsGoneError,
    StreamTakenError,
    UnconfirmedEndError,
)
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_record import CONTROL, PAYLOAD_BYTES_MAX, Codec, open_entry
from bkctl.quorum.reads import Entry
from bkctl.streams import writer_state
from bkctl.streams.check import check_stream
from bkctl.streams.namespace import LogNamespace
from bkctl.streams.reader import LogReader
from bkctl.streams.start import NEWEST, AtTime, AtTxid, Last
from bkctl.streams.store import StreamStore
from bkctl.streams.writer import WriterOptions
from bkctl.types import EntryId
from tests.sim.streams.fault_free import play, played
from tests.sim.streams.ledgers import SimClient, SimReader, SimWriter
from tests.sim.streams.simulation import Simulation


async def payloads(reader: LogReader) -> list[bytes]:
    return [record.payload async for record in reader]


async def three_segments(logs: LogNamespace) -> None:
    """With the transaction ids 10 20 20 | 20 30 | 40 50, and records that name them."""
    for txids in (10, 20, 20), (20, 30), (40, 50):
        async with await logs.writer("s") as writer:
            for txid in txids:
                await writer.write(b"%d" % txid, txid)


@played
async def test_records_are_read_as_they_were_written(logs: LogNamespace) -> None:
    async with await logs.writer("s", options=WriterOptions(Codec.LZ4)) as writer:
        first = await writer.write(b"one")
        rest = await writer.append_many([b"two", b"", b"four"])
    assert (first, rest) == (Dlsn(1, 0, 0), (Dlsn(1, 1, 0), Dlsn(1, 1, 2)))
    records = [record async for record in await logs.reader("s")]
    assert [record.payload for record in records] == [b"one", b"two", b"", b"four"]
    assert [record.sequence_id for record in records] == [0, 1, 2, 3]


def test_bookies_learn_of_the_last_record_before_its_ledger_is_closed() -> None:
    """Readers of Java's that open the ledger at that moment go by it."""
    simulation = Simulation(1)

    async def program(logs: LogNamespace) -> None:
        async with await logs.writer("s", options=WriterOptions(segment_bytes=1)) as writer:
            await asyncio.gather(writer.write(b"one"), writer.write(b"two"))
            await writer.write(b"three")
        ended = await logs.writer("s")
        await ended.end_stream()

    play(program, simulation)
    for ledger in simulation.ledgers.ledgers.values():
        last = len(ledger.entries) - 1
        assert ledger.entries[last].last_add_confirmed == last - 1
        assert open_entry(ledger.entries[last].payload)[0].flags == CONTROL
    assert len(simulation.ledgers.ledgers) == 3


def test_an_entry_reports_the_last_record_only_when_none_follows() -> None:
    """As long as some do, each tells of the one before it."""
    simulation = Simulation(1)

    async def program(logs: LogNamespace) -> None:
        async with await logs.writer("s") as writer:
            for _ in range(10):
                await writer.write(b"now and then")
                await asyncio.sleep(0.05)
            await asyncio.sleep(1)
            (ledger,) = simulation.ledgers.ledgers.values()
            flags = [open_entry(entry.payload)[0].flags for entry in ledger.entries]
            assert flags == [0] * 10 + [CONTROL]

    play(program, simulation)


def test_bookies_get_a_full_entry_while_records_are_still_appended(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[int] = []
    monkeypatch.setattr(writer_state, "FULL_BYTES", 32 * 1024)
    monkeypatch.setattr(SimWriter, "send", lambda self: sent.append(self._next_id))

    async def program(logs: LogNamespace) -> None:
        async with await logs.writer("s") as writer:
            await writer.write(b"the segment begins")
            one_by_one = [writer.append(bytes(100)) for _ in range(1000)]
            assert sent == [2, 3], "the first has 32 KiB; while it is on its way, the next ones have 64"
            together = [writer.append_many([bytes(100)] * 100) for _ in range(10)]
            assert sent == [2, 3, 4, 5]
            positions = await asyncio.gather(*one_by_one)
            assert positions == sorted(positions)
            assert min(await asyncio.gather(*together))[0] > positions[-1]
        assert len(await payloads(await logs.reader("s"))) == 2001

    play(program)


@played
async def test_a_payload_that_is_not_a_buffer_is_rejected(logs: LogNamespace) -> None:
    async with await logs.writer("s") as writer:
        for wrong in 3, "text":
            with pytest.raises(TypeError):
                writer.append(wrong)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            writer.append_many(b"one")  # type: ignore[arg-type]
        room = bytearray(b"one")
        written = writer.append(room), writer.append_many([memoryview(room)])
        room[:] = b"two"
        await asyncio.gather(*written)
    assert await payloads(await logs.reader("s")) == [b"one", b"one"]


@pytest.mark.parametrize("codec", Codec)
@played
async def test_records_that_belong_together_share_a_set(logs: LogNamespace, codec: Codec) -> None:
    async with await logs.writer("s", options=WriterOptions(codec)) as writer:
        before = writer.append(b"before")
        together = writer.append_many([b"a", b"", b"c"], atomic=True)
        also = writer.append_many([b"d"], atomic=True)
        after = writer.append(b"after")
        assert await before == Dlsn(1, 0, 0)
        assert await together == (Dlsn(1, 1, 0), Dlsn(1, 1, 2))
        assert await also == (Dlsn(1, 2, 0), Dlsn(1, 2, 0))
        assert await after == Dlsn(1, 3, 0)
        with pytest.raises(BadInputError, match="at most"):
            writer.append_many([bytes(PAYLOAD_BYTES_MAX), b""], atomic=True)
        await writer.append_many([b"y", b"z"], atomic=True)
    records = [record async for record in await logs.reader("s")]
    assert [r.payload for r in records] == [b"before", b"a", b"", b"c", b"d", b"after", b"y", b"z"]
    assert [r.sequence_id for r in records] == list(range(8))
    assert (await logs.store.segments("s"))[0].last == Dlsn(1, 4, 1)


@played
async def test_a_record_of_any_allowed_size_is_stored(logs: LogNamespace) -> None:
    sizes = [5, PAYLOAD_BYTES_MAX, 0, writer_state.ENTRY_BYTES, PAYLOAD_BYTES_MAX, 1]
    async with await logs.writer("s") as writer:
        first, last = await writer.append_many([bytes(size) for size in sizes])
        assert (first, last) == (Dlsn(1, 0, 0), Dlsn(1, 5, 0))
        with pytest.raises(BadInputError, match="at most 1040364"):
            writer.append(bytes(PAYLOAD_BYTES_MAX + 1))
    assert [len(payload) for payload in await payloads(await logs.reader("s"))] == sizes


@played
async def test_one_transaction_id_out_of_order_fails_only_its_record(logs: LogNamespace) -> None:
    async with await logs.writer("s") as writer:
        await writer.write(b"a", 50)
        with pytest.raises(BadInputError, match="last one, 50"):
            writer.append(b"b", 45)
        await writer.write(b"c", 60)
    assert await payloads(await logs.reader("s")) == [b"a", b"c"]


@pytest.mark.parametrize(
    ("txid", "dlsn"),
    [(0, (1, 0, 0)), (11, (1, 1, 0)), (20, (1, 1, 0)), (21, (2, 1, 0)), (31, (3, 0, 0)), (50, (3, 1, 0))],
)
@played
async def test_a_transaction_id_is_found(logs: LogNamespace, txid: int, dlsn: tuple[int, int, int]) -> None:
    await three_segments(logs)
    records = [record async for record in await logs.reader("s", AtTxid(txid))]
    assert records[0].dlsn == dlsn
    assert len({record.dlsn for record in records}) == len(records)


@played
async def test_readers_begin_where_they_want(logs: LogNamespace) -> None:
    await three_segments(logs)
    assert await payloads(await logs.reader("s", AtTxid(51))) == []
    assert await payloads(await logs.reader("s", NEWEST)) == []
    assert await payloads(await logs.reader("s", Last(3))) == [b"30", b"40", b"50"]
    assert await payloads(await logs.reader("s", Last(100))) == [
        b"10",
        b"20",
        b"20",
        b"20",
        b"30",
        b"40",
        b"50",
    ]
    assert await payloads(await logs.reader("s", Dlsn(2, 1, 0))) == [b"30", b"40", b"50"]
    assert len(await payloads(await logs.reader("s", AtTime(1)))) == 7  # these txids are no times


@played
async def test_a_time_is_found_if_transaction_ids_are_times(logs: LogNamespace) -> None:
    async with await logs.writer("s") as writer:
        for minute in range(5):
            await writer.write(b"%d" % minute, 1_800_000_000_000 + 60_000 * minute)
        await writer.flush()
        at = AtTime(1_800_000_000_000 + 90_000)
        assert (await payloads(await logs.reader("s", at)))[0] == b"2"


@played
async def test_what_was_truncated_is_gone_and_the_rest_stays(logs: LogNamespace) -> None:
    await three_segments(logs)
    await logs.truncate("s", Dlsn(2, 1, 0))
    assert await payloads(await logs.reader("s")) == [b"30", b"40", b"50"]
    assert [segment.number for segment in await logs.store.segments("s")] == [2, 3]
    records = [record async for record in await logs.reader("s")]
    assert [record.sequence_id for record in records] == [4, 5, 6]
    await logs.truncate("s", Dlsn(9, 0, 0))
    assert [segment.number for segment in await logs.store.segments("s")] == [3]  # it counts the records
    async with await logs.writer("s") as writer:
        assert await writer.write(b"60", 60) == Dlsn(4, 0, 0)
    assert await payloads(await logs.reader("s")) == [b"60"]


@played
async def test_a_reader_that_was_overtaken_says_so(logs: LogNamespace) -> None:
    await three_segments(logs)
    await logs.commit("s", "slow", Dlsn(1, 0, 0))
    await logs.truncate("s", Dlsn(3, 0, 0))
    with pytest.raises(RecordsGoneError, match="from 1,0,1 on"):
        await payloads(await logs.reader("s", subscriber_id="slow"))
    reader = await logs.reader("s", subscriber_id="slow", skip_gaps=True)
    assert await payloads(reader) == [b"40", b"50"]
    assert reader.gaps[0].before == Dlsn(3, 0, 0)


def test_a_reader_gets_what_was_written_until_a_ledger_was_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The ledger grew after it was opened; the reader hears of that when it is closed."""
    entries = SimReader.entries

    async def program(logs: LogNamespace) -> None:
        writer = await logs.writer("s")
        await writer.write(b"a")
        await asyncio.sleep(1)

        async def slow(self: SimReader, *ids: int) -> AsyncIterator[Entry]:
            async for entry in entries(self, *ids):
                yield entry
            if not self.closed:
                await writer.write(b"b")
                await writer.close()
                self.closed, self.last_add_confirmed = True, EntryId(2)

        monkeypatch.setattr(SimReader, "entries", slow)
        assert await payloads(await logs.reader("s")) == [b"a", b"b"]

    play(program)


@played
async def test_a_reader_lists_many_segments_once(logs: LogNamespace, monkeypatch: pytest.MonkeyPatch) -> None:
    for n in range(10):
        async with await logs.writer("s") as writer:
            await writer.write(b"%d" % n)
    listings, nodes = [], StreamStore.nodes

    def counted(self: StreamStore, *arguments: Any) -> Any:
        listings.append(arguments)
        return nodes(self, *arguments)

    monkeypatch.setattr(StreamStore, "nodes", counted)
    assert await payloads(await logs.reader("s")) == [b"%d" % n for n in range(10)]
    assert len(listings) == 1


@played
async def test_a_subscriber_continues_behind_what_it_has_done(logs: LogNamespace) -> None:
    await three_segments(logs)
    await logs.commit("s", "billing", Dlsn(2, 1, 0))
    assert await payloads(await logs.reader("s", subscriber_id="billing")) == [b"40", b"50"]
    assert len(await payloads(await logs.reader("s", subscriber_id="new"))) == 7
    positions = logs.positions("s")
    last = await positions.last()
    assert last is not None
    assert await positions.count_after(Dlsn(2, 1, 0), last) == 2
    assert await positions.count_after(Dlsn(1, 0, -1), last) == 7


@played
async def test_retention_keeps_what_a_subscriber_has_not_read(logs: LogNamespace) -> None:
    await three_segments(logs)
    upkeep, later = logs.upkeep("s"), 1_900_000_000_000
    found = await upkeep.old(later)
    assert found is not None
    assert (found[0], [segment.number for segment in found[1]]) == (Dlsn(4, 0, 0), [1, 2])
    await logs.commit("s", "slow", Dlsn(2, 0, 0))
    found = await upkeep.old(later)
    assert found is not None
    assert (found[0], [segment.number for segment in found[1]]) == (Dlsn(2, 0, 0), [1])
    assert await upkeep.old(1) is None


def test_a_writer_may_delete_what_is_old() -> None:
    async def program(logs: LogNamespace) -> None:
        await three_segments(logs)
        await logs.commit("s", "slow", Dlsn(2, 0, 0))
        for hours, left in (1.0, [1, 2, 3, 4]), (0, [2, 3, 4, 5]):
            async with await logs.writer("s", options=WriterOptions(retention_hours=hours)) as writer:
                await writer.write(b"new")
                await asyncio.sleep(1)
            assert [segment.number for segment in await logs.store.segments("s")] == left

    play(program, ticking=True)


@played
async def test_a_writer_that_was_replaced_learns_of_it(logs: LogNamespace) -> None:
    old = await logs.writer("s")
    await old.write(b"old")
    with pytest.raises(ConflictError, match="is written by"):
        await logs.writer("s", wait_ms=10)
    async with await logs.writer("s", take_over=True) as new:
        with pytest.raises(StreamTakenError):
            await old.write(b"too late")
        await new.write(b"new")
        with pytest.raises(StreamTakenError):
            await old.close()
    assert await payloads(await logs.reader("s")) == [b"old", b"new"]


@played
async def test_an_idle_writer_that_was_replaced_begins_no_segment(logs: LogNamespace) -> None:
    old = await logs.writer("s")
    async with await logs.writer("s", take_over=True) as new:
        with pytest.raises(StreamTakenError):
            await old.write(b"too late")
        await new.write(b"new")
    assert await payloads(await logs.reader("s")) == [b"new"]


def test_a_lost_segment_is_given_up_only_on_request() -> None:
    simulation = Simulation(1)

    async def program(logs: LogNamespace) -> None:
        await three_segments(logs)
        writer = await logs.writer("s")
        await writer.write(b"60", 60)
        await writer.abandon()
        del simulation.ledgers.ledgers[4]
        with pytest.raises(CorruptDataError, match="ledger 4 of segment 4 was deleted"):
            await logs.writer("s")
        async with await logs.writer("s", accept_lost=True) as writer:
            await writer.write(b"70", 70)
        assert (await payloads(await logs.reader("s")))[-2:] == [b"50", b"70"]

    play(program, simulation)


@played
async def test_an_ended_stream_takes_no_more(logs: LogNamespace) -> None:
    writer = await logs.writer("s")
    await writer.write(b"last")
    await writer.end_stream()
    assert await payloads(await logs.reader("s", follows=True)) == [b"last"]
    async with await logs.writer("s") as writer:
        with pytest.raises(BadInputError, match="has ended"):
            writer.append(b"more")


@played
async def test_streams_in_directories_are_found_and_deleted(logs: LogNamespace) -> None:
    for name in "a/b", "a/c/d", "e", "a/b/f":
        assert await logs.create(name)
    assert not await logs.create("e")
    assert [name async for names in logs.store.streams() for name in names] == [
        "e",
        "a/b",
        "a/b/f",
        "a/c/d",
    ]
    await logs.delete("a/b")
    assert not await logs.store.exists("a/b")
    assert await logs.store.exists("a/b/f")
    with pytest.raises(NotFoundError):
        await logs.delete("a/b")
    with pytest.raises(NotFoundError):
        await logs.reader("a")


def test_a_failed_deletion_releases_the_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    async def reject(*_: object) -> None:
        raise CorruptDataError("rejected by the test")

    async def program(logs: LogNamespace) -> None:
        await three_segments(logs)
        with monkeypatch.context() as patch:
            patch.setattr(logs.client, "delete_ledger", reject)
            with pytest.raises(CorruptDataError):
                await logs.delete("s")
        await logs.delete("s")  # raises ConflictError if the lock is still held
        assert not await logs.store.exists("s")

    play(program)


def test_a_whole_stream_passes_its_check_and_a_corrupt_one_does_not() -> None:
    simulation = Simulation(1)

    async def program(logs: LogNamespace) -> list[str]:
        await three_segments(logs)
        found = [
            f async for *_, findings in check_stream(logs.store, logs.client, "s", b"") for f in findings
        ]
        assert found == []
        entries = simulation.ledgers.ledgers[2].entries
        entries[0] = entries[0]._replace(payload=entries[1].payload)
        return [
            f.what async for *_, findings in check_stream(logs.store, logs.client, "s", b"") for f in findings
        ]

    assert any("is numbered 2" in what for what in play(program, simulation))


@pytest.mark.fault("F66")
@played
async def test_a_roll_is_postponed_while_too_few_bookies_are_writable(logs: LogNamespace) -> None:
    async with await logs.writer("s", options=WriterOptions(segment_bytes=1)) as writer:
        positions = [await writer.write(b"0")]
        with patch.object(SimClient, "create_ledger", side_effect=NotEnoughBookiesError("two")) as create:
            positions += [await writer.write(b"1"), await writer.write(b"2")]
        assert create.call_count == 1
        await asyncio.sleep(6)
        positions.append(await writer.write(b"3"))
    assert [position[0] for position in positions] == [1, 1, 1, 2]
    assert await payloads(await logs.reader("s")) == [b"0", b"1", b"2", b"3"]


@pytest.mark.fault("F77")
@pytest.mark.parametrize("step", ["entries", "stored"])
@played
async def test_a_defect_in_a_callback_fails_the_writer(logs: LogNamespace, step: str) -> None:
    writer = await logs.writer("s")
    await writer.write(b"one")
    with (
        patch.object(writer_state.WriterState, step, side_effect=ZeroDivisionError),
        pytest.raises(ConflictError, match="internal error"),
    ):
        await writer.write(b"two")
    assert writer.closed


@played
async def test_the_count_includes_an_open_segment_and_fails_while_a_record_is_unconfirmed(logs):
    async def count(name):
        return await logs.positions(name).count(await logs.store.segments(name))

    await three_segments(logs)
    async with await logs.writer("s") as writer:
        await writer.append_many([b"a", b"b"])
        await asyncio.sleep(1)
        assert await count("s") == 9
    abandoned = await logs.writer("abandoned", options=WriterOptions(visible_after_ms=60_000))
    assert await count("abandoned") == 0
    await abandoned.append_many([b"a", b"b"])
    for lookup in count("abandoned"), logs.positions("abandoned").last():
        with pytest.raises(UnconfirmedEndError, match="from 1,0,0 on"):
            await lookup
    assert await logs.positions("abandoned").last(visible=True) is None
    await abandoned.abandon()
    assert await count("abandoned") == 2
