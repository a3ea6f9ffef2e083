"""Which ledgers the garbage collector deletes, and what prevents any deletion."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bkctl.config.bookie import load_bookie_settings
from bkctl.config.fields import nominal
from bkctl.errors import BadInputError, MetadataLostError, MetadataUnreachableError
from bkctl.formats import request_v2 as v2
from bkctl.formats.ledger_path import ManagerType, ledger_path
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.ledgers import LedgerManager
from bkctl.server.gc.collector import GarbageCollector
from bkctl.server.gc.ledgers import GarbageLedgerFinder
from bkctl.server.gc.status import GcPhase
from bkctl.server.start_stop import BookieServer
from bkctl.storage.entry_log import log_ids
from bkctl.storage.fs import OsFs
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.support.embedded_bookie import Wire, add, entry, fence, metadata_store, read, running_bookie
from tests.support.polling import eventually_async

pytestmark = pytest.mark.simulated

BOOKIE = BookieId("bookie-1")


def metadata_of(*bookies: str, state: MetadataState = MetadataState.CLOSED) -> LedgerMetadata:
    segment = Segment(EntryId(0), tuple(map(BookieId, bookies)))
    return LedgerMetadata(len(bookies), len(bookies), 1, (segment,), state=state)


class World:
    """A bookie that serves, its metadata, and a connection."""

    def __init__(self, server: BookieServer, tree: MemoryTree, ledgers: LedgerManager, wire: Wire) -> None:
        self.server = server
        self.tree = tree
        self.ledgers = ledgers
        self.wire = wire

    @property
    def collector(self) -> GarbageCollector:
        return self.server.collector

    async def write(self, ledger_id: int, *, listed: bool = True, count: int = 3) -> None:
        if listed:
            await self.create(ledger_id)
        for entry_id in range(count):
            answer = await self.wire.ask(add(ledger_id, entry_id, b"x" * 1000))
            assert answer.rc == 0

    async def create(self, ledger_id: int, metadata: LedgerMetadata | None = None) -> None:
        metadata = metadata or metadata_of("bookie-1", state=MetadataState.OPEN)
        await self.ledgers.create(metadata, LedgerId(ledger_id), creator_token=7)

    async def delete(self, ledger_id: int) -> None:
        await self.ledgers.delete(LedgerId(ledger_id))

    def held(self) -> set[int]:
        return set(self.server.storage.directories[0].ledgers)

    async def flush(self) -> None:
        await self.server.checkpointer.checkpoint()

    @property
    def root(self) -> str:
        return self.server.store.root


@asynccontextmanager
async def world(tmp_path: Path, **overrides: str) -> AsyncIterator[World]:
    metadata = MemoryStore()
    async with running_bookie(tmp_path, metadata=metadata, logSizeLimit="8192", **overrides) as server:
        store = await metadata_store(metadata)
        try:
            yield World(server, store.tree, store.ledgers, await Wire.to(server))  # type: ignore[arg-type]
        finally:
            await store.close()


async def test_a_collection_removes_a_deleted_ledger_and_reclaims_its_logs(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await w.write(1, count=20)
        await w.flush()
        await w.write(2)
        await w.flush()
        await w.delete(1)
        assert await w.collector.run_now()
        assert w.held() == {2}
        status = w.collector.status()
        assert (status.phase, status.error, status.counters.deleted_ledgers) == (GcPhase.IDLE, None, 1)
        assert status.counters.deleted_logs == 3
        assert status.counters.reclaimed_bytes > 14_000
        assert (await w.wire.ask(read(1, 0))).rc == ResultCode.ENOLEDGER.rc
        assert await w.wire.ask(read(2, 2)) == v2.ReadResponse(0, 2, 2, entry(2, 2, b"x" * 1000))


async def test_requests_are_served_between_the_deletions_of_cached_ledgers(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await w.write(1)
        for ledger_id in (2, 3):
            await w.write(ledger_id)
            await w.delete(ledger_id)
        run = asyncio.create_task(w.collector.run_now())
        async with asyncio.timeout(60):
            while len(w.held()) == 3:
                await asyncio.sleep(0)
        assert await w.wire.ask(read(1, 2)) == v2.ReadResponse(0, 1, 2, entry(1, 2, b"x" * 1000))
        assert len(w.held()) == 2
        run.cancel()


async def test_a_forced_run_or_a_full_disk_ends_the_newest_log_for_any_garbage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing is added to a full disk: its newest log would never be full, and the bookie never writable."""
    async with world(tmp_path) as w:
        monkeypatch.setattr(w.server.disk_checks, "apply", lambda _reports: None)
        directory = w.server.storage.directories[0]
        for ledger_id, full in ((1, False), (2, True)):
            await w.write(ledger_id, count=1)
            await w.write(10 + ledger_id, count=5)
            await w.flush()
            closed = directory.closed_log_ids()
            await w.collector.run_now(force=True)  # everything in it is live, so it stays open
            await w.delete(ledger_id)
            await w.collector.run_now(major=True)  # too much of it is live
            assert directory.closed_log_ids() == closed
            directory.accepts_adds = not full
            await w.collector.run_now(force=not full)
            assert len(directory.closed_log_ids()) == len(closed) + 1
            assert w.collector.status().error is None
            directory.accepts_adds = True
        await w.write(3)
        await w.flush()
        assert await w.wire.ask(read(3, 2)) == v2.ReadResponse(0, 3, 2, entry(3, 2, b"x" * 1000))


