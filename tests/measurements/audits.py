"""Measures an auditor's time, and its memory above an idle process, with very many ledgers.

    python -m tests.measurements.audits --ledgers 1000000     # figures of docs/admin/sizing.md

It first writes an SQLite store with 100 bookies and three replicas of each ledger. The bookies are fakes that
report all their replicas as present. Each step runs in a separate process.
"""

import argparse
import asyncio
import json
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.auditor.ledger_check import AllLedgersCheck
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.settings import ClientSettings
from bkctl.errors import NoSuchEntryError
from bkctl.formats.availability import Availability
from bkctl.metadata.store import MetadataStore
from bkctl.replicas.checker import LedgerChecker
from tests.measurements.many_ledgers import BOOKIES, write_ledgers
from tests.unit.monitoring.fake_source import bookie_id

_LOST = bookie_id(0)
_ALL = Availability.of(range(1000))
_STEPS = ("all bookies are there", "one of 100 is lost", "it is back", "copies of all ledgers")


class _Whole:
    """A fake bookie that stores every entry. It also acts as the connection pool."""

    def channel(self, bookie_id: str, **_: bool) -> "_Whole":
        return self

    async def list_entries(self, ledger_id: int) -> Availability:
        return _ALL

    async def read_lac(self, ledger_id: int) -> None:
        raise NoSuchEntryError("open ledgers are empty here")

    async def close(self) -> None:
        return


def _steps(client: BookKeeper) -> dict[str, Callable[[], Awaitable[object]]]:
    look = LedgerChecker(client, client.pool)
    audit = BookieCheck(client, look)
    available = f"{client.metadata.root}/available"

    async def lose() -> int:
        await client.metadata.tree.delete(f"{available}/{_LOST}", -1)
        return await audit.mark(())

    async def find() -> int:
        await client.metadata.tree.create(f"{available}/{_LOST}")
        return await audit.sweep()

    check = partial(AllLedgersCheck(client, audit, look).run, None)
    return dict(zip(_STEPS, (partial(audit.mark, ()), lose, find, check), strict=True))


async def _step(uri: str, name: str) -> None:
    store = await MetadataStore.open(uri)
    async with BookKeeper(store, _Whole(), ClientSettings()) as client:  # type: ignore[arg-type]
        step, idle = _steps(client)[name], _peak_kib()
        began_s, began_cpu_s = time.perf_counter(), time.process_time()
        result = await step()
        took_s, cpu_s = time.perf_counter() - began_s, time.process_time() - began_cpu_s
        told = {"s": took_s, "cpu_s": cpu_s, "mib": (_peak_kib() - idle) / 1024, "result": result}
        sys.stdout.write(json.dumps(told))


def _peak_kib() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


async def _prepare(uri: str, count: int) -> None:
    await write_ledgers(uri, count)
    store = await MetadataStore.open(uri)
    for number in range(BOOKIES):
        await store.tree.create(f"{store.root}/available/{bookie_id(number)}", parents=True)
    await store.close()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ledgers", type=int, nargs="+", default=[100_000])
    parser.add_argument("--step", nargs=2, metavar=("URI", "NAME"), help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.step:
        asyncio.run(_step(*arguments.step))
        return 0
    sys.stdout.write("| ledgers | step | s | processor s | MiB | result |\n|---:|---|---:|---:|---:|---:|\n")
    for count in arguments.ledgers:
        with tempfile.TemporaryDirectory() as directory:
            uri = f"sqlite://{Path(directory) / 'metadata.db'}"
            asyncio.run(_prepare(uri, count))
            for name in _STEPS:
                command = [sys.executable, "-m", "tests.measurements.audits", "--step", uri, name]
                told = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
                row = f"{told['s']:.1f} | {told['cpu_s']:.1f} | {told['mib']:.0f} | {told['result']:,}"
                sys.stdout.write(f"| {count:,} | {name} | {row} |\n")
                sys.stdout.flush()
    return 0


if __name__ == "__main__":
    sys.exit(main())
