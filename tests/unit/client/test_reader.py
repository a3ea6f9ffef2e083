"""LedgerReader over scripted bookies."""

import asyncio
from contextlib import aclosing
from typing import Any

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import (
    BookieHandleNotAvailableError,
    DigestMatchError,
    IncorrectParameterError,
    NoSuchEntryError,
    ReadError,
)
from bkctl.types import BookieId, EntryId, LedgerId, Segment
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster, payloads

pytestmark = pytest.mark.instant

LAST = EntryId(99)


def _damage(body: bytes) -> bytes:
    return body[:-1] + bytes([body[-1] ^ 1])


@pytest.mark.parametrize("write_quorum_size", [3, 2, 1])
async def test_written_entries_are_read_back_in_order_with_any_write_quorum(cluster, write_quorum_size):
    ledger_id = await cluster.closed_ledger(write_quorum_size=write_quorum_size, ack_quorum_size=1)
    async with cluster.reader(ledger_id) as reader:
        entries = [entry async for entry in reader.entries()]
        assert [entry.entry_id for entry in entries] == list(range(100))
        assert [entry.payload for entry in entries] == payloads(100)
        assert entries[-1].length == reader.length == sum(map(len, payloads(100)))
        assert (await reader.read(EntryId(7), EntryId(9))) == entries[7:10]
        assert [entry async for entry in reader.entries(EntryId(90))] == entries[90:]


async def test_reads_are_split_where_segments_begin() -> None:
    """A bookie fails in the middle: both segments are read, each from its own bookies."""
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        async with await client.create_ledger() as ledger:
            await ledger.append_many(payloads(10))
            gone = cluster.bookies[ledger.metadata.last_segment.ensemble[0]]
            gone.down = True
            await ledger.append_many(payloads(10, 10))
            await ledger.append_many(payloads(10, 20))
        assert len(ledger.metadata.segments) == 2
        reader = await client.open_ledger(ledger.ledger_id)
        assert [entry.payload async for entry in reader.entries()] == payloads(30)


