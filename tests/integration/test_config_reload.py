"""`bookie config reload` on bookie processes: through the admin service, the library and the unit."""

import json
import os
import re
import shlex

from bkctl.operations import BlockingBookKeeperAdmin
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.polling import eventually

CONFIG = ("bookie", "config")


def start(cluster: Cluster, text: str, *settings: str):
    conf = cluster.directory / "bk_server.conf"
    conf.write_text(text)
    bookie = cluster.add("b1", settings)
    bookie.arguments += ["-c", str(conf)]
    cluster.start()
    return bookie, conf


def test_removed_keys_differ_until_the_reload(empty_cluster: Cluster) -> None:
    cluster, keys = empty_cluster, ["majorCompactionInterval", "compactionRate"]
    _, conf = start(cluster, "compactionRate=1000\nmajorCompactionInterval=86400\n")

    def differences() -> list[tuple[str, str]]:
        done = bkctl(*CONFIG, "diff", "-c", str(conf), "--against", "b1", "-u", cluster.uri, "-o", "json")
        return [
            (row["value"], row["other"]) for row in json.loads(done.stdout)["items"] if row["key"] in keys
        ]

    assert differences() == []
    conf.write_text("journalMaxBackups=1\n")
    assert b"compactionRate: 1000 -> auto" in cluster.run(*CONFIG, "reload", "b1", "--dry-run")
    assert differences() == [("auto", "86400"), ("auto", "1000")]

    (row,) = cluster.items(*CONFIG, "reload", "b1")
    assert (row["applied"], row["needs_restart"]) == (keys, ["journalMaxBackups"])
    assert differences() == []
    eventually(lambda: b"compactionRate: 1000 -> auto" in cluster.run("events", "-o", "json"), "the event")
    assert b"bookie config reload" in cluster.run("events", "-o", "json")

    with BlockingBookKeeperAdmin(cluster.uri) as admin:
        admin.set_log_level("b1", "error")
        plan = admin.plan_config_reload("b1")
        assert str(plan.changes[0]) == "bkctl.logLevel: error -> info"
        assert admin.reload_config("b1") == plan


def test_the_unit_reloads_without_credentials(empty_cluster: Cluster, monkeypatch) -> None:
    monkeypatch.setenv("BKCTL_LOG_LEVEL", "warning")
    tokens = empty_cluster.directory / "tokens"
    tokens.touch(0o600)
    tokens.write_text(f"alice: {'x' * 32}\n")
    bookie, conf = start(empty_cluster, "", "bkctl.refuseStrangers=true", f"bkctl.adminTokens={tokens}")
    conf.write_text("journalDirectories=/srv/journal\nledgerDirectories=/srv/ledgers\n")
    unit = bkctl("generate", "systemd", "-c", str(conf)).stdout.decode()
    (line,) = re.findall(r"(?m)^ExecReload=(.*)", unit)
    words = shlex.split(line.replace("$MAINPID", str(bookie.process.pid)))[1:]

    conf.write_text("compactionRate=5\ngcWaitTime=soon\n")
    failed = bkctl(*words)
    assert (failed.returncode, f"{conf}:2".encode() in failed.stderr) == (2, True)

    conf.write_text("compactionRate=5\nbkctl.logLevel=debug\n")
    assert b"token" in bkctl(*CONFIG, "reload", "b1", "-u", empty_cluster.uri).stderr
    assert bkctl(*words, "--read-only").returncode != 0
    assert bkctl(*words, "--dry-run").returncode == 0
    (row,) = json.loads(bkctl(*words, "-o", "json").stdout)["items"]
    assert (row["applied"], row["overridden"]) == (["compactionRate"], ["bkctl.logLevel"])
    assert b"accepts no reload" in bkctl(*CONFIG, "reload", "--pid", str(os.getpid())).stderr


def test_bookies_that_cannot_reload_name_the_alternative(empty_cluster: Cluster) -> None:
    empty_cluster.add("b2")
    start(empty_cluster, "", "bkctl.adminEnabled=false")
    done = bkctl(*CONFIG, "reload", "--all", "-u", empty_cluster.uri, "-o", "json")
    first, second = json.loads(done.stdout)["items"]
    assert done.returncode == 9
    assert "Apache BookKeeper needs a restart" in first["error"]
    assert "start it with -c FILE" in second["error"]
