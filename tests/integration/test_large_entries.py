"""Every command handles entries above the default 5 MiB if the bookies accept them."""

import json
from pathlib import Path

import pytest

from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster

pytestmark = pytest.mark.long

FRAME_BYTES = 16 << 20


def test_entries_as_large_as_the_bookies_allow_are_written_read_and_recovered(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    large = tmp_path / "large"
    large.write_bytes(b"large" * 1_200_000)
    sizes = ["-E", "2", "-w", "2", "-a", "2"]
    with Cluster(tmp_path, 2, [f"nettyMaxFrameSizeBytes={FRAME_BYTES}"], uri=uri):
        files = ["--entry-per", "file", str(large), str(large), *sizes, "-u", uri]
        refused = bkctl("ledger", "write", *files)
        assert (refused.returncode, b"--frame-bytes" in refused.stderr) == (2, True)
        assert bkctl("ledger", "list", "--count", "-u", uri, "-o", "name").stdout == b"0\n"

        more = ["--frame-bytes", str(FRAME_BYTES), "--keep-open", "-o", "name"]
        written = bkctl("ledger", "write", *files, *more)
        assert written.returncode == 0, written.stderr
        ledger = written.stdout.decode().strip()
        recovered = bkctl("ledger", "recover", ledger, "--yes", "-u", uri, "-o", "json")
        [row] = json.loads(recovered.stdout)["items"]
        assert (row["state"], row["last_entry_id"], row["errors"]) == ("CLOSED", 1, {})
        read = bkctl("ledger", "read", ledger, "--raw", "--entry-per", "none", "-u", uri)
        assert read.stdout == 2 * large.read_bytes()
        verified = bkctl("ledger", "verify", ledger, "-u", uri)
        assert (verified.returncode, b"4 replicas read: none bad" in verified.stdout + verified.stderr) == (
            0,
            True,
        )
