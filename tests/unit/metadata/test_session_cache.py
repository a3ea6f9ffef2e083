"""A session that stays when its users go."""

import asyncio

import pytest

from bkctl.errors import NoNodeError
from bkctl.metadata.api import CreateOp, MetadataTree, SessionState, WatchEvent
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.session_cache import SessionCache

pytestmark = pytest.mark.instant


async def test_a_borrowed_session_is_reused_without_its_ephemeral_nodes_and_watches() -> None:
    made: list[MemoryTree] = []

    def make() -> MetadataTree:
        made.append(MemoryTree(store))
        return made[-1]

    store, kept = MemoryStore(), SessionCache()
    heard: list[WatchEvent | SessionState] = []
    first = kept.borrow("zk", make)
    await first.open()
    first.on_session(heard.append)
    await first.create("/here", b"1")
    await first.create("/vote", b"me", ephemeral=True)
    await first.multi([CreateOp("/lock", b"me", ephemeral=True)])
    await first.get("/here", heard.append)
    session_id = first.session_id
    await first.close()

    second = kept.borrow("zk", make)
    await second.open()
    assert (second.session_id, len(made)) == (session_id, 1)
    for path in ("/vote", "/lock"):
        with pytest.raises(NoNodeError):
            await second.get(path)
    await second.set("/here", b"2", -1)
    await asyncio.sleep(0)
    assert heard == []
    await second.close()

    made[0].expire_session()
    third = kept.borrow("zk", make)
    await third.open()
    assert (await third.get("/here")).data == b"2"
    assert third.session_id != session_id
    await third.close()
    await kept.close()
    assert made[0].session_state is SessionState.LOST
