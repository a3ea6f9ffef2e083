"""Measures disk usage, memory and latency while ledgers are written and deleted for an hour.

    python -m benchmarks.measurements.churn --minutes 60 --live-mib 256 --adds-per-s 4000

One bookie process runs with small entry logs and frequent garbage collection. Ledgers of 64 KiB to 8 MiB are
written eight at a time. When the live data exceeds `--live-mib`, either the oldest or a random ledger is
deleted, with equal probability. The entry logs therefore become sparse, and only compaction frees their
space. Random entries are read throughout. At the end, all entries are compared and the files are checked
offline.

Each minute, it prints a line and appends a row to `churn.jsonl` in the directory. An add counts as
"compacting" if a file `*.log.compacting` existed meanwhile.
"""

import argparse
import asyncio
import json
import os
import random
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.measurements.usage import Usage
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.writer import LedgerWriter
from bkctl.runtime.histogram import Histogram
from bkctl.types import EntryId, LedgerId
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.cluster import Cluster

SETTINGS = [
    "logSizeLimit=16777216",
    "journalMaxSizeMB=64",
    "journalMaxBackups=1",
    "flushInterval=5000",
    "gcWaitTime=10000",
    "minorCompactionThreshold=0.2",
    "minorCompactionInterval=20",
    "majorCompactionThreshold=0.6",
    "majorCompactionInterval=60",
    "compactionRate=10000",
    "dbStorage_readAheadCacheMaxSizeMb=32",
]
OPEN_LEDGERS = 8
TICK_S = 0.02
READS_PER_S = 10
ENTRY_OVERHEAD_BYTES = 40  # on disk: size, ids, LAC, length, CRC32C
NOISE = random.Random(1).randbytes(1 << 16)
MIB = 1 << 20


def payload(ledger_id: int, entry_id: int) -> bytes:
    """Return a unique payload of 200 to 2,200 bytes."""
    seed = (ledger_id * 1_000_003 + entry_id * 7_919) & 0x7FFF_FFFF
    start = seed % (len(NOISE) - 2200)
    return b"%d/%d " % (ledger_id, entry_id) + NOISE[start : start + 190 + seed % 2000]


@dataclass(slots=True)
class Ledger:
    """The acknowledged entries and bytes of a ledger."""

    entry_count: int = 0
    size_bytes: int = 0


@dataclass(slots=True)
class Minute:
    """The measurements for one row."""

    quiet: Histogram = field(default_factory=Histogram)
    compacting: Histogram = field(default_factory=Histogram)
    compacting_s: float = 0
    rss_mib_max: float = 0
    reads: int = 0


