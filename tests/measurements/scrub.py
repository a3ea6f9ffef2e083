"""Measures how fast a scrub reads, and how much it delays adds.

    python -m tests.measurements.scrub

One bookie stores `--mib` MiB in entries of each size. An unthrottled pass is compared with direct sequential
reads of the same entry logs. Then adds of 1 KiB run at a fixed rate, while the scrub is paused or reads at
the rates that a weekly pass has with up to 400 GiB and with 10 TB in the directory. The cases alternate, and
each figure is a median.
"""

import argparse
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from bkctl.operations import BlockingBookKeeperAdmin
from bkctl.storage.fs import OsFs
from bkctl.storage.scrub.uncached import new_buffer, read_range
from tests.measurements.budget import bench
from tests.measurements.usage import Usage
from tests.support.bookie_process import BookieProcess, bookies

MIB = 1 << 20
READ_BYTES = 4 * MIB
DEFAULTS = ("dbStorage_writeCacheMaxSizeMb=24", "journalPreAllocSizeMB=16")
ONE_BOOKIE = ("-E", "1", "-w", "1", "-a", "1")
RATES = {"paused": None, "1 MiB/s": MIB, "22 MiB/s": 22 * MIB}


def disk_mib_per_s(bookie: BookieProcess) -> float:
    buffer, size_bytes, began = new_buffer(READ_BYTES), 0, time.monotonic()
    for path in bookie.directory.glob("ledgers/current/*.log"):
        for first in range(0, path.stat().st_size, READ_BYTES):
            size_bytes += len(read_range(OsFs(), path, first, first + READ_BYTES, buffer))
    return size_bytes / MIB / (time.monotonic() - began)


def scrub_figures(admin: BlockingBookKeeperAdmin, bookie: BookieProcess) -> tuple[float, float, float]:
    """Run a pass, and return its MiB/s, its CPU seconds per GiB, and the bookie's peak memory in MiB."""
    assert bookie.process is not None
    usage, read_bytes = Usage(bookie.process.pid), admin.scrub_status(bookie.name).read_bytes
    cpu_s, began_s, resident = usage.cpu_s(), time.time(), 0
    status = admin.start_scrub(bookie.name)
    while status.state == "scrubbing":
        time.sleep(0.2)
        resident, status = max(resident, usage.rss_bytes()), admin.scrub_status(bookie.name)
    mib, cpu_s = (status.read_bytes - read_bytes) / MIB, usage.cpu_s() - cpu_s
    return mib / (status.last_pass_ms / 1000 - began_s), 1024 * cpu_s / mib, resident / MIB


def add_latencies(
    uri: str, admin: BlockingBookKeeperAdmin, name: str, options: argparse.Namespace
) -> list[str]:
    found: defaultdict[str, list[tuple[float, float]]] = defaultdict(list)
    for _ in range(options.rounds):
        for case, bytes_per_s in RATES.items():
            if bytes_per_s is None:
                admin.pause_scrub(name)
            else:
                admin.start_scrub(name, bytes_per_s=bytes_per_s)
            load = ("--rate", str(options.rate), "--seconds", str(options.seconds), "--warmup", "1s")
            row = bench("write", uri, *ONE_BOOKIE, *load, "--outstanding", "4000")
            assert admin.scrub_status(name).state != "idle", "the pass ended before the adds: raise --mib"
            found[case].append((row["p50_ms"], row["p99_ms"]))
    medians = {case: [*map(statistics.median, zip(*times, strict=True))] for case, times in found.items()}
    paused_ms = medians["paused"][1]
    return [
        f"| {case} | {p50:.2f} | {p99:.2f} | {p99 / paused_ms - 1:+.0%} |"
        for case, (p50, p99) in medians.items()
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--mib", type=int, default=2048, help="the data on the bookie")
    parser.add_argument(
        "--sizes", type=int, nargs="+", default=[1024, 16384], help="the entry sizes in bytes"
    )
    parser.add_argument("--rate", type=int, default=10_000, help="adds per second")
    parser.add_argument("--seconds", type=int, default=10, help="of each run of adds; 0 skips them")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    latencies: list[str] = []
    print(
        "| Entry bytes | Disk MiB/s | Scrub MiB/s | Share | CPU s/GiB | Memory MiB |",
        "|---:" * 6 + "|",
        sep="\n",
    )
    for size in options.sizes:
        with tempfile.TemporaryDirectory(prefix="bkctl-scrub-") as home:
            uri = f"sqlite://{home}/metadata.db"
            with bookies(uri, Path(home), 1, DEFAULTS) as (bookie,), BlockingBookKeeperAdmin(uri) as admin:
                bench(
                    "write",
                    uri,
                    *ONE_BOOKIE,
                    "-n",
                    str(options.mib * MIB // size),
                    "--size",
                    str(size),
                    "--keep",
                )
                admin.flush_bookie(bookie.name)
                runs = [
                    (disk_mib_per_s(bookie), *scrub_figures(admin, bookie)) for _ in range(options.rounds)
                ]
                disk, scrub, cpu_s, memory = map(statistics.median, zip(*runs, strict=True))
                print(
                    f"| {size:,} | {disk:,.0f} | {scrub:,.0f} | {scrub / disk:.0%} |",
                    f"{cpu_s:.2f} | {memory:.0f} |",
                )
                if options.seconds and not latencies:
                    latencies = add_latencies(uri, admin, bookie.name, options)
    if latencies:
        print("\n| Scrub | Adds: p50 ms | p99 ms | Change |\n|---|---:|---:|---:|", *latencies, sep="\n")


if __name__ == "__main__":
    main()
