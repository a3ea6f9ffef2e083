"""Finds the highest share of a small volume that each bookie can keep as live data under a steady load.

    python -m benchmarks.peers.full_volume --volume-mib 2048 --mib-per-s 64

One bookie has its journal and its ledger directory on a tmpfs, which only root may mount. Each step starts on
an empty volume, and writes `--volumes` times its size with `tests.support.retention_load`. A share is
*sustained* if no add fails, the bookie never becomes read-only, the load keeps 95 % of its rate, and all live
entries are read back. A bisection tries three of the shares from 50 % to 85 %.

`--file-system ext4` uses a loop device instead, with the defaults of mkfs.ext4 and an image in the directory.
The shares then refer to the size of that device.

"Rewritten" is the size of all entry logs that existed, less the added entries, for each byte added. "Written"
is everything that the bookie's processes passed to a write call, which includes the journal and the index.
"""

import argparse
import asyncio
import contextlib
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psutil

from benchmarks.peers.cells import JAVA_SETTINGS
from benchmarks.peers.worlds import DefaultJavaBookie, registered
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BkctlError
from tests.integration.small_disk import mounted, unmount
from tests.interop.apache import Apache, resolve
from tests.support.bookie_process import BookieProcess, bkctl, index_processes
from tests.support.polling import eventually
from tests.support.ports import free_port
from tests.support.retention_load import RetentionLoad
from tests.support.zookeeper_server import ZooKeeperServer

MIB = 1 << 20
PERCENTS = 50, 60, 65, 70, 75, 80, 85
_RATE_SHARE_MIN = 0.95
_ABORTED_RATE_SHARE = 0.4  # a faster run is completed for its figures, even if it is not sustained
_POLL_S = 0.1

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
    "diskUsageThreshold": 0.99,
    "diskUsageWarnThreshold": 0.95,
    "diskUsageLwmThreshold": 0.98,
}
CONTENDERS = {"bkctl": None, "apache": APACHE_DEFAULTS, "apache-tuned": APACHE_TUNED}


class NotSustainedError(Exception):
    """The bookie did not carry the load."""


@dataclass(frozen=True, slots=True)
class Step:
    """One share on one bookie. `failure` is empty if it was sustained. The ratios are per byte added."""

    percent: int
    failure: str
    added_mib: float
    rewritten: float
    written: float
    p99_ms: float

    def row(self, contender: str) -> str:
        if not self.written:
            return (
                f"| {contender} | {self.percent} % | {self.failure} after {self.added_mib:,.0f} MiB | | | |"
            )
        figures = f"{self.rewritten:.2f} | {self.written:.2f} | {self.p99_ms:.1f} ms"
        return f"| {contender} | {self.percent} % | {self.failure or 'sustained'} | {figures} |"


@contextlib.contextmanager
def mounted_ext4(where: Path, size_mib: int) -> Iterator[None]:
    """Mount a new ext4 file system, whose loop device is released with the mount."""
    where.mkdir()
    with tempfile.NamedTemporaryFile(dir=where.parent) as image:
        image.truncate(size_mib * MIB)
        subprocess.run(["mkfs.ext4", "-q", image.name], check=True)
        subprocess.run(["mount", "-o", "loop", image.name, str(where)], check=True)
        try:
            yield
        finally:
            unmount(where)


FILE_SYSTEMS = {"tmpfs": mounted, "ext4": mounted_ext4}


@contextlib.contextmanager
def bookie_on_volume(
    contender: str, apache: Apache, uri: str, home: Path, options: argparse.Namespace
) -> Iterator[int]:
    """Run a new cluster of one bookie on the volume below `home`, and yield the bookie's pid."""
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    volume = home / "volume"
    bookie: BookieProcess | DefaultJavaBookie
    with FILE_SYSTEMS[options.file_system](volume, options.volume_mib):
        if (settings := CONTENDERS[contender]) is None:
            bookie = BookieProcess(
                uri, volume, "bookie", port=free_port(), log=home / "bookie.log", small=False
            )
        else:
            directories = {"journalDirectories": volume / "journal", "ledgerDirectories": volume / "ledgers"}
            bookie = DefaultJavaBookie(apache, uri, home, "bookie", {**settings, **directories})
        try:
            bookie.start()
            eventually(lambda: asyncio.run(registered(uri)), "the bookie is registered")
            assert bookie.process is not None
            yield bookie.process.pid
        finally:
            if bookie.process is not None:
                bookie.kill()


