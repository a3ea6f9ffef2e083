"""The bookie operations of BookKeeperAdmin, used as a program would use them."""

import inspect
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import bkctl.operations
from bkctl.errors import (
    BadInputError,
    ClientClosedError,
    ConflictError,
    CorruptDataError,
    NoSuchLedgerOnMetadataServerError,
    NotFoundError,
    RefusedError,
)
from bkctl.operations import (
    BlockingBookKeeperAdmin,
    BookKeeperAdmin,
    DecommissionResult,
    EntrySample,
    Notice,
    Progress,
)
from bkctl.operations.bookies import evacuation, recover
from bkctl.operations.metadata import undo_log, undo_records
from bkctl.types import LedgerId
from tests.support.maintenance import release, reserve
from tests.unit.cli.inspection_helpers import flip
from tests.unit.cli.small_cluster import SmallCluster, small_cluster

pytestmark = pytest.mark.slow

_EXAMPLE = Path(__file__).parents[4] / "examples/decommission_bookie.py"


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SmallCluster]:
    with small_cluster(tmp_path_factory.mktemp("cluster"), 4) as cluster:
        cluster.ledger(1, sizes=(2, 2, 2), segments={0: "ab"})
        cluster.ledger(2, sizes=(2, 2, 2), segments={0: "ac"})
        cluster.store("available/b", None)
        cluster.store("cookies/b", b"cookie")
        cluster.keep("filled")
        yield cluster


