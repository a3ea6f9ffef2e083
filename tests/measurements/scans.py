"""Measures the commands that scan all ledgers in a real ZooKeeper: time, CPU time and peak memory.

    python -m tests.measurements.scans --ledgers 100000 1000000      # figures of docs/admin/sizing.md
    python -m tests.measurements.scans --compare --release OLD/bin/bkctl --keep DIR

The ledgers resemble Pulsar's: three replicas on 30 bookies, 5,000 topics, and every 50th ledger open. The
bookies are registered but have no address, so no command contacts them. Each command is a process of its own
that writes to a file, and its figures include its start-up. --compare times a full scan by this version, by
Apache BookKeeper, and by an earlier release.
"""

import argparse
import asyncio
import json
import random
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, EntryId, LedgerMetadata, Segment
from tests.measurements.many_ledgers import OPEN_EVERY, write_ledgers
from tests.support.zookeeper_server import ZooKeeperServer

_BOOKIES = [BookieId(f"bookie-{number:02}.bookies.pulsar") for number in range(30)]
_TOPICS = 5_000
_BKCTL = str(Path(sys.executable).with_name("bkctl"))

# A child inherits the peak memory of its parent, so a small process stands between them.
_TIMER = """
import json, os, sys, time
began = time.monotonic()
_, status, used = os.wait4(os.posix_spawnp(sys.argv[2], sys.argv[2:], os.environ), 0)
with open(sys.argv[1], "w") as file:
    json.dump([time.monotonic() - began, used.ru_utime + used.ru_stime, used.ru_maxrss / 1024], file)
sys.exit(os.waitstatus_to_exitcode(status))
"""
_AUDIT = """
import asyncio, sys
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.client.bookkeeper import BookKeeper
from bkctl.replicas.checker import LedgerChecker

async def audit():
    async with await BookKeeper.connect(sys.argv[1]) as client:
        assert await BookieCheck(client, LedgerChecker(client, client.pool)).mark(()) == 0

asyncio.run(audit())
"""
_JAVA_LOGGING = """<Configuration>
<Appenders><Console name="out"><PatternLayout pattern="%m%n"/></Console></Appenders>
<Loggers>
<Logger name="org.apache.bookkeeper.tools.cli.commands" level="info"><AppenderRef ref="out"/></Logger>
<Root level="off"/>
</Loggers>
</Configuration>"""


class Run(NamedTuple):
    """A command, and the number of lines that it must print at least."""

    name: str
    command: Sequence[str]
    lines_min: int = 0


def _kinds() -> Iterator[LedgerMetadata]:
    chance = random.Random(0)
    for number in range(_TOPICS):
        custom = {
            "application": b"pulsar",
            "component": b"managed-ledger",
            "pulsar/managed-ledger": b"public/default/persistent/topic-%d" % number,
        }
        segment = Segment(EntryId(0), tuple(chance.sample(_BOOKIES, 3)))
        ctime_ms = 1_700_000_000_000 + chance.randrange(10**10)
        metadata = LedgerMetadata(3, 3, 2, (segment,), ctime_ms=ctime_ms, custom_metadata=custom)
        last = EntryId(chance.randrange(50_000))
        yield metadata.with_closed(last, (last + 1) * 1_000) if number % OPEN_EVERY else metadata


async def _fill(uri: str, count: int) -> None:
    await write_ledgers(uri, count, list(_kinds()))
    store = await MetadataStore.open(uri)
    for bookie_id in _BOOKIES:
        await store.tree.create(f"{store.root}/available/{bookie_id}")
    await store.close()


@contextmanager
def filled_zookeeper(directory: Path, count: int) -> Iterator[str]:
    """Run a server with `count` ledgers, and yield its metadata URI. Data in `directory` is reused."""
    if not (directory / "filled").exists():
        shutil.rmtree(directory, ignore_errors=True)  # what an interrupted run has left
    heap_mib = 256 + count // 500  # a fixed heap with a small young generation keeps the pauses short
    server = ZooKeeperServer(directory=directory, heap=(f"-Xms{heap_mib}m", f"-Xmx{heap_mib}m", "-Xmn96m"))
    uri = f"zk+hierarchical://{server.hosts}/ledgers"
    try:
        server.start()
        if not (directory / "filled").exists():
            asyncio.run(_fill(uri, count))
            (directory / "filled").touch()
        yield uri
    finally:
        server.close()


