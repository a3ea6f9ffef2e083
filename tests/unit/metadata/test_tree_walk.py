"""What a walk over all metadata has while the cluster is in use."""

import asyncio
import itertools
import re

import pytest

from bkctl.errors import NoClusterError, WrongClusterError
from bkctl.formats.layout import DEFAULT_LAYOUT
from bkctl.formats.ledger_path import ManagerType, parse_ledger_path
from bkctl.formats.metadata_backup import StoredNode, order
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.cluster import format_cluster, init_cluster
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.tree_walk import walk_nodes
from bkctl.types import BookieId, EntryId, LedgerMetadata, Segment

pytestmark = pytest.mark.instant

ROOT, MANAGER = "/ledgers", ManagerType.HIERARCHICAL
METADATA = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BookieId("b1"),)),))


async def cluster() -> MemoryTree:
    tree = MemoryTree(MemoryStore())
    await tree.open()
    await init_cluster(tree, ROOT, DEFAULT_LAYOUT)
    return tree


async def walked(tree: MemoryTree) -> list[StoredNode]:
    found = []
    async for node in walk_nodes(tree, ROOT, MANAGER):
        found.append(node)
        await asyncio.sleep(0)
    return found


async def test_a_walk_has_every_ledger_that_was_there_all_the_time_each_as_it_was_once() -> None:
    tree = await cluster()
    ledgers = LedgerManager(tree, ROOT, DEFAULT_LAYOUT)
    steady = [(await ledgers.create(METADATA, creator_token=7))[0] for _ in range(400)]
    paths = [ledgers._path(ledger_id) for ledger_id in steady]
    had = {path: {(await tree.get(path)).data} for path in paths}

    async def use_it() -> None:
        for number in itertools.count():
            ledger_id, _ = await ledgers.create(METADATA, creator_token=7)
            path, data = paths[number * 7 % len(paths)], b"%d" % number
            had[path].add(data)
            await tree.set(path, data, ANY_VERSION)
            if number % 2:
                await ledgers.delete(ledger_id)
            await asyncio.sleep(0)

    busy = asyncio.create_task(use_it())
    found = await walked(tree)
    busy.cancel()
    by_path = {node.path: node.data for node in found}
    assert [path for path in paths if by_path.get(path) not in had[path]] == []
    assert any(len(values) > 1 for values in had.values())
    places = [order(ROOT, node.path) for node in found]
    assert places == sorted(places)
    (made,) = [node.children_made for node in found if node.path == f"{ROOT}/idgen"]
    ids = [parse_ledger_path(ROOT, MANAGER, path) for path in by_path if re.search("/L[0-9]+$", path)]
    assert made is not None
    assert made > max(ids) > max(steady)


async def test_a_walk_of_a_replaced_or_deleted_cluster_fails_instead_of_ending_early() -> None:
    tree = await cluster()
    walk = walk_nodes(tree, ROOT, MANAGER)
    await anext(walk)
    await format_cluster(tree, ROOT, DEFAULT_LAYOUT)
    with pytest.raises(WrongClusterError):
        [node async for node in walk]
    with pytest.raises(NoClusterError):
        [node async for node in walk_nodes(tree, "/other", MANAGER)]
