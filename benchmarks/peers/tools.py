"""Compares bkctl's commands with the Java shell, on the same bkctl bookies."""

import contextlib
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.peers.cells import BKCTL, KIB
from benchmarks.peers.clients import BkctlClient, Row
from benchmarks.peers.comparison import Comparison, Turn
from benchmarks.peers.plan import AFTER, QUICK
from benchmarks.peers.tables import Column
from benchmarks.peers.worlds import TOOL_MEMORY, World, java, timed, world
from tests.interop.apache import Apache, resolve
from tests.support.zookeeper_server import ZooKeeperServer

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
