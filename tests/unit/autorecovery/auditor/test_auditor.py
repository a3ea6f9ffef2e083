"""The auditor over scripted bookies: whom it marks, when, and when it stops."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from bkctl.autorecovery.auditor.auditor import Auditor
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.client.bookkeeper import BookKeeper
from bkctl.formats.underreplication import UnderreplicatedLedger
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId
from tests.support.polling import eventually_async
from tests.unit.autorecovery.helpers import marked_ledgers, once_after
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.metadata.world import settle

pytestmark = pytest.mark.instant

B2 = BookieId("b2")


def _audit(client: BookKeeper) -> BookieCheck:
    return BookieCheck(client, LedgerChecker(client, client.pool))


async def _leave(client: BookKeeper, *bookie_ids: str) -> None:
    for bookie_id in bookie_ids:
        await client.metadata.tree.delete(f"{client.metadata.root}/available/{bookie_id}", -1)


async def _come(client: BookKeeper, bookie_id: str) -> None:
    await client.metadata.tree.create(f"{client.metadata.root}/available/{bookie_id}")


@asynccontextmanager
async def _auditor(client: BookKeeper, name: str = "b1", delay_s: int = 0) -> AsyncIterator[Auditor]:
    auditor = Auditor(client, _audit(client), BookieId(name), delay_s=delay_s, period_s=0)
    running = asyncio.create_task(auditor.run())
    try:
        yield auditor
    finally:
        await cancel([running])


async def test_every_ledger_of_a_lost_bookie_is_marked_once(cluster: FakeCluster) -> None:
    ledger_ids = [await cluster.closed_ledger(count) for count in (1, 5)]
    async with cluster.client() as client:
        open_ledger = await client.create_ledger()
        await _leave(client, "b2")
        assert await _audit(client).mark(()) == 3
        assert await marked_ledgers(client) == dict.fromkeys([*ledger_ids, open_ledger.ledger_id], ("b2",))
        assert await _audit(client).mark(()) == 0
        await _leave(client, "b3")
        assert await _audit(client).mark([B2]) == 3
        assert (await marked_ledgers(client))[ledger_ids[0]] == ("b2", "b3")


@pytest.mark.parametrize("lists", [("available/readonly", "available"), ("available", "available/readonly")])
async def test_a_bookie_that_changes_its_list_is_there_all_the_time(cluster, lists, monkeypatch):
    """Otherwise a worker would give its place in a ledger to another one."""
    async with cluster.client() as client:
        tree, registration = client.metadata.tree, client.metadata.registration
        before, after = (f"{client.metadata.root}/{parent}/b4" for parent in lists)
        readonly = registration.readonly
        await tree.create(before, parents=True)

        async def read_while_it_changes() -> list[BookieId]:
            await tree.create(after, parents=True)
            await tree.delete(before, -1)
            return await readonly()

        monkeypatch.setattr(registration, "readonly", read_while_it_changes)
        assert "b4" in await _audit(client).registered()


async def test_nothing_is_marked_while_no_bookie_is_registered(cluster: FakeCluster) -> None:
    await cluster.closed_ledger()
    async with cluster.client() as client:
        await _leave(client, "b1", "b2", "b3")
        assert await _audit(client).mark(()) == 0
        assert await marked_ledgers(client) == {}


async def test_a_bookie_that_comes_back_while_ledgers_are_read_is_not_lost(cluster, monkeypatch):
    await cluster.closed_ledger()
    async with cluster.client() as client:
        audit, registered = _audit(client), await _audit(client).registered()

        async def partial() -> frozenset[BookieId]:
            return registered - {B2}

        monkeypatch.setattr(audit, "registered", partial)
        assert await audit.mark(()) == 0, "b2 has its node"


async def test_marks_go_when_the_replicas_are_back_or_the_ledger_is_deleted(cluster: FakeCluster) -> None:
    whole, holed, deleted = [await cluster.closed_ledger() for _ in range(3)]
    async with cluster.client() as client:
        await _leave(client, "b2")
        await _audit(client).mark(())
        assert await _audit(client).sweep() == 0, "b2 is away"
        await _come(client, "b2")
        del cluster.bookies[B2].ledgers[holed][50]
        await client.delete_ledger(deleted)
        assert await _audit(client).sweep() == 2
        assert await marked_ledgers(client) == {holed: ("b2",)}
        cluster.bookies[B2].down = True
        assert await _audit(client).sweep() == 0, "it does not tell what it has"
        assert whole not in await marked_ledgers(client)


async def test_a_mark_that_was_renewed_meanwhile_stays(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger()
    async with cluster.client() as client:
        marks = client.metadata.underreplication
        await marks.add_missing(ledger_id, [B2], 1)
        before = await marks.read_versioned_marker(ledger_id)
        assert before is not None
        assert await marks.add_missing(ledger_id, [BookieId("b3")], 2)
        assert not await marks.unmark(ledger_id, before.version)
        assert await marks.read_marker(ledger_id) == UnderreplicatedLedger(("b2", "b3"), 2)


async def test_the_auditor_marks_after_the_delay_or_when_it_is_asked(cluster: FakeCluster) -> None:
    ledger_id = await cluster.closed_ledger()
    async with cluster.client() as client, _auditor(client, delay_s=3600):
        marks = client.metadata.underreplication
        while await marks.lost_bookie_delay_s() is None or await marks.auditor() is None:
            await settle()
        await settle()
        await _leave(client, "b2")
        await settle()
        assert await marked_ledgers(client) == {}
        await marks.set_lost_bookie_delay(3600)
        while not await marked_ledgers(client):
            await settle()
        assert await marked_ledgers(client) == {ledger_id: ("b2",)}


async def test_a_bookie_that_leaves_as_an_audit_starts_gets_its_delay(cluster, monkeypatch):
    ledger_id = await cluster.closed_ledger()
    async with cluster.client() as client:
        maintenance = client.metadata.maintenance
        read_state = maintenance.state_or_empty

        async def leave_after_the_listing() -> object:
            monkeypatch.undo()
            await _leave(client, "b2")
            return await read_state()

        monkeypatch.setattr(maintenance, "state_or_empty", leave_after_the_listing)
        async with _auditor(client, delay_s=600):
            await asyncio.sleep(599)
            assert await marked_ledgers(client) == {}
            await asyncio.sleep(2)
            assert await marked_ledgers(client) == {ledger_id: ("b2",)}


async def test_a_bookie_is_missed_also_while_very_many_marks_are_checked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def endless(audit: BookieCheck) -> int:
        await asyncio.Event().wait()
        raise AssertionError

    monkeypatch.setattr(BookieCheck, "sweep", endless)
    cluster = FakeCluster(3)
    ledger_id = await cluster.closed_ledger()
    async with cluster.client() as client, _auditor(client) as auditor:
        await eventually_async(lambda: auditor.active)
        for bookie_ids in (("b2",), ("b2", "b3")):
            await _leave(client, bookie_ids[-1])
            async with asyncio.timeout(30):
                while await marked_ledgers(client) != {ledger_id: bookie_ids}:
                    await settle()


async def test_one_auditor_is_at_work_and_the_next_begins_only_after_it_stopped(cluster: FakeCluster) -> None:
    async with cluster.client() as first, cluster.client() as second, _auditor(first, "b1") as one:
        await eventually_async(lambda: one.active)
        async with _auditor(second, "b2") as other:
            await settle()
            assert not other.active
            assert (await first.metadata.underreplication.auditor() or ())[0] == "b1"
            tree = first.metadata.tree
            assert isinstance(tree, MemoryTree)
            tree.suspend()
            await settle()
            assert not one.active
            assert not other.active, "the session may still live"
            tree.expire_session()
            await eventually_async(lambda: other.active)
            await eventually_async(lambda: first.metadata.tree.session_id > 0)
            assert not one.active


async def test_an_auditor_of_pulsars_driver_is_respected(cluster: FakeCluster) -> None:
    async with cluster.client() as client, cluster.client() as pulsar:
        leader = f"{client.metadata.root}/underreplication/leader"
        await pulsar.metadata.tree.create(leader, b'"p1"', ephemeral=True, parents=True)
        async with _auditor(client) as ours:
            await settle()
            assert not ours.active
            await pulsar.metadata.tree.delete(leader, -1)
            await eventually_async(lambda: ours.active)
            assert (await client.metadata.tree.get(leader)).data == b'"b1"'


@pytest.mark.parametrize("lost", [["b2"], ["b2", "b3"]])
async def test_no_more_ledgers_are_marked_for_a_bookie_that_returns(cluster, lost, monkeypatch):
    ledger_ids = [await cluster.closed_ledger(1)]
    async with cluster.client() as client:
        ledgers = client.metadata.ledgers
        metadata = (await ledgers.read(ledger_ids[0])).value
        ledger_ids += [(await ledgers.create(metadata, creator_token=1))[0] for _ in range(129)]
        first_batch, others = ledger_ids[:128], ledger_ids[128:]
        await _leave(client, *lost)
        once_after(monkeypatch, BookieCheck, "mark_underreplicated", lambda: _come(client, "b2"))
        skipped = []
        await _audit(client).mark((), skipped.append)
        marked = {ledger_id: sorted(names) for ledger_id, names in (await marked_ledgers(client)).items()}
        assert marked == dict.fromkeys(first_batch, lost) | dict.fromkeys(
            others if lost[1:] else (), lost[1:]
        )
        assert skipped == ["b2"]
