"""Adds what releases store from version 3 on, in clusters of their own.

`fill` calls this module with the release's code. It adds these directories to the store:

    degraded     an accepted loss, a recreated ledger, a moved ledger, a rolled-back store with a retained
                 ledger, a paused scrub, an unfinished rolling restart, maintenance and an offline directory
    standalone   the data directory and the context of the standalone bookie
    oxia         a bookie, and in `keys.json` the keys and values of its Oxia namespace
    interrupted  from version 5 on: the retained journals and ledger identities of a directory that vanished,
                 the progress of the gap check, and an open ledger with an announced spare bookie
    reused       from version 6 on: the leftovers of a deleted ledger whose id a shorter ledger has reused,
                 and the garbage collector's schedules

Each has `ledgers.json`, which maps the only entry of each ledger to the ledger's id.
"""

import json
import shlex
import shutil
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from tests.released.bookies import STANDALONE, Bookies, environment_of
from tests.support.forking.process import COMMAND
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually


class _Cluster:
    def __init__(self, directory: Path, uri: str) -> None:
        self.directory = directory
        self.bookies = Bookies(directory, uri)
        self.ledgers: dict[str, str] = {}
        self._environment = environment_of(directory) | ({"BKCTL_METADATA_URI": uri} if uri else {})

    def run(self, command: str, stdin: str = "", code: int = 0) -> str:
        done = subprocess.run(
            [*COMMAND, *shlex.split(command)],
            input=stdin,
            cwd=self.directory,
            env=self._environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == code, done
        return done.stdout.strip()

    def add_bookie(self, name: str, conf: str) -> None:
        (self.directory / f"{name}.conf").write_text(conf.format(name))
        self.bookies.start(name)

    def write(self, text: str, replicas: int = 1) -> str:
        self.ledgers[text] = self.run(f"ledger write -E {replicas} -o name", f"{text}\n")
        return self.ledgers[text]


@contextmanager
def _cluster(name: str, uri: str = "") -> Iterator[_Cluster]:
    cluster = _Cluster(Path.cwd() / name, uri)
    cluster.directory.mkdir()
    try:
        yield cluster
    finally:
        cluster.bookies.end_all()
    (cluster.directory / "ledgers.json").write_text(json.dumps(cluster.ledgers))


def _roll_back_the_store(cluster: _Cluster) -> None:
    with (
        closing(sqlite3.connect(cluster.directory / "metadata.db")) as store,
        closing(sqlite3.connect(":memory:")) as snapshot,
    ):
        cluster.bookies.end("a", "b")
        store.backup(snapshot)
        cluster.bookies.start("a", "b")
        cluster.write("retained", 2)
        cluster.run("metadata backup newer.gz")
        cluster.bookies.end("a", "b")
        snapshot.backup(store)
    cluster.run("bookie start -c a.conf", code=3)
    cluster.run("gc accept-store --yes")
    cluster.bookies.start("a", "b")


def _degrade(cluster: _Cluster, conf: str) -> None:
    cluster.run("cluster init")
    cluster.add_bookie("gone", conf)
    lost = cluster.write("given up")
    cluster.bookies.end("gone")
    shutil.rmtree(cluster.directory / "gone")
    (cluster.directory / "gone.conf").unlink()

    cluster.add_bookie("a", conf + "gcOverreplicatedLedgerWaitTime=1\n")
    cluster.write("moved")
    cluster.add_bookie("b", conf)
    cluster.run("bookie recover a --yes")

    def has_given_away() -> bool:
        cluster.run("gc run a --force --wait")
        return any(cluster.directory.rglob("bkctl-given-away"))

    eventually(has_given_away)
    cluster.run(f"ledger accept-loss {lost} --lost-bookie gone --confirm {lost}")
    cluster.run(f"ledger delete {cluster.write('recreated', 2)} --confirm 1")
    cluster.run("undo apply last --yes")
    _roll_back_the_store(cluster)
    cluster.write("in one directory", 2)
    cluster.write("in the other directory", 2)
    cluster.run("scrub start --all --wait")
    cluster.run("scrub pause b")
    cluster.add_bookie("c", conf)
    cluster.run("cluster rolling-restart c --exec 'false {bookie}' --yes", code=9)
    cluster.run("bookie maintenance start c --extend --reason kernel")
    cluster.run("disk offline a a/ledgers-2 --reason noisy --force --yes")
    cluster.bookies.end("a", "b", "c")


def add_clusters(conf: str) -> None:
    """Create the clusters. `conf` configures a bookie with two ledger directories, whose name is `{0}`."""
    with _cluster("degraded", f"sqlite://{Path.cwd()}/degraded/metadata.db") as cluster:
        _degrade(cluster, conf)
    with _cluster("standalone") as cluster:
        cluster.bookies.start(STANDALONE)
        cluster.write("standalone")
        cluster.bookies.end(STANDALONE)
    with OxiaServer() as server, _cluster("oxia", server.uri()) as cluster:
        cluster.run("cluster init")
        cluster.add_bookie("a", conf)
        cluster.write("on Oxia")
        cluster.bookies.end("a")
        keys = {
            key: {"value": record["value"].hex(), "writes": record["modifications_count"] + 1}
            for key in server.keys()  # noqa: SIM118
            if (record := server.record(key))
        }
        (cluster.directory / "keys.json").write_text(json.dumps(keys, indent=0))


def add_interrupted_cluster(conf: str) -> None:
    """Create the cluster with what version 5 has added. `conf` is that of `add_clusters`."""
    with _cluster("interrupted", f"sqlite://{Path.cwd()}/interrupted/metadata.db") as cluster:
        cluster.run("cluster init")
        cluster.add_bookie("a", conf + "autoRecoveryDaemonEnabled=true\nflushInterval=600000\n")
        with closing(sqlite3.connect(cluster.directory / "metadata.db")) as store:
            eventually(lambda: store.execute("SELECT 1 FROM node WHERE name = 'gap-check'").fetchall())
        cluster.write("in one directory")
        cluster.write("in the other directory")
        announcing = "ledger write -E 1 --keep-open --meta bkctl.spare=b -o name"
        cluster.ledgers["announced"] = cluster.run(announcing, "announced\n")
        mounted = cluster.directory / "a/ledgers-2"
        unmounted = mounted.rename(cluster.directory / "unmounted")
        eventually(lambda: any(cluster.directory.rglob("bkctl-identities-*")))
        cluster.bookies.end("a")
        unmounted.rename(mounted)


def add_reused_cluster(conf: str) -> None:
    """Create the cluster with what version 6 has added. `conf` is that of `add_clusters`."""
    with _cluster("reused", f"sqlite://{Path.cwd()}/reused/metadata.db") as cluster:
        cluster.run("cluster init")
        cluster.add_bookie("a", conf)
        ledger_id = cluster.run("ledger write -E 1 -o name", "deleted\n" * 3)
        cluster.run("gc run a --force --wait")  # so that the bookie knows the first ledger's identity
        cluster.run(f"ledger delete {ledger_id} --confirm 1")
        cluster.ledgers["reused"] = cluster.run(f"ledger write --id {ledger_id} -E 1 -o name", "reused\n")
        cluster.bookies.end("a")
