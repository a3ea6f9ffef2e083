"""Finds the highest share of a volume that each bookie can keep as live data under a steady load.

    python -m benchmarks.peers.full_volume --volume-mib 8192 --mib-per-s 64

One bookie has its journal and its ledger directory on a new ext4 or XFS, which only root may mount. The
shares refer to the size of its device, which is in memory. Each step starts on an empty volume, to which the
Java client writes `--volumes` times its size (`java/Retention.java`). The client keeps its schedule however
late the responses are, so a share is *sustained* if no add fails. A bisection tries three or four of the
shares. The latencies omit the first tenth of a step, in which the client's JIT compiler is still at work.

"Rewritten" is the size of all entry logs that existed, less the added entries, and "Written" is all that the
device has received, both for each byte added. "For each freed" is the price of reclaiming space: how much
faster the device is written after the volume's size has been added than before the first deletion, divided by
the rate at which ledgers are deleted. It is missing if adds have failed, because that rate is then unknown.
"""

import argparse
import asyncio
import contextlib
import os
import signal
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import psutil

from benchmarks.peers.cells import JAVA_SETTINGS
from benchmarks.peers.checkouts import Checkout
from benchmarks.peers.clients import LoadProcess
from benchmarks.peers.worlds import DefaultJavaBookie, registered
from tests.interop.apache import Apache, resolve
from tests.support.block_device import FILE_SYSTEMS, BlockDevice, block_device
from tests.support.bookie_process import BookieProcess
from tests.support.cluster import Cluster
from tests.support.disks import CLOUD, HDD, UNLIMITED
from tests.support.polling import eventually, repeating
from tests.support.ports import free_port
from tests.support.zookeeper_server import ZooKeeperServer

MIB = 1 << 20
PERCENTS = 50, 60, 65, 70, 75, 80, 85, 90
SPEEDS = {"unlimited": UNLIMITED, "cloud": CLOUD, "hdd": HDD}
_ENTRY_BYTES = 16 << 10
_LEDGERS_PER_VOLUME = 256
_PAUSE_S = 2.0
_POLL_S = 0.1
_LATE_S_MAX = 120.0

THRESHOLDS = {"diskUsageThreshold": 0.99, "diskUsageWarnThreshold": 0.95, "diskUsageLwmThreshold": 0.98}
APACHE_DEFAULTS: dict[str, object] = {"journalMaxBackups": 5, "httpServerEnabled": "false"}
APACHE_TUNED = {
    **APACHE_DEFAULTS,
    **JAVA_SETTINGS["java-recommended"],
    "journalMaxSizeMB": 16,
    "journalMaxBackups": 0,
    "journalPreAllocSizeMB": 1,
    "logSizeLimit": 4 * MIB,
    "flushInterval": 1000,  # a flush sorts by ledger, so that small logs mostly die as a whole
    "dbStorage_writeCacheMaxSizeMb": 256,
    "dbStorage_rocksDB_writeBufferSizeMB": 4,
    "ledgerMetadataRocksdbConf": Path(__file__).with_name("small_rocksdb.conf"),
    "gcWaitTime": 200,
    "minorCompactionInterval": 0,
    "majorCompactionInterval": 1,
    "majorCompactionThreshold": 0.8,
    "compactionRateByEntries": 1_000_000,
    "isForceGCAllowWhenNoSpace": "true",
    "diskCheckInterval": 200,
}
CONTENDERS = {"bkctl": None, "apache": APACHE_DEFAULTS, "apache-tuned": APACHE_TUNED}


@dataclass(frozen=True, slots=True)
class Step:
    """One share on one bookie. The module's docstring defines the ratios."""

    percent: int
    failed_adds: int
    rewritten: float
    written: float
    written_per_freed: float | None
    p99_ms: float
    max_ms: float

    def row(self, contender: str) -> str:
        freed = "–" if self.written_per_freed is None else f"{self.written_per_freed:.2f}"
        ratios = f"{self.rewritten:.2f} | {self.written:.2f} | {freed}"
        times = f"{self.p99_ms:.1f} ms | {self.max_ms:.0f} ms"
        return f"| {contender} | {self.percent} % | {self.failed_adds:,} | {ratios} | {times} |"


