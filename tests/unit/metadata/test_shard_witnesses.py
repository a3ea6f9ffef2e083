"""A bookie's generation reveals each shard of Oxia that has gone back in time, and no split."""

import pytest

from bkctl.errors import BadVersionError, NoNodeError
from bkctl.metadata.generations import Generations, timeline_path
from bkctl.metadata.store import MetadataStore
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually_async
from tests.unit.metadata.world import ROOT, A

pytestmark = [pytest.mark.system, pytest.mark.fault("F80")]

SHARDS = range(3)


class Observer:
    """Uses a new session for each step, as a bookie does that is down while Oxia changes."""

    def __init__(self, server):
        self.server = server

    async def __call__(self, action):
        store = await MetadataStore.open(self.server.uri(), create=True, session_timeout_ms=60_000)
        try:
            return await action(Generations(store.tree, ROOT, store.layout.manager))
        finally:
            await store.close()

    async def raise_to(self, number):
        async def action(nodes):
            await nodes.replace(A, await nodes.read(A), number, 0)

        await self(action)

    async def read(self):
        return await self(lambda nodes: nodes.read(A))

    async def older(self):
        return await self(Generations.bookies_with_older_shards)

    def split_all(self):
        """Halve every shard."""
        keys = {self.server.shard_id_of(key): key for key in (f"/{number}" for number in range(2_000))}
        for key in keys.values():
            self.server.split(key)

    def shards_without_structure(self):
        """Return the shards that a cluster can lose and still be opened."""
        needed = {self.server.shard_id_of(key) for key in (ROOT, f"{ROOT}/LAYOUT", f"{ROOT}/INSTANCEID")}
        return [shard_id for shard_id in self.server.shard_ids() if shard_id not in needed]


@pytest.fixture
def observer():
    with OxiaServer() as server:
        yield Observer(server)


@pytest.mark.parametrize("shard", SHARDS)
async def test_each_older_shard_is_detected_until_it_is_accepted(observer, shard):
    server = observer.server
    await observer.raise_to(1)
    snapshot = server.snapshot_shard(server.shard_ids()[shard])
    await observer.raise_to(2)
    await observer.raise_to(3)
    assert not (await observer.read()).is_behind(3)
    assert await observer.older() == []

    server.restore_shard(snapshot)
    assert (await observer.read()).is_behind(3)
    assert await observer.older() == [A]

    await observer(Generations.accept_older_store)
    assert await observer.older() == []
    await observer.raise_to(4)
    assert not (await observer.read()).is_behind(4)


async def test_splits_raise_no_alarm(observer):
    await observer.raise_to(1)
    for splits in range(1, 5):
        observer.split_all()
        stored = await observer.read()
        assert not stored.is_behind(1)
        assert bool(stored.unproven) == (splits > 3)
    assert await observer.older() == []
    await observer.raise_to(2)
    assert (await observer.read()).unproven == ()


@pytest.mark.parametrize("splits", [1, 2])
async def test_each_part_of_a_split_shard_is_detected_if_it_loses_its_data(observer, splits):
    server = observer.server
    await observer.raise_to(1)
    for _ in range(splits):
        observer.split_all()
    for shard_id in observer.shards_without_structure():
        snapshot = server.snapshot_shard(shard_id)
        server.empty_shard(shard_id)
        assert (await observer.read()).is_behind(1)
        server.restore_shard(snapshot)
    assert not (await observer.read()).is_behind(1)


async def test_the_witnesses_of_former_shards_are_deleted(observer):
    await observer.raise_to(1)
    observer.split_all()
    await observer.raise_to(2)
    layout, parent = (await observer.read()).testimony.layout, f"{timeline_path(ROOT)}/witnesses/{A}/"
    keys = observer.server.keys()
    stored = {key for key in keys if key.startswith(parent)}
    assert stored == {f"{parent}{name}" for name in layout.edges + layout.inner}


@pytest.mark.parametrize("shard", SHARDS)
async def test_a_rollback_during_an_increment_is_not_hidden(observer, shard):
    server = observer.server
    await observer.raise_to(1)
    snapshot = server.snapshot_shard(server.shard_ids()[shard])
    await observer.raise_to(2)
    before = await observer.read()
    server.restore_shard(snapshot)
    with pytest.raises((BadVersionError, NoNodeError)):
        await observer(lambda nodes: nodes.replace(A, before, 3, 0))
    assert (await observer.read()).is_behind(2)


@pytest.mark.parametrize("shard", SHARDS)
async def test_an_open_session_notices_that_a_shard_has_restarted(observer, shard):
    server = observer.server
    store = await MetadataStore.open(server.uri(), create=True, session_timeout_ms=60_000)
    try:
        await store.tree.sync(ROOT)
        before = store.tree.sharding
        await store.tree.sync(ROOT)
        assert store.tree.sharding == before
        server.restore_shard(server.snapshot_shard(server.shard_ids()[shard]))
        await eventually_async(lambda: store.tree.sharding != before, "the session notices the restart")
    finally:
        await store.close()
