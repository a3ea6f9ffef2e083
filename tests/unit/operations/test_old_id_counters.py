"""No ledger id is generated twice, however high the counter is and however far the store goes back."""

import asyncio

import pytest

from bkctl.errors import MetadataUnreachableError, NodeExistsError
from bkctl.formats import service_uri
from bkctl.formats.ledger_path import ManagerType
from bkctl.formats.metadata_backup import StoredNode, node_line, parse_line
from bkctl.metadata.api import Stat
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.metadata.generations import Generations
from bkctl.metadata.ledger_ids import LedgerIdGenerator
from bkctl.operations.metadata.backup import read_live_backup
from bkctl.operations.metadata.restore import restore_all, scan_backup
from tests.unit.metadata.world import ROOT, cluster, session

pytestmark = pytest.mark.instant

URI = service_uri.parse(f"memory://{ROOT}")
DEFAULT = ManagerType.HIERARCHICAL


async def restored(tree, manager=DEFAULT, progress=None):
    backup, target = await read_live_backup(tree, URI, manager), await session(MemoryStore())
    for _ in range(2):  # as after an interruption
        await restore_all(target, URI, backup, await scan_backup(backup), progress)
    return target


@pytest.mark.parametrize("children", [0, 1, 7])
@pytest.mark.parametrize("created", [7, 2**30 - 1, 2**30, 2**30 + 1, 1_200_000_001, 2**31 - 1])
async def test_a_counter_is_read_although_zookeepers_field_has_overflowed(created, children):
    reported = int.from_bytes((2 * created - children).to_bytes(4), signed=True)
    assert Stat(0, reported, children, 0, 0).next_sequence == created
    released = StoredNode("/idgen", b"", 0, (reported + children) // 2)
    assert parse_line(node_line(released, "other", "")).children_made == created


@pytest.mark.parametrize(
    ("counter", "issued", "first_id"),
    [
        ("idgen", 1_200_000_000, 1 << 32),
        ("idgen", 2**31 - 2, (1 << 32) + 999),
        ("idgen-long/HOB-0000000003", 1_200_000_000, 4 << 32),
        ("idgen-long/HOB-0000000003", 5, (3 << 32) + 1_005),
    ],
)
async def test_a_restore_does_not_replay_an_old_counter(counter, issued, first_id):
    store, tree = await cluster()
    store.find(await tree.create(f"{ROOT}/{counter}", parents=True)).created_children = issued
    tree = await restored(tree)
    assert await LedgerIdGenerator(tree, ROOT, DEFAULT).next() == first_id
    again = await restored(tree)
    assert await LedgerIdGenerator(again, ROOT, DEFAULT).next() > first_id
    for each in (tree, again):
        with pytest.raises(NodeExistsError):  # a running Java client still uses the first counter
            await each.create(f"{ROOT}/idgen/ID-", ephemeral=True, sequential=True)


async def test_the_flat_layout_reports_progress_and_an_estimate():
    (store, tree), events = await cluster(ManagerType.FLAT), []
    store.find(ROOT).created_children = 1_000
    tree = await restored(tree, ManagerType.FLAT, events.append)
    assert "ledger ids: 50 of 100 (1,000 of 2,000, about 0:00:00 left)" in map(str, events)
    assert await LedgerIdGenerator(tree, ROOT, ManagerType.FLAT).next() >= 2_000


async def test_a_running_client_follows_to_a_new_range():
    _, tree = await cluster()
    ids = LedgerIdGenerator(tree, ROOT, DEFAULT)
    await ids.next()
    for high in range(2):
        await Generations(tree, ROOT, DEFAULT).skip_ledger_ids((high << 32) + 10**9)
        with pytest.raises(MetadataUnreachableError, match="new range"):
            await ids.next()
        assert await ids.next() == (high + 1) << 32


@pytest.mark.fault("F61")
@pytest.mark.parametrize("is_accepted", [False, True])
async def test_a_client_does_not_repeat_its_ids_on_an_older_store(is_accepted):
    store, tree = await cluster()
    ids, counter = LedgerIdGenerator(tree, ROOT, DEFAULT), Generations(tree, ROOT, DEFAULT)
    assert sorted(await asyncio.gather(*(ids.next() for _ in range(10)))) == list(range(10))
    store.find(f"{ROOT}/idgen").created_children = 3
    for _ in range(10):
        with pytest.raises(MetadataUnreachableError, match="gone back to before ledger 9"):
            await ids.next()
    assert await counter.next_ledger_id() == 4
    await (counter.skip_ledger_ids(50) if is_accepted else asyncio.sleep(21))
    assert await ids.next() == (50 if is_accepted else 1_010)
