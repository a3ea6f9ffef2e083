"""Maintenance, `disk offline` and decommissioning exclude each other where they must."""

import asyncio
import json
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest

from bkctl.errors import BookieHandleNotAvailableError, ConflictError, RefusedError
from bkctl.metadata.generations import timeline_path
from bkctl.operations.api.directories import DirectoryOperations
from bkctl.operations.bookies import decommission, space_check
from bkctl.operations.bookies.directories import LedgerDirectory
from bkctl.operations.bookies.reservations import Lease
from tests.conformance.tree_drivers import MemoryDriver
from tests.support.maintenance import use_loop_clock
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.operations.bookies.restartable import poll_quickly, restartable_cluster

pytestmark = pytest.mark.fault("F63")
NODE = f"{timeline_path('/ledgers')}/maintenance"


@asynccontextmanager
async def two_replicas(patch, driver=None, errors=()):
    """Ledger 0 is on b0 and b1. The first requests to take a directory offline raise `errors`."""
    errors = list(errors)
    poll_quickly(patch)
    async with restartable_cluster(driver or MemoryDriver(), 4) as cluster:

        async def take_offline(_self, bookie_id, path, _reason, *, dry_run):
            if not dry_run and errors:
                raise errors.pop()
            cluster.bookies[bookie_id].limbo |= not dry_run
            state = "offline" if cluster.bookies[bookie_id].limbo else "online"
            return LedgerDirectory(0, 2, path, path, state, "", None, 1, False)

        patch.setattr(DirectoryOperations, "_take_offline", take_offline)
        await cluster.ledger(["b0", "b1"], (2, 2), at=0)
        for name in "b0", "b1":
            cluster.store_entries(name, 0, range(10))
        yield cluster, await cluster.admin()


async def test_only_one_of_two_concurrent_directories_goes_offline(monkeypatch, driver):
    async with two_replicas(monkeypatch, driver) as (cluster, admin):
        other = await cluster.admin()
        calls = admin.take_directory_offline("b0", "/d"), other.take_directory_offline("b1", "/d")
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert set(map(type, results)) == {LedgerDirectory, RefusedError}
        assert await cluster.reserved() == []


async def test_a_request_without_a_response_keeps_its_reservation_until_it_is_repeated(monkeypatch):
    async with two_replicas(monkeypatch, errors=[BookieHandleNotAvailableError("timeout")]) as (
        cluster,
        admin,
    ):
        with pytest.raises(BookieHandleNotAvailableError):
            await admin.take_directory_offline("b0", "/d")
        assert not await admin.start_maintenance("b1")
        with pytest.raises(ConflictError, match="disk offline"):
            await admin.start_maintenance("b0", extend=True)
        assert "disk offline" in (await admin.plan_decommission("b0")).refusal
        assert (await cluster.store.maintenance.excused(), await cluster.delay_s()) == (set(), 0)
        await admin.take_directory_offline("b0", "/d")
        assert await cluster.reserved() == []


async def test_a_directory_goes_offline_during_the_maintenance_of_its_bookie(monkeypatch):
    async with two_replicas(monkeypatch) as (cluster, admin):
        await admin.start_maintenance("b0")
        assert (await admin.take_directory_offline("b0", "/d")).state == "offline"
        assert await cluster.store.maintenance.excused() == {"b0"}


async def test_force_needs_no_readable_reservations(monkeypatch):
    async with two_replicas(monkeypatch) as (cluster, admin):
        await cluster.store.tree.create(NODE, b"[", parents=True)
        assert (await admin.take_directory_offline("b0", "/d", force=True)).state == "offline"


async def test_a_decommission_reserves_its_bookie_before_it_makes_it_read_only(monkeypatch):
    async with two_replicas(monkeypatch) as (cluster, admin):

        async def make_read_only(*_):
            assert not await admin.start_maintenance("b1")
            raise RefusedError("no admin service")

        monkeypatch.setattr(space_check, "read_capacity", AsyncMock(return_value=None))
        monkeypatch.setattr(decommission, "_make_read_only", make_read_only)
        with pytest.raises(RefusedError, match="no admin service"):
            await admin.decommission(await admin.plan_decommission("b0"))
        assert await cluster.reserved() == []


@pytest.mark.parametrize("rewritten_by_an_earlier_release", [False, True])
async def test_a_check_is_repeated_if_a_whole_operation_ran_during_it(
    monkeypatch, rewritten_by_an_earlier_release
):
    async with two_replicas(monkeypatch) as (cluster, admin):
        checks, empty = [], json.dumps({"reservations": [], "delay": None}).encode()
        await cluster.store.tree.create(NODE, empty, parents=True)

        async def check(reserved):
            checks.append(reserved)
            if len(checks) == 1:
                await admin.take_directory_offline("b0", "/d")
                if rewritten_by_an_earlier_release:
                    await cluster.store.tree.set(NODE, empty, -1)

        async with Lease(cluster.store, "b1", "test", check).hold(None):
            assert checks == [set(), set()]


@pytest.mark.instant
async def test_a_lease_is_renewed_while_its_operation_runs(monkeypatch):
    use_loop_clock(monkeypatch)
    async with (
        FakeCluster(1).client() as client,
        Lease(client.metadata, "b1", "test", AsyncMock()).hold(None),
    ):
        for _ in range(1000):
            await asyncio.sleep(1)
        assert await client.metadata.maintenance.reserved() == {"b1"}
