"""Rolling restarts of scripted bookies: the gate, the proof of a restart, failures and resuming."""

import asyncio
import random
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from bkctl.errors import ConflictError, NotFoundError, RefusedError, RestartError
from bkctl.formats.cookie import make_cookie
from bkctl.formats.maintenance import RestartStep
from bkctl.metadata import restart_progress
from bkctl.metadata.drivers import memory
from bkctl.metadata.maintenance import delay_path
from bkctl.operations import Notice, Progress, RollingRestartResult
from bkctl.operations.bookies import restart_command, rolling_restart
from bkctl.operations.bookies.stop_cache import SettledLedgers
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, EntryId, LedgerId, Segment
from tests.conformance.tree_drivers import Driver, MemoryDriver
from tests.support.sweeps import sweep
from tests.unit.operations.bookies.restartable import RestartableCluster, poll_quickly, restartable_cluster

pytestmark = pytest.mark.slow

ALL = ["b0", "b1", "b2", "b3"]
Restart = Callable[[BookieId], Awaitable[object]]


@pytest.fixture(autouse=True)
def quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    poll_quickly(monkeypatch)


@asynccontextmanager
async def four_bookies(driver: Driver | None = None) -> AsyncIterator[RestartableCluster]:
    """Ledgers 10 to 19 are closed, and ledger 20 is open."""
    async with restartable_cluster(driver or MemoryDriver(), 4) as cluster:
        for ledger_id in range(10, 21):
            await cluster.ledger(ALL[ledger_id % 2 :][:3], closed=ledger_id < 20, at=ledger_id)
        yield cluster


async def roll(
    cluster: RestartableCluster, restart: Restart | None = None, **options: Any
) -> RollingRestartResult:
    admin = await cluster.admin()
    plan = await admin.plan_rolling_restart(restart or cluster.restart)
    return await admin.rolling_restart(plan, pause_s=0, **options)


def outcomes(result: RollingRestartResult) -> list[str]:
    return [each.outcome for each in result.bookies.values()]


def after(cluster: RestartableCluster, name: str, change: Callable[[], Awaitable[object]]) -> Restart:
    """Return a restart that also makes a change when it has restarted `name`."""

    async def restart(bookie_id: BookieId) -> None:
        await cluster.restart(bookie_id)
        if bookie_id == name:
            await change()

    return restart


def expire_when_waiting(patch: pytest.MonkeyPatch) -> Callable[[Progress | Notice], None]:
    """Return a progress callback that moves the run's clock past its deadline once the run has to wait."""
    offset_s, start = 0.0, rolling_restart.RollingRestart.__init__

    def with_clock(run: rolling_restart.RollingRestart, *arguments: Any) -> None:
        start(run, *arguments)
        run._clock = lambda: offset_s

    def on_event(event: Progress | Notice) -> None:
        nonlocal offset_s
        waits = isinstance(event, Progress) and event.step.startswith("waiting") and event.detail
        if waits or str(event).startswith("waiting: "):
            offset_s += 1000

    patch.setattr(rolling_restart.RollingRestart, "__init__", with_clock)
    return on_event


async def test_each_bookie_restarts_under_its_own_reservation_and_only_one_scan_is_full(
    driver: Driver,
) -> None:
    async with four_bookies(driver) as cluster:
        seen = []

        async def restart(bookie_id: BookieId) -> None:
            seen.append((await cluster.reserved(), await cluster.delay_s()))
            await cluster.restart(bookie_id)

        result = await roll(cluster, restart)
        assert result, result.error
        assert seen == [([name], 901) for name in ALL]
        assert [each.ledgers_read for each in result.bookies.values()] == [11, 1, 1, 1]
        assert (await cluster.reserved(), await cluster.delay_s()) == ([], 0)
        assert (await cluster.store.tree.get(delay_path("/ledgers"))).stat.version == 2, (
            "raised and restored once"
        )
        assert (await (await cluster.admin()).plan_rolling_restart(restart)).resumed is None


@pytest.mark.parametrize("change", ["created with a low id", "marked", "ensemble change"])
async def test_a_ledger_that_changes_meanwhile_stops_the_run(change: str) -> None:
    async with four_bookies() as cluster:

        async def make() -> None:
            if change == "created with a low id":
                await cluster.ledger(["b2"], (1, 1), at=3)
            elif change == "marked":
                lacking = [BookieId("b0"), BookieId("b1")]
                await cluster.store.underreplication.add_missing(LedgerId(10), lacking, 1)
            else:
                found = await cluster.store.ledgers.read(LedgerId(20))
                segment = Segment(EntryId(0), (BookieId("x"), BookieId("y"), BookieId("b2")))
                await cluster.store.ledgers.write(
                    LedgerId(20), found.value.with_segments((segment,)), found.version
                )

        result = await roll(cluster, after(cluster, "b1", make))
        assert outcomes(result) == ["restarted", "restarted", "failed", "pending"]
        assert isinstance(result.error, RefusedError)
        assert "last_copy" in str(result.error)
        assert (await cluster.reserved(), await cluster.delay_s()) == ([], 0)


