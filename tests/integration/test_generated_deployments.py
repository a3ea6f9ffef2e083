"""Validates the output of `bkctl generate` with the tools that read it. `make validators` installs them."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from bkctl.__main__ import main
from tests.support.child_site import python_path
from tests.support.command_line import CommandLine

pytestmark = pytest.mark.long  # so that `make test` does not need these tools

ROOT = Path(__file__).parents[2]
SCHEMAS = ROOT / ".cache/kubernetes-validate"
BOOKIE = 'instance="b1:8000",job="bookkeeper"'


def judged(*command: str, cwd: Path, **environment: str) -> str:
    assert shutil.which(command[0]), "install it: make validators"
    result = subprocess.run(
        command, cwd=cwd, env={**os.environ, **environment}, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


@pytest.fixture
def made(tmp_path: Path) -> Path:
    """Return a directory with all generated files."""
    bkctl, directory = CommandLine.below(tmp_path), tmp_path / "made"
    for kind in ("systemd", "compose", "k8s", "grafana", "alerts"):
        conf = ("-c", str(ROOT / "examples/bk_server.conf")) if kind == "systemd" else ()
        bkctl.items("generate", kind, "--to", str(directory), *conf)
    return directory


def test_systemd_accepts_the_units(made: Path) -> None:
    assert (
        judged(
            "systemd-analyze",
            "verify",
            "./bookie.service",
            "./autorecovery.service",
            "./exporter.service",
            cwd=made,
        )
        == ""
    )


def test_systemd_accepts_unusual_paths(tmp_path: Path) -> None:
    directory = tmp_path / "100% of $a 'b'"
    directory.mkdir()
    (directory / "c").write_text('journalDirectories=j/../j 1\nledgerDirectories=/usr/local/l"%n,/.d/a-1 é\n')
    judged(
        sys.executable, "-m", "bkctl", "generate", "systemd", "-c", "c", "--to", str(tmp_path), cwd=directory
    )
    assert judged("systemd-analyze", "verify", "./bookie.service", cwd=tmp_path) == ""


def test_compose_accepts_its_file(made: Path) -> None:
    resolved = yaml.safe_load(judged("docker-compose", "config", cwd=made))
    assert {"zookeeper", "cluster", "bookie-1", "bookie-2", "bookie-3"} <= resolved["services"].keys()


def test_kubernetes_knows_each_field(made: Path) -> None:
    assert SCHEMAS.exists(), "install them: make validators"
    told = judged(
        sys.executable,
        "-m",
        "kubernetes_validate",
        "--strict",
        "bookkeeper.yaml",
        cwd=made,
        PYTHONPATH=python_path(SCHEMAS),
    )
    assert (told.count(" passed for resource "), "did not validate" in told) == (11, False)


def test_prometheus_understands_the_dashboard(made: Path) -> None:
    panels = json.loads((made / "bookkeeper.json").read_text())["panels"]
    asked = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    rules = [
        {"record": f"panel:{n}", "expr": text.replace("$__rate_interval", "1m")}
        for n, text in enumerate(asked)
    ]
    (made / "panels.yml").write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules}]}))
    assert f"{len(asked)} rules found" in judged("promtool", "check", "rules", "panels.yml", cwd=made)


CASES: list[tuple[str, dict[str, str], str, dict[str, str]]] = [
    # the alert, the input series, the evaluation time, and the expected labels
    ("BookieDown", {f"up{{{BOOKIE}}}": "0x60"}, "3m", {"job": "bookkeeper"}),
    ("BookieReadOnly", {f"bookie_SERVER_STATUS{{{BOOKIE}}}": "0x60"}, "20m", {"job": "bookkeeper"}),
    (
        "BookieDiskNearlyFull",  # both directories are too full, and that is one alert
        {f"bookie_ledger_dir__d{n}_usage{{{BOOKIE}}}": "93x60" for n in (1, 2)},
        "15m",
        {},
    ),
    ("BookieDiskSaturated", {f"bkctl_directory_saturated{{{BOOKIE}}}": "1x60"}, "3m", {"job": "bookkeeper"}),
    (
        "BookieAddsThrottled",
        {f'bkctl_add_bottleneck{{resource="gc_throttle",{BOOKIE}}}': "1x60"},
        "3m",
        {"job": "bookkeeper", "resource": "gc_throttle"},
    ),
    (
        "BookieCpuThrottled",
        {f'bkctl_add_bottleneck{{resource="cpu_limit",{BOOKIE}}}': "1x60"},
        "6m",
        {"job": "bookkeeper", "resource": "cpu_limit"},
    ),
    (
        "BookieReadsQueue",
        {f"bkctl_queued_read_age_seconds{{{BOOKIE}}}": "3x60"},
        "15m",
        {"job": "bookkeeper"},
    ),
    (
        "BookieAddsWait",  # a saturated disk has its own alert
        {f'bkctl_add_bottleneck{{resource="flush",path="/{n}",{BOOKIE}}}': "1x60" for n in (0, 1)}
        | {f'bkctl_directory_saturated{{kind="ledger",path="/{n}",{BOOKIE}}}': f"{n}x60" for n in (0, 1)},
        "40m",
        {"job": "bookkeeper", "resource": "flush", "path": "/0"},
    ),
    ("BookieAddsFail", {f"bkctl_add_errors{{{BOOKIE}}}": "0+5x60"}, "20m", {"job": "bookkeeper"}),
    ("BookieReadsFail", {f"bkctl_read_errors{{{BOOKIE}}}": "0+5x60"}, "40m", {"job": "bookkeeper"}),
    (
        "BookieAddsFail",
        {f'bookkeeper_server_ADD_ENTRY_REQUEST_count{{success="false",{BOOKIE}}}': "0+5x60"},
        "20m",
        {"job": "bookkeeper", "success": "false"},
    ),
    (
        "BookieDiskFullInADay",
        {
            f"bkctl_capacity_usable_bytes{{{BOOKIE}}}": "15000-10x600",
            f"bkctl_capacity_reclaimable_bytes{{{BOOKIE}}}": "100x600",
        },
        "9h",
        {"job": "bookkeeper"},
    ),
    (
        "BookieDiskFullInADay",
        {f'bkctl_directory_free_bytes{{path="/d",{BOOKIE}}}': "15000-10x600"},
        "9h",
        {"job": "bookkeeper", "path": "/d"},
    ),
    ("BookieDirectoryOffline", {f"bkctl_directory_offline{{{BOOKIE}}}": "1x60"}, "5m", {"job": "bookkeeper"}),
    (
        "BookieDirectoryNotRestored",
        {f"bkctl_directory_restoring{{{BOOKIE}}}": "1x1600"},
        "25h",
        {"job": "bookkeeper"},
    ),
    (
        "BookieEntriesUnrepaired",
        {f"bkctl_scrub_unrepaired_entries{{{BOOKIE}}}": "2x60"},
        "20m",
        {"job": "bookkeeper"},
    ),
    (
        "BookieDiskCorruptsData",
        {f"bkctl_scrub_corrupt_entries{{{BOOKIE}}}": "0x10 1x50"},
        "30m",
        {"job": "bookkeeper"},
    ),
    (
        "BookieGarbageBlocked",
        {
            f'bkctl_gc_obstacle{{paths="/d",kind="setting",{BOOKIE}}}': "1x60",
            f'bkctl_disk_pressure{{paths="/d",{BOOKIE}}}': "0.5x60",
        },
        "20m",
        {"job": "bookkeeper", "paths": "/d", "kind": "setting"},
    ),
    ("BookieScrubIncomplete", {f"bkctl_scrub_overdue{{{BOOKIE}}}": "1x90"}, "70m", {"job": "bookkeeper"}),
]
HEALTHY = {
    f"up{{{BOOKIE}}}": "1x600",
    f"bookie_SERVER_STATUS{{{BOOKIE}}}": "1x600",
    f"bookie_ledger_dir__d_usage{{{BOOKIE}}}": "40x600",
    f'bkctl_directory_free_bytes{{path="/d",{BOOKIE}}}': "100000000-10x600",
    f'bookkeeper_server_ADD_ENTRY_REQUEST_count{{success="false",{BOOKIE}}}': "0+1x600",  # self-tests
    f'bookkeeper_server_READ_ENTRY_REQUEST_count{{success="false",{BOOKIE}}}': "0+88x600",
    f"bkctl_add_errors{{{BOOKIE}}}": "7x600",
    f"bkctl_read_errors{{{BOOKIE}}}": "7x600",
    f'bookie_journal_JOURNAL_SYNC{{quantile="0.99",success="true",{BOOKIE}}}': "8x600",
    "bkctl_health_metadata_reachable": "1x600",
    "bkctl_health_taken_timestamp_seconds": "0+60x600",
    "bkctl_health_underreplicated_ledgers": "0x600",
}


def test_alerts_are_raised_when_they_should_and_only_then(made: Path) -> None:
    """Uses `promtool test rules`, which replays simulated metrics."""
    rules = yaml.safe_load((made / "bookkeeper.rules.yml").read_text())
    severities = {rule["alert"]: rule["labels"]["severity"] for g in rules["groups"] for rule in g["rules"]}
    tests: list[dict[str, Any]] = []
    for name, series, after, labels in CASES:
        raised = {"exp_labels": {"severity": severities[name], "instance": "b1:8000", **labels}}
        tests.append(played(series, {name: [raised]}, after))
    gone, later, other = "1x10 stale", "_x11 1x60", 'up{instance="b2:8000",job="bookkeeper"}'
    missing = {"exp_labels": {"severity": "critical"}}
    all_missing = {"exp_labels": {"severity": "critical", "job": "bookkeeper"}}
    unknown = {"BookKeeperHealthUnknown": [{"exp_labels": {"severity": "warning"}}]}
    tests += [
        played({**HEALTHY, other: gone}, {"BookieMissing": [missing]}, "20m"),
        played({f"up{{{BOOKIE}}}": gone}, {"BookieMissing": [all_missing]}, "20m"),
        played({f"up{{{BOOKIE}}}": gone, other: later}, {"BookieMissing": []}, "20m"),  # a new address
        played({"bkctl_health_taken_timestamp_seconds": "0+60x10 stale"}, unknown, "20m"),
        played({"bkctl_health_taken_timestamp_seconds": "0x60"}, unknown, "40m"),
    ]
    uncounted = {"bkctl_health_underreplicated_ledgers_complete": "0x600"}
    warning = [{"exp_labels": {"severity": "warning"}}]
    tests.append(played(uncounted, {"BookKeeperReplicationUnknown": warning}, "7h"))
    tests.append(played(HEALTHY | uncounted, {"BookKeeperReplicationUnknown": []}, "7h"))
    tests.append(played(HEALTHY, {name: [] for name in severities}, "9h"))
    text = (made / "bookkeeper.rules.yml").read_text()
    # Otherwise each case must repeat them.
    plain = re.sub(r"(?m)^        annotations:\n(          .*\n)+", "", text)
    (made / "plain.yml").write_text(plain)
    document = {"rule_files": ["plain.yml"], "evaluation_interval": "1m", "tests": tests}
    (made / "cases.yml").write_text(yaml.safe_dump(document))
    assert "SUCCESS" in judged("promtool", "test", "rules", "cases.yml", cwd=made)
    assert "36 rules found" in judged("promtool", "check", "rules", "bookkeeper.rules.yml", cwd=made)


def played(series: dict[str, str], raised: dict[str, list[Any]], after: str) -> dict[str, Any]:
    return {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "alert_rule_test": [
            {"eval_time": after, "alertname": name, "exp_alerts": alerts} for name, alerts in raised.items()
        ],
    }


OTHER = 'instance="b2:8000",job="bookkeeper"'
UP, INFO = f"up{{{OTHER}}}", f'bkctl_bookie_info{{bookie_id="b2:3181",{OTHER}}}'
END = 'bkctl_health_bookie_maintenance_end_timestamp_seconds{bookie_id="b2:3181",job="exporter"}'
LOST = 'bkctl_health_problem{code="BOOKIE_LOST",muted="false",'
DOWN = {UP: "1x5 0x200", INFO: "1x5 stale"}
PLANNED = DOWN | {END: "7200x200"}
FAILED_DISK = {f'bkctl_directory_{state}{{path="/d",{OTHER}}}': "0x5 1x60" for state in ("failed", "offline")}


def shortage(metric, code, severity, muted="false"):
    problem = f'bkctl_health_problem{{code="{code}",severity="{severity}",muted="{muted}"}}'
    return {f"bkctl_health_{metric}_missing_bytes": "1000x200", problem: "1x200"}


INCIDENTS = {  # the series beside those of a healthy bookie, the evaluation time, and all alerts that fire
    "maintenance": (
        PLANNED | {f'{LOST}severity="{each}",planned="true"}}': "_x6 1x200" for each in ("warning", "error")},
        "100m",
        [],
    ),
    "full spare": (shortage("repair", "REPAIRS_LACK_SPACE", "warning"), "2h", ["BookKeeperRepairsLackSpace"]),
    "small spare": (shortage("loss", "SPARE_SPACE_LOW", "info"), "2h", ["BookKeeperSpareSpaceLow"]),
    "small spare, muted": (shortage("loss", "SPARE_SPACE_LOW", "info", "true"), "2h", []),
    "maintenance of a deleted pod": (PLANNED | {UP: "1x5 stale"}, "100m", []),
    "maintenance of an Apache bookie": (
        {f'up{{bookie_id="b2:3181",{OTHER}}}': "0x60", END: "7200x60"},
        "30m",
        [],
    ),
    "maintenance of the exporter's host": (DOWN | {END: "7200x5 stale"}, "12m", []),
    "long start and read-only mode in maintenance": (
        PLANNED | {UP: "1x200", INFO: "1x200", f"bookie_SERVER_STATUS{{{OTHER}}}": "-1x40 0x60"},
        "100m",
        [],
    ),
    "expired maintenance": (PLANNED, "125m", ["BookieDown"]),
    "ended maintenance": (DOWN | {END: "7200x10 0x60"}, "15m", ["BookieDown"]),
    "crash beside a maintenance": (PLANNED | {f"up{{{BOOKIE}}}": "1x5 0x60"}, "10m", ["BookieDown"]),
    "lost pod beside a maintenance": (PLANNED | {f"up{{{BOOKIE}}}": "1x5 stale"}, "20m", ["BookieMissing"]),
    "crash and restart": ({UP: "1x5 0 0 1x60", f'{LOST}severity="error"}}': "_x6 1 1 stale"}, "30m", []),
    "crash": (
        DOWN | {END: "0x60", f'{LOST}severity="error"}}': "_x6 1x60"},
        "15m",
        ["BookieDown", "BookKeeperProblem"],
    ),
    "failed disk": (FAILED_DISK, "10m", ["BookieDirectoryOffline"]),
    "failed disk in maintenance": (
        FAILED_DISK | {INFO: "1x60", END: "7200x60"},
        "10m",
        ["BookieDirectoryOffline"],
    ),
    "failed last disk": (
        {f'bkctl_directory_failed{{path="/d",{OTHER}}}': "1x60"},
        "10m",
        ["BookieDirectoryFailed"],
    ),
}


@pytest.mark.parametrize("incident", INCIDENTS)
def test_an_incident_fires_exactly_its_alerts(tmp_path, incident):
    series, after, alerts = INCIDENTS[incident]
    assert main(["generate", "alerts", "--to", str(tmp_path)]) == 0
    fired = {
        "expr": 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1d]))',
        "eval_time": after,
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts],
    }
    case = played(HEALTHY | series, {}, after) | {"promql_expr_test": [fired]}
    (tmp_path / "cases.yml").write_text(
        yaml.safe_dump({"rule_files": ["bookkeeper.rules.yml"], "tests": [case]})
    )
    assert "SUCCESS" in judged("promtool", "test", "rules", "cases.yml", cwd=tmp_path)
