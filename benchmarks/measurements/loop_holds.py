"""Measures how long each operation blocks the event loop of a bookie with a million ledgers.

    python -m benchmarks.measurements.loop_holds --ledgers 1000000

A bookie runs in this process, as under `bkctl bookie start`. Two timers measure their own delay every
millisecond. One is a callback, which shows the longest iteration of the loop. The other is a sleeping task
which, like a request, waits for two or three iterations. Both count only this process's CPU time, but they
cannot exclude time that a hypervisor takes. Two control steps without the bookie show that effect on short
iterations and on fresh memory.

`--directory` keeps the stored ledgers for the next run, for example of another commit.
"""

import argparse
import asyncio
import mmap
import re
import shutil
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import uvloop

from benchmarks.measurements.loop_visitor import Visitor
from benchmarks.measurements.many_ledgers import BOOKIES, write_ledgers
from benchmarks.measurements.restarts import fill
from bkctl.admin.component import AdminComponent
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.client.bookkeeper import BookKeeper
from bkctl.config.bookie import BookieSettings, load_bookie_settings
from bkctl.formats.entry import HEADER, master_key
from bkctl.metadata.store import MetadataStore
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.python_gc import freeze_long_lived_objects
from bkctl.server.environment import Environment
from bkctl.server.requests.connection_memory import POLL_BYTES
from bkctl.server.start_stop import BookieServer, start_bookie
from bkctl.storage.fs import NativeFs, OsFs
from tests.support.zookeeper_server import ZooKeeperServer
from tests.unit.monitoring.fake_source import bookie_id

KEY = master_key(b"")
LONG_ENTRIES = 2_000_000
FENCES = 200_000
GARBAGE = 10
NEW = 500_000
ADDS = 65_000
CACHED = 50
POLLS = 30_000  # a bookie allows 32,768
IN_ZOOKEEPER = 50_000  # ledgers; an audit's batch size does not depend on their number


def uri_of(directory: Path) -> str:
    return f"sqlite://{directory}/metadata.db"


class Timer:
    """Measures the longest loop iteration and the longest wait of a task since the last `take`."""

    def __init__(self) -> None:
        self._turn_s = self._wait_s = 0.0

    async def run(self) -> None:
        self._turned(_now())
        while True:
            before = _now()
            await asyncio.sleep(0.001)
            self._wait_s = max(self._wait_s, _held_s(before))

    def _turned(self, before: tuple[float, float]) -> None:
        self._turn_s = max(self._turn_s, _held_s(before))
        asyncio.get_running_loop().call_later(0.001, self._turned, _now())

    def take(self) -> tuple[float, float]:
        longest = self._turn_s, self._wait_s
        self._turn_s = self._wait_s = 0.0
        return longest


def _now() -> tuple[float, float]:
    return time.perf_counter(), time.process_time()


def _held_s(before: tuple[float, float]) -> float:
    return min(now - then for now, then in zip(_now(), before, strict=True))


class Admin(AdminComponent):
    """An admin component that calls `began` when the bookie starts serving."""

    def __init__(self, settings: BookieSettings, began: Callable[[], object]) -> None:
        super().__init__(settings)
        self._began = began

    async def serving(self, yes: bool) -> None:
        await super().serving(yes)
        if yes:
            self._began()


async def new_server(directory: Path, store: MetadataStore, began: Callable[[], object]) -> BookieServer:
    settings = load_bookie_settings(
        None,
        {
            "bookieId": "bookie-1",
            "bookiePort": "0",
            "advertisedAddress": "127.0.0.1",
            "allowLoopback": "true",
            "autoRecoveryDaemonEnabled": "false",
            "httpServerEnabled": "true",
            "httpServerHost": "127.0.0.1",
            "httpServerPort": "0",
            "journalDirectories": str(directory / "journal"),
            "ledgerDirectories": str(directory / "ledgers"),
            "metadataServiceUri": uri_of(directory),
            "gcMetadataOpRateLimit": "1000000",
            "gcWaitTime": "86400000",
            "minorCompactionInterval": "0",
            "majorCompactionInterval": "0",
            "bkctl.checkFirstAdds": "false",
            "dbStorage_writeCacheMaxSizeMb": "128",
        },
    )
    return await start_bookie(settings, store, Environment(NativeFs()), Admin(settings, began))


