"""Rolling restarts of two Apache and three bkctl bookies under write load, beside Apache's auditor."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path

import pytest

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.writer import LedgerWriter
from bkctl.metadata.restart_progress import RestartProgress
from bkctl.operations import BookKeeperAdmin
from bkctl.types import LedgerId
from tests.interop.apache import SESSION_MS, Apache, JavaBookie, running
from tests.interop.autorecovery import NO_CHECKS, REPAIR_S
from tests.interop.mixed import Bookie, assert_quiet
from tests.interop.payload import payload
from tests.support.bookie_process import BookieProcess
from tests.support.command_line import CommandLine, children, kill
from tests.support.polling import eventually_async

_AUTORECOVERY = {"autoRecoveryDaemonEnabled": "true", "rwRereplicateBackoffMs": 200, **NO_CHECKS}
_SIZE = 100


class Cluster:
    """j1, j2 and b1 run autorecovery, and j1 is the auditor. The test does the work of the command."""

    def __init__(self, apache: Apache, uri: str, home: Path) -> None:
        self.uri, self.home = uri, home
        self.line = CommandLine.below(home)
        self.command = (
            f"sh -c 'cd {home}; touch {{bookie}}.asked; until rm {{bookie}}.done; do sleep 0.2; done'"
        )
        self.bookies: dict[str, Bookie] = {
            name: JavaBookie(apache, uri, home / name, name, _AUTORECOVERY) for name in ("j1", "j2")
        }
        self.bookies["b1"] = self.bkctl_bookie(
            "b1", *(f"{key}={value}" for key, value in _AUTORECOVERY.items())
        )
        self.bookies |= {name: self.bkctl_bookie(name) for name in ("b2", "b3")}

    def bkctl_bookie(self, name: str, *settings: str, port: int = 0) -> BookieProcess:
        return BookieProcess(
            self.uri, self.home / name, name, (f"zkTimeout={SESSION_MS}", *settings), port=port
        )

    async def stop_when_asked(self, name: str) -> None:
        async def asked() -> bool:
            return (self.home / f"{name}.asked").exists()

        await eventually_async(asked, f"the command for {name} runs", REPAIR_S)
        assert [path.stem for path in self.home.glob("*.asked")] == [name]
        (self.home / f"{name}.asked").unlink()
        await asyncio.to_thread(self.bookies[name].stop)

    async def finish_restart(self, name: str) -> None:
        await asyncio.to_thread(self.bookies[name].start)
        (self.home / f"{name}.done").touch()

    async def kill_midway(self, client: BookKeeper, restarted: list[str], stopped: str, *others: str) -> None:
        """Run the command line, and kill it and its command while `stopped` is down."""
        words = "cluster", "rolling-restart", "--exec", self.command, "--pause", "0", "--yes", "-u", self.uri
        process = self.line.start(*words, *restarted, stopped, *others)
        for name in restarted:
            await self.stop_when_asked(name)
            await self.finish_restart(name)
        await self.stop_when_asked(stopped)
        command = children(process.pid)
        process.kill()
        kill(command)
        store = client.metadata
        assert list(await store.maintenance.active()) == [stopped]
        assert await store.underreplication.lost_bookie_delay_s() == 901

    def end(self) -> None:
        self.line.end_all()
        for bookie in self.bookies.values():
            if bookie.process is not None:
                bookie.kill()


@pytest.fixture(scope="module")
def cluster(
    apache: Apache, new_cluster: Callable[..., str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    cluster = Cluster(apache, new_cluster(), tmp_path_factory.mktemp("rolling"))

    async def elected() -> None:
        async with await BookKeeper.connect(cluster.uri, session_timeout_ms=SESSION_MS) as client:
            await eventually_async(client.metadata.underreplication.auditor, "j1 is the auditor", REPAIR_S)

    first, *others = cluster.bookies.values()
    with ExitStack() as stack:
        stack.callback(cluster.end)
        stack.enter_context(running([first]))
        asyncio.run(elected())
        stack.enter_context(running(others))
        yield cluster
    assert_quiet(list(cluster.bookies.values()))


async def abandon(task: "asyncio.Task[object]") -> None:
    """Cancel a rolling restart until it ends, because the first cancellation waits for its command."""
    while task.cancel():
        await asyncio.wait([task], timeout=1)


async def closed_ledgers(client: BookKeeper) -> list[LedgerId]:
    """Write closed ledgers until each bookie has some."""
    ledger_ids, used = list[LedgerId](), set[str]()
    while len(used) < 5:
        async with await client.create_ledger(
            ensemble_size=3, write_quorum_size=3, ack_quorum_size=3
        ) as ledger:
            await ledger.append_many([payload(entry_id, _SIZE) for entry_id in range(20)])
        ledger_ids.append(ledger.ledger_id)
        used |= ledger_bookies((await client.metadata.ledgers.read(ledger.ledger_id)).value)
    return ledger_ids


@asynccontextmanager
async def write_load(client: BookKeeper) -> AsyncIterator[None]:
    """Add to two ledgers until the block ends, and then read every entry. A failed add fails the block."""
    ended = asyncio.Event()

    async def write(ledger: LedgerWriter) -> None:
        count = 0
        while not ended.is_set():
            assert await ledger.append(payload(count, _SIZE)) == count
            count += 1
            await asyncio.sleep(0.05)
        await ledger.close()
        async with await client.open_ledger(ledger.ledger_id) as reader:
            entries = await reader.read(0, count - 1)
        assert [entry.payload for entry in entries] == [payload(number, _SIZE) for number in range(count)]

    async with asyncio.TaskGroup() as group:
        for write_quorum_size in (2, 3):
            ledger = await client.create_ledger(
                ensemble_size=3, write_quorum_size=write_quorum_size, ack_quorum_size=2
            )
            group.create_task(write(ledger))
        yield
        ended.set()


async def test_a_killed_run_resumes_and_no_add_fails_and_no_ledger_is_marked(cluster: Cluster) -> None:
    async with await BookKeeper.connect(cluster.uri, session_timeout_ms=SESSION_MS) as client:
        store, admin = client.metadata, BookKeeperAdmin.from_client(client)
        settings, ledger_ids = store.underreplication, await closed_ledgers(client)

        async def unlocked() -> bool:
            return await RestartProgress(store.tree, store.root, "").holder() is None

        async def j2_is_auditor() -> bool:
            return (await settings.auditor() or [""])[0] == "j2"

        await eventually_async(
            lambda: store.tree.exists(f"{store.root}/underreplication/ledgers"), "it is set up"
        )
        before = [await store.ledgers.read(ledger_id) for ledger_id in ledger_ids]
        async with write_load(client), AsyncExitStack() as stack:
            await cluster.kill_midway(client, ["j2"], "b1", "j1", "b2", "b3")
            await asyncio.to_thread(cluster.bookies["b1"].start)
            await eventually_async(unlocked, "the session of the killed process has expired")
            plan = await admin.plan_rolling_restart(cluster.command)
            resumed = asyncio.create_task(admin.rolling_restart(plan, pause_s=0))
            stack.push_async_callback(abandon, resumed)
            for name in ("b2", "b3"):
                await cluster.stop_when_asked(name)
                assert await settings.disabled_stat() is None
                await cluster.finish_restart(name)
            await cluster.stop_when_asked("j1")
            await eventually_async(j2_is_auditor, "Apache's j2 has taken over")
            assert await settings.disabled_stat() is not None
            replaced = cluster.bookies["j1"]
            assert isinstance(replaced, JavaBookie)
            cluster.bookies["j1"] = cluster.bkctl_bookie("j1", port=replaced.port)  # as in a migration
            await cluster.finish_restart("j1")
            result = await resumed
        assert [(each.bookie_id, each.outcome) for each in result.bookies.values()] == [
            ("j2", "earlier"), ("b1", "earlier"),
            ("b2", "restarted"), ("b3", "restarted"), ("j1", "restarted"),
        ]  # fmt: skip
        assert (await settings.lost_bookie_delay_s(), await settings.disabled_stat()) == (0, None)
        assert [await store.ledgers.read(ledger_id) for ledger_id in ledger_ids] == before
        _, markers = await store.tree.children(f"{store.root}/underreplication/ledgers")
        assert markers.child_version == 0, "a ledger was marked at some time"


async def test_the_maintenance_of_a_killed_run_expires_and_repairs_begin(
    cluster: Cluster,
) -> None:
    async with await BookKeeper.connect(cluster.uri, session_timeout_ms=SESSION_MS) as client:
        store, ledger_ids = client.metadata, await closed_ledgers(client)

        async def needed() -> bool:
            return any(["b3" in ledger_bookies((await store.ledgers.read(i)).value) for i in ledger_ids])

        async def repaired() -> bool:
            return not await needed()

        await cluster.kill_midway(client, [], "b3")
        assert await needed()
        # The full time would be 15 minutes, and a short one from the start would not survive a stall.
        await BookKeeperAdmin.from_client(client).start_maintenance("b3", duration_s=1, extend=True)
        await eventually_async(repaired, "the ledgers of b3 are re-replicated", REPAIR_S)
        assert (await store.maintenance.state())[:2] == ((), None)
        assert await store.underreplication.lost_bookie_delay_s() == 0
