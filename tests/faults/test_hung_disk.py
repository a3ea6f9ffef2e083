"""Each kind of directory hangs during each kind of work, in a real bookie.

The ledgers with even ids are in the directories that hang. Every case also requires that no file access ran
on the event loop or with the GIL.
"""

import asyncio
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from bkctl.errors import BkctlError, ReadError, RequestTimeoutError, TooManyRequestsError
from bkctl.formats.entry_batch import CONSECUTIVE, IdPattern
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.bookies.probe import require_disk_progress
from bkctl.types import Address
from tests.support.bookie_process import numbered
from tests.support.cluster import Cluster
from tests.support.disks import Disks
from tests.support.http_client import HTTP, http_request
from tests.support.polling import TIMEOUT_S, eventually_async
from tests.support.ports import free_port
from tests.support.timeouts import connect_client

pytestmark = [
    pytest.mark.long,
    pytest.mark.fault("F50"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD and /proc"),
]

NAME = "bookie-1"
SETTINGS = (
    "bkctl.directoryTimeoutSeconds=4",
    "diskCheckInterval=500",
    "flushInterval=3600000",
    "dbStorage_writeCacheMaxSizeMb=8",
    *map("=".join, HTTP.items()),
)
KINDS = ["journal", "ledgers", "index"]
HUNG, HEALTHY, HUNG_GARBAGE, HEALTHY_GARBAGE = 2, 3, 4, 5
ENTRIES = 20
ROUTES = ["/metrics", *(f"/api/v1/bookie/{name}" for name in ("info", "state", "gc_details"))]
FILE_ROUTES = ["/api/v1/bookie/last_log_mark", "/api/v1/bookie/list_disk_file"]
# Each kind of work, with a part of the path at whose first access the hang begins.
WORK = {
    "adds": "",
    "single_reads": "",
    "batch_reads": "",
    "flush": "/ledgers/current/0.log",
    "compaction": ".compact",
    "scrub": "/ledgers/current/0.log",
    "recovery": "",
}
# A bookie that accesses the path "punching" after it has written a filler, and before its hole.
MARKS_HOLES = """
import os, sys
from bkctl.__main__ import main
from bkctl.storage.fs import OsFs
from bkctl.storage.gc import pieces

marker, punch_hole = sys.argv.pop(1), OsFs.punch_hole

def marked(fs, fd, offset, size_bytes):
    if offset < fs.size(fd):
        os.path.exists(marker)
    return punch_hole(fs, fd, offset, size_bytes)

OsFs.punch_hole = marked
pieces.hole_bytes_min = lambda model: pieces.HOLE_BYTES_MIN  # a busy machine looks like a hard disk
main()
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path / "disks", settings=SETTINGS, uri=f"sqlite://{tmp_path}/metadata.db") as empty:
        yield empty


def payload(entry_id: int) -> bytes:
    return b"%05d" % entry_id * 1000  # too large for a read on the event loop


class Workload:
    """The requests of a bookie's client, and the number of acknowledged entries of each ledger."""

    def __init__(self, cluster: Cluster, http: Address) -> None:
        self.disks, self.uri, self.bookie, self.http = cluster.disks, cluster.uri, cluster[NAME], http
        self.writers, self.acknowledged = {}, {}

    async def connect(self) -> None:
        self.client = await connect_client(self.uri)
        self.admin, self.channel = BookKeeperAdmin.from_client(self.client), self.client.pool.channel(NAME)

    async def reconnect(self) -> None:
        await asyncio.to_thread(self.bookie.wait_ready)
        await self.client.close()
        await self.connect()

    async def write(self, ledger_id: int, count: int = ENTRIES) -> None:
        if ledger_id not in self.writers:
            self.writers[ledger_id] = await self.client.create_ledger(
                ledger_id=ledger_id, ensemble_size=1, write_quorum_size=1, ack_quorum_size=1
            )
        first = self.acknowledged.get(ledger_id, 0)
        await self.writers[ledger_id].append_many([*map(payload, range(first, first + count))])
        self.acknowledged[ledger_id] = first + count

    async def fill(self, ledger_id: int) -> None:
        """Write more than the write caches of a directory hold."""
        for _ in range(40):
            await self.write(ledger_id, 100)

    async def verify(self, ledger_id: int) -> None:
        for entry_id in range(self.acknowledged[ledger_id]):
            assert (await self.channel.read_entry(ledger_id, entry_id)).endswith(payload(entry_id))

    async def get(self, routes) -> None:
        for route in routes:
            assert (await http_request(self.http, route))[0] == 200, route

    async def has_states(self, *states: str) -> bool:
        return tuple(each.state for each in await self.admin.list_directories(NAME)) == states

    async def session(self) -> int | None:
        tree, root = self.client.metadata.tree, self.client.metadata.root
        nodes = [await tree.exists(f"{root}/available/{place}{NAME}") for place in ("", "readonly/")]
        return next((node.owner for node in nodes if node), None)

    async def wait_until_blocked(self) -> None:
        await eventually_async(lambda: self.disks.shared.blocked_calls, "a call hangs")

    async def work(self, name: str) -> None:
        match name:
            case "adds":
                await asyncio.gather(self.write(HUNG), self.write(6))
            case "single_reads":
                await self.verify(HUNG)
            case "batch_reads":  # more than a read pool has threads
                reads = [
                    self.channel.batch_read(HUNG, first, 5, 1 << 20, pattern)
                    for first, pattern in enumerate([CONSECUTIVE, IdPattern(3, 3)] * 4)
                ]
                await asyncio.gather(*reads)
            case "flush":
                await self.admin.flush_bookie(NAME)
            case "compaction":
                await self.client.delete_ledger(HUNG_GARBAGE)
                del self.acknowledged[HUNG_GARBAGE]
                assert (await http_request(self.http, "/api/v1/bookie/gc", "PUT"))[0] == 200
            case "scrub":
                await self.admin.start_scrub(NAME)
            case "recovery":
                await self.client.recover_ledger(HUNG)

    async def check_nothing_waits(self) -> None:
        """Require that the hung directory goes offline, and that all work in the other one finishes."""
        await eventually_async(lambda: self.has_states("offline", "online"), "the directory is offline")
        await self.write(7)
        await self.admin.flush_bookie(NAME)
        await self.client.delete_ledger(HEALTHY_GARBAGE)
        del self.acknowledged[HEALTHY_GARBAGE]

        async def is_compacted() -> bool:
            await http_request(self.http, "/api/v1/bookie/gc", "PUT")
            return not (self.disks.root / "ledgers-2/current/0.log").exists()

        await eventually_async(is_compacted)
        await self.admin.start_scrub(NAME)
        assert not (await self.admin.wait_for_scrub(NAME)).error
        await self.get([*ROUTES, *FILE_ROUTES])

    async def bring_online(self) -> None:
        path = str(self.disks.root / "ledgers")
        await eventually_async(
            lambda: self.admin.bring_directory_online(NAME, path, keep_data=True), ignoring=(BkctlError,)
        )


@asynccontextmanager
async def loaded_bookie(
    cluster: Cluster, *settings: str, count: int = 2, program: Sequence[str] = ()
) -> AsyncIterator[Workload]:
    """Yield a bookie with flushed and unflushed entries. Afterwards, thaw its disks and verify them all.

    Its directories `journal`, `ledgers` and `index` hold the ledgers with even ids, and `journal-2`,
    `ledgers-2` and `index-2` hold the others. With a `count` of 1, it has only the first three.
    """
    http = Address("127.0.0.1", free_port())
    disks = cluster.disks
    indexes = "indexDirectories=" + ",".join(map(str, numbered(disks.root, "index", count)))
    settings = (indexes, f"httpServerPort={http.port}", *settings)
    bookie = cluster.add(
        NAME, settings, directory=disks.root, journals=count, ledgers=count, prefix=disks.prefix
    )
    bookie.program = program or bookie.program
    bookie.start()
    load = Workload(cluster, http)
    await load.connect()
    try:
        async with asyncio.timeout(3 * TIMEOUT_S):
            await asyncio.gather(*map(load.write, (HUNG, HEALTHY)))
            await asyncio.gather(*(load.write(each, 100) for each in (HUNG_GARBAGE, HEALTHY_GARBAGE)))
            await load.admin.flush_bookie(NAME)
            for log in disks.root.glob("ledgers*/current/0.log"):  # a linked log gets no holes
                (disks.root.parent / f"{log.parents[1].name}.link").hardlink_to(log)
            await asyncio.gather(*map(load.write, (HUNG, HEALTHY)))
            yield load
            disks.thaw()
            if bookie.process is None:
                bookie.start(wait=False)
                await load.reconnect()
            await load.bring_online()
            for ledger_id in load.acknowledged:
                await load.verify(ledger_id)
    finally:
        disks.thaw()
        await load.client.close()
    assert bookie.stop() == 0
    assert "Traceback" not in bookie.log.read_text()
    assert "never retrieved" not in bookie.log.read_text()
    assert disks.violations == []


@pytest.mark.parametrize("work", WORK)
@pytest.mark.parametrize("kind", KINDS)
async def test_a_hung_directory_affects_only_its_own_ledgers(cluster: Cluster, kind: str, work: str) -> None:
    async with loaded_bookie(cluster) as load:
        session = await load.session()
        cluster.disks.hang(kind, WORK[work])
        working = asyncio.create_task(load.work(work))
        await load.wait_until_blocked()
        await load.write(HEALTHY)
        await load.verify(HEALTHY)
        await load.get(ROUTES)
        assert all(await load.channel.bookie_info())
        if kind == "journal":
            cluster.disks.thaw()
            await working
            assert await load.has_states("online", "online")
        else:
            await load.check_nothing_waits()
            with suppress(BkctlError):
                await working
        assert await eventually_async(load.session) == session


async def test_a_directory_that_hangs_before_a_hole_affects_only_its_own_ledgers(cluster: Cluster) -> None:
    root = cluster.disks.root
    program = [sys.executable, "-c", MARKS_HOLES, str(root / "ledgers/punching")]
    async with loaded_bookie(cluster, program=program) as load:
        (root.parent / "ledgers.link").unlink()
        cluster.disks.hang("ledgers", "punching")
        await load.work("compaction")
        await load.wait_until_blocked()
        await load.check_nothing_waits()


@pytest.mark.parametrize("kind", KINDS)
async def test_a_start_needs_its_journals_but_not_every_ledger_directory(cluster: Cluster, kind: str) -> None:
    async with loaded_bookie(cluster) as load:
        load.bookie.kill()
        cluster.disks.hang(kind)
        load.bookie.start(wait=False)
        await load.wait_until_blocked()
        if kind == "journal":
            assert load.bookie.stop() == 128 + signal.SIGINT
        else:
            await load.reconnect()
            await load.check_nothing_waits()
            assert load.bookie.stop() == 0


@pytest.mark.parametrize("kind", KINDS)
async def test_a_stop_has_a_time_limit(cluster: Cluster, kind: str) -> None:
    async with loaded_bookie(cluster) as load:
        cluster.disks.hang(kind)
        assert await asyncio.to_thread(load.bookie.stop) == 0
        assert cluster.disks.shared.blocked_calls
        assert "INFO stopped" in load.bookie.log.read_text()
        assert await load.session() is None


async def test_other_directories_serve_and_flush_before_the_timeout(cluster: Cluster) -> None:
    async with loaded_bookie(cluster, "bkctl.directoryTimeoutSeconds=3600") as load:
        cluster.disks.hang("ledgers")
        reads = asyncio.gather(load.work("single_reads"), load.work("batch_reads"))
        await load.wait_until_blocked()
        for _ in range(12):  # more than both write caches hold
            await load.write(7, 100)
        await load.verify(HEALTHY)
        assert await load.channel.batch_read(HEALTHY_GARBAGE, 0, 5, 1 << 20)
        assert not reads.done()
        cluster.disks.thaw()
        await reads


@pytest.mark.parametrize("kind", ["ledgers", "index"])
async def test_a_client_uses_the_other_directory_while_its_adds_fill_a_hung_one(
    cluster: Cluster, kind: str
) -> None:
    async with loaded_bookie(cluster, "bkctl.directoryTimeoutSeconds=3600") as load:
        cluster.disks.hang(kind, "/ledgers/current/0.log" if kind == "ledgers" else "")
        with pytest.raises(BkctlError):
            await load.fill(6)
        await load.verify(HEALTHY)
        await load.write(7)
        assert await load.has_states("online", "online")


@pytest.mark.parametrize("kind", ["ledgers", "index"])
async def test_a_bookie_with_one_directory_is_read_only_while_that_hangs(cluster: Cluster, kind: str) -> None:
    async with loaded_bookie(cluster, count=1) as load:
        cluster.disks.hang(kind)
        with pytest.raises(BkctlError):
            await load.fill(6)
        registration = load.client.metadata.registration

        async def is_writable(expected: bool) -> bool:
            return (NAME in await registration.writable()) is expected

        await eventually_async(lambda: is_writable(False))
        assert "DIRECTORY_STUCK" in [each.code for each in (await load.admin.health()).problems]
        with pytest.raises(RequestTimeoutError, match="ledger directories does not respond"):
            await require_disk_progress(load.client.metadata, load.channel)
        cluster.disks.thaw()
        await eventually_async(lambda: is_writable(True))
        await require_disk_progress(load.client.metadata, load.channel)
        await load.write(HEALTHY)


async def test_a_read_that_hangs_in_an_open_log_fails_with_its_directory(cluster: Cluster) -> None:
    """With the C extension, such a read runs without the GIL."""
    async with loaded_bookie(cluster) as load:
        assert await load.channel.batch_read(HUNG_GARBAGE, 0, 5, 1 << 20)
        cluster.disks.hang("ledgers", "/ledgers/current/0.log")
        reading = asyncio.create_task(load.channel.batch_read(HUNG_GARBAGE, 10, 1, 1 << 20))
        await load.wait_until_blocked()
        await load.verify(HEALTHY)
        await load.check_nothing_waits()
        # The read and its directory have the same timeout, so either may expire first. Neither is a denial.
        with pytest.raises((ReadError, TooManyRequestsError)):
            await reading


async def test_a_hung_log_affects_nothing(cluster: Cluster) -> None:
    async with loaded_bookie(cluster) as load:
        cluster.disks.hang("bookie.log")
        await load.admin.take_directory_offline(NAME, str(cluster.disks.root / "ledgers"), force=True)
        await load.wait_until_blocked()
        await load.check_nothing_waits()
        assert await asyncio.to_thread(load.bookie.stop) == 0


def test_calls_on_the_main_thread_or_with_the_gil_are_reported(tmp_path: Path) -> None:
    disks = Disks(tmp_path)
    program = f"""if True:
        import ctypes, os, threading
        os.access("{disks.root}/main", 0)
        threading.Thread(target=os.access, args=("{disks.root}/released", 0)).start()
        threading.Thread(target=ctypes.PyDLL(None).access, args=(b"{disks.root}/held", 0)).start()
    """
    subprocess.run([*disks.prefix, sys.executable, "-c", program], check=True)
    assert disks.violations == ["GIL: access /held", "event loop: access /main"]
