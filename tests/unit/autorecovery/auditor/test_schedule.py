"""The periodic checks over scripted bookies: what they mark, when they run, and where they resume."""

import asyncio
import time
from typing import Any

import pytest

from bkctl.autorecovery.auditor.adherence import Placement
from bkctl.autorecovery.auditor.auditor import Auditor
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.auditor.ledger_check import AllLedgersCheck
from bkctl.autorecovery.auditor.placement_check import PlacementCheck
from bkctl.autorecovery.auditor.schedule import CheckSchedule
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import MetadataUnreachableError
from bkctl.formats.rack_map import Groups, with_rack
from bkctl.formats.underreplication import Check
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.rack_mapping import change_racks
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, LedgerId
from tests.unit.autorecovery.helpers import LockedReplicator, marked_ledgers, new_fragment_replicator
from tests.unit.client.fake_cluster import FakeBookie, FakeCluster, payloads
from tests.unit.metadata.world import settle

pytestmark = pytest.mark.instant

B2, B4 = BookieId("b2"), BookieId("b4")
DAY_MS = 86_400_000


def _check(client: BookKeeper) -> AllLedgersCheck:
    look = LedgerChecker(client, client.pool)
    return AllLedgersCheck(client, BookieCheck(client, look), look)


async def test_ledgers_whose_bookies_lack_an_entry_are_marked_with_them(cluster: FakeCluster) -> None:
    whole, holed, emptied, deleted = [await cluster.closed_ledger() for _ in range(4)]
    del cluster.bookies[B2].ledgers[holed][57]
    del cluster.bookies[B2].ledgers[emptied], cluster.bookies[BookieId("b3")].ledgers[emptied]
    del cluster.bookies[B2].ledgers[deleted]
    async with cluster.client() as client:
        await client.delete_ledger(deleted)
        assert await _check(client).run(None)
        assert await marked_ledgers(client) == {holed: ("b2",), emptied: ("b2", "b3")}
        assert whole not in await marked_ledgers(client)


async def test_bookies_that_are_unavailable_are_left_to_the_audit(cluster: FakeCluster) -> None:
    await cluster.closed_ledger()
    async with cluster.client() as client:
        await client.metadata.tree.delete(f"{client.metadata.root}/available/b2", -1)
        assert await _check(client).run(None)
        assert await marked_ledgers(client) == {}


async def test_a_bookie_that_is_only_behind_the_writer_lacks_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, seen = FakeCluster(3), list[int]()
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        for first in (0, 50):
            await ledger.append_many(payloads(50, first))
        held = cluster.bookies[B2].ledgers[ledger.ledger_id]
        late, check = {30: held.pop(30)}, _check(client)
        look = check._checker.check

        async def late_look(*arguments: Any, **options: Any) -> Any:
            found = await look(*arguments, **options)
            seen.append(len(found.fragments))
            held.update(late)
            return found

        monkeypatch.setattr(check._checker, "check", late_look)
        assert await check.run(None)
        assert seen == [1, 0]
        assert await marked_ledgers(client) == {}
        late.clear()
        del held[30]
        assert await check.run(None)
        assert await marked_ledgers(client) == {ledger.ledger_id: ("b2",)}


async def test_a_check_without_an_answer_is_not_complete(cluster: FakeCluster) -> None:
    await cluster.closed_ledger()
    async with cluster.client(read_timeout_ms=20) as client:
        cluster.bookies[B2].down = True
        assert not await _check(client).run(None)
        assert await marked_ledgers(client) == {}


@pytest.mark.slow
async def test_an_interrupted_check_continues_where_it_was(cluster, monkeypatch):
    ledger_ids = [await cluster.closed_ledger(1) for _ in range(64)]
    async with cluster.client() as client:
        check, looked = _check(client), list[LedgerId]()
        look = check._checker.check

        async def failing(ledger_id: LedgerId, *arguments: Any, **options: Any) -> Any:
            looked.append(ledger_id)
            if len(looked) in (34, 60):
                raise MetadataUnreachableError("away")
            return await look(ledger_id, *arguments, **options)

        monkeypatch.setattr(check._checker, "check", failing)
        for _ in range(2):
            with pytest.raises(MetadataUnreachableError):
                await check.run(5)
        assert await check.run(5)
        assert min(looked.count(looked[33]), looked.count(looked[59])) > 1
        assert len(looked) <= 64 + 2 * 16, "only the failed batches are repeated"
        seen = list(dict.fromkeys(looked))
        assert sorted(seen) == ledger_ids
        start = ledger_ids.index(seen[0])
        assert seen == ledger_ids[start:] + ledger_ids[:start]


async def _times(client: BookKeeper) -> dict[Check, int | None]:
    return {check: await client.metadata.underreplication.last_check_ms(check) for check in Check}


