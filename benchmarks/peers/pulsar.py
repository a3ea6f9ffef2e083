"""Compares a Pulsar broker on bkctl bookies and on Apache bookies.

Both kinds use the settings of Pulsar's bookkeeper.conf, and the JVMs get the memory of its bkenv.sh. Both
clusters stay up after a warm-up, and take turns at each load. Every acknowledged message is read back.
"""

import contextlib
import os
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby, product
from pathlib import Path

from benchmarks.measurements.usage import Usage
from benchmarks.peers.clients import Row
from benchmarks.peers.comparison import Comparison, Turn
from benchmarks.peers.plan import AFTER
from benchmarks.peers.tables import Column
from tests.interop.apache import resolve_broker
from tests.pulsar.cluster import UNSORTED, Cluster, pulsar_cluster
from tests.pulsar.worlds import settings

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
# Pulsar's defaults, in place of the frequent rollovers and cursor updates of the fault tests.
_BROKER_SETTINGS = {
    "managedLedgerMaxEntriesPerLedger": 50_000,
    "managedLedgerMinLedgerRolloverTimeMinutes": 10,
    "managedLedgerCursorPositionFlushSeconds": 60,
    "brokerDeduplicationEnabled": "false",
}
_JIT = ("-XX:TieredStopAtLevel=4", "-XX:-UseSerialGC", "-XX:+UseG1GC")  # the last occurrence of a flag wins
_MEMORY = ("-Xms2g", "-Xmx2g", "-XX:MaxDirectMemorySize=2g")
_LOAD_S, _WARM_UP_S, _QUICK_S = 10.0, 20.0, 0.5
_LEAD_SHARE = 0.2  # an unmeasured start, because a ledger's first add costs more
_STEADY_PER_S = 2000
_LOADS = {  # topics, and messages per second or 0 for as many as possible
    "one-fastest": (1, 0),
    "many-fastest": (200, 0),
    "one-steady": (1, _STEADY_PER_S),
    "many-steady": (200, _STEADY_PER_S),
}


def _publish(cluster: Cluster, name: str, seconds: float, topics: int, rate: int) -> Row:
    """Publish unbatched messages of 1 KiB, so that each message is one entry."""
    topic = f"persistent://{UNSORTED}/{name}"
    bookies = [Usage(bookie.process.pid) for bookie in cluster.bookies if bookie.process is not None]

    def progress() -> tuple[int, float]:
        return cluster.client.call("published", topic=topic), sum(bookie.cpu_s() for bookie in bookies)

    lead_s = seconds * _LEAD_SHARE
    load = {"topics": topics, "rate": rate, "lead_ms": round(lead_s * 1000)}
    cluster.client.call("publish", topic=topic, size=1024, batches=False, **load)
    time.sleep(lead_s)
    first, first_s = progress()
    time.sleep(seconds)
    last, last_s = progress()
    memory_bytes = statistics.mean(bookie.rss_bytes() for bookie in bookies)
    counts = cluster.client.call("count", topic=topic)
    assert not counts["failed"] + counts["lost"] + counts["again"] + counts["disorder"], counts
    row = {key: counts[key] for key in ("p50_ms", "p99_ms")}
    row |= {"cpu_us": (last_s - first_s) / max(1, last - first) * 1e6, "memory_mib": memory_bytes / 2**20}
    return row if rate else row | {"per_s": (last - first) / seconds}


def _measure(home: Path, turns: Sequence[Turn], quick: bool) -> Iterator[tuple[Turn, str, Row]]:
    apache = resolve_broker()
    apache = replace(apache, options=(*apache.options, *_JIT))
    with contextlib.ExitStack() as stack:
        clusters: dict[str, Cluster] = {}
        for side in dict.fromkeys(turn.side for turn in turns):
            kinds, broker = ["bkctl" if side == AFTER else "java"] * 3, settings() | _BROKER_SETTINGS
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="bkctl-bench-", dir=home))
            clusters[side] = stack.enter_context(
                pulsar_cluster(apache, Path(directory), kinds, broker, _SETTINGS, _MEMORY)
            )
            _publish(clusters[side], "warm-up", _QUICK_S if quick else _WARM_UP_S, 20, 0)
        seconds = _QUICK_S if quick else _LOAD_S
        for run, of_run in groupby(turns, key=lambda turn: turn.run):
            for (case, load), turn in product(_LOADS.items(), of_run):
                yield turn, case, _publish(clusters[turn.side], f"run{run}-{case}", seconds, *load)


PULSAR = Comparison(
    "pulsar",
    "Workload",
    {
        case: f"{topics} {'topics' if topics > 1 else 'topic'}, "
        + (f"steady {rate:,}/s" if rate else "1,000 outstanding")
        for case, (topics, rate) in _LOADS.items()
    },
    [
        Column("per_s", "Messages/s", True),
        Column("p99_ms", "p99, ms", True),
        Column("p50_ms", "Median, ms"),
        Column("cpu_us", "CPU, µs", True),
        Column("memory_mib", "Memory, MiB"),
    ],
    _measure,
    turn_s=105,
)
