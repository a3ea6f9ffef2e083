"""A stream reader returns every record exactly once, or reports the records that it could not return."""

import asyncio
import pickle
from collections.abc import AsyncIterator
from itertools import product

import pytest

from bkctl.errors import (
    BookKeeperError,
    ClientClosedError,
    CorruptDataError,
    EntryGivenUpError,
    NoSuchEntryError,
    NoSuchLedgerOnMetadataServerError,
    NotFoundError,
    ReadError,
    RecordsGoneError,
    given_up_error,
)
from bkctl.formats import loss_record
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_segment import LogSegment
from bkctl.quorum.reads import Entry
from bkctl.streams.impact import Impact, impact_of
from bkctl.streams.namespace import LogNamespace
from bkctl.streams.reader import LogReader
from bkctl.streams.reader_state import Gap
from bkctl.streams.segments import sorted_segments
from bkctl.streams.start import NEWEST, AtTime, AtTxid
from tests.sim.streams.fault_free import play, played
from tests.sim.streams.ledgers import SimReader
from tests.sim.streams.simulation import Simulation

pytestmark = pytest.mark.slow

COUNT = 12


async def fill(logs: LogNamespace) -> list[Dlsn]:
    """Writes the numbers below COUNT: three segments, each with two entries of two and control records."""
    for first in range(0, COUNT, 4):
        async with await logs.writer("s") as writer:
            for n in first, first + 2:
                await writer.append_many([b"%d" % n, b"%d" % (n + 1)], n + 1)
                await asyncio.sleep(0.2)
    return [record.dlsn async for record in await logs.reader("s")]


async def take(reader: LogReader, count: int = COUNT + 1) -> list[int]:
    found: list[int] = []
    if count:
        async for record in reader:
            found.append(int(record.payload))
            if len(found) == count:
                break
    return found


@pytest.mark.parametrize("page", [1, 2, 3, 5])
@pytest.mark.parametrize("resume", ["same reader", "position", "commit position", "commit dlsn"])
def test_pages_return_every_record_once(page: int, resume: str) -> None:
    async def program(logs: LogNamespace) -> list[int]:
        at = await fill(logs)
        reader, found = await logs.reader("s"), []
        while records := await take(reader, page):
            found += records
            position = pickle.loads(pickle.dumps(reader.position))
            if resume == "position":
                reader = await logs.reader("s", Dlsn(*position))
            elif resume != "same reader":
                await logs.commit("s", "me", position if resume == "commit position" else at[found[-1]])
                reader = await logs.reader("s", subscriber_id="me")
                last = await logs.positions("s").last()
                (subscriber,) = await logs.upkeep("s").subscribers()
                assert last is not None
                assert await logs.positions("s").count_after(subscriber.position, last) == COUNT - len(found)
        return found

    assert play(program) == list(range(COUNT))


@played
async def test_iterators_and_batches_of_one_reader_share_its_position(logs: LogNamespace) -> None:
    await fill(logs)
    reader = await logs.reader("s")
    old = aiter(reader)
    assert (await anext(old)).payload == b"0"
    assert reader.position == Dlsn(1, 0, 1)
    assert [record.payload for record in await anext(reader.batches())] == [b"1"]
    assert await take(reader, 3) == [2, 3, 4]
    assert [int(record.payload) async for record in old] == list(range(5, COUNT))
    both = await logs.reader("s")
    one, other = await asyncio.gather(take(both), take(both))
    assert sorted(one + other) == list(range(COUNT))


def test_cancelled_iterations_lose_nothing() -> None:
    async def program(logs: LogNamespace) -> list[int]:
        await fill(logs)
        reader, found, timeout_s = await logs.reader("s"), [], 0.0
        while True:
            timeout_s += 0.0003
            try:
                async with asyncio.timeout(timeout_s):
                    async for record in reader:
                        found.append(int(record.payload))  # noqa: PERF401 the loop is cancelled
            except TimeoutError:
                continue
            return found

    assert play(program) == list(range(COUNT))


@pytest.mark.parametrize("who", ["reader", "subscriber", "position"])
def test_every_truncation_is_reported_exactly(who: str) -> None:
    async def program(logs: LogNamespace) -> None:
        at = await fill(logs)
        readers = []
        for skip_gaps in False, True:
            reader = await logs.reader("s", skip_gaps=skip_gaps)
            await take(reader, done)
            if who == "subscriber":
                await logs.commit("s", "me", at[done - 1])
                reader = await logs.reader("s", subscriber_id="me", skip_gaps=skip_gaps)
            elif who == "position":
                reader = await logs.reader("s", at[done - 1].following(), skip_gaps=skip_gaps)
            readers.append(reader)
        await logs.truncate("s", at[cut] if cut < COUNT else Dlsn(4, 0, 0))
        strict, skipping = readers

        rest = await take(skipping)
        missing = sorted(set(range(done, COUNT)) - set(rest))
        assert rest == sorted(set(rest))
        assert all(n < cut for n in missing)
        counts = [gap.records for gap in skipping.gaps]
        if counts == [None]:  # the segment of the position is deleted, so nothing is left to count with
            assert who != "reader"
            assert at[done - 1].segment < (await logs.store.segments("s"))[0].number
        else:
            assert counts == ([len(missing)] if missing else [])
        if counts:
            for _ in range(2):
                with pytest.raises(RecordsGoneError, match="truncated before"):
                    await take(strict)
            assert strict.position == skipping.gaps[0].after
        else:
            assert await take(strict) == rest

    for done, cut in product([1, 4, 5, 8, 9, 12], [2, 4, 7, 8, 10, 11, 12]):  # noqa: B007 `program` uses them
        play(program)


