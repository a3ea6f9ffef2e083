"""A bookie and a metadata store that goes back in time, by accident or by a restore."""

import asyncio
import shutil
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pytest

from bkctl.errors import BookieExitCode, BookieStartError, RefusedError
from bkctl.formats import request_v2 as v2
from bkctl.formats.bookie_history import GENERATION_NAME
from bkctl.formats.ledger_identity import is_from_metadata
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.api import SessionState
from bkctl.metadata.generations import mark_restored, timeline_path
from bkctl.metadata.ledgers import LedgerManager
from bkctl.server.rollback import history_writer
from bkctl.server.rollback.store_check import OlderStoreError
from bkctl.server.store_guard import StoreGuard
from bkctl.types import BookieId, LedgerId
from tests.support.embedded_bookie import KEY
from tests.support.polling import eventually_async
from tests.unit.server.gc_world import ME, World, body, described, world

pytestmark = [pytest.mark.simulated, pytest.mark.slow]

UNKNOWN = "EUNKNOWNLEDGERSTATE"
OPEN_HERE = described([ME, "b"])


async def backup(w: World) -> Any:
    """The store's content, with every new ledger already counted in the generation."""
    await w.server.guard.advance()
    return w.snapshot()


async def restore(w: World, snapshot: Any) -> None:
    """Stop the bookie, and leave the store as `metadata restore` does: without a timeline, but marked."""
    await w.stop()
    w.go_back(snapshot)
    for path in sorted(snapshot, reverse=True):
        if path.startswith(timeline_path(w.store.root)):
            w.nodes._delete(path, -1)
    await mark_restored(w.store.tree, w.store.root)


async def crash(w: World) -> None:
    """Stop the bookie without a last generation."""
    with patch.object(w.server.guard, "close"):
        await w.stop()


def created_later(w: World, ledger_id: LedgerId) -> None:
    w.nodes._nodes[w.store.ledgers._path(ledger_id)].ctime_ms += 60_000


def reconnect(w: World) -> None:
    for state in (SessionState.SUSPENDED, SessionState.CONNECTED):
        w.server.guard._session_changed(state)


# -- detection ---------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("ledger_id", [None, 1 << 40], ids=["generated id", "explicit id"])
async def test_a_bookie_refuses_a_store_from_before_its_latest_ledger(
    tmp_path: Path, ledger_id: int | None
) -> None:
    async with world(tmp_path) as w:
        older, before = w.snapshot(), w.server.guard.history.record
        await w.written(OPEN_HERE, ledger_id=ledger_id)
        await eventually_async(lambda: w.server.guard.history.record != before)
        await crash(w)
        current = w.snapshot()
        w.go_back(older)
        for _ in range(3):  # the id counter catches up
            await w.create(described("a"))
        for _ in range(2):
            with pytest.raises(
                OlderStoreError, match=r"older than the data of bookie-1.*gc accept-store"
            ) as info:
                await w.start()
        assert info.value.exit_code == BookieExitCode.METADATA
        assert await w.generations.refusing_bookies() == [ME]
        w.go_back(current)
        await w.start()
        assert (len(w.held()), w.retained()) == (1, set())


@pytest.mark.parametrize("removal", ["deleted", "given away"])
async def test_a_bookie_refuses_a_store_from_before_its_latest_deletion(tmp_path: Path, removal: str) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(OPEN_HERE)
        older = await backup(w)
        if removal == "deleted":
            await w.store.ledgers.delete(ledger_id)
        else:
            await w.rewrite(ledger_id, described("ab", last=2))
        await w.collect()
        await crash(w)
        w.go_back(older)
        with pytest.raises(OlderStoreError):
            await w.start()


@pytest.mark.parametrize("occasion", ["reconnect", "collection", "new ledger"])
async def test_a_running_bookie_stops_and_deletes_nothing(tmp_path: Path, occasion: str) -> None:
    async with world(tmp_path) as w:
        older = w.snapshot()
        ledger_id = await w.written(OPEN_HERE)
        await w.server.guard.advance()
        w.go_back(older)
        if occasion == "reconnect":
            reconnect(w)
        elif occasion == "collection":
            assert "older than the data" in str(await w.collect())
        else:
            await w.written(OPEN_HERE, ledger_id=77)
        assert isinstance(await asyncio.wait_for(w.server.failed, 60), OlderStoreError)
        await w.collect()
        assert ledger_id in w.held()


