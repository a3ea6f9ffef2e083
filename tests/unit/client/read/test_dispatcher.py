"""Single reads of a LedgerReader: gathered, and yet each with an outcome of its own."""

import asyncio
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.client.read import coalesced
from bkctl.client.reader import LedgerReader
from bkctl.errors import ClientClosedError, NoSuchEntryError
from bkctl.quorum.reads import Entry, SegmentRead
from bkctl.types import BookieId, EntryId
from tests.support.polling import eventually_async
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster, FakePool, payloads

pytestmark = pytest.mark.instant


def _asked(cluster: FakeCluster) -> list[list[int]]:
    return sorted(list(ids) for bookie in cluster.bookies.values() for ids in bookie.reads)


async def _read(reader: LedgerReader, entry_id: int) -> Entry:
    (entry,) = await reader.read(EntryId(entry_id), EntryId(entry_id))
    return entry


async def test_reads_of_one_event_loop_iteration_are_sent_as_one_request(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(30)
    async with cluster.reader(ledger_id) as reader:
        wanted = [9, 2, 25, 2]
        found = await asyncio.gather(*(_read(reader, entry_id) for entry_id in wanted))
        assert [entry.payload for entry in found] == [payloads(30)[entry_id] for entry_id in wanted]
        assert _asked(cluster) == [[2, 9, 25]]


async def test_sequential_single_reads_use_each_bookie_for_32_entries(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(96)
    async with cluster.reader(ledger_id) as reader:
        with patch.object(SegmentRead, "__init__", _not_needed):
            assert [(await _read(reader, e)).payload for e in range(96)] == payloads(96)
        asked = sorted([entry_id for (entry_id,) in bookie.reads] for bookie in cluster.bookies.values())
        assert asked == [list(range(first, first + 32)) for first in (0, 32, 64)]


async def test_a_bookie_that_failed_recently_gets_no_single_reads(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(96)
    async with cluster.client() as client:
        reader = await client.open_ledger(ledger_id)
        client.chooser.report_failure(BookieId("b2"))
        with patch.object(SegmentRead, "__init__", _not_needed):
            assert [(await _read(reader, e)).payload for e in range(96)] == payloads(96)
        assert cluster.bookies[BookieId("b2")].reads == []


async def test_a_bookie_that_fails_during_a_sequence_gets_no_further_reads(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(30)
    async with cluster.client() as client:
        reader = await client.open_ledger(ledger_id)
        await _read(reader, 0)
        ((failed, bookie),) = [(b, bookie) for b, bookie in cluster.bookies.items() if bookie.reads]
        client.chooser.report_failure(failed)
        assert [(await _read(reader, e)).payload for e in range(30)] == payloads(30)
        assert bookie.reads == [[0]]


async def test_a_request_that_cannot_be_sent_uses_the_general_path(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(30)
    async with cluster.reader(ledger_id) as reader:
        with patch.object(FakeChannel, "request_entry", side_effect=RuntimeError("a defect")):
            assert [(await _read(reader, e)).payload for e in range(3)] == payloads(3)
        with patch.object(SegmentRead, "__init__", _not_needed):
            assert [(await _read(reader, e)).payload for e in range(3)] == payloads(3)


async def test_reads_are_coalesced_once_concurrent_ones_have_been_seen(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(30)
    async with cluster.reader(ledger_id) as reader:
        await _read(reader, 0)
        await asyncio.gather(*(_read(reader, entry_id) for entry_id in range(10, 20)))
        assert _asked(cluster) == [[0], [10], list(range(11, 20))]
        await asyncio.gather(*(_read(reader, entry_id) for entry_id in range(20, 30)))
        assert _asked(cluster)[3:] == [list(range(20, 30))]


async def test_many_reads_are_shared_among_the_bookies(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(90)
    async with cluster.reader(ledger_id) as reader:
        found = await asyncio.gather(*(_read(reader, entry_id) for entry_id in range(90)))
        assert [entry.payload for entry in found] == payloads(90)
        assert [bookie.reads for bookie in cluster.bookies.values() if len(bookie.reads) != 1] == []
        assert _asked(cluster) == [list(range(first, first + 30)) for first in (0, 30, 60)]


async def test_a_bookie_with_outstanding_reads_gets_no_more_while_others_are_idle(cluster):
    ledger_id = await cluster.closed_ledger(90)
    async with cluster.reader(ledger_id) as reader:
        for bookie in cluster.bookies.values():
            bookie.silent = True
        waiting = asyncio.gather(_read(reader, 0), _read(reader, 1))
        await eventually_async(lambda: len(_asked(cluster)) == 1)
        (busy,) = [bookie for bookie in cluster.bookies.values() if bookie.reads]
        for bookie in cluster.bookies.values():
            bookie.silent = bookie is busy
        for first in range(2, 20, 2):
            await asyncio.gather(_read(reader, first), _read(reader, first + 1))
        assert busy.reads == [[0, 1]]
        busy.silent = False
        busy.changed.set()
        assert [entry.payload for entry in await waiting] == payloads(2)


async def test_an_entry_that_takes_long_holds_up_no_other(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(30)
    told: list[Any] = []
    async with cluster.reader(ledger_id) as reader:
        bodies = next(iter(cluster.bookies.values())).ledgers[ledger_id]
        with patch.object(FakeChannel, "request_entries", lambda *arguments: told.append(arguments[-1])):
            reads = [asyncio.create_task(_read(reader, entry_id)) for entry_id in (3, 4, 5)]
            await eventually_async(lambda: told)
        told[0]([(5, bodies[5]), (3, bodies[3])])
        assert [(await reads[i]).entry_id for i in (0, 2)] == [3, 5]
        assert not reads[1].done()
        told[0]([(4, bodies[4])])
        assert (await reads[1]).payload == payloads(30)[4]


def _not_needed(*_arguments: Any, **_options: Any) -> None:
    raise AssertionError("only an entry that needs more than one answer has a SegmentRead")


@pytest.mark.parametrize("write_quorum_size", [2, 3])
@pytest.mark.parametrize("trouble", ["absent", "damaged", "another", "short", "down"])
async def test_a_read_that_fails_on_the_first_bookie_succeeds_on_the_next(
    cluster, write_quorum_size, trouble
):
    """None is asked twice."""
    ledger_id = await cluster.closed_ledger(30, write_quorum_size=write_quorum_size)
    async with cluster.reader(ledger_id) as reader:
        await _read(reader, 1)  # from now on, one by one: the same bookie has entry 4
        (first,) = [bookie for bookie in cluster.bookies.values() if bookie.reads]
        first.reads.clear()
        entries = first.ledgers[ledger_id]
        if trouble == "down":
            first.down = True
        elif trouble == "absent":
            del entries[4]
        else:
            entries[4] = {"damaged": entries[4][:-1] + b"!", "another": entries[1], "short": b"x"}[trouble]
        assert (await _read(reader, 4)).payload == payloads(30)[4]
        assert first.reads == [[4]]
        assert _asked(cluster) == [[4], [4]]


async def test_reads_that_succeed_on_their_first_bookie_need_no_task(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(30)
    async with cluster.reader(ledger_id) as reader:
        await asyncio.gather(_read(reader, 0), _read(reader, 1))  # the first single read sets this path up
        assert reader._dispatcher is not None
        with (
            patch.object(asyncio.get_running_loop(), "create_task", _no_task),
            patch.object(FakeChannel, "request_entries", _answer_at_once),
        ):
            found = [reader._dispatcher.read(EntryId(entry_id)) for entry_id in (5, 2, 9)]
            assert [(await entry).payload for entry in found] == [payloads(30)[i] for i in (5, 2, 9)]


def _no_task(coroutine: Any, **_: Any) -> Any:
    coroutine.close()
    raise AssertionError("a task")


def _answer_at_once(self: FakeChannel, ledger_id: int, entry_ids: list[int], then: Any) -> None:
    self._loop.call_soon(then, [(entry_id, self._bookie.read(ledger_id, entry_id)) for entry_id in entry_ids])


@pytest.mark.parametrize("write_quorum_size", [2, 3])
async def test_a_read_also_goes_to_another_bookie_while_the_first_one_hangs(cluster, write_quorum_size):
    """Each is asked once, and the late answer of the first one counts."""
    ledger_id = await cluster.closed_ledger(30, write_quorum_size=write_quorum_size)
    async with cluster.reader(ledger_id, speculative_read_timeout_ms=20, read_timeout_ms=3_600_000) as reader:
        for bookie in cluster.bookies.values():
            bookie.reads.clear()
            bookie.silent = True
        reading = asyncio.create_task(_read(reader, 5))
        await eventually_async(lambda: len(_asked(cluster)) == write_quorum_size)
        late = next(bookie for bookie in cluster.bookies.values() if bookie.reads)
        late.silent = False
        late.changed.set()
        assert (await asyncio.wait_for(reading, 60)).payload == payloads(30)[5]
        assert _asked(cluster) == [[5]] * write_quorum_size


async def test_a_client_that_closes_ends_reads_that_wait(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(30)
    async with cluster.reader(ledger_id) as reader:

        def closed(*_arguments: Any) -> None:
            raise ClientClosedError("closed")

        with (
            patch.object(FakeChannel, "request_entries", closed),
            patch.object(FakeChannel, "read_entries", closed),
            pytest.raises(ClientClosedError),
        ):
            await _read(reader, 5)


async def test_an_entry_that_is_lost_fails_its_own_reader_only(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(30)
    for bookie in cluster.bookies.values():
        del bookie.ledgers[ledger_id][7]
    async with cluster.reader(ledger_id) as reader:
        reads = (_read(reader, entry_id) for entry_id in (3, 7, 7, 11))
        three, seven, again, eleven = await asyncio.gather(*reads, return_exceptions=True)
        assert isinstance(seven, NoSuchEntryError)
        assert isinstance(again, NoSuchEntryError)
        assert seven is not again  # each has a traceback of its own
        assert isinstance(three, Entry)
        assert isinstance(eleven, Entry)
        assert (three.payload, eleven.payload) == (payloads(30)[3], payloads(30)[11])


async def test_cancelling_a_read_does_not_affect_another_read_of_the_same_entry(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger(30)
    async with cluster.reader(ledger_id) as reader:
        called_off, kept = (asyncio.create_task(_read(reader, 5)) for _ in range(2))
        await asyncio.sleep(0)
        called_off.cancel()
        assert (await kept).payload == payloads(30)[5]
        with pytest.raises(asyncio.CancelledError):
            await called_off


async def test_concurrent_reads_from_two_segments_each_return_their_entry() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        async with await client.create_ledger() as ledger:
            await ledger.append_many(payloads(10))
            cluster.bookies[ledger.metadata.last_segment.ensemble[0]].down = True
            await ledger.append_many(payloads(10, 10))
        assert len(ledger.metadata.segments) == 2
        reader = await client.open_ledger(ledger.ledger_id)
        found = await asyncio.gather(*(_read(reader, entry_id) for entry_id in (19, 0, 10, 9)))
        assert [entry.payload for entry in found] == [payloads(20)[i] for i in (19, 0, 10, 9)]


@pytest.mark.parametrize("where", ["channel", "digest"])
async def test_a_defect_reaches_the_waiting_callers(where: str) -> None:
    class DefectError(Exception):
        def __init__(self, where: str, what: str) -> None:
            super().__init__(f"{what} {where}")

    def defect(*_: Any, **__: Any) -> Any:
        raise DefectError("here", "a defect")

    cluster = FakeCluster(3)
    ledger_id = await cluster.closed_ledger(30)
    broken = (
        [(FakePool, "channel")]
        if where == "channel"
        else [(coalesced, "settle_reads"), (SegmentRead, "record_response")]
    )
    async with cluster.reader(ledger_id) as reader:
        with ExitStack() as patches:
            for owner, name in broken:
                patches.enter_context(patch.object(owner, name, defect))
            async with asyncio.timeout(10):
                reads = (_read(reader, entry_id) for entry_id in range(3))
                outcomes = await asyncio.gather(*reads, return_exceptions=True)
        assert [str(outcome) for outcome in outcomes] == ["a defect here"] * 3
