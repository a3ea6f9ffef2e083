"""The advice for bookies that are merely stopped on this machine, and the checks of `cluster bookie`."""

import os
import shutil
import subprocess
from dataclasses import replace

import pytest

from bkctl.formats.cookie import make_cookie
from bkctl.localcluster.standalone import Standalone
from bkctl.localcluster.state import BookieState, ClusterState, ProcessIdentity, read_state, write_state
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.unit.cli.metadata_fixtures import in_store

pytestmark = pytest.mark.slow

LOCAL = "127.0.0.1:10001"


def store_ledger_on(uri, bookie_id):
    async def create(store):
        await store.cookies.create(bookie_id, make_cookie(bookie_id, ["/j"], ["/l"], None))
        metadata = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BookieId(bookie_id),)),), password=b"")
        await store.ledgers.create(metadata.with_closed(EntryId(0), 1), LedgerId(0), creator_token=1)

    in_store(uri, create)


def advice(bkctl):
    """Return the output of each command that can offer `accept-loss`."""
    results = [bkctl("health"), bkctl("health", "-o", "json"), bkctl("ledger", "diagnose", "0")]
    assert [result.code for result in results] == [10, 10, 10]
    return [result.out + result.err for result in results]


def assert_advises(bkctl, command):
    for text in advice(bkctl):
        assert (command in text, "accept-loss" in text) == (True, False), text


@pytest.fixture
def local(uri, tmp_path, monkeypatch):
    """The directory of a stopped local cluster with one bookie."""
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    store_ledger_on(uri, LOCAL)
    (tmp_path / "bookie-1").mkdir()
    write_state(tmp_path, ClusterState(uri, (BookieState(LOCAL, 10001),)))
    return tmp_path


def test_a_stopped_standalone_bookie_is_to_be_started(bkctl, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    standalone = Standalone.of_user()
    standalone.ledger_directory.mkdir(parents=True)
    monkeypatch.setenv("BKCTL_METADATA_URI", standalone.metadata_uri)
    assert bkctl("cluster", "init").code == 0
    store_ledger_on(standalone.metadata_uri, "standalone")
    assert_advises(bkctl, "bkctl bookie start --standalone")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    shown = bkctl("health")
    assert (shown.code, shown.out + shown.err) == (
        10,
        "the standalone bookie is stopped; start with: bkctl bookie start --standalone\n",
    )


def test_a_stopped_local_cluster_or_bookie_is_to_be_started(bkctl, local):
    assert_advises(bkctl, f"bkctl cluster up -d --dir {local}")
    write_state(local, replace(read_state(local), supervisor=ProcessIdentity.of(os.getpid())))
    assert_advises(bkctl, f"bkctl cluster bookie start {LOCAL}")


def test_a_bookie_whose_data_is_deleted_is_lost(bkctl, local):
    shutil.rmtree(local / "bookie-1")
    assert all("accept-loss" in text for text in advice(bkctl))


def test_a_process_with_a_reused_pid_gets_no_signal(bkctl, local, uri):
    with subprocess.Popen(["sleep", "60"]) as other:
        try:
            identity = ProcessIdentity(other.pid, 1.0)
            write_state(
                local, ClusterState(uri, (BookieState(LOCAL, 10001, identity),), identity, ready=True)
            )
            result = bkctl("cluster", "bookie", "kill", "1")
            assert (result.code, "bkctl cluster up" in result.err, other.poll()) == (8, True, None)
        finally:
            other.kill()


def test_wrong_requests_are_explained(bkctl, local):
    unknown = bkctl("cluster", "bookie", "stop", "1", "2")
    assert (unknown.code, f"its bookies are 1 ({LOCAL})" in unknown.err) == (3, True)
    assert bkctl("cluster", "bookie", "kill", "10001", "--dry-run").out.startswith(
        f"dry run: this kills {LOCAL}"
    )
    (local / "cluster.json").unlink()
    other = bkctl("cluster", "bookie", "add")
    assert (other.code, "service manager" in other.err) == (3, True)


def test_the_log_of_a_stopped_bookie_can_be_read(bkctl, local):
    assert bkctl("cluster", "bookie", "logs", "1").code == 3
    (local / "bookie-1.log").write_text("one\ntwo\n")
    assert bkctl("cluster", "bookie", "logs", LOCAL).out == "one\ntwo\n"
    assert bkctl("cluster", "bookie", "logs", "1", "-n", "1").out == "two\n"
