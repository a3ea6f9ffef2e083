"""A worker leaves no replication lock behind, whichever of its requests or responses are lost."""

import asyncio
import itertools

import pytest

from bkctl.errors import MetadataUnreachableError
from tests.unit.autorecovery.helpers import B1, B4, add_spare, is_marked, lose_bookie, running_worker

pytestmark = pytest.mark.instant
LATENCY_S = 0.01


def lose_lock_writes(monkeypatch, tree, losses):
    """Apply `losses` to the next writes of locks, and delay all responses about locks."""

    def wrap(name):
        method = getattr(tree, name)

        async def unreliable(path, *arguments, **options):
            if "/locks/" not in path:
                return await method(path, *arguments, **options)
            loss = "none" if name == "exists" else next(losses, "none")
            await asyncio.sleep(LATENCY_S / 2 if name == "exists" else LATENCY_S)
            result = None if loss == "request" else await method(path, *arguments, **options)
            await asyncio.sleep(LATENCY_S)
            if loss != "none":
                raise MetadataUnreachableError(f"the {loss} was lost")
            return result

        monkeypatch.setattr(tree, name, unreliable)

    for name in ("create", "delete", "exists"):
        wrap(name)


@pytest.mark.parametrize(
    "losses", [*itertools.product(["none", "request", "response"], repeat=3)], ids="-".join
)
async def test_the_ledger_is_repaired_and_unlocked(cluster, monkeypatch, losses):
    ledger_id = await cluster.closed_ledger(3)
    async with cluster.client() as client, cluster.client() as other:
        await lose_bookie(cluster, other, B1)
        await add_spare(cluster, other.metadata)
        lose_lock_writes(monkeypatch, client.metadata.tree, iter(losses))
        async with running_worker(cluster, client):
            await asyncio.sleep(15)
            assert B4 in cluster.holders(ledger_id, 0)
            assert not await is_marked(other, ledger_id)
            assert not await other.metadata.underreplication.locked()