@pytest.mark.parametrize(
    ("checked_ms_ago", "runs"), [(None, 1), (2 * DAY_MS, 1), (DAY_MS // 2, 0), (-9 * DAY_MS, 0)]
)
async def test_a_check_runs_when_the_last_one_is_long_ago(checked_ms_ago: int | None, runs: int) -> None:
    cluster, ran, now_ms = FakeCluster(3), list[int | None](), time.time_ns() // 1_000_000
    both = (Check.ALL_LEDGERS, Check.REPLICAS)

    async def work(after_ms: int | None) -> bool:
        ran.append(after_ms)
        return True

    async with cluster.client() as client:
        marks = client.metadata.underreplication
        before = None if checked_ms_ago is None else now_ms - checked_ms_ago
        if before is not None:
            await marks.set_last_check(Check.REPLICAS, before)
        intervals_s = {Check.ALL_LEDGERS: 0, Check.REPLICAS: 86_400}
        running = asyncio.create_task(CheckSchedule(marks, intervals_s, {both: work}).run())
        await settle()
        await settle()
        await cancel([running])
        assert ran == [before] * runs
        found = await _times(client)
        assert found.pop(Check.PLACEMENT) is None
        if runs:
            assert all(checked_ms is not None and checked_ms >= now_ms for checked_ms in found.values())
        else:
            assert found == {Check.ALL_LEDGERS: None, Check.REPLICAS: before}


async def test_a_check_ends_with_the_session_of_its_auditor() -> None:
    cluster, begun, ended = FakeCluster(3), asyncio.Event(), asyncio.Event()

    async def work(after_ms: int | None) -> bool:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()
        raise AssertionError

    async with cluster.client() as client:
        checks = CheckSchedule(
            client.metadata.underreplication, {Check.PLACEMENT: 1}, {(Check.PLACEMENT,): work}
        )
        audit = BookieCheck(client, LedgerChecker(client, client.pool))
        auditor = Auditor(client, audit, B2, delay_s=0, period_s=0, checks=checks)
        running = asyncio.create_task(auditor.run())
        await begun.wait()
        assert isinstance(client.metadata.tree, MemoryTree)
        client.metadata.tree.suspend()
        await asyncio.wait_for(ended.wait(), 30)
        client.metadata.tree.resume()
        await cancel([running])
        assert (await _times(client))[Check.PLACEMENT] is None


async def test_no_check_runs_while_autorecovery_is_off(cluster: FakeCluster) -> None:

    async def work(after_ms: int | None) -> bool:
        raise AssertionError

    async with cluster.client() as client:
        marks = client.metadata.underreplication
        await marks.set_enabled(on=False)
        checks = CheckSchedule(marks, {Check.ALL_LEDGERS: 1}, {(Check.ALL_LEDGERS,): work})
        running = asyncio.create_task(checks.run())
        await settle()
        assert not running.done()
        await cancel([running])


async def _racks(client: BookKeeper, racks: dict[str, str]) -> None:
    def change(groups: Groups) -> Groups:
        for bookie_id, rack in racks.items():
            groups = with_rack(groups, bookie_id, rack, "default", None)
        return groups

    await change_racks(client.metadata.tree, change)


async def test_replicas_that_are_too_close_together_are_marked_and_moved(cluster: FakeCluster) -> None:
    closed = await cluster.closed_ledger(50)
    cluster.bookies[B4] = FakeBookie()
    async with cluster.client() as client:
        await (await client.create_ledger()).append_many(payloads(5))
        await (await client.create_ledger()).close()
        await _racks(client, {"b1": "/r1", "b2": "/r1", "b3": "/r1", "b4": "/r2"})
        placement = Placement(client.chooser)
        audit = BookieCheck(client, LedgerChecker(client, client.pool), placement)
        assert await PlacementCheck(client, audit, placement, marks=False).run(None)
        assert await marked_ledgers(client) == {}
        check = PlacementCheck(client, audit, placement, marks=True)
        assert await check.run(None)
        assert await marked_ledgers(client) == {closed: ()}, "as upstream marks it"
        assert await audit.sweep() == 0
        replicator = LockedReplicator(client, audit, new_fragment_replicator(cluster, client), grace_s=0)
        assert await replicator.replicate(closed) is None
        assert await marked_ledgers(client) == {}
        after = (await client.metadata.ledgers.read(closed)).value
        assert B4 in after.last_segment.ensemble
        for entry_id in range(50):
            assert cluster.holders(closed, entry_id).issuperset(after.last_segment.ensemble)
        assert await check.run(None)
        assert await marked_ledgers(client) == {}


async def test_replicas_stay_where_no_bookie_is_elsewhere() -> None:
    cluster = FakeCluster(4)
    closed = await cluster.closed_ledger(50)
    async with cluster.client() as client:
        await _racks(client, dict.fromkeys(cluster.bookies, "/r1"))
        placement = Placement(client.chooser)
        audit = BookieCheck(client, LedgerChecker(client, client.pool), placement)
        assert await PlacementCheck(client, audit, placement, marks=True).run(None)
        assert await marked_ledgers(client) == {}
        await client.metadata.underreplication.add_missing(closed, (), 1)
        assert await marked_ledgers(client) == {closed: ()}
        assert await audit.sweep() == 1, "upstream's auditor marks it all the same"
