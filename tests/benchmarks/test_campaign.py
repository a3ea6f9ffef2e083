"""Tests the order of a campaign, its resumption, and that its report claims only what was measured."""

import os
import threading
import time
from dataclasses import replace
from itertools import groupby
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from benchmarks.peers import results
from benchmarks.peers.campaign import _Loads, pending
from benchmarks.peers.checkouts import Checkout
from benchmarks.peers.comparison import Comparison
from benchmarks.peers.jit import JitWatch
from benchmarks.peers.page import insert
from benchmarks.peers.plan import CELLS, PYTHON_AFTER, QUICK, SETUPS, Durations, expected_s, in_order
from benchmarks.peers.report import report
from benchmarks.peers.tables import Column

BEGIN, END = "<!-- bookies: begin -->", "<!-- bookies: end -->"
MACHINE = {"cpus": 2, "memory_bytes": 1 << 34, "load_1m": 0.1, "commit": "abc (before), def (after)"}


def result(name: str, run: int, cell: str = "v2-one-ledger", **figures: Any) -> dict[str, Any]:
    usual = {"per_s": 1, "p99_ms": 1, "bookies_cpu_us_per_entry": 1, "entries": 1000, "machine": MACHINE}
    usual |= {"p50_ms": 1, "bookies_rss_bytes": 300 << 20}
    warm_up = {"warm_up_s": 30, "warm_up_jit_cores": 0.01, "jit_cores": 0.0}
    return {"contender": name, "run": run, "cell": cell, "identity": {}, **usual, **warm_up, **figures}


def only_row(page: str, title: str) -> list[str]:
    [line] = page.split(f"### {title}\n\n")[1].split("\n\n")[0].splitlines()[2:]
    return [value.strip() for value in line.split("|")[2:-1]]


def test_the_sides_of_a_workload_follow_each_other_and_have_each_place_once() -> None:
    measurements = in_order(SETUPS, 3)
    turns = groupby(measurements, key=lambda each: (each.cell.name, each.run))
    orders = [(name, [*dict.fromkeys(each.setup.side for each in turn)]) for (name, _), turn in turns]
    for cell in CELLS:
        places = zip(*(sides for name, sides in orders if name == cell.name), strict=True)
        assert [sorted(place) for place in places] == [["after", "apache", "before"]] * 3
    for setup in SETUPS:
        reads = [each.cell.kind != "write" for each in measurements if each.setup is setup]
        assert reads == sorted(reads)
    assert expected_s(measurements, Durations()) < 60 * 60


def test_a_campaign_resumes_with_what_is_missing_or_failed(tmp_path: Path) -> None:
    setups = [replace(setup, cells=setup.cells[:2]) for setup in SETUPS if setup.name == "apache-no-wait"]

    def left() -> list[tuple[int, str]]:
        return [(run, cell.name) for run, _, cell in pending(tmp_path, setups, 2)]

    results.append(tmp_path, result("apache-no-wait", 1, "v2-steady"))
    results.append(tmp_path, result("apache-no-wait", 1, "v3-steady", error="timed out"))
    with (tmp_path / "campaign.jsonl").open("a") as file:
        file.write('{"contender": "apa')
    assert left() == [(1, "v3-steady"), (2, "v2-steady"), (2, "v3-steady")]
    results.append(tmp_path, result("apache-no-wait", 1, "v3-steady"))
    assert left() == [(2, "v2-steady"), (2, "v3-steady")]
    assert "timed out" not in report(results.load(tmp_path))


def test_a_campaign_does_not_resume_with_other_code(tmp_path: Path) -> None:
    results.append(tmp_path, result("after", 1, identity={"after sources": "abc"}))
    results.require_same(tmp_path, {"after sources": "abc", "before sources": "def"})
    with pytest.raises(AssertionError, match="after sources abc, not def"):
        results.require_same(tmp_path, {"after sources": "def"})


def test_each_figure_is_compared_with_its_best_apache_configuration() -> None:
    measured = {
        "apache-defaults": ((10, 90, 11), 20),
        "apache-recommended": ((19, 20, 21), 50),
        "before": ((30, 30), 10),
        "after": ((39, 36, 35), 8),
    }
    page = report(
        [
            result(name, run, per_s=rate, p99_ms=p99_ms)
            for name, (rates, p99_ms) in measured.items()
            for run, rate in enumerate(rates, 1)
        ]
    )
    assert only_row(page, "Entries per second") == [
        "recommended", "20 (19–21)", "30 (30–30; 2 of 3 runs)", "36 (35–39)", "1.20", "**1.80**",
    ]  # fmt: skip
    latency = only_row(page, "99th percentile, ms")
    assert (latency[0], latency[-1]) == ("defaults", "0.40")
    assert "not fully warm" not in page