@played
async def test_a_follower_is_notified_of_a_gap_although_no_record_follows(logs: LogNamespace) -> None:
    await logs.create("s")
    gaps: list[Gap] = []
    reader = await logs.reader("s", NEWEST, follows=True, skip_gaps=True, on_gap=gaps.append)
    await logs.commit("s", "me", reader.position)
    await fill(logs)
    await logs.truncate("s", Dlsn(4, 0, 0))
    following = asyncio.create_task(take(reader, 1))
    await asyncio.sleep(1)
    assert gaps == reader.gaps == [Gap(Dlsn(1, 0, 0), Dlsn(4, 0, 0), COUNT)]
    with pytest.raises(RecordsGoneError, match="12 records"):
        await take(await logs.reader("s", NEWEST, subscriber_id="me"))
    await logs.commit("s", "me", reader.position)
    async with await logs.writer("s") as writer:
        await writer.write(b"12")
    assert await following == await take(await logs.reader("s", subscriber_id="me")) == [12]


def test_retention_under_a_reader_is_reported() -> None:
    async def program(logs: LogNamespace) -> None:
        await fill(logs)
        reader = await logs.reader("s")
        await take(reader, 1)
        await logs.upkeep("s").retain(0)
        with pytest.raises(RecordsGoneError):
            await take(reader)

    play(program, ticking=True)


@played
async def test_starts_that_mean_whatever_is_left_report_no_gap(logs: LogNamespace) -> None:
    at = await fill(logs)
    oldest = await logs.reader("s")
    await logs.truncate("s", at[9])
    assert await take(oldest) == [9, 10, 11]
    for start in Dlsn(1, 0, 0), AtTime(0), AtTxid(0):
        assert await take(await logs.reader("s", start)) == [9, 10, 11]
    await logs.truncate("s", Dlsn(4, 0, 0))
    for start in Dlsn(1, 0, 0), AtTime(0), AtTxid(0):
        assert await take(await logs.reader("s", start)) == []


@pytest.mark.parametrize("follows", [False, True])
@pytest.mark.parametrize("how", ["deleted", "half deleted", "replaced"])
@played
async def test_a_deletion_under_a_reader_is_reported(logs: LogNamespace, how: str, follows: bool) -> None:
    await fill(logs)
    reader = await logs.reader("s", follows=follows, skip_gaps=True)
    await take(reader, 5)
    if how == "half deleted":
        for node in await logs.store.nodes("s"):
            await logs.upkeep("s")._delete_segments([node])
    else:
        await logs.delete("s")
    if how == "replaced":
        await fill(logs)
    with pytest.raises(NotFoundError, match=r"no stream|was deleted"):
        await take(reader)


def test_a_ledger_that_is_shorter_than_its_segment_is_a_gap() -> None:
    simulation = Simulation(1)

    async def program(logs: LogNamespace) -> None:
        await fill(logs)
        simulation.ledgers.ledgers[(await logs.store.segments("s"))[-1].ledger_id].visible = 0
        with pytest.raises(RecordsGoneError, match="2 records from 3,1,0 on"):
            await take(await logs.reader("s"))

    play(program, simulation)


@pytest.mark.parametrize("follows", [False, True])
@pytest.mark.parametrize("kind", [NoSuchEntryError, ReadError])
def test_an_entry_that_was_given_up_is_an_error_or_a_gap(
    monkeypatch: pytest.MonkeyPatch, kind: type[BookKeeperError], follows: bool
) -> None:
    read = SimReader.read

    async def program(logs: LogNamespace) -> None:
        lost = (await fill(logs))[6]
        ledger_id = (await logs.store.segments("s"))[1].ledger_id

        async def read_all_or_nothing(self: SimReader, first: int, last: int) -> list[Entry]:
            if self._ledger_id == ledger_id and first <= lost.entry_id <= last:
                raise given_up_error(kind, "given up")
            return await read(self, first, last)

        async def in_one_batch(self: SimReader, first: int) -> AsyncIterator[Entry]:
            for entry in await self.read(first, self.last_add_confirmed):
                yield entry

        monkeypatch.setattr(SimReader, "read", read_all_or_nothing)
        monkeypatch.setattr(SimReader, "entries", in_one_batch)
        strict = await logs.reader("s", follows=follows)
        assert await take(strict, 6) == list(range(6))
        with pytest.raises(EntryGivenUpError):
            await take(strict)
        skipping = await logs.reader("s", follows=follows, skip_gaps=True)
        assert await take(skipping, 10) == [0, 1, 2, 3, 4, 5, 8, 9, 10, 11]
        assert skipping.gaps == [Gap(lost, lost._replace(entry_id=lost.entry_id + 1), None)]
        assert skipping.gaps[0].describe().endswith("are lost: given up")

    play(program)