async def test_nothing_is_deleted_on_a_disk_that_was_mounted_over_the_bookies_own(tmp_path: Path) -> None:
    """Its logs are another bookie's: of ledgers that this one does not know."""
    async with world(tmp_path) as w:
        await w.write(1, count=20)
        await w.flush()
        current, foreign = tmp_path / "ledgers" / "current", tmp_path / "foreign"
        shutil.copytree(current, foreign, ignore=shutil.ignore_patterns("ledgers", "locations"))
        await w.delete(1)
        await w.collector.run_now()
        held = log_ids(foreign, OsFs())
        current.rename(tmp_path / "own")
        foreign.rename(current)
        await w.collector.run_now()
        assert log_ids(current, OsFs()) == held != []


async def test_nothing_is_deleted_on_a_disk_that_is_mounted_while_the_logs_are_read(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await w.write(1, count=20)
        await w.flush()
        current, foreign = tmp_path / "ledgers" / "current", tmp_path / "foreign"
        shutil.copytree(current, foreign, ignore=shutil.ignore_patterns("ledgers", "locations"))
        held, directory = log_ids(foreign, OsFs()), w.collector._directories.workers[0].collector
        refresh = directory.refresh

        def mounted_meanwhile(closed_ids: Any) -> None:
            refresh(closed_ids)
            current.rename(tmp_path / "own")
            foreign.rename(current)

        directory.refresh = mounted_meanwhile  # type: ignore[method-assign]
        await w.delete(1)
        await w.collector.run_now()
        assert log_ids(current, OsFs()) == held != []


@pytest.mark.slow
@pytest.mark.real_machine
async def test_a_major_compaction_copies_only_the_live_entries(tmp_path: Path) -> None:
    async with world(tmp_path, compactionRate="100000") as w:
        await w.create(1)
        await w.create(2)
        for entry_id in range(8):
            for ledger_id in (1, 2):
                await w.wire.ask(add(ledger_id, entry_id, bytes([ledger_id]) * 1000))
            await w.flush()
        await w.delete(1)
        assert await w.collector.run_now(major=True)
        status = w.collector.status()
        assert status.counters.major_compactions == 1
        assert status.counters.copied_entries == 8  # including those of the newest log
        assert status.last_major_s is not None
        for entry_id in range(8):
            answer = await w.wire.ask(read(2, entry_id))
            assert answer == v2.ReadResponse(0, 2, entry_id, entry(2, entry_id, b"\2" * 1000))


async def test_an_old_writer_learns_that_its_deleted_ledger_was_fenced(tmp_path: Path) -> None:
    """F34, upstream issue 4462: also after a restart."""
    metadata = MemoryStore()
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(5, 0))).rc == 0
        await wire.ask(fence(5))
        assert await server.collector.run_now()
        assert (await wire.ask(add(5, 1))).rc == ResultCode.EFENCED.rc
        assert server.storage.ledger(5) is None
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(5, 1))).rc == ResultCode.EFENCED.rc
        assert server.storage.ledger(5) is None
        recovery = add(5, 0, flags=v2.RECOVERY_ADD)  # a copy for a ledger that is to live here again
        assert (await wire.ask(recovery)).rc == 0
        assert (await wire.ask(add(5, 1))).rc == ResultCode.EFENCED.rc
        assert (await wire.ask(read(5, 0))).rc == 0


