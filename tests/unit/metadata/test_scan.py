"""Scans of a distant store, in virtual time: their order, round trips, bounds and effect on other clients."""

import asyncio
import math
import random
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, aclosing

import pytest

from bkctl.errors import MetadataUnreachableError, WrongClusterError
from bkctl.formats import ledger_metadata
from bkctl.formats.layout import layout_of
from bkctl.formats.ledger_path import HYBRID_BOUNDARY, ManagerType, ledger_paths
from bkctl.metadata.api import ANY_VERSION, CreateOp, Node, Stat, Watcher
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.migration_guard import MigrationGuard
from bkctl.metadata.pace import WINDOW_BYTES_MAX
from bkctl.metadata.scan import list_children, read_nodes, scan_nodes, size_of
from bkctl.metadata.tree_walk import TreeWalk
from tests.unit.metadata.world import METADATA, ROOT, cluster

pytestmark = [pytest.mark.slow, pytest.mark.instant]

BATCH_BYTES = 128 * 450
LEDGER = "/ledger"  # a node that takes 450 bytes to read


def now_s() -> float:
    return asyncio.get_running_loop().time()


class DistantTree(MemoryTree):
    """A session whose reads pass one queue, which stands for a busy server or a narrow link."""

    def __init__(self, store: MemoryStore, rtt_s: float, bytes_per_s: float) -> None:
        super().__init__(store)
        self.rtt_s, self.bytes_per_s, self.jitter_s = rtt_s, bytes_per_s, 0.0
        self.backlogs_s: list[float] = []  # how long another client would wait behind each request
        self.total_bytes = self.pending_bytes = self.peak_bytes = 0
        self._idle_at_s = 0.0
        self._random = random.Random(1)

    def put(self, paths: Iterable[str], data: bytes = b"") -> None:
        for path in paths:
            if self._store.find(path) is None:
                self._store.create(CreateOp(path, data), 0, sequential=False, parents=True)

    async def _transfer(self, size_bytes: int) -> None:
        self._idle_at_s = max(self._idle_at_s, now_s()) + size_bytes / self.bytes_per_s
        self.backlogs_s.append(self._idle_at_s - now_s())
        self.total_bytes += size_bytes
        self.pending_bytes += size_bytes
        self.peak_bytes = max(self.peak_bytes, self.pending_bytes)
        await asyncio.sleep(self.backlogs_s[-1] + self.rtt_s + self._random.uniform(0, self.jitter_s))
        self.pending_bytes -= size_bytes

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        found = {path: await self.get_if_exists(path) for path in set(paths)}
        nodes = [found[path] for path in paths]
        await self._transfer(size_of(nodes))
        return nodes

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        names, stat = await super().children(path, watcher)
        await self._transfer(sum(len(name) + 4 for name in names))
        return names, stat


async def distant(rtt_s: float = 1.0, bytes_per_s: float = math.inf) -> DistantTree:
    tree = DistantTree((await cluster())[0], rtt_s, bytes_per_s)
    await tree.open()
    tree.put([LEDGER], bytes(322))
    tree.pace.record_response(rtt_s)
    return tree


def with_ledgers(tree: DistantTree, ids: Iterable[int], manager=ManagerType.HIERARCHICAL) -> LedgerManager:
    tree.put(ledger_paths(ROOT, manager, ids), ledger_metadata.encode(METADATA))
    return LedgerManager(tree, ROOT, layout_of(manager))


@pytest.mark.parametrize("jitter_s", [0, 0.2])
async def test_a_long_scan_reads_thousands_of_nodes_in_each_round_trip(jitter_s: float) -> None:
    tree = await distant()
    tree.jitter_s = jitter_s
    assert len(await read_nodes(tree, [LEDGER] * 40_000)) == 40_000
    assert now_s() <= 20
    assert tree.peak_bytes <= WINDOW_BYTES_MAX + BATCH_BYTES


async def test_a_nearby_store_gets_one_batch_at_a_time() -> None:
    tree = await distant(0.001, 50e6)
    await read_nodes(tree, [LEDGER] * 10_000)
    assert tree.peak_bytes == BATCH_BYTES


@pytest.mark.parametrize("scans", [1, 3])
@pytest.mark.parametrize("rtt_s", [0.002, 0.05, 0.2])
@pytest.mark.system
async def test_scans_yield_while_the_store_is_slow(rtt_s: float, scans: int) -> None:
    tree = await distant(rtt_s)

    async def endless() -> None:
        async for _ in scan_nodes(tree, [LEDGER] * 200_000):
            pass

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(endless()) for _ in range(scans)]
        await asyncio.sleep(6 * rtt_s)
        fast_bytes, batch_s = tree.pace.window_bytes, rtt_s / 4
        tree.bytes_per_s = BATCH_BYTES / batch_s
        await asyncio.sleep(30 * rtt_s)
        tree.backlogs_s.clear()
        await asyncio.sleep(30 * rtt_s)
        assert max(tree.backlogs_s) < (scans + 2) * batch_s
        tree.bytes_per_s = math.inf
        await asyncio.sleep(10 * rtt_s)
        assert tree.pace.window_bytes == fast_bytes
        for task in tasks:
            task.cancel()


