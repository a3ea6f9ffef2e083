"""Long-running processes under load, while a real ZooKeeper ensemble fails.

Starting the processes costs more than the faults, so one cluster goes through all of them.
"""

import asyncio
import urllib.request
from contextlib import AsyncExitStack, closing, suppress

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BkctlError, BookieExitCode
from bkctl.metadata.api import SessionState
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.runtime.tasks import cancel
from bkctl.streams import LogNamespace
from bkctl.streams.lock import owner_of
from tests.support.bookie_process import NO_RECOVERY_DELAY
from tests.support.cluster import Cluster
from tests.support.polling import eventually_async
from tests.support.zookeeper_ensemble import ZooKeeperEnsemble

pytestmark = [pytest.mark.long, pytest.mark.zookeeper]

SESSION_MS = 6_000
REACHABLE = "bkctl_health_metadata_reachable"


async def until(condition, what):
    return await eventually_async(condition, what, 120, ignoring=STORE_UNAVAILABLE)


class Load:
    """Starts a ledger twice a second without waiting for the last one, so that no session is idle."""

    def __init__(self, client):
        self.client, self.created, self.written = client, [], []

    async def run(self):
        async with asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task(self._write())
                await asyncio.sleep(0.5)

    async def _write(self):
        with suppress(BkctlError):
            async with await self.client.create_ledger() as ledger:
                self.created.append(ledger.ledger_id)
                await ledger.append(b"%d" % ledger.ledger_id)
            self.written.append(ledger.ledger_id)

    async def advances(self):
        count = len(self.created)
        await until(lambda: len(set(self.created[count:]) & set(self.written)) > 2, "ledgers are written")

    async def verify(self, ledger_ids):
        for ledger_id in ledger_ids:
            async with await self.client.open_ledger(ledger_id) as reader:
                assert [entry.payload for entry in await reader.read(0, 0)] == [b"%d" % ledger_id]


@pytest.fixture
def ensemble(tmp_path):
    with closing(ZooKeeperEnsemble(tmp_path)) as running:
        running.start(running.servers)
        yield running


@pytest.fixture
def running(ensemble, tmp_path):
    with Cluster(tmp_path, 3, [f"zkTimeout={SESSION_MS}"], uri=ensemble.uri) as started:
        yield started


@pytest.mark.fault("F60", "F61")
async def test_a_frozen_server_a_lost_quorum_and_a_restored_snapshot(ensemble, running, bkctl):
    autorecovery = bkctl.start(
        "autorecovery",
        "start",
        "-u",
        ensemble.uri,
        "--set",
        f"zkTimeout={SESSION_MS}",
        "--set",
        NO_RECOVERY_DELAY,
    )
    exporter = bkctl.start("exporter", "--listen", "127.0.0.1:0", "--refresh", "1", "-u", ensemble.uri)
    url = exporter.stdout.readline().decode().removeprefix("ready ").strip()

    async def exports(*lines):
        await asyncio.sleep(0.3)  # limits the rate of scrapes
        with await asyncio.to_thread(urllib.request.urlopen, url) as response:
            return set(lines) <= set(response.read().decode().splitlines())

    async def all_work():
        await load.advances()
        await until(lambda: exports(f"{REACHABLE} 1", 'bkctl_health_bookies{condition="rw"} 3'), "it exports")
        await until(client.metadata.underreplication.auditor, "there is an auditor")
        assert [each.poll() for each in (autorecovery, *(bookie.process for bookie in running))] == [None] * 4

    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(
            await BookKeeper.connect(ensemble.uri, session_timeout_ms=SESSION_MS)
        )
        logs = await stack.enter_async_context(
            await LogNamespace.open(ensemble.uri, bind=True, session_timeout_ms=SESSION_MS)
        )
        tree, load, stream = client.metadata.tree, Load(client), await logs.writer("orders")
        stack.push_async_callback(cancel, [asyncio.create_task(load.run())])
        await stream.append(b"first")
        await all_work()

        frozen = await until(lambda: ensemble.server_of(tree.session_id), "the client is connected")
        frozen.pause()
        await all_work()
        frozen.resume()

        # The election after the lost quorum makes the sessions newer than any state of this snapshot.
        saved = list(load.written)
        ensemble.take_snapshot()

        for server in ensemble.servers[1:]:
            server.kill()
        await until(
            lambda: tree.session_state is logs.store.tree.session_state is SessionState.LOST,
            "the sessions are abandoned",
        )
        await until(lambda: exports(f"{REACHABLE} 0"), "the exporter reports the outage")
        await stream.append(b"without a quorum")
        await asyncio.to_thread(ensemble.start, ensemble.servers[1:])
        await all_work()
        await until(lambda: owner_of(logs.store, "orders"), "the stream's writer has its lock")
        await stream.append(b"last")
        await stream.close()
        assert [record.payload async for record in await logs.reader("orders")] == [
            b"first",
            b"without a quorum",
            b"last",
        ]
        await load.verify(list(load.written))

        await asyncio.to_thread(ensemble.restore_snapshot)
        await until(lambda: all(bookie.process.poll() for bookie in running), "the bookies exit")
        assert (
            await asyncio.to_thread(bkctl.run, "gc", "accept-store", "--yes", "-u", ensemble.uri)
        ).returncode == 0
        for bookie in running:
            exited, bookie.process = bookie.process, None
            exited.communicate()
            assert exited.returncode == BookieExitCode.METADATA
            assert "the metadata store is older" in bookie.log.read_text()
            bookie.start(wait=False)
        for bookie in running:
            await asyncio.to_thread(bookie.wait_ready)
        await all_work()
        await load.verify([*saved, load.written[-1]])
        assert len(set(load.created)) == len(load.created)
