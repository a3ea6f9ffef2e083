"""Compares the two client libraries, and bkctl's commands with the Java shell, on the same bkctl bookies."""

import asyncio
import contextlib
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.peers.cells import BKCTL, KIB
from benchmarks.peers.checks import checked, delete
from benchmarks.peers.clients import BkctlClient, JavaClient, LoadProcess, Row
from benchmarks.peers.comparison import Column, Comparison, Turn
from benchmarks.peers.plan import AFTER, QUICK, Durations
from benchmarks.peers.worlds import TOOL_MEMORY, World, java, timed, world
from tests.interop.apache import Apache, resolve
from tests.support.zookeeper_server import ZooKeeperServer

_WRITES: dict[str, Row] = {
    "adds": {"size": KIB, "outstanding": 1000},
    "single-adds": {"size": KIB, "outstanding": 1},
}
_READS: dict[str, Row] = {
    "sequential": {"outstanding": 1000},
    "random": {"outstanding": 100, "random": True},
}
_READ_LEDGER_TIMES = 3  # longer than that of the other part, because a measurement is only one pass
_SHOWN_ENTRIES = 10_000

# The arguments of bkctl, and those of `bookkeeper shell`.
_COMMANDS = {
    "help": ("--help", "help"),
    "bookies": ("bookie list --rw", "listbookies -rw"),
    "ledgers": ("ledger list", "listledgers"),
    "metadata": ("ledger show {ledger}", "ledgermetadata -ledgerid {ledger}"),
    "read": ("ledger read {ledger}", "readledger -ledgerid {ledger} -msg"),
}


@contextlib.contextmanager
def _cluster(apache: Apache, home: Path) -> Iterator[World]:
    with contextlib.closing(ZooKeeperServer(apache.class_path)) as server:
        server.start()
        with world(BKCTL, apache, f"zk+hierarchical://{server.hosts}/tools", home) as cluster:
            cluster.start(*cluster.bookies)
            yield cluster


def _fill(cluster: World, entries: int) -> int:
    load = {"size": KIB, "outstanding": 1000, "entries": entries, "ack": len(cluster.bookies)}
    return int(BkctlClient(cluster).write(load)["ledger_ids"][0])


def _measure_clients(home: Path, turns: Sequence[Turn], quick: bool) -> Iterator[tuple[Turn, str, Row]]:
    apache, durations = resolve(), QUICK if quick else Durations()
    entries = _READ_LEDGER_TIMES * durations.read_entries
    with (
        _cluster(apache, home) as cluster,
        contextlib.closing(LoadProcess(apache, home / "client.log")) as jvm,
    ):
        ours, apaches = BkctlClient(cluster), JavaClient(jvm, cluster, "v2")

        def write(client: BkctlClient | JavaClient, load: Row) -> Row:
            row = client.write(load | {"seconds": durations.read_s, "warmup_seconds": durations.lead_s})
            asyncio.run(checked(cluster.uri, row["ledger_ids"], row["entries"] + row["warmup_entries"], KIB))
            asyncio.run(delete(cluster.uri, row["ledger_ids"]))
            return _figures(row, "cpu_us_per_add")

        def read(client: BkctlClient | JavaClient, load: Row) -> Row:
            count = entries // 10 if load.get("random") else entries
            row = client.read(ledger_id, load | {"entries": count, "warmup_entries": count // 10})
            assert row["entries"] == count, f"{row['entries']} of {count} entries were read"
            return _figures(row, "cpu_us_per_read")

        for measure, loads in ((write, _WRITES), (read, _READS)):
            if measure is read:
                cluster.collect_garbage()
                ledger_id = _fill(cluster, entries)
            for case, load in loads.items():
                for _ in range(durations.rounds_max - 1):  # for the JIT compiler
                    measure(apaches, load)
                for turn in turns:
                    yield turn, case, measure(ours if turn.side == AFTER else apaches, load)


def _figures(row: Row, cpu_key: str) -> Row:
    return {"per_s": row["entries"] / row["seconds"], "p99_ms": row["p99_ms"], "cpu_us": row[cpu_key]}


def _measure_commands(home: Path, turns: Sequence[Turn], quick: bool) -> Iterator[tuple[Turn, str, Row]]:
    apache = resolve()
    with _cluster(apache, home) as cluster:
        ledger_id = _fill(cluster, QUICK.read_entries if quick else _SHOWN_ENTRIES)
        conf = cluster.home / "shell.conf"
        conf.write_text(f"metadataServiceUri={cluster.uri}\n")
        ours = [sys.executable, "-m", "bkctl", "-u", cluster.uri]
        main = "org.apache.bookkeeper.bookie.BookieShell"
        shell = java(TOOL_MEMORY, apache.class_path, main, "-conf", str(conf))
        for case, lines in _COMMANDS.items():
            own_words, shell_words = (line.format(ledger=ledger_id).split() for line in lines)
            for turn in turns:
                yield turn, case, timed([*ours, *own_words] if turn.side == AFTER else [*shell, *shell_words])


CLIENTS = Comparison(
    "clients",
    "Workload",
    {
        "adds": "adds, 1,000 outstanding",
        "single-adds": "adds, one at a time",
        "sequential": "sequential reads, 1,000 outstanding",
        "random": "random reads, 100 outstanding",
    },
    [Column("per_s", "Entries/s", True), Column("p99_ms", "p99, ms"), Column("cpu_us", "CPU, µs", True)],
    _measure_clients,
    turn_s=25,
)
COMMANDS = Comparison(
    "commands",
    "Command",
    {
        "help": "`--help` : `help`",
        "bookies": "`bookie list` : `listbookies`",
        "ledgers": "`ledger list` : `listledgers`",
        "metadata": "`ledger show` : `ledgermetadata`",
        "read": f"`ledger read` : `readledger`, {_SHOWN_ENTRIES:,} entries",
    },
    [Column("seconds", "Time, s", True), Column("cpu_s", "CPU, s", True)],
    _measure_commands,
    turn_s=7,
)
