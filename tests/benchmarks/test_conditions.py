"""Tests the benchmark's validation of results, and its description of the conditions."""

import asyncio
import json
import re
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from benchmarks.peers.checks import checked, pieces
from benchmarks.peers.conditions import calibration, conditions
from benchmarks.peers.cpu_speed import ProcessorWatch
from benchmarks.peers.curves import CURVES, picture
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster

MACHINE = {
    "cpus": 2,
    "cpu_model": "X",
    "memory_bytes": 1 << 34,
    "load_1m": 0.1,
    "commit": "abc",
    "disk_mb_per_s": 900,
}


def result(contender: str, run: int, **machine: Any) -> dict[str, Any]:
    return {"cell": "v2-random", "contender": contender, "run": run, "machine": MACHINE | machine}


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


def test_results_of_two_commits_are_not_passed_off_as_one_campaign() -> None:
    assert "not comparable" not in conditions([result("after", 1), result("apache", 1)])
    described = conditions([result("after", 1), result("apache", 1, commit="def")])
    assert re.search(r"commit: abc \| def .*not comparable", described)


def test_the_conditions_state_the_number_of_runs_and_the_disk_throughput() -> None:
    described = conditions([result("after", run, disk_mb_per_s=x) for run, x in enumerate((900, 1_200, 300))])
    assert "\n- runs: 3\n" in described
    assert "900 MB/s together (300–1,200)" in described


def test_the_cpu_speed_is_stated_for_each_contender() -> None:
    rows = [result("after", 1) | {"processor_us": us} for us in (600, 900, 610)]
    rows.append(result("apache", 1) | {"processor_us": 1_000})
    assert "the runs: after 610 (600–900), apache 1,000 (1,000–1,000)" in calibration(rows)


@pytest.mark.slow
def test_waiting_for_a_turn_does_not_make_the_processor_slower() -> None:
    with ProcessorWatch() as alone:
        pass
    stopped = threading.Event()
    others = [threading.Thread(target=lambda: [None for _ in iter(stopped.is_set, True)]) for _ in range(4)]
    for other in others:
        other.start()
    try:
        with ProcessorWatch() as beside:
            time.sleep(0.2)  # the period of the measurement
    finally:
        stopped.set()
        for other in others:
            other.join()
    assert 0 < beside.work_us < 5 * alone.work_us


@pytest.mark.parametrize(
    ("count", "limit"), [(1, 100), (100, 100), (250, 1000), (7_001, 1000), (10**6, 50_000)]
)
def test_sampled_ranges_include_both_ends_and_respect_the_limit(count: int, limit: int) -> None:
    found = pieces(count, limit)
    assert (found[0][0], found[-1][1]) == (0, count - 1)
    ids = [n for first, last in found for n in range(first, last + 1)]
    assert len(ids) == len(set(ids))
    assert min(count, limit) * 0.9 <= len(ids) <= max(limit, 200)


@pytest.mark.system
def test_a_result_that_claims_more_than_is_stored_is_refused(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 3, uri=uri):
        made = bkctl("-u", uri, "-o", "json", "bench", "write", "-n", "500", "--ledgers", "3", "--keep")
        [row] = json.loads(made.stdout)["items"]
        ids = row["ledger_ids"]
        assert asyncio.run(checked(uri, ids, 500, 1024)) == 500
        for entries, size in ((501, 1024), (499, 1024), (500, 1000)):
            with pytest.raises(AssertionError):
                asyncio.run(checked(uri, ids, entries, size))
        with pytest.raises(AssertionError):
            asyncio.run(checked(uri, ids[:2], 500, 1024))
