"""On-demand re-replication, over scripted bookies."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.errors import ConflictError, NotEnoughBookiesError
from bkctl.operations.bookies import verify
from bkctl.operations.bookies.replicate import ReplicationOutcome
from bkctl.replicas.checker import LedgerCheckResult
from bkctl.types import BookieId, EntryId, LedgerId
from tests.support.module_time import shorten_sleeps
from tests.unit.autorecovery.helpers import lose_one, on_demand
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant


async def test_a_ledger_without_a_mark_gets_its_replicas_back() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger()
        assert await on_demand(cluster, client).replicate(ledger_id) is ReplicationOutcome.WHOLE
        lost = await lose_one(cluster, client, ledger_id)
        assert await on_demand(cluster, client).replicate(ledger_id) is ReplicationOutcome.RESTORED
        metadata = (await client.metadata.ledgers.read(ledger_id)).value
        assert lost not in metadata.last_segment.ensemble
        marks = client.metadata.underreplication
        assert (await marks.read_marker(ledger_id), await marks.locked()) == (None, set())


async def test_a_ledger_that_stays_incomplete_stays_marked_without_a_lock() -> None:
    cluster = FakeCluster(3)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger()
        lost = await lose_one(cluster, client, ledger_id)
        with pytest.raises(NotEnoughBookiesError, match="no writable bookie is left"):
            await on_demand(cluster, client).replicate(ledger_id)
        marks = client.metadata.underreplication
        mark = await marks.read_marker(ledger_id)
        assert mark is not None
        assert (mark.replicas, await marks.locked()) == ((lost,), set())


async def test_a_writer_that_continues_without_a_lost_bookie_is_not_awaited_for_ever() -> None:
    """There is no other bookie for it."""
    cluster = FakeCluster(3)
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        await ledger.append(b"first")
        lost = await lose_one(cluster, client, ledger.ledger_id)
        goes_on = patch.object(
            LedgerReplicator, "replicate", AsyncMock(return_value=0.01)
        )  # as long as it does
        async with asyncio.timeout(20):
            with goes_on, pytest.raises(ConflictError, match="its writer is still active"):
                await on_demand(cluster, client).replicate(ledger.ledger_id)
        marks = client.metadata.underreplication
        mark = await marks.read_marker(ledger.ledger_id)
        assert mark is not None
        assert (mark.replicas, await marks.locked()) == ((lost,), set())


async def test_a_ledger_that_a_worker_has_is_left_to_it() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger()
        assert await client.metadata.underreplication.lock(ledger_id, "b7")
        with pytest.raises(ConflictError, match="b7 is re-replicating it"):
            await on_demand(cluster, client).replicate(ledger_id)
        assert await client.metadata.underreplication.locked() == {ledger_id}


async def test_the_mark_of_a_deleted_ledger_is_dropped_and_that_of_a_misplaced_one_stays() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        marks, gone = client.metadata.underreplication, LedgerId(77)
        await marks.add_missing(gone, [BookieId("b1")], 1)
        assert await on_demand(cluster, client).replicate(gone) is ReplicationOutcome.GONE
        assert await marks.read_marker(gone) is None
        misplaced = await cluster.closed_ledger()
        path = f"{client.metadata.root}/underreplication/ledgers/0000/0000/0000/{misplaced:04x}"
        await client.metadata.tree.create(f"{path}/urL{misplaced:010d}", b"ctime: 1\n", parents=True)
        assert await on_demand(cluster, client).replicate(misplaced) is ReplicationOutcome.WHOLE
        assert await marks.read_marker(misplaced) is not None


async def test_only_an_open_ledger_with_a_lost_bookie_at_its_end_may_be_closed() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        closed = await cluster.closed_ledger()
        writer = await client.create_ledger()
        assert not await on_demand(cluster, client).may_close(writer.ledger_id)
        await lose_one(cluster, client, writer.ledger_id)
        assert await on_demand(cluster, client).may_close(writer.ledger_id)
        assert not await on_demand(cluster, client).may_close(closed)
        assert not await on_demand(cluster, client).may_close(LedgerId(99))


async def test_a_slow_bookie_of_an_open_ledger_lacks_nothing_and_one_that_lost_an_entry_does() -> None:
    cluster = FakeCluster(3)
    async with cluster.client() as client:
        writer = await client.create_ledger()
        await writer.append_many([b"x"] * 5)
        await writer.append(b"which confirms the others")
        parts, ledger_id = on_demand(cluster, client)._parts, writer.ledger_id
        slow, lossy = (cluster.bookies[BookieId(name)].ledgers[ledger_id] for name in ("b1", "b2"))
        last, lost = slow.pop(EntryId(3)), lossy.pop(EntryId(1))
        look = parts.checker.check

        async def look_while_it_catches_up(*arguments: Any) -> LedgerCheckResult:
            found = await look(*arguments)
            slow[EntryId(3)] = last
            return found

        with (
            pytest.MonkeyPatch.context() as monkeypatch,
            patch.object(parts.checker, "check", look_while_it_catches_up),
        ):
            shorten_sleeps(monkeypatch, verify)
            (hole,) = await verify._find_missing(parts, ledger_id)
            assert (hole.bookie_id, hole.gone, list(hole.entry_ids())) == ("b2", False, [1])
            lossy[EntryId(1)] = lost
            assert await verify._find_missing(parts, ledger_id) == []
