"""Runs the same events on Apache's and bkctl's bookies, and exits with 1 if bkctl's are less available.

Both clusters run at the same time, and share three ZooKeeper servers. The Java client uses protocol v3 and
quorums of 3/3/2, and Pulsar's managed-ledger library v2 and 2/2/2, both with timeouts of 30 s. A failed
operation is retried and counts once. Its stall lasts from the first attempt to the success.

In the row `a+b` the events overlap, and in `a/b` the second follows the first.

The results are kept for each state of the sources, so a second call resumes an interrupted one.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from fnmatch import fnmatchcase
from itertools import groupby
from pathlib import Path

from tests.availability.clusters import running_clusters
from tests.availability.events import EVENTS
from tests.availability.results import (
    Run,
    load,
    needs_another_run,
    recovery_ratio,
    regressions,
    save,
    summary,
    verdict,
)
from tests.availability.rows import ROWS, MassRecovery
from tests.support.forking.process import COMMAND
from tests.support.sources import digest_of

_HERE = Path(__file__).parent
_ROOT = _HERE.parents[1]


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.availability",
        description=__doc__,
        epilog="events:\n" + "\n".join(f"  {event.name:14}{event.description}" for event in EVENTS),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--rows", default="*", help="names or patterns, such as 'takeover,*zk-pause'; default: all"
    )
    parser.add_argument("--again", action="store_true", help="discard the earlier results of these rows")
    parser.add_argument(
        "--checkout", type=Path, help="test the bookies of another checkout, which has a .venv"
    )
    arguments = parser.parse_args()
    patterns = arguments.rows.split(",")
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in ROWS):
            parser.error(f"no row matches {pattern!r}; the rows are {', '.join(ROWS)}")
    arguments.rows = [name for name in ROWS if any(fnmatchcase(name, pattern) for pattern in patterns)]
    arguments.program = [str(arguments.checkout / ".venv/bin/bkctl")] if arguments.checkout else COMMAND
    if not Path(arguments.program[0]).exists():
        parser.error(f"{arguments.program[0]} does not exist; run `make setup` in that checkout")
    return arguments


def _results_path(checkout: Path) -> Path:
    """Return the file of results for the current sources of the bookie and of this suite."""
    digest = digest_of(checkout / "bkctl", _HERE)
    directory = _ROOT / ".cache" / "availability" / digest
    directory.mkdir(parents=True, exist_ok=True)
    return directory / "results.json"


def _describe(name: str, runs: list[Run]) -> str:
    measures = ", ".join(f"{title.lower()} {text}" for title, text in summary(runs).items())
    if isinstance(ROWS[name], MassRecovery):
        measures += f", ratio {recovery_ratio(runs):.2f}"
    return f"{name}: {measures}; {verdict(name, runs)}"


def _measure(names: list[str], results: dict[str, list[Run]], path: Path, program: Sequence[str]) -> None:
    """Add the missing runs to `results`, and save them after each run."""

    def is_pending(name: str) -> bool:
        return needs_another_run(name, results.get(name, []), ROWS[name].runs_min)

    for replicated, group in groupby(filter(is_pending, names), lambda name: ROWS[name].replicated):
        home = Path(tempfile.mkdtemp(prefix="bkctl-availability-"))
        os.environ["XDG_STATE_HOME"] = str(home / "state")  # for the commands' undo logs
        print(f"the logs are in {home}, which is kept if a row is worse", file=sys.stderr)
        pending = list(group)
        with running_clusters(home, replicated=replicated, program=program) as clusters:
            for name in pending:
                while is_pending(name):
                    run = ROWS[name].run(clusters)
                    results.setdefault(name, []).append(run)
                    save(path, results)
                    print(time.strftime("%X"), _describe(name, [run]), file=sys.stderr)
        if not any(regressions(name, results[name]) for name in pending):
            shutil.rmtree(home)


def main() -> int:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    arguments = _parse_arguments()
    path = _results_path(arguments.checkout or _ROOT)
    results = load(path)
    if arguments.again:
        results = {name: runs for name, runs in results.items() if name not in arguments.rows}
    _measure(arguments.rows, results, path, arguments.program)
    selected = {name: results[name] for name in arguments.rows}
    print(f"Apache BookKeeper / bkctl; the details are in {path}")
    for name, runs in selected.items():
        print(_describe(name, runs))
    return 1 if any(regressions(name, runs) for name, runs in selected.items()) else 0


if __name__ == "__main__":
    sys.exit(main())
