"""Processes that run indefinitely end with the message and the exit code of a permanent error."""

import os
import uuid
from contextlib import closing
from functools import partial

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

from bkctl.cli.exit_codes import ExitCode
from tests.support.cluster import Cluster
from tests.support.command_line import COMMAND_TIMEOUT_S
from tests.support.polling import eventually

EXPORTER = "exporter --listen 127.0.0.1:0 --refresh 0.5"

# Each command, with text that it prints once it is running.
COMMANDS = {
    "autorecovery start --bookie-id worker": "ready",
    EXPORTER: "ready",
    "events --follow --refresh 0.5": "watching",
    "cluster status --watch --refresh 0.5": "bookie-1",
    "cluster wait-healthy --code BOOKIE_LOST": "BOOKIE_LOST",
    "ledger tail 7 --from 0": "entry",
    "log tail orders --follow --since 1h --namespace {namespace}": "record",
    "log write shipped -E 1 --ids --namespace {namespace}": "dlsn",
}


def has_printed(process, output, text):
    assert process.poll() is None, output.read_text()
    return text in output.read_text()


@pytest.fixture
def start_all(bkctl, tmp_path):
    """Return a function that starts the commands, and returns each process with the file of its output."""

    def start(cluster):
        cluster.stop("bookie-2")  # `wait-healthy` waits for it
        cluster.run("ledger", "create", "--id", "7", "-E", "1")
        namespace = f"/logs-{uuid.uuid4().hex}"
        cluster.run("log", "bind", namespace)
        cluster.run("log", "write", "orders", "-E", "1", "--namespace", namespace, stdin=b"record\n")
        cluster.run("ledger", "write", "7", "--keep-open", stdin=b"entry\nentry\n")
        started = {}
        for number, command in enumerate(COMMANDS):
            output = tmp_path / f"{number}.out"
            words = command.format(namespace=namespace).split()
            with output.open("wb") as file:
                process = bkctl.start(*words, "-u", cluster.uri, stdout=file, stderr=file)
            process.stdin.write(b"record\n")
            process.stdin.flush()
            started[command] = process, output
        for command, (process, output) in started.items():
            eventually(partial(has_printed, process, output, COMMANDS[command]), command)
        return started

    return start


def assert_all_end(started, code, message):
    for command, (process, output) in started.items():
        assert process.wait(COMMAND_TIMEOUT_S) == code, f"{command}: {output.read_text()}"
        assert message in output.read_text().splitlines()[-1], command
        assert "Traceback" not in output.read_text(), command


def test_a_replaced_sqlite_file_ends_them(start_all, bkctl, tmp_path):
    with Cluster(tmp_path, 2, ["autoRecoveryDaemonEnabled=true"]) as cluster:
        started = start_all(cluster)
        assert bkctl.run("cluster", "init", "-u", f"sqlite://{tmp_path}/other.db").returncode == 0
        os.replace(tmp_path / "other.db", tmp_path / "metadata.db")
        assert_all_end(started, ExitCode.REFUSED, "another cluster")

        bookie = cluster[0]
        eventually(lambda: "autorecovery stopped" in bookie.log.read_text(), "the bookie logs the error")
        assert bookie.process.poll() is None


@pytest.mark.zookeeper
@pytest.mark.parametrize("fault", ["replaced", "deleted", "denied"])
def test_a_change_of_the_store_ends_them_without_an_interruption(
    start_all, tmp_path, zookeeper_server, fault
):
    root = f"/{uuid.uuid4().hex}/ledgers"
    with Cluster(tmp_path, 2, uri=f"zk://{zookeeper_server.hosts}{root}") as cluster:
        started = start_all(cluster)
        with closing(KazooClient(zookeeper_server.hosts)) as client:
            client.start()
            if fault == "replaced":
                client.set(f"{root}/INSTANCEID", b"another")
            elif fault == "deleted":
                client.delete(f"{root}/INSTANCEID")
            else:
                client.set_acls(f"{root}/INSTANCEID", [make_digest_acl("another", "user", all=True)])
            client.stop()

        if fault == "replaced":
            assert_all_end(started, ExitCode.REFUSED, "this cluster is another")
        elif fault == "denied":
            assert_all_end(started, ExitCode.NOT_AUTHORISED, "denies access")
        else:
            exporter, _ = started.pop(EXPORTER)
            assert_all_end(started, ExitCode.NOT_FOUND, "restore a backup")
            assert exporter.poll() is None, "its metrics report the missing cluster"
            with closing(KazooClient(zookeeper_server.hosts)) as client:
                client.start()
                client.create(f"{root}/INSTANCEID", b"another")
                client.stop()
            assert exporter.wait(COMMAND_TIMEOUT_S) == ExitCode.REFUSED
