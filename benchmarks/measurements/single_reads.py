"""Measures how much of the latency of single reads is spent waking idle CPUs.

    python -m benchmarks.measurements.single_reads --rounds 5

Each round reads at random from three bookies twice. The second time, processes of the lowest priority keep
all CPUs awake. Linux only.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster

_SPIN = "import os\nos.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))\nwhile True: pass"


@contextmanager
def awake() -> Iterator[None]:
    spinners = {cpu: subprocess.Popen([sys.executable, "-c", _SPIN]) for cpu in os.sched_getaffinity(0)}
    try:
        for cpu, spinner in spinners.items():
            os.sched_setaffinity(spinner.pid, {cpu})
        yield
    finally:
        for spinner in spinners.values():
            spinner.kill()
            spinner.wait()


def bench(uri: str, *words: str) -> dict[str, Any]:
    done = bkctl("-u", uri, "-q", "-o", "json", "bench", *words)
    assert done.returncode == 0, done.stderr
    (row,) = json.loads(done.stdout)["items"]
    return dict(row)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    rounds = parser.parse_args().rounds
    with tempfile.TemporaryDirectory(prefix="bkctl-single-reads-") as home:
        uri = f"sqlite://{home}/metadata.db"
        with Cluster(Path(home), 3, uri=uri):
            (ledger_id,) = bench(uri, "write", "-n", "200000", "-E", "3", "-w", "3", "--keep")["ledger_ids"]
            reads = ("read", str(ledger_id), "--random", "--outstanding", "1", "-n", "6000")
            asleep, kept_awake = list[float](), list[float]()
            for _ in range(rounds):
                asleep.append(bench(uri, *reads)["reads_per_s"])
                with awake():
                    kept_awake.append(bench(uri, *reads)["reads_per_s"])
    print("| processors | reads/s | least | most |\n| --- | ---: | ---: | ---: |")
    for name, found in (("may sleep", asleep), ("are kept awake", kept_awake)):
        print(f"| {name} | {statistics.median(found):,.0f} | {min(found):,.0f} | {max(found):,.0f} |")


if __name__ == "__main__":
    main()
