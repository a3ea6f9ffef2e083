"""Under-replication markers for the ledgers whose requests an offline directory has rejected."""

from contextlib import asynccontextmanager

import pytest

from bkctl.formats.directory_record import DirectoryEntry, DirectoryRecord, ServiceState
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.directories.markers import ReplicaMarkers
from tests.support.embedded_bookie import metadata_store
from tests.unit.server.gc_world import ME, described

RECORD = DirectoryRecord(1, (DirectoryEntry(ServiceState.OFFLINE, complete=True),))


@pytest.fixture
def nodes():
    return MemoryStore()


@asynccontextmanager
async def prepared_store(nodes):
    store = await metadata_store(nodes)
    await store.underreplication.prepare()
    yield store
    await store.close()


async def test_a_new_ledger_is_marked_only_after_its_ensemble_change(nodes):
    async with prepared_store(nodes) as store:
        markers = ReplicaMarkers(store, ME, lambda: RECORD)
        await store.ledgers.create(described([ME]), 7, creator_token=1)
        markers.watch(7)
        await markers._check_watched()
        assert await store.underreplication.read_marker(7) is None
        await store.ledgers.write(7, described([ME], ["other"]), (await store.ledgers.read(7)).version)
        await markers._check_watched()
        assert await store.underreplication.read_marker(7) is not None


async def test_corrupt_metadata_does_not_delay_the_markers_of_other_ledgers(nodes):
    async with prepared_store(nodes) as store:
        markers = ReplicaMarkers(store, ME, lambda: RECORD)
        for ledger_id in (7, 8):
            await store.ledgers.create(described([ME], last=2), ledger_id, creator_token=1)
            markers.watch(ledger_id)
        nodes.find(store.ledgers._path(7)).data = b"corrupt"
        await markers._check_watched()
        assert await store.underreplication.read_marker(8) is not None
