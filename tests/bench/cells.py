"""Defines the workloads (the cells of the tables) and the contenders."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

KIB = 1024

# Bookies use their defaults, except for their directories, address, metadata service and these settings.
# "Recommended" follows the advice for SSDs in Apache BookKeeper's documentation and Pulsar's configuration.
JAVA_SETTINGS: dict[str, dict[str, object]] = {
    "java": {},
    "java-recommended": {
        "ledgerStorageClass": "org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage",
        "journalMaxGroupWaitMSec": 1,
        "journalAdaptiveGroupWrites": "true",
        "journalBufferedWritesThreshold": 524288,
        "journalPreAllocSizeMB": 16,
        "journalWriteBufferSizeKB": 64,
        "journalRemoveFromPageCache": "true",
        # Beyond that advice: with the default, single v2 reads of 4.18.2 are about four times slower.
        "readWorkerThreadsThrottlingEnabled": "false",
    },
    "java-no-wait": {
        "ledgerStorageClass": "org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage",
        "journalMaxGroupWaitMSec": 0,
        "journalFlushWhenQueueEmpty": "true",
    },
}


@dataclass(frozen=True, slots=True)
class Contender:
    """A combination of bookies and a client. `bookies` is "bkctl" or a key of JAVA_SETTINGS."""

    name: str
    bookies: str
    proto: str
    what: str
    latency_only: bool = False  # runs only the latency cells
    tls: bool = False  # runs a few cells, for comparison with plaintext


CONTENDERS = (
    Contender("bkctl", "bkctl", "v2", "bkctl, defaults"),
    Contender("java-v3", "java", "v3", "Java, defaults, v3"),
    Contender("java-v2", "java", "v2", "Java, defaults, v2"),
    Contender("java-recommended-v3", "java-recommended", "v3", "Java, recommended, v3"),
    Contender("java-recommended-v2", "java-recommended", "v2", "Java, recommended, v2"),
    Contender("java-no-wait-v3", "java-no-wait", "v3", "Java, no group wait, v3", latency_only=True),
    Contender("java-no-wait-v2", "java-no-wait", "v2", "Java, no group wait, v2", latency_only=True),
    Contender("bkctl-tls", "bkctl", "v2", "bkctl, TLS", tls=True),
    Contender("java-tls-v3", "java", "v3", "Java, TLS, v3", tls=True),
    Contender("java-tls-v2", "java", "v2", "Java, TLS, v2", tls=True),
)

_ENCRYPTED = ("write-1024-1", "write-1024-1000", "write-1024-4000", "read-hot")


@dataclass(frozen=True, slots=True)
class Cell:
    """One workload. `kind` selects how it runs, and `load` has `bkctl bench` options for either client."""

    name: str
    kind: str
    title: str
    load: Mapping[str, Any] = field(default_factory=dict)
    latency: bool = False

    def takes(self, contender: Contender) -> bool:
        if self.kind == "tail" and contender.proto == "v2" and contender.bookies != "bkctl":
            return False  # the Java client has no long poll in v2
        if contender.tls:
            return self.name in _ENCRYPTED
        return self.latency or not contender.latency_only


def _size(size: int) -> str:
    return f"{size} B" if size < KIB else f"{size // KIB} KiB"


def _writes() -> list[Cell]:
    cells = []
    for size in (100, KIB, 64 * KIB):
        for outstanding in (1, 100, 1000, 4000):
            if size * outstanding > 64 << 20:
                continue  # more than the clients buffer
            name = f"write-{size}-{outstanding}"
            title = f"{_size(size)}, {outstanding:,} outstanding"
            load = {"size": size, "outstanding": outstanding}
            cells.append(Cell(name, "write", title, load, latency=outstanding == 1))
    for size, outstanding in ((100, 1000), (KIB, 100), (KIB, 1000), (KIB, 4000)):
        title = f"{_size(size)}, {outstanding:,} outstanding, 100 ledgers"
        load = {"size": size, "outstanding": outstanding, "ledgers": 100}
        cells.append(Cell(f"write-{size}-{outstanding}-100-ledgers", "write", title, load))
    for outstanding in (1000, 4000):
        load = {"size": KIB, "outstanding": outstanding, "ensemble": 1, "write": 1, "ack": 1}
        title = f"1 KiB, {outstanding:,} outstanding, one bookie"
        cells.append(Cell(f"write-1024-{outstanding}-e1", "write", title, load))
    single = {"size": KIB, "outstanding": 1000, "batch": 1}
    cells.append(
        Cell("write-1024-1000-single", "write", "1 KiB, 1,000 outstanding, appended one by one", single)
    )
    return cells


def _rates() -> list[Cell]:
    load = {"size": KIB, "outstanding": 4000}
    return [
        Cell(f"rate-{rate}", "write", f"1 KiB, {rate:,}/s", {**load, "rate": rate}, latency=True)
        for rate in (1000, 10_000, 30_000)
    ]


CELLS = (
    Cell("start", "start", "start of a new bookie until it answers; memory while idle", latency=True),
    Cell("shell-list", "shell", "list writable bookies", {"command": "list"}),
    Cell("shell-help", "shell", "show the help", {"command": "help"}),
    *_writes(),
    *_rates(),
    *(
        Cell(f"tail-{rate}", "tail", f"1 KiB, {rate:,}/s", {"size": KIB, "rate": rate}, latency=True)
        for rate in (100, 1000)
    ),
    Cell("read-hot", "read", "in order, just written", {"outstanding": 1000}),
    Cell("read-hot-random", "read", "at random, just written", {"outstanding": 100, "random": True}),
    Cell("read-hot-random-1", "read", "at random, one outstanding", {"outstanding": 1, "random": True}),
    Cell(
        "catch-up", "catch-up", "in order, while 5,000/s are written",
        {"outstanding": 1000, "rate": 5000, "times": 3},
    ),
    Cell("read-cold", "cold", "in order, after a restart, page cache dropped", {"outstanding": 1000}),
    Cell(
        "read-cold-random", "cold", "at random, after a restart, page cache dropped",
        {"outstanding": 100, "random": True},
    ),
    Cell("restart", "restart", "stopped in order, started until it answers", {"signal": "TERM"}),
    Cell("restart-killed", "restart", "killed, started until it answers", {"signal": "KILL"}),
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Scale:
    """The size of each measurement. If `entries` is set, it replaces `seconds`."""

    seconds: float = 12.0  # longer than Java's flushInterval of 10 s, so that flushes count
    large_seconds: float = 2.0  # for entries of 64 KiB, which fill disks quickly
    warmup_seconds: float = 2.0
    first_seconds: float = 15.0  # initial warm-up of JIT compilers and memory
    entries: int | None = None
    warmup_entries: int | None = None
    read_entries: int = 200_000
    random_reads: int = 60_000  # a tenth of this with one outstanding read
    idle_s: float = 3.0

    def of(self, load: Mapping[str, Any]) -> dict[str, Any]:
        """Return the options for the duration of `load` and of its warm-up."""
        if self.entries is not None:
            return {"entries": self.entries, "warmup_entries": self.warmup_entries}
        seconds = self.large_seconds if load.get("size", 0) > 16 * KIB else self.seconds
        seconds *= load.get("times", 1)
        return {"seconds": seconds, "warmup_seconds": min(self.warmup_seconds, seconds)}


QUICK = Scale(entries=200, warmup_entries=20, read_entries=500, random_reads=50, idle_s=0.2)

# Seconds that a cell spends outside its load, on checks, restarts and writing the ledger to read.
OVERHEAD_S = {
    "start": 28.0, "shell": 3.0, "write": 3.0, "tail": 2.0, "read": 12.0, "catch-up": 4.0, "cold": 26.0,
    "restart": 15.0,
}  # fmt: skip


def expected_s(cells: list[Cell], contenders: list[Contender], scale: Scale) -> float:
    """Estimate the duration of one run."""
    total = 0.0
    for contender in contenders:
        for cell in cells:
            if cell.takes(contender):
                lasts = scale.of(cell.load)
                timed = cell.kind in ("write", "tail", "catch-up")
                total += OVERHEAD_S[cell.kind]
                total += lasts.get("seconds", 0.5) + lasts.get("warmup_seconds", 0) if timed else 0
    return total