@asynccontextmanager
async def serving(directory: Path, began: Callable[[], object] = lambda: None) -> AsyncIterator[BookieServer]:
    store = await MetadataStore.open(uri_of(directory), create=True)
    server = await new_server(directory, store, began)
    freeze_long_lived_objects()
    try:
        yield server
    finally:
        await server.stop()
        await store.close()


async def even_work() -> None:
    """Work for 1 to 2 ms in each loop iteration."""
    end_s = time.monotonic() + 20
    while time.monotonic() < end_s:
        sum(len(str(number)) for number in range(10_000))
        await asyncio.sleep(0)


async def new_memory() -> None:
    """Touch 2 MiB of fresh memory in each iteration, like a growing dict or a new write cache."""
    with mmap.mmap(-1, 512 << 20, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS) as memory:
        for page in range(0, len(memory), mmap.PAGESIZE):
            memory[page] = 1
            if page % (2 << 20) == 0:
                await asyncio.sleep(0)
        for part in range(0, len(memory), 2 << 20):  # freeing it all at once would block the longest
            memory.madvise(mmap.MADV_DONTNEED, part, 2 << 20)
            await asyncio.sleep(0)


async def audit(uri: str) -> None:
    async with await BookKeeper.connect(uri) as client:
        await BookieCheck(client, LedgerChecker(client, client.pool)).mark(
            set(map(bookie_id, range(BOOKIES)))
        )


