"""`bkctl cluster status`, `df` and `wait-healthy` over a fake cluster."""

import asyncio
import json
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.errors import BookieHandleNotAvailableError, MetadataUnreachableError
from bkctl.formats.disk_parts import Capacity
from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.recording import Recorder
from bkctl.monitoring.snapshot import BookieState, GcStatistics, Replication, Space
from bkctl.types import LedgerId, MetadataState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.fake_cluster import FakeMonitoredCluster
from tests.unit.cli.health_fixtures import cluster
from tests.unit.cli.results import items_of_kind
from tests.unit.monitoring.fake_source import GIB, START_MS, TIB, FakeClock, FakeSource, bookie_id, ledger

pytestmark = pytest.mark.slow

__all__ = ["cluster"]  # fixtures

ONE, TWO, THREE = bookie_id(0), bookie_id(1), bookie_id(2)
DAY_MS = 86_400_000


def pause_gc(cluster: FakeMonitoredCluster, *reasons: str) -> None:
    cluster.source.told[ONE] = replace(cluster.source.told[ONE], gc=GcStatistics(paused=reasons))


def items(bkctl: Bkctl, code: int, kind: str, *arguments: str) -> list[dict[str, Any]]:
    return items_of_kind(bkctl("cluster", *arguments, "-o", "json"), kind, code)


# -- status --------------------------------------------------------------------------------------


def with_everything(cluster: FakeMonitoredCluster) -> None:
    cluster.source.ledgers = {
        LedgerId(1): ledger((0, 1)),
        LedgerId(2): ledger((0, 1), state=MetadataState.IN_RECOVERY),
        LedgerId(3): ledger((0, 1), state=MetadataState.CLOSED, last_entry_id=9),
    }
    cluster.source.underreplication = Replication(auditor=ONE, audited=True, mark_count=7)
    for number in range(3):
        cluster.source.spaces[bookie_id(number)] = Space(TIB, (600 - 100 * number) * GIB)


