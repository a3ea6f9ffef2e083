"""Stores the measurements, and decides whether bkctl's bookies were less available than Apache's."""

import json
from pathlib import Path
from statistics import median
from typing import Any

APACHE, BKCTL = "apache", "bkctl"

# The Java client waits this long before it reads from another replica, so its random choice of the first
# replica alone can change a stall by this much.
STALL_TOLERANCE_S = 2.0
RUNS_MAX = 5

# Measures that may be worse, because a test shows that Apache's behaviour loses data; see docs/guarantees.md.
ACCEPTED = {
    # tests/interop/test_reused_address.py::test_an_apache_bookie_lets_a_java_recovery_truncate_the_ledger
    "failover+expiry": {
        "takeover failures",
        "takeover stall",
        "empty takeover failures",
        "empty takeover stall",
    },
}

MEASURES = {
    "Failed": lambda tally: sum(tally["failed"].values()),
    "Redelivered": lambda tally: tally["redelivered"],
    "Lost": lambda tally: tally["lost"],
    "Longest stall (s)": lambda tally: max(tally["stall_s"].values()),
}

Run = dict[str, dict[str, Any]]
"""The measurements of each side; see `snapshot` in java/Tally.java."""


def _worse_in(run: Run) -> set[str]:
    """Compare each kind of operation separately, so that a stall that both sides share hides no other one."""
    apache, bkctl = run[APACHE], run[BKCTL]
    found = {
        f"{kind} {label}"
        for field, label, tolerance in (("failed", "failures", 0), ("stall_s", "stall", STALL_TOLERANCE_S))
        for kind, value in bkctl[field].items()
        if value > apache[field].get(kind, 0) + tolerance
    }
    # The number of messages would penalize the side that had consumed more of them before the fault.
    if bkctl["rewound"] > apache["rewound"]:
        found.add("rewound subscriptions")
    return found


def regressions(row: str, runs: list[Run]) -> set[str]:
    """Return the worse measures if every run has one that is not accepted. A lost entry counts in any run."""
    worse = [_worse_in(run) - ACCEPTED.get(row, set()) for run in runs]
    found = set.union(*worse) if all(worse) else set()
    if any(run[BKCTL]["lost"] for run in runs):
        found.add("lost entries")
    return found


def needs_another_run(row: str, runs: list[Run], runs_min: int) -> bool:
    """Return whether to run a row again. A worse row is repeated, because placement and timing are random."""
    return len(runs) < runs_min or (len(runs) < RUNS_MAX and bool(regressions(row, runs)))


def verdict(row: str, runs: list[Run]) -> str:
    if found := regressions(row, runs):
        return f"worse: {', '.join(sorted(found))}"
    return "worse, for safety" if all(map(_worse_in, runs)) else "not worse"


def recovery_ratio(runs: list[Run]) -> float:
    """Return the median ratio of bkctl's recovery time to Apache's."""
    return median(run[BKCTL]["stall_s"]["recovery"] / run[APACHE]["stall_s"]["recovery"] for run in runs)


def summary(runs: list[Run]) -> dict[str, str]:
    """Format each measure as "Apache / bkctl", with the range of all runs."""
    return {
        title: " / ".join(_range([measure(run[side]) for run in runs]) for side in (APACHE, BKCTL))
        for title, measure in MEASURES.items()
    }


def _range(values: list[float]) -> str:
    return " to ".join(map(str, sorted({min(values), max(values)})))


def load(path: Path) -> dict[str, list[Run]]:
    """Return the runs of each row, or nothing if the file does not exist."""
    return json.loads(path.read_text()) if path.exists() else {}


def save(path: Path, results: dict[str, list[Run]]) -> None:
    """Replace the file atomically, with one line for each row."""
    lines = [f"{json.dumps(name)}: {json.dumps(runs, sort_keys=True)}" for name, runs in results.items()]
    temporary = path.with_suffix(".tmp")
    temporary.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    temporary.replace(path)
