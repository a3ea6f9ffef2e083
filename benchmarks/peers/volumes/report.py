"""Judges the results against their goals, and formats them as Markdown and as a chart. Performs no I/O."""

import statistics
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from benchmarks.peers.clients import Row
from benchmarks.peers.conditions import rounded
from benchmarks.peers.picture import Panel, bar_chart
from benchmarks.peers.tables import by_run
from benchmarks.peers.volumes.plan import APACHE, BKCTL, LOADS, SETUPS, SMALL_LOADS, STEADY_LOADS
from tools.pages.markdown import table

_NOISE = 1.2  # the ratio up to which two p99 latencies count as a tie
_COLD_SHARE_MIN = 0.9
_OVERLAP_MIN = 0.75  # the share of the adds' time in which a side load must have run
_BUSY_PERCENT_MAX = 90
_LATE_MS_MAX = 0.5  # half the latency of a cloud volume
_SHARED_P99_MS_MAX = 100
_WORST = {"failed_adds", "max_ms", "memory_mib"}  # all other figures are the medians of the runs

_ADDS = {
    "failed_adds": "Failed adds",
    "p50_ms": "Median, ms",
    "p99_ms": "p99, ms",
    "max_ms": "Longest, ms",
    "first_adds_ms": "First adds, ms",
    "side_mb_per_s": "Other load, MB/s",
    "unflushed_mb": "Unflushed, MB",
    "memory_mib": "Memory, MiB",
}
_COSTS = {
    "adds_per_s": "Adds/s",
    "p50_ms": "Median, ms",
    "p99_ms": "p99, ms",
    "kib_per_add": "Written, KiB",
    "requests_per_add": "Requests",
    "flushes_per_add": "Flushes",
    "cpu_us_per_add": "CPU, µs",
}
_BACKLOG = {
    "failed_adds": "Failed adds",
    "p50_ms": "Median, ms",
    "p99_ms": "p99, ms",
    "max_ms": "Longest, ms",
    "side_mb_per_s": "Backlog reads, MB/s",
    "memory_mib": "Memory, MiB",
}
_OVERVIEW = {
    ("highest-rate", "sustained_mb_per_s"): "Sustained adds, MB/s",
    ("alone", "p99_ms"): "Steady adds' p99, ms",
    ("alone", "failed_adds"): "Failed adds",
    ("alone", "memory_mib"): "Memory, MiB",
}
_PANELS = {
    ("alone", "p99_ms"): ("p99 of steady adds", "ms; lower is better"),
    ("highest-rate", "sustained_mb_per_s"): ("Highest sustained rate of adds", "MB/s; higher is better"),
    ("backlog", "side_mb_per_s"): ("Backlog reads beside steady adds", "MB/s; higher is better"),
    ("highest-rate", "memory_mib"): ("Peak memory at the highest rate", "MiB; lower is better"),
}
_CAPACITIES = {
    ("highest-rate", "sustained_mb_per_s"): "Sustained adds, MB/s",
    ("highest-rate", "added_mb_per_s"): "Acknowledged, MB/s",
    ("highest-rate", "failed_adds"): "Failed adds",
    ("highest-rate", "kib_per_add"): "Written for each add, KiB",
    ("highest-rate", "cpu_us_per_add"): "CPU for each add, µs",
    ("highest-rate", "memory_mib"): "Memory, MiB",
    ("cold-reads", "side_mb_per_s"): "Cold reads, MB/s",
    ("one-ledger", "disk_ms"): "Disk time for one ledger, ms",
}
_USAGE = {
    "ledgers_busy_percent": "Ledger volume busy, %",
    "ledgers_operations": "Operations",
    "ledgers_flushes": "Flushes",
    "ledgers_written_bytes": "Written, MB",
    "ledgers_read_bytes": "Read, MB",
    "journal_busy_percent": "Journal volume busy, %",
    "journal_flushes": "Flushes",
    "journal_written_bytes": "Written, MB",
    "bookie_cores": "Bookie, cores",
    "client_cores": "Client, cores",
    "jit_cores": "JIT, cores",
    "machine_cpu_percent": "All CPUs, %",
    "late_ms": "Late requests, ms",
    "warm_up_s": "Warm-up, s",
}


