"""Tests the verdicts of the comparison on slow volumes, and the evidence that they rest on."""

import struct
from dataclasses import asdict
from xml.etree import ElementTree

import pytest

from benchmarks.peers import results
from benchmarks.peers.checkouts import Checkout
from benchmarks.peers.volumes import report
from benchmarks.peers.volumes.campaign import Campaign, Turn
from benchmarks.peers.volumes.entry_logs import bytes_by_ledger, log_sizes
from benchmarks.peers.volumes.plan import APACHE, BKCTL, STEADY_LOADS, Sizes
from benchmarks.peers.volumes.site import Product
from tools.pages.markdown import DOCS, replace_parts

P99, READS, FAILURES = "p99 beside a backlog ≤ Apache", "Backlog reads ≥ 0.8 of Apache", "No steady add fails"
MEMORY = "Target: memory ≤ 0.5 of Apache, in the worst load"
SIDE = {"side_bytes": 800, "side_seconds": 16, "side_mb_per_s": 50, "ledgers_read_bytes": 800}


def result(bookie, load, **figures):
    key = {"run": 1, "contender": bookie, "cell": f"hdd/{load}", "identity": asdict(Sizes(seconds=16))}
    usual = {"failed_adds": 0, "p99_ms": 10, "memory_mib": 100 if bookie == BKCTL else 1000}
    return key | {"version": bookie, "fingerprint": "1", "machine": "a machine"} | usual | SIDE | figures


def campaign(*later):
    return report.merge(
        [*(result(bookie, load) for bookie in (BKCTL, APACHE) for load in STEADY_LOADS), *later]
    )


def verdict(goal, *later):
    return dict(report.verdicts(campaign(*later), "hdd"))[goal]


@pytest.mark.parametrize(
    ("figures", "goal", "expected"),
    [
        ({}, FAILURES, "0 met"),
        ({}, P99, "1.00 met"),
        ({"p99_ms": 11}, P99, "1.10 tie"),
        ({"p99_ms": 13}, P99, "1.30 **missed**"),
        ({"p99_ms": 21}, "Target: a backlog at most doubles p99", "2.10 **missed**"),
        ({"p99_ms": 1, "failed_adds": 3}, P99, "**missed**: adds failed"),
        ({"side_mb_per_s": 40}, READS, "0.80 met"),
        ({"side_mb_per_s": 39}, READS, "0.78 **missed**"),
        ({"memory_mib": 600}, MEMORY, "0.60 **missed**"),
        ({"error": "killed"}, MEMORY, "no result"),
    ],
)
def test_a_new_result_is_judged_against_the_saved_ones(figures, goal, expected):
    assert verdict(goal, result(BKCTL, "backlog", **figures)) == expected


@pytest.mark.parametrize(
    "figures", [{"ledgers_read_bytes": 700}, {"side_bytes": 0}, {"side_seconds": 5}, {"error": "killed"}]
)
def test_an_invalid_load_meets_no_goal(figures):
    invalid = result(BKCTL, "backlog", **figures)
    assert {verdict(goal, invalid) for goal in (P99, READS, FAILURES)} == {"no result"}
    assert "**Not valid** (bkctl, hdd/backlog, run 1)" in report.summary(campaign(invalid))


def test_runs_give_the_median_latency_but_the_most_failures():
    runs = (
        result(BKCTL, "backlog", run=2, p99_ms=900, failed_adds=7),
        result(BKCTL, "backlog", run=3, p99_ms=20),
    )
    assert verdict(FAILURES, *runs) == "7 **missed**"
    assert "| HDD ledgers, beside a backlog | 7 : 0 | 20 : 10 |" in report.summary(campaign(*runs))


def bars_of(rows):
    """Return the width and the label of each bar, which begin with the p99 of bkctl and of Apache."""
    elements = list(ElementTree.fromstring(report.chart(rows)))
    lines = [number for number, each in enumerate(elements) if each.tag.endswith("path")]
    return [(float(elements[number - 1].get("width")), elements[number + 1].text) for number in lines]


def test_the_chart_and_the_page_show_the_same_figures():
    rows = campaign(result(BKCTL, "alone", run=2, p99_ms=50, memory_mib=200))
    page = replace_parts((DOCS / "reference/measurements.md").read_text(), report.page_parts(rows))
    assert "| HDD ledgers | 30 : 10 | 0 : 0 | 200 : 1,000 |" in page
    widths, labels = zip(*bars_of(rows), strict=True)
    assert labels == ("30", "10", "50", "50")
    assert widths[0] == pytest.approx(3 * widths[1], rel=0.01)


