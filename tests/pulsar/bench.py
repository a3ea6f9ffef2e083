"""Compares Pulsar's producers on bkctl and Java bookies: `python -m tests.pulsar bench --runs 5`.

Both kinds use the settings of Pulsar's bookkeeper.conf, and Java bookies get the memory of its bkenv.sh. Each
run has a new cluster with a warmed-up broker.
"""

import argparse
import os
import shutil
import statistics
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.interop.apache import Apache, resolve_broker
from tests.measurements.usage import Usage
from tests.pulsar.cluster import LOADS, Cluster, pulsar_cluster
from tests.pulsar.worlds import settings

KINDS = ("java", "bkctl")
# Where Pulsar's bookkeeper.conf differs from BookKeeper's own defaults, or these from those of the tests.
_SETTINGS = {
    "journalMaxBackups": 0,  # its 5 would fill the disk
    "serverNumIOThreads": 2 * (os.cpu_count() or 1),
    "numJournalCallbackThreads": 8,
    "nettyMaxFrameSizeBytes": 5253120,
    "journalFormatVersionToWrite": 5,
    "fileInfoFormatVersionToWrite": 0,
    "journalPreAllocSizeMB": 16,
    "journalMaxGroupWaitMSec": 1,
    "numAddWorkerThreads": 0,
    "numReadWorkerThreads": 8,
    "numHighPriorityWorkerThreads": 8,
    "entryLogFilePreallocationEnabled": "true",
    "flushEntrylogBytes": 32 << 20,
    # Each kind chooses its own cache sizes. Java bookies use a share of the direct memory.
    "dbStorage_writeCacheMaxSizeMb": "",
    "dbStorage_readAheadCacheMaxSizeMb": "",
    "dbStorage_rocksDB_blockCacheSize": "",
}
_JIT = (
    "-XX:TieredStopAtLevel=4",
    "-XX:-UseSerialGC",
    "-XX:+UseG1GC",
)  # production flags; the last occurrence wins
ROWS = {
    "fastest_per_s": "messages/s, as fast as it goes",
    "fastest_cpu_us": "µs of the bookies' processors for a message of these",
    "p50_ms": "ms until a message is acknowledged, at a steady rate: median",
    "p99_ms": "99 %",
    "cpu_us": "µs of the bookies' processors for a message of these",
    "memory_mb": "MB of memory that a bookie takes then",
}


def _bookies(cluster: Cluster) -> list[Usage]:
    return [Usage(bookie.process.pid) for bookie in cluster.bookies if bookie.process is not None]


def _publish(cluster: Cluster, name: str, seconds: float, **load: Any) -> dict[str, float]:
    """Publish unbatched messages of 1 KiB to four topics."""
    topic = f"persistent://{LOADS}/{name}"
    processes = _bookies(cluster)

    def spent_s() -> float:
        return sum(process.cpu_s() for process in processes)

    before_s = spent_s()
    cluster.client.call("publish", topic=topic, topics=4, size=1024, batches=False, **load)
    time.sleep(seconds)
    published, taken_s = cluster.client.call("published", topic=topic), spent_s() - before_s
    memory = statistics.mean(process.rss_bytes() for process in processes)
    told = cluster.client.call("count", topic=topic)
    assert not told["failed"] + told["lost"] + told["again"] + told["disorder"], told
    return {
        "per_s": told["acknowledged"] / told["publishing_s"],
        "p50_ms": told["p50_ms"],
        "p99_ms": told["p99_ms"],
        "cpu_us": taken_s / published * 1e6,
        "memory_mb": memory / 1e6,
    }


def _measure(apache: Apache, kind: str, options: argparse.Namespace) -> dict[str, float]:
    home = Path(tempfile.mkdtemp(prefix="bkctl-pulsar-bench-"))
    memory = [f"-Xms{options.memory}", f"-Xmx{options.memory}", f"-XX:MaxDirectMemorySize={options.memory}"]
    with pulsar_cluster(apache, home, [kind] * 3, settings(), _SETTINGS, memory) as cluster:
        _publish(cluster, "warm-up", options.seconds, rate=0)
        steady = _publish(cluster, "steady", options.seconds, rate=options.rate)
        fastest = _publish(cluster, "fastest", options.seconds, rate=0)
    shutil.rmtree(home)
    return steady | {"fastest_per_s": fastest["per_s"], "fastest_cpu_us": fastest["cpu_us"]}


def table(runs: Mapping[str, Sequence[Mapping[str, float]]]) -> str:
    """Return the medians, and the ratio of bkctl to Java, as Markdown."""
    lines = ["| | Java | bkctl | ratio |", "|---|---:|---:|---:|"]
    for key, title in ROWS.items():
        java, ours = (statistics.median(run[key] for run in runs[kind]) for kind in KINDS)
        lines.append(f"| {title} | {java:,.1f} | {ours:,.1f} | {ours / java:.2f} |")
    return "\n".join(lines)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.pulsar bench", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--runs", type=int, default=5, help="of each kind, in turn")
    parser.add_argument("--seconds", type=float, default=60, help="of each load; each run has three")
    parser.add_argument("--rate", type=int, default=1000, help="messages a second of the steady load")
    parser.add_argument("--memory", default="2g", help="heap, and direct memory, of each of Java's bookies")
    options = parser.parse_args(arguments)
    apache = resolve_broker()
    apache = replace(apache, options=(*apache.options, *_JIT))
    runs: dict[str, list[dict[str, float]]] = {kind: [] for kind in KINDS}
    for number in range(options.runs):
        for kind in KINDS if number % 2 == 0 else reversed(KINDS):
            runs[kind].append(_measure(apache, kind, options))
            told = ", ".join(f"{key} {value:.1f}" for key, value in runs[kind][-1].items())
            print(f"{kind:6} {told}", flush=True)
    print(f"\n{table(runs)}")
    return 0