def test_an_end_that_was_given_up_is_an_error_or_a_gap() -> None:
    simulation = Simulation(1)

    async def program(logs: LogNamespace) -> None:
        await fill(logs)
        ledger_id = (await logs.store.segments("s"))[1].ledger_id
        simulation.ledgers.ledgers[ledger_id].custom_metadata[loss_record.KEY] = b"end 1800000000000"
        strict = await logs.reader("s")
        assert await take(strict, 8) == list(range(8))
        with pytest.raises(RecordsGoneError):
            await take(strict)
        skipping = await logs.reader("s", skip_gaps=True)
        assert await take(skipping) == list(range(COUNT))
        assert [(gap.before, gap.records) for gap in skipping.gaps] == [(Dlsn(3, 0, 0), None)]

    play(program, simulation)


@pytest.mark.parametrize("readable", [0, 1])
def test_a_stream_whose_last_entries_were_given_up_can_be_written_again(
    monkeypatch: pytest.MonkeyPatch, readable: int
) -> None:
    read = SimReader.read

    async def program(logs: LogNamespace) -> None:
        old = await logs.writer("s")
        for n in range(3):
            await old.write(b"%d" % n)
        await old.abandon()
        (segment,) = await logs.store.segments("s")

        async def read_the_first(self: SimReader, first: int, last: int) -> list[Entry]:
            if self._ledger_id == segment.ledger_id and last >= readable:
                raise given_up_error(NoSuchEntryError, "given up")
            return await read(self, first, last)

        monkeypatch.setattr(SimReader, "read", read_the_first)
        async with await logs.writer("s") as writer:
            await writer.write(b"3")
        reader = await logs.reader("s", skip_gaps=True)
        assert await take(reader) == [*range(readable), 3]
        assert reader.gaps[0].after == Dlsn(1, readable, 0)

    play(program)


@pytest.mark.parametrize("state", ["idle", "written"])
@pytest.mark.parametrize("closed", ["reader", "namespace"])
@played
async def test_closing_ends_a_waiting_follower(logs: LogNamespace, state: str, closed: str) -> None:
    await fill(logs)
    if state == "written":
        await (await logs.writer("s")).write(b"12")
    reader = await logs.reader("s", follows=True)
    following = asyncio.create_task(take(reader, 99))
    await asyncio.sleep(1)
    await (reader if closed == "reader" else logs).close()
    with pytest.raises(ClientClosedError):
        await asyncio.wait_for(following, 1)
    with pytest.raises(ClientClosedError):
        await take(reader)


def test_the_impact_counts_the_unread_records_of_each_subscriber() -> None:
    async def program(logs: LogNamespace) -> Impact:
        at = await fill(logs)
        await logs.truncate("s", at[1])
        for name, done in ("behind", 2), ("level", 6), ("ahead", 11):
            await logs.commit("s", name, at[done])
        segments, subscribers = await logs.store.segments("s"), await logs.upkeep("s").subscribers()
        return await impact_of(logs.positions("s"), segments, subscribers, at[7])

    assert play(program) == Impact(6, {"behind": 4})


@pytest.mark.parametrize("is_truncated", [True, False])
def test_a_deleted_ledger_counts_as_truncation_only_if_its_segment_is_truncated_soon(
    is_truncated: bool,
) -> None:
    async def program(logs: LogNamespace) -> list[int]:
        at = await fill(logs)
        reader = await logs.reader("s")
        await logs.client.delete_ledger(1)
        reading = asyncio.create_task(take(reader))
        await asyncio.sleep(0.2)
        if is_truncated:
            await logs.truncate("s", at[4])
        return await reading

    with pytest.raises(RecordsGoneError if is_truncated else NoSuchLedgerOnMetadataServerError):
        play(program)


@pytest.mark.parametrize("following", [1, 3])
def test_a_repeated_or_missing_segment_number_is_corruption(following: int) -> None:
    with pytest.raises(CorruptDataError, match=f"not in sequence: {following} follows 1"):
        sorted_segments([LogSegment(8, following, 2), LogSegment(7, 1, 1)])
