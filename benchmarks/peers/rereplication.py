"""Compares the speed of re-replication, and its effect on a writer, with Apache AutoRecovery.

Four local bookies hold closed ledgers with three replicas of each 1 KiB entry. One bookie is killed while
re-replication is disabled. The measurement starts when it is enabled, and ends when no ledger names that
bookie or is marked as under-replicated. Each measurement has new bookies of bkctl, so that only the
autorecovery process differs. It has its default settings. A writer in a separate process adds entries to
another ledger throughout, and each latency starts when the add is due.
"""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path

from benchmarks.measurements.usage import Usage
from benchmarks.peers.cells import BKCTL
from benchmarks.peers.clients import Row
from benchmarks.peers.comparison import Comparison, Turn
from benchmarks.peers.plan import APACHE
from benchmarks.peers.tables import Column
from benchmarks.peers.worlds import BOOKIE_MEMORY, SERVER_GC, World, java, world
from bkctl.bench.load import InFlightWindow, Load, Measurement
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.writer import LedgerWriter
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.histogram import Histogram
from bkctl.types import BookieId, LedgerId, LedgerMetadata
from tests.interop.apache import Apache, JavaAutoRecovery, forget, resolve
from tests.support.bookie_process import NO_RECOVERY_DELAY, BookieProcess, bkctl
from tests.support.polling import eventually
from tests.support.zookeeper_server import ZooKeeperServer

BOOKIES = 4
ENTRY = os.urandom(1024)
_WARM_UP_S, _POLL_S, _WHOLE_S = 3.0, 0.05, 3600.0
_FILLED_AT_ONCE = 4
_SIZES = {"large": (8, 64), "small": (512, 8)}  # the number of ledgers, and their total MiB
_QUICK_SIZE = (16, 1)
_ADDS_PER_S = 1000
_OUTSTANDING, _TICK_S = 5_000, 0.001


class _JavaWorker(JavaAutoRecovery):
    """Apache AutoRecovery with the memory settings of bin/bookkeeper."""

    def start(self, *, wait: bool = True) -> None:
        self.write_conf()
        command = java(BOOKIE_MEMORY + SERVER_GC, self._apache.class_path, self.main, "-c", str(self.conf))
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)


def _worker(side: str, apache: Apache, uri: str, home: Path) -> _JavaWorker | BookieProcess:
    if side == APACHE:
        return _JavaWorker(apache, uri, home, {})
    process = BookieProcess(uri, home, "autorecovery")
    process.verb, process.arguments = ("autorecovery", "start"), ["-u", uri, "--set", NO_RECOVERY_DELAY]
    return process