def steps(
    server: BookieServer, directory: Path, ledgers: int, visitor: Visitor, zookeeper_uri: str
) -> dict[str, Callable[[], Awaitable[object]]]:
    bookie = server.bookie
    places = {endpoint.id: (endpoint.host, endpoint.port) for endpoint in server.view.endpoints}
    (http_host, http_port), polled = places["httpserver"], (*places["bookie"], ledgers // 2, POLLS)

    def page(path: str) -> Callable[[], Awaitable[None]]:
        return lambda: visitor.ask("http", f"http://{http_host}:{http_port}{path}")

    async def each(ledger_ids: range, call: Callable[[int], object]) -> None:
        for ledger_id in ledger_ids:
            call(ledger_id)
            if ledger_id % 100 == 0:
                await asyncio.sleep(0)

    def creation(ledger_id: int) -> None:
        server.storage.directory_for(ledger_id).create_ledger(ledger_id, KEY)

    def add(ledger_id: int) -> None:
        server.storage.directory_for(ledger_id).active.put(ledger_id, 1, HEADER.pack(ledger_id, 1, 0, 0))

    async def polls() -> None:
        await each(range(ledgers // 2, ledgers // 2 + POLLS), lambda i: bookie.raise_lac(bookie.ledger(i), 0))
        await visitor.ask("polls", *polled)
        while server.listener.memory.polls_bytes < POLLS * POLL_BYTES:
            await asyncio.sleep(0.01)

    async def deletions() -> None:
        for ledger_id in range(ledgers + 1, ledgers + 1 + CACHED):
            add(ledger_id)
            await server.collector._shared.ledgers._delete(ledger_id)

    async def compaction() -> None:
        server.index_compaction.start(server.index_compaction.paths)
        while server.index_compaction.in_progress:
            await asyncio.sleep(0.01)

    return {
        "nothing": lambda: asyncio.sleep(2),
        "the same small work in each turn, to compare": even_work,
        "2 MiB of new memory in each turn, to compare": new_memory,
        "metrics over HTTP": page("/metrics"),
        "a list of its ledgers, for `bkctl`": lambda: visitor.ask("ledgers", *places["admin"]),
        "a list of all ledgers over HTTP": page("/api/v1/ledger/list"),
        "fences of 200,000 ledgers": lambda: visitor.ask("fences", *places["bookie"], FENCES),
        "their flush": server.flush,
        "an explicit LAC for each ledger": lambda: visitor.ask("lacs", *places["bookie"], ledgers),
        "the flush of the LACs": server.flush,
        "30,000 long polls": polls,
        "news for each of them": lambda: visitor.ask("news", *polled),
        "500,000 new ledgers": lambda: each(range(ledgers + 1, ledgers + 1 + NEW), creation),
        "the flush of new ledgers": server.flush,
        "an entry each for 65,000 ledgers": lambda: each(range(ADDS), add),
        "deletions of 50 ledgers with an entry beside these": deletions,
        "the flush of these entries": server.flush,
        "a list of the 2,000,000 entries of a ledger": lambda: server.reads.availability(0),
        "the index of entries, compacted": compaction,
        "garbage collection": server.collector.run_now,
        "another one": server.collector.run_now,
        "an audit of all ledgers": lambda: audit(uri_of(directory)),
        "an audit of 50,000 ledgers in ZooKeeper": lambda: audit(zookeeper_uri),
    }


async def measure(directory: Path, ledgers: int, chosen: str, zookeeper_uri: str) -> None:
    timer, visitor = Timer(), Visitor()
    watching = asyncio.create_task(timer.run())

    def tell(name: str, began_s: float) -> None:
        took_s = time.perf_counter() - began_s
        turn_s, wait_s = timer.take()
        print(f"| {name} | {took_s:.1f} | {turn_s * 1000:.1f} | {wait_s * 1000:.1f} |", flush=True)

    began_s = time.perf_counter()
    async with serving(directory, timer.take) as server:
        await asyncio.sleep(0.01)
        tell("a start, from when it serves", began_s)
        for name, step in steps(server, directory, ledgers, visitor, zookeeper_uri).items():
            if not re.search(chosen, name):
                continue
            await asyncio.sleep(0.1)
            timer.take()
            began_s = time.perf_counter()
            await step()
            await asyncio.sleep(0.01)
            tell(name, began_s)
        visitor.close()
        watching.cancel()


async def _first_start(directory: Path) -> None:
    async with serving(directory):
        pass


def prepare(directory: Path, ledgers: int) -> None:
    """Store the ledgers, and the metadata of all but the last GARBAGE. Ledger 0 has many entries."""
    asyncio.run(_first_start(directory))
    asyncio.run(write_ledgers(uri_of(directory), ledgers - GARBAGE))
    fill(directory / "ledgers", ledgers, 1, 100)
    _store_long(directory / "ledgers")


def _store_long(directory: Path) -> None:
    from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings

    storage = LedgerStorage(StorageSettings([directory], [directory], 256 << 20, 0), OsFs())
    storage.open()
    (stored,) = storage.directories
    for number in range(LONG_ENTRIES):
        entry_id = number + number // 2  # this bookie stores two of every three entries
        while not stored.active.put(0, entry_id, HEADER.pack(0, entry_id, entry_id - 1, 0)):
            storage.flush_all()
    storage.flush_all()
    storage.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ledgers", type=int, default=1_000_000)
    parser.add_argument("--directory", type=Path)
    parser.add_argument("--step", default="", help="only those that this regular expression finds")
    options = parser.parse_args()
    directory = options.directory or Path(tempfile.mkdtemp(prefix="bkctl-loop-holds-"))
    zookeeper = ZooKeeperServer()
    try:
        zookeeper.start()
        zookeeper_uri = f"zk+hierarchical://{zookeeper.hosts}/ledgers"
        asyncio.run(write_ledgers(zookeeper_uri, IN_ZOOKEEPER))
        if not (directory / "ledgers").exists():
            directory.mkdir(exist_ok=True)
            prepare(directory, options.ledgers)
        sys.setswitchinterval(0.0002)  # as in `bkctl bookie start`
        print("| with a million ledgers | s | longest turn, ms | longest wait of a task, ms |")
        print("| --- | ---: | ---: | ---: |")
        uvloop.run(measure(directory, options.ledgers, options.step, zookeeper_uri))
    finally:
        zookeeper.close()
        if options.directory is None:
            shutil.rmtree(directory)


if __name__ == "__main__":
    main()
