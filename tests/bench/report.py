"""Builds tables of medians and spreads from raw results."""

import json
import statistics
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.bench.cells import CELLS, CONTENDERS, JAVA_SETTINGS, Cell, Contender
from tests.bench.targets import beside
from tests.bench.worlds import BOOKIE_MEMORY, BOOKIES, CLIENT_MEMORY, TOOL_MEMORY

Row = dict[str, Any]
Figure = Callable[[Row], float | None]

_MIB = 1 << 20
_NOT_MEASURED = "not measured"
_HEAD = """\
## Conditions

Three bookies of one implementation, its client and ZooKeeper run on one machine, with E=3, Qw=3, Qa=2 and
CRC32C. The implementations run in rotating order on empty disks, and the bookies run a garbage collection
after each write workload. Each result is validated: the closed ledgers must contain exactly the acknowledged
entries, and some entries are read back.

v3 is the Java client's default protocol, and v2 is its faster one. bkctl's client appends batches of a tenth
of the outstanding limit; the Java client has no such call. Write workloads last longer than 10 s, because
Java syncs its entry logs at that interval.
"""
_TABLES_HEAD = """\
Behind each median: the smallest and the largest run. "-": cannot take part. "not measured": no valid run.
"""


@dataclass(frozen=True, slots=True)
class Subject:
    """One table, which shows `figure` for the results of `cells`."""

    title: str
    cells: Sequence[Cell]
    figure: Figure
    note: str = ""


def _key(key: str, unit: float = 1.0) -> Figure:
    return lambda row: None if row.get(key) is None else row[key] / unit


def _per_bookie(key: str, unit: float) -> Figure:
    return lambda row: None if row.get(key) is None else row[key] / unit / BOOKIES


def _kind(*kinds: str) -> list[Cell]:
    return [cell for cell in CELLS if cell.kind in kinds]


def _subjects() -> list[Subject]:
    writes = [cell for cell in _kind("write") if "rate" not in cell.load]
    rates = [cell for cell in _kind("write") if "rate" in cell.load]
    reads, tails, starts = _kind("read", "catch-up", "cold"), _kind("tail"), _kind("start")
    loaded = [cell for cell in writes if cell.load["outstanding"] == 1000]
    batches = (
        "bkctl hands a tenth of what may be outstanding to the client at once, unless it says one by one; "
        "The Java client has no such call."
    )
    in_order = "In order: batches of 100 entries, by the Java v2 client and by bkctl as batch reads."
    due = "Times count from when an entry was due, sent or not."
    return [
        Subject("Adds per second", writes, _key("adds_per_s"), batches),
        Subject("Time of an add, median, ms", writes, _key("p50_ms")),
        Subject("Time of an add, 99th percentile, ms", writes, _key("p99_ms")),
        Subject("CPU of the client, µs per add", writes, _key("cpu_us_per_add")),
        Subject("CPU of a bookie, µs per add", writes, _per_bookie("bookies_cpu_us_per_entry", 1)),
        Subject("Adds at a rate: median, ms", rates, _key("p50_ms"), due),
        Subject("Adds at a rate: 99th percentile, ms", rates, _key("p99_ms")),
        Subject("Adds at a rate: 99.9th percentile, ms", rates, _key("p999_ms")),
        Subject(
            "Adds at a rate: missed entries", rates, _key("missed"), "Due before the end, and not even sent."
        ),
        Subject("From append to the reader that follows: median, ms", tails, _key("p50_ms"), due),
        Subject("From append to the reader that follows: 99th percentile, ms", tails, _key("p99_ms")),
        Subject("Reads per second, 1 KiB", reads, _key("reads_per_s"), in_order),
        Subject("Time of a read, 99th percentile, ms", reads, _key("p99_ms")),
        Subject("CPU of the client, µs per read", reads, _key("cpu_us_per_read")),
        Subject(
            "Adds during catch-up reads: 99th percentile, ms",
            _kind("catch-up"),
            _key("meanwhile_p99_ms"),
            due,
        ),
        Subject("Memory of an idle bookie, MiB", starts, _per_bookie("bookies_rss_bytes", _MIB)),
        Subject("Memory of a bookie under load, MiB", loaded, _per_bookie("bookies_rss_bytes", _MIB)),
        Subject("Memory of the client under load, MiB", loaded, _key("client_rss_bytes", _MIB)),
        Subject("Bytes written to disks per byte added, by a bookie", loaded, _written),
        Subject("Start of a bookie until it answers, s", [*starts, *_kind("restart")], _key("seconds")),
        Subject("A command, s", _kind("shell"), _key("seconds")),
        Subject("Memory of a command, MiB", _kind("shell"), _key("rss_max_bytes", _MIB)),
    ]


def _written(row: Row) -> float | None:
    """Return the bytes written per payload byte on one bookie. Delayed writeback makes this approximate."""
    if not row.get("bookies_write_bytes"):
        return None
    return float(row["bookies_write_bytes"] / BOOKIES / (row["entries"] * row["entry_bytes"]))


def _rows(directory: Path) -> list[Row]:
    """Load the results. Raises FileNotFoundError if there are none."""
    rows = [
        json.loads(line)
        for path in sorted(directory.glob("results*.jsonl"))
        for line in path.read_text().splitlines()
    ]
    if not rows:
        raise FileNotFoundError(f"no results in {directory}")
    return rows