class Churn:
    """Generates the load and verifies the data. `alive` has the ledgers that are written and not deleted."""

    def __init__(
        self, client: BookKeeper, bookie: BookieProcess, live_bytes_max: int, adds_per_s: int
    ) -> None:
        assert bookie.process is not None
        self._client = client
        self._bookie = Usage(bookie.process.pid)
        self._directory = bookie.directory
        self._live_bytes_max = live_bytes_max
        self._adds_per_tick = max(1, round(adds_per_s * TICK_S / OPEN_LEDGERS)) * OPEN_LEDGERS
        self._rng = random.Random(2)
        self._writers: list[tuple[LedgerWriter, int]] = []  # with their target sizes
        self._tasks: set[asyncio.Task[None]] = set()
        self._compacting = False
        self.alive: dict[LedgerId, Ledger] = {}
        self._closed: list[LedgerId] = []
        self.deleted: list[LedgerId] = []
        self.written_bytes = 0
        self.minute = Minute()
        self.whole = Minute()  # the latencies of the entire run

    @property
    def live_bytes(self) -> int:
        return sum(ledger.size_bytes for ledger in self.alive.values())

    async def run(self, until: float) -> None:
        """Write, delete and read until the monotonic time `until`, and then close the open ledgers."""
        jobs = [
            asyncio.create_task(job()) for job in (self._watch, self._read_regularly, self._delete_regularly)
        ]
        try:
            while (now := time.monotonic()) < until:
                await self._tick()
                for job in jobs:
                    if job.done():
                        job.result()
                await asyncio.sleep(max(0, now + TICK_S - time.monotonic()))
        finally:
            for job in jobs:
                job.cancel()
        await asyncio.gather(*self._tasks)
        for writer, _ in self._writers:
            await self._close(writer)

    async def _tick(self) -> None:
        while len(self._writers) < OPEN_LEDGERS:
            writer = await self._client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
            self.alive[writer.ledger_id] = Ledger()
            self._writers.append((writer, round(2 ** self._rng.uniform(16, 23))))
        for writer, _ in self._writers:
            self._spawn(self._add(writer))
        for writer, size_bytes in list(self._writers):
            if self.alive[writer.ledger_id].size_bytes >= size_bytes:
                self._writers.remove((writer, size_bytes))
                self._spawn(self._close(writer))

    def _spawn(self, work: "asyncio.Future[None] | object") -> None:
        task: asyncio.Task[None] = asyncio.ensure_future(work)  # type: ignore[arg-type]
        self._tasks.add(task)
        task.add_done_callback(self._done)

    def _done(self, task: "asyncio.Task[None]") -> None:
        self._tasks.discard(task)
        task.result()

    async def _add(self, writer: LedgerWriter) -> None:
        first = writer.last_add_pushed + 1
        count = self._adds_per_tick // OPEN_LEDGERS
        payloads = [payload(writer.ledger_id, first + n) for n in range(count)]
        compacting = self._compacting
        started_ns = time.perf_counter_ns()
        await writer.append_many(payloads)
        took_ns = time.perf_counter_ns() - started_ns
        for span in (self.minute, self.whole):
            (span.compacting if compacting or self._compacting else span.quiet).record(took_ns, count)
        ledger = self.alive[writer.ledger_id]
        ledger.entry_count += count
        size_bytes = sum(map(len, payloads)) + ENTRY_OVERHEAD_BYTES * count
        ledger.size_bytes += size_bytes
        self.written_bytes += size_bytes

    async def _close(self, writer: LedgerWriter) -> None:
        await writer.close()
        self._closed.append(writer.ledger_id)

    async def _delete_regularly(self) -> None:
        while True:
            await asyncio.sleep(0.1)
            while self.live_bytes > self._live_bytes_max and self._closed:
                index = 0 if self._rng.random() < 0.5 else self._rng.randrange(len(self._closed))
                ledger_id = self._closed.pop(index)
                await self._client.delete_ledger(ledger_id)
                del self.alive[ledger_id]
                self.deleted.append(ledger_id)

    async def _read_regularly(self) -> None:
        while True:
            await asyncio.sleep(1 / READS_PER_S)
            if self._closed:
                ledger_id = self._rng.choice(self._closed)
                await self._check(ledger_id, self._rng.randrange(self.alive[ledger_id].entry_count), 1)
                self.minute.reads += 1

    async def _check(self, ledger_id: LedgerId, first: int, count: int) -> None:
        reader = await self._client.open_ledger(ledger_id)
        assert reader.last_add_confirmed + 1 == self.alive[ledger_id].entry_count, ledger_id
        expected = first
        async for entry in reader.entries(EntryId(first), EntryId(first + count - 1)):
            assert entry.payload == payload(ledger_id, expected), f"ledger {ledger_id} entry {expected}"
            expected += 1
        assert expected == first + count
        await reader.close()

    async def check_all(self) -> int:
        """Verify all live ledgers, and return their number of entries."""
        for ledger_id, ledger in self.alive.items():
            await self._check(ledger_id, 0, ledger.entry_count)
        return sum(ledger.entry_count for ledger in self.alive.values())

    async def _watch(self) -> None:
        """Sample the bookie's memory, and whether a compaction is running."""
        current = self._directory / "ledgers" / "current"
        before = time.monotonic()
        while True:
            self._compacting = any(current.glob("*.compacting"))
            now = time.monotonic()
            self.minute.compacting_s += (now - before) * self._compacting
            before = now
            self.minute.rss_mib_max = max(self.minute.rss_mib_max, self._bookie.rss_bytes() / MIB)
            await asyncio.sleep(0.1)

    def row(self, minute: int, cpu_s: tuple[float, float]) -> dict[str, float]:
        """Return the figures of this minute, and start the next one."""
        done, self.minute = self.minute, Minute()
        live = self.live_bytes
        logs = disk_bytes(self._directory / "ledgers" / "current", "*.log*")
        return {
            "minute": minute,
            "written_mib": self.written_bytes / MIB,
            "live_mib": live / MIB,
            "entry_logs_mib": logs / MIB,
            "factor": logs / live,
            "index_mib": disk_bytes(self._directory / "ledgers", "*/*/*") / MIB,
            "journal_mib": disk_bytes(self._directory / "journal", "*/*.txn") / MIB,
            "rss_mib": done.rss_mib_max,
            "adds": done.quiet.count + done.compacting.count,
            "p50_ms": done.quiet.percentile_ns(50) / 1e6,
            "p99_ms": done.quiet.percentile_ns(99) / 1e6,
            "compacting_p50_ms": done.compacting.percentile_ns(50) / 1e6,
            "compacting_p99_ms": done.compacting.percentile_ns(99) / 1e6,
            "compacting_s": done.compacting_s,
            "reads": done.reads,
            "ledgers_deleted": len(self.deleted),
            "cpu_bookie": cpu_s[0] / 60,
            "cpu_client": cpu_s[1] / 60,
        }