def merge(rows: Iterable[Row]) -> list[Row]:
    """Keep the last result of each measurement, and only the runs of the code that a cell has measured last.

    Raises:
        ValueError: The sizes of the results differ.
    """
    rows = list(rows)
    latest = {(row["contender"], row["cell"]): row["fingerprint"] for row in rows}
    current = (row for row in rows if row["fingerprint"] == latest[row["contender"], row["cell"]])
    merged = list({(row["run"], row["contender"], row["cell"]): row for row in current}.values())
    valid = [row["identity"] for row in merged if "error" not in row]
    if other := next((each for each in valid if each != valid[0]), None):
        raise ValueError(f"results with {valid[0]} and with {other} are not comparable")
    return merged


def bookies(rows: Sequence[Row]) -> list[str]:
    """Return the names of the measured bookies, in the order of their figures in a cell."""
    return sorted({row["contender"] for row in rows}, key=lambda name: (name != BKCTL, name == APACHE, name))


def defect(row: Row) -> str:
    """Return why a result does not measure what its load is meant to, or ""."""
    if "error" in row:
        return str(row["error"])
    if "side_bytes" not in row:
        return ""
    if not row["side_bytes"]:
        return "nothing was read or copied"
    if (share := row.get("side_disk_bytes", row["ledgers_read_bytes"]) / row["side_bytes"]) < _COLD_SHARE_MIN:
        return f"only {share:.0%} of the bytes came from the volume"
    if "p99_ms" in row and row["side_seconds"] < _OVERLAP_MIN * row["identity"]["seconds"]:
        return f"the other load ended after {row['side_seconds']:.0f} s"
    return ""


class _Cell(NamedTuple):
    """The runs of one bookie with one set-up and load."""

    runs: Sequence[Row]

    @classmethod
    def of(cls, rows: Sequence[Row], setup: str, load: str, bookie: str) -> "_Cell":
        return cls([row for row in rows if (row["cell"], row["contender"]) == (f"{setup}/{load}", bookie)])

    def value(self, key: str) -> float | None:
        values = [row[key] for row in self.runs if key in row]
        return (max if key in _WORST else statistics.median)(values) if values else None

    def valid(self, key: str) -> float | None:
        return None if any(map(defect, self.runs)) else self.value(key)

    def plotted(self, key: str) -> list[float] | str:
        """Return the values for a bar, or why there are none. Adds that have failed have no latency."""
        if (value := self.valid(key)) is None:
            return "no valid result"
        if self.value("failed_adds"):
            return "adds failed"
        return [value] if key in _WORST else [row[key] for row in self.runs]


def _ratio(first: float | None, second: float | None) -> float | None:
    return first / second if first is not None and second else None


def _spread(first: _Cell, second: _Cell, key: str) -> str:
    """Return the range of a ratio over the runs, or "" if there is only one."""
    divisors = by_run(second.runs, key)
    ratios = [value / divisors[run] for run, value in by_run(first.runs, key).items() if divisors.get(run)]
    return f" ({min(ratios):.2f}–{max(ratios):.2f})" if len(ratios) > 1 else ""


def _at_most(ratio: float | None, limit: float, noise: float = 1) -> str:
    if ratio is None:
        return "no result"
    return f"{ratio:.2f} {'met' if ratio <= limit else 'tie' if ratio <= limit * noise else '**missed**'}"


def _at_least(ratio: float | None, limit: float) -> str:
    return "no result" if ratio is None else f"{ratio:.2f} {'met' if ratio >= limit else '**missed**'}"


