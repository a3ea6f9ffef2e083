"""Measures what the adds of 100 ledgers wait for, by removing one part of the disk work at a time.

    python -m benchmarks.measurements.add_waits --rounds 5

Each round starts three new bookies for each variant. Linux only: the last variant needs /dev/shm.
"""

import argparse
import os
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path
from typing import Any

from benchmarks.measurements.single_reads import bench
from tests.support.cluster import Cluster

# The settings of `make bench`, which differ from those of the tests' bookies.
_DEFAULTS = ("journalPreAllocSizeMB=16", "dbStorage_writeCacheMaxSizeMb=24", "journalMaxBackups=0")
_VARIANTS: dict[str, tuple[str | None, tuple[str, ...]]] = {
    "defaults": (None, ()),
    "flushes copy no entries": (None, ("bkctl.journalPieceBytesMin=1",)),
    "journals are not synced": (None, ("journalSyncData=false",)),
    "all files in memory": ("/dev/shm", ()),
}
_OUTSTANDING = (100, 1000)


def measure(place: str | None, settings: tuple[str, ...], outstanding: int, seconds: float) -> dict[str, Any]:
    with tempfile.TemporaryDirectory(prefix="bkctl-add-waits-", dir=place) as home:
        uri = f"sqlite://{home}/metadata.db"
        with Cluster(Path(home), 3, (*_DEFAULTS, *settings), uri=uri):
            load = f"write --ledgers 100 --outstanding {outstanding} --warmup 1s --seconds {seconds}"
            row = bench(uri, *load.split())
    os.sync()  # so that this variant's writeback does not slow the next one
    return row


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=5)
    options = parser.parse_args()
    found = defaultdict[tuple[int, str], list[dict[str, Any]]](list)
    for _ in range(options.rounds):
        for outstanding in _OUTSTANDING:
            for name, (place, settings) in _VARIANTS.items():
                found[outstanding, name].append(measure(place, settings, outstanding, options.seconds))
    print("| outstanding | | adds/s | least | most | 99th percentile |\n| ---: | --- |" + " ---: |" * 4)
    for (outstanding, name), rows in found.items():
        rates, p99_ms = [row["adds_per_s"] for row in rows], statistics.median(row["p99_ms"] for row in rows)
        shown = " | ".join(f"{rate:,.0f}" for rate in (statistics.median(rates), min(rates), max(rates)))
        print(f"| {outstanding:,} | {name} | {shown} | {p99_ms:.1f} ms |")


if __name__ == "__main__":
    main()