def valid_results(rows: Iterable[Row]) -> dict[tuple[str, str], list[Row]]:
    good: dict[tuple[str, str], list[Row]] = {}
    for row in rows:
        if "error" not in row:
            good.setdefault((row["cell"], row["contender"]), []).append(row)
    return good


def report(directory: Path) -> str:
    """Return all tables as Markdown. Raises FileNotFoundError if there are no results."""
    rows = _rows(directory)
    good = valid_results(rows)
    parts = [beside(good), _HEAD, conditions(rows) + calibration(rows), java_settings(), _TABLES_HEAD]
    parts += [_table(subject, good) for subject in _subjects()]
    parts.append(failures([row for row in rows if "error" in row]))
    return "\n".join(parts)


def conditions(rows: Sequence[Row]) -> str:
    """Describe the machine and the versions, with a warning if the results come from several."""
    machines = [row["machine"] for row in rows if "machine" in row]
    told = []
    for key, words in (
        ("cpu_model", "CPU"), ("cpus", "cores"), ("memory_bytes", "memory"), ("kernel", "kernel"),
        ("file_system", "file system"), ("apache", "Apache BookKeeper"), ("java", "Java"),
        ("python", "Python"), ("bkctl", "bkctl"), ("commit", "commit"),
    ):  # fmt: skip
        values = list(dict.fromkeys(machine.get(key) for machine in machines))
        shown = (f"{value / 2**30:.1f} GiB" if key == "memory_bytes" else str(value) for value in values)
        warning = " (**results of several: not comparable**)" if len(values) > 1 else ""
        told.append(f"- {words}: {' | '.join(shown)}{warning}")
    told.append(f"- runs: {len({row['run'] for row in rows})}")
    lasted = sorted({round(row["seconds"]) for row in rows if {"adds_per_s", "seconds"} <= row.keys()})
    if lasted:
        told.append(f"- duration of a write workload, in seconds: {', '.join(map(str, lasted))}")
    if machines:
        told.append(f"- load average at the start: {machines[0]['load_1m']}")
    speeds = sorted(machine["disk_mb_per_s"] for machine in machines if "disk_mb_per_s" in machine)
    if speeds:
        told.append(
            f"- disk, three writers that sync every MiB, before each run: "
            f"{statistics.median(speeds):,.0f} MB/s together ({speeds[0]:,}–{speeds[-1]:,})"
        )
    told.append(
        f"- JVMs: bookies `{' '.join(BOOKIE_MEMORY)}`, clients `{' '.join(CLIENT_MEMORY)}`, commands "
        f"`{' '.join(TOOL_MEMORY)}`, G1 as `bin/common.sh` sets it; the Java client has `throttle=0`"
    )
    told.append(
        "- bookies use their defaults, except for `journalMaxBackups=0` (disk space) and the Java HTTP server"
    )
    return "\n".join([*told, ""])


def calibration(rows: Iterable[Row]) -> str:
    """Report the CPU calibration times during each contender's runs."""
    times: defaultdict[str, list[int]] = defaultdict(list)
    for row in rows:
        if "processor_us" in row:
            times[row["contender"]].append(row["processor_us"])
    shown = (
        f"{name} {statistics.median(found):,.0f} ({min(found):,}–{max(found):,})"
        for name, found in times.items()
    )
    return f"- CPU calibration, µs for a fixed task during the runs: {', '.join(shown)}\n" if times else ""


def java_settings() -> str:
    lines = ["Settings of the Java bookies beside the defaults:", ""]
    for name, settings in JAVA_SETTINGS.items():
        if settings:
            lines.append(f"- {name}: {', '.join(f'`{key}={value}`' for key, value in settings.items())}")
    return "\n".join([*lines, ""])


def _table(subject: Subject, good: dict[tuple[str, str], list[Row]]) -> str:
    lines = [f"## {subject.title}", ""]
    if subject.note:
        lines += [subject.note, ""]
    lines.append(f"| | {' | '.join(contender.what for contender in CONTENDERS)} |")
    lines.append(f"| --- |{' ---: |' * len(CONTENDERS)}")
    for cell in subject.cells:
        values = [_value(cell, contender, subject.figure, good) for contender in CONTENDERS]
        lines.append(f"| {cell.title} | {' | '.join(values)} |")
    return "\n".join([*lines, ""])


def _value(cell: Cell, contender: Contender, figure: Figure, good: dict[tuple[str, str], list[Row]]) -> str:
    if not cell.takes(contender):
        return "-"
    values = [figure(row) for row in good.get((cell.name, contender.name), [])]
    known = [value for value in values if value is not None]
    if not known:
        return _NOT_MEASURED
    median = f"**{rounded(statistics.median(known))}**"
    if len(known) == 1:
        return f"{median} (one run)"
    return f"{median} ({rounded(min(known))}–{rounded(max(known))}; {len(known)})"


def rounded(value: float) -> str:
    """Round to three significant digits, which already exceeds the precision of the measurements."""
    if value >= 1000:
        digits = len(str(int(value))) - 3
        return f"{round(value, -digits):,.0f}"
    return f"{value:.3g}"


def failures(failed: Sequence[Row]) -> str:
    lines = ["## Runs that failed", ""]
    lines += [f"- run {row['run']}, {row['contender']}, {row['cell']}: {row['error']}" for row in failed]
    return "\n".join([*(lines if failed else [*lines, "None."]), ""])
