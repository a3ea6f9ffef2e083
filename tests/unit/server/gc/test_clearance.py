"""An index that does not know a ledger or an entry is no reason to discard it.

The tests change the index through the running bookie, so that no check at startup can notice it.
"""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, Mock, patch

import numpy as np
import pytest

from bkctl.errors import MetadataUnreachableError
from bkctl.formats.entry_log import file_name, pack_location
from bkctl.formats.index import entry_key
from bkctl.server.gc.clearance import ClearanceCheck
from bkctl.server.gc.ledgers import GarbageLedgerFinder
from bkctl.storage.entry_log import log_ids
from bkctl.storage.fs import OsFs
from tests.support.bookie_health import problems_of
from tests.unit.server.gc_world import ME, body, described, world

pytestmark = [pytest.mark.simulated, pytest.mark.slow]


def directory_of(w):
    return w.server.storage.directories[0]


def on_disk(w, ledger_id, entry_id=2):
    return any(
        body(ledger_id, entry_id) in log.read_bytes() for log in directory_of(w).directory.glob("*.log")
    )


async def drop_from_index(w, ledger_id):
    """Remove a ledger without a record, as both a wrong index and Apache BookKeeper's deletion do."""
    await w.restart()
    directory_of(w).delete_ledger(ledger_id)
    await w.restart()


async def collect(w):
    assert await w.server.collector.run_now(major=True)
    assert w.server.collector.status().error is None


async def beside_garbage(w, metadata):
    """Return a ledger of three entries in a closed log that is otherwise garbage."""
    ledger_id, garbage = await w.written(described([ME])), await w.written(described([ME]), 30)
    await w.rewrite(ledger_id, metadata)
    await w.store.ledgers.delete(garbage)
    await w.restart()
    return ledger_id, garbage


@pytest.mark.slow
@pytest.mark.fault("F58")
@pytest.mark.parametrize("last", [None, 2])
@pytest.mark.parametrize("with_live_ledger", [False, True])
async def test_a_ledger_that_the_index_lacks_is_kept_until_it_is_deleted(
    tmp_path, caplog, last, with_live_ledger
):
    async with world(tmp_path) as w:
        if with_live_ledger:
            await w.written(described([ME]))
        ledger_id, _ = await beside_garbage(w, described([ME], last=last))
        await drop_from_index(w, ledger_id)
        await collect(w)
        assert on_disk(w, ledger_id)
        assert w.server.collector.status().counters.deleted_logs == 0
        assert f"(ledger {ledger_id}: " in caplog.text
        assert f"(ledger {ledger_id}: " in problems_of(w.server)["ENTRY_LOGS_KEPT"]
        await w.store.ledgers.delete(ledger_id)
        await collect(w)
        assert "ENTRY_LOGS_KEPT" not in problems_of(w.server)
        assert not on_disk(w, ledger_id)
        assert w.server.guard.history.deleted(ledger_id)


@pytest.mark.slow
@pytest.mark.fault("F58")
@pytest.mark.parametrize("rewrite", [False, True])
@pytest.mark.parametrize("dangling", [False, True])
async def test_an_entry_that_a_stale_index_misses_is_kept_until_it_is_stored_again(
    tmp_path, dangling, rewrite
):
    async with world(tmp_path) as w:
        ledger_id, garbage = await beside_garbage(w, described([ME], last=2))
        directory = directory_of(w)
        (log_id,) = log_ids(directory.directory, OsFs())
        if dangling:
            directory._locations.put([entry_key(ledger_id, 2)], [pack_location(99, 1028)])
        else:
            directory._locations.delete_ledgers([ledger_id])
        if rewrite:
            directory.corruption.rewritable_logs.add(log_id)
        await collect(w)
        assert (directory.directory / file_name(log_id)).exists()
        await w.add(ledger_id, range(3))
        await w.server.checkpointer.checkpoint()
        await collect(w)
        assert not on_disk(w, garbage)
        assert await w.read(ledger_id, 2) == "EOK"


@pytest.mark.slow
@pytest.mark.parametrize("is_deleted", [True, False])
async def test_a_scheduled_compaction_is_repeated_only_if_a_clearance_releases_logs(tmp_path, is_deleted):
    clear, responds = GarbageLedgerFinder.clear, asyncio.Event()

    async def clear_slowly(finder, ledger_ids):
        await responds.wait()
        return await clear(finder, ledger_ids)

    async with world(tmp_path) as w:
        in_dead_log = await w.written(described([ME]))
        await w.restart()
        live, garbage = await w.written(described([ME])), await w.written(described([ME]), 30)
        for ledger_id in (in_dead_log, garbage):
            await drop_from_index(w, ledger_id)
        await w.stop()
        if is_deleted:
            await w.store.ledgers.delete(in_dead_log)
            await w.store.ledgers.delete(garbage)

        with patch.object(GarbageLedgerFinder, "clear", clear_slowly):
            await w.start(gcWaitTime="1000", minorCompactionInterval="0", majorCompactionInterval="30")
            await asyncio.sleep(35)
            assert on_disk(w, garbage)
            assert w.server.collector.status().counters.major_compactions == 1
            responds.set()
            await asyncio.sleep(5)
        assert on_disk(w, garbage) != is_deleted
        assert w.server.collector.status().counters.major_compactions == (2 if is_deleted else 1)
        assert await w.read(live) == "EOK"