def verdicts(rows: Sequence[Row], name: str, bookie: str = BKCTL) -> Iterator[tuple[str, str]]:
    """Yield each goal that applies to one set-up, with the ratio and the verdict of a bkctl bookie."""
    setup = SETUPS[name]
    own, other = ({load: _Cell.of(rows, name, load, each) for load in LOADS} for each in (bookie, APACHE))

    def compared(load: str, key: str) -> float | None:
        return _ratio(own[load].valid(key), other[load].valid(key))

    def unless_failed(load: str, verdict: str) -> str:
        return "**missed**: adds failed" if own[load].value("failed_adds") else verdict

    def against_apache(load: str, key: str, judge: Callable[[float | None, float], str], limit: float) -> str:
        return unless_failed(load, judge(compared(load, key), limit) + _spread(own[load], other[load], key))

    failed = sum(own[load].value("failed_adds") or 0 for load in STEADY_LOADS)
    is_complete = all(own[load].valid("failed_adds") is not None for load in STEADY_LOADS)
    yield (
        "No steady add fails",
        f"{failed:,} **missed**" if failed else "0 met" if is_complete else "no result",
    )
    for load, title in STEADY_LOADS.items():
        yield f"p99 {title} ≤ Apache", unless_failed(load, _at_most(compared(load, "p99_ms"), 1, _NOISE))
    readers = _at_least(compared("backlog", "side_mb_per_s"), 0.8)
    yield "Backlog reads ≥ 0.8 of Apache", unless_failed("backlog", readers)
    growth = _at_most(_ratio(own["backlog"].valid("p99_ms"), own["alone"].valid("p99_ms")), 2)
    yield "Sustained adds ≥ Apache", against_apache("highest-rate", "sustained_mb_per_s", _at_least, 1)
    if setup.journal:
        yield "Target: a backlog at most doubles p99", unless_failed("backlog", growth)
    else:
        share = _ratio(own["alone"].valid("p99_ms"), _SHARED_P99_MS_MAX)
        yield f"p99 alone ≤ {_SHARED_P99_MS_MAX} ms", unless_failed("alone", _at_most(share, 1))
        sustained = against_apache("highest-rate", "sustained_mb_per_s", _at_least, 1.7)
        yield "Target: sustained adds ≥ 1.7 of Apache", sustained
    for title, load, key, judge, limit in (
        ("median of small adds ≤", "small", "p50_ms", _at_most, 0.4),
        ("single adds ≥", "single", "adds_per_s", _at_least, 2.5),
        ("bytes of a single add ≤", "single", "kib_per_add", _at_most, 0.5),
        ("bytes of a small add ≤", "small", "kib_per_add", _at_most, 0.5),
        ("CPU time of a small add ≤", "small", "cpu_us_per_add", _at_most, 0.4),
        ("CPU time of an add alone ≤", "alone", "cpu_us_per_add", _at_most, 0.4),
        ("time of first adds ≤", "alone", "first_adds_ms", _at_most, 1),
    ):
        yield f"Target: {title} {limit} of Apache", against_apache(load, key, judge, limit)
    for title, mb_per_s in (
        ("Target: adds ≥ 0.9 of the ledger volume", setup.ledgers.mb_per_s),
        ("The same, of what the journal allows", setup.possible_mb_per_s),
    ):
        share = _ratio(own["highest-rate"].valid("sustained_mb_per_s"), mb_per_s)
        yield title, unless_failed("highest-rate", _at_least(share, 0.9))
    yield "Target: disk time for one ledger ≤ Apache", _at_most(compared("one-ledger", "disk_ms"), 1)
    memory = [_ratio(own[load].value("memory_mib"), other[load].value("memory_mib")) for load in LOADS]
    has_error = any("error" in row for cell in own.values() for row in cell.runs)
    worst = None if has_error else max(filter(None, memory), default=None)
    yield "Target: memory ≤ 0.5 of Apache, in the worst load", _at_most(worst, 0.5)


def summary(rows: Sequence[Row]) -> str:
    """Return the figures, the verdicts, and the conditions under which they hold."""
    parts = (
        _by_load(rows, "Steady adds", STEADY_LOADS, _ADDS),
        _by_load(rows, "Costs of an add", SMALL_LOADS | {"alone": "steady adds alone"}, _COSTS),
        _by_setup(rows, "Set-up", _CAPACITIES),
        *(_goals(rows, bookie) for bookie in bookies(rows) if bookie != APACHE),
        _conditions(rows),
    )
    return "\n".join(filter(None, parts))


def _goals(rows: Sequence[Row], bookie: str) -> str:
    judged = {SETUPS[name].title: dict(verdicts(rows, name, bookie)) for name in _setups(rows)}
    goals = dict.fromkeys(goal for each in judged.values() for goal in each)
    lines = ([goal, *(each.get(goal, "") for each in judged.values())] for goal in goals)
    measured = [line for line in lines if set(line[1:]) - {"", "no result"}]
    return table([f"Goal of {bookie}", *judged], measured, numeric=True) if measured else ""


def page_parts(rows: Sequence[Row]) -> dict[str, str]:
    """Return the generated parts of docs/reference/measurements.md by their names."""
    rows = [row for row in rows if row["contender"] in {BKCTL, APACHE}]
    backlog = {("backlog", key): heading for key, heading in _BACKLOG.items()}
    other_loads = {load: title for load, title in STEADY_LOADS.items() if load != "backlog"}
    return {
        "overview": _by_setup(rows, "One bookie", _OVERVIEW),
        "backlog": _by_setup(rows, "Adds beside a backlog", backlog),
        "steady adds": _by_load(rows, "Steady adds", other_loads, _ADDS),
        "small adds": _by_load(rows, "Adds of 1 KiB", SMALL_LOADS, _COSTS),
        "capacities": _by_setup(rows, "Set-up", _CAPACITIES),
        "volume conditions": _conditions(rows),
    }


