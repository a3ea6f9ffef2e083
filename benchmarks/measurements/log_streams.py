"""Compares log streams with Apache DistributedLog's library on the same bookies, and measures many streams.

    python -m benchmarks.measurements.log_streams beside --records 100000
    python -m benchmarks.measurements.log_streams many --streams 100000 --writers 10000

`beside` alternates between the libraries. Each writes, tails and reads its own streams on three bkctl
bookies. The first, long round is a warm-up for the JIT compiler. If the JVM's CPU time per written record is
far above 2 µs, the warm-up was too short and the ratios favour bkctl.

For throughput, the Java writer batches records for 2 ms, up to 64 KiB. For latency, it sends each record at
once, followed by a commit. Python's garbage collector has the settings of bkctl's commands.

Each round also measures the limits that the bookies impose on any library. For throughput, it adds prepacked
entries with as many outstanding bytes as the records have. For latency, it adds one record and reads it,
because every library needs at least one add and one more round trip.

`many` creates streams, lists them, and opens writers in one process. The store is ZooKeeper.
"""

import argparse
import asyncio
import gc
import os
import resource
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import uvloop

from benchmarks.measurements.usage import Usage
from bkctl.client.bookkeeper import BookKeeper
from bkctl.formats.log_record import RECORD_HEADER_BYTES
from bkctl.metadata.api import CreateOp
from bkctl.streams import LogNamespace, WriterOptions
from bkctl.types import DigestType
from tests.interop.apache import JavaDriver, resolve_streams
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.zookeeper_server import ZooKeeperServer

_AT_ONCE = 100
_WARM_UP_DELAYS = 2_000
_MIB = 1024
JAVA_LOAD = {"writerOutputBufferSize": "65536", "periodicFlushFrequencyMilliSeconds": "4"}
JAVA_LOAD["enableImmediateFlush"] = "false"


@contextmanager
def cluster(home: Path) -> Iterator[tuple[str, str]]:
    """Yield the URIs of a cluster with three bookies, and of a namespace in it."""
    server = ZooKeeperServer()
    server.start()
    uri = f"zk+hierarchical://{server.hosts}/ledgers"
    try:
        with Cluster(home, 3, uri=uri):
            assert bkctl("log", "bind", "/logs", "-u", uri).returncode == 0
            yield uri, f"distributedlog://{server.hosts}/logs"
    finally:
        server.close()


# -- beside DistributedLog --------------------------------------------------------------------------


class Java:
    name = "Java"

    def __init__(self, driver: JavaDriver, uri: str) -> None:
        self._driver = driver
        driver.call("namespace", name="load", uri=uri, settings=JAVA_LOAD)
        driver.call("namespace", name="delay", uri=uri, settings={})

    def cpu_s(self) -> float:
        return Usage(self._driver.process.pid).cpu_s()

    async def load(self, stream: str, together: int, options: argparse.Namespace) -> float:
        self._driver.call("writer", name=stream, namespace="load", stream=stream)
        shape = {"count": options.records, "size": options.size, "outstanding": options.outstanding}
        shape["together"] = together
        took_s = self._driver.call("load", name=stream, **shape)
        self._driver.call("close", name=stream)
        return float(took_s)

    async def catch_up(self, stream: str, options: argparse.Namespace) -> float:
        self._driver.call("reader", name=stream, namespace="load", stream=stream, dlsn="1,0,0")
        return float(self._driver.call("catch-up", name=stream, count=options.records))

    async def delays(self, stream: str, options: argparse.Namespace) -> list[float]:
        self._driver.call("writer", name=stream, namespace="delay", stream=stream)
        self._driver.call("reader", name=stream, namespace="delay", stream=stream, dlsn="1,0,0")
        found: list[float] = self._driver.call("delays", name=stream, count=options.delays, size=options.size)
        self._driver.call("close", name=stream)
        return found


