"""Compares the latency of adds with and without a concurrent reader.

    python -m benchmarks.measurements.reads_beside_adds

Three bookies receive 10,000 adds of 1 KiB per second, and each latency starts when the add is due. The reader
reads a ledger of 200,000 entries as fast as it can. The variants alternate, and medians are reported.

All processes share the machine's cores.
"""

import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil

from benchmarks.measurements.budget import bench
from tests.support.cluster import Cluster

ENTRIES = 200_000
ANSWER_BYTES = 1_080  # the response for an entry of 1 KiB, with its headers
WARM_UP_S = 2
DEFAULTS = ("dbStorage_writeCacheMaxSizeMb=24", "journalPreAllocSizeMB=16")  # tests override these
READS: dict[str, Sequence[str]] = {
    "no reads": (),
    "in order, 1,000 outstanding": ("--outstanding", "1000"),
    "at random, 100 outstanding": ("--outstanding", "100", "--random"),
    "at random, one at a time": ("--outstanding", "1", "--random"),
}


@contextlib.contextmanager
def reader(uri: str, ledger_id: int, options: Sequence[str]) -> Iterator[Callable[[], float]]:
    """Run a reader, unless `options` is empty. Yield a function that returns the entries received so far."""
    if not options:
        yield lambda: 0
        return
    command = [sys.executable, "-m", "bkctl", "-u", uri, "-q", "bench", "read", str(ledger_id), *options]
    endless = ["--warmup", "1000000000"]  # a warm-up wraps around to the first entry
    with subprocess.Popen([*command, *endless], stdout=subprocess.DEVNULL) as process:
        try:
            yield lambda: psutil.Process(process.pid).io_counters().read_chars / ANSWER_BYTES
            assert process.poll() is None, "the reader has ended"
        finally:
            process.kill()


def reads_per_s(received: Callable[[], float], seconds: int) -> float:
    """Return the read rate during the measured part of a write load that starts now."""
    time.sleep(WARM_UP_S + 1)
    before = received()
    time.sleep(seconds - 1)
    return (received() - before) / (seconds - 1)


def measure(home: Path, rate: int, seconds: int, rounds: int) -> Iterator[list[str]]:
    uri = f"sqlite://{home}/metadata.db"
    found: defaultdict[str, list[tuple[float, float, float]]] = defaultdict(list)
    with (
        Cluster(home, 3, DEFAULTS, uri=uri),
        ThreadPoolExecutor() as beside,
    ):
        kept = bench("write", uri, "-n", str(ENTRIES), "--keep")["ledger_id"]
        for _ in range(rounds):
            for kind, options in READS.items():
                with reader(uri, kept, options) as received:
                    reads = beside.submit(reads_per_s, received, seconds)
                    load = ["--rate", str(rate), "--seconds", str(seconds), "--warmup", f"{WARM_UP_S}s"]
                    row = bench("write", uri, *load, "--outstanding", "4000")
                    found[kind].append((row["p50_ms"], row["p99_ms"], reads.result()))
    for kind, times in found.items():
        p50_ms, p99_ms, read = map(statistics.median, zip(*times, strict=True))
        yield [kind, f"{p50_ms:.1f}", f"{p99_ms:.1f}", f"{read:,.0f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rate", type=int, default=10_000, help="adds per second")
    parser.add_argument("--seconds", type=int, default=8, help="of each run")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    print("| meanwhile | adds: p50 ms | p99 ms | reads/s |\n| --- | ---: | ---: | ---: |")
    with tempfile.TemporaryDirectory(prefix="bkctl-reads-") as home:
        for row in measure(Path(home), options.rate, options.seconds, options.rounds):
            print(f"| {' | '.join(row)} |", flush=True)


if __name__ == "__main__":
    main()
