"""Protects an existing cluster with a password of ZooKeeper, as docs/admin/security.md describes."""

from contextlib import closing

import pytest

from tests.support.cluster import Cluster
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = pytest.mark.zookeeper


@pytest.fixture
def zookeeper_server():
    """A server of its own, because `pulsar orphans` fails beside a top-level node that it cannot list."""
    with closing(ZooKeeperServer()) as server:
        server.start()
        yield server


def test_a_restore_with_a_password_keeps_the_data_and_denies_other_clients(bkctl, zookeeper_server, tmp_path):
    uri = f"zk://{zookeeper_server.hosts}/password"
    password, backup = tmp_path / "zookeeper-password", str(tmp_path / "metadata.gz")
    password.touch(0o600)
    password.write_text("0123456789abcdef\n")
    keys = [
        "zkEnableSecurity=true",
        "bkctl.zookeeperScheme=digest",
        "bkctl.zookeeperUser=bookkeeper",
        f"bkctl.zookeeperPassword={password}",
    ]
    with Cluster(tmp_path, 1, uri=uri) as cluster:
        ledger_id = cluster.run("ledger", "write", "-E", "1", "-o", "name", stdin=b"kept\n").decode().strip()
        cluster.stop()
    assert bkctl.run("context", "add", "prod", uri).returncode == 0
    assert bkctl.run("context", "set", "prod", *keys).returncode == 0
    (saved,) = bkctl.items("-C", "prod", "metadata", "backup", backup)
    bkctl.items("-C", "prod", "cluster", "nuke", "--confirm", saved["instance_id"])
    bkctl.items("-C", "prod", "metadata", "restore", backup, "--yes")

    denied = bkctl.run("ledger", "list", "-u", uri)
    assert b"ZooKeeper denies access to /password/LAYOUT" in denied.stderr
    with Cluster(tmp_path, 1, keys, uri=uri, initialize=False):
        assert bkctl.run("-C", "prod", "ledger", "read", ledger_id, "--raw").stdout == b"kept\n"