async def test_every_check_knows_the_ensemble_size_of_the_newest_ledger() -> None:
    async with restartable_cluster(MemoryDriver(), 3) as cluster:
        await cluster.ledger(ALL[:3], closed=True, at=10)
        admin = await cluster.admin()
        checks = await admin.preview_rolling_restart(await admin.plan_rolling_restart(cluster.restart))
        assert [[each.reason for each in check.reasons] for check in checks.values()] == [["new_ledgers"]] * 3
        settled = SettledLedgers()
        for _ in range(2):
            groups = settled.scan(cluster.store, frozenset(ALL), print, skip=True)
            assert [ledger_id async for group in groups for ledger_id, _ in group] == [10]


@pytest.mark.system
@pytest.mark.parametrize("seed", range(3))
async def test_a_preview_with_one_scan_equals_a_check_of_each_bookie(seed: int) -> None:
    rng = random.Random(seed)
    async with restartable_cluster(MemoryDriver(), 4) as cluster:
        for _ in range(8):
            size = rng.randint(1, 3)
            ensemble = rng.sample(ALL, size)
            ledger_id = await cluster.ledger(
                ensemble, (size, rng.randint(1, size)), closed=rng.random() < 0.7
            )
            if rng.random() < 0.3:
                await cluster.store.underreplication.add_missing(ledger_id, ensemble[:1], 1)
        admin = await cluster.admin()
        checks = await admin.preview_rolling_restart(await admin.plan_rolling_restart(cluster.restart))
        assert checks == {each: await admin.check_stop([each], for_restart=True) for each in ALL}
        assert not all(checks.values())


async def test_a_replica_that_moved_to_a_bookie_that_is_down_forces_a_full_scan() -> None:
    async with four_bookies() as cluster:
        ledger_id = await cluster.ledger(["b0", "b2"], (2, 2))

        async def move() -> None:
            await cluster.add("new")
            found = await cluster.store.ledgers.read(ledger_id)
            segment = Segment(EntryId(0), (BookieId("new"), BookieId("b2")))
            await cluster.store.ledgers.write(ledger_id, found.value.with_segments((segment,)), found.version)
            await cluster.stop("new")

        result = await roll(cluster, after(cluster, "b1", move))
        assert (cluster.restarted, "last_copy" in str(result.error)) == (["b0", "b1"], True)


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("nothing happens", "has not restarted"),
        ("stays down", "is not registered"),
        ("read-only", "is read-only"),
        ("lost its disk", "restoring entries"),
        ("crashes another", "because bookie b3 is down"),
    ],
)
async def test_a_bookie_that_is_not_proved_healthy_stops_the_run(
    monkeypatch: pytest.MonkeyPatch, fault: str, message: str
) -> None:
    async with four_bookies() as cluster:

        async def restart(name: BookieId) -> None:
            if fault != "nothing happens":
                await cluster.stop(name)
            if fault not in ("nothing happens", "stays down"):
                await cluster.start(
                    name, parent="available/readonly" if fault == "read-only" else "available"
                )
            cluster.bookies[name].limbo = fault == "lost its disk"
            if fault == "crashes another":
                await cluster.stop("b3")

        on_event = expire_when_waiting(monkeypatch)
        result = await roll(cluster, restart, progress=on_event)
        assert message in str(result.error)
        assert outcomes(result)[-2:] == ["pending", "pending"]
        assert await cluster.reserved() == (["b0"] if fault in ("nothing happens", "stays down") else [])
        if fault == "nothing happens":
            await (await cluster.admin()).stop_maintenance("b0")
        if fault != "crashes another":
            again = await roll(cluster, restart, progress=on_event)
            assert (message in str(again.error), outcomes(again)[0]) == (True, "failed")


async def test_a_run_that_leaves_out_a_stopped_bookie_is_incomplete() -> None:
    async with four_bookies() as cluster:
        admin = await cluster.admin()
        await admin._store.cookies.create(BookieId("gone"), make_cookie("gone", ["/j"], ["/l"], None))
        result = await roll(cluster)
        assert (outcomes(result), result.down) == (["restarted"] * 4, ("gone",))
        assert (result.is_finished, bool(result)) == (True, False)
        assert (await admin.plan_rolling_restart(cluster.restart, ALL)).down == ()


