"""Real clients during a ZooKeeper outage: nothing fails that the Java client would wait for."""

import asyncio
import contextlib
import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.client.bookkeeper import BookKeeper
from tests.support.bookie_process import BookieProcess
from tests.support.cluster import Cluster
from tests.support.timeouts import connect_client
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = [pytest.mark.long, pytest.mark.zookeeper]

SESSION_MS = 1_000

# Adds an entry every 5 ms until a line arrives on stdin, and then prints the outcomes.
WRITER = """
import asyncio, json, sys
from bkctl.client.bookkeeper import BookKeeper

async def main():
    async with await BookKeeper.connect(sys.argv[1], session_timeout_ms=int(sys.argv[2])) as client:
        ledger = await client.create_ledger(ack_quorum_size=3)
        print(json.dumps(ledger.metadata.last_segment.ensemble), flush=True)
        told = asyncio.create_task(asyncio.to_thread(sys.stdin.readline))
        adds = []
        while not told.done():
            adds.append(ledger.append(b"x"))
            await asyncio.sleep(0.005)
        results = await asyncio.gather(*adds, return_exceptions=True)
        await ledger.close()
        print(json.dumps([str(r) for r in results if isinstance(r, Exception)]), flush=True)

asyncio.run(main())
"""


@contextlib.contextmanager
def _cluster(server: ZooKeeperServer, directory: Path) -> Iterator[tuple[str, dict[str, BookieProcess]]]:
    uri = f"zk+hierarchical://{server.hosts}/{directory.name}"
    with Cluster(directory, 4, uri=uri) as running:
        yield uri, {bookie.name: bookie for bookie in running}


def test_a_writer_that_stalled_while_a_bookie_died_continues(
    tmp_path: Path, zookeeper_server: ZooKeeperServer
) -> None:
    with _cluster(zookeeper_server, tmp_path) as (uri, by_name):
        command = [sys.executable, "-c", WRITER, uri, str(SESSION_MS)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
            try:
                assert writer.stdout is not None
                ensemble = json.loads(writer.stdout.readline())
                writer.send_signal(signal.SIGSTOP)
                by_name[ensemble[0]].kill()
                time.sleep(2 * SESSION_MS / 1000)  # its session expires
                writer.send_signal(signal.SIGCONT)
                time.sleep(0.2)  # let it notice both events
                answer, _ = writer.communicate(b"\n", timeout=60)
                assert json.loads(answer) == []
            finally:
                writer.kill()


async def test_without_zookeeper_entries_are_read_and_adds_wait(
    tmp_path: Path, zookeeper_server: ZooKeeperServer
) -> None:
    with _cluster(zookeeper_server, tmp_path) as (uri, by_name):
        async with await connect_client(uri) as other, await other.create_ledger() as ledger:
            await ledger.append_many([b"x"] * 100)
        async with await BookKeeper.connect(uri, session_timeout_ms=SESSION_MS) as client:
            writer = await client.create_ledger(ack_quorum_size=3)
            reader = await client.open_ledger(ledger.ledger_id)
            zookeeper_server.pause()
            try:
                assert len(await reader.read(0, 99)) == 100  # by the first connection to each bookie
                by_name[writer.metadata.last_segment.ensemble[0]].kill()
                add = writer.append(b"waits")
                await asyncio.sleep(2 * SESSION_MS / 1000)  # the outage outlasts the session
                assert not add.done()
            finally:
                zookeeper_server.resume()
            assert await add == 0
            await writer.close()