async def _fill(uri: str, ledgers: int, mib: int) -> None:
    count = max(1, mib * 1024 // ledgers)

    async with await BookKeeper.connect(uri) as client:

        async def some(number: int) -> None:
            for _ in range(number, ledgers, _FILLED_AT_ONCE):
                async with await client.create_ledger(ack_quorum_size=3) as ledger:
                    for first in range(0, count, 1000):
                        await ledger.append_many([ENTRY] * min(1000, count - first))

        await asyncio.gather(*map(some, range(_FILLED_AT_ONCE)))


async def naming(store: MetadataStore, lost: BookieId) -> list[LedgerId]:
    """Return the ledgers whose ensembles contain the bookie."""
    found: list[LedgerId] = []
    async for group in store.ledgers.scan():
        for ledger_id, metadata in group:
            assert isinstance(metadata, LedgerMetadata), metadata
            if any(lost in segment.ensemble for segment in metadata.segments):
                found.append(ledger_id)
    return found


async def is_marked(store: MetadataStore) -> bool:
    """Return whether any ledger is marked as under-replicated."""
    return bool([ledger_ids async for ledger_ids in store.underreplication.list_marked()])


async def _restore(uri: str, lost: BookieId) -> tuple[int, float]:
    """Enable re-replication. Return the number of affected ledgers, and the seconds until it finishes."""
    store = await MetadataStore.open(uri)
    try:
        left = await naming(store, lost)
        count, began = len(left), time.monotonic()
        await store.underreplication.set_enabled(on=True)
        while left or await is_marked(store):
            assert time.monotonic() < began + _WHOLE_S, f"{len(left)} ledgers still name {lost}"
            if left and lost not in _members((await store.ledgers.read(left[-1])).value):
                left.pop()
            else:
                await asyncio.sleep(_POLL_S)
        took_s = time.monotonic() - began
        assert not await naming(store, lost)
        return count, took_s
    finally:
        await store.close()


def _members(metadata: LedgerMetadata) -> set[BookieId]:
    return {bookie_id for segment in metadata.segments for bookie_id in segment.ensemble}


# -- the load ------------------------------------------------------------------------------------------


async def _load(uri: str, adds_per_s: float) -> None:
    """Add entries continuously. For each line on stdin, print the latency and rate since the previous one."""
    async with await BookKeeper.connect(uri) as client:
        ledger = await client.create_ledger()
        measurement = Measurement(load := Load(None, None, _OUTSTANDING, _OUTSTANDING, adds_per_s))
        adding = asyncio.create_task(_add(ledger, load, measurement))
        began = time.monotonic()
        while await asyncio.to_thread(sys.stdin.readline):
            if adding.done():
                adding.result()
            latencies, measurement.latencies = measurement.latencies, Histogram()
            now = time.monotonic()
            progress = {
                "p99_ms": latencies.percentile_ns(99) / 1e6,
                "adds_per_s": latencies.count / (now - began),
            }
            began = now
            print(json.dumps(progress), flush=True)


async def _add(ledger: LedgerWriter, load: Load, measurement: Measurement) -> None:
    window, sent = InFlightWindow(load, measurement), 0
    while True:
        count = min(load.batch, measurement.due(time.perf_counter_ns()) - sent)
        if count:
            await window.wait_for_capacity(count)
            window.add(ledger.append_many([ENTRY] * count), range(sent, sent + count))
            sent += count
        await asyncio.sleep(_TICK_S)


class _Writer:
    """Runs `_load` in a separate process."""

    def __init__(self, uri: str) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", __spec__.name, uri],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def figures(self) -> Row:
        """Return the figures since the last call."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write("\n")
        self._process.stdin.flush()
        line = self._process.stdout.readline()
        assert line, "the load has ended"
        return dict(json.loads(line))

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


# -- the comparison ------------------------------------------------------------------------------------


def _measure_one(side: str, apache: Apache, cluster: World, ledgers: int, mib: int) -> Row:
    uri, lost = cluster.uri, cluster.bookies[0]
    off = bkctl("autorecovery", "off", "-u", uri)
    assert off.returncode == 0, off.stderr
    asyncio.run(_fill(uri, ledgers, mib))
    worker = _worker(side, apache, uri, cluster.home / "autorecovery")
    worker.start()
    try:
        eventually(lambda: asyncio.run(_has_auditor(uri)), "there is an auditor")
        lost.kill()
        forget(uri, lost.name)
        with contextlib.closing(_Writer(uri)) as writer:
            time.sleep(_WARM_UP_S)
            writer.figures()
            count, took_s = asyncio.run(_restore(uri, BookieId(lost.name)))
            during = writer.figures()
        assert worker.process is not None
        cpu_s = Usage(worker.process.pid).cpu_s()
    finally:
        worker.kill()
    # Random placement gives the lost bookie a different share of the ledgers in each run.
    return during | {"mib_per_s": mib * count / ledgers / took_s, "per_s": count / took_s, "cpu_s": cpu_s}


async def _has_auditor(uri: str) -> bool:
    store = await MetadataStore.open(uri)
    try:
        return await store.underreplication.auditor() is not None
    finally:
        await store.close()


def _measure(home: Path, turns: Sequence[Turn], quick: bool) -> Iterator[tuple[Turn, str, Row]]:
    apache = resolve()
    with contextlib.closing(ZooKeeperServer(apache.class_path)) as server:
        server.start()
        for (case, size), turn in product(_SIZES.items(), turns):
            uri = f"zk+hierarchical://{server.hosts}/{case}-{turn.side}-{turn.run}"
            with world(BKCTL, apache, uri, home, count=BOOKIES) as cluster:
                cluster.start(*cluster.bookies)
                yield turn, case, _measure_one(turn.side, apache, cluster, *(_QUICK_SIZE if quick else size))


REREPLICATION = Comparison(
    "rereplication",
    "Ledgers in the cluster",
    {case: f"{ledgers:,} of {mib * 1024 // ledgers:,} entries" for case, (ledgers, mib) in _SIZES.items()},
    [
        Column("mib_per_s", "MiB/s", True),
        Column("per_s", "Ledgers/s"),
        Column("cpu_s", "CPU, s"),
        Column("p99_ms", "The writer's p99, ms"),
    ],
    _measure,
    turn_s=60,
)

if __name__ == "__main__":
    asyncio.run(_load(sys.argv[1], _ADDS_PER_S))