@pytest.mark.parametrize("rtt_s", [0.02, 0.08, 0.2])
async def test_a_scan_fills_a_narrow_link_without_delaying_a_ping(rtt_s: float) -> None:
    tree = await distant(rtt_s, 5e6 / 8)
    await read_nodes(tree, [LEDGER] * 20_000)
    assert max(tree.backlogs_s) < 1
    assert tree.total_bytes / tree.bytes_per_s > 0.8 * now_s()


async def test_large_nodes_are_requested_in_smaller_numbers() -> None:
    tree = await distant()
    tree.put(["/large"], bytes(50_000))
    async for _ in scan_nodes(tree, ["/large"] * 1_500):
        if now_s() < 3:  # the sizes of the first requests are unknown
            tree.peak_bytes = 0
    assert 0 < tree.peak_bytes < 1.1 * WINDOW_BYTES_MAX


async def test_a_paused_scan_stops_reading_and_blocks_no_other() -> None:
    tree = await distant()
    async with aclosing(scan_nodes(tree, [LEDGER] * 50_000)) as groups:
        await anext(groups)
        await asyncio.sleep(100)
        assert tree.total_bytes <= WINDOW_BYTES_MAX
        await read_nodes(tree, [LEDGER] * 500)
        assert now_s() == 102


async def test_missing_nodes_keep_their_places() -> None:
    tree = await distant()
    tree.jitter_s, paths = 0.5, [f"/{number}" for number in range(200)]
    tree.put(f"{path}{path}" for path in paths[::2])
    assert [node is not None for node in await read_nodes(tree, paths)] == [True, False] * 100
    assert await list_children(tree, paths) == [[] if number % 2 else [str(number)] for number in range(200)]
    assert now_s() <= 3


@pytest.mark.parametrize("newest_first", [False, True])
@pytest.mark.parametrize("manager", list(ManagerType))
async def test_sparse_ledgers_are_scanned_in_order(manager: ManagerType, newest_first: bool) -> None:
    ids = [*range(0, 1_000_000, 7_000), *range(HYBRID_BOUNDARY - 2, HYBRID_BOUNDARY + 2)]
    ledgers = with_ledgers(await distant(), ids, manager)
    groups = ledgers.scan(
        first=7_001, newest_first=newest_first, select=lambda ids: [i for i in ids if i % 3]
    )
    found = [ledger_id async for group in groups for ledger_id, _ in group]
    assert found == sorted((each for each in ids[2:] if each % 3), reverse=newest_first)
    assert now_s() <= 12
    assert len(ids) <= await ledgers.estimate_count() <= len(ids) + 3  # a flat layout's root has other nodes


@pytest.mark.system
async def test_full_parents_after_nearly_empty_ones_do_not_flood_a_narrow_link() -> None:
    tree = await distant(0.05, 5e6 / 8)
    ledgers = with_ledgers(tree, [*range(0, 100_000, 10_000), *range(100_000, 200_000)])
    assert sum([len(ids) async for ids in ledgers.ranges()]) == 100_010
    assert max(tree.backlogs_s) < 1


@pytest.mark.parametrize("ending", ["closed", "dropped", "outage", "replaced"])
async def test_an_incomplete_scan_leaves_no_task_and_never_seems_complete(ending: str) -> None:
    tree = await distant()
    groups = with_ledgers(tree, range(0, 100_000, 500)).scan()
    await anext(groups)
    if ending == "closed":
        await groups.aclose()
    elif ending == "dropped":
        del groups
        await asyncio.sleep(0.001)
    else:
        await asyncio.sleep(100)  # the listing is complete by then
        tree.suspend() if ending == "outage" else await tree.set(f"{ROOT}/INSTANCEID", b"new", ANY_VERSION)
        with pytest.raises(MetadataUnreachableError if ending == "outage" else WrongClusterError):
            async for _ in groups:
                pass
    assert (asyncio.all_tasks(), tree.pace.requested_bytes) == ({asyncio.current_task()}, 0)


@pytest.mark.parametrize("event", ["none", "read", "reconnect", "end"])
async def test_a_node_that_opening_has_read_ahead_is_used_once_on_the_same_connection(event: str) -> None:
    tree = await distant()
    guard = MigrationGuard(tree, ROOT)
    with ExitStack() as block:
        block.enter_context(guard.reading_ahead(LEDGER))
        await guard.open()
        await tree.set(LEDGER, b"new", ANY_VERSION)
        if event == "read":
            await guard.get(LEDGER)
        elif event == "reconnect":
            tree.suspend()
            tree.resume()
        elif event == "end":
            block.close()
        assert ((await guard.get(LEDGER)).data == b"new") == (event != "none")
    await guard.close()


@pytest.mark.parametrize("levels", [1, 3, 5])
async def test_a_walk_is_depth_first_and_takes_two_round_trips_for_each_level(levels: int) -> None:
    tree, draw = await distant(), random.Random(levels)
    leaves = [("", "t", *draw.choices("abcdef", k=draw.randint(1, 4))) for _ in range(300)]
    tree.put(map("/".join, leaves))
    walk = TreeWalk(tree, lambda parent, names: [f"{parent}/{name}" for name in sorted(names)])
    found = [path async for group in walk.nodes(["/t"], levels) for path, _ in group]
    assert found == sorted({"/".join(leaf[: end + 2]) for leaf in leaves for end in range(levels)})
    assert now_s() == 2 * levels - 1
