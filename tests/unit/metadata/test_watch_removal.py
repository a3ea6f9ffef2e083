"""Wrappers of the tree, and the users of watches, leave no watch in the driver."""

import asyncio

import pytest

from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.gap_check import GapCheckNodes
from bkctl.metadata.migration_guard import MigrationGuard
from bkctl.metadata.session_cache import SessionCache
from bkctl.metadata.watcher import WatchTasks
from bkctl.runtime.tasks import cancel


@pytest.mark.parametrize("wrapper", ["none", "guard", "following guard", "borrowed"])
async def test_a_watch_loop_keeps_only_its_latest_watches_and_none_at_its_end(wrapper):
    driver = tree = MemoryTree(MemoryStore())
    if wrapper == "borrowed":
        tree = SessionCache().borrow("name", lambda: driver)
    elif wrapper != "none":
        tree = MigrationGuard(driver, "/ledgers")
        if wrapper == "following guard":
            tree.obstacle = ""
    await tree.open()
    before, counts, tasks = driver.watch_count, asyncio.Queue(), WatchTasks(tree)

    async def read(watcher):
        await tree.exists("/constant", watcher)
        await tree.children("/", watcher)
        counts.put_nowait(driver.watch_count - before)
        return True

    tasks.start("the root", read)
    for name in "abc":
        assert await counts.get() == 2
        await tree.create(f"/{name}")
    await tasks.close()
    assert driver.watch_count == before
    await tree.close()


async def test_a_cancelled_candidate_leaves_no_watch():
    store = MemoryStore()
    leader, candidate = MemoryTree(store), MemoryTree(store)
    await asyncio.gather(leader.open(), candidate.open())
    await GapCheckNodes(leader, "/ledgers").wait_until_elected()
    waiting = asyncio.create_task(GapCheckNodes(candidate, "/ledgers").wait_until_elected())
    while not candidate.watch_count and not waiting.done():
        await asyncio.sleep(0)
    await cancel([waiting])
    assert (leader.watch_count, candidate.watch_count) == (1, 0)