@pytest.mark.parametrize(
    ("cell", "title", "figures", "ratios"),
    [
        ("v2-random", "Entries per second", {"per_s": 1.14}, ["1.14", "**1.14**"]),
        ("v2-random", "Entries per second", {"per_s": 1.15}, ["1.15", "1.15"]),
        ("v2-cold-random", "Entries per second", {"per_s": 0.9}, ["0.90", "**0.90**"]),
        ("v2-cold-random", "Entries per second", {"per_s": 1.1}, ["1.10", "1.10"]),
        ("v3-large", "99th percentile, ms", {"p99_ms": 1.1}, ["1.10", "**1.10**"]),
        ("v3-tail", "Median latency, ms", {"p50_ms": 1.1}, ["1.10", "**1.10**"]),
        (
            "v2-steady",
            "CPU of the three bookies together, µs per entry",
            {"bookies_cpu_us_per_entry": 0.8},
            ["**0.80**", "0.80"],
        ),
    ],
)
def test_each_workload_has_its_own_target(cell: str, title: str, figures: Any, ratios: list[str]) -> None:
    rows = [
        result("apache-defaults", 1, cell),
        result("before", 1, cell),
        result("after", 1, cell, **figures),
    ]
    assert only_row(report(rows), title)[-2:] == ratios


def test_cold_reads_take_an_unread_ledger_and_must_reach_the_disk() -> None:
    calls = Mock()
    cluster, client = calls.cluster, calls.client
    cluster.processes.return_value, client.pid = [], os.getpid()
    cluster.disk_read_bytes.side_effect = [0, 4096, 4096, 4096]
    client.write.side_effect = [{"ledger_ids": [ledger_id]} for ledger_id in range(3)]
    client.read.return_value = {"entries": 1, "seconds": 1, "entry_bytes": 1024, "payload_bytes": 1024}
    loads, cells = _Loads(cluster, client, QUICK), [cell for cell in CELLS if cell.kind == "cold"]
    loads.prepare_cold(cells, 2)
    assert loads.measure(cells[0])["bookies_read_bytes"] == 4096
    with pytest.raises(AssertionError, match="were not cold"):
        loads.measure(cells[1])
    reads = [(call.args[0], call.args[1]["entries"]) for call in client.read.mock_calls]
    assert reads == [(0, None), (0, None), (2, 300), (1, 15)]
    expected = ["write"] * 3 + ["restart", "read", "read"] + ["evict_files", "read"] * 2
    names = [name.split(".")[1] for name, _, _ in calls.mock_calls]
    assert [name for name in names if name in expected] == expected


def test_every_entry_is_read_once_before_the_first_measurement_of_warm_reads() -> None:
    cluster, client = Mock(), Mock(pid=os.getpid())
    cluster.processes.return_value = []
    client.write.return_value = {"ledger_ids": [7]}
    client.read.return_value = {"entries": 1, "seconds": 1, "entry_bytes": 1024}
    loads, [cell] = _Loads(cluster, client, QUICK), [cell for cell in CELLS if cell.name == "v2-random"]
    loads.measure(cell)
    loads.measure(cell)
    reads = [(call.args[1].get("entries"), "random" in call.args[1]) for call in client.read.mock_calls]
    assert reads == [(QUICK.read_entries, False), (None, True), (None, True)]


def test_the_report_names_what_is_missing_cold_or_behind_its_rate() -> None:
    page = report(
        [
            result("apache-defaults", 1, "v2-steady", jit_cores=0.3, missed=50),
            result("apache-no-wait", 1, "v2-steady", error="timed out"),
            result("after", 1, "v2-steady", missed=1, stolen_cores=0.4),
        ]
    )
    assert only_row(page, "99th percentile, ms") == [
        "defaults (not measured: recommended, no group wait)", "1", "not measured", "1", "", "1.00",
    ]  # fmt: skip
    assert page.count("not fully warm") == page.count("fell behind") == 1
    assert "of a core in 1 of 2 results" in page
    assert "apache-no-wait, v2-steady: timed out" in page


