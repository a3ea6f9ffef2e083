"""A session that stays when its users go."""

import asyncio

import pytest

from bkctl.errors import MetadataLostError, MetadataUnreachableError, NoNodeError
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


class Users:
    """Opens wrappers of one session. `made` are the drivers that this has needed."""

    def __init__(self, *, needs_loop: bool = False) -> None:
        self.store, self.cache, self.made = MemoryStore(), SessionCache(), list[MemoryTree]()
        self._needs_loop = needs_loop

    def _make(self) -> MetadataTree:
        self.made.append(MemoryTree(self.store))
        return self.made[-1]

    async def open(self) -> MetadataTree:
        tree = self.cache.borrow("zk", self._make, needs_loop=self._needs_loop)
        await tree.open()
        return tree


async def test_a_closed_wrapper_fails_like_a_closed_session() -> None:
    users = Users()
    first, second = await asyncio.gather(users.open(), users.open())
    users.made[0].suspend()
    waiting = asyncio.create_task(first.connected())
    await asyncio.sleep(1)
    await first.close()
    with pytest.raises(MetadataLostError):
        await waiting
    users.made[0].resume()
    for request in (first.create("/a"), first.get("/"), first.multi([CreateOp("/a")]), first.reopen()):
        with pytest.raises(MetadataLostError):
            await request
    assert (await second.exists("/a"), len(users.made)) == (None, 1)


async def test_an_ephemeral_node_without_a_response_ends_the_session_with_its_last_user() -> None:
    users = Users()
    first, second = await users.open(), await users.open()
    users.made[0].fail_next_reply()
    with pytest.raises(MetadataUnreachableError):
        await first.create("/lock-", ephemeral=True, sequential=True)
    await first.close()
    assert len(await second.child_names("/")) == 1
    await second.close()
    assert await (await users.open()).child_names("/") == []


@pytest.mark.parametrize(
    ("needs_loop", "pause_s", "sessions"), [(False, 600, 1), (True, 1, 1), (True, 600, 2)]
)
async def test_a_long_pause_ends_only_a_session_whose_heartbeats_need_the_loop(
    needs_loop: bool, pause_s: int, sessions: int
) -> None:
    users = Users(needs_loop=needs_loop)
    await (await users.open()).close()
    await asyncio.sleep(pause_s)
    await users.open()
    assert [each.session_state for each in users.made] == [SessionState.LOST, SessionState.CONNECTED][
        -sessions:
    ]


async def test_a_forgotten_user_can_finish_after_the_cache_is_closed() -> None:
    users = Users()
    tree = await users.open()
    await users.cache.close()
    await tree.create("/a")
    await tree.close()
    assert users.made[0].session_state is SessionState.LOST


async def test_a_borrowed_session_passes_on_a_watch_of_descendants() -> None:
    class NotifyingTree(MemoryTree):
        async def watch_descendants(self, path, watcher):
            return True

    tree = SessionCache().borrow("oxia", NotifyingTree)
    await tree.open()
    assert await tree.watch_descendants("/markers", lambda _event: None)
