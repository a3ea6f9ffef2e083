"""Exports ledgers to a file, and imports them again."""

import io
import json
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest

from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster

pytestmark = pytest.mark.long


def rows(*words: str, stdin: bytes = b"", code: int = 0) -> list[dict[str, Any]]:
    done = bkctl(*words, "-o", "json", stdin=stdin)
    assert done.returncode == code, done.stderr or done.stdout
    items: list[dict[str, Any]] = json.loads(done.stdout or b'{"items": []}')["items"]
    return items


def test_ledgers_are_deleted_and_come_back_whole_though_the_import_was_interrupted(tmp_path: Path) -> None:
    uri, file = f"sqlite://{tmp_path}/metadata.db", tmp_path / "ledgers.tar"
    lines = b"".join(b"line %d\n" % n for n in range(25_000))
    with Cluster(tmp_path, 2, uri=uri):
        [written] = rows("ledger", "write", "-u", uri, "--meta", "owner=me", stdin=lines)
        [open_one] = rows("ledger", "create", "-u", uri, "--digest", "mac")
        ids = [str(row["ledger_id"]) for row in (written, open_one)]
        before = rows("ledger", "show", ids[0], "-u", uri)
        with open("/dev/full", "wb") as full:
            command = [sys.executable, "-m", "bkctl", "ledger", "export", ids[0], "-u", uri]
            said = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, check=False).stderr
        assert said == b"bkctl: No space left on device, while writing the output\n"
        exported = rows("ledger", "export", *ids, "--to", str(file), "-u", uri)
        assert [row["entries"] for row in exported] == [25_000, 0]
        assert [row["state"] for row in rows("ledger", "import", str(file), "-u", uri, code=9)] == [
            "there already",
            "failed",  # it is open there, and closed in the file
        ]
        rows("ledger", "delete", *ids, "--confirm", "2", "-u", uri)

        with tarfile.open(file) as tar:
            second = tar.getmember(f"{ids[0]}/entries/10000-19999")
        cut = io.BytesIO(file.read_bytes()[: second.offset_data + 512]).getvalue()
        assert b"cut off" in bkctl("ledger", "import", "-", "-u", uri, stdin=cut).stderr
        assert bkctl("ledger", "show", ids[0], "-u", uri).returncode == 3

        assert [row["state"] for row in rows("ledger", "import", str(file), "-u", uri)] == ["imported"] * 2
        assert bkctl("ledger", "read", ids[0], "--raw", "-u", uri).stdout == lines
        [after] = rows("ledger", "show", ids[0], "-u", uri)
        for key in ("state", "length", "last_entry_id", "ctime", "custom_metadata", "digest_type"):
            assert after[key] == before[0][key], key
        assert rows("ledger", "verify", ids[0], "-u", uri) == []
        assert {row["state"] for row in rows("ledger", "import", str(file), "-u", uri)} == {"there already"}
        [new, _] = rows("ledger", "import", str(file), "--new-ids", "-u", uri)
        assert new["ledger_id"] not in (written["ledger_id"], open_one["ledger_id"])
        assert bkctl("ledger", "read", str(new["ledger_id"]), "--raw", "-u", uri).stdout == lines
