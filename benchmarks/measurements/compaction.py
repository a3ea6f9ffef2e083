"""Compares the speed of compactions with Apache BookKeeper, and measures how they delay bkctl's adds.

    python -m benchmarks.measurements.compaction

In each round, one bookie receives 16 interleaved ledgers, half of which are then deleted. Its files are
evicted from the page cache, and a garbage collection is requested over HTTP. The time ends when the last log
with those ledgers is gone, and the remaining ledgers must then be readable.

Without a throttle, the two implementations take turns, after one round that warms up the JVM. With bkctl's
default throttling, a writer adds entries of 1 KiB during the whole compaction, and then for as long again.
"""

import argparse
import asyncio
import contextlib
import os
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import aiohttp
import numpy as np

from benchmarks.peers.cells import JAVA_SETTINGS
from benchmarks.peers.worlds import Bookie, DefaultBookie, DefaultJavaBookie, World
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.writer import LedgerWriter
from bkctl.types import LedgerId
from tests.interop.apache import Apache, resolve
from tests.support.bookie_process import bkctl
from tests.support.ports import free_port
from tests.support.zookeeper_server import ZooKeeperServer

MIB = 1 << 20
LEDGERS = 16
BATCH_ENTRIES_MAX = 500  # of each ledger, because an Apache bookie rejects adds if 10,000 are queued
RECORD_OVERHEAD_BYTES = 40
LOG_BYTES = 32 * MIB
FLUSH_WAIT_S = 2.5
THROTTLED: Mapping[str, object] = {
    "logSizeLimit": LOG_BYTES,
    "majorCompactionThreshold": 0.999,  # includes the last log, which the ledgers fill only partly
    "httpServerEnabled": "true",
    "httpServerHost": "127.0.0.1",
}
UNTHROTTLED = {**THROTTLED, "compactionRateByEntries": 2_000_000_000, "flushInterval": 1000}
OWN_LOGS = {"bkctl.journalPieceBytesMin": 0}  # no journal file doubles as an entry log


@dataclass(frozen=True, slots=True)
class Site:
    """A cluster of one running bookie."""

    world: World
    http_port: int

    def logs(self) -> list[Path]:
        """Return the entry logs, oldest first, without a preallocated one."""
        found = (self.world.home / "ledgers" / "current").glob("*.log")
        return sorted(
            (path for path in found if path.stat().st_size > 4096), key=lambda path: int(path.stem, 16)
        )

    async def request_collection(self) -> None:
        url = f"http://127.0.0.1:{self.http_port}/api/v1/bookie/gc"
        async with aiohttp.request("PUT", url, raise_for_status=True) as response:
            await response.read()

    async def await_collection(self) -> None:
        url = f"http://127.0.0.1:{self.http_port}/api/v1/bookie/gc"
        while True:
            async with aiohttp.request("GET", url, raise_for_status=True) as response:
                if (await response.json(content_type=None))["is_in_force_gc"] == "false":
                    return
            await asyncio.sleep(0.1)


@contextlib.contextmanager
def site(
    uri: str, home: Path, settings: Mapping[str, object], apache: Apache | None = None
) -> Iterator[Site]:
    """Run a bookie of bkctl, or of `apache`, in a new cluster."""
    created = bkctl("cluster", "init", "-u", uri)
    assert created.returncode == 0, created.stderr
    bookie: Bookie
    port = free_port()
    settings = {**settings, "httpServerPort": port}
    if apache is None:
        bookie = DefaultBookie(uri, home, "bookie-1", settings | OWN_LOGS)
    else:
        bookie = DefaultJavaBookie(
            apache, uri, home, "bookie-1", JAVA_SETTINGS["java-recommended"] | settings
        )
    world = World(uri, home, (bookie,))
    try:
        world.start(bookie)
        yield Site(world, port)
    finally:
        bookie.kill()


async def new_ledger(client: BookKeeper) -> LedgerWriter:
    return await client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)