async def watch(client: BookKeeper, directory: Path, log_bytes: dict[str, int]) -> None:
    """Record the last size of each entry log, until the bookie is no longer writable."""
    while await client.metadata.registration.writable():
        for each in os.scandir(directory):
            if each.name.endswith(".log"):
                with contextlib.suppress(FileNotFoundError):
                    log_bytes[each.name] = each.stat().st_size
        await asyncio.sleep(_POLL_S)
    raise NotSustainedError("read-only")


async def carry(
    client: BookKeeper, load: RetentionLoad, home: Path, options: argparse.Namespace
) -> dict[str, int]:
    """Run the load, and return the size of each entry log. Raises NotSustainedError."""
    total_mib, log_bytes = options.volumes * options.volume_mib, dict[str, int]()
    try:
        async with (
            asyncio.timeout(total_mib / options.mib_per_s / _ABORTED_RATE_SHARE),
            asyncio.TaskGroup() as tasks,
        ):
            watching = tasks.create_task(watch(client, home / "volume/ledgers/current", log_bytes))
            await load.write(total_mib * MIB)
            watching.cancel()
    except TimeoutError:
        raise NotSustainedError("too slow") from None
    except ExceptionGroup as errors:
        if errors.split((BkctlError, NotSustainedError))[1] is not None:
            raise
        raise NotSustainedError("read-only" if errors.subgroup(NotSustainedError) else "adds fail") from None
    return log_bytes


async def measure(uri: str, pid: int, home: Path, percent: int, options: argparse.Namespace) -> Step:
    async with await BookKeeper.connect(uri) as client:
        load = RetentionLoad(client, options.volume_mib * MIB, percent / 100, options.mib_per_s * MIB)
        began_s = time.monotonic()
        try:
            log_bytes = await carry(client, load, home, options)
        except NotSustainedError as error:
            return Step(percent, str(error), load.written_bytes / MIB, 0, 0, 0)
        mib_per_s = load.written_bytes / MIB / (time.monotonic() - began_s)
        processes = psutil.Process(pid), *index_processes(pid)
        written_bytes = sum(process.io_counters().write_chars for process in processes)
        assert await load.read_back() == load.live_bytes
    added_bytes = load.written_bytes
    rewritten = max(0.0, sum(log_bytes.values()) / added_bytes - 1)
    p99_ms = load.latency.percentile_ns(99) / 1e6
    failure = f"only {mib_per_s:.0f} MiB/s" if mib_per_s < _RATE_SHARE_MIN * options.mib_per_s else ""
    return Step(percent, failure, added_bytes / MIB, rewritten, written_bytes / added_bytes, p99_ms)


def search(contender: str, apache: Apache, store: str, directory: Path, options: argparse.Namespace) -> str:
    """Print a row for each step of the bisection, and return the conclusion."""
    remaining, best = list(options.percents), None
    while remaining:
        percent = remaining[len(remaining) // 2]
        home = directory / f"{contender}-{percent}"
        home.mkdir(parents=True)
        uri = f"zk+hierarchical://{store}/{home.name}"
        with bookie_on_volume(contender, apache, uri, home, options) as pid:
            step = asyncio.run(measure(uri, pid, home, percent, options))
        print(step.row(contender), flush=True)
        if step.failure:
            remaining = [each for each in remaining if each < percent]
        else:
            remaining, best = [each for each in remaining if each > percent], percent
    return f"{contender} sustains {'none of the shares' if best is None else f'{best} %'}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--volume-mib", type=int, default=2048)
    parser.add_argument("--file-system", choices=FILE_SYSTEMS, default="tmpfs")
    parser.add_argument("--mib-per-s", type=int, default=64)
    parser.add_argument(
        "--volumes", type=float, default=2.5, help="how many times each step writes the volume"
    )
    parser.add_argument("--percents", type=int, nargs="+", default=PERCENTS, help="the shares, ascending")
    parser.add_argument("--contenders", nargs="+", choices=CONTENDERS, default=CONTENDERS)
    parser.add_argument("--directory", type=Path, help="keeps the bookies' logs; else a temporary one")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("only root may mount the volumes")
    apache, began = resolve(), time.monotonic()
    print(
        "| Bookie | Live data | Result | Rewritten | Written | p99 of adds |\n|---|---:|---|---:|---:|---:|"
    )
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
