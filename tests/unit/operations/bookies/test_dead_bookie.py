"""The decommission of a dead bookie, which may return or be in maintenance. No autorecovery runs."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import RefusedError
from bkctl.operations import BookKeeperAdmin, DecommissionResult, Notice, Progress
from bkctl.operations.bookies import decommission, evacuation
from bkctl.operations.bookies.recover import delete_cookies_unless_needed
from bkctl.types import LedgerId
from tests.support.maintenance import reserve
from tests.support.module_time import shorten_sleeps
from tests.unit.cli.small_cluster import SmallCluster, small_cluster

pytestmark = pytest.mark.slow

COOKIE = "/ledgers/cookies/b"


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SmallCluster]:
    with small_cluster(tmp_path_factory.mktemp("cluster"), 4) as cluster:
        cluster.ledger(1, sizes=(2, 2, 2), segments={0: "ab"})
        cluster.store("available/b", None)
        for name in "ab":
            cluster.store(f"cookies/{name}", b"cookie")
        cluster.keep("filled")
        yield cluster


@pytest.fixture
def cluster(shared: SmallCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> SmallCluster:
    """Ledger 1 is on a and b. Bookie b is down."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(evacuation, "_POLL_S", 0.01)
    shorten_sleeps(monkeypatch, decommission)
    shared.bring_back("filled")
    return shared


def test_one_command_replaces_a_dead_bookie_and_refuses_a_running_one(cluster: SmallCluster) -> None:
    refused = cluster.run("bookie", "decommission", "a", "--if-down", "--yes")
    assert (refused.code, "it is running" in refused.err) == (4, True)
    cluster.done("bookie decommission b --if-down --yes")
    assert COOKIE not in cluster.nodes()
    assert cluster["a"].entries[1] in (cluster["c"].entries.get(1), cluster["d"].entries.get(1))


def test_a_bookie_that_keeps_its_cookie_is_emptied_but_not_removed(cluster: SmallCluster) -> None:
    done = cluster.run("bookie", "decommission", "b", "--keep-cookie", "--yes", "-o", "json")
    [row] = json.loads(done.out)["items"]
    assert (done.code, row["state"], row["moved"]) == (0, "emptied", 1)
    assert COOKIE in cluster.nodes()
    assert cluster["a"].entries[1] in (cluster["c"].entries.get(1), cluster["d"].entries.get(1))


@pytest.mark.parametrize("registration", ["available/b", "available/readonly/b"])
async def test_it_stops_when_the_bookie_returns_during_the_moves(
    cluster: SmallCluster, registration: str
) -> None:
    moving = asyncio.Event()

    def on_progress(event: Progress | Notice) -> None:
        if isinstance(event, Progress) and "is re-replicating it" in event.detail:
            moving.set()

    async with (
        await BookKeeperAdmin.connect(cluster.uri) as admin,
        await BookKeeperAdmin.connect(cluster.uri) as worker,
    ):
        await worker._store.underreplication.prepare()
        assert await worker._store.underreplication.lock(LedgerId(1), "worker")
        plan, result = await admin.plan_decommission("b", only_if_down=True), DecommissionResult()
        running = asyncio.create_task(admin.decommission(plan, result=result, progress=on_progress))
        await moving.wait()
        await worker._store.tree.create(f"/ledgers/{registration}", parents=True)
        with pytest.raises(RefusedError, match="b is running again"):
            await running
    assert (result.removed, list(result.remaining), COOKIE in cluster.nodes()) == (False, [1], True)


@pytest.mark.parametrize(("only_if_down", "reason"), [(True, "running again"), (False, "made read-only")])
async def test_a_bookie_that_returns_during_the_last_scan_gets_its_cookie_back(
    cluster: SmallCluster, monkeypatch: pytest.MonkeyPatch, only_if_down: bool, reason: str
) -> None:
    async def delete_and_return(*arguments: Any) -> bool:
        deleted = await delete_cookies_unless_needed(*arguments)
        cluster.store("available/b", b"")
        return deleted

    monkeypatch.setattr(decommission, "delete_cookies_unless_needed", delete_and_return)
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        with pytest.raises(RefusedError, match=reason):
            await admin.decommission(await admin.plan_decommission("b", only_if_down=only_if_down))
    assert cluster.nodes()[COOKIE] == b"cookie"


async def test_a_bookie_in_maintenance_stays(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        plan = await admin.plan_decommission("b")
        await reserve(admin._store, "b")
        before = cluster.nodes()
        with pytest.raises(RefusedError, match="bkctl bookie maintenance stop b"):
            await admin.decommission(plan)
    assert cluster.nodes() == before


async def test_no_entry_is_given_up_that_a_bookie_in_maintenance_may_have(cluster: SmallCluster) -> None:
    cluster.store("available/a", None)
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        plan = await admin.plan_decommission("b")
        assert (await admin.plan_decommission_loss(plan, {1: [(0, None)]})).losses
        await reserve(admin._store, "a")
        with pytest.raises(RefusedError, match=r"may have the entries \(a\)"):
            await admin.plan_decommission_loss(plan, {1: [(0, None)]})
