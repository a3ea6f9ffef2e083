"""Batching the appends of many writers within one iteration of the event loop."""

import asyncio
from collections.abc import Sequence
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.writer import LedgerWriter
from bkctl.errors import ClientClosedError
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = pytest.mark.instant


async def _ledgers(client: BookKeeper, count: int) -> list[LedgerWriter]:
    """With an entry on each."""
    ledgers = [await client.create_ledger() for _ in range(count)]
    await asyncio.gather(*(ledger.append(b"first") for ledger in ledgers))
    return ledgers


async def test_adds_of_all_ledgers_with_the_same_bookies_leave_as_one_block() -> None:
    """Whatever the order of the bookies in the ensemble is."""
    cluster, sent = FakeCluster(3), []
    send_adds_of = FakeChannel.send_adds_of

    def noted(self: FakeChannel, ledger_ids: Sequence[int], frames: bytes) -> None:
        sent.append([*ledger_ids])
        send_adds_of(self, ledger_ids, frames)

    async with cluster.client() as client:
        ledgers = await _ledgers(client, 20)
        assert len({ledger.metadata.last_segment.ensemble for ledger in ledgers}) > 1
        with patch.object(FakeChannel, "send_adds_of", noted):
            futures = [ledger.append(b"%d" % ledger.ledger_id) for ledger in ledgers]
            assert await asyncio.gather(*futures) == [1] * 20
        assert sent == [[ledger.ledger_id for ledger in ledgers]] * 3
        for ledger in ledgers:
            await ledger.close()
        for ledger in ledgers:
            reader = await client.open_ledger(ledger.ledger_id)
            assert [entry.payload async for entry in reader.entries()] == [b"first", b"%d" % ledger.ledger_id]


async def test_a_client_that_closes_fails_the_adds_of_every_ledger(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        ledgers = await _ledgers(client, 3)

        def closed(*_arguments: Any) -> None:
            raise ClientClosedError("closed")

        with patch.object(FakeChannel, "send_adds_of", closed):
            futures = [ledger.append(b"second") for ledger in ledgers]
            outcomes = await asyncio.gather(*futures, return_exceptions=True)
        assert [type(outcome) for outcome in outcomes] == [ClientClosedError] * 3
        assert all(ledger.closed for ledger in ledgers)


async def test_a_lagging_bookie_holds_back_every_ledger_that_needs_it(cluster: FakeCluster) -> None:
    async with cluster.client(lagging_bytes_max=1000) as client:
        ledgers = await _ledgers(client, 2)
        slow = cluster.bookies[ledgers[0].metadata.last_segment.ensemble[2]]
        slow.unread = 1001
        await asyncio.gather(*(ledger.append(b"second") for ledger in ledgers))
        waiting = [asyncio.create_task(ledger.wait_writable()) for ledger in ledgers]
        await asyncio.sleep(0)
        assert not any(task.done() for task in waiting)
        slow.unread = 0
        await asyncio.gather(*waiting)


async def test_a_defect_in_one_writer_stops_no_other(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        broken, *others = await _ledgers(client, 3)
        broken._adds.ordinary = False
        with patch.object(broken._adds, "add_next", side_effect=ZeroDivisionError):
            futures = [ledger.append(b"second") for ledger in (broken, *others)]
            assert await asyncio.gather(*futures[1:]) == [1, 1]
        assert isinstance(futures[0].exception().__cause__, ZeroDivisionError)


@pytest.mark.parametrize("write_quorum_size", [2, 3])
async def test_appends_of_all_kinds_of_ledger_succeed_in_one_iteration(write_quorum_size: int) -> None:
    """Striped, deferred, with chosen ids, with many entries, and closed in the same turn."""
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        plain = await _ledgers(client, 3)
        other = await client.create_ledger(write_quorum_size=write_quorum_size)
        deferred = await client.create_ledger(deferred_sync=True)
        chosen = await client.create_ledger_adv()
        for turn in range(3):
            futures: list[Any] = [ledger.append(b"x") for ledger in (*plain, other, deferred)]
            futures += [plain[0].append_many([b"y"] * 100), chosen.append(b"z", turn)]  # type: ignore[arg-type]
            closing = asyncio.create_task(plain.pop().close()) if turn else None
            told = await asyncio.gather(*futures)
            assert told[-1] == turn, "the chosen id"
            assert told[-3] == turn, "of the deferred one"
            assert told[-4] == turn, "of the other one"
            if closing is not None:
                await closing


async def test_striped_ledgers_share_one_block_for_each_bookie() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledgers = [await client.create_ledger(ensemble_size=4, write_quorum_size=2) for _ in range(10)]
        payloads = [b"%d" % number for number in range(5)]
        original = FakeChannel.send_adds_of
        with patch.object(FakeChannel, "send_adds_of", autospec=True, side_effect=original) as send:
            for _ in range(2):
                await asyncio.gather(*(ledger.append_many(payloads) for ledger in ledgers))
        assert [len(call.args[1]) for call in send.mock_calls] == [10] * 8
        for ledger in ledgers:
            await ledger.close()
            reader = await client.open_ledger(ledger.ledger_id)
            assert [entry.payload async for entry in reader.entries()] == payloads * 2
