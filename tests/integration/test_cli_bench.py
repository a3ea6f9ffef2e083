"""`bkctl bench` on real bookies: its JSON keys are stable, and it leaves nothing behind."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.command_line import CommandLine, interrupted
from tests.support.polling import eventually

pytestmark = pytest.mark.long

RESULT = [
    "entries",
    "seconds",
    "{rate}",
    "mb_per_s",
    "p50_ms",
    "p90_ms",
    "p99_ms",
    "p999_ms",
    "max_ms",
    "mean_ms",
]
LEDGER = ["entry_bytes", "ensemble_size", "write_quorum_size", "ack_quorum_size", "digest", "proto"]
COSTS = [
    "started_at", "client_cpu_s", "client_rss_bytes", "client_write_bytes", "bookies_cpu_s",
    "bookies_cpu_us_per_entry", "bookies_rss_bytes", "bookies_write_bytes", "processes", "machine",
]  # fmt: skip


def result_keys(rate: str, cpu: str) -> list[str]:
    return [*(key.format(rate=rate) for key in RESULT), cpu]


@pytest.fixture
def bkctl(local_cluster: CommandLine) -> Iterator[CommandLine]:
    """Yield the shared cluster, and check that the test leaves no ledger in it."""
    yield local_cluster
    local_cluster.end_all()
    assert local_cluster.items("ledger", "list") == []


def test_writes_at_a_rate_over_ledgers_have_stable_keys(bkctl: CommandLine, tmp_path: Path) -> None:
    load = ("--rate", "2000", "-n", "1000", "--ledgers", "7", "--warmup", "70", "--size", "100")
    (row,) = bkctl.items("bench", "write", *load, "--hdr-out", str(tmp_path / "hdr"))
    assert list(row) == [
        "ledger_id", "benchmark", *result_keys("adds_per_s", "cpu_us_per_add"), *LEDGER, "batch",
        "outstanding", "ledgers", "rate", "missed", "warmup_entries", "ensemble_changes",
        "ledger_ids", *COSTS,
    ]  # fmt: skip
    assert (row["entries"], row["warmup_entries"], row["missed"], row["entry_bytes"]) == (1000, 70, 0, 100)
    assert row["seconds"] >= 999 / 2000
    assert len(set(row["ledger_ids"])) == 7
    assert 0 < row["p50_ms"] <= row["p90_ms"] <= row["p99_ms"] <= row["p999_ms"] <= row["max_ms"]
    assert (tmp_path / "hdr").read_text().splitlines()[0].split()[0] == "Value"


def test_bookies_of_this_machine_are_found_and_measured(bkctl: CommandLine, tmp_path: Path) -> None:
    device = tmp_path.stat().st_dev
    bookies = {row["bookie_id"] for row in bkctl.items("bookie", "list")}
    every_copy = ("-a", "3")  # otherwise the slowest bookie may finish after the measurement
    (row,) = bkctl.items("bench", "write", "-n", "20000", *every_copy)
    client, *others = row["processes"]
    assert client["role"] == "client"
    assert {each["bookie_id"] for each in others} == bookies
    assert len({each["pid"] for each in others}) == 3
    for each in others:
        assert each["cpu_s"] > 0
        assert each["rss_bytes"] > 30_000_000
    assert {each["write_bytes"] for each in others} == {row["bookies_write_bytes"]}  # they share one device
    if Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").exists():
        assert row["bookies_write_bytes"] >= 3 * 20_000 * 1024  # the journals, synced
    else:
        assert row["bookies_write_bytes"] is None
    assert row["machine"]["file_system"]


@pytest.mark.parametrize("arguments", [["--ledgers", "5"], ["--rate", "100"], ["--warmup", "50s"]])
def test_an_interrupted_load_deletes_its_ledgers(bkctl: CommandLine, arguments: list[str]) -> None:
    bench = bkctl.start("bench", "write", "--seconds", "50", *arguments)
    wanted = 5 if "--ledgers" in arguments else 1
    eventually(lambda: len(bkctl.items("ledger", "list")) == wanted, "the load has its ledgers")
    assert interrupted(bench)[0] == 130


def test_random_reads_have_stable_keys(bkctl: CommandLine) -> None:
    (made,) = bkctl.items("bench", "write", "-n", "500", "--size", "300", "--keep")
    ledger = str(made["ledger_id"])
    (row,) = bkctl.items(
        "bench", "read", ledger, "--random", "-n", "700", "--outstanding", "20", "--warmup", "30"
    )
    assert list(row) == [
        "ledger_id", "benchmark", *result_keys("reads_per_s", "cpu_us_per_read"), *LEDGER, "batch",
        "outstanding", "random", "warmup_entries", *COSTS,
    ]  # fmt: skip
    assert (row["entries"], row["entry_bytes"], row["random"], row["warmup_entries"]) == (700, 300, True, 30)
    (again,) = bkctl.items("bench", "read", ledger, "--warmup", "1200")
    assert (again["entries"], again["warmup_entries"], again["random"]) == (500, 1200, False)
    assert bkctl.run("ledger", "delete", ledger, "--confirm", "1").returncode == 0


def test_a_follower_gets_every_entry(bkctl: CommandLine) -> None:
    (row,) = bkctl.items("bench", "tail", "--rate", "500", "-n", "300", "--warmup", "20", "--size", "10")
    assert list(row) == [
        "ledger_id", "benchmark", *result_keys("deliveries_per_s", "cpu_us_per_delivery"), "add_p50_ms",
        "add_p90_ms", "add_p99_ms", "add_p999_ms", "add_max_ms", "add_mean_ms", *LEDGER, "rate", "missed",
        "lac_interval_ms", "warmup_entries", *COSTS,
    ]  # fmt: skip
    assert (row["entries"], row["warmup_entries"], row["missed"]) == (300, 20, 0)
    assert row["p50_ms"] >= row["add_p50_ms"]  # delivered once acknowledged, and the next one was due


def test_one_bookie_is_measured_by_itself(bkctl: CommandLine) -> None:
    bookie_id = bkctl.items("bookie", "list", "--rw")[0]["bookie_id"]
    rows = bkctl.items("bench", "bookie", bookie_id, "-n", "500", "--size", "100", "--warmup", "10")
    for row in rows:
        assert list(row) == [
            "operation", "benchmark", "bookie_id", *result_keys("per_s", "cpu_us_per_entry"), "entry_bytes",
            "digest", "proto", "batch", "outstanding", *COSTS,
        ]  # fmt: skip
    assert [(row["operation"], row["outstanding"], row["entries"]) for row in rows] == [
        ("add", 1, 500), ("add", 1000, 500), ("read", 1, 500), ("read", 1000, 500),
    ]  # fmt: skip
    (other,) = (each for each in rows[0]["processes"] if each["role"] == "bookie")
    assert other["bookie_id"] == bookie_id
    assert bkctl.run("bench", "bookie", "nobody:1").returncode == 3


def test_an_interrupted_bookie_load_deletes_its_ledger(bkctl: CommandLine) -> None:
    bookie_id = bkctl.items("bookie", "list", "--rw")[0]["bookie_id"]
    bench = bkctl.start("bench", "bookie", bookie_id, "--seconds", "50")
    eventually(lambda: len(bkctl.items("ledger", "list")) == 1, "the load has its ledger")
    assert interrupted(bench)[0] == 130


def test_an_interrupted_journal_load_removes_its_files(bkctl: CommandLine, tmp_path: Path) -> None:
    bench = bkctl.start("bench", "journal", str(tmp_path), "--seconds", "50")
    eventually(lambda: any(tmp_path.rglob("*.txn")), "the load has a journal")
    assert interrupted(bench)[0] == 130
    assert list(tmp_path.iterdir()) == []


def test_runs_can_be_compared(bkctl: CommandLine, tmp_path: Path) -> None:
    lines = [bkctl.run("bench", "write", "-n", "1000", "-o", "jsonl").stdout for _ in range(3)]
    (tmp_path / "a").write_bytes(b"".join(lines))
    rows = bkctl.items("bench", "compare", str(tmp_path / "a"), str(tmp_path / "a"))
    assert {row["metric"] for row in rows} >= {"adds_per_s", "p99_ms", "cpu_us_per_add", "bookies_rss_bytes"}
    assert {row["verdict"] for row in rows} == {"within noise"}