async def test_an_earlier_deletion_does_not_cover_a_ledger_that_reuses_the_id(tmp_path):
    async with world(tmp_path) as w:
        ledger_id = await w.written(described([ME]))
        await w.store.ledgers.delete(ledger_id)
        await collect(w)
        await w.written(described([ME]), ledger_id=ledger_id)
        await drop_from_index(w, ledger_id)
        await collect(w)
        assert on_disk(w, ledger_id)


async def test_an_unrecorded_hand_off_is_collected_once_the_other_replicas_are_verified(tmp_path):
    async with world(tmp_path) as w:
        ledger_id, _ = await beside_garbage(w, described(["other"], last=2))
        await drop_from_index(w, ledger_id)
        w.others.corrupt.add(("other", 1))
        await collect(w)
        assert on_disk(w, ledger_id)
        w.others.corrupt.clear()
        await collect(w)
        assert not on_disk(w, ledger_id)


@pytest.mark.parametrize("have_lists", [False, True])
async def test_a_hand_off_under_a_stale_index_keeps_the_last_replica_of_an_entry(tmp_path, have_lists):
    async with world(tmp_path) as w:
        ledger_id, _ = await beside_garbage(w, described(["other"], last=2))
        directory_of(w)._locations.delete_ledgers([ledger_id])
        await w.add(ledger_id, range(2))
        w.others.have_lists, w.others.missing = have_lists, {("other", 2)}
        assert await w.collect() is None
        assert w.server.guard.history.was_handed_off(ledger_id)
        assert on_disk(w, ledger_id)
        w.others.missing.clear()
        await collect(w)
        assert not on_disk(w, ledger_id)


async def test_unindexed_entries_after_the_end_of_a_ledger_are_collected(tmp_path):
    async with world(tmp_path) as w:
        ledger_id, _ = await beside_garbage(w, described([ME], last=1))
        await drop_from_index(w, ledger_id)
        await w.add(ledger_id, range(2))
        await collect(w)
        assert not on_disk(w, ledger_id, 2)
        assert await w.read(ledger_id, 1) == "EOK"


async def test_a_ledger_that_both_the_index_and_a_restored_store_lack_is_kept_until_its_release(tmp_path):
    async with world(tmp_path) as w:
        ledger_id, _ = await beside_garbage(w, described([ME]))
        await drop_from_index(w, ledger_id)
        await w.store.ledgers.delete(ledger_id)
        w.server.guard._record = replace(w.server.guard._record, restore_ids=(1,))
        await collect(w)
        assert on_disk(w, ledger_id)
        assert w.server.retained.releasable.tolist() == [ledger_id]
        await w.server.deletions.release(1)
        await collect(w)
        assert not on_disk(w, ledger_id)
        assert not w.server.retained.releasable.size


@pytest.mark.parametrize("obstacle", ["is retained", "was restored", "cannot be verified"])
async def test_a_ledger_is_not_cleared_if_it_is_retained_restored_or_unverifiable(
    tmp_path, monkeypatch, obstacle
):
    async with world(tmp_path) as w:
        guard, ledger_id = w.server.guard, await w.create(described(["other"], last=2))
        replicas = Mock(missing_replica=AsyncMock(return_value=""))

        async def cleared():
            check = ClearanceCheck(w.server.deletions, w.server.storage, replicas, AsyncMock())
            await check.examine(ledger_id, exists=True)
            return (await check.finish()).tolist(), check.obstacle

        assert await cleared() == ([ledger_id], "")
        if obstacle == "is retained":
            guard.history.save_retained(np.array([ledger_id]))
        elif obstacle == "was restored":
            monkeypatch.setattr(guard, "predates_a_restore", lambda _: True)
        else:
            replicas = None
        ledger_ids, reason = await cleared()
        assert ledger_ids == []
        assert obstacle in reason


@pytest.mark.slow
@pytest.mark.parametrize("indexed", [True, False])
async def test_a_ledger_with_corrupt_metadata_is_kept(tmp_path, indexed):
    async with world(tmp_path) as w:
        ledger_id, _ = await beside_garbage(w, described([ME], last=2))
        if not indexed:
            await drop_from_index(w, ledger_id)
        w.nodes.find(w.store.ledgers._path(ledger_id)).data = b"corrupt"
        assert await w.collect() is None
        await collect(w)
        assert on_disk(w, ledger_id)


async def test_nothing_is_cleared_after_a_failed_listing(tmp_path):
    async with world(tmp_path) as w:
        ledger_id, _ = await beside_garbage(w, described([ME]))
        await drop_from_index(w, ledger_id)
        await collect(w)
        await w.store.ledgers.delete(ledger_id)
        with patch.object(w.server.store.ledgers, "ranges", side_effect=MetadataUnreachableError("down")):
            assert "down" in await w.collect()
        assert on_disk(w, ledger_id)
        assert "could not be verified" in problems_of(w.server)["ENTRY_LOGS_KEPT"]
        await collect(w)
        assert not on_disk(w, ledger_id)


async def test_a_ledger_that_was_deleted_after_the_listing_is_not_cleared_while_it_is_stored(tmp_path):
    async with world(tmp_path) as w:
        ledger_id = await w.written(described([ME]))
        await collect(w)
        await w.store.ledgers.delete(ledger_id)
        cleared, reason = await w.server.collector._shared.garbage.clear(np.array([ledger_id]))
        assert cleared.tolist() == []
        assert "the next garbage collection deletes it" in reason
        assert not w.server.guard.history.deleted(ledger_id)
