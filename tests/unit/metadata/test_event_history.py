"""The history of events, its queue and its observer, on virtual time."""

import asyncio
import functools
import itertools
from unittest.mock import patch

import pytest

from bkctl.autorecovery.event_reporter import report_replication
from bkctl.autorecovery.statistics import WorkerStatistics
from bkctl.errors import (
    MetadataAccessError,
    MetadataMigratingError,
    MetadataUnreachableError,
    NoClusterError,
    PartialResultError,
)
from bkctl.formats.events import Event, Report, Severity, Topic, Transition
from bkctl.formats.maintenance import OPERATION_PREFIX, Reservation
from bkctl.metadata.cluster import nuke_cluster
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.event_history import EventHistory, EventQueue
from bkctl.metadata.event_observer import EventObserver
from bkctl.metadata.store import MetadataStore
from bkctl.monitoring.past_events import read_events
from bkctl.runtime.tasks import cancel
from tests.support.virtual_time import InstantLoop

REGISTRATION = "/ledgers/available/b1"
REPORT = Report(Event(1, Severity.INFO, "example", "", "text"))


def with_store(test):
    async def opened():
        store = await MetadataStore.open("memory:///ledgers", create=True, tree=MemoryTree())
        try:
            await test(store, EventHistory(store.tree, store.root))
        finally:
            await store.close()

    def run():
        clock = functools.partial(next, itertools.count(10))
        with (
            patch("bkctl.metadata.event_observer.now_ms", clock),
            patch("bkctl.metadata.event_history.now_ms", clock),
            asyncio.Runner(loop_factory=InstantLoop) as runner,
        ):
            runner.run(opened())

    return run


async def kinds(history):
    await asyncio.sleep(60)
    return [event.kind for event in await history.read()]


async def observe_a_bookie(store):
    await store.tree.create("/ledgers/cookies/b1", parents=True)
    await store.tree.create(REGISTRATION)
    return asyncio.create_task(EventObserver(store).run())


@with_store
async def test_concurrent_and_later_observers_record_each_change_once(store, history):
    observers = [await observe_a_bookie(store), asyncio.create_task(EventObserver(store).run())]
    assert await kinds(history) == ["bookie_rw"]
    await cancel(observers)
    await store.tree.delete(REGISTRATION, -1)
    observers = [asyncio.create_task(EventObserver(store).run()) for _ in range(3)]
    assert await kinds(history) == ["bookie_rw", "bookie_lost"]
    await store.underreplication.add_missing(7, ["b1"], 1)
    assert (await kinds(history))[2:] == ["ledgers_marked"]
    await store.underreplication.unmark(7, -1)
    assert (await kinds(history))[3:] == ["ledgers_repaired"]
    await store.tree.delete("/ledgers/cookies/b1", -1)
    assert (await kinds(history))[4:] == ["bookie_removed"]
    assert await history.states() == {}
    await cancel(observers)


@with_store
async def test_an_announced_stop_is_no_loss(store, history):
    observer = await observe_a_bookie(store)
    assert await kinds(history) == ["bookie_rw"]
    await history.append([Report(None, Transition(Topic.REGISTRATION, "b1", "stopping"))])
    assert await kinds(history) == ["bookie_rw"]
    await store.tree.delete(REGISTRATION, -1)
    assert await kinds(history) == ["bookie_rw"]
    await store.tree.create(REGISTRATION)
    assert await kinds(history) == ["bookie_rw", "bookie_rw"]
    await cancel([observer])


@with_store
async def test_maintenance_starts_is_extended_ends_and_expires(store, history):
    far_ms, seen = 10**13, set()

    async def news(until_ms=None, token="token"):
        wanted = [Reservation("b1", len(seen), until_ms, "alice@host", "new disk", token)] if until_ms else []
        await store.maintenance.update(lambda _active, _now_ms: wanted)
        await asyncio.sleep(60)
        found = set(await history.read()) - seen
        seen.update(found)
        return [(each.kind, each.reason) for each in found]

    observer = asyncio.create_task(EventObserver(store).run())
    assert await news(far_ms, OPERATION_PREFIX) == []
    assert await news(far_ms) == [("maintenance_started", "new disk")]
    assert await news(far_ms + 60_000) == [("maintenance_extended", "new disk")]
    assert await news() == [("maintenance_ended", "")]
    assert await news(far_ms) == [("maintenance_started", "new disk")]
    with patch("bkctl.metadata.event_observer.now_ms", lambda: far_ms):
        assert await news() == [("maintenance_expired", "")]
    await cancel([observer])


@with_store
async def test_a_worker_reports_its_entries_when_it_pauses_and_every_five_minutes(store, history):
    statistics = WorkerStatistics()
    reporter = asyncio.create_task(report_replication(statistics, "w1", EventQueue(store.tree, store.root)))
    assert await kinds(history) == []
    for seconds, reports in ((10, 1), (400, 3)):
        for _ in range(seconds):
            statistics.written_entries += 1
            await asyncio.sleep(1)
        assert await kinds(history) == ["ledgers_replicated"] * reports
    first, *others = await history.read()
    assert (first.subject, first.text) == ("w1", "re-replicated 10 entries")
    assert sum(int(each.text.split()[1]) for each in others) == 400
    await cancel([reporter])


@with_store
async def test_queued_events_outlast_a_store_that_rejects_them(store, history):
    queue = EventQueue(store.tree, store.root)
    for error in (MetadataUnreachableError, MetadataMigratingError, MetadataAccessError):
        with patch.object(store.tree, "get", side_effect=error("no")):
            queue.put(Severity.INFO, error.__name__, "b1", "")
            await asyncio.sleep(60)
        assert (await kinds(history)).count(error.__name__) == 1


@with_store
async def test_closing_does_not_wait_for_an_unavailable_store(store, history):
    async def hang(path):
        await asyncio.Future()

    clock = asyncio.get_running_loop().time
    for fault, limit_s in ((MetadataUnreachableError("no"), 0.01), (hang, 1.01)):
        with patch.object(store.tree, "get", side_effect=fault):
            queue = EventQueue(store.tree, store.root)
            queue.put(Severity.INFO, "example", "b1", "")
            await asyncio.sleep(0)
            started_s = clock()
            await queue.close()
            assert clock() - started_s < limit_s


@with_store
async def test_a_corrupt_node_is_reported_and_replaced(store, history):
    await store.tree.create(f"{history.path}/cluster", b"\xff", parents=True)
    assert await kinds(history) == ["history_corrupt"]
    await history.append([REPORT])
    assert sorted(await kinds(history)) == ["example", "history_corrupt"]


@with_store
async def test_a_deleted_cluster_is_not_created_again(store, history):
    await history.append([REPORT])
    await nuke_cluster(store.tree, store.root, force=True)
    with pytest.raises(NoClusterError):
        await history.append([REPORT])
    assert await store.tree.exists(store.root) is None


@with_store
async def test_a_reader_without_permission_gets_the_other_events(store, history):
    await store.tree.create(REGISTRATION)
    with (
        patch.object(EventHistory, "read", side_effect=MetadataAccessError("denied")),
        pytest.raises(PartialResultError, match="without the history of events: denied") as partial,
    ):
        await read_events(store, 0, ledgers=False)
    assert [each.kind for each in partial.value.result] == ["bookie_rw"]