def test_the_page_gets_one_row_for_each_workload_between_its_markers(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(
        f"first\n{BEGIN}\noutdated\n{END}\n<!-- conditions: begin --><!-- conditions: end -->\nlast\n"
    )
    rows = [
        result("apache-defaults", 1, per_s=20, p99_ms=30, bookies_rss_bytes=1500 << 20),
        result("apache-recommended", 1, per_s=25, p99_ms=40, bookies_rss_bytes=2400 << 20),
        result("before", 1, per_s=7),
        result("after", 1, per_s=40, p99_ms=12),
    ]
    for _ in range(2):
        insert(rows, [], page)
        text = page.read_text()
        assert (text.split(BEGIN)[0], text.split("conditions: end -->")[1]) == ("first\n", "\nlast\n")
        assert "outdated" not in text
        assert "- commit: def\n" in text
        assert [line for line in text.splitlines() if line.startswith("| v")] == [
            "| v2: one ledger, 1,000 outstanding | 40 : 25 | 40 : 25 | 1.60 | 12 : 30 | 0.40 | 1 : 1"
            " | 1 : 1 | 1.00 | 100 : 500 |"
        ]


def test_both_tables_show_the_same_measurement_of_the_java_client(tmp_path: Path) -> None:
    page, parts = tmp_path / "page.md", ("bookies", "clients", "conditions")
    page.write_text("".join(f"<!-- {name}: begin --><!-- {name}: end -->\n" for name in parts))
    # A resumed campaign stores its runs in any order.
    rates = {"apache-recommended": {2: 30, 1: 10}, "after": {1: 20, 2: 40}, "after-python": {1: 10, 2: 10}}
    rows = [result(name, run, "v2-random", per_s=rates[name][run]) for name in rates for run in rates[name]]
    insert(rows, [], page)
    assert [line.split(" | ")[1:4] for line in page.read_text().splitlines() if line.startswith("| v")] == [
        ["30 : 20", "20–40 : 10–30", "1.50 (1.33–2.00)"],
        ["10 : 30", "10 : 20–40", "0.33 (0.25–0.50)"],
    ]


def test_both_clients_read_the_ledger_of_the_workload_for_the_same_time_with_new_seeds() -> None:
    cluster, java, python = Mock(), Mock(pid=os.getpid()), Mock()
    cluster.processes.return_value = []
    java.write.side_effect = lambda load: {"ledger_ids": [load["write"]]}
    java.read.return_value = python.read.return_value = {"entries": 1, "seconds": 1, "entry_bytes": 1024}
    loads, reads = _Loads(cluster, java, Durations()), []
    for cell in (cell for cell in PYTHON_AFTER.cells if cell.kind == "read"):
        loads.measure(cell)
        reads.append(java.read.call_args.args)
        loads.measure(cell, python)
        reads.append(python.read.call_args.args)
    assert [(ledger_id, load["seconds"]) for ledger_id, load in reads] == [(3, 4)] * 4 + [(2, 4)] * 2
    assert (len({load["seed"] for _, load in reads}), java.write.call_count) == (6, 2)


def test_a_comparison_alternates_resumes_and_shows_the_medians(tmp_path: Path) -> None:
    rates, seen = {"after": [100, 1500, 2000], "apache": [900, 1000, 5000]}, []

    def measure(_home, turns, _quick):
        for turn in turns:
            seen.append(turn)
            assert len(seen) != 3, "a message was lost"
            yield turn, "a", {"per_s": rates[turn.side][turn.run - 1]}

    columns = [Column("per_s", "Rate", True), Column("p99_ms", "p99")]
    comparison = Comparison("part", "Workload", {"a": "first"}, columns, measure, 1)
    assert comparison.table([]) == ""
    with pytest.raises(AssertionError, match="was lost"):
        comparison.run(tmp_path, 3, {}, quick=True)
    comparison.run(tmp_path, 3, {}, quick=True)
    assert [side for _, side in seen] == ["after", "apache", "apache", "apache", "after", "after", "apache"]
    assert comparison.table(results.load(tmp_path)).splitlines()[2:] == [
        "| first | 1,500 : 1,000 | 100–2,000 : 900–5,000 | 1.50 (0.11–1.50) |  |"
    ]


def test_a_checkout_runs_its_own_code_or_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="not a working checkout"):
        Checkout.at(tmp_path)
    (tmp_path / "bkctl").mkdir()
    (tmp_path / "bkctl/__init__.py").touch()
    (tmp_path / "bkctl/native.py").write_text("compiled = None\n")
    first = Checkout.at(tmp_path)
    (tmp_path / "bkctl/native.py").write_text("compiled = 1\n")
    second = Checkout.at(tmp_path)
    assert (first.compiled, second.compiled) == (False, True)
    assert first.digest != second.digest


@pytest.mark.parametrize(("name", "counts"), [("C2 CompilerThre", True), ("GC Thread#0", False)])
def test_only_compiler_threads_count_as_warming_up(name: str, counts: bool) -> None:
    watch, cores = JitWatch([os.getpid()]), []

    def work() -> None:
        Path("/proc/thread-self/comm").write_text(name)
        while time.thread_time() < 0.05:
            pass
        cores.append(watch.cores())

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    assert (cores[0] > 0) == counts