def _commands(uri: str, count: int, scratch: Path) -> list[Run]:
    bkctl, bookie_id = [_BKCTL, "-u", uri], _BOOKIES[0]
    return [
        Run("ledger list", [*bkctl, "ledger", "list"], count),
        Run("ok-to-stop", [*bkctl, "bookie", "ok-to-stop", bookie_id, "--trust-registration"], 1),
        Run(
            "decommission --dry-run", [*bkctl, "bookie", "decommission", bookie_id, "--dry-run"], count // 20
        ),
        Run("metadata backup", [*bkctl, "metadata", "backup", str(scratch / f"{count}.gz")]),
        Run("audit", [sys.executable, "-c", _AUDIT, uri]),
    ]


def _comparison(uri: str, count: int, scratch: Path, release: str | None) -> list[Run]:
    from tests.interop.apache import resolve

    conf, logging, apache = scratch / "bk.conf", scratch / "log4j2.xml", resolve()
    conf.write_text(f"metadataServiceUri={uri}\n")
    logging.write_text(_JAVA_LOGGING)
    listing = ["-conf", str(conf), "listledgers", "-meta"]
    # As upstream's script starts it: with the default compilers and collector.
    java = ["java", "-Xmx1g", f"-Dlog4j2.configurationFile={logging}", "-cp", apache.class_path]
    shell = "org.apache.bookkeeper.bookie.BookieShell"
    runs = [Run(f"Apache {apache.version}: listledgers -meta", [*java, shell, *listing], count)]
    for name, bkctl in {"bkctl": _BKCTL, **({"release": release} if release else {})}.items():
        runs.append(Run(f"{name}: listledgers -meta", [bkctl, "shell", *listing], 2 * count))
        runs.append(Run(f"{name}: ledger list", [bkctl, "-u", uri, "ledger", "list"], count))
    return runs


def _measure(run: Run, scratch: Path) -> tuple[float, float, float]:
    """Return the seconds, the CPU seconds and the peak MiB of a command."""
    figures, output = scratch / "figures.json", scratch / "output"
    with output.open("wb") as file:
        timed = [sys.executable, "-IS", "-c", _TIMER, str(figures), *run.command]
        done = subprocess.run(timed, stdout=file, stderr=subprocess.PIPE, text=True, check=False)
    assert done.returncode == 0, f"{run.name} ended with {done.returncode}: {done.stderr[-2000:]}"
    with output.open("rb") as file:
        lines = sum(1 for _ in file)
    assert lines >= run.lines_min, f"{run.name} printed only {lines:,} lines"
    seconds, cpu_s, mib = json.loads(figures.read_text())
    return seconds, cpu_s, mib


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ledgers", type=int, nargs="+", default=[100_000])
    parser.add_argument("--compare", action="store_true", help="needs a JDK and Maven")
    parser.add_argument(
        "--release", metavar="BKCTL", help="with --compare: the command of an earlier release"
    )
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep ZooKeeper's data here, and reuse it")
    arguments = parser.parse_args()
    sys.stdout.write("| Ledgers | Command | s | CPU s | MiB |\n|---:|---|---:|---:|---:|\n")
    with tempfile.TemporaryDirectory() as directory:
        scratch = Path(directory)
        data = arguments.keep or scratch
        data.mkdir(parents=True, exist_ok=True)
        for count in arguments.ledgers:
            with filled_zookeeper(data.resolve() / f"zookeeper-{count}", count) as uri:
                if arguments.compare:
                    runs = _comparison(uri, count, scratch, arguments.release)
                    _measure(_commands(uri, count, scratch)[-1], scratch)  # warms up the server
                else:
                    runs = _commands(uri, count, scratch)
                for run in runs:
                    seconds, cpu_s, mib = _measure(run, scratch)
                    sys.stdout.write(
                        f"| {count:,} | {run.name} | {seconds:.1f} | {cpu_s:.1f} | {mib:.0f} |\n"
                    )
                    sys.stdout.flush()
    return 0


if __name__ == "__main__":
    sys.exit(main())
