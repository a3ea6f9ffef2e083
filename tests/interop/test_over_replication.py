"""A bkctl bookie deletes its replica only after it has read all entries from Apache's bookie."""

import json

from tests.interop.apache import SESSION_MS, running
from tests.interop.mixed import java_bookie
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.parts import LINES, journaled_lines, leave_part

ENTRIES = b"".join(b"entry %d\n" % number for number in range(3000))


def test_a_replica_that_moved_to_an_apache_bookie_is_deleted_once_that_responds(
    apache, new_cluster, tmp_path
):
    uri = new_cluster()
    settings = (f"zkTimeout={SESSION_MS}", "gcOverreplicatedLedgerWaitTime=1")
    ours, theirs = (
        BookieProcess(uri, tmp_path / "b1", "b1", settings),
        java_bookie(apache, uri, tmp_path, "j1"),
    )

    def done(*words, stdin=b""):
        result = bkctl(*words, "-u", uri, stdin=stdin)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def deleted_by_gc():
        return json.loads(done("gc", "run", "b1", "--wait", "-o", "json"))["items"][0]["deleted_ledgers"]

    with running([ours]):
        done("ledger", "write", "--id", "7", stdin=ENTRIES)
        with running([theirs]):
            done("bookie", "recover", "b1", "--yes", "--no-gc")
            theirs.stop()
            assert deleted_by_gc() == 0
            theirs.start()
            assert deleted_by_gc() == 1
            assert done("ledger", "read", "7", "--raw") == ENTRIES


def test_an_interrupted_move_to_an_apache_bookie_continues(apache, new_cluster, tmp_path):
    uri = new_cluster()
    target = java_bookie(apache, uri, tmp_path, "j1")
    with running([BookieProcess(uri, tmp_path / "b1", "b1", [f"zkTimeout={SESSION_MS}"])]):
        assert bkctl("ledger", "write", "--id", "7", "-u", uri, stdin=LINES).returncode == 0
        with running([target]):
            leave_part(uri, 7, "b1", "j1", 300)
            moved = bkctl("bookie", "recover", "b1", "--yes", "--no-gc", "-u", uri)
            assert moved.returncode == 0, moved.stderr
            assert journaled_lines(target.directory) == LINES.count(b"\n") + 2
            assert bkctl("ledger", "read", "7", "--raw", "-u", uri).stdout == LINES
