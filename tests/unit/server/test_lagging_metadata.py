"""A bookie whose metadata server lags, as a ZooKeeper follower may until it syncs."""

from pathlib import Path

import pytest

from bkctl.metadata.api import Node, Watcher
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.server.start_stop import start_bookie
from bkctl.storage.fs import OsFs
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.support.embedded_bookie import Wire, add, metadata_store, settings_for
from tests.support.simulated_machine import SimulatedEnvironment

pytestmark = pytest.mark.simulated

OPEN = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BookieId("bookie-1"),)),))
EFENCED = 104


class LaggingTree(MemoryTree):
    """Reads nodes as they were when it was last told to sync."""

    def __init__(self, store: MemoryStore) -> None:
        super().__init__(store)
        self._seen: dict[str, Node] = {}

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        if path not in self._seen:
            self._seen[path] = await super().get(path, watcher)
        return self._seen[path]

    async def sync(self, path: str) -> None:
        self._seen.clear()
        await super().sync(path)


async def test_a_writer_of_a_closed_ledger_is_refused_although_the_bookies_server_has_it_open(
    tmp_path: Path,
) -> None:
    memory = MemoryStore()
    rival = await metadata_store(memory)
    store = await MetadataStore.open("memory://", create=True, tree=LaggingTree(memory))
    server = await start_bookie(
        settings_for(tmp_path, **{"bkctl.checkFirstAdds": "true"}), store, SimulatedEnvironment(OsFs())
    )
    try:
        ledger_id, created = await rival.ledgers.create(OPEN, LedgerId(7), creator_token=1)
        assert not (await store.ledgers.read(ledger_id)).value.closed
        await rival.ledgers.write(ledger_id, created.value.with_closed(EntryId(-1), 0), created.version)
        assert not (await store.ledgers.read(ledger_id)).value.closed, "it lags"
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0))).rc == EFENCED
        await wire.close()
    finally:
        await server.stop()
        await store.close()
        await rival.close()
