"""A lost ZooKeeper session leaves no thread, and no reference cycle that a bookie would never free."""

import asyncio
import threading
import uuid

import pytest

from bkctl.metadata.api import SessionState
from bkctl.metadata.store import MetadataStore
from tests.conformance.tree_drivers import PATIENCE_S, ZooKeeperDriver
from tests.support.reference_cycles import cyclic_garbage
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = pytest.mark.zookeeper


async def threads_end(but: set[threading.Thread]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while [each for each in set(threading.enumerate()) - but if not each.name.startswith("asyncio")][1:]:
            await asyncio.sleep(0.01)
    await asyncio.sleep(0)


async def test_a_lost_session_leaves_nothing(zookeeper_server: ZooKeeperServer) -> None:
    driver = ZooKeeperDriver(zookeeper_server, f"/{uuid.uuid4().hex}")
    before, tree = set(threading.enumerate()), driver.tree()
    store = await MetadataStore.open("zk://unused/ledgers", create=True, tree=tree)
    await store.registration.watch_bookies(lambda _: None)

    async def lose_session() -> None:
        lost = tree.session_id
        await driver.lose_session(tree)
        async with asyncio.timeout(PATIENCE_S):
            while tree.session_id == lost or tree.session_state is not SessionState.CONNECTED:
                await asyncio.sleep(0.01)
        await threads_end(before)  # except for the new session's thread

    try:
        await lose_session()
        with cyclic_garbage() as found:
            await lose_session()
    finally:
        await store.close()
    assert not found, str(found)