def test_status_is_one_document(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    with_everything(cluster)
    (row,) = items(bkctl, 0, "ClusterStatus", "status")
    assert row.pop("time").startswith("2026-01-01T00:00:0")
    assert row == {
        "state": "degraded",
        "writable": 3,
        "readonly": 0,
        "lost": 0,
        "down": 0,
        "ledgers": 3,
        "open": 1,
        "in_recovery": 1,
        "closed": 1,
        "damaged": 0,
        "ledgers_complete": True,
        "closed_bytes": 10240,
        "instance_id": "7d9a4f1e-2f67-4c0f-9a52-7d1b5ad1c0de",
        "metadata_uri": "zk+hierarchical://zk1:2181;zk2:2181/ledgers",
        "layout": "hierarchical",
        "auditor": ONE,
        "replication_enabled": True,
        "underreplicated": 7,
        "total_bytes": 3 * TIB,
        "free_bytes": 1500 * GIB,
        "used_ratio": pytest.approx(1 - 1500 / 3072),
        "fullest_bookie": THREE,
        "maintenance": 0,
        "fullest_ratio": pytest.approx(1 - 400 / 1024),
        "versions": {"4.18.0": 3},
        "problems": {"LEDGERS_IN_RECOVERY": 1, "LEDGERS_UNDERREPLICATED": 1},
    }


def test_status_is_one_screen(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    with_everything(cluster)
    result = bkctl("cluster", "status")
    assert result.code == 0
    assert result.out == (
        "cluster     7d9a4f1e-2f67-4c0f-9a52-7d1b5ad1c0de  zk+hierarchical://zk1:2181;zk2:2181/ledgers\n"
        "health      degraded\n"
        "            warning LEDGERS_IN_RECOVERY  1 ledger stays in recovery, so the last entries cannot be"
        " read\n"
        "            warning LEDGERS_UNDERREPLICATED  7 ledgers are under-replicated\n"
        "bookies     3: 3 rw, 0 ro, 0 down, 0 lost\n"
        "versions    4.18.0 (3)\n"
        f"disk        1.5 TiB of 3.0 TiB used (51%), {THREE} most: 61%\n"
        "ledgers     3: 1 open, 1 in recovery, 1 closed with 10.0 KiB\n"
        f"replication auditor {ONE}; 7 ledgers are under-replicated\n"
    )


def test_status_shows_some_problems_and_counts_the_others(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    cluster.source.add_bookies(20)
    for number in range(15):
        cluster.source.set_state(number, BookieState.LOST)
    assert bkctl("cluster", "status").out.count("BOOKIE_LOST") == 15
    with patch("sys.stdout.isatty", return_value=True):
        result = bkctl("cluster", "status")
    assert result.code == 10
    assert result.out.count("BOOKIE_LOST") == 10
    assert "and 5 more: bkctl health --detail" in result.out


def test_status_reports_bookies_that_do_not_answer(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.stop(1)
    (row,) = items(bkctl, 10, "ClusterStatus", "status")
    assert (row["writable"], row["down"], row["state"]) == (3, 1, "unhealthy")


def test_no_text_of_the_cluster_drives_the_terminal(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    pause_gc(cluster, "\x1b[2J")
    out = bkctl("cluster", "status").out
    assert "\x1b" not in out
    assert "\\x1b[2J" in out


def test_status_of_a_store_that_is_gone_is_6(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.unreachable = 1
    assert bkctl("cluster", "status").code == 6
    cluster.source.fails["members", None] = MetadataUnreachableError("connection loss")
    result = bkctl("cluster", "status")
    assert (result.code, "cannot list the bookies: connection loss" in result.err) == (6, True)


def test_watching_shows_one_status_after_the_other(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    arguments = ("cluster", "status", "-w", "--refresh", "0.5")
    result = bkctl(*arguments, "-o", "jsonl", "--limit", "2")
    assert result.code == 0, result.err
    assert [json.loads(line)["writable"] for line in result.out.splitlines()] == [3, 3]
    screens = bkctl(*arguments, "--limit", "2")
    assert (screens.code, screens.out.count("bookies     3: 3 rw")) == (0, 2)
    assert bkctl(*arguments, "--timeout", "0.1").code == 124


# -- df ------------------------------------------------------------------------------------------


def reported(free_gib: int, total_gib: int = 1000, **figures: float) -> Space:
    sizes = total_gib * GIB, free_gib * GIB
    return Space(*sizes, Capacity(*sizes, max(0, free_gib - 50) * GIB, **figures))


def sized(cluster: FakeMonitoredCluster, *free_gib: float) -> None:
    for number, free in enumerate(free_gib):
        cluster.source.spaces[bookie_id(number)] = reported(free)


def test_capacity_of_each_bookie_fullest_first(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    sized(cluster, 500, 100, 30)
    rows = items(bkctl, 0, "ClusterCapacityList", "df")
    assert [row["name"] for row in rows] == [THREE, TWO, ONE]
    assert rows[1] == {
        "name": TWO,
        "state": "rw",
        "bookies": 1,
        "total_bytes": 1000 * GIB,
        "used_bytes": 900 * GIB,
        "free_bytes": 100 * GIB,
        "used_ratio": pytest.approx(0.9),
        "usable_bytes": 50 * GIB,
        "threshold_ratio": 0.95,
        "bytes_per_day": None,
        "days_to_full": None,
        "error": None,
        "reclaimable_bytes": 0,
        "copy_bytes": 0,
        "estimated": False,
    }
    assert rows[0]["usable_bytes"] == 0
    assert {"statistics", "replication", "ledger_ranges"}.isdisjoint(cluster.source.calls)


def test_bookies_that_look_equally_full_keep_their_order(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    sized(cluster, 500, 499.99, 499.98)
    assert [row["name"] for row in items(bkctl, 0, "ClusterCapacityList", "df")] == [ONE, TWO, THREE]


def test_a_table_of_capacities_ends_with_their_sum(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    sized(cluster, 500, 100, 30)
    lines = bkctl("cluster", "df").out.splitlines()
    assert lines[-1].split() == ["total", "2.9", "TiB", "2.3", "TiB", "630.0", "GiB", "79.0%", "500.0", "GiB"]
    (row,) = items(bkctl, 0, "ClusterCapacityList", "df", "--by", "cluster")
    assert (row["bookies"], row["free_bytes"], row["usable_bytes"]) == (3, 630 * GIB, 500 * GIB)


def test_capacity_by_rack(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    sized(cluster, 500, 100, 30)
    host = TWO.rpartition(":")[0]

    async def racks() -> None:
        await cluster.store.tree.open()
        await cluster.store.tree.create("/bookies", json.dumps({"g": {host: {"rack": "/r1"}}}).encode())

    asyncio.run(racks())
    rows = items(bkctl, 0, "ClusterCapacityList", "df", "--by", "rack")
    assert [(row["name"], row["bookies"], row["state"]) for row in rows] == [
        ("/r1", 1, "1 rw"),
        ("/default-rack", 2, "2 rw"),
    ]


def test_bookies_that_do_not_answer_are_not_in_the_sums(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    sized(cluster, 500, 100, 30)
    cluster.source.stop(2)
    cluster.source.set_state(0, BookieState.LOST)
    result = bkctl("cluster", "df", "-o", "json")
    by_name = {row["name"]: row for row in json.loads(result.out)["items"]}
    assert result.code == 9
    assert (by_name[THREE]["state"], by_name[THREE]["error"]) == ("down", "connection refused")
    assert (by_name[ONE]["state"], by_name[ONE]["used_ratio"]) == ("lost", None)
    assert f"{ONE} does not respond: not registered; {THREE} does not respond: connection refused" in (
        result.err
    )
    (row,) = items(bkctl, 9, "ClusterCapacityList", "df", "--by", "cluster")
    assert (row["total_bytes"], row["bookies"]) == (1000 * GIB, 3)
    cluster.source.stop(1)
    assert bkctl("cluster", "df").code == 6


def recording(path: Path, age_ms: int, *free_gib: float, total_gib: int = 1000) -> Path:
    """A recording that began `age_ms` before the made-up cluster's time."""

    async def record() -> None:
        source = FakeSource()
        source.add_bookies(len(free_gib))
        for number, free in enumerate(free_gib):
            source.spaces[bookie_id(number)] = reported(free, total_gib)
        collector = ClusterPoller(source, None, FakeClock(START_MS - age_ms))
        recorder = Recorder(path)
        recorder.record(await collector.refresh())
        recorder.close()
        await collector.close()

    asyncio.run(record())
    return path


def test_days_to_full_come_from_a_recording(
    bkctl: Bkctl, cluster: FakeMonitoredCluster, tmp_path: Path
) -> None:
    cluster.tick_ms = 0
    sized(cluster, 500, 100, 300)
    path = recording(tmp_path / "r.jsonl", 2 * DAY_MS, 520, 90, 300)
    rows = items(bkctl, 0, "ClusterCapacityList", "df", "--since", str(path), "--sort", "name")
    assert [(row["bytes_per_day"], row["days_to_full"]) for row in rows] == [
        (10 * GIB, 45.0),  # 450 GiB are usable
        (-5 * GIB, None),
        (0, None),
    ]
    (row,) = items(bkctl, 0, "ClusterCapacityList", "df", "--since", str(path), "--by", "cluster")
    assert (row["bytes_per_day"], row["days_to_full"]) == (5 * GIB, 150.0)


def test_garbage_is_no_growth(bkctl: Bkctl, cluster: FakeMonitoredCluster, tmp_path: Path) -> None:
    cluster.tick_ms = 0
    cluster.source.spaces[ONE] = reported(100, garbage_bytes=30 * GIB, reclaimable_bytes=30 * GIB)
    path = recording(tmp_path / "r.jsonl", DAY_MS, 140)
    row, *_ = items(bkctl, 0, "ClusterCapacityList", "df", "--baseline", str(path), "--sort", "name")
    assert (row["bytes_per_day"], row["days_to_full"]) == (10 * GIB, 8.0)


def test_bookies_without_a_report_get_an_estimate(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.spaces[ONE] = cluster.source.spaces[TWO] = Space(1000 * GIB, 150 * GIB)
    cluster.source.spaces[THREE] = reported(60, threshold_ratio=0.8)
    cluster.source.set_state(1, BookieState("ro"))
    rows = items(bkctl, 0, "ClusterCapacityList", "df", "--sort", "name")
    assert [(r["usable_bytes"], r["copy_bytes"], r["threshold_ratio"], r["estimated"]) for r in rows] == [
        (90 * GIB, 45 * GIB, 0.95, True),
        (0, 0, 0.95, True),
        (10 * GIB, 0, 0.8, False),
    ]
    assert "the usable space of 2 bookies is estimated" in bkctl("cluster", "df").err


def test_no_rate_is_made_up(bkctl: Bkctl, cluster: FakeMonitoredCluster, tmp_path: Path) -> None:
    cluster.tick_ms = 0
    sized(cluster, 500, 100, 300)
    short = recording(tmp_path / "short.jsonl", 600_000, 520, 90, 300)
    result = bkctl("cluster", "df", "--since", str(short))
    assert (result.code, "less than an hour ago" in result.err) == (2, True)
    other_disks = recording(tmp_path / "other.jsonl", DAY_MS, 520, 90, 300, total_gib=900)
    rows = items(bkctl, 0, "ClusterCapacityList", "df", "--since", str(other_disks))
    assert [row["bytes_per_day"] for row in rows] == [None] * 3
    assert bkctl("cluster", "df", "--since", "/nonexistent").code == 2
    two = recording(tmp_path / "two.jsonl", DAY_MS, 520, 90)
    (row,) = items(bkctl, 0, "ClusterCapacityList", "df", "--since", str(two), "--by", "cluster")
    assert row["bytes_per_day"] is None  # of one bookie nothing is known


# -- wait-healthy --------------------------------------------------------------------------------


def wait(bkctl: Bkctl, *arguments: str) -> tuple[int, list[tuple[str, str]]]:
    """The exit code, and (change, code) of each row."""
    result = bkctl("cluster", "wait-healthy", "--refresh", "0.5", "-o", "json", *arguments)
    rows = json.loads(result.out)["items"]
    return result.code, [(row["change"], row["code"]) for row in rows]


def test_a_healthy_cluster_is_not_awaited(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    assert wait(bkctl, "--timeout", "30") == (0, [])


def test_waiting_reports_what_appears_and_is_over(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.set_state(1, BookieState.LOST)

    def change(look: int) -> None:
        if look == 2:
            pause_gc(cluster, "minor: asked to")
        if look == 3:
            cluster.source.set_state(1, BookieState.WRITABLE)
        if look == 4:
            pause_gc(cluster)

    cluster.before_look = change
    assert wait(bkctl, "--timeout", "30") == (
        0,
        [
            ("appeared", "BOOKIE_LOST"),
            ("appeared", "GC_PAUSED"),
            ("over", "BOOKIE_LOST"),
            ("over", "GC_PAUSED"),
        ],
    )
    assert cluster.source.closed


def test_only_the_named_codes_are_awaited(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.set_state(1, BookieState.LOST)
    assert wait(bkctl, "--code", "DISK_NEARLY_FULL", "--timeout", "30")[0] == 0
    assert wait(bkctl, "--code", "BOOKIE_LOST", "--timeout", "0.8")[0] == 124


def test_warnings_may_be_allowed(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    pause_gc(cluster, "minor: asked to")
    assert wait(bkctl, "--allow-warnings", "--timeout", "30")[0] == 0
    assert wait(bkctl, "--timeout", "0.8")[0] == 124
    bkctl("health", "--mute", "GC_PAUSED")
    assert wait(bkctl, "--timeout", "30") == (0, [])


def test_a_problem_to_fail_on_ends_it_with_10(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.set_state(1, BookieState.LOST)
    pause_gc(cluster, "minor: asked to")
    code, changes = wait(bkctl, "--fail-on", "GC_PAUSED", "--timeout", "30")
    assert (code, ("appeared", "GC_PAUSED") in changes) == (10, True)


@pytest.mark.parametrize("what", ["space", "statistics"])
def test_a_bookie_that_did_not_answer_yet_is_awaited(
    bkctl: Bkctl, cluster: FakeMonitoredCluster, what: str
) -> None:
    cluster.source.fails[what, TWO] = True
    assert wait(bkctl, "--timeout", "1") == (124, [])


def heal_at(cluster: FakeMonitoredCluster, look: int) -> None:
    cluster.before_look = lambda number: cluster.source.fails.clear() if number == look else None


def test_a_part_of_the_ledgers_is_not_enough(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.ledgers = {LedgerId(number): ledger((0, 1)) for number in range(70)}
    cluster.source.fails["ledger", LedgerId(0)] = MetadataUnreachableError("connection loss")
    heal_at(cluster, 3)
    assert wait(bkctl, "--code", "BOOKIE_LOST") == (0, [])  # no ledger has to do with that
    assert cluster.looks == 1
    assert wait(bkctl) == (0, [])
    assert cluster.looks == 3


def test_unreadable_markers_do_not_count_as_healthy(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.fails["replication", None] = MetadataUnreachableError("connection loss")
    heal_at(cluster, 3)
    assert wait(bkctl, "--allow-warnings") == (
        0,
        [("appeared", "REPLICATION_UNKNOWN"), ("over", "REPLICATION_UNKNOWN")],
    )
    assert cluster.looks >= 3


def test_a_store_that_comes_back_is_awaited(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.unreachable = 2
    expected = [("appeared", "METADATA_UNREACHABLE"), ("over", "METADATA_UNREACHABLE")]
    assert wait(bkctl, "--timeout", "30") == (0, expected)
    cluster.unreachable = 1
    assert wait(bkctl, "--fail-on", "METADATA_UNREACHABLE")[0] == 10


def test_a_code_that_there_is_not_is_refused(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    for option in ("--code", "--fail-on"):
        result = bkctl("cluster", "wait-healthy", option, "NONSENSE")
        assert (result.code, "unknown health code 'NONSENSE'" in result.err) == (2, True)


def test_a_failure_of_a_bookie_does_not_fail_the_command(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.fails["statistics", ONE] = BookieHandleNotAvailableError("no admin service")
    assert wait(bkctl, "--timeout", "30") == (0, [("appeared", "BOOKIE_UNCHECKED")])
