"""A lost ZooKeeper session leaves no thread, and no reference cycle that a bookie would never free."""

import asyncio
import threading
import uuid

import pytest

from bkctl.metadata.api import SessionState
from bkctl.metadata.store import MetadataStore
from tests.conformance.tree_drivers import ZooKeeperDriver
from tests.support.polling import eventually_async
from tests.support.reference_cycles import cyclic_garbage
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = pytest.mark.zookeeper


async def threads_end(but: set[threading.Thread]) -> None:
    await eventually_async(
        lambda: sum(not each.name.startswith("asyncio") for each in set(threading.enumerate()) - but) <= 1
    )
    await asyncio.sleep(0)


async def test_a_lost_session_leaves_nothing(zookeeper_server: ZooKeeperServer) -> None:
    driver = ZooKeeperDriver(zookeeper_server, f"/{uuid.uuid4().hex}")
    before, tree = set(threading.enumerate()), driver.tree()
    store = await MetadataStore.open("zk://unused/ledgers", create=True, tree=tree)
    await store.registration.watch_bookies(lambda _: None)

    async def lose_session() -> None:
        lost = tree.session_id
        await driver.lose_session(tree)
        await eventually_async(
            lambda: tree.session_id != lost and tree.session_state is SessionState.CONNECTED, "a new session"
        )
        await threads_end(before)  # except for the new session's thread

    try:
        await lose_session()
        with cyclic_garbage() as found:
            await lose_session()
    finally:
        await store.close()
    assert not found, str(found)