@contextlib.contextmanager
def bookie_on_volume(
    contender: str, apache: Apache, uri: str, home: Path, options: argparse.Namespace
) -> Iterator[tuple[psutil.Process, BlockDevice]]:
    """Run a new cluster of one bookie on a volume below `home`, and yield its process and the device."""
    volume, thresholds = home / "volume", {} if options.default_thresholds else THRESHOLDS
    bookie: BookieProcess | DefaultJavaBookie
    with Cluster(home, uri=uri) as cluster:
        device = cluster.keep(
            block_device(volume, SPEEDS[options.speed], options.volume_mib, options.file_system)
        )
        if (settings := CONTENDERS[contender]) is None:
            own = [*(f"{key}={value}" for key, value in thresholds.items()), *options.set]
            bookie = BookieProcess(
                uri, volume, "bookie", own, port=free_port(), log=home / "bookie.log", small=False
            )
            bookie.program = Checkout.at(options.checkout).program
        else:
            directories = {"journalDirectories": volume / "journal", "ledgerDirectories": volume / "ledgers"}
            bookie = DefaultJavaBookie(apache, uri, home, "bookie", settings | thresholds | directories)
            if options.memory_mib:
                bookie.fit_into(options.memory_mib)
        cluster.adopt(bookie)
        if options.memory_mib:
            cluster.limit_memory(bookie, options.memory_mib)
        if options.cpus:
            cluster.limit_cpu(bookie, options.cpus)
        bookie.start()
        eventually(lambda: asyncio.run(registered(uri)), "the bookie is registered")
        assert bookie.process is not None
        yield psutil.Process(bookie.process.pid), device


def written_per_freed(
    samples: Sequence[tuple[float, int]], live_bytes: int, volume_bytes: int
) -> float | None:
    """Return the bytes written for each one freed, or None if a phase was too short to be sampled.

    A sample has the bytes that were added, and those that the device has received. Slopes are compared
    instead of totals, because a total lacks what is in the write cache.
    """
    filling = [each for each in samples if each[0] < live_bytes]
    reclaiming = [each for each in samples if each[0] > volume_bytes]
    if min(len(filling), len(reclaiming)) < 2:
        return None
    before, after = (statistics.linear_regression(*zip(*each, strict=True)) for each in (filling, reclaiming))
    return after.slope - before.slope


def note_log_sizes(directory: Path, log_bytes: dict[str, int]) -> None:
    for each in os.scandir(directory):
        if each.name.endswith(".log"):
            with contextlib.suppress(FileNotFoundError):
                log_bytes[each.name] = each.stat().st_size


def measure(
    jvm: LoadProcess,
    uri: str,
    bookie: psutil.Process,
    device: BlockDevice,
    percent: int,
    options: argparse.Namespace,
) -> Step:
    volume_bytes, seconds = options.volume_mib * MIB, options.volumes * options.volume_mib / options.mib_per_s
    load = {
        "op": "retain",
        "client": {"metadataServiceUri": uri, "useV2WireProtocol": True, "throttle": 0},
        "size": _ENTRY_BYTES,
        "bytes_per_s": options.mib_per_s * MIB,
        "seconds": seconds,
        "ledger_bytes": volume_bytes // _LEDGERS_PER_VOLUME,
        "live_bytes": volume_bytes * percent // 100,
    }
    call, log_bytes, samples = jvm.call(load), dict[str, int](), list[tuple[float, int]]()
    jvm.answer(call, "event")
    began_s, before = time.monotonic(), device.counts

    def sample() -> None:
        note_log_sizes(device.mount / "ledgers/current", log_bytes)
        if (passed_s := time.monotonic() - began_s) < seconds:
            samples.append((passed_s * options.mib_per_s * MIB, device.counts.written_bytes))

    with repeating(sample, _POLL_S):
        for _ in range(options.pauses):
            time.sleep(seconds / (options.pauses + 1) - _PAUSE_S)
            bookie.suspend()
            time.sleep(_PAUSE_S)
            bookie.resume()
        row = jvm.answer(call, "ok", seconds + _LATE_S_MAX)["ok"]
    assert row["added_bytes"], "the bookie has acknowledged no add; --directory keeps its log"
    rewritten = max(0.0, sum(log_bytes.values()) / row["added_bytes"] - 1)
    written = device.counts.since(before).written_bytes / row["added_bytes"]
    freed = None if row["failed_adds"] else written_per_freed(samples, load["live_bytes"], volume_bytes)
    return Step(percent, row["failed_adds"], rewritten, written, freed, row["p99_ms"], row["max_ms"])