@pytest.fixture
def cluster(shared: SmallCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> SmallCluster:
    """Ledger 1 is on a and b, and ledger 2 on a and c. Bookie b is down, and d is empty."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(evacuation, "_POLL_S", 0.001)
    shared.bring_back("filled")
    for bookie in shared.bookies.values():
        bookie.free_bytes = 1 << 29
    return shared


async def members(admin: BookKeeperAdmin, ledger_id: int) -> set[str]:
    metadata = (await admin._store.ledgers.read(LedgerId(ledger_id))).value
    return {bookie_id for segment in metadata.segments for bookie_id in segment.ensemble}


async def test_a_decommission_is_planned_without_a_change_and_reports_progress(
    cluster: SmallCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        before, events = cluster.nodes(), list[Progress | Notice]()
        plan = await admin.plan_decommission("b")
        (move,) = await admin.preview_recovery(plan)
        assert (list(plan.ledgers.sizes), plan.refusal, move.ledger_id, move.bookie_id) == ([1], None, 1, "b")
        assert (cluster.nodes(), undo_log.undo_files()) == (before, [])

        result = await admin.decommission(plan, progress=events.append)
        assert (result.removed, result.moved, result.remaining, result.failed) == (True, 1, {}, [])
        assert "/ledgers/cookies/b" not in cluster.nodes()
        assert (await admin.verify_ledgers([1, 2])).ok
        moving = [event for event in events if isinstance(event, Progress) and event.step == "moving"]
        assert (moving[0].done, moving[-1].done, moving[-1].total, moving[-1].finished) == (0, 1, 1, True)
        assert capfd.readouterr().out == ""


async def test_a_decommission_has_one_undo_record_with_the_ledger_and_the_cookie(
    cluster: SmallCluster,
) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        await admin.decommission(await admin.plan_decommission("b"))
        (record,) = undo_records.list_undo_records()
        assert record.command == "BookKeeperAdmin.decommission"
        paths = [change.path for change in undo_records.read_changes(record)]
        assert paths == ["/ledgers/00/0000/L0001", "/ledgers/cookies/b"]


async def test_a_stale_decommission_plan_also_moves_newer_ledgers(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        plan = await admin.plan_decommission("b")
        cluster.ledger(3, sizes=(2, 2, 2), segments={0: "bc"})
        assert (await admin.decommission(plan)).moved == 2
        assert "b" not in await members(admin, 3)


@pytest.mark.parametrize("obstacle", ["too few", "too full"])
async def test_a_decommission_is_refused_if_the_others_cannot_take_over_any_more(
    cluster: SmallCluster, obstacle: str
) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        plan = await admin.plan_decommission("b")
        for name in "acd":
            if obstacle == "too full":
                cluster[name].free_bytes = 1
            elif name != "a":
                cluster.store(f"available/{name}", None)
        before, result = cluster.nodes(), DecommissionResult()
        refusal = (await admin.plan_decommission("b")).refusal
        assert (plan.refusal, bool(refusal)) == (None, True)
        with pytest.raises(RefusedError) as raised:
            await admin.decommission(plan, result=result)
        assert refusal in str(raised.value)
        assert (cluster.nodes(), result.removed) == (before, False)


async def test_a_running_bookie_that_cannot_be_made_read_only_stays(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        before = cluster.nodes()
        with pytest.raises(RefusedError, match="read-only"):
            await admin.decommission(await admin.plan_decommission("c"))
        assert {path: data for path, data in cluster.nodes().items() if path in before} == before
        assert (await admin.list_maintenance()).reservations == ()


async def test_a_decommission_gives_up_only_the_planned_loss(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        flip(cluster, "a", 1, 4)
        plan = await admin.plan_decommission("b")
        result = await admin.decommission(plan)
        assert (result.removed, result.failed, result.given_up, result.lost[1][0].first) == (
            False,
            [1],
            {},
            4,
        )

        plan = await admin.plan_decommission_loss(plan, {1: [(0, None)]})
        assert plan.accepted_loss == {1: [(4, 4)]}
        original = cluster["a"].entries[1][4]
        cluster.ledger(5, sizes=(2, 2, 2), segments={0: "ab"})
        flip(cluster, "a", 5, 8)
        result = await admin.decommission(plan)
        assert (result.removed, list(result.remaining), list(result.given_up)) == (False, [5], [1])
        assert (cluster["a"].entries[1][4], "/ledgers/cookies/b" in cluster.nodes()) == (original, True)


async def test_a_recovery_tolerates_a_ledger_that_was_deleted_after_the_plan(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        plan, finished = await admin.plan_recovery("a"), list[int]()
        cluster.write_metadata(1, None)
        result = await admin.recover_bookies(plan, on_ledger=lambda ledger_id, *_: finished.append(ledger_id))
        assert (result.outcomes, result.failed, sorted(finished)) == ({1: "deleted", 2: "ok"}, [], [1, 2])
        assert await members(admin, 2) == {"c", "d"}


@pytest.mark.parametrize("corrupt", [False, True])
async def test_a_recovery_restores_the_cookie_if_a_ledger_names_the_bookie_meanwhile(
    cluster: SmallCluster, monkeypatch: pytest.MonkeyPatch, corrupt: bool
) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        await admin.recover_bookies(await admin.plan_recovery(["b"]))
        cookies, notices = admin._store.cookies, list[Progress | Notice]()
        delete = cookies.delete

        async def name_the_bookie_first(*arguments: Any) -> None:
            cluster.ledger(3, sizes=(2, 2, 2), segments={0: "bc"})
            if corrupt:
                cluster.store("00/0000/L0003", b"corrupt")
            await delete(*arguments)

        monkeypatch.setattr(cookies, "delete", name_the_bookie_first)
        await recover.delete_unused_cookies(admin._store, frozenset(["b"]), notices.append)
        assert "/ledgers/cookies/b" in cluster.nodes()
        assert "a ledger may need the bookie again" in str(notices)


async def test_the_cookie_is_restored_if_the_scan_after_its_deletion_fails(
    cluster: SmallCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: Any, **__: Any) -> None:
        raise CorruptDataError("the listing ended early")

    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        plan = await admin.plan_decommission("b")
        monkeypatch.setattr(recover, "find_affected_ledgers", fail)  # only the last scan is in this module
        with pytest.raises(CorruptDataError, match="ended early"):
            await admin.decommission(plan)
        assert "b" not in await members(admin, 1)
        assert "/ledgers/cookies/b" in cluster.nodes()


async def test_an_empty_selection_of_ledgers_does_not_mean_all_ledgers(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        assert (await admin.plan_recovery(["a"], ledgers=[])).ledgers.sizes == {}
        assert await admin.check_replication([]) == []


async def test_corrupt_metadata_fails_a_recovery(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        cluster.store("00/0000/L0001", b"corrupt")
        result = await admin.recover_bookies(await admin.plan_recovery("b"))
        assert (result.failed, bool(result.reason(1))) == ([1], True)


async def test_a_ledger_is_checked_and_re_replicated_on_demand(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        checks = await admin.check_replication([1, 2, 99])
        assert [check.state for check in checks] == ["incomplete", "whole", "gone"]
        assert [(each.bookie_id, each.lost, each.entries) for each in checks[0].missing] == [("b", True, 10)]
        result = await admin.replicate(await admin.plan_replication([1, 2, 99]))
        assert (result.outcomes, result.unfinished) == ({1: "restored", 2: "whole", 99: "gone"}, [])


async def test_a_loss_needs_the_lost_bookie_declared_and_an_unchanged_ledger(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        flip(cluster, "a", 1, 4)
        with pytest.raises(RefusedError, match="--lost-bookie b"):
            await admin.plan_loss_acceptance(1)
        plan = await admin.plan_loss_acceptance(1, lost_bookies="b")
        await admin._store.underreplication.prepare()
        async with await BookKeeperAdmin.connect(cluster.uri) as worker:
            assert await worker._store.underreplication.lock(LedgerId(1), "worker")
            with pytest.raises(ConflictError):
                await admin.accept_loss(plan)
        assert list((await admin.accept_loss(plan)).entries) == [4]
        assert "b" not in await members(admin, 1)
        assert not (await admin.plan_loss_acceptance(1)).loss


@pytest.mark.parametrize("operation", ["rebalance", "recover"])
@pytest.mark.parametrize(("option", "everywhere"), [("collect_garbage", True), ("collect_if_short", False)])
async def test_only_collect_garbage_frees_every_source(cluster, operation, option, everywhere):
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        with patch("bkctl.operations.bookies.gc.free_moved_replicas") as free:
            if operation == "recover":
                await admin.recover_bookies(await admin.plan_recovery("b"), **{option: True})
            else:
                cluster.write_metadata(1, None)
                cluster["a"].free_bytes = 1 << 20
                await admin.rebalance(await admin.plan_rebalance(max_skew=0.05), **{option: True})
    assert free.await_args.kwargs == {"everywhere": everywhere}


async def test_a_stale_rebalance_plan_skips_a_ledger_that_is_under_replicated_now(
    cluster: SmallCluster,
) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        cluster.write_metadata(1, None)
        cluster["a"].free_bytes = 1 << 20
        plan = await admin.plan_rebalance(max_skew=0.05)
        assert ([move.target for move in plan.balance.moves], list(plan.sizes)) == (["d"], [2])
        markers = admin._store.underreplication
        await markers.prepare()
        await markers.add_missing(LedgerId(2), ["c"], 1)
        assert (await admin.rebalance(plan)).outcomes == {2: "skipped"}
        (check,) = await admin.check_replication(clear_markers=True)
        assert check.cleared
        assert (await admin.rebalance(plan)).outcomes == {2: "ok"}
        assert await members(admin, 2) == {"c", "d"}


async def test_a_stop_check_is_false_if_a_last_replica_would_go(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        refused = await admin.check_stop("a", for_restart=True)
        assert not refused
        assert [(each.ledger_id, each.reason) for each in refused.blocking_ledgers] == [(1, "last_copy")]
        assert (await admin.check_stop(["d"])).ok


async def test_a_verification_reports_a_corrupt_replica(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        flip(cluster, "c", 2, 3)
        result = await admin.verify_ledgers([2])
        ((ledger_id, bad),) = result.bad_ranges
        assert (result.ok, ledger_id, bad.bookie_id, bad.first, bad.fault) == (False, 2, "c", 3, "digest")
        assert (await admin.verify_ledgers([2], sample=EntrySample(count=2))).entries == 2


async def test_a_replacement_is_refused_if_the_old_bookie_has_returned(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        plan = await admin.plan_replacement("b", "d")
        assert list((await admin.replace_bookie(plan)).unchanged) == [1]  # d does not have the entries
        cluster["d"].entries[1] = dict(cluster["b"].entries[1])
        cluster.store("available/b", b"")
        with pytest.raises(RefusedError):
            await admin.replace_bookie(plan)
        cluster.store("available/b", None)
        assert (await admin.replace_bookie(plan)).replaced == [1]
        assert await members(admin, 1) == {"a", "d"}


async def test_probes_and_pings_leave_no_ledger_and_no_undo_record(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        probe = await admin.probe("a", write=True, within_s=60)
        assert (probe.state, probe.registered, probe.write_ms is None) == ("ok", "rw", False)
        assert (await admin.probe("b", within_s=60)).state == "unreachable"
        ping = await admin.ping(count=2, interval_s=0, write=True)
        assert (len(ping.latencies), {each.answered for each in ping.latencies}) == (3 * 4, {2})
        cases = (await admin.self_test()).cases
        assert [(case.name, case.state) for case in cases[-2:]] == [("b", "lost"), ("ensemble", "ok")]
        assert [ledger_id async for ids in admin._store.ledgers.ranges(print) for ledger_id in ids] == [1, 2]
        assert undo_log.undo_files() == []


async def test_bad_arguments_are_rejected_before_anything_changes(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        plan, before = await admin.plan_decommission("b"), cluster.nodes()
        for call in (
            lambda: admin.plan_decommission("no/id"),
            lambda: admin.plan_decommission(3181),
            lambda: admin.decommission(plan, grace_s=-1),
            lambda: admin.decommission(plan, bytes_per_second=float("nan")),
            lambda: admin.plan_decommission_loss(plan, {1: [(5, 4)]}),
            lambda: admin.plan_rebalance(max_skew=10),
            lambda: admin.check_stop([]),
            lambda: admin.plan_replacement("a", "a"),
        ):
            with pytest.raises(BadInputError):
                await call()
        with pytest.raises(NotFoundError):
            await admin.plan_decommission("unknown")
        assert cluster.nodes() == before


def test_every_exported_name_can_be_imported_and_is_documented() -> None:
    for name in bkctl.operations.__all__:
        exported: Any = getattr(bkctl.operations, name)
        assert not inspect.isclass(exported) or not exported.__doc__.startswith(f"{name}("), name


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_the_blocking_admin_works_but_not_in_a_forked_child(cluster: SmallCluster) -> None:
    with BlockingBookKeeperAdmin(cluster.uri) as admin:
        if (child := os.fork()) == 0:
            try:
                admin.plan_decommission("b")
            except ClientClosedError:
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0
        assert admin.decommission(admin.plan_decommission("b")).removed
    with pytest.raises(ClientClosedError):
        admin.plan_decommission("a")


@pytest.mark.system
def test_the_example_backs_up_and_decommissions_without_the_command_line(
    cluster: SmallCluster, tmp_path: Path
) -> None:
    program = (
        "import atexit, runpy, sys; del sys.argv[0];"
        "cli = lambda: [m for m in sys.modules if f'{m}.'.startswith(('bkctl.cli.', 'typer.', 'click.'))];"
        "atexit.register(lambda: print(cli())); runpy.run_path(sys.argv[0], run_name='__main__')"
    )
    backup = tmp_path / "metadata.gz"
    done = subprocess.run(
        [sys.executable, "-c", program, _EXAMPLE, cluster.uri, "b", backup], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[-2:] == ["removed b after moving 1 ledger(s)", "[]"]
    assert "/ledgers/cookies/b" not in cluster.nodes()
    assert backup.stat().st_size > 0


async def test_a_bookie_in_maintenance_is_not_decommissioned(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        await reserve(admin._store, "b")
        plan = await admin.plan_decommission("b")
        assert "ann@ops has put it into maintenance" in plan.refusal
        with pytest.raises(RefusedError, match="bkctl bookie maintenance stop b"):
            await admin.decommission(plan)
        assert await members(admin, 1) == {"a", "b"}
        assert "/ledgers/cookies/b" in cluster.nodes()
        await release(admin._store, "b")
        assert (await admin.plan_decommission("b")).refusal is None


async def test_a_recovery_of_selected_ledgers_fails_if_one_does_not_exist(cluster: SmallCluster) -> None:
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        assert list((await admin.plan_recovery("b", ledgers=[1, 2])).ledgers.sizes) == [1]
        with pytest.raises(NoSuchLedgerOnMetadataServerError, match="99"):
            await admin.plan_recovery("b", ledgers=[1, 99])
