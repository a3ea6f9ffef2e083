"""Builds the tables that compare both checkouts with the best Apache configuration of each row."""

import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from benchmarks.peers.cells import Cell
from benchmarks.peers.clients import Row
from benchmarks.peers.conditions import (
    calibration,
    conditions,
    failures,
    java_settings,
    rounded,
    valid_results,
)
from benchmarks.peers.jit import SETTLED_CORES
from benchmarks.peers.plan import AFTER, APACHE, BEFORE, CELLS, PYTHON_AFTER, PYTHON_BEFORE, SETUPS, Setup
from benchmarks.peers.tables import Column, paired, table
from benchmarks.peers.worlds import BOOKIES

Results = Mapping[tuple[str, str], Sequence[Row]]

_MISSED_RATIO_MAX = 0.01
_STOLEN_CORES_MAX = 0.1
_HEAD = """\
## The same Java client on both kinds of bookie

One Java client and three bookies run on one machine, with E=3, Qw=3, Qa=2 and entries of 1 KiB unless stated.
The figures are medians, followed by the range of the runs. A ratio is bold if it misses the project's target.

The targets are a throughput above Apache BookKeeper's, no p99 above it, and a lower median for the
long-polling reader. At the steady load, an add should take a quarter less CPU time than before, if that
checkout is bba3dd9c. These workloads have higher targets for their throughput:

{targets}

Each row shows the Apache configuration with the best median for that figure. The recommended settings run all
workloads, the defaults run the unstriped ones without TLS, and "no group wait" runs the steady and
long-polling ones. Sequential v2 reads are batched, unless the ledger is striped.

Reads fetch recently written entries, unless they are cold. Cold reads start on a ledger that is neither in a
bookie's caches nor in the page cache, and fetch it once, or a twentieth of it at random. Read-ahead during a
measurement counts, and a disk or a hypervisor may have its own cache. A long-polling reader sees an entry
only after a later add has carried its confirmation, so its latency includes that add.
"""
_THROUGHPUT_TARGETS = {
    "v2-one-ledger": 2.1,
    "v2-100-ledgers": 1.5,
    "v2-striped-100-ledgers": 1.4,
    "v2-100-outstanding": 1.35,
    "v2-sequential": 2.0,
    "v2-random": 1.15,
    "v2-catch-up": 1.75,
}


@dataclass(frozen=True, slots=True)
class Figure:
    """One table. `targets` bounds the ratio to the side `baseline`, by the name of the cell."""

    title: str
    key: str
    cells: Sequence[Cell]
    targets: Mapping[str, float] = field(default_factory=dict)
    baseline: str = APACHE
    sign: int = -1  # 1 if more is better
    unit: int = 1

    def values(self, good: Results, cell: Cell, side: str) -> tuple[Setup | None, list[float]]:
        """Return the side's setup with the best median, and its results. Without results, it is None."""
        measured = [
            (setup, [row[self.key] / self.unit for row in good[cell.name, setup.name]])
            for setup in _setups(side, cell)
            if (cell.name, setup.name) in good
        ]
        return max(measured, key=lambda each: self.sign * statistics.median(each[1]), default=(None, []))

    def ratio_to(self, side: str, cell: Cell, ours: Sequence[float], theirs: Sequence[float]) -> str:
        """Return the ratio of our median to that of `side`, in bold if it misses the target."""
        ratio = _ratio(ours, theirs)
        if ratio is None:
            return ""
        target = self.targets.get(cell.name) if side == self.baseline else None
        misses = target is not None and self.sign * (ratio - target) < 0
        return f"**{ratio:.2f}**" if misses else f"{ratio:.2f}"


_STEADY = [cell for cell in CELLS if cell.kind == "write" and "rate" in cell.load]
_CATCH_UP = [cell for cell in CELLS if cell.kind == "catch-up"]
_LEVEL = {cell.name: 1.0 for cell in CELLS}
FIGURES = (
    Figure(
        "Entries per second",
        "per_s",
        [cell for cell in CELLS if cell not in _STEADY and cell.kind != "tail"],
        _LEVEL | _THROUGHPUT_TARGETS,
        sign=1,
    ),
    Figure("99th percentile, ms", "p99_ms", CELLS, _LEVEL),
    Figure("Median latency, ms", "p50_ms", CELLS, {"v3-tail": 1.0}),
    Figure("99th percentile of the adds beside catch-up reads, ms", "meanwhile_p99_ms", _CATCH_UP),
    Figure(
        "CPU of the three bookies together, µs per entry",
        "bookies_cpu_us_per_entry",
        [cell for cell in CELLS if cell not in _CATCH_UP],  # their adds and reads cannot be separated
        {cell.name: 0.75 for cell in _STEADY},
        baseline=BEFORE,
    ),
    Figure("Memory of a bookie, MiB", "bookies_rss_bytes", CELLS, unit=BOOKIES << 20),
)
_CLIENT_COLUMNS = (
    Column("per_s", "Entries/s", True),
    Column("p99_ms", "p99, ms"),
    Column("client_cpu_us", "CPU, µs", True),
)


