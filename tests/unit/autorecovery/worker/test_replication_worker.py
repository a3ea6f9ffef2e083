"""The invariants of replication workers, over scripted bookies."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.autorecovery.worker.replication_worker import ReplicationWorker
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.errors import (
    DataUnknownError,
    NotEnoughBookiesError,
    ReadError,
    WriteError,
    WriteOnReadOnlyBookieError,
)
from bkctl.metadata.api import SessionState
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.replicas.checker import LedgerChecker
from bkctl.replicas.membership import MembershipCheck
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, LedgerId
from tests.support.polling import eventually_async
from tests.unit.autorecovery.helpers import (
    bookies_missing_entries,
    is_marked,
    lose_bookie,
    new_fragment_replicator,
    new_ledger_replicator,
    read_metadata,
)
from tests.unit.client.fake_cluster import FakeBookie, FakeChannel, FakeCluster, FakePool, payloads

pytestmark = [pytest.mark.slow, pytest.mark.instant]

B1, B2, B3, B4 = (BookieId(f"b{n}") for n in (1, 2, 3, 4))


@pytest.mark.parametrize("sizes", [{}, {"write_quorum_size": 2}])
async def test_the_replicas_of_a_lost_bookie_are_recreated_on_another(sizes: dict[str, int]) -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger(1500, **sizes)
        ensemble = (await read_metadata(client, ledger_id)).last_segment.ensemble
        await lose_bookie(cluster, client, ensemble[1])
        assert await new_ledger_replicator(cluster, client).replicate(ledger_id) is None
        (spare,) = {B1, B2, B3, B4}.difference(ensemble)
        assert (await read_metadata(client, ledger_id)).last_segment.ensemble == (
            ensemble[0],
            spare,
            ensemble[2],
        )
        assert await bookies_missing_entries(cluster, client, ledger_id) == set()
        assert not await is_marked(client, ledger_id)
        held = cluster.bookies[spare].ledgers[ledger_id]
        assert len(held) == (1000 if sizes else 1500), "its stripe, and nothing else"


async def test_no_replica_leaves_the_metadata_before_its_successor_is_stored() -> None:
    cluster = FakeCluster(4)
    async with cluster.client(add_timeout_ms=50) as client:
        ledger_id = await cluster.closed_ledger()
        before = await read_metadata(client, ledger_id)
        lost = before.last_segment.ensemble[0]
        (spare,) = {B1, B2, B3, B4}.difference(before.last_segment.ensemble)
        await lose_bookie(cluster, client, lost)
        target = cluster.bookies[spare]
        target.silent, target.timeout_s = True, 1
        hole = await _fragment(cluster, client, ledger_id)
        with pytest.raises(Exception, match="does not respond"):
            await new_fragment_replicator(cluster, client).fill(ledger_id, before, hole)
        with (
            patch.object(MembershipCheck, "before_copy"),  # the target stops responding after that
            pytest.raises(Exception, match="timed out while storing replicas"),
        ):
            await new_fragment_replicator(cluster, client).fill(ledger_id, before, hole)
        target.silent, target.refuse = False, WriteError("disk full")
        with pytest.raises(WriteError, match="disk full"):
            await new_ledger_replicator(cluster, client).replicate(ledger_id)
        assert await read_metadata(client, ledger_id) == before
        assert await is_marked(client, ledger_id)
        target.refuse = None
        assert await new_ledger_replicator(cluster, client).replicate(ledger_id) is None


async def test_one_refused_copy_keeps_the_lost_bookie_in_the_metadata(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger()
        before, add = await read_metadata(client, ledger_id), FakeBookie.add

        def picky(bookie: FakeBookie, ledger: int, flags: int, entry_id: int, body: bytes) -> Any:
            return WriteError("not 50") if entry_id == 50 else add(bookie, ledger, flags, entry_id, body)

        await lose_bookie(cluster, client, before.last_segment.ensemble[0])
        monkeypatch.setattr(FakeBookie, "add", picky)
        with pytest.raises(WriteError, match="not 50"):
            await new_ledger_replicator(cluster, client).replicate(ledger_id)
        assert await read_metadata(client, ledger_id) == before


async def _fragment(cluster: FakeCluster, client: BookKeeper, ledger_id: LedgerId):  # type: ignore[no-untyped-def]
    look = LedgerChecker(client, FakePool({b: k for b, k in cluster.bookies.items() if not k.silent}))
    metadata = await read_metadata(client, ledger_id)
    there = {b for b, bookie in cluster.bookies.items() if not bookie.down}
    return (await look.check(ledger_id, metadata, there)).fragments[0]


async def test_what_cannot_be_repaired_says_why_and_stays_marked() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger(ensemble_size=2, write_quorum_size=1, ack_quorum_size=1)
        ensemble = (await read_metadata(client, ledger_id)).last_segment.ensemble
        await lose_bookie(cluster, client, ensemble[0])
        with pytest.raises(ReadError, match=f"entry 0 has no intact replica on {ensemble[1]}"):
            await new_ledger_replicator(cluster, client).replicate(ledger_id)
        assert await is_marked(client, ledger_id)
        await client.delete_ledger(ledger_id)
        assert await new_ledger_replicator(cluster, client).replicate(ledger_id) is None
        assert not await is_marked(client, ledger_id)


async def test_bookies_that_do_not_list_their_entries_are_asked_for_some() -> None:
    cluster = FakeCluster(4)
    for bookie in cluster.bookies.values():
        bookie.lists = False
    async with cluster.client(read_timeout_ms=20) as client:
        whole, ledger_id = await cluster.closed_ledger(), await cluster.closed_ledger()
        lost = (await read_metadata(client, ledger_id)).last_segment.ensemble[0]
        first = (await read_metadata(client, whole)).last_segment.ensemble[0]
        del cluster.bookies[first].ledgers[whole][99]
        await client.metadata.underreplication.add_missing(whole, [first], 1)
        assert await new_ledger_replicator(cluster, client).replicate(whole) is None
        assert await bookies_missing_entries(cluster, client, whole) == set()
        await lose_bookie(cluster, client, lost)
        assert await new_ledger_replicator(cluster, client).replicate(ledger_id) is None
        assert await bookies_missing_entries(cluster, client, ledger_id) == set()


async def test_a_bookie_that_is_there_gets_back_what_it_lacks(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger()
        before = await read_metadata(client, ledger_id)
        for entry_id in (3, 4, 70):
            del cluster.bookies[B2].ledgers[ledger_id][entry_id]
        await client.metadata.underreplication.add_missing(ledger_id, [B2], 1)
        assert await new_ledger_replicator(cluster, client).replicate(ledger_id) is None
        assert await read_metadata(client, ledger_id) == before
        assert await bookies_missing_entries(cluster, client, ledger_id) == set()


async def test_a_read_only_bookie_that_lacks_entries_is_replaced() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger()
        ensemble = (await read_metadata(client, ledger_id)).last_segment.ensemble
        del cluster.bookies[ensemble[0]].ledgers[ledger_id][3]
        cluster.bookies[ensemble[0]].refuse = WriteOnReadOnlyBookieError("read-only")
        await client.metadata.underreplication.add_missing(ledger_id, [ensemble[0]], 1)
        assert await new_ledger_replicator(cluster, client).replicate(ledger_id) is None
        (spare,) = {B1, B2, B3, B4}.difference(ensemble)
        assert (await read_metadata(client, ledger_id)).last_segment.ensemble == (spare, *ensemble[1:])
        assert await bookies_missing_entries(cluster, client, ledger_id) == set()


async def test_a_bookie_that_leaves_limbo_lists_its_entries_at_once(cluster, monkeypatch):
    """Its refusal does not mean that it lists none: then only some entries of a long ledger would be read."""
    async with cluster.client() as client:
        ledger_id, replicator = await cluster.closed_ledger(1500), new_ledger_replicator(cluster, client)
        del cluster.bookies[B2].ledgers[ledger_id][3]
        await client.metadata.underreplication.add_missing(ledger_id, [B2], 1)
        with monkeypatch.context() as limbo:
            limbo.setattr(FakeChannel, "list_entries", AsyncMock(side_effect=DataUnknownError("in limbo")))
            with pytest.raises(DataUnknownError, match="in limbo"):
                await replicator.replicate(ledger_id)
        assert await replicator.replicate(ledger_id) is None
        assert await bookies_missing_entries(cluster, client, ledger_id) == set()


async def test_replicas_are_restored_though_another_bookie_does_not_list_its_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It lost a disk and copies its entries back, for hours. Until then a third one has the only copies."""
    cluster, listed = FakeCluster(4), FakeChannel.list_entries
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger()
        lost, limbo, last = before = (await read_metadata(client, ledger_id)).last_segment.ensemble
        await lose_bookie(cluster, client, lost)

        async def list_entries(channel: FakeChannel, ledger: int, _identity=None) -> Any:
            if channel._bookie_id == limbo:
                raise DataUnknownError("in limbo")
            return await listed(channel, ledger)

        with monkeypatch.context() as in_limbo:
            in_limbo.setattr(FakeChannel, "list_entries", list_entries)
            cluster.bookies[limbo].ledgers[ledger_id].clear()
            with pytest.raises(DataUnknownError, match="in limbo"):
                await new_ledger_replicator(cluster, client).replicate(ledger_id)
        (spare,) = {B1, B2, B3, B4}.difference(before)
        assert (await read_metadata(client, ledger_id)).last_segment.ensemble == (spare, limbo, last)
        assert await bookies_missing_entries(cluster, client, ledger_id) == {limbo}
        assert await is_marked(client, ledger_id)