async def write(client: BookKeeper, ledgers: int, total_bytes: int, payload: bytes) -> list[LedgerId]:
    """Write interleaved ledgers whose records take about `total_bytes`."""
    writers = [await new_ledger(client) for _ in range(ledgers)]
    batch = [payload] * max(1, min(BATCH_ENTRIES_MAX, (64 << 10) // len(payload)))
    for _ in range(max(1, total_bytes // (ledgers * len(batch) * (len(payload) + RECORD_OVERHEAD_BYTES)))):
        await asyncio.gather(*(writer.append_many(batch) for writer in writers))
    await asyncio.gather(*(writer.close() for writer in writers))
    return [writer.ledger_id for writer in writers]


@contextlib.asynccontextmanager
async def garbage(at: Site, total_bytes: int, entry_bytes: int) -> AsyncIterator[list[Path]]:
    """Yield closed logs of which half is garbage. Afterwards, check the other half and delete it."""
    payload, earlier = os.urandom(entry_bytes), set(at.logs())
    async with await BookKeeper.connect(at.world.uri) as client:
        ledger_ids = await write(client, LEDGERS, total_bytes, payload)
        await asyncio.sleep(FLUSH_WAIT_S)
        sources = [path for path in at.logs() if path not in earlier]
        assert sources, "nothing was flushed; write more"
        filler = await write(client, 1, LOG_BYTES + MIB, bytes(MIB // 4))  # closes the last log
        await asyncio.sleep(FLUSH_WAIT_S)
        for ledger_id in ledger_ids[::2]:
            await client.delete_ledger(ledger_id)
        at.world.evict_files()
        yield sources
        for ledger_id in ledger_ids[1::2]:
            async with await client.open_ledger(ledger_id) as reader:
                last = reader.last_add_confirmed
                for first in (0, last // 2, max(0, last - 100)):
                    entries = await reader.read(first, min(last, first + 100))
                    assert {bytes(entry.payload) for entry in entries} == {payload}
        for ledger_id in (*ledger_ids[1::2], *filler):
            await client.delete_ledger(ledger_id)
    await at.request_collection()
    await at.await_collection()


async def compact(at: Site, sources: list[Path]) -> float:
    """Run a garbage collection, and return the seconds until it deleted the last of `sources`."""
    began_s = deleted_s = time.monotonic()
    await at.request_collection()
    left, collection = sources, asyncio.create_task(at.await_collection())
    while not collection.done():
        await asyncio.wait([collection], timeout=0.01)
        if len(existing := [path for path in left if path.exists()]) < len(left):
            left, deleted_s = existing, time.monotonic()
    collection.result()
    # The last log may hold only a ledger that was not deleted.
    assert set(left) <= set(sources[1:][-1:]), f"not compacted: {left} of {sources}"
    return deleted_s - began_s


def cpu_s(at: Site) -> float:
    ((_, process),) = at.world.processes()
    assert process is not None
    return sum(sum(each.cpu_times()[:2]) for each in (process, *process.children(recursive=True)))


async def unthrottled(at: Site, total_bytes: int, entry_bytes: int) -> tuple[float, float]:
    """Return the seconds and the CPU seconds of one compaction."""
    async with garbage(at, total_bytes, entry_bytes) as sources:
        before_s = cpu_s(at)
        return await compact(at, sources), cpu_s(at) - before_s


async def p99_ms(writer: LedgerWriter, rate: int, is_over: Callable[[], bool]) -> float:
    """Add entries at a fixed rate, without waiting for earlier ones, and return their latencies' p99."""
    payload, latencies_s, began_s, sent = os.urandom(1024), list[float](), time.monotonic(), 0

    def note(sent_s: float, added: "asyncio.Future[object]") -> None:
        added.result()
        latencies_s.append(time.monotonic() - sent_s)

    while not is_over():
        while sent < (time.monotonic() - began_s) * rate:
            writer.append(payload).add_done_callback(partial(note, time.monotonic()))
            sent += 1
        await asyncio.sleep(0.001)
    await writer.add(payload)
    assert len(latencies_s) == sent, "an add has failed"
    return 1000 * float(np.percentile(latencies_s, 99))


def timer(seconds: float) -> Callable[[], bool]:
    end_s = time.monotonic() + seconds
    return lambda: time.monotonic() >= end_s


async def throttled(at: Site, total_bytes: int, entry_bytes: int, rate: int) -> tuple[float, float, float]:
    """Return the p99 of adds during and after one compaction, and its seconds."""
    async with await BookKeeper.connect(at.world.uri) as client:
        async with garbage(at, total_bytes, entry_bytes) as sources, await new_ledger(client) as writer:
            await p99_ms(writer, rate, timer(0.5))
            compaction = asyncio.create_task(compact(at, sources))
            during_ms = await p99_ms(writer, rate, compaction.done)
            after_ms = await p99_ms(writer, rate, timer(compaction.result()))
        await client.delete_ledger(writer.ledger_id)
    return during_ms, after_ms, compaction.result()


def summarize(values: tuple[float, ...]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f}–{max(values):.2f})"


def compare_speed(home: Path, options: argparse.Namespace) -> None:
    apache = resolve()
    with contextlib.closing(ZooKeeperServer(apache.class_path)) as server, contextlib.ExitStack() as exits:
        server.start()
        sites = [
            exits.enter_context(site(f"zk://{server.hosts}/{name}", home / name, UNTHROTTLED, release))
            for name, release in (("bkctl", None), ("apache", apache))
        ]
        for each in sites:
            asyncio.run(unthrottled(each, options.mib * MIB // 2, min(options.entry_bytes)))
        print("| Entry, bytes | bkctl, s | Apache, s | Speed ratio | CPU, s |\n|" + " ---: |" * 5)
        for size in options.entry_bytes:
            rounds = [
                [value for each in sites for value in asyncio.run(unthrottled(each, options.mib * MIB, size))]
                for _ in range(options.rounds)
            ]
            own_s, own_cpu_s, other_s, other_cpu_s = zip(*rounds, strict=True)
            ratio = statistics.median(other_s) / statistics.median(own_s)
            cpu = f"{statistics.median(own_cpu_s):.2f} : {statistics.median(other_cpu_s):.2f}"
            print(f"| {size} | {summarize(own_s)} | {summarize(other_s)} | {ratio:.2f} | {cpu} |", flush=True)


def compare_latency(home: Path, options: argparse.Namespace) -> None:
    print("| Entry, bytes | p99 during, ms | p99 after, ms | Ratio | Compaction, s |\n|" + " ---: |" * 5)
    with site(f"sqlite://{home}/metadata.db", home / "throttled", THROTTLED) as at:
        for size in options.entry_bytes:
            rounds = [
                asyncio.run(throttled(at, options.throttled_mib * MIB, size, options.rate))
                for _ in range(options.rounds)
            ]
            during_ms, after_ms, seconds = zip(*rounds, strict=True)
            ratio = statistics.median(during_ms) / statistics.median(after_ms)
            latencies = f"{summarize(during_ms)} | {summarize(after_ms)} | {ratio:.2f}"
            print(f"| {size} | {latencies} | {statistics.median(seconds):.1f} |", flush=True)


def main() -> None:
    parts = {"speed": compare_speed, "latency": compare_latency}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--entry-bytes", type=int, nargs="+", default=[100, 1024])
    parser.add_argument("--mib", type=int, default=192, help="of entry logs in an unthrottled compaction")
    parser.add_argument("--throttled-mib", type=int, default=32, help="of entry logs in a throttled one")
    parser.add_argument("--rate", type=int, default=5000, help="adds per second")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    for part in options.parts:
        with tempfile.TemporaryDirectory(prefix="bkctl-compaction-") as home:
            parts[part](Path(home), options)


if __name__ == "__main__":
    main()
