"""The commands that `disk offline` prints succeed only when the disk is no longer needed."""

import re
import sqlite3
import subprocess
from contextlib import closing

from tests.support.bookie_process import numbered
from tests.support.forking.process import path_with_bkctl
from tests.support.polling import TIMEOUT_S, eventually


def test_the_printed_commands_succeed_only_after_re_replication(bkctl, uri, empty_cluster):
    owner = empty_cluster.add(ledgers=2)
    empty_cluster.add()
    empty_cluster.start()
    for _ in range(2):  # one in each directory
        empty_cluster.run("ledger", "write", "-E", "2", "-Q", "2", "-A", "2", stdin=b"entry\n")
    disk = str(numbered(owner.directory, "ledgers", 2)[0])
    notes = bkctl.run("disk", "offline", owner.name, disk, "--yes", "--force", "-u", uri).stderr.decode()
    wait, check, online = re.findall(r"(?m): (bkctl .+)$", notes)
    assert "disk online" in online

    def exit_code(command):
        environment = bkctl.environment | {"PATH": path_with_bkctl()}
        return subprocess.run(["bash", "-c", command], env=environment, check=False, timeout=240).returncode

    assert exit_code(check) == 7
    assert exit_code(f"{check}-mistyped") == exit_code(check.replace(uri, f"{uri}.missing")) == 3
    eventually(lambda: empty_cluster.items("autorecovery", "list"), "the ledger is marked")
    assert exit_code(f"{wait} --timeout 3") == 124
    spare = empty_cluster.add()
    spare.start()
    # An auditor and a worker would race with the checks below, and with the change of the store.
    empty_cluster.run("autorecovery", "replicate", "0")
    assert (exit_code(wait), exit_code(check)) == (0, 0)
    assert len(empty_cluster.items("ledger", "list", "--bookie", spare.name)) == 1

    with closing(sqlite3.connect(empty_cluster.directory / "metadata.db", timeout=TIMEOUT_S)) as store, store:
        store.execute("UPDATE node SET data = x'00' WHERE name = 'L0000'")
    assert exit_code(check) == 9, "a ledger with corrupt metadata may still need the disk"