def client_table(good: Results, first: str, second: str) -> str:
    """Return the table that compares the clients of two setups, or "" without results."""
    rows = {
        cell.title: paired(_CLIENT_COLUMNS, *(good.get((cell.name, name), []) for name in (first, second)))
        for cell in PYTHON_AFTER.cells
    }
    return table("Workload", _CLIENT_COLUMNS, rows)


def bookie_rows(rows: Sequence[Row]) -> list[Row]:
    """Return the results of the part that compares the bookies."""
    names = {cell.name for cell in CELLS}
    return [row for row in rows if row["cell"] in names]


def report(rows: Sequence[Row]) -> str:
    """Return the tables, the conditions and the failures as Markdown."""
    good = valid_results(rows)
    valid = [row for row in rows if "error" not in row]
    runs = max(row["run"] for row in rows)
    tables = [_table(figure, good, runs) for figure in FIGURES]
    for title, other in (
        ("Python client : Java client", AFTER),
        ("Python client, after : before", PYTHON_BEFORE.name),
    ):
        if clients := client_table(good, PYTHON_AFTER.name, other):
            tables.append(f"## {title}\n\n{clients}")
    notes = calibration(valid) + "\n".join(_notes(good))
    failed = failures([row for row in rows if "error" in row])
    titles = {cell.name: cell.title for cell in CELLS}
    targets = "\n".join(f"- {titles[name]}: {ratio}" for name, ratio in _THROUGHPUT_TARGETS.items())
    head = _HEAD.format(targets=targets)
    return "\n".join(
        [head, *tables, "## Conditions\n", conditions(valid) + notes, "", java_settings(), failed]
    )


def _table(figure: Figure, good: Results, runs: int) -> str:
    lines = [
        f"### {figure.title}",
        "",
        "| Workload | Best configuration | Apache | before | after | after : before | after : Apache |",
        f"| --- | --- |{' ---: |' * 5}",
    ]
    for cell in figure.cells:
        (best, apache), (_, before), (_, after) = (
            figure.values(good, cell, side) for side in (APACHE, BEFORE, AFTER)
        )
        if not (apache or before or after):
            continue
        name = best.contender.what if best else ""
        lacking = [
            setup.contender.what for setup in _setups(APACHE, cell) if (cell.name, setup.name) not in good
        ]
        if best and lacking:
            name += f" (not measured: {', '.join(lacking)})"
        shown = [_spread(each, runs) for each in (apache, before, after)]
        shown += [figure.ratio_to(BEFORE, cell, after, before), figure.ratio_to(APACHE, cell, after, apache)]
        lines.append(f"| {cell.title} | {name} | {' | '.join(shown)} |")
    return "\n".join([*lines, ""])


def _setups(side: str, cell: Cell) -> list[Setup]:
    return [setup for setup in SETUPS if setup.side == side and cell in setup.cells]


def _ratio(values: Sequence[float], others: Sequence[float]) -> float | None:
    if not values or not others or not statistics.median(others):
        return None
    return statistics.median(values) / statistics.median(others)


def _spread(values: Sequence[float], runs: int) -> str:
    if not values:
        return "not measured"
    details = [f"{rounded(min(values))}–{rounded(max(values))}"] if len(values) > 1 else []
    if len(values) < runs:
        details.append(f"{len(values)} of {runs} runs")
    return rounded(statistics.median(values)) + (f" ({'; '.join(details)})" if details else "")


def _notes(good: Results) -> Iterator[str]:
    """Describe the warm-up of each setup, and name the results that need caution."""
    for setup in SETUPS:
        if rows := [row for cell in setup.cells for row in good.get((cell.name, setup.name), ())]:
            seconds = statistics.median(row["warm_up_s"] for row in rows)
            last = max(row["warm_up_jit_cores"] for row in rows)
            yield (
                f"- warm-up of {setup.name}: {seconds:.0f} s, and the JIT compilers used at most {last:.0%}"
                " of a core in its last round"
            )
    rows = [row for found in good.values() for row in found]
    if stolen := sum(row.get("stolen_cores", 0) > _STOLEN_CORES_MAX for row in rows):
        yield f"- steal time was over {_STOLEN_CORES_MAX:.0%} of a core in {stolen} of {len(rows)} results"
    for (cell_name, name), found in good.items():
        if (cores := statistics.median(row["jit_cores"] for row in found)) >= SETTLED_CORES:
            yield f"- **{name} was not fully warm** in {cell_name}: the compilers used {cores:.0%} of a core"
        if behind := sum(row.get("missed", 0) > _MISSED_RATIO_MAX * _due(row) for row in found):
            yield f"- **{name} fell behind the rate** of {cell_name} in {behind} of {len(found)} runs"


def _due(row: Row) -> int:
    return int(row.get("meanwhile_entries", row["entries"]) + row.get("missed", 0))
