"""Where Pulsar's clusters keep their topics, and how they are listed."""

import asyncio
import itertools

import pytest

from bkctl.errors import MetadataAccessError, MetadataLostError
from bkctl.metadata.api import Stat, Watcher
from bkctl.metadata.drivers import memory
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.pulsar.catalogue import Catalogue, Topic
from tests.unit.pulsar.broker_bytes import managed_ledger
from tests.unit.pulsar.simulated_broker import Broker


class GuardedTree(MemoryTree):
    """Another program's folder is not for everybody."""

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        if path == "/secret":
            raise MetadataAccessError("ZooKeeper denies access to /secret")
        return await super().children(path, watcher)


def store_with(*managed_ledgers: str) -> Broker:
    broker = Broker(MemoryStore(), 1)
    for name in managed_ledgers:
        broker.put(f"/managed-ledgers/{name}", managed_ledger([(1, 1, 1)]))
    return broker


async def names(broker: Broker, *, complete: bool) -> list[str]:
    tree = GuardedTree(broker.store)
    await tree.open()
    catalogue = await Catalogue.find(tree, "/ledgers", complete=complete)
    return [topic.name async for some in catalogue.topics() for topic in some if isinstance(topic, Topic)]


def test_a_directory_that_may_not_be_read_might_hide_a_cluster() -> None:
    broker = store_with("a/b/persistent/t")
    broker.put("/secret/kafka", b"")
    assert asyncio.run(names(broker, complete=False)) == ["persistent://a/b/t"]
    with pytest.raises(MetadataAccessError):
        asyncio.run(names(broker, complete=True))


def test_topics_of_many_namespaces() -> None:
    wanted = [f"persistent://tenant/n{n}/t" for n in range(300)]
    broker = store_with(*(f"tenant/n{n}/persistent/t" for n in range(300)), "tenant/west/n/persistent/t")
    found = asyncio.run(names(broker, complete=True))
    assert sorted(found) == sorted([*wanted, "persistent://tenant/west/n/t"])  # the last one has a cluster


@pytest.mark.parametrize(
    "unknown",
    [
        "mine",
        "a/b/t",
        "a/b/new-domain/t",
        "a/b/segment/t",
        "a/b/segment/t/0-f-0",
        "a/b/persistent/encoded%2dotherwise",
        "a/b/c/d",
    ],
)
def test_a_node_of_an_unknown_kind_is_named(unknown: str) -> None:
    async def listed() -> list[str]:
        tree = MemoryTree(store_with("a/b/persistent/t", unknown).store)
        await tree.open()
        catalogue = await Catalogue.find(tree, "/ledgers")
        found = [each async for batch in catalogue.topics() for each in batch]
        return sorted(each.name if isinstance(each, Topic) else str(each).partition(";")[0] for each in found)

    expected = [f"/managed-ledgers/{unknown} is not a known Pulsar node", "persistent://a/b/t"]
    assert asyncio.run(listed()) == expected


def test_segments_and_legacy_topics_at_the_same_depth_are_distinguished() -> None:
    broker = store_with("a/b/segment/persistent/0000-ffff-0", "a/b/segment/persistent/t")
    assert asyncio.run(names(broker, complete=True)) == [
        "segment://a/b/persistent/0000-ffff-0",
        "persistent://a/b/segment/t",
    ]


def test_topics_that_were_replaced_are_another_clusters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "now_ms", itertools.count(1).__next__)
    broker = store_with("a/b/persistent/t")

    async def look_twice() -> None:
        tree = MemoryTree(broker.store)
        await tree.open()
        catalogue = await Catalogue.find(tree, "/ledgers")
        for path in ("a/b/persistent/t", "a/b/persistent", "a/b", "a"):
            await tree.delete(f"/managed-ledgers/{path}", -1)
        await tree.delete("/managed-ledgers", -1)
        broker.put("/managed-ledgers/a/b/persistent/t", b"")
        async for _ in catalogue.topics():
            pass

    with pytest.raises(MetadataLostError, match="was replaced"):
        asyncio.run(look_twice())
