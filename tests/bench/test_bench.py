"""Tests the benchmark's plan and validation, and that its report claims only what was measured."""

import asyncio
import json
import re
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from tests.bench.cells import CELLS, CONTENDERS, QUICK, Scale, expected_s
from tests.bench.checks import checked, pieces
from tests.bench.cpu_speed import ProcessorWatch
from tests.bench.curves import CURVES, picture
from tests.bench.report import report
from tests.support.bookie_process import bkctl, bookies

MACHINE = {
    "cpus": 2,
    "cpu_model": "X",
    "memory_bytes": 1 << 34,
    "load_1m": 0.1,
    "commit": "abc",
    "disk_mb_per_s": 900,
}


def result(cell: str, contender: str, run: int, **figures: Any) -> dict[str, Any]:
    return {"cell": cell, "contender": contender, "run": run, "machine": MACHINE, **figures}


def reported(directory: Path, *rows: dict[str, Any]) -> str:
    (directory / "results.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return report(directory)


def values(page: str, title: str, cell: str) -> list[str]:
    """Return the values of one row in the table below `title`."""
    table = page.split(f"## {title}\n")[1].split("\n## ")[0]
    [line] = [line for line in table.splitlines() if line.startswith(f"| {cell} |")]
    return [value.strip() for value in line.strip("|").split("|")[1:]]


def test_names_are_unique_and_everything_has_a_kind_that_is_run() -> None:
    assert len({cell.name for cell in CELLS}) == len(CELLS)
    assert len({contender.name for contender in CONTENDERS}) == len(CONTENDERS)
    kinds = {"start", "shell", "write", "tail", "read", "catch-up", "cold", "restart"}
    assert {cell.kind for cell in CELLS} == kinds
    every = expected_s(list(CELLS), list(CONTENDERS), Scale())
    assert every > expected_s(list(CELLS), list(CONTENDERS), QUICK) > 0
    assert every > expected_s(list(CELLS), list(CONTENDERS[:1]), Scale())


def test_a_report_gives_the_median_the_spread_and_the_number_of_runs(tmp_path: Path) -> None:
    rows = [
        result("write-1024-1000", "bkctl", n, adds_per_s=x, seconds=12.01)
        for n, x in enumerate((90_000, 123_456, 99_000))
    ]
    page = reported(tmp_path, *rows)
    assert "- duration of a write workload, in seconds: 12\n" in page
    assert values(page, "Adds per second", "1 KiB, 1,000 outstanding")[0] == "**99,000** (90,000–123,000; 3)"


def test_what_was_not_measured_is_reported_and_what_cannot_be_is_a_dash(tmp_path: Path) -> None:
    page = reported(tmp_path, result("write-1024-1", "java-v2", 1, adds_per_s=340.0))
    one = values(page, "Adds per second", "1 KiB, 1 outstanding")
    assert one == ["not measured", "not measured", "**340** (one run)", *["not measured"] * 7]
    many = values(page, "Adds per second", "1 KiB, 100 outstanding")
    assert many == [*["not measured"] * 5, *["-"] * 5]
    tail = values(page, "From append to the reader that follows: median, ms", "1 KiB, 100/s")
    assert [n for n, value in enumerate(tail) if value == "-"] == [2, 4, 6, 7, 8, 9]  # Java's v2, and TLS


def test_failed_runs_are_reported_and_give_no_figure(tmp_path: Path) -> None:
    broken: dict[str, Any] = {
        "cell": "read-hot",
        "contender": "bkctl",
        "run": 2,
        "error": "AssertionError: 3 of 500 entries",
    }
    broken["reads_per_s"] = 99.0
    page = reported(tmp_path, result("read-hot", "bkctl", 1, reads_per_s=10.0), broken)
    assert values(page, "Reads per second, 1 KiB", "in order, just written")[0] == "**10** (one run)"
    assert "- run 2, bkctl, read-hot: AssertionError: 3 of 500 entries" in page


def test_ratios_are_to_the_best_java_and_those_that_miss_their_aim_are_bold(tmp_path: Path) -> None:
    rows = [
        *(
            result("write-1024-1000", "bkctl", n, adds_per_s=x, p99_ms=9.0)
            for n, x in enumerate((90.0, 99.0, 120.0))
        ),
        result("write-1024-1000", "java-v3", 1, adds_per_s=20.0, p99_ms=20.0),
        result("write-1024-1000", "java-v2", 1, adds_per_s=25.0, p99_ms=10.0),
        result("write-1024-1000", "java-recommended-v2", 1, adds_per_s=40.0, p99_ms=15.0),
        result("read-hot-random", "bkctl", 1, reads_per_s=10.0),
        result("read-hot", "java-v2", 1, reads_per_s=10.0),
    ]
    table = [
        line
        for line in reported(tmp_path, *rows).partition("## Conditions")[0].splitlines()
        if line.startswith("| ")
    ][2:]
    assert table == [
        "| adds/s, one ledger, 1,000 outstanding | 99 | 20 | 25 | not measured | 40 | **2.48** | ≥ 2.5 |",
        "| their 99th percentile | 9 ms | 20 ms | 10 ms | not measured | 15 ms | **0.90** | ≤ 0.5 |",
        "| reads/s at random, 100 outstanding | 10 | not measured | not measured | not measured |"
        " not measured |  | ≥ 1.5 |",
    ]


def test_a_curve_shows_medians_in_the_order_of_its_points() -> None:
    (curve,) = [curve for curve in CURVES if curve.name == "ledgers"]
    rows = [
        {"curve": "ledgers", "point": point, "run": n, "adds_per_s": adds, "mb_per_s": 1.0, "p99_ms": 5.0}
        for point, runs in (("100", (7.0, 70_000.0, 90_000.0)), ("1", (50_000.0,)))
        for n, adds in enumerate(runs)
    ]
    drawn = picture(curve, rows)
    assert re.findall(r"<title>([^<]+)</title>", drawn) == ["50,000", "70,000", "5", "5"]
    assert drawn.index(">1</text>") < drawn.index(">100</text>")
    heights = [float(y) for y in re.findall(r'cy="([0-9.]+)"', drawn)]
    ends = [290 - 250 * 50 / 80, 290 - 250 * 70 / 80, 40, 40]  # axes end at 80,000 and 5
    assert heights == pytest.approx(ends, abs=0.1)


def test_results_of_two_commits_are_not_passed_off_as_one_campaign(tmp_path: Path) -> None:
    rows = [result("start", "bkctl", 1, seconds=1.0), result("start", "java-v3", 1, seconds=2.0)]
    assert "not comparable" not in reported(tmp_path, *rows)
    rows[1]["machine"] = {**MACHINE, "commit": "def"}
    page = reported(tmp_path, *rows)
    assert re.search(r"commit: abc \| def .*not comparable", page)


def test_the_report_states_the_number_of_runs_behind_its_medians(tmp_path: Path) -> None:
    rows = [result("start", name, run, seconds=1.0) for run in (1, 2) for name in ("bkctl", "java-v3")]
    assert "\n- runs: 2\n" in reported(tmp_path, *rows)


def test_the_report_states_the_disk_throughput(tmp_path: Path) -> None:
    rows = [result("start", "bkctl", run, seconds=1.0) for run in (1, 2, 3)]
    for row, speed in zip(rows, (900, 1_200, 300), strict=True):
        row["machine"] = {**MACHINE, "disk_mb_per_s": speed}
    assert "900 MB/s together (300–1,200)" in reported(tmp_path, *rows)


def test_the_report_states_the_cpu_speed_for_each_contender(tmp_path: Path) -> None:
    rows = [result("start", "bkctl", 1, seconds=1.0, processor_us=us) for us in (600, 900, 610)]
    rows.append(result("start", "java-v3", 1, seconds=1.0, processor_us=1_000))
    assert "the runs: bkctl 610 (600–900), java-v3 1,000 (1,000–1,000)" in reported(tmp_path, *rows)


def test_waiting_for_a_turn_does_not_make_the_processor_slower() -> None:
    with ProcessorWatch() as alone:
        pass
    stopped = threading.Event()
    others = [threading.Thread(target=lambda: [None for _ in iter(stopped.is_set, True)]) for _ in range(4)]
    for other in others:
        other.start()
    try:
        with ProcessorWatch() as beside:
            time.sleep(0.2)
    finally:
        stopped.set()
        for other in others:
            other.join()
    assert 0 < beside.work_us < 5 * alone.work_us


def test_an_empty_result_set_gives_no_report(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        report(tmp_path)


@pytest.mark.parametrize(
    ("count", "limit"), [(1, 100), (100, 100), (250, 1000), (7_001, 1000), (10**6, 50_000)]
)
def test_sampled_ranges_include_both_ends_and_respect_the_limit(count: int, limit: int) -> None:
    found = pieces(count, limit)
    assert (found[0][0], found[-1][1]) == (0, count - 1)
    ids = [n for first, last in found for n in range(first, last + 1)]
    assert len(ids) == len(set(ids))
    assert min(count, limit) * 0.9 <= len(ids) <= max(limit, 200)


@pytest.mark.slow
def test_a_result_that_claims_more_than_is_stored_is_refused(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with bookies(uri, tmp_path, 3):
        made = bkctl("-u", uri, "-o", "json", "bench", "write", "-n", "500", "--ledgers", "3", "--keep")
        [row] = json.loads(made.stdout)["items"]
        ids = row["ledger_ids"]
        assert asyncio.run(checked(uri, ids, 500, 1024)) == 500
        for entries, size in ((501, 1024), (499, 1024), (500, 1000)):
            with pytest.raises(AssertionError):
                asyncio.run(checked(uri, ids, entries, size))
        with pytest.raises(AssertionError):
            asyncio.run(checked(uri, ids[:2], 500, 1024))
