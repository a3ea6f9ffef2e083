"""What readers cost the writer beside them: how long adds take alone, and while another client reads.

    python -m tests.measurements.reads_beside_adds

10,000 adds of 1 KiB a second go to three bookies; an add's time begins when it is due. The reader has a
ledger of 200,000 entries, and takes what it can get. The kinds take turns, and medians are told.

All share the machine's cores. `--nice` lets the reader's own process have only what the others leave, nearly
as if it ran elsewhere.
"""

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.integration.bookies import bookies
from tests.measurements.budget import bench

ENTRIES = 200_000
DEFAULTS = ("dbStorage_writeCacheMaxSizeMb=24", "journalPreAllocSizeMB=16")  # tests have others
READS: dict[str, Sequence[str]] = {
    "nobody reads": (),
    "in order, 1,000 outstanding": ("--outstanding", "1000"),
    "at random, 100 outstanding": ("--outstanding", "100", "--random"),
    "at random, one at a time": ("--outstanding", "1", "--random"),
}


@contextlib.contextmanager
def reader(uri: str, ledger_id: int, options: Sequence[str], niceness: int) -> Iterator[None]:
    """Reads until the end; nobody does if there are no options."""
    if not options:
        yield
        return
    command = [sys.executable, "-m", "bkctl", "-u", uri, "-q", "bench", "read", str(ledger_id), *options]
    endless = ["--warmup", "1000000000"]  # a warm-up begins again with the first entry
    with subprocess.Popen([*command, *endless], stdout=subprocess.DEVNULL) as process:
        try:
            os.setpriority(os.PRIO_PROCESS, process.pid, niceness)
            yield
            assert process.poll() is None, "the reader has ended"
        finally:
            process.kill()


def measure(home: Path, rate: int, seconds: int, rounds: int, niceness: int) -> Iterator[list[str]]:
    uri = f"sqlite://{home}/metadata.db"
    found: defaultdict[str, list[tuple[float, float]]] = defaultdict(list)
    with bookies(uri, home, 3, DEFAULTS):
        kept = bench("write", uri, "-n", str(ENTRIES), "--keep")["ledger_id"]
        for _ in range(rounds):
            for kind, options in READS.items():
                with reader(uri, kept, options, niceness):
                    load = ["--rate", str(rate), "--seconds", str(seconds), "--warmup", "2s"]
                    row = bench("write", uri, *load, "--outstanding", "4000")
                    found[kind].append((row["p50_ms"], row["p99_ms"]))
    for kind, times in found.items():
        yield [kind, *(f"{statistics.median(column):.1f}" for column in zip(*times, strict=True))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rate", type=int, default=10_000, help="adds per second")
    parser.add_argument("--seconds", type=int, default=8, help="of each run")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--nice", type=int, default=0, help="of the reader: 19 is the nicest")
    options = parser.parse_args()
    print("| meanwhile | adds: p50 ms | p99 ms |\n| --- | ---: | ---: |")
    with tempfile.TemporaryDirectory(prefix="bkctl-reads-") as home:
        for row in measure(Path(home), options.rate, options.seconds, options.rounds, options.nice):
            print(f"| {' | '.join(row)} |", flush=True)


if __name__ == "__main__":
    main()