async def test_a_reader_that_waits_on_a_deleted_ledger_is_woken(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await w.write(1, listed=False)
        woken: list[bool] = []
        w.server.bookie.lac_waiters.add(1, (99, woken.append))
        await w.collector.run_now()
        assert woken == [False]


async def test_a_ledger_that_is_restored_during_the_last_check_stays_once_its_entries_were_listed(
    tmp_path: Path,
) -> None:
    """As `undo` does: it puts the metadata back, and then asks the bookies."""
    async with world(tmp_path) as w:
        await w.write(1, listed=False)
        tree = w.server.store.tree
        get_many = tree.get_many

        async def late(paths: list[str]) -> object:
            found = await get_many(paths)
            if paths[0].endswith("/L0001"):
                await w.create(1)
                assert await w.server.reads.availability(1)
            return found

        tree.get_many = late  # type: ignore[method-assign, assignment]
        await w.collector.run_now()
        assert (w.held(), w.collector.status().error) == ({1}, None)
        tree.get_many = get_many  # type: ignore[method-assign]
        await w.delete(1)
        await w.collector.run_now()
        assert w.held() == set()


async def test_a_ledger_that_came_back_stays_although_the_store_lags(tmp_path: Path) -> None:
    """As a follower of ZooKeeper: without a `sync` it answers as it was."""
    async with world(tmp_path) as w:
        await w.write(1, listed=False)
        tree, behind = w.server.store.tree, False
        record, exists, sync = w.server.deletions.record_deleted, tree.exists, tree.sync

        async def recorded(*arguments: Any) -> None:
            nonlocal behind
            await record(*arguments)
            behind = True
            await w.create(1)

        async def lagging(path: str, watcher: object = None) -> object:
            return None if behind else await exists(path)

        async def caught_up(path: str) -> None:
            nonlocal behind
            await sync(path)
            behind = False

        w.server.deletions.record_deleted = recorded  # type: ignore[method-assign, assignment]
        tree.exists, tree.sync = lagging, caught_up  # type: ignore[method-assign, assignment]
        await w.collector.run_now()
        assert w.held() == {1}


async def wrong_instance(w: World) -> None:
    await w.tree.set(f"{w.root}/INSTANCEID", b"another-cluster", ANY_VERSION)


async def formatted_anew(w: World) -> None:
    """Another cluster in the same place, where a new bookie has the same id."""
    await wrong_instance(w)
    cookie = await w.server.store.cookies.read(BOOKIE)
    assert cookie is not None
    other = replace(cookie.value, instance_id="another-cluster")
    await w.server.store.cookies.update(BOOKIE, other, ANY_VERSION)


async def no_cookie(w: World) -> None:
    await w.tree.delete(f"{w.root}/cookies/{BOOKIE}", ANY_VERSION)


async def lost_session(w: World) -> None:
    async def children(*_arguments: object) -> object:
        raise MetadataLostError("the session is gone")

    w.server.store.tree.children = children  # type: ignore[method-assign, assignment]


async def short_listing(w: World) -> None:
    original = w.server.store.tree.children

    async def children(path: str, watcher: object = None) -> object:
        names, stat = await original(path)
        return [name for name in names if name != "L0002"], stat

    w.server.store.tree.children = children  # type: ignore[method-assign, assignment]


async def unreadable_metadata(w: World) -> None:
    await short_listing(w)
    path = ledger_path(w.root, ManagerType.HIERARCHICAL, LedgerId(2))
    await w.tree.set(path, b"no metadata", ANY_VERSION)


async def stray_node(w: World) -> None:
    await w.tree.create(f"{w.root}/00/0000/stray")


@pytest.mark.slow
@pytest.mark.parametrize(
    "trouble",
    [
        wrong_instance,
        formatted_anew,
        no_cookie,
        lost_session,
        short_listing,
        unreadable_metadata,
        stray_node,
    ],
)
async def test_nothing_is_deleted_if_the_store_or_its_listing_cannot_be_trusted(
    tmp_path: Path, trouble: Callable[[World], object]
) -> None:
    async with world(tmp_path) as w:
        await w.write(2)
        await trouble(w)  # type: ignore[misc]
        await w.collector.run_now()
        assert w.held() == {2}
        status = w.collector.status()
        assert status.error is not None
        assert status.error.startswith("ledgers: ")


async def test_ledgers_that_were_verified_before_a_failure_are_deleted_durably(tmp_path: Path) -> None:
    async with world(tmp_path, gcOverreplicatedLedgerMaxConcurrentRequests="1") as w:
        await w.write(1, listed=False)
        await w.write(2)
        await short_listing(w)
        await w.collector.run_now()
        assert w.held() == {2}
        assert w.collector.status().error is not None
        assert not w.server.storage.directories[0]._deleted


async def leave_sparse_logs(w: World, directories: int) -> None:
    """Leave one closed log in each directory, of which a third is live."""
    for number in range(directories):
        await w.write(number, count=1)
        await w.write(directories + number, count=2, listed=False)
    await w.flush()
    w.collector.pause()
    await w.collector.run_now(force=True)
    w.collector.resume()


async def test_a_requested_compaction_that_does_not_fit_is_reported(tmp_path, monkeypatch) -> None:
    async with world(tmp_path) as w:
        await leave_sparse_logs(w, 1)
        monkeypatch.setattr(OsFs, "usable_bytes", lambda *_: 1000)
        await w.collector.run_now(major=True)
        await w.collector.run_now()
        assert "too little free space to compact 1 entry log" in w.collector.status().skipped


async def test_a_pause_ends_a_compaction_that_runs_and_loses_nothing(tmp_path: Path) -> None:
    # At one byte per second, the compaction cannot finish before the pause.
    async with world(tmp_path, isThrottleByBytes="true", compactionRateByBytes="1") as w:
        for entry_id in range(8):
            for ledger_id in (1, 2):
                if not entry_id:
                    await w.create(ledger_id)
                await w.wire.ask(add(ledger_id, entry_id, bytes([ledger_id]) * 1000))
            await w.flush()
        await w.delete(1)
        run = asyncio.create_task(w.collector.run_now(major=True))
        async with asyncio.timeout(60):
            await eventually_async(lambda: w.collector.status().current_log is not None)
            assert (w.collector.status().phase, run.done()) == (GcPhase.COMPACTING, False)
            w.collector.pause()
            await run
        assert w.collector.status().counters.compacted_logs == 0
        for entry_id in range(8):
            answer = await w.wire.ask(read(2, entry_id))
            assert answer == v2.ReadResponse(0, 2, entry_id, entry(2, entry_id, b"\2" * 1000))


async def test_a_second_run_is_rejected_while_one_is_in_progress(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        first = asyncio.create_task(w.collector.run_now())
        await asyncio.sleep(0)
        assert not await w.collector.run_now()
        assert await first


@pytest.mark.slow
async def test_collections_run_periodically_without_a_request(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await w.write(1, listed=False)
        await asyncio.sleep(nominal(w.server.settings.gc_wait_ms) / 1000 + 1)
        assert (w.held(), w.collector.status().counters.runs) == ({1}, 1)
        await asyncio.sleep(w.collector.policy.grace_s)
        assert not w.held()


async def test_a_run_that_the_metadata_store_failed_is_repeated_soon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def paused(_self: GarbageLedgerFinder, _local: object) -> None:
        raise MetadataUnreachableError("no answer")

    async with world(tmp_path, gcWaitTime="600000") as w:
        with monkeypatch.context() as patch:
            patch.setattr(GarbageLedgerFinder, "find_missing", paused)
            await w.collector.run_now()
            assert w.collector.status().error == "ledgers: no answer"
        await asyncio.sleep(6)
        assert (w.collector.status().error, w.collector.status().counters.runs) == (None, 2)


async def test_a_corrupt_log_is_named_in_the_status(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await w.write(1, count=20)
        await w.flush()
        path = tmp_path / "ledgers" / "current" / "0.log"
        data = bytearray(path.read_bytes())
        data[:20] = data[1100:1120] = b"\xee" * 20
        data[-40:] = b"\xee" * 40
        data[1024:1044] = b"\xee" * 20
        path.write_bytes(bytes(data))
        await w.collector.run_now()
        assert list(w.collector.status().damaged) == [path]
        assert path.exists()
        path.rename(tmp_path / "taken-away")
        await w.collector.run_now()
        assert w.collector.status().damaged == {}


@pytest.mark.parametrize(
    "overrides",
    [
        {"minorCompactionThreshold": "0.8"},
        {"minorCompactionInterval": "86400"},
        {"minorCompactionInterval": "599"},
        {"majorCompactionThreshold": "1.5"},
    ],
)
def test_thresholds_that_contradict_each_other_are_refused(overrides: dict[str, str]) -> None:
    with pytest.raises(BadInputError):
        load_bookie_settings(None, overrides)


@pytest.mark.parametrize("key", ["minorCompactionThreshold", "majorCompactionInterval"])
def test_zero_or_less_turns_a_compaction_off(key: str) -> None:
    contradiction = {"minorCompactionInterval": "86400", "majorCompactionInterval": "86400"}
    with pytest.raises(BadInputError, match="CompactionInterval"):
        load_bookie_settings(None, contradiction)
    load_bookie_settings(None, contradiction | {key: "-1"})
