"""A takeover never stops a working writer in favour of one that cannot write."""

import itertools
from contextlib import asynccontextmanager

import pytest

from bkctl.errors import InvalidArgumentError, NotEnoughBookiesError, UnauthorizedAccessError
from bkctl.formats.log_binding import Binding
from bkctl.streams import LedgerShape, LogNamespace
from bkctl.streams.lock import owner_of
from tests.support.virtual_time import run_instantly
from tests.unit.client.fake_cluster import FakeCluster


@asynccontextmanager
async def led_stream(cluster):
    """Yield a namespace and a leader that writes to b1 alone."""
    async with cluster.client() as client:
        tree = client.metadata.tree
        await tree.create("/logs")
        others = [f"{client.metadata.root}/available/{each}" for each in list(cluster.bookies)[1:]]
        for path in others:
            await tree.delete(path, -1)
        async with LogNamespace(client, tree, "/logs", Binding("", "/ledgers"), LedgerShape()) as logs:
            leader = await logs.writer("s", shape=LedgerShape(1, 1, 1))
            await leader.write(b"one")
            for path in others:
                await tree.create(path)
            yield logs, leader


@pytest.mark.slow
@pytest.mark.parametrize("sizes", [(3, 3, 2), (3, 2, 2), (2, 2, 2), (3, 3, 1)], ids=str)
def test_a_takeover_succeeds_exactly_if_it_can_write(sizes):
    async def program(states):
        cluster = FakeCluster(4)
        async with led_stream(cluster) as (logs, leader):
            store = logs.client.metadata
            for bookie_id, state in zip(("b2", "b3", "b4"), states, strict=True):
                cluster.bookies[bookie_id].down = state != "up"
                if state == "unregistered":
                    await store.tree.delete(f"{store.root}/available/{bookie_id}", -1)
            ensemble, write_quorum, ack_quorum = sizes
            is_placed = 4 - states.count("unregistered") >= ensemble
            takeover = logs.writer("s", take_over=True, shape=LedgerShape(*sizes))
            if is_placed and 1 + states.count("up") >= ensemble - write_quorum + ack_quorum:
                leader = await takeover
            else:
                with pytest.raises(NotEnoughBookiesError, match="keeps its writer"):
                    await takeover
            await leader.write(b"two")
            await leader.close()
            assert [record.payload async for record in await logs.reader("s")] == [b"one", b"two"]

    for states in itertools.combinations_with_replacement(("up", "dead", "unregistered"), 3):
        run_instantly(program(states))


@pytest.mark.parametrize(
    ("shape", "error"),
    [(LedgerShape(password=b"wrong"), UnauthorizedAccessError), (LedgerShape(1), InvalidArgumentError)],
)
async def test_a_takeover_with_a_wrong_shape_leaves_the_leader_alone(shape, error):
    async with led_stream(FakeCluster(3)) as (logs, leader):
        with pytest.raises(error):
            await logs.writer("s", take_over=True, shape=shape)
        assert await owner_of(logs.store, "s") is not None
        assert (await leader.write(b"two")).segment == 1
        await leader.close()


async def test_a_stream_without_a_writer_is_recovered_with_too_few_bookies():
    async with led_stream(FakeCluster(1)) as (logs, leader):
        await leader.abandon()
        await (await logs.writer("s", take_over=True)).close()
        assert [segment.completed for segment in await logs.store.segments("s")] == [True]
