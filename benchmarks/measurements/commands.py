"""Measures the CPU time of everyday commands on a temporary local cluster, as multiples of a floor.

    python -m benchmarks.measurements.commands
    python -m benchmarks.measurements.commands --compare DIR   # also the package `bkctl` that is built in DIR
    python -m benchmarks.measurements.commands --entries 1000000 --runs 3  # commands with many entries

The floor is a Python process that imports typer, asyncio, sqlite3 and json. It runs between the commands,
so that the ratios are valid on a busy machine too. The targets are 1.3 times the floor, and 1.6 times for
`health` and `cluster status`. The idle time is the elapsed time minus the CPU time, so it includes
waits for a CPU.

With `--entries`, a ledger and a stream have that many lines of 100 bytes, and three replicas. The CPU time
for each entry includes the start of the command.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

_LINES = (
    "ledger list",
    "ledger show 0",
    "ledger read 0",
    "ledger write",
    "bookie list",
    "--help",
    "ledger --help",
    "ledger read --help",
    "health",
    "cluster status",
    "top --once",
)
_BULK_LINES = (
    "ledger read 0 --raw",
    "ledger read 0",
    "ledger export 0",
    "ledger verify 0",
    "log read lines --raw",
    "log read lines",
)
_FLOOR = [sys.executable, "-c", "import typer, asyncio, sqlite3, json"]
_BKCTL = str(Path(sys.executable).with_name("bkctl"))  # the installed script; `python -m` is slower


class _Run(NamedTuple):
    cpu_ms: float
    idle_ms: float
    memory_mib: float


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument("--compare", metavar="DIR")
    parser.add_argument("--entries", type=int)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bkctl-start-up-") as home:
        own = {key: value for key, value in os.environ.items() if not key.startswith("BKCTL_")}
        own.pop("PYTHONDONTWRITEBYTECODE", None)
        own |= {f"XDG_{kind}_HOME": f"{home}/{kind}" for kind in ("CACHE", "CONFIG", "DATA", "STATE")}
        versions = {"this": own}
        if arguments.compare:
            versions["other"] = own | {"PYTHONPATH": os.path.abspath(arguments.compare)}
        entry = Path(home, "entry")
        with entry.open("w") as lines:
            lines.writelines(f"{number:0100}\n" for number in range(arguments.entries or 1))
        directory = ["--dir", f"{home}/cluster"]
        subprocess.run([_BKCTL, "cluster", "up", "-d", *directory], env=own, capture_output=True, check=True)
        try:
            _run([_BKCTL, "ledger", "write"], own, entry)
            if arguments.entries:
                _run([_BKCTL, "log", "write", "lines"], own, entry)
                _report_bulk(versions, entry, arguments.runs, arguments.entries)
            else:
                _report(versions, entry, arguments.runs)
        finally:
            subprocess.run([_BKCTL, "cluster", "down", *directory], env=own, capture_output=True, check=True)


def _report(versions: dict[str, dict[str, str]], entry: Path, count: int) -> None:
    """Print medians, which ignore a first run that compiles byte code."""
    floors: list[float] = []
    runs: dict[tuple[str, str], list[_Run]] = defaultdict(list)
    for _ in range(count):
        for line in _LINES:
            floors.append(_run(_FLOOR, versions["this"], entry).cpu_ms)
            for version, environment in versions.items():
                runs[line, version].append(_run([_BKCTL, *line.split()], environment, entry))
    floor_ms = statistics.median(floors)
    print(f"floor: {floor_ms:.0f} ms; load of the machine: {os.getloadavg()[0]:.1f}")
    print(f"{'COMMAND':20}{'VERSION':8}{'CPU, ms':>8}{'RATIO':>7}{'IDLE, ms':>10}")
    for (line, version), some in runs.items():
        cpu_ms, idle_ms = statistics.median(run.cpu_ms for run in some), min(run.idle_ms for run in some)
        print(f"{line:20}{version:8}{cpu_ms:8.0f}{cpu_ms / floor_ms:7.2f}{max(idle_ms, 0):10.0f}")


def _report_bulk(versions: dict[str, dict[str, str]], entry: Path, count: int, entries: int) -> None:
    print(f"{'COMMAND':22}{'VERSION':8}{'TIME, s':>8}{'CPU, µs':>9}{'MEMORY, MiB':>13}")
    for line in _BULK_LINES:
        runs: dict[str, list[_Run]] = defaultdict(list)
        for _ in range(count):
            for version, environment in versions.items():
                runs[version].append(_run([_BKCTL, *line.split()], environment, entry))
        for version, some in runs.items():
            cpu_ms, idle_ms, memory_mib = map(statistics.median, zip(*some, strict=True))
            time_s, cpu_us = (cpu_ms + idle_ms) / 1000, 1000 * cpu_ms / entries
            print(f"{line:22}{version:8}{time_s:8.1f}{cpu_us:9.2f}{memory_mib:13.0f}", flush=True)


def _run(command: list[str], environment: dict[str, str], stdin: Path) -> _Run:
    files = [(os.POSIX_SPAWN_OPEN, 0, str(stdin), os.O_RDONLY, 0)]
    files += [(os.POSIX_SPAWN_OPEN, number, os.devnull, os.O_WRONLY, 0) for number in (1, 2)]
    started_s = time.monotonic()
    _, status, usage = os.wait4(os.posix_spawn(command[0], command, environment, file_actions=files), 0)
    elapsed_s, cpu_s = time.monotonic() - started_s, usage.ru_utime + usage.ru_stime
    assert os.waitstatus_to_exitcode(status) in (0, 11), command  # `health` may warn about this machine
    return _Run(cpu_s * 1000, (elapsed_s - cpu_s) * 1000, usage.ru_maxrss / 1024)


if __name__ == "__main__":
    main()