class Ours:
    name = "bkctl"

    def __init__(self, logs: LogNamespace) -> None:
        self._logs = logs

    def cpu_s(self) -> float:
        return time.process_time()

    async def load(self, stream: str, together: int, options: argparse.Namespace) -> float:
        payload, room, settled = bytes(options.size), options.outstanding, asyncio.Event()

        def count(_: object) -> None:
            nonlocal room
            room += together
            if room == together:
                settled.set()

        async with await self._logs.writer(stream) as writer:
            began = time.perf_counter()
            for _ in range(options.records // together):
                if not room:
                    settled.clear()
                    await settled.wait()
                room -= together
                if together == 1:
                    writer.append(payload).add_done_callback(count)
                else:
                    writer.append_many([payload] * together).add_done_callback(count)
            await writer.flush()
            return time.perf_counter() - began

    async def catch_up(self, stream: str, options: argparse.Namespace) -> float:
        reader = await self._logs.reader(stream)  # opening is not timed for Java either
        began, count = time.perf_counter(), 0
        async for records in reader.batches():
            count += len(records)
        assert count == options.records
        return time.perf_counter() - began

    async def delays(self, stream: str, options: argparse.Namespace) -> list[float]:
        payload, found = bytes(options.size), []
        async with await self._logs.writer(stream, options=WriterOptions(visible_after_ms=0)) as writer:
            records = aiter(await self._logs.reader(stream, follows=True))
            for _ in range(options.delays):
                began = time.perf_counter()
                writer.append(payload)
                await anext(records)
                found.append((time.perf_counter() - began) * 1000)
        return found


async def allowed(client: BookKeeper, options: argparse.Namespace) -> tuple[float, float]:
    """Return the best records/s and median latency in ms that the bookies allow."""
    record_bytes, rates, delays = options.size + RECORD_HEADER_BYTES, [], []
    shape = {
        "ensemble_size": 3,
        "write_quorum_size": 3,
        "ack_quorum_size": 2,
        "digest_type": DigestType.CRC32,
    }
    async with await client.create_ledger(**shape) as ledger:

        async def add(entry: bytes, count: int) -> None:
            for _ in range(count):
                await ledger.append(entry)

        for at_once in (n * max(1, options.outstanding // 1_000) for n in (1, 2)):
            entry, began = bytes(options.outstanding // at_once * record_bytes), time.perf_counter()
            await asyncio.gather(
                *(add(entry, options.records // options.outstanding) for _ in range(at_once))
            )
            rates.append(options.records / (time.perf_counter() - began))
        async with await client.open_ledger_no_recovery(ledger.ledger_id) as reader:
            for _ in range(options.delays):
                began = time.perf_counter()
                entry_id = await ledger.append(bytes(record_bytes))
                await reader.read_unconfirmed(entry_id, entry_id)
                delays.append((time.perf_counter() - began) * 1000)
    return max(rates), statistics.median(delays)


async def turn(contender: Java | Ours, number: int, options: argparse.Namespace) -> dict[str, float]:
    """Measure one round of one library."""
    stream, found = f"{contender.name}-{number}", dict[str, float]()
    works = {
        "written": partial(contender.load, stream, 1),
        "written 100 at a time": partial(contender.load, f"{stream}-together", 100),
        "read from the start": partial(contender.catch_up, stream),
    }
    for what, work in works.items():
        before = contender.cpu_s()
        found[f"records/s {what}"] = options.records / await work(options)
        spent_us = (contender.cpu_s() - before) / options.records * 1e6
        found[f"CPU of the client for each record {what}, µs"] = spent_us
    delays = sorted(await contender.delays(f"{stream}-delays", options))
    found["write to read, median ms"] = statistics.median(delays)
    found["write to read, 99th percentile ms"] = delays[len(delays) * 99 // 100]
    return found


async def beside(uri: str, driver: JavaDriver, options: argparse.Namespace) -> None:
    bounds: list[tuple[float, float]] = []
    async with await LogNamespace.open(uri) as logs:
        java, ours = Java(driver, uri), Ours(logs)
        turns: dict[str, list[dict[str, float]]] = {java.name: [], ours.name: []}
        longer = {"records": options.warm_up, "delays": _WARM_UP_DELAYS}
        warming_up = argparse.Namespace(**vars(options) | longer)
        for number in range(options.runs + 1):
            for contender in (java, ours) if number % 2 else (ours, java):
                turns[contender.name].append(await turn(contender, number, options if number else warming_up))
            bounds.append(await allowed(logs.client, options))
    print("| | bkctl | Java | bkctl : Java |\n| --- | ---: | ---: | ---: |")
    for what in turns[ours.name][0]:
        medians = [statistics.median(t[what] for t in turns[who][1:]) for who in (ours.name, java.name)]
        print(f"| {what} | {medians[0]:,.4g} | {medians[1]:,.4g} | {medians[0] / medians[1]:.2f} |")
    rate, delay_ms = map(statistics.median, zip(*bounds[1:], strict=True))
    print(f"\nThe bookies allow {rate:,.0f} records/s, and a delay of {delay_ms:.2f} ms.")


# -- many streams -----------------------------------------------------------------------------------


async def timed(what: str, work: Awaitable[Any]) -> Any:
    began = time.perf_counter()
    result = await work
    rss = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / _MIB
    print(
        f"{what}: {time.perf_counter() - began:.1f} s, at most {rss:.0f} MiB of memory until now", flush=True
    )
    return result


async def in_groups(work: Callable[[int], Awaitable[Any]], count: int) -> list[Any]:
    done: list[Any] = []
    for first in range(0, count, _AT_ONCE):
        done += await asyncio.gather(*(work(n) for n in range(first, min(count, first + _AT_ONCE))))
    return done


async def list_many(logs: LogNamespace, count: int) -> None:
    """Time `bkctl log list -o name` for `count` streams. Only the nodes that it reads are created."""
    parent = f"{logs.path}/many"
    await logs.store.tree.create(parent)
    for first in range(0, count, 1000):
        ops = [CreateOp(f"{parent}/stream-{n:07}") for n in range(first, min(count, first + 1000))]
        await logs.store.tree.multi(ops)
    assert len(await timed(f"{count:,} names", logs.store.names("many"))) == count


async def many(uri: str, options: argparse.Namespace) -> None:
    async with await LogNamespace.open(uri) as logs:
        print("an open namespace", end=" ")
        await timed("", asyncio.sleep(0))
        await timed(
            f"create {options.streams:,} streams", in_groups(lambda n: logs.create(f"s{n}"), options.streams)
        )
        names = await timed("their names", logs.store.names())
        assert len(names) == options.streams

        async def look() -> int:
            return sum([len(group) async for group in logs.store.streams()])

        assert await timed("a look at each", look()) == options.streams
        del names
        await list_many(logs, options.names)

        async def write(number: int) -> Any:
            writer = await logs.writer(f"s{number}")
            await writer.write(b"a record")
            return writer

        writers = await timed(
            f"open {options.writers:,} writers, a record each", in_groups(write, options.writers)
        )
        again = asyncio.gather(*(writer.write(b"another one") for writer in writers))
        await timed("another record from all of them at once", again)
        await timed("close them", in_groups(lambda n: writers[n].close(), len(writers)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("what", choices=["beside", "many"])
    parser.add_argument("--records", type=int, default=100_000)
    parser.add_argument(
        "--warm-up", type=int, default=500_000, help="records before the first turn that counts"
    )
    parser.add_argument("--size", type=int, default=100, help="bytes of a record")
    parser.add_argument("--outstanding", type=int, default=1_000)
    parser.add_argument("--delays", type=int, default=500, help="records written one by one")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--streams", type=int, default=10_000)
    parser.add_argument("--names", type=int, default=1_000_000, help="streams that are only listed")
    parser.add_argument("--writers", type=int, default=100)
    options = parser.parse_args()
    gc.set_threshold(50_000)
    os.environ["_JAVA_OPTIONS"] = "-Xmx2g"  # a million nodes do not fit into the heap of a test's ZooKeeper
    with tempfile.TemporaryDirectory(prefix="bkctl-streams-") as home, cluster(Path(home)) as (_, uri):
        if options.what == "many":
            uvloop.run(many(uri, options))
            return
        optimizing = "-XX:TieredStopAtLevel=4"  # tests disable this to start faster
        driver = JavaDriver(resolve_streams(), Path(home, "java.log"), optimizing, main="Streams")
        try:
            uvloop.run(beside(uri, driver, options))
        finally:
            driver.close()


if __name__ == "__main__":
    main()