def chart(rows: Sequence[Row]) -> str:
    """Return the main comparison as SVG."""
    panels = []
    for (load, key), (title, subtitle) in _PANELS.items():
        bars = {
            SETUPS[name].title: [
                _Cell.of(rows, name, load, bookie).plotted(key) for bookie in (BKCTL, APACHE)
            ]
            for name in _setups(rows)
            if any(row["cell"] == f"{name}/{load}" for row in rows)
        }
        panels.append(Panel(title, subtitle, bars))
    limit_mib = rows[-1]["identity"]["memory_mib"]
    title = f"One bookie on modelled volumes, with a memory limit of {limit_mib:,} MiB"
    return bar_chart(title, ("bkctl", "Apache BookKeeper"), panels)


def usage(rows: Sequence[Row]) -> str:
    """Return the work of the volumes and the processors in each load."""
    return _by_load(rows, "Load", {load: load for load in LOADS}, _USAGE)


def _setups(rows: Sequence[Row]) -> list[str]:
    return [name for name in SETUPS if any(row["cell"].startswith(f"{name}/") for row in rows)]


def _by_setup(rows: Sequence[Row], heading: str, columns: dict[tuple[str, str], str]) -> str:
    lines = [[SETUPS[name].title, *(_pair(rows, name, *each) for each in columns)] for name in _setups(rows)]
    return _filled_table([heading, *columns.values()], lines)


def _by_load(rows: Sequence[Row], heading: str, loads: dict[str, str], columns: dict[str, str]) -> str:
    lines = [
        [f"{setup.title}, {title}", *(_pair(rows, name, load, key) for key in columns)]
        for name, setup in SETUPS.items()
        for load, title in loads.items()
    ]
    return _filled_table([heading, *columns.values()], lines)


def _filled_table(headings: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    """Return a table without the rows and columns that have no figures, or "" if nothing remains."""
    filled = [line for line in lines if any(line[1:])]
    kept = [at for at in range(len(headings)) if any(line[at] for line in filled)]
    cells = [[line[at] for at in kept] for line in filled]
    return table([headings[at] for at in kept], cells, numeric=True) if filled else ""


def _pair(rows: Sequence[Row], setup: str, load: str, key: str) -> str:
    values = [_Cell.of(rows, setup, load, bookie).value(key) for bookie in bookies(rows)]
    unit = 1e6 if key.endswith("_bytes") else 1
    shown = ("–" if value is None else rounded(value / unit) for value in values)
    return "" if set(values) == {None} else " : ".join(shown)


def _conditions(rows: Sequence[Row]) -> str:
    return "".join(f"- {note}\n" for note in _notes(rows))


def _notes(rows: Sequence[Row]) -> Iterator[str]:
    versions = ", ".join(sorted({row["version"] for row in rows}))
    machines = "; ".join(sorted({row["machine"] for row in rows}))
    yield f"Measured with {versions} on {machines}. Runs: {len({row['run'] for row in rows})}."
    sizes = (
        "Loads last {seconds:g} s, entries have {entry_bytes:,} bytes, sectors have {sector_bytes:,} bytes,"
        " and the limit is {memory_mib:,} MiB."
    )
    yield sizes.format_map(rows[-1]["identity"])
    for row in rows:
        where = f"{row['contender']}, {row['cell']}, run {row['run']}"
        if reason := defect(row):
            yield f"**Not valid** ({where}): {reason}."
        if row.get("side_failures"):
            yield f"Failed reads or copies ({where}): {row['side_failures']:,}."
    for key, limit, what in (
        ("machine_cpu_percent", _BUSY_PERCENT_MAX, f"processors were over {_BUSY_PERCENT_MAX} % busy"),
        ("late_ms", _LATE_MS_MAX, f"own delays added over {_LATE_MS_MAX} ms to the volumes' average request"),
    ):
        if above := [row for row in rows if row.get(key, 0) > limit]:
            cells = ", ".join(dict.fromkeys(f"{row['cell']} ({row['contender']})" for row in above))
            yield f"The machine's {what} in {cells}."