async def test_a_failed_command_is_repeated_and_not_while_its_bookie_is_down() -> None:
    async with four_bookies() as cluster:

        async def fail(name: BookieId) -> None:
            await cluster.stop(name)
            raise RestartError("the installation failed")

        assert outcomes(await roll(cluster, fail)) == ["failed", "pending", "pending", "pending"]
        assert await cluster.reserved() == ["b0"]
        with pytest.raises(RefusedError, match="bookie b0 is down"):
            await roll(cluster)
        await cluster.start("b0")
        assert await roll(cluster)
        assert cluster.restarted == ALL


@pytest.mark.parametrize("stopped", [False, True])
async def test_an_interrupted_run_resumes_without_restarting_a_bookie_twice(stopped: bool) -> None:
    async with four_bookies() as cluster:
        reached = asyncio.Event()

        async def hang(name: BookieId) -> None:
            if name != "b1":
                return await cluster.restart(name)
            if stopped:
                await cluster.stop(name)
            reached.set()
            await asyncio.Event().wait()
            return None

        first = asyncio.create_task(roll(cluster, hang))
        await reached.wait()
        await cancel([first])
        assert (await cluster.reserved(), await cluster.delay_s()) == (["b1"], 901)
        if stopped:
            await cluster.start("b1")
        else:
            await (await cluster.admin()).stop_maintenance("b1")
        result = await roll(cluster)
        assert outcomes(result) == [
            "earlier",
            "earlier" if stopped else "restarted",
            "restarted",
            "restarted",
        ]
        assert cluster.restarted == (["b0", "b2", "b3"] if stopped else ALL)
        assert (await cluster.reserved(), await cluster.delay_s()) == ([], 0)


async def test_another_command_or_an_old_record_does_not_resume_by_itself(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with four_bookies() as cluster:
        admin = await cluster.admin()
        with pytest.raises(NotFoundError):
            await admin.plan_rolling_restart("true {port}", resume=True)
        stale = await admin.plan_rolling_restart(cluster.restart)
        assert not await roll(cluster, after(cluster, "b0", lambda: cluster.ledger(["b1"], (1, 1))))
        with pytest.raises(ConflictError, match="ran after this one was planned"):
            await admin.rolling_restart(stale)
        with pytest.raises(ConflictError, match="has restarted 1 of 4"):
            await admin.plan_rolling_restart("true {port}")
        assert (await admin.plan_rolling_restart("true {port}", resume=True)).remaining == ALL[1:]
        assert (await admin.plan_rolling_restart("true {port}", start_over=True)).remaining == ALL
        now_ms = memory.now_ms()
        monkeypatch.setattr(memory, "now_ms", lambda: now_ms + 86_400_001)
        assert (await (await cluster.admin()).plan_rolling_restart(cluster.restart)).remaining == ALL


async def test_a_second_rolling_restart_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restart_progress, "_EXPIRY_MARGIN", 0)
    monkeypatch.setattr(restart_progress, "_EXPIRY_SLACK_S", 0.01)
    async with four_bookies() as cluster:

        async def compete() -> None:
            with pytest.raises(ConflictError, match="another rolling restart is running"):
                await roll(cluster)
            assert await cluster.reserved() == ["b1"]

        assert await roll(cluster, after(cluster, "b1", compete))
        assert cluster.restarted == ALL


async def test_a_run_survives_the_loss_of_its_session() -> None:
    async with four_bookies() as cluster:
        admin = await cluster.admin()
        restart = after(cluster, "b1", lambda: cluster.driver.lose_session(admin._store.tree))
        assert await admin.rolling_restart(await admin.plan_rolling_restart(restart), pause_s=0)
        assert (cluster.restarted, await cluster.delay_s()) == (ALL, 0)


async def test_the_run_waits_for_the_maintenance_of_another_operator() -> None:
    async with four_bookies() as cluster:
        other, waiting = await cluster.admin(), asyncio.Event()
        await other.start_maintenance("b2")

        def on_event(event: Progress | Notice) -> None:
            if "in maintenance: b2" in str(event):
                waiting.set()

        running = asyncio.create_task(roll(cluster, progress=on_event))
        await waiting.wait()
        assert cluster.restarted == []
        await other.stop_maintenance("b2")
        assert await running


@pytest.mark.parametrize("successor", ["apache", "bkctl", "apache, and an operator disables autorecovery"])
async def test_the_auditor_is_last_and_only_an_apache_successor_is_paused(successor: str) -> None:
    async with four_bookies() as cluster:
        settings, paused = cluster.store.underreplication, []
        await cluster.vote("b1")
        await cluster.vote("b2", keeper=successor == "bkctl")

        async def restart(name: BookieId) -> None:
            await cluster.restart(name)
            if await settings.disabled_stat() is not None:
                paused.append(name)
                if "operator" in successor:
                    await settings.set_enabled(on=False)

        assert await roll(cluster, restart)
        assert (cluster.restarted, paused) == (
            ["b0", "b2", "b3", "b1"],
            [] if successor == "bkctl" else ["b1"],
        )
        assert (await settings.disabled_stat() is not None) == ("operator" in successor)