def disk_bytes(directory: Path, pattern: str) -> int:
    """Return the allocated bytes of the files, and count hard links only once."""
    blocks = {}
    for path in directory.glob(pattern):
        try:
            stat = path.stat()
        except FileNotFoundError:  # deleted by garbage collection meanwhile
            continue
        blocks[stat.st_ino] = stat.st_blocks
    return 512 * sum(blocks.values())


async def measure(uri: str, bookie: BookieProcess, options: argparse.Namespace, rows: Path) -> None:
    assert bookie.process is not None
    processes = Usage(bookie.process.pid), Usage(os.getpid())
    async with await BookKeeper.connect(uri) as client:
        churn = Churn(client, bookie, options.live_mib * MIB, options.adds_per_s)
        started = time.monotonic()
        running = asyncio.create_task(churn.run(started + options.minutes * 60))
        for minute in range(1, options.minutes + 1):
            before = [process.cpu_s() for process in processes]
            await asyncio.wait([running], timeout=started + minute * 60 - time.monotonic())
            used = processes[0].cpu_s() - before[0], processes[1].cpu_s() - before[1]
            row = {name: round(value, 3) for name, value in churn.row(minute, used).items()}
            with open(rows, "a") as file:
                print(json.dumps(row), file=file)
            print(" ".join(f"{name}={value:g}" for name, value in row.items()), flush=True)
            if running.done():
                break
        await running
        print(table(rows))
        for name, histogram in (("no compaction", churn.whole.quiet), ("compacting", churn.whole.compacting)):
            tiles = ", ".join(f"p{q:g} {histogram.percentile_ns(q) / 1e6:.1f} ms" for q in (50, 99, 99.9))
            print(f"{name}: {histogram.count} adds, {tiles}, worst {histogram.max_ns / 1e6:.0f} ms")
        entries = await churn.check_all()
        print(
            f"read {entries} live entries of {len(churn.alive)} ledgers, all as written;"
            f" {len(churn.deleted)} ledgers were deleted", flush=True,
        )  # fmt: skip


def table(rows: Path) -> str:
    """Return a Markdown table with one row for every tenth of the run."""
    columns = [
        "minute",
        "written_mib",
        "live_mib",
        "entry_logs_mib",
        "factor",
        "index_mib",
        "journal_mib",
        "rss_mib",
    ]
    columns += ["p99_ms", "compacting_p99_ms"]
    found = [json.loads(line) for line in rows.read_text().splitlines()]
    step = max(1, len(found) // 10)
    lines = [" | ".join(columns), " | ".join("---:" for _ in columns)]
    lines += [" | ".join(f"{row[name]:.4g}" for name in columns) for row in found[step - 1 :: step]]
    return "\n".join(f"| {line} |" for line in lines)


def verify(bookie: BookieProcess) -> None:
    """Stop the bookie and check its files."""
    assert bookie.stop() == 0
    current = str(bookie.directory / "ledgers" / "current")
    for command in (["index", "verify", "-l", current], ["entrylog", "verify", "--all", "-l", current]):
        result = bkctl(*command, timeout_s=600)
        print(f"{' '.join(command[:2])}: exit code {result.returncode}", result.stderr.decode()[-300:])
    log = bookie.log.read_text()
    print(f"the bookie's log: {log.count('ERROR')} errors, {log.count('Traceback')} tracebacks")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--minutes", type=int, default=60)
    parser.add_argument("--live-mib", type=int, default=256)
    parser.add_argument("--adds-per-s", type=int, default=4000)
    parser.add_argument("--directory", type=Path, help="must not exist; else a temporary one")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bkctl-churn-") as temporary:
        directory: Path = options.directory or Path(temporary) / "churn"
        directory.mkdir()
        uri = f"sqlite://{directory}/metadata.db"
        with Cluster(directory, 1, SETTINGS, uri=uri) as (bookie,):
            asyncio.run(measure(uri, bookie, options, directory / "churn.jsonl"))
            verify(bookie)


if __name__ == "__main__":
    main()
