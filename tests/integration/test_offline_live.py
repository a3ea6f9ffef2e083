"""The offline commands read a running bookie's journals and entry logs with a note, and write nothing."""

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.unit.offline.sample_files import tree_hash

pytestmark = pytest.mark.long


def items(*arguments: str) -> tuple[list[dict[str, Any]], str]:
    """Run a command, assert that it succeeds, and return its rows and stderr."""
    done = bkctl(*arguments, "-o", "json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["items"], done.stderr.decode()


def test_a_running_bookie_is_inspected_and_left_alone(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    settings = ["flushInterval=300"]  # ms
    with Cluster(tmp_path, 1, settings, uri=uri) as (bookie,):
        lines = b"".join(b"entry %d\n" % i for i in range(500))
        assert bkctl("ledger", "write", "-u", uri, "-E", "1", stdin=lines).returncode == 0
        home = bookie.directory
        journal, ledgers = ["-j", str(home / "journal")], ["-l", str(home / "ledgers")]

        def flushed() -> bool:
            [index], _ = items("index", "stats", *ledgers)
            marks, _ = items("journal", "mark", *journal, *ledgers)
            return bool(index["entries"] == 500 and marks[0]["journal_id"])

        eventually(flushed, "the entries are in an entry log")
        assert bookie.process is not None
        used_by = f"is in use by process {bookie.process.pid}"
        bookie.hold()  # so that only the commands could change files
        before = tree_hash(home / "journal"), tree_hash(home / "ledgers")

        [row], said = items("journal", "verify", *journal)
        assert (row["state"], row["digests_good"], used_by in said) == ("ok", 500, True)
        [row], said = items("entrylog", "verify", "--all", *ledgers)
        assert (row["state"], row["digests_good"], used_by in said) == ("ok", 500, True)
        [row], said = items("entrylog", "verify", row["path"])  # the note also appears for a path
        assert used_by in said
        rows, _ = items("entrylog", "dump", "0", *ledgers, "--payload", "text")
        assert [r["payload"] for r in rows] == [f"entry {i}" for i in range(500)]
        rows, _ = items("journal", "list", *journal, *ledgers, "--records")
        assert (rows[0]["records"], rows[0]["mark"]) == (502, "at")  # with the key and the identity
        extracted = bkctl("entrylog", "extract", "0", *ledgers, "--ledger", str(0), "--entry-per", "line")
        assert extracted.stdout == lines

        assert (tree_hash(home / "journal"), tree_hash(home / "ledgers")) == before
        bookie.signal(signal.SIGCONT)
        written = bkctl("ledger", "write", "-u", uri, "-E", "1", stdin=extracted.stdout)
        assert written.returncode == 0  # the bookie still works
        bookie.stop()

        rows, said = items("journal", "verify", *journal)
        assert ({row["state"] for row in rows}, said) == (
            {"ok"},
            "checked 1,004 records in the journal: no corruption\n",
        )


def test_extracted_entries_are_written_to_a_ledger_again(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 1, uri=uri) as (bookie,):
        payloads = b"\0\0\0\3a\nb\0\0\0\0\0\0\0\1\xff"
        framing = ["--entry-per", "len"]
        assert bkctl("ledger", "write", "-u", uri, "-E", "1", *framing, stdin=payloads).returncode == 0
        bookie.stop()
        log = bookie.directory / "ledgers" / "current" / "0.log"
        extracted = bkctl("entrylog", "extract", str(log), "--ledger", "0")
        assert extracted.stdout == payloads
        bookie.start()
        again = bkctl("ledger", "write", "-u", uri, "-E", "1", *framing, stdin=extracted.stdout)
        assert again.returncode == 0
        read = bkctl("ledger", "read", "1", "-u", uri, "--raw", *framing)
        assert read.stdout == payloads
