"""The steps of a command share one session, and survive whatever happens to it during a prompt."""

import asyncio
import io
import sys
from types import SimpleNamespace

import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.metadata.api import SessionState, SetOp
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from tests.unit.operations.sqlite_cluster import add_ledgers, stored_ids

URI = "zk+hierarchical://zk.invalid:2181/ledgers"


@pytest.fixture
def cluster(monkeypatch):
    """A cluster with the ledgers 0 and 1, whose ZooKeeper is in memory."""
    store, sessions = MemoryStore(), []

    def connect(*_, **__):
        sessions.append(MemoryTree(store))
        return sessions[-1]

    monkeypatch.setattr("bkctl.metadata.drivers.zookeeper.ZooKeeperTree", connect)
    monkeypatch.setenv("BKCTL_METADATA_URI", URI)
    assert asyncio.run(add_ledgers(URI, 2)) == [0, 1]
    sessions.clear()
    return SimpleNamespace(store=store, sessions=sessions)


def delete_after_prompt(bkctl, monkeypatch, meanwhile):
    async def wait():
        meanwhile()

    class Keyboard(io.StringIO):
        def isatty(self):
            return True

        def readline(self):
            with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
                runner.run(wait())
            return "0\n"

    monkeypatch.setattr(sys, "stdin", Keyboard())
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    return bkctl("ledger", "delete", "0")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "sessions"), [(lambda _: None, 1), (MemoryTree.expire_session, 2), (MemoryTree.suspend, 2)]
)
def test_a_prompt_keeps_the_session_unless_its_connection_fails(bkctl, cluster, monkeypatch, fault, sessions):
    result = delete_after_prompt(bkctl, monkeypatch, lambda: fault(cluster.sessions[0]))
    assert result.code == 0, result.err
    assert [each.session_state for each in cluster.sessions] == [SessionState.LOST] * sessions
    assert asyncio.run(stored_ids(URI)) == [1]
    assert "'ledger delete 0' - succeeded" in bkctl("events", "-o", "json").out


def test_a_cluster_that_is_replaced_during_the_prompt_stays_unchanged(bkctl, cluster, monkeypatch):
    replacement = SetOp("/ledgers/INSTANCEID", b"another")
    result = delete_after_prompt(bkctl, monkeypatch, lambda: cluster.store.set(replacement))
    assert result.code == ExitCode.REFUSED, result.err
    assert asyncio.run(stored_ids(URI)) == [0, 1]


def test_a_failed_command_closes_its_session(bkctl, cluster):
    assert bkctl("ledger", "delete", "7", "--confirm", "1").code == ExitCode.NOT_FOUND
    assert [each.session_state for each in cluster.sessions] == [SessionState.LOST]