async def test_each_batch_goes_to_one_bookie_and_a_long_read_uses_all_bookies(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(2000)
    async with cluster.reader(ledger_id, read_batch_entries=500) as reader:
        assert len(await reader.read(EntryId(0), EntryId(1999))) == 2000
        assert all(bookie.reads for bookie in cluster.bookies.values())
        asked = sorted(ids for bookie in cluster.bookies.values() for ids in bookie.reads)
        assert [(ids[0], ids[-1]) for ids in asked[:4]] == [(0, 499), (400, 899), (800, 899), (900, 1399)]


async def test_an_entry_with_a_bad_digest_is_read_from_another_replica(cluster, caplog):
    ledger_id = await cluster.closed_ledger()
    for number, bookie in enumerate(cluster.bookies.values()):
        for entry_id in range(number, 100, 3):  # each entry is damaged on one bookie
            bookie.ledgers[ledger_id][entry_id] = _damage(bookie.ledgers[ledger_id][entry_id])
    async with cluster.reader(ledger_id) as reader:
        assert [entry.payload async for entry in reader.entries()] == payloads(100)
    assert "bad digest" in caplog.text


async def test_an_entry_that_is_corrupt_everywhere_is_a_digest_error(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger()
    for bookie in cluster.bookies.values():
        bookie.ledgers[ledger_id][50] = _damage(bookie.ledgers[ledger_id][50])
    async with cluster.reader(ledger_id) as reader:
        with pytest.raises(DigestMatchError):
            await reader.read(EntryId(0), LAST)
        assert len(await reader.read(EntryId(51), LAST)) == 49


async def test_reads_survive_bookies_that_are_down(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger()
    for bookie in list(cluster.bookies.values())[:2]:
        bookie.down = True
    async with cluster.reader(ledger_id) as reader:
        assert len(await reader.read(EntryId(0), LAST)) == 100


async def test_no_such_entry_is_reported_only_if_every_bookie_denies_the_entry(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger()
    for bookie in cluster.bookies.values():
        del bookie.ledgers[ledger_id][5]
    async with cluster.reader(ledger_id) as reader:
        with pytest.raises(NoSuchEntryError):
            await reader.read(EntryId(5), EntryId(5))
        next(iter(cluster.bookies.values())).down = True
        with pytest.raises(BookieHandleNotAvailableError):
            await reader.read(EntryId(5), EntryId(5))


async def test_a_silent_bookie_is_not_awaited(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger()
    next(iter(cluster.bookies.values())).silent = True
    async with cluster.reader(ledger_id, speculative_read_timeout_ms=20) as reader:
        async with asyncio.timeout(3):
            assert len(await reader.read(EntryId(0), LAST)) == 100


async def test_a_parallel_read_is_as_fast_as_its_fastest_bookie(cluster: FakeCluster) -> None:
    """Two say nothing, and nobody waits for the moment of speculation."""
    ledger_id = await cluster.closed_ledger()
    for bookie in [*cluster.bookies.values()][:2]:
        bookie.silent = True
    async with cluster.client(speculative_read_timeout_ms=3_600_000, parallel_reads=True) as client:
        reader = await client.open_ledger(ledger_id)
        async with asyncio.timeout(60):
            assert len(await reader.read(EntryId(0), LAST)) == 100


async def test_a_read_of_an_invalid_or_unconfirmed_range_fails(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(3)
    async with cluster.reader(ledger_id) as reader:
        for first, last in ((-1, 0), (2, 1)):
            with pytest.raises(IncorrectParameterError):
                await reader.read(EntryId(first), EntryId(last))
        with pytest.raises(ReadError, match="not confirmed"):
            await reader.read(EntryId(0), EntryId(3))
        with pytest.raises(NoSuchEntryError):
            await reader.read_unconfirmed(EntryId(0), EntryId(3))


async def test_an_empty_ledger_has_no_entries(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(1)
    async with cluster.client() as client:
        async with await client.create_ledger() as empty:
            pass
        reader = await client.open_ledger(empty.ledger_id)
        assert (reader.last_add_confirmed, reader.length, reader.closed) == (-1, 0, True)
        assert [entry async for entry in reader.entries()] == []
        assert ledger_id != empty.ledger_id


async def test_an_open_ledger_is_read_up_to_what_its_bookies_know_to_be_confirmed(cluster):
    async with cluster.client() as client, await client.create_ledger() as ledger:
        await ledger.append_many(payloads(5))
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        assert reader.last_add_confirmed == -1  # nobody has told the bookies yet
        await ledger.append(b"carries the LAC")
        assert await reader.read_last_add_confirmed() == 4
        assert [entry.payload for entry in await reader.read(EntryId(0), EntryId(4))] == payloads(5)
        assert (await reader.read_unconfirmed(EntryId(5), EntryId(5)))[0].payload == b"carries the LAC"
        assert not ledger.closed


async def test_reading_the_lac_fails_without_responses_from_enough_bookies(cluster: FakeCluster) -> None:
    """E=3, Qa=2: one silent bookie is none too many, two are."""
    async with cluster.client() as client, await client.create_ledger() as ledger:
        for payload in payloads(3):
            await ledger.append(payload)
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        bookies = list(cluster.bookies.values())
        bookies[0].down = True
        assert await reader.read_last_add_confirmed() == 1
        bookies[1].down = True
        with pytest.raises(ReadError):
            await reader.read_last_add_confirmed()
        bookies[0].down = bookies[1].down = False


async def test_try_read_last_add_confirmed_needs_only_one_bookie(cluster: FakeCluster) -> None:
    async with cluster.client() as client, await client.create_ledger() as ledger:
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        assert await reader.try_read_last_add_confirmed() == -1  # no bookie knows of the ledger
        for payload in payloads(3):
            await ledger.append(payload)
        bookies = list(cluster.bookies.values())
        bookies[0].down = bookies[1].down = True
        assert await reader.try_read_last_add_confirmed() == 1
        assert await reader.try_read_last_add_confirmed() == 1  # no news
        bookies[2].down = True
        with pytest.raises(ReadError):
            await reader.try_read_last_add_confirmed()
        for bookie in bookies:
            bookie.down = False


async def test_a_poll_waits_for_the_entry(cluster: FakeCluster) -> None:
    """1. Nothing new: none after the timeout.  2. Entry 0 is confirmed by the next add: it comes along."""
    async with cluster.client() as client, await client.create_ledger() as ledger:
        await ledger.append(b"zero")
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        began_s = asyncio.get_running_loop().time()
        assert await reader.poll(EntryId(0), 300) == (-1, None)
        # The time is virtual, and the other bookies are polled 20 ms after the first.
        assert asyncio.get_running_loop().time() - began_s == pytest.approx(0.32)
        poll = asyncio.create_task(reader.poll(EntryId(0), 60_000))
        await asyncio.sleep(0.01)
        await ledger.append(b"one")
        lac, entry = await poll
        assert lac == 0
        assert entry is not None
        assert entry.payload == b"zero"
        assert (await reader.poll(EntryId(0), 0)).entry == entry


async def test_a_poll_goes_to_one_bookie_and_to_the_others_only_if_that_does_not_respond(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, asked = FakeCluster(3), list[BookieId]()
    long_poll = FakeChannel.long_poll

    async def noted(channel: FakeChannel, *arguments: int) -> Any:
        asked.append(channel._bookie_id)
        if len(asked) == 2:  # the second poll
            await asyncio.Event().wait()
        return await long_poll(channel, *arguments)

    monkeypatch.setattr(FakeChannel, "long_poll", noted)
    async with cluster.client() as client, await client.create_ledger() as ledger:
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        for payload in payloads(2):
            await ledger.append(payload)
        ensemble = ledger.metadata.last_segment.ensemble
        assert (await reader.poll(EntryId(0), 60_000)).entry is not None
        assert asked == [ensemble[0]]
        await ledger.append(b"one more")
        assert (await reader.poll(EntryId(1), 60_000)).entry is not None
        assert asked[1] == ensemble[1]
        assert len(asked) > 2


async def test_a_poll_returns_no_entry_above_the_lac_of_its_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, long_poll = FakeCluster(3), FakeChannel.long_poll

    async def too_early(channel: FakeChannel, *arguments: int) -> Any:
        return (await long_poll(channel, *arguments))._replace(max_lac=-1)

    async with cluster.client() as client, await client.create_ledger() as ledger:
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        for payload in payloads(2):
            await ledger.append(payload)
        monkeypatch.setattr(FakeChannel, "long_poll", too_early)
        assert await reader.poll(EntryId(0), 60_000) == (-1, None)


async def test_a_defect_in_a_poll_reaches_its_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    async def broken(*_: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(FakeChannel, "long_poll", broken)
    async with FakeCluster(3).client() as client, await client.create_ledger() as ledger:
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        with pytest.raises(ZeroDivisionError):
            await reader.poll(EntryId(0), 60_000)


async def test_tail_follows_a_ledger_to_its_end() -> None:
    """Over an ensemble change, to the close by its writer."""
    cluster = FakeCluster(4)
    async with cluster.client() as client, cluster.client() as other:
        ledger = await client.create_ledger(write_quorum_size=2)
        reader = await other.open_ledger_no_recovery(ledger.ledger_id)

        async def follow() -> list[bytes]:
            return [entry.payload async for entry in reader.tail()]

        following = asyncio.create_task(follow())
        for number, payload in enumerate(payloads(30)):
            if number == 10:
                cluster.bookies[ledger.metadata.last_segment.ensemble[0]].down = True
            await ledger.append(payload)
            await asyncio.sleep(0)
        await ledger.close()
        async with asyncio.timeout(60):
            assert await following == payloads(30)
        assert reader.closed


async def test_tail_ends_when_the_ledger_is_deleted(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        following = asyncio.create_task(anext(reader.tail(), None))
        await asyncio.sleep(0.01)
        await client.delete_ledger(ledger.ledger_id)
        async with asyncio.timeout(60):
            assert await following is None
        assert reader.deleted


async def test_leaving_an_iteration_early_leaves_no_task_behind(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(2000)
    async with cluster.reader(ledger_id) as reader:
        before = len(asyncio.all_tasks())
        async with aclosing(reader.entries()) as entries:
            async for entry in entries:
                if entry.entry_id == 20:
                    break
        assert len(asyncio.all_tasks()) == before


async def _moved_to_others(cluster: FakeCluster, client: BookKeeper, ledger_id: LedgerId) -> None:
    """All bookies of the ledger are replaced, their entries copied; the old ones collect them."""
    before = await client.metadata.ledgers.read(ledger_id)
    old = before.value.last_segment.ensemble
    new = tuple(b for b in cluster.bookies if b not in old)[: len(old)]
    for source, target in zip(old, new, strict=True):
        cluster.bookies[target].ledgers[ledger_id] = cluster.bookies[source].ledgers.pop(ledger_id)
    segments = (Segment(EntryId(0), new),)
    await client.metadata.ledgers.write(ledger_id, before.value.with_segments(segments), before.version)


@pytest.mark.parametrize("gone", ["down", "without the ledger"])
async def test_a_reader_follows_entries_that_were_replicated_elsewhere(gone: str) -> None:
    """The reader of a closed ledger does not follow the metadata: it has to read it again."""
    cluster = FakeCluster(6)
    ledger_id = await cluster.closed_ledger()
    async with cluster.client() as client:
        reader = await client.open_ledger(ledger_id)
        assert len(await reader.read(EntryId(0), EntryId(9))) == 10
        old = reader.metadata.last_segment.ensemble
        await _moved_to_others(cluster, client, ledger_id)
        for bookie_id in old if gone == "down" else ():
            cluster.bookies[bookie_id].down = True
        assert [entry.payload for entry in await reader.read(EntryId(0), LAST)] == payloads(100)
        assert not set(reader.metadata.last_segment.ensemble) & set(old)


async def test_a_lost_entry_is_requested_once_from_each_bookie_if_the_metadata_is_unchanged(cluster):
    ledger_id = await cluster.closed_ledger()
    async with cluster.reader(ledger_id) as reader:
        for bookie in cluster.bookies.values():
            bookie.reads.clear()
            del bookie.ledgers[ledger_id][5]
        with pytest.raises(NoSuchEntryError):
            await reader.read(EntryId(5), EntryId(5))
        assert [bookie.reads for bookie in cluster.bookies.values()] == [[[5]]] * 3


async def test_a_failed_read_keeps_the_bookies_error_if_the_ledger_was_deleted(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger()
    async with cluster.client() as client:
        reader = await client.open_ledger(ledger_id)
        await client.delete_ledger(ledger_id)
        for bookie in cluster.bookies.values():
            bookie.down = True
        with pytest.raises(BookieHandleNotAvailableError):
            await reader.read(EntryId(0), LAST)