@pytest.mark.parametrize("figures", [{"failed_adds": 1}, {"ledgers_read_bytes": 700}, {"error": "killed"}])
def test_the_chart_has_no_bar_for_a_failed_or_invalid_load(figures):
    rows = campaign(result(BKCTL, "alone", p99_ms=1, **figures))
    assert [label for _, label in bars_of(rows)] == ["10", "50", "50"]
    assert ("adds failed" if "failed_adds" in figures else "no valid result") in report.chart(rows)


def test_the_add_rate_is_judged_against_both_volumes():
    highest = result(BKCTL, "highest-rate", sustained_mb_per_s=120)
    assert verdict("Target: adds ≥ 0.9 of the ledger volume", highest) == "0.80 **missed**"
    assert verdict("The same, of what the journal allows", highest) == "0.96 met"


def test_each_checkout_is_judged_against_apache_with_the_range_of_its_runs():
    rates = {APACHE: (60, 50, 60), BKCTL: (105, 100, 108), "before": (30, 30, 30)}
    rows = report.merge(
        result(bookie, "highest-rate", cell="shared/highest-rate", run=run, sustained_mb_per_s=rate)
        for bookie, runs in rates.items()
        for run, rate in enumerate(runs, 1)
    )
    own, before = report.summary(rows).split("Goal of before")
    assert "| One shared volume, ext4 | 105 : 30 : 60 |" in own
    assert "| Target: sustained adds ≥ 1.7 of Apache | 1.75 met (1.75–2.00) |" in own
    assert "| Sustained adds ≥ Apache | 0.50 **missed** (0.50–0.60) |" in before
    assert "| 105 : 60 |" in report.page_parts(rows)["capacities"]


def test_the_runs_of_earlier_code_do_not_count(tmp_path):
    for run, fingerprint, p99_ms in ((1, "old", 90), (2, "old", 90), (1, "new", 5)):
        results.append(tmp_path, result(BKCTL, "backlog", run=run, fingerprint=fingerprint, p99_ms=p99_ms))
    assert [row["p99_ms"] for row in report.merge(results.load(tmp_path))] == [5]


def test_a_campaign_measures_only_what_is_missing_invalid_or_from_other_code(tmp_path):
    def product(digest, **settings):
        return Product(Checkout((), "commit", digest, compiled=True), settings)

    def missing(measured, run=1):
        resumed = Campaign(tmp_path, None, {BKCTL: measured}, Sizes(), ["small", "alone", "backlog"], 0)
        return resumed.missing_loads(Turn(run, "hdd", BKCTL))

    saved = product("a").fingerprint
    results.append(tmp_path, result(BKCTL, "alone", fingerprint=saved))
    results.append(tmp_path, result(BKCTL, "backlog", fingerprint=saved, error="killed"))
    assert missing(product("a")) == ["small", "backlog"]
    for others in (missing(product("b")), missing(product("a", flushInterval="1")), missing(product("a"), 2)):
        assert others == ["small", "alone", "backlog"]


def test_results_with_different_sizes_are_not_merged():
    with pytest.raises(ValueError, match="not comparable"):
        campaign(result(BKCTL, "alone", identity=asdict(Sizes(memory_mib=256))))


def test_each_new_and_complete_record_counts_once(tmp_path):
    def record(ledger_id):
        return struct.pack(">iq92x", 100, ledger_id)

    log = tmp_path / "ledgers" / "current" / "0.log"
    log.parent.mkdir(parents=True)
    log.write_bytes(bytes(1024) + record(1))
    before = log_sizes(tmp_path)
    log.write_bytes(log.read_bytes() + record(2) + record(3)[:-1])
    (output := log.with_name("1.log.compacting")).write_bytes(bytes(1024) + record(2) + record(4))
    log.with_name("1.log.0.compacted").hardlink_to(output)
    log.with_name("2.log").write_bytes(b"BKLG".ljust(1024) + record(5))  # still a journal
    assert bytes_by_ledger(tmp_path, before, log_sizes(tmp_path)) == {2: 200, 4: 100}