async def test_a_plan_rejects_commands_that_are_ambiguous_or_unsafe() -> None:
    async with four_bookies() as cluster:
        admin = await cluster.admin()
        with pytest.raises(RefusedError, match="could stop both at once"):
            await admin.plan_rolling_restart("ssh {host} restart", "b0")
        await cluster.stop("b3")
        await cluster.start("b3", host="-v")
        with pytest.raises(RefusedError, match="misinterpret"):
            await admin.plan_rolling_restart("ssh {host} restart {port}")
        assert (await admin.plan_rolling_restart("restart {bookie}")).steps[3].command == ("restart", "b3")


@pytest.mark.fault("F63")
@pytest.mark.parametrize("end", ["restart", "expiry", "release"])
@sweep("start_over", [False, True])
async def test_no_run_continues_beside_a_command_with_an_unknown_outcome(monkeypatch, start_over, end):
    async with four_bookies() as cluster:
        admin = await cluster.admin()
        assert not await admin.rolling_restart(await admin.plan_rolling_restart("sh -c 'exit 255' {port}"))
        plan = await admin.plan_rolling_restart(cluster.restart, start_over=start_over)
        with monkeypatch.context() as patch, pytest.raises(ConflictError, match="may still stop bookie b0"):
            await admin.rolling_restart(plan, progress=expire_when_waiting(patch))
        assert (await cluster.reserved(), cluster.restarted) == (["b0"], [])
        if end == "restart":
            await cluster.restart("b0")
        elif end == "release":
            await admin.stop_maintenance("b0")
        else:
            now_ms = memory.now_ms()
            monkeypatch.setattr(memory, "now_ms", lambda: now_ms + 1_000_000)
        assert await (await cluster.admin()).rolling_restart(plan, pause_s=0)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the scope of process ids")
async def test_a_restart_by_hand_does_not_prove_that_a_command_has_ended(monkeypatch):
    async with four_bookies() as cluster:
        progress = restart_progress.RestartProgress(cluster.store.tree, "/ledgers", "")
        process = await asyncio.create_subprocess_exec("cat", stdin=asyncio.subprocess.PIPE)
        assert not await roll(cluster, "sh -c 'exit 255' {port}")
        record, name = await progress.read(), f"{process.pid}@{restart_command._pid_namespace()}"
        await progress.write(record._replace(current=RestartStep(*record.current[:3], process=name)))
        await progress.unlock()
        await cluster.restart("b0")
        with monkeypatch.context() as patch, pytest.raises(ConflictError, match="may still stop bookie b0"):
            await roll(cluster, progress=expire_when_waiting(patch))
        await process.communicate(b"\n")
        assert not restart_command.has_exited(f"{process.pid}@another-machine")
        assert outcomes(await roll(cluster)) == ["earlier", *["restarted"] * 3]


async def test_a_bookie_that_is_decommissioned_meanwhile_is_skipped():
    async with four_bookies() as cluster:

        async def decommission():
            await cluster.stop("b4")
            await cluster.start("b4", parent="available/readonly")
            await cluster.store.tree.delete("/ledgers/cookies/b4", -1)

        await cluster.add("b4")
        assert await roll(cluster, after(cluster, "b0", decommission))
        assert cluster.restarted == ALL


@pytest.mark.fault("F65")
async def test_the_run_releases_the_previous_bookie_while_it_waits_for_its_missed_entries():
    async with four_bookies() as cluster:
        ledger_id, waiting = await cluster.ledger(["b0", "b1"], (2, 1)), asyncio.Event()
        cluster.store_entries("b1", ledger_id, range(10))
        running = asyncio.create_task(
            roll(cluster, progress=lambda event: "lacking entries: b0" in str(event) and waiting.set())
        )
        await waiting.wait()
        assert (cluster.restarted, await cluster.reserved()) == (["b0"], [])
        cluster.store_entries("b0", ledger_id, range(10))
        assert await running


@pytest.mark.fault("F65")
async def test_a_loss_no_longer_delays_the_run_once_its_ledger_has_moved():
    async with restartable_cluster(MemoryDriver(), 4) as cluster:
        ledger_id, waiting = await cluster.ledger(["b0", "b1"], (2, 2)), asyncio.Event()
        cluster.bookies["b0"].limbo = True
        running = asyncio.create_task(
            roll(cluster, progress=lambda event: "restoring entries" in repr(event) and waiting.set())
        )
        await waiting.wait()
        found = await cluster.store.ledgers.read(ledger_id)
        moved = found.value.with_segments((Segment(0, ("b2", "b1")),))
        await cluster.store.ledgers.write(ledger_id, moved, found.version)
        assert await running
