"""Measures the branch coverage of a command and its subprocesses, and reports it for each package."""

import argparse
import marshal
import os
import subprocess
import sys
import zlib
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path

from coverage import Coverage, CoverageData

PACKAGE = Path(__file__).resolve().parents[1] / "bkctl"
DIRECTORY = PACKAGE.parent / ".cache" / "coverage"  # pyproject.toml names the file `data` in it


def environment(directory: Path) -> dict[str, str]:
    """Return the variables that make Python processes log their coverage in `directory`."""
    paths = (str(Path(__file__).resolve().with_name("coverage_hook")), os.environ.get("PYTHONPATH"))
    return {"PYTHONPATH": os.pathsep.join(filter(None, paths)), "TEST_COVERAGE_DIR": str(directory)}


def read_logs(directory: Path) -> dict[str, set[tuple[int, int]]]:
    """Return the arcs that all processes have logged, by source file."""
    distinct = set()
    for path in directory.glob("*.arcs"):
        with path.open("rb") as log, suppress(EOFError):  # a kill may also truncate the last record
            while True:
                distinct.update(marshal.loads(zlib.decompress(marshal.load(log))))
    arcs = defaultdict(set)
    for source, encoded in distinct:
        arcs[source].update(marshal.loads(encoded))
    return arcs


def merge_logs(directory: Path, sources: list[Path]) -> Coverage:
    """Move the logs into coverage.py's data file. Sources that no process has imported count as missed."""
    data = CoverageData(directory / "data")
    data.read()
    data.add_arcs(read_logs(directory))
    data.touch_files([str(path) for path in sources])
    data.close()
    for path in directory.glob("*.arcs"):
        path.unlink()
    merged = Coverage(data_file=directory / "data", config_file=PACKAGE.parent / "pyproject.toml")
    merged.load()
    return merged


def format_table(merged: Coverage, sources: list[Path]) -> str:
    """Tabulate the share of branches taken. Unlike coverage.py's percentage, it excludes statements."""
    total, taken = Counter(), Counter()
    for path in sources:
        for exits, taken_exits in merged.branch_stats(str(path)).values():
            for row in (path.relative_to(PACKAGE).parts[0], "TOTAL"):
                total[row] += exits
                taken[row] += taken_exits
    lines = [f"{'Package':<14}{'Branches':>10}{'Missed':>10}{'Covered':>10}"]
    for row in sorted(total, key=lambda row: (row == "TOTAL", row)):
        missed = total[row] - taken[row]
        lines.append(f"{row:<14}{total[row]:>10}{missed:>10}{taken[row] / total[row]:>10.1%}")
    return "\n".join(lines)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.branch_coverage", description=__doc__)
    parser.add_argument("--append", action="store_true", help="keep the data of earlier runs")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="without one, report the existing data")
    options = parser.parse_args()
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    exit_code = 0
    if options.command:
        if not options.append:
            for path in DIRECTORY.iterdir():
                path.unlink()
        exit_code = subprocess.call(options.command, env=os.environ | environment(DIRECTORY))
    sources = [path for path in PACKAGE.rglob("*.py") if "_pb2" not in path.name]
    print(format_table(merge_logs(DIRECTORY, sources), sources))
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
