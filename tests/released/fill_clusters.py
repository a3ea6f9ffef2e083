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
    unfinished   from version 7 on: a killed import, a killed copy with superseded records, a deleted ledger
                 in its grace period, paused deletions, a bookie from before a format, and two contexts
    persisted    from version 8 on: a read-only request, an entry log whose id counts the seconds since 2026,
                 and the undo record of a setting's first value

Each has `ledgers.json`, which maps the only entry of each ledger to the ledger's id.
"""

import asyncio
import json
import shlex
import shutil
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import patch

from bkctl.client.bookkeeper import BookKeeper
from tests.released.bookies import STANDALONE, Bookies, environment_of
from tests.support.forking.process import COMMAND
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually

LARGE_LEDGER = "".join(f"{number:4095}\n" for number in range(1024))  # its lines are the entries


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

    def kill_when(self, condition: Callable[[], object], command: str, stdin: bytes = b"") -> None:
        """Run a command, whose input stalls after `stdin`, and kill it once the condition holds."""
        with subprocess.Popen(
            [*COMMAND, *shlex.split(command)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            cwd=self.directory,
            env=self._environment,
        ) as process:
            try:
                process.stdin.write(stdin)
                process.stdin.flush()
                eventually(condition)
                assert process.poll() is None, command
            finally:
                process.kill()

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


async def _reuse_like_the_java_client(cluster: _Cluster, ledger_id: int) -> None:
    """Write a ledger without first having the bookie delete the earlier one with its id."""
    async with await BookKeeper.connect(f"sqlite://{cluster.directory}/metadata.db") as client:
        prepare, unused_id = client.reused_ids.prepare, ledger_id + 1
        sizes = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}
        with patch.object(client.reused_ids, "prepare", lambda _, *others: prepare(unused_id, *others)):
            ledger = await client.create_ledger(ledger_id=ledger_id, **sizes)
        # After a restart, the bookie cannot prove that the stored entries are older than the ledger.
        await asyncio.to_thread(cluster.bookies.end, "a")
        await asyncio.to_thread(cluster.bookies.start, "a")
        async with ledger:
            await ledger.append(b"reused")


def add_reused_cluster(conf: str, version: str) -> None:
    """Create the cluster with what version 6 has added. `conf` is that of `add_clusters`."""
    with _cluster("reused", f"sqlite://{Path.cwd()}/reused/metadata.db") as cluster:
        cluster.run("cluster init")
        cluster.add_bookie("a", conf)
        ledger_id = cluster.run("ledger write -E 1 -o name", "deleted\n" * 3)
        cluster.run("gc run a --force --wait")  # so that the bookie knows the first ledger's identity
        cluster.run(f"ledger delete {ledger_id} --confirm 1")
        if version == "v6":
            cluster.run(f"ledger write --id {ledger_id} -E 1", "reused\n")
        else:  # from version 7 on, that command first deletes the earlier ledger
            asyncio.run(_reuse_like_the_java_client(cluster, int(ledger_id)))
        cluster.ledgers["reused"] = ledger_id
        cluster.bookies.end("a")


def _interrupt_an_import(cluster: _Cluster) -> None:
    cluster.run(f"ledger export {cluster.ledgers['large']} --to large.tar")
    archive = (cluster.directory / "large.tar").read_bytes()

    def has_created_its_ledger() -> bool:
        return cluster.run("ledger list --count") == "2"

    cluster.kill_when(has_created_its_ledger, "ledger import - --new-ids", archive[: len(archive) * 3 // 4])


def _interrupt_a_copy(cluster: _Cluster) -> None:
    """Kill a copy twice, because its continuation writes one entry again."""

    def has_flushed(pattern: str) -> bool:
        cluster.run("bookie flush b")
        return any(cluster.directory.glob(f"b/ledgers-*/current/{pattern}"))

    recover = f"bookie recover a --ledger {cluster.ledgers['large']} --rate 128KiB --yes"
    cluster.kill_when(lambda: has_flushed("*.log"), recover)
    cluster.kill_when(lambda: has_flushed("bkctl-superseded"), recover)


def add_unfinished_cluster(conf: str) -> None:
    """Create the cluster with what version 7 has added. `conf` is that of `add_clusters`."""
    uri = f"sqlite://{Path.cwd()}/unfinished/metadata.db"
    with _cluster("unfinished", uri) as cluster:
        instance_id = cluster.run("cluster init -o name")
        cluster.run(f"context add here {uri}")
        cluster.add_bookie("former", conf)
        cluster.run("ledger write -E 1", "formatted\n")
        cluster.bookies.end("former")
        (cluster.directory / "former.conf").rename(cluster.directory / "former.properties")
        cluster.run(f"metadata format --confirm {instance_id}")
        cluster.run(f"context add remote {uri} --proxy-url socks5://127.0.0.1:1080")

        cluster.add_bookie("a", conf)
        cluster.ledgers["large"] = cluster.run("ledger write -E 1 -o name", LARGE_LEDGER)
        _interrupt_an_import(cluster)
        deleted = cluster.write("deleted")
        cluster.add_bookie("b", conf)
        _interrupt_a_copy(cluster)
        cluster.run("gc pause --deletions")
        cluster.run(f"ledger delete {deleted} --confirm 1")
        cluster.run("gc run a --force --wait", code=9)  # it only starts the grace period
        cluster.bookies.end("a", "b")


def add_persisted_cluster(conf: str) -> None:
    """Create the cluster with what version 8 has added. `conf` is that of `add_clusters`."""
    with _cluster("persisted", f"sqlite://{Path.cwd()}/persisted/metadata.db") as cluster:
        cluster.run("cluster init")
        cluster.add_bookie("a", conf + "persistBookieStatusEnabled=true\n")
        cluster.run("disk offline a a/ledgers-2 --reason cable --force --yes")
        cluster.run("disk online a a/ledgers-2 --keep-data --force")  # this raises the ids of its entry logs
        cluster.run("cluster wait-healthy --code DIRECTORY_RESTORING --bookie a")
        cluster.write("in one directory")
        cluster.write("in the other directory")
        cluster.run("bookie readonly on a")
        cluster.run("autorecovery delay 600")
        cluster.bookies.end("a")
