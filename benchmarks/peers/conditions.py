"""Describes the conditions of a campaign, and formats its figures."""

import statistics
from collections import defaultdict
from collections.abc import Iterable, Sequence

from benchmarks.peers.cells import JAVA_SETTINGS
from benchmarks.peers.clients import Row
from benchmarks.peers.worlds import BOOKIE_MEMORY, CLIENT_MEMORY, TOOL_MEMORY
from tests.interop.apache import ALLOW_UNSAFE


def valid_results(rows: Iterable[Row]) -> dict[tuple[str, str], list[Row]]:
    good: dict[tuple[str, str], list[Row]] = {}
    for row in rows:
        if "error" not in row:
            good.setdefault((row["cell"], row["contender"]), []).append(row)
    return good


def conditions(rows: Sequence[Row]) -> str:
    """Describe the machine and the versions, with a warning if the results come from several."""
    machines = [row["machine"] for row in rows if "machine" in row]
    lines = []
    for key, words in (
        ("cpu_model", "CPU"), ("cpus", "cores"), ("memory_bytes", "memory"), ("kernel", "kernel"),
        ("file_system", "file system"), ("apache", "Apache BookKeeper"), ("java", "Java"),
        ("python", "Python"), ("bkctl", "bkctl"), ("commit", "commit"),
    ):  # fmt: skip
        values = list(dict.fromkeys(machine.get(key) for machine in machines))
        shown = (f"{value / 2**30:.1f} GiB" if key == "memory_bytes" else str(value) for value in values)
        warning = " (**results of several: not comparable**)" if len(values) > 1 else ""
        lines.append(f"- {words}: {' | '.join(shown)}{warning}")
    lines.append(f"- runs: {len({row['run'] for row in rows})}")
    lasted = sorted({round(row["seconds"]) for row in rows if {"adds_per_s", "seconds"} <= row.keys()})
    if lasted:
        lines.append(f"- duration of a write workload, in seconds: {', '.join(map(str, lasted))}")
    speeds = sorted(machine["disk_mb_per_s"] for machine in machines if "disk_mb_per_s" in machine)
    if speeds:
        lines.append(
            f"- disk, three writers that sync every MiB, before each run: "
            f"{statistics.median(speeds):,.0f} MB/s together ({speeds[0]:,}–{speeds[-1]:,})"
        )
    lines.append(
        f"- JVMs: bookies `{' '.join(BOOKIE_MEMORY)}`, clients `{' '.join(CLIENT_MEMORY)}`, commands "
        f"`{' '.join(TOOL_MEMORY)}`, G1 as `bin/common.sh` sets it, and `{ALLOW_UNSAFE}`;"
        " the Java client has `throttle=0`"
    )
    lines.append(
        "- bookies use their defaults, except for `journalMaxBackups=0` (disk space) and the Java HTTP"
        " server; bkctl's have the `journalMaxGroupWaitMSec` of java-recommended"
    )
    return "\n".join([*lines, ""])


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
