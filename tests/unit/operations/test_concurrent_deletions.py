"""Concurrent deletions keep their checks, their order and their undo record."""

import asyncio
import errno
import json
import os
from contextlib import asynccontextmanager

import pytest

from bkctl.errors import (
    ConflictError,
    MetadataAccessError,
    NoSuchLedgerOnMetadataServerError,
    NotRecordedError,
    WrongClusterError,
)
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.metadata import undo_log
from tests.unit.operations.sqlite_cluster import EMPTY

pytestmark = [pytest.mark.instant, pytest.mark.usefixtures("uri")]


def path_of(ledger_id):
    return f"/ledgers/00/{ledger_id // 10_000:04}/L{ledger_id % 10_000:04}"


class DistantTree(MemoryTree):
    """Reads and deletions take a second. A ledger is deleted only at a version whose record is synced."""

    def __init__(self):
        self.nodes = MemoryStore()
        super().__init__(self.nodes)
        self.synced, self.before_delete, self.delays_s = set(), {}, {}

    async def get(self, path, watcher=None):
        await asyncio.sleep(self.delays_s.get(path, 1))
        return await super().get(path, watcher)

    async def delete(self, path, version):
        assert "/L" not in path or (path, version) in self.synced
        await asyncio.sleep(1)
        if action := self.before_delete.pop(path, None):
            await action(path)
        await super().delete(path, version)

    def remaining(self, ledger_ids):
        return [each for each in ledger_ids if self.nodes.find(path_of(each))]


@pytest.fixture
def tree(monkeypatch):
    tree = DistantTree()

    def sync(_descriptor):
        lines = [line for file in undo_log.undo_files() for line in file.read_text().splitlines()[1:]]
        tree.synced = {(change["path"], change["version"]) for change in map(json.loads, lines)}

    async def in_virtual_time(function, *arguments):
        await asyncio.sleep(0.01)
        return function(*arguments)

    monkeypatch.setattr(os, "fsync", sync)
    monkeypatch.setattr(undo_log, "in_thread", in_virtual_time)
    return tree


@asynccontextmanager
async def planned(tree, ledger_ids, more=()):
    store = await MetadataStore.open("memory:///ledgers", create=True, tree=tree)
    for ledger_id in ledger_ids:
        await store.ledgers.create(EMPTY, ledger_id, creator_token=1)
    async with BookKeeperAdmin.from_store(store) as admin:
        yield admin, await admin.plan_ledger_deletion([*ledger_ids, *more])


@pytest.mark.parametrize("count", [1, 100])
async def test_the_round_trips_depend_neither_on_the_ledgers_nor_on_their_parents(tree, count):
    ledger_ids, clock = range(0, count * 5_000, 5_000), asyncio.get_running_loop().time
    async with planned(tree, ledger_ids) as (admin, plan):
        started_s = clock()
        assert (await admin.delete_ledgers(plan)).deleted == tuple(ledger_ids)
        assert round(clock() - started_s) == 6  # a read and a deletion on each level
        assert await tree.exists("/ledgers/00") is None


async def test_failures_affect_neither_the_other_ledgers_nor_the_order(tree):
    async def deny(path):
        raise MetadataAccessError(path)

    async def touch(path):
        await tree.set(path, tree.nodes.find(path).data, ANY_VERSION)

    async def replace(path):
        await touch(path)
        tree.nodes.find(path).ctime_ms += 1

    async with planned(tree, [5, 3, 4, 1, 2], [9]) as (admin, plan):
        tree.delays_s[path_of(5)] = 7
        tree.before_delete = {path_of(3): replace, path_of(4): touch, path_of(1): deny}
        result = await admin.delete_ledgers(plan)
    assert result.deleted == (5, 4, 2)
    assert [(target, type(error)) for target, error in result.errors.items()] == [
        (3, ConflictError),
        (1, MetadataAccessError),
        (9, NoSuchLedgerOnMetadataServerError),
    ]
    assert tree.remaining(range(9)) == [1, 3]


async def test_lost_responses_count_as_deletions(tree):
    async with planned(tree, range(5)) as (admin, plan):
        tree.fail_next_reply(3)
        assert (await admin.delete_ledgers(plan)).deleted == tuple(range(5))


async def test_no_deletion_overtakes_the_check_of_the_cluster(tree):
    async with planned(tree, range(3)) as (admin, plan):
        await tree.set("/ledgers/INSTANCEID", b"another", ANY_VERSION)
        tree.delays_s["/ledgers/INSTANCEID"] = 8
        with pytest.raises(WrongClusterError):
            await admin.delete_ledgers(plan)
    assert (tree.remaining(range(3)), undo_log.undo_files()) == ([0, 1, 2], [])


async def test_a_failed_sync_keeps_all_ledgers_that_share_it(tree, monkeypatch):
    def fail(_descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    async def fill_disk(_path):
        monkeypatch.setattr(os, "fsync", fail)

    async with planned(tree, range(6)) as (admin, plan):
        tree.before_delete[path_of(0)] = fill_disk
        tree.delays_s = dict.fromkeys(map(path_of, range(2, 6)), 5)
        result = await admin.delete_ledgers(plan)
    assert list(result.errors) == tree.remaining(range(6)) == [2, 3, 4, 5]
    assert set(map(type, result.errors.values())) == {NotRecordedError}


@pytest.mark.parametrize("after_s", [0.5, 1.005, 1.5, 2.5])
async def test_nothing_is_deleted_after_a_cancellation(tree, after_s):
    async with planned(tree, range(6)) as (admin, plan):
        tree.delays_s[path_of(5)] = 2
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(admin.delete_ledgers(plan), after_s)
        remaining = tree.remaining(range(6))
        await asyncio.sleep(60)
        assert tree.remaining(range(6)) == remaining != []


async def test_stray_nodes_are_deleted_before_their_parents(tree):
    paths = ("/ledgers/00/0000/backup", "/ledgers/00/0000/backup/old")
    async with planned(tree, [0], paths) as (admin, plan):
        await tree.create(paths[1], b"data", parents=True)
        assert (await admin.delete_ledgers(plan)).deleted == (0, *paths)