async def test_a_store_that_goes_back_during_a_collection_deletes_nothing(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        older = w.snapshot()
        ledger_id = await w.written(OPEN_HERE)
        await w.server.guard.advance()
        ranges = w.server.store.ledgers.ranges

        def going_back(*arguments: Any) -> Any:
            w.go_back(older)
            return ranges(*arguments)

        w.server.store.ledgers.ranges = going_back  # type: ignore[method-assign, assignment]
        assert "older than the data" in str(await w.collect())
        assert w.held() == {ledger_id}


async def test_a_store_that_goes_back_during_the_replay_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as w:
        older, resume = w.snapshot(), StoreGuard.resume
        await w.written(OPEN_HERE)
        await w.stop()

        async def going_back(*arguments: Any) -> None:
            w.go_back(older)
            await resume(*arguments)

        monkeypatch.setattr(StoreGuard, "resume", going_back)
        with pytest.raises(OlderStoreError):
            await w.start()


async def test_the_generation_is_written_rarely_and_once_more_at_the_stop(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        for _ in range(60):
            await w.written(OPEN_HERE, 1)
        generation = await w.generations.generation(BookieId(ME))
        assert 20 <= generation <= 22  # the first 20 need not wait
        await w.stop()
        assert await w.generations.generation(BookieId(ME)) == generation + 1


async def test_a_stop_records_a_generation_that_still_waits_for_a_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as w:
        older, guard = w.snapshot(), w.server.guard
        run_in, waiting = history_writer.run_in, asyncio.Event()

        async def first_save_waits(pool: Any, call: Any, *arguments: Any, **named: Any) -> Any:
            if call == guard.history.save_record and not waiting.is_set():
                waiting.set()
                await asyncio.Future()
            return await run_in(pool, call, *arguments, **named)

        monkeypatch.setattr(history_writer, "run_in", first_save_waits)
        await w.written(OPEN_HERE)
        await waiting.wait()
        await w.stop()
        w.go_back(older)
        with pytest.raises(OlderStoreError):
            await w.start()


@pytest.mark.real_machine
async def test_a_cancelled_update_holds_the_lock_until_its_write_ends(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        guard, writing, proceed = w.server.guard, threading.Event(), threading.Event()
        with patch.object(guard.history, "save_record", lambda _: (writing.set(), proceed.wait())):
            try:
                update = asyncio.create_task(guard.advance())
                await eventually_async(writing.is_set)
                update.cancel()
                for _ in range(20):  # a cancellation needs only a few iterations
                    await asyncio.sleep(0)
                assert not update.done()
                assert guard._lock.locked()
            finally:
                proceed.set()
            with pytest.raises(asyncio.CancelledError):
                await update


@pytest.mark.slow
@pytest.mark.parametrize("occasion", ["start", "reconnect"])
async def test_the_id_counter_reveals_ledgers_that_came_after_the_last_generation(
    tmp_path: Path, occasion: str
) -> None:
    checking = {"bkctl.checkFirstAdds": "true"}
    async with world(tmp_path, **checking) as w:
        await w.store.ledgers.delete(deleted := await w.written(OPEN_HERE))
        older = await backup(w)
        w.server.guard._raise_wanted = True  # as during the rate limit: no new ledger wakes the guard
        ledger_id = await w.written(OPEN_HERE)
        if occasion == "start":
            await crash(w)
            w.go_back(older)
            await w.start(**checking)
        else:
            w.go_back(older)
            reconnect(w)
        await w.server.guard.advance()
        assert (await w.wire.ask(v2.ReadRequest(0, ledger_id, 0))).rc == ResultCode.ETOOMANYREQUESTS.rc
        await w.collect()
        assert (w.held(), w.retained()) == (set(), {ledger_id})
        assert await w.create(OPEN_HERE) not in (deleted, ledger_id)


async def test_directories_without_a_record_start_and_collect(tmp_path: Path) -> None:
    """They come from an older release, or from Apache BookKeeper."""
    async with world(tmp_path) as w:
        kept, deleted = await w.written(OPEN_HERE), await w.written(OPEN_HERE)
        await w.store.ledgers.delete(deleted)
        await w.stop()
        (tmp_path / "ledgers" / "current" / GENERATION_NAME).unlink()
        await w.start()
        assert await w.collect() is None
        assert (w.held(), w.retained()) == ({kept}, set())


async def test_a_corrupt_record_refuses_the_start(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await w.stop()
        path = tmp_path / "ledgers" / "current" / GENERATION_NAME
        path.write_bytes(path.read_bytes()[:20] + b"\xff" + path.read_bytes()[21:])
        with pytest.raises(BookieStartError, match="bkctl-generation is corrupt"):
            await w.start()


# -- an accepted or restored store -------------------------------------------------------------------


@pytest.mark.slow
async def test_an_accepted_store_generates_no_id_that_is_in_use(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        older = w.snapshot()
        await w.generations.skip_ledger_ids(5_000)
        ledger_id = await w.written(OPEN_HERE)
        await w.stop()
        w.go_back(older)
        with pytest.raises(OlderStoreError):
            await w.start()
        await w.generations.accept_older_store()
        assert await w.generations.refusing_bookies() == []
        assert await w.create(OPEN_HERE) > ledger_id
        accepted = w.snapshot()
        await w.start()
        assert w.retained() == {ledger_id}
        await w.stop()
        w.go_back(accepted)  # an acceptance is good for one start
        with pytest.raises(OlderStoreError):
            await w.start()


async def test_long_ids_are_skipped_too(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await w.generations.skip_ledger_ids((2 << 32) + 5)
        assert await w.generations.next_ledger_id() == await w.create(OPEN_HERE) == (2 << 32) + 5


@pytest.mark.slow
@pytest.mark.parametrize("upgraded", [False, True], ids=["with a record", "without a record"])
async def test_ledgers_that_a_restored_store_lacks_are_retained_until_released(
    tmp_path: Path, upgraded: bool
) -> None:
    async with world(tmp_path, logSizeLimit="4096") as w:
        known = await w.written(OPEN_HERE)
        saved = await backup(w)
        unknown = await w.written(OPEN_HERE, 100)
        await restore(w, saved)
        if upgraded:
            (tmp_path / "ledgers" / "current" / GENERATION_NAME).unlink()
        await w.start()
        assert await w.create(OPEN_HERE) > unknown
        for _ in range(2):
            await w.server.collector.run_now(force=True)
            assert (w.held(), w.retained()) == ({known}, {unknown})
            assert w.server.collector.status().retained_ledgers == 1
            assert w.server.collector.status().counters.reclaimed_bytes == 0
            assert await w.read(known) == "EOK"
            assert await w.read(unknown) == await w.read(unknown, fencing=True) == UNKNOWN
            for flags in (0, v2.RECOVERY_ADD):
                assert (await w.wire.ask(v2.AddRequest(flags, KEY, body(unknown, 0)))).rc == ResultCode.EIO.rc
            await w.restart()
        with pytest.raises(RefusedError, match="retains 1 ledger, not 2"):
            await w.server.deletions.release(2)
        await w.server.deletions.release(1)
        await w.server.collector.run_now(force=True)
        assert w.server.collector.status().counters.reclaimed_bytes > 0
        await w.restart()
        assert (w.held(), w.retained(), await w.read(unknown)) == ({known}, set(), "ENOLEDGER")


async def test_a_newer_backup_brings_retained_ledgers_back(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        older = await backup(w)
        ledger_id = await w.written(OPEN_HERE)
        newer = await backup(w)
        await restore(w, older)
        await w.start()
        await w.server.collector.run_now(force=True)
        await restore(w, newer)
        await w.start()
        assert (w.retained(), await w.read(ledger_id, 2)) == (set(), "EOK")


async def test_an_id_that_was_reused_while_the_bookie_was_down_is_not_mixed(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        older = w.snapshot()
        ledger_id = await w.written(OPEN_HERE)
        await w.stop()
        w.go_back(older)
        new_client = LedgerManager(w.store.tree, w.store.root, w.store.layout)
        assert (await new_client.create(OPEN_HERE, creator_token=8))[0] == ledger_id
        created_later(w, ledger_id)
        await w.generations.accept_older_store()
        await w.start()
        assert (w.retained(), await w.read(ledger_id)) == ({ledger_id}, UNKNOWN)
        await w.server.deletions.release(1)
        assert [await w.read(ledger_id, fencing=each) for each in (False, True)] == ["ENOLEDGER", UNKNOWN]


@pytest.mark.slow
@pytest.mark.parametrize("history", ["deleted", "given away", "given away and deleted", "wiped"])
async def test_a_restored_open_ledger_whose_replica_is_gone_is_not_denied(
    tmp_path: Path, history: str
) -> None:
    async with world(tmp_path) as w:
        ledger_id, empty = await w.written(OPEN_HERE), await w.create(OPEN_HERE)
        saved = await backup(w)
        if history != "deleted":
            await w.rewrite(ledger_id, described("ab", last=2))
        if "given away" in history:
            await w.collect()
        if "deleted" in history:
            await w.store.ledgers.delete(ledger_id)
            await w.collect()
        if history == "wiped":
            await w.stop()
            shutil.rmtree(tmp_path)
            await w.store.cookies.delete(BookieId(ME))
            await w.start()
        assert ledger_id not in w.held()
        await restore(w, saved)
        await w.start()
        for _ in range(2):
            assert await w.read(ledger_id) == await w.read(ledger_id, fencing=True) == UNKNOWN
            assert await w.read(empty, fencing=True) == (UNKNOWN if history == "wiped" else "ENOENTRY")
            assert w.server.storage.needs_integrity_check()
            await w.restart()


@pytest.mark.slow
@pytest.mark.parametrize("removal", ["deleted", "given away"])
@pytest.mark.parametrize("content", ["nothing", "limbo", "indexed entries"])
async def test_only_a_ledger_that_never_had_an_entry_here_is_denied_after_its_removal(
    tmp_path: Path, removal: str, content: str
) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(described([ME]), 3 if content == "indexed entries" else 0)
        saved = await backup(w)
        await w.read(ledger_id, fencing=True)
        await w.restart()
        if content == "limbo":
            w.server.storage.directories[0].set_limbo(w.server.bookie.ledger(ledger_id))
        if removal == "deleted":
            await w.store.ledgers.delete(ledger_id)
        else:
            await w.rewrite(ledger_id, described("a", last=-1))
        await w.collect()
        assert w.held() == set()
        await restore(w, saved)
        await w.start()
        assert await w.read(ledger_id, fencing=True) == ("ENOLEDGER" if content == "nothing" else UNKNOWN)


async def test_a_bookie_that_lost_the_directory_with_its_record_still_retains_ledgers(tmp_path: Path) -> None:
    two = {"ledgerDirectories": f"{tmp_path}/first,{tmp_path}/second"}
    async with world(tmp_path, **two) as w:
        saved = await backup(w)
        await w.written(OPEN_HERE, ledger_id=1)
        await restore(w, saved)
        shutil.rmtree(tmp_path / "first")
        await w.start(**two, dataIntegrityChecking="true", dataIntegrityStampMissingCookies="true")
        assert w.retained() == {1}


async def test_a_start_with_an_index_that_lacks_a_retained_ledger_does_not_release_it(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        older = await backup(w)
        ledger_id = await w.written(OPEN_HERE)
        await restore(w, older)
        await w.start()
        await w.stop()
        with patch("bkctl.storage.index.LedgersIndex.records", return_value=[]):
            await w.start()
        assert (w.held(), w.server.storage.directories[0].retained) == (set(), {})
        await w.stop()
        await w.start()
        assert w.retained() == {ledger_id}


async def test_a_short_rollback_is_noticed_after_another_bookie_has_skipped_its_ids(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        older = await backup(w)
        w.server.bookie._on_new_ledger = lambda _ledger_id: None  # the crash comes before the next generation
        ledger_id = await w.written(OPEN_HERE)
        await crash(w)
        w.go_back(older)
        await w.generations.skip_lost_ids(ledger_id + 1)
        await w.start(**{"bkctl.checkFirstAdds": "true"})
        assert w.retained() == {ledger_id}


async def test_a_restore_stops_a_running_bookie_until_its_next_start(tmp_path):
    async with world(tmp_path) as w:
        older = await backup(w)
        ledger_id = await w.written(OPEN_HERE)
        await w.server.guard.advance()
        async with w.server.guard._lock:  # the bookie must not see the store between these steps
            w.go_back(older)
            await mark_restored(w.store.tree, w.store.root)
        assert "while the bookie ran; start it again" in await w.collect()
        assert isinstance(await asyncio.wait_for(w.server.failed, 60), OlderStoreError)
        assert await w.generations.refusing_bookies() == []
        await w.restart()
        assert await w.collect() is None
        assert w.retained() == {ledger_id}


async def test_disks_from_before_a_restore_retain_the_ledgers_that_the_store_lost(tmp_path):
    disks, copy = tmp_path / "disks", tmp_path / "copy"
    async with world(disks) as w:
        known = await w.written(OPEN_HERE)
        older = await backup(w)
        lost = await w.written(OPEN_HERE)
        await restore(w, older)
        shutil.copytree(disks, copy)
        await w.start()
        await w.stop()
        shutil.rmtree(disks)
        copy.rename(disks)
        await w.start()
        assert await w.collect() is None
        assert (w.held(), w.retained()) == ({known}, {lost})


async def identified(w, ledger_id):
    await eventually_async(lambda: is_from_metadata(w.server.storage.ledger(ledger_id).identity))


async def test_a_restored_ledger_does_not_get_the_entries_of_a_later_one_with_its_id(tmp_path):
    async with world(tmp_path) as w:
        ledger_id = await w.written(described([ME], last=2))
        saved = await backup(w)
        await w.store.ledgers.delete(ledger_id)
        await w.collect()
        await w.store.ledgers.create(OPEN_HERE, ledger_id, creator_token=8)
        await w.add(ledger_id, range(3))
        await identified(w, ledger_id)
        await restore(w, saved)
        await w.start()
        assert (w.retained(), await w.read(ledger_id)) == ({ledger_id}, UNKNOWN)
        await w.server.deletions.release(1)
        assert (await w.store.underreplication.read_marker(ledger_id)).replicas == (ME,)


async def test_a_ledger_that_was_recreated_after_a_restore_is_recognized(tmp_path):
    async with world(tmp_path) as w:
        await identified(w, ledger_id := await w.written(OPEN_HERE))
        await restore(w, await backup(w))
        created_later(w, ledger_id)
        await w.start()
        assert (w.retained(), await w.read(ledger_id)) == (set(), "EOK")


@pytest.mark.slow
@pytest.mark.parametrize("event", ["restart", "release"])
async def test_a_retained_ledger_is_served_again_if_an_undo_brings_it_back(tmp_path, event):
    async with world(tmp_path) as w:
        older = await backup(w)
        await identified(w, ledger_id := await w.written(OPEN_HERE))
        token = (await w.store.ledgers.read(ledger_id)).value.creator_token
        await restore(w, older)
        await w.start()
        await w.store.ledgers.create(OPEN_HERE, ledger_id, creator_token=token)
        assert w.retained() == {ledger_id}
        await (w.restart() if event == "restart" else w.server.deletions.release(1))
        assert (w.retained(), await w.read(ledger_id, 2)) == (set(), "EOK")
        assert not w.server.guard.history.was_handed_off(ledger_id)


async def test_mixed_entries_stay_retained_although_the_index_had_the_current_identity(tmp_path):
    async with world(tmp_path) as w:
        await identified(w, ledger_id := await w.written(OPEN_HERE))
        await w.server.retained.add_mixed(np.array([ledger_id]))
        await w.restart()
        assert (w.retained(), await w.read(ledger_id)) == ({ledger_id}, UNKNOWN)


async def test_a_fast_clock_does_not_hide_that_a_ledger_predates_a_restore(tmp_path):
    fast = replace(OPEN_HERE, ctime_ms=1 << 50)
    async with world(tmp_path) as w:
        before = await w.written(fast)
        await restore(w, await backup(w))
        await w.start()
        created_later(w, after := await w.create(fast))
        found = [(await w.store.ledgers.read(ledger_id)).value for ledger_id in (before, after)]
        assert [*map(w.server.guard.predates_a_restore, found)] == [True, False]
        without_ctime = [replace(metadata, ctime_ms=None) for metadata in found]
        assert [*map(w.server.guard.predates_a_restore, without_ctime)] == [True, True]
        assert [*map(w.server.guard.provably_predates_a_restore, without_ctime)] == [True, False]
