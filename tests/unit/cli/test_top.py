"""`bkctl top` without a terminal: single snapshots, recordings and invalid options."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.results import items_of_kind

GOLDEN = {
    "state": "unhealthy",
    "refresh_ms": 500,
    "bookies": [],
    "ledger": None,
    "problems": [
        {
            "code": "NO_WRITABLE_BOOKIE",
            "severity": "error",
            "subject": "",
            "text": "no bookie is writable",
            "cause": "",
        },
        {
            "code": "AUDITOR_MISSING",
            "severity": "info",
            "subject": "",
            "text": "autorecovery is not running, so the ledgers of a lost bookie are not re-replicated",
            "cause": "",
        },
    ],
    "events": [],
}
COUNTS = {
    "ledgers": 0,
    "open": 0,
    "in_recovery": 0,
    "stay_in_recovery": 0,
    "importing": [],
    "is_import_running": False,
    "closed": 0,
    "damaged": 0,
    "closed_bytes": 0,
    "open_ensemble_max": 0,
    "open_write_quorum_max": 0,
    "one_rack": None,
    "complete": True,
    "on_missing_bookies": 0,
    "by_lost_bookie": {},
    "unreadable": [],
    "missing_stream_ledgers": [],
    "streams_error": "",
    "shared_host": 0,
    "single_replica": 0,
    "estimated_total": None,
    "streams_checked": [],
    "bookies_in_maintenance": [],
    "only_in_maintenance": 0,
    "blocked": 0,
    "obstacle": "",
    "exposed": [],
    "blocked_by_cause": {},
}
REPLICATION = {
    "enabled": True,
    "switched_off_ms": None,
    "auditor": None,
    "auditor_since_ms": None,
    "audited": False,
    "lost_bookie_delay_s": None,
    "checked_all_ms": None,
    "mark_count": 0,
    "lock_count": None,
    "worker_count": None,
    "busy_count": None,
    "complete": True,
    "marks": [],
    "configured_delay_s": None,
    "deletions_paused": False,
}


def once(bkctl: Bkctl, *arguments: str) -> dict[str, Any]:
    (item,) = items_of_kind(bkctl("top", "--once", "-o", "json", *arguments), "ClusterSnapshot")
    return item


def test_one_snapshot_of_an_empty_cluster(bkctl: Bkctl, uri: str) -> None:
    found = once(bkctl, "-u", uri)
    assert {key: found[key] for key in GOLDEN} == GOLDEN
    assert found["counts"]["value"] == COUNTS
    assert found["replication"]["value"] == REPLICATION
    assert found["identity"]["value"]["metadata_uri"] == uri
    assert found["membership"] == {
        "value": 0,
        "read_ms": found["membership"]["read_ms"],
        "error": None,
        "failing_since_ms": None,
        "fault": None,
    }
    assert found["time"].endswith("Z")
    assert abs(found["taken_ms"] - found["membership"]["read_ms"]) < 60_000
    assert set(found) == {
        *GOLDEN, "time", "taken_ms", "identity", "membership", "counts", "page", "replication", "streams",
        "store", "busiest", "space_forecast",
    }  # fmt: skip


def test_one_snapshot_as_a_table(bkctl: Bkctl, uri: str) -> None:
    out = bkctl("top", "--once", "-u", uri).out.splitlines()
    assert out[0].split() == ["TIME", "STATE", "BOOKIES", "COUNTS", "REPLICATION", "PROBLEMS"]
    assert "unhealthy  0 rw 0 ro 0 lost" in out[1]


def test_a_snapshot_is_recorded_and_shown_again(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    path = str(tmp_path / "look.jsonl")
    seen = once(bkctl, "-u", uri, "--record", path)
    assert once(bkctl, "--replay", path) == seen
    again = bkctl("top", "--once", "-u", uri, "--record", path)
    assert (again.code, "exists" in again.err) == (2, True)


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        ((), 2, "top needs a terminal; use 'bkctl top --once'"),
        (("--screen", "nonsense"), 2, "no screen 'nonsense'; there are overview"),
        (("--replay", "/nonexistent"), 2, "no recording at /nonexistent"),
        (("--replay", "x", "--record", "y"), 2, "give either --record or --replay"),
        (("--web", "--once"), 2, "every browser has its own view"),
        (("--web", "--record", "x"), 2, "every browser has its own view"),
        (("--web", "--host", "0.0.0.0"), 2, "specify the address that browsers will use, not 0.0.0.0"),
        (
            ("--web", "--host", "::", "--allow-remote"),
            2,
            "specify the address that browsers will use, not ::",
        ),
        (("--web", "--host", "10.1.2.3"), 4, "unencrypted; add --allow-remote to serve there"),
        (("--web", "--host", "fe80::1"), 4, "unencrypted; add --allow-remote to serve there"),
        (("--web", "--host", "bookies.example"), 2, "is not an IP address to listen on"),
        (("--refresh", "0.1"), 2, "refresh"),
        (("--once", "-u", "sqlite:///nonexistent/m.db"), 3, "no metadata store"),
    ],
)
def test_what_cannot_be_done_is_refused_in_one_line(
    bkctl: Bkctl, arguments: tuple[str, ...], code: int, words: str
) -> None:
    result = bkctl("top", *arguments)
    assert result.code == code
    assert words in result.err
    assert result.err.count("\n") == 1
    assert result.out == ""


def test_a_file_that_is_not_a_recording_is_rejected(bkctl: Bkctl, tmp_path: Path) -> None:
    path = tmp_path / "x"
    path.write_text("hello\n")
    result = bkctl("top", "--once", "--replay", str(path))
    assert (result.code, "is not a recording" in result.err) == (2, True)


def test_without_a_cluster_there_is_nothing_to_record(bkctl: Bkctl, tmp_path: Path) -> None:
    path = tmp_path / "r.jsonl"
    assert bkctl("top", "--once", "-u", "sqlite:///nonexistent/m.db", "--record", str(path)).code == 3
    assert not path.exists()


@pytest.mark.system
def test_one_snapshot_imports_no_screens(uri: str) -> None:
    code = (
        "import sys; from bkctl.__main__ import main; code = main(sys.argv[1:]); "
        "sys.stderr.write(' '.join({name.split('.')[0] for name in sys.modules})); sys.exit(code)"
    )
    command = [sys.executable, "-c", code, "top", "--once", "-o", "json", "-u", uri]
    result = subprocess.run(command, capture_output=True, text=True, check=True)
    assert {"textual", "rich", "grpc", "aiohttp"}.isdisjoint(result.stderr.split())
