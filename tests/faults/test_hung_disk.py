"""Each kind of directory hangs during each kind of work, in a real bookie.

The ledgers with even ids are in the directories that hang. Every case also requires that no file access ran
on the event loop or with the GIL.
"""

import asyncio
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from bkctl.client import BookKeeper
from bkctl.errors import BkctlError, ReadError, RequestTimeoutError
from bkctl.formats.entry_batch import CONSECUTIVE, IdPattern
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.bookies.probe import require_disk_progress
from bkctl.types import Address
from tests.support.http_client import http_request
from tests.support.hung_disk import NAME, Disks, bookie_on, build_library
from tests.support.polling import TIMEOUT_S, eventually_async
from tests.support.ports import free_port

pytestmark = [
    pytest.mark.long,
    pytest.mark.fault("F50"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD and /proc"),
]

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


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_library(tmp_path_factory.mktemp("library"))


@pytest.fixture
def disks(library: Path, tmp_path: Path) -> Disks:
    return Disks(library, tmp_path)


def payload(entry_id: int) -> bytes:
    return b"%05d" % entry_id * 1000  # too large for a read on the event loop


class Site:
    """A bookie, its client, and the number of acknowledged entries of each ledger."""

    def __init__(self, disks, uri, bookie, http) -> None:
        self.disks, self.uri, self.bookie, self.http = disks, uri, bookie, http
        self.writers, self.acknowledged = {}, {}

    async def connect(self) -> None:
        self.client = await BookKeeper.connect(self.uri, read_timeout_ms=120_000, add_timeout_ms=120_000)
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
async def loaded_site(disks: Disks, *settings: str, count: int = 2) -> AsyncIterator[Site]:
    """Yield a bookie with flushed and unflushed entries. Afterwards, thaw its disks and verify them all."""
    http = Address("127.0.0.1", free_port())
    with bookie_on(disks, f"httpServerPort={http.port}", *settings, count=count) as (uri, bookie):
        site = Site(disks, uri, bookie, http)
        await site.connect()
        try:
            async with asyncio.timeout(3 * TIMEOUT_S):
                await asyncio.gather(*map(site.write, (HUNG, HEALTHY)))
                await asyncio.gather(*(site.write(each, 100) for each in (HUNG_GARBAGE, HEALTHY_GARBAGE)))
                await site.admin.flush_bookie(NAME)
                await asyncio.gather(*map(site.write, (HUNG, HEALTHY)))
                yield site
                disks.thaw()
                if bookie.process is None:
                    bookie.start(wait=False)
                    await site.reconnect()
                await site.bring_online()
                for ledger_id in site.acknowledged:
                    await site.verify(ledger_id)
        finally:
            disks.thaw()
            await site.client.close()
        assert bookie.stop() == 0
    assert "Traceback" not in bookie.log.read_text()
    assert "never retrieved" not in bookie.log.read_text()
    assert disks.violations == []


@pytest.mark.parametrize("work", WORK)
@pytest.mark.parametrize("kind", KINDS)
async def test_a_hung_directory_affects_only_its_own_ledgers(disks: Disks, kind: str, work: str) -> None:
    async with loaded_site(disks) as site:
        session = await site.session()
        disks.hang(kind, WORK[work])
        working = asyncio.create_task(site.work(work))
        await site.wait_until_blocked()
        await site.write(HEALTHY)
        await site.verify(HEALTHY)
        await site.get(ROUTES)
        assert all(await site.channel.bookie_info())
        if kind == "journal":
            disks.thaw()
            await working
            assert await site.has_states("online", "online")
        else:
            await site.check_nothing_waits()
            with suppress(BkctlError):
                await working
        assert await eventually_async(site.session) == session


@pytest.mark.parametrize("kind", KINDS)
async def test_a_start_needs_its_journals_but_not_every_ledger_directory(disks: Disks, kind: str) -> None:
    async with loaded_site(disks) as site:
        site.bookie.kill()
        disks.hang(kind)
        site.bookie.start(wait=False)
        await site.wait_until_blocked()
        if kind == "journal":
            assert site.bookie.stop() == 128 + signal.SIGINT
        else:
            await site.reconnect()
            await site.check_nothing_waits()
            assert site.bookie.stop() == 0


@pytest.mark.parametrize("kind", KINDS)
async def test_a_stop_has_a_time_limit(disks: Disks, kind: str) -> None:
    async with loaded_site(disks) as site:
        disks.hang(kind)
        assert await asyncio.to_thread(site.bookie.stop) == 0
        assert disks.shared.blocked_calls
        assert "INFO stopped" in site.bookie.log.read_text()
        assert await site.session() is None


async def test_other_directories_serve_and_flush_before_the_timeout(disks: Disks) -> None:
    async with loaded_site(disks, "bkctl.directoryTimeoutSeconds=3600") as site:
        # Overdue reads fail at the connection's memory limit, which is lower before its first response.
        assert await site.channel.batch_read(HEALTHY_GARBAGE, 95, 5, 1 << 20)
        disks.hang("ledgers")
        reads = asyncio.gather(site.work("single_reads"), site.work("batch_reads"))
        await site.wait_until_blocked()
        for _ in range(12):  # more than both write caches hold
            await site.write(7, 100)
        await site.verify(HEALTHY)
        assert await site.channel.batch_read(HEALTHY_GARBAGE, 0, 5, 1 << 20)
        assert not reads.done()
        disks.thaw()
        await reads


@pytest.mark.parametrize("kind", ["ledgers", "index"])
async def test_a_client_uses_the_other_directory_while_its_adds_fill_a_hung_one(
    disks: Disks, kind: str
) -> None:
    async with loaded_site(disks, "bkctl.directoryTimeoutSeconds=3600") as site:
        disks.hang(kind, "/ledgers/current/0.log" if kind == "ledgers" else "")
        with pytest.raises(BkctlError):
            await site.fill(6)
        await site.verify(HEALTHY)
        await site.write(7)
        assert await site.has_states("online", "online")


@pytest.mark.parametrize("kind", ["ledgers", "index"])
async def test_a_bookie_with_one_directory_is_read_only_while_that_hangs(disks: Disks, kind: str) -> None:
    async with loaded_site(disks, count=1) as site:
        disks.hang(kind)
        with pytest.raises(BkctlError):
            await site.fill(6)
        registration = site.client.metadata.registration

        async def is_writable(expected: bool) -> bool:
            return (NAME in await registration.writable()) is expected

        await eventually_async(lambda: is_writable(False))
        assert "DIRECTORY_STUCK" in [each.code for each in (await site.admin.health()).problems]
        with pytest.raises(RequestTimeoutError, match="ledger directories does not respond"):
            await require_disk_progress(site.client.metadata, site.channel)
        disks.thaw()
        await eventually_async(lambda: is_writable(True))
        await require_disk_progress(site.client.metadata, site.channel)
        await site.write(HEALTHY)


async def test_a_read_that_hangs_in_an_open_log_fails_with_its_directory(disks: Disks) -> None:
    """With the C extension, such a read runs without the GIL."""
    async with loaded_site(disks) as site:
        assert await site.channel.batch_read(HUNG_GARBAGE, 0, 5, 1 << 20)
        disks.hang("ledgers", "/ledgers/current/0.log")
        reading = asyncio.create_task(site.channel.batch_read(HUNG_GARBAGE, 10, 1, 1 << 20))
        await site.wait_until_blocked()
        await site.verify(HEALTHY)
        await site.check_nothing_waits()
        with pytest.raises(ReadError):
            await reading


async def test_a_hung_log_affects_nothing(disks: Disks) -> None:
    async with loaded_site(disks) as site:
        disks.hang("bookie.log")
        await site.admin.take_directory_offline(NAME, str(disks.root / "ledgers"), force=True)
        await site.wait_until_blocked()
        await site.check_nothing_waits()
        assert await asyncio.to_thread(site.bookie.stop) == 0


def test_calls_on_the_main_thread_or_with_the_gil_are_reported(disks: Disks) -> None:
    program = f"""if True:
        import ctypes, os, threading
        os.access("{disks.root}/main", 0)
        threading.Thread(target=os.access, args=("{disks.root}/released", 0)).start()
        threading.Thread(target=ctypes.PyDLL(None).access, args=(b"{disks.root}/held", 0)).start()
    """
    subprocess.run([*disks.prefix, sys.executable, "-c", program], check=True)
    assert disks.violations == ["GIL: access /held", "event loop: access /main"]