def search(contender: str, apache: Apache, store: str, directory: Path, options: argparse.Namespace) -> str:
    """Print a row for each step of the bisection, and return the conclusion."""
    remaining, best = list(options.percents), None
    while remaining:
        percent = remaining[len(remaining) // 2]
        home = directory / f"{contender}-{percent}"
        home.mkdir(parents=True)
        uri = f"zk+hierarchical://{store}/{home.name}"
        with (
            bookie_on_volume(contender, apache, uri, home, options) as (bookie, device),
            contextlib.closing(LoadProcess(apache, home / "client.log")) as jvm,
        ):
            step = measure(jvm, uri, bookie, device, percent, options)
        print(step.row(contender), flush=True)
        if step.failed_adds:
            remaining = [each for each in remaining if each < percent]
        else:
            remaining, best = [each for each in remaining if each > percent], percent
    return f"{contender} sustains {'none of the shares' if best is None else f'{best} %'}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--volume-mib", type=int, default=8192)
    parser.add_argument("--file-system", choices=FILE_SYSTEMS, default="ext4")
    parser.add_argument("--speed", choices=SPEEDS, default="unlimited", help="of the device")
    parser.add_argument("--default-thresholds", action="store_true", help="instead of 0.99 for all bookies")
    parser.add_argument(
        "--checkout", type=Path, default=Path(__file__).parents[2], help="of the bkctl bookie"
    )
    parser.add_argument(
        "--set", action="append", default=[], metavar="KEY=VALUE", help="for the bkctl bookie"
    )
    parser.add_argument("--mib-per-s", type=float, default=64)
    parser.add_argument(
        "--volumes", type=float, default=2.5, help="how many times each step writes the volume"
    )
    parser.add_argument("--percents", type=int, nargs="+", default=PERCENTS, help="the shares, ascending")
    parser.add_argument("--contenders", nargs="+", choices=CONTENDERS, default=CONTENDERS)
    parser.add_argument("--cpus", type=float, help="the bookie's CPU quota")
    parser.add_argument("--memory-mib", type=int, help="the bookie's memory limit")
    parser.add_argument("--pauses", type=int, default=0, help="how often each step stops the bookie for 2 s")
    parser.add_argument("--directory", type=Path, help="keeps the bookies' logs; else a temporary one")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("only root may mount the volumes")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that mounts and cgroups are removed
    apache, began = resolve(), time.monotonic()
    print("| Bookie | Live data | Failed adds | Rewritten | Written | For each freed | p99 | Longest add |")
    print("|---|---:|---:|---:|---:|---:|---:|---:|")
    with tempfile.TemporaryDirectory(prefix="bkctl-full-volume-") as temporary:
        zookeeper = ZooKeeperServer(apache.class_path)
        zookeeper.start()
        try:
            directory = options.directory or Path(temporary)
            results = [
                search(each, apache, zookeeper.hosts, directory, options) for each in options.contenders
            ]
        finally:
            zookeeper.close()
    print(*results, f"Apache BookKeeper {apache.version}; {time.monotonic() - began:.0f} s", sep="\n")


if __name__ == "__main__":
    main()
