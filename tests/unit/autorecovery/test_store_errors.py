"""Each loop of autorecovery retries the temporary errors of the metadata store, and ends with the others."""

import asyncio
from unittest.mock import Mock

import pytest

from bkctl import errors
from bkctl.autorecovery.auditor.auditor import Auditor
from bkctl.autorecovery.gap_check.check import GapCheck
from bkctl.autorecovery.maintenance_keeper import keep_maintenance
from bkctl.autorecovery.worker.replication_worker import ReplicationWorker
from bkctl.metadata.retry import is_temporary
from bkctl.runtime.tasks import cancel
from tests.unit.autorecovery.helpers import is_marked, lose_bookie, new_ledger_replicator, read_metadata
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant

STORE_ERRORS = [
    each
    for each in vars(errors).values()
    if isinstance(each, type) and issubclass(each, errors.MetadataStoreError)
]
PERMANENT = {
    errors.MetadataAccessError,
    errors.MetadataMigrationError,
    errors.NoClusterError,
    errors.UnsupportedByStoreError,
    errors.WrongClusterError,
}
LOOPS = {
    "auditor": lambda _, client: Auditor(client, Mock(), "auditor", delay_s=0, period_s=0).run(),
    "gap check": lambda _, client: GapCheck(Mock(client=client)).run(),
    "keeper": lambda _, client: keep_maintenance(client.metadata),
    "worker": lambda cluster, client: new_worker(cluster, client).run(),
}


def new_worker(cluster, client):
    return ReplicationWorker(
        client.metadata, new_ledger_replicator(cluster, client), "host", failed_s=60, ledgers_at_once=1
    )


def test_only_the_listed_errors_are_permanent():
    assert {kind for kind in STORE_ERRORS if not is_temporary(kind("message"))} == PERMANENT


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_loop_ends_exactly_after_a_permanent_error(loop):
    for kind in STORE_ERRORS:
        if kind is errors.NodeExistsError:  # the loops take that for a successful creation
            continue
        cluster = FakeCluster(1)
        async with cluster.client() as client:

            async def fail(*_, kind=kind, **__):
                raise kind("injected")

            client.metadata.tree.create = fail
            task = asyncio.create_task(LOOPS[loop](cluster, client))
            await asyncio.wait([task], timeout=10)
            if kind in PERMANENT:
                assert isinstance(task.exception(), kind)
            else:
                assert not task.done(), kind
            await cancel([task])


async def test_a_ledger_whose_node_denies_access_does_not_stop_the_worker():
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_ids = [await cluster.closed_ledger() for _ in range(4)]
        ensembles = [(await read_metadata(client, each)).last_segment.ensemble for each in ledger_ids]
        lost = max(cluster.bookies, key=lambda bookie: sum(bookie in each for each in ensembles))
        await lose_bookie(cluster, client, lost)
        denied, other, *_ = [each for each in ledger_ids if await is_marked(client, each)]
        write = client.metadata.ledgers.write

        async def write_unless_denied(ledger_id, *arguments):
            if ledger_id == denied:
                raise errors.MetadataAccessError("denied")
            return await write(ledger_id, *arguments)

        client.metadata.ledgers.write = write_unless_denied
        task = asyncio.create_task(new_worker(cluster, client).run())
        await asyncio.sleep(30)
        assert not await is_marked(client, other)
        assert await is_marked(client, denied)
        assert not task.done()
        await cancel([task])
