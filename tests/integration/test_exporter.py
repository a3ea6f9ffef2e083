"""`bkctl exporter` serves the state of a cluster to Prometheus, and reports when it is unknown."""

import urllib.request
from collections.abc import Callable
from pathlib import Path

from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine, interrupted
from tests.support.polling import eventually

Ask = Callable[[], str]


def started(bkctl: CommandLine, uri: str) -> Ask:
    process = bkctl.start("exporter", "--listen", "127.0.0.1:0", "--refresh", "0.5", "-u", uri)
    assert process.stdout is not None
    url = process.stdout.readline().decode().removeprefix("ready ").strip()

    def ask() -> str:
        with urllib.request.urlopen(url, timeout=60) as answer:
            assert answer.headers["Content-Type"].startswith("text/plain; version=0.0.4")
            return answer.read().decode()  # type: ignore[no-any-return]

    return ask


def test_it_serves_what_it_sees_until_it_is_stopped(bkctl: CommandLine, tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    assert bkctl.run("cluster", "init", "-u", uri).returncode == 0
    ask = started(bkctl, uri)
    eventually(lambda: 'bkctl_health_bookies{condition="rw"} 0\n' in ask(), "the cluster was looked at")
    assert "bkctl_health_metadata_reachable 1\n" in ask()
    assert interrupted(bkctl.started[-1], 15)[0] == 0


def test_the_counts_follow_the_cluster(bkctl: CommandLine, cluster: Cluster) -> None:
    ask = started(bkctl, cluster.uri)
    eventually(lambda: "bkctl_exporter_closed_bytes 0\n" in ask(), "the first scan")
    assert bkctl.run("ledger", "write", "-u", cluster.uri, stdin=b"entry\n").returncode == 0
    eventually(lambda: "bkctl_exporter_closed_bytes 5\n" in ask(), "the new ledger is counted")


def test_it_starts_without_a_store_and_says_so(bkctl: CommandLine, tmp_path: Path) -> None:
    ask = started(bkctl, f"sqlite://{tmp_path}/none.db")
    eventually(lambda: "bkctl_health_metadata_reachable 0\n" in ask(), "the store is missing")
