"""What `bkctl exporter` says of bookies."""

import re
from dataclasses import replace

import pytest

from bkctl.admin.metrics.exposition import MetricsText
from bkctl.cli.commands.exporter import _write_bookies
from bkctl.cli.shared.health_formats import prometheus_text
from bkctl.cli.shared.health_report import build_report
from bkctl.monitoring.health_checks import find_problems
from bkctl.monitoring.snapshot import Bookie, BookieState, LedgerCounts, Maintenance, Reading, Snapshot
from tests.unit.monitoring.fake_source import START_MS, statistics


def test_bookies_that_are_gone_have_no_numbers() -> None:
    there = Bookie("b1:3181", BookieState.WRITABLE, statistics=Reading(statistics(), START_MS))
    lost = replace(there, bookie_id="b2:3181", state=BookieState.LOST)
    silent = replace(there, bookie_id="b3:3181", statistics=there.statistics.failed("refused", START_MS))
    out = MetricsText()
    _write_bookies(out, Snapshot(START_MS, 2_000, bookies=(there, lost, silent)))
    assert 'bkctl_exporter_bookie_ledgers{bookie_id="b1:3181"} 1234' in out.text()
    assert "b2" not in out.text()
    assert "b3" not in out.text()


@pytest.mark.parametrize(
    ("left_ms", "second", "alerting"),
    [
        (1_000, BookieState.WRITABLE, set()),
        (0, BookieState.WRITABLE, {("BOOKIE_LOST", "b1:3181"), ("TOO_FEW_WRITABLE", "")}),
        (1_000, BookieState.LOST, {("BOOKIE_LOST", "b2:3181"), ("TOO_FEW_WRITABLE", "")}),
    ],
)
def test_only_the_effects_of_a_current_maintenance_are_planned(left_ms, second, alerting):
    bookies = (
        Bookie("b1:3181", BookieState.LOST, maintenance=Maintenance(0, START_MS + left_ms)),
        Bookie("b2:3181", second),
        Bookie("b3:3181", BookieState.WRITABLE),
    )
    counts = Reading(LedgerCounts(open_ensemble_max=3, open_write_quorum_max=3), START_MS)
    snapshot = Snapshot(START_MS, 2_000, membership=Reading(3, START_MS), bookies=bookies, counts=counts)
    text = prometheus_text(build_report(snapshot, find_problems(snapshot), {}))
    problems = [dict(re.findall(r'(\w+)="(.*?)"', line)) for line in text.splitlines() if "code=" in line]
    unplanned = [each for each in problems if each["severity"] != "info" and each.get("planned") != "true"]
    assert {(each["code"], each["subject"]) for each in unplanned} == alerting
    ends = re.findall(r"maintenance_end_timestamp_seconds\{.*\} (.*)", text)
    assert [*map(float, ends)] == [(START_MS + left_ms) / 1000, 0, 0]
