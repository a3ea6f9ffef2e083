"""The runbook for a power failure of all bookies with journalSyncData=false works as written."""

import os
import subprocess

from tests.support.bookie_process import bkctl, bookies
from tests.support.forking.process import path_with_bkctl
from tests.support.manual import DOCS, steps_of

ENTRIES = b"one\ntwo\nthree\n"


def test_the_runbook_closes_the_blocked_ledgers_and_no_other(tmp_path):
    uri = f"sqlite://{tmp_path}/metadata.db"

    def write(ledger_id):
        assert (
            bkctl("ledger", "write", "--keep-open", "--id", ledger_id, "-u", uri, stdin=ENTRIES).returncode
            == 0
        )

    with bookies(uri, tmp_path, 2, ["journalSyncData=false"]) as running:
        for ledger_id in "123":
            write(ledger_id)
        for bookie in running:
            bookie.stop()
            (bookie.directory / "ledgers/current/DIRTY").write_text("unsynced another-boot\n")
        for bookie in running:
            bookie.start()
        assert (
            bkctl("ledger", "recover", "1", "2", "3", "--yes", "-u", uri).returncode == 9
        )  # as applications do
        write("4")

        environment = os.environ | {"PATH": path_with_bkctl(), "BKCTL_METADATA_URI": uri}
        results = [
            subprocess.run(
                ["sh", "-c", step.command], cwd=tmp_path, env=environment, capture_output=True, check=False
            )
            for step in steps_of(DOCS / "admin/troubleshooting.md")
            if "power failure" in (step.state or "")
        ]
        assert [result.returncode for result in results] == [0, 9, 0, 0], results
        for ledger_id in "123":
            assert bkctl("ledger", "read", ledger_id, "--raw", "-u", uri).stdout == ENTRIES
        assert bkctl("ledger", "list", "--state", "closed", "-o", "name", "-u", uri).stdout == b"1\n2\n3\n"
