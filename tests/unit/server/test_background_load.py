"""While nothing changes, a background service sends few requests to the store, whatever its size."""

import asyncio
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from unittest.mock import patch

import pytest

from bkctl.autorecovery.auditor.absence_check import AbsenceCheck
from bkctl.autorecovery.auditor.auditor import Auditor
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.auditor.ledger_check import AllLedgersCheck
from bkctl.autorecovery.auditor.schedule import CheckSchedule
from bkctl.autorecovery.components import ReplicationComponents
from bkctl.autorecovery.gap_check.check import GapCheck
from bkctl.autorecovery.maintenance_keeper import keep_maintenance
from bkctl.autorecovery.worker.replication_worker import ReplicationWorker
from bkctl.formats.underreplication import Check
from bkctl.metadata.api import Node
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.event_observer import EventObserver
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.tasks import cancel
from tests.support.embedded_bookie import OWN_DISK, metadata_store
from tests.support.small_disks import small_disks
from tests.unit.autorecovery.helpers import lose_bookie, new_fragment_replicator, new_ledger_replicator
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.server.gc_world import ME, World, described, world

pytestmark = [pytest.mark.simulated, pytest.mark.system]

SIZES = 4, 40  # ledgers
GROWTH_MAX = 10  # requests


@contextmanager
def recorded_requests():
    """Yield a list that receives the name and the first argument of each request of any session."""
    requests = []

    async def get_many(tree, paths):  # one request, as with ZooKeeper
        await tree._request()
        return [node and Node(node.data, node.stat()) for node in map(tree._store.find, paths)]

    def recording(name):
        method = get_many if name == "get_many" else getattr(MemoryTree, name)

        def call(tree, target, *arguments, **options):
            requests.append((name, target))
            return method(tree, target, *arguments, **options)

        return patch.object(MemoryTree, name, call)

    with ExitStack() as patches:
        for name in ("get", "get_many", "exists", "children", "create", "set", "delete", "multi", "sync"):
            patches.enter_context(recording(name))
        yield requests


def worker(cluster, parts):
    replicator = new_ledger_replicator(cluster, parts.client)
    return ReplicationWorker(
        parts.client.metadata, replicator, "host", failed_s=300, ledgers_at_once=32
    ).run()


def auditor(_cluster, parts):
    client, checker, check, _ = parts
    works = {(Check.ALL_LEDGERS,): AllLedgersCheck(client, check, checker).run}
    checks = CheckSchedule(client.metadata.underreplication, {Check.ALL_LEDGERS: 604_800}, works)
    absences = AbsenceCheck(client, check)
    return Auditor(client, check, "b1", delay_s=0, period_s=86_400, checks=checks, absences=absences).run()


@asynccontextmanager
async def autorecovery(service, state, _directory, size):
    cluster = FakeCluster(3)
    async with cluster.client() as client, cluster.client() as other:
        marks = other.metadata.underreplication
        for ledger_id in range(size):
            await client.metadata.ledgers.create(
                described([*cluster.bookies], last=-1), ledger_id, creator_token=1
            )
            if state == "locked":
                await marks.lock(ledger_id, "another")
        if state != "idle":
            await lose_bookie(cluster, client, "b3")
        await marks.set_enabled(on=state != "disabled")
        checker = LedgerChecker(client, client.pool)
        replicator = new_fragment_replicator(cluster, client)
        parts = ReplicationComponents(client, checker, BookieCheck(client, checker), replicator)
        task = asyncio.create_task(service(cluster, parts))
        try:
            yield
            assert not task.done()
        finally:
            await cancel([task])


@asynccontextmanager
async def bookie(usage, interval_ms, directory, size):
    with small_disks() as fs:
        volume = fs.mount(directory, 1 << 40)
        async with world(
            directory, fs=fs, gcOverreplicatedLedgerWaitTime=interval_ms, gcWaitTime=None, **OWN_DISK
        ) as w:
            for _ in range(size):
                await w.written(described([ME], last=0), 1)
            volume.fill_to(usage)
            yield
            assert w.server.collector._directories.has_pressure == (usage > 0.9)


SERVICES = {  # with the most requests in two minutes
    "worker": (worker, 40),
    "auditor": (auditor, 5),
    "gap check": (lambda _, parts: GapCheck(parts).run(), 330),
    "event observer": (lambda _, parts: EventObserver(parts.client.metadata).run(), 30),
    "maintenance keeper": (lambda _, parts: keep_maintenance(parts.client.metadata), 0),
}
CASES = {
    f"{name}, {state}": (partial(autorecovery, service, state), budget)
    for name, (service, budget) in SERVICES.items()
    for state in ("idle", "blocked", "locked", "disabled")
} | {
    "bookie, idle": (partial(bookie, 0.5, None), 10),
    "bookie, pressure": (partial(bookie, 0.94, None), 220),
    "bookie, pressure and a fixed interval": (partial(bookie, 0.94, "86400000"), 220),
}


@pytest.mark.parametrize("case", CASES)
async def test_a_waiting_service_keeps_its_budget_at_both_sizes(tmp_path, case):
    running, budget = CASES[case]
    counts = []
    for size in SIZES:
        (directory := tmp_path / str(size)).mkdir()
        async with running(directory, size):
            await asyncio.sleep(60)
            with recorded_requests() as requests:
                await asyncio.sleep(120)
        counts.append(len(requests))
    assert max(counts) <= budget, counts
    assert counts[1] <= counts[0] + GROWTH_MAX


@pytest.mark.parametrize(("garbage", "requests_per_ledger"), [("deleted", 0), ("moved", 4)])
async def test_garbage_is_checked_in_bulk(tmp_path, garbage, requests_per_ledger):
    """A moved replica needs its own lock, and its record of unfinished copies."""
    counts, sizes = [], (2, 30)
    for size in sizes:
        async with world(tmp_path / str(size)) as w:
            for _ in range(size):
                ledger_id = await w.written(described("a", last=0), 1)
                if garbage == "deleted":
                    await w.store.ledgers.delete(ledger_id)
            await asyncio.sleep(30)
            with recorded_requests() as requests:
                assert await w.collect() is None
            assert not w.held()
        counts.append(len(requests) - size * requests_per_ledger)
    assert counts[1] <= counts[0] + GROWTH_MAX


async def test_a_bookie_reads_each_ledger_once_at_its_first_start_and_at_a_later_one(tmp_path):
    nodes = MemoryStore()
    w = World(tmp_path, nodes, await metadata_store(nodes))
    await w.create(described("a", last=0), 7)
    for _ in range(2):
        with recorded_requests() as requests:
            await w.start(**{"bkctl.checkFirstAdds": "true"})
            await asyncio.sleep(30)
        known = [*map(w.server.known_fences.suffice_for, (7, 8))]
        await w.stop()
        assert (str(requests).count("/L0007"), known) == (1, [False, True])
    await w.store.close()
