"""However `ledger delete` ends, its undo record restores every ledger that ZooKeeper has deleted."""

import asyncio
import signal
import subprocess
import uuid

import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.runtime.tasks import for_each
from tests.support.command_line import COMMAND_TIMEOUT_S
from tests.support.zookeeper_proxy import ZooKeeperProxy
from tests.unit.operations.sqlite_cluster import EMPTY, session, stored_ids

pytestmark = pytest.mark.zookeeper

LEDGERS = list(range(200))


class Tunnel(ZooKeeperProxy):
    """Holds the response to the tenth deletion, and all later ones, until `resumed` is set."""

    def __init__(self, server):
        super().__init__(server)
        self.held, self.resumed = asyncio.Event(), asyncio.Event()
        self.deletions = 0

    async def on_response(self, request, *, done):
        self.deletions += request.operation == "delete"
        if self.deletions < 10 or self.held.is_set():
            return True
        self.held.set()
        await self.resumed.wait()
        return False


@pytest.mark.parametrize(
    ("fault", "code"),
    [
        ("SIGINT", ExitCode.INTERRUPTED),
        ("SIGKILL", -signal.SIGKILL),
        pytest.param("tunnel", ExitCode.PARTIAL, marks=pytest.mark.long),
    ],
)
async def test_an_interrupted_deletion_can_be_undone(bkctl, zookeeper_server, tmp_path, fault, code):
    root, record = f"/deletion-{uuid.uuid4().hex}/ledgers", str(tmp_path / "undo")
    uri, closed = f"zk+hierarchical://{zookeeper_server.hosts}{root}", EMPTY.with_closed(-1, 0)
    async with session(uri) as store:
        await for_each(lambda each: store.ledgers.create(closed, each, creator_token=1), LEDGERS, 32)
    tunnel = Tunnel(zookeeper_server.hosts)
    async with await asyncio.start_server(tunnel.serve, "127.0.0.1", 0) as server:
        process = bkctl.start(
            *("-u", f"zk+hierarchical://127.0.0.1:{server.sockets[0].getsockname()[1]}{root}"),
            *("ledger", "delete", *map(str, LEDGERS), "--confirm", str(len(LEDGERS)), "--undo-file", record),
            stdout=subprocess.DEVNULL,
        )
        await asyncio.wait_for(tunnel.held.wait(), COMMAND_TIMEOUT_S)
        if fault == "tunnel":
            server.close()
            tunnel.resumed.set()
        else:
            process.send_signal(signal.Signals[fault])
        _, errors = await asyncio.to_thread(process.communicate, timeout=2 * COMMAND_TIMEOUT_S)
        tunnel.resumed.set()
    assert (process.returncode, b"Traceback" in errors) == (code, False), errors
    assert 0 < len(await stored_ids(uri)) <= len(LEDGERS) - 10
    bkctl.items("-u", uri, "undo", "apply", record, "--yes")
    assert await stored_ids(uri) == LEDGERS