async def test_an_idle_writer_is_fenced_after_its_time_and_a_busy_one_is_not() -> None:
    cluster = FakeCluster(4)
    async with cluster.client(delay_ensemble_change=True) as client:
        ledger = await client.create_ledger()
        await ledger.append_many(payloads(5))
        await lose_bookie(cluster, client, ledger.metadata.last_segment.ensemble[0])
        replicator = new_ledger_replicator(cluster, client, grace_s=0.05)
        for _ in range(3):
            assert await replicator.replicate(ledger.ledger_id), "it goes on"
            await ledger.append_many(payloads(2, first=5))
            await asyncio.sleep(0.06)
        assert not (await read_metadata(client, ledger.ledger_id)).closed
        while await replicator.replicate(ledger.ledger_id):
            await asyncio.sleep(0.06)
        closed = await read_metadata(client, ledger.ledger_id)
        assert (closed.closed, closed.last_entry_id) == (True, 10)
        assert await bookies_missing_entries(cluster, client, ledger.ledger_id) == set()


async def test_no_writer_is_fenced_where_no_bookie_could_take_the_replicas(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        await ledger.append_many(payloads(5))
        await lose_bookie(cluster, client, B1)
        with pytest.raises(NotEnoughBookiesError, match="no writable bookie is left to replace b1"):
            await new_ledger_replicator(cluster, client).replicate(ledger.ledger_id)
        await ledger.append_many(payloads(5, first=5))


@asynccontextmanager
async def _worker(
    cluster: FakeCluster, client: BookKeeper, failed_s: float = 0.1
) -> AsyncIterator[asyncio.Task[None]]:
    replicator = new_ledger_replicator(cluster, client)
    worker = ReplicationWorker(client.metadata, replicator, "host", failed_s=failed_s, ledgers_at_once=3)
    running = asyncio.create_task(worker.run())
    try:
        yield running
    finally:
        await cancel([running])


async def test_workers_side_by_side_make_every_ledger_whole() -> None:
    cluster = FakeCluster(5)
    async with cluster.client() as client, cluster.client() as first, cluster.client() as second:
        ledger_ids = [await cluster.closed_ledger(write_quorum_size=2) for _ in range(20)]
        await lose_bookie(cluster, client, B2)
        async with _worker(cluster, first), _worker(cluster, second):
            marks = client.metadata.underreplication
            async with asyncio.timeout(60):
                while await marks.any_marked() or await marks.locked():  # a mark goes before its lock
                    await asyncio.sleep(0.01)
        for ledger_id in ledger_ids:
            assert await bookies_missing_entries(cluster, client, ledger_id) == set()


async def test_a_worker_that_dies_at_any_step_loses_nothing() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger(30)
        ensemble = (await read_metadata(client, ledger_id)).last_segment.ensemble
        await lose_bookie(cluster, client, ensemble[1])
        steps = 0
        while await is_marked(client, ledger_id):
            steps += 1
            async with cluster.client() as dying:
                await dying.metadata.tree.delete(f"{dying.metadata.root}/available/{ensemble[1]}", -1)
                async with _worker(cluster, dying) as running:
                    for _ in range(steps):
                        await asyncio.sleep(0)
                    assert isinstance(dying.metadata.tree, MemoryTree)
                    dying.metadata.tree.expire_session()
                    await cancel([running])
            lacking = await bookies_missing_entries(cluster, client, ledger_id)
            assert lacking <= {ensemble[1]}, f"after {steps} steps"
        assert lacking == set()
        assert steps > 20


async def test_a_worker_whose_lock_is_lost_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = FakeCluster(4)
    storing, gate, store = asyncio.Event(), asyncio.Event(), EntryCopier.store

    async def held_up(*arguments: Any) -> Any:
        storing.set()
        await gate.wait()
        return await store(*arguments)

    monkeypatch.setattr(EntryCopier, "store", held_up)
    async with cluster.client() as client, cluster.client() as slow:
        ledger_id = await cluster.closed_ledger()
        before = await read_metadata(client, ledger_id)
        await lose_bookie(cluster, client, before.last_segment.ensemble[0])
        async with _worker(cluster, slow):
            await storing.wait()
            assert isinstance(slow.metadata.tree, MemoryTree)
            slow.metadata.tree.expire_session()
            marks = client.metadata.underreplication
            assert await marks.lock(ledger_id, "another")
            gate.set()
            await eventually_async(lambda: slow.metadata.tree.session_state is SessionState.CONNECTED)
            await asyncio.sleep(0.1)
            assert await read_metadata(client, ledger_id) == before
            assert await marks.locked() == {ledger_id}


async def _replicated(client: BookKeeper, ledger_ids: list[LedgerId]) -> None:
    async with asyncio.timeout(60):
        for ledger_id in ledger_ids:
            while await is_marked(client, ledger_id):
                await asyncio.sleep(0.01)


@pytest.mark.parametrize("silent", [False, True])
async def test_ledgers_that_cannot_be_repaired_hold_up_no_other(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, silent: bool
) -> None:
    """Their other copies are lost, too, or on a bookie that does not answer."""
    cluster, tries, mend = FakeCluster(5), Counter[LedgerId](), LedgerReplicator.replicate

    def counted(replicator: LedgerReplicator, ledger_id: LedgerId) -> Any:
        tries[ledger_id] += 1
        return mend(replicator, ledger_id)

    monkeypatch.setattr(LedgerReplicator, "replicate", counted)
    cluster.bookies[B2].timeout_s = 0.3
    async with cluster.client(add_timeout_ms=200) as client:
        made = [
            await cluster.closed_ledger(1, ensemble_size=2, write_quorum_size=1 + silent, ack_quorum_size=1)
            for _ in range(90)
        ]
        named = {i: (await read_metadata(client, i)).last_segment.ensemble for i in made}
        hopeless = [i for i in made if B1 in named[i] and (B2 in named[i] if silent else named[i][0] == B1)]
        others = [i for i in made if B1 in named[i] and B2 not in named[i] and i not in hopeless]
        assert hopeless
        assert others
        await lose_bookie(cluster, client, B1)
        cluster.bookies[B2].silent = silent
        async with _worker(cluster, client, failed_s=3600):
            await _replicated(client, others)
            while len(tries) < len(hopeless) + len(others):
                await asyncio.sleep(0.01)
        assert all([await is_marked(client, i) for i in hopeless])
    assert max(tries.values()) == 1
    why = "does not" if silent else "entry 0 has no intact replica on"
    told = [r.getMessage() for r in caplog.records if "is still under-replicated" in r.getMessage()]
    assert all(why in line for line in told)


@pytest.mark.system
async def test_a_worker_that_hangs_does_not_block_other_ledgers(caplog: pytest.LogCaptureFixture) -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client, cluster.client() as hanging:
        made = [await cluster.closed_ledger(1) for _ in range(20)]
        await lose_bookie(cluster, client, B1)
        held, *others = [i for i in made if await is_marked(client, i)]
        assert await hanging.metadata.underreplication.lock(held, "a host")
        async with _worker(cluster, client):
            await _replicated(client, others)
            await asyncio.sleep(3600)
            await eventually_async(lambda: "long been locked" in caplog.text)
            assert f"ledger {held} by a host: if that worker hangs, stop it" in caplog.text
            assert await is_marked(client, held), "nobody breaks a lock"
            assert isinstance(hanging.metadata.tree, MemoryTree)
            hanging.metadata.tree.expire_session()
            await _replicated(client, [held])


async def test_a_busy_bookie_is_asked_about_a_few_ledgers_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """It would answer all of them too late, and be asked again."""
    cluster, asked, most = FakeCluster(3), Counter[FakeChannel](), 0
    list_entries = FakeChannel.list_entries

    async def busy(channel: FakeChannel, ledger_id: int, _identity=None) -> Any:
        nonlocal most
        asked[channel] += 1
        most = max(most, *asked.values())
        await asyncio.sleep(0.001)
        asked[channel] -= 1
        return await list_entries(channel, ledger_id)

    monkeypatch.setattr(FakeChannel, "list_entries", busy)
    async with cluster.client() as client:
        look = LedgerChecker(client, FakePool(cluster.bookies))
        made = [await cluster.closed_ledger(1) for _ in range(20)]
        ledgers = [(i, await read_metadata(client, i)) for i in made]
        found = await asyncio.gather(*(look.check(*ledger, cluster.bookies.keys()) for ledger in ledgers))
    assert not any(findings.fragments for findings in found)
    assert most == 4
