"""A bookie reclaims the parts of abandoned copies, and rarely reads the metadata of all its ledgers."""

import asyncio
import random
from unittest.mock import patch

import pytest

from bkctl.errors import MetadataStoreError
from bkctl.formats import request_v2 as v2
from bkctl.metadata.copies import CopyRecords
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.server.gc.copy_watch import CopyWatch
from bkctl.server.gc.ledger_deletion import LedgerDeletion
from bkctl.server.gc.searches import SearchBackoff
from tests.unit.server.gc.filling_world import bookie_on_small_disks
from tests.unit.server.gc_world import ME, described, world

pytestmark = pytest.mark.simulated

QUIET = {"diskCheckInterval": "60000", "flushInterval": "600000"}


async def copied(w, metadata, entry_ids, *, is_recorded=True):
    ledger_id = await w.create(metadata)
    await w.add(ledger_id, entry_ids, v2.RECOVERY_ADD)
    if is_recorded:
        await CopyRecords(w.store.tree, w.store.root).add(ledger_id, ME, (0, 0), 1)
    return ledger_id


@pytest.mark.slow
async def test_a_part_is_deleted_beside_a_lost_bookie_unless_an_entry_has_no_other_replica(tmp_path):
    chance, expected, outcomes = random.Random(0), set(), set()
    async with world(tmp_path) as w:
        for number in range(40):
            ensemble = [f"b{number}-{index}" for index in range(chance.randint(2, 4))]
            metadata = described(
                ensemble, last=chance.randint(8, 11), write_quorum=chance.randint(2, len(ensemble))
            )
            schedule, lost = RoundRobinSchedule.of(metadata), chance.randrange(len(ensemble))
            is_recorded, is_complete = chance.random() < 0.5, chance.random() < 0.4
            held = [*schedule.stored_on(lost, 0, metadata.last_entry_id + 1 if is_complete else 5)]
            bad = {(chance.choice(ensemble), chance.randrange(8)) for _ in range(3)}
            chance.choice([w.others.down, w.others.empty]).add(ensemble[lost])
            chance.choice([w.others.missing, w.others.corrupt]).update(bad)
            is_last = any(
                all(i == lost or (ensemble[i], n) in bad for i in schedule.write_set(n)) for n in held
            )
            is_last |= any(
                all(i == lost or (ensemble[i], n) in w.others.missing for i in schedule.write_set(n))
                for n in range(8)
            )
            ledger_id = await copied(w, metadata, held, is_recorded=is_recorded)
            if is_last or (is_complete and not is_recorded):  # the latter is a moved replica
                expected.add(ledger_id)
            outcomes.add((is_last, is_complete, is_recorded))
        assert await w.collect() is None
        assert (w.held(), len(outcomes)) == (expected, 8)


@pytest.mark.parametrize("lists", [True, False], ids=["lists", "no lists"])
async def test_the_log_of_a_part_is_freed_once_every_entry_of_its_ledger_is_available(tmp_path, lists):
    async with world(tmp_path) as w:
        w.others.have_lists, w.others.down, w.others.missing = lists, {"a"}, {("b", 8)}
        part, collector = await copied(w, described("ab", last=9), range(5)), w.server.collector
        await w.server.flush()
        await collector.run_now(force=True)
        assert (w.held(), collector.status().kept_logs) == ({part}, ())
        w.others.missing.clear()
        await collector.run_now(force=True)
        assert (w.held(), collector.status().kept_logs) == (set(), ())
        assert collector.status().counters.reclaimed_bytes > 0


@pytest.mark.system
@pytest.mark.parametrize("interval_ms", [None, "86400000", "0"])
async def test_an_abandoned_part_goes_a_grace_period_after_the_last_attempt(tmp_path, interval_ms):
    async with world(tmp_path, gcOverreplicatedLedgerWaitTime=interval_ms, gcWaitTime="70000", **QUIET) as w:
        w.others.down.add("a")
        part = await copied(w, described("ab", last=9), range(5))
        finished = await copied(w, described([ME, "b"], last=4), range(5))
        await asyncio.sleep(100)
        assert await w.store.underreplication.lock(part, "worker")
        await asyncio.sleep(150)
        await w.store.underreplication.unlock(part)
        await asyncio.sleep(60)
        assert w.held() == {part, finished}
        await asyncio.sleep(150)
        recorded = await CopyRecords(w.store.tree, w.store.root).ledgers()
        assert (w.held(), recorded) == (
            ({part, finished},) * 2 if interval_ms == "0" else ({finished}, set())
        )


@pytest.mark.system
@pytest.mark.parametrize("failing", ["lock", "unlock"])
async def test_a_failure_of_the_store_leaves_no_replication_lock(tmp_path, failing):
    async with world(tmp_path, gcOverreplicatedLedgerWaitTime="86400000", gcWaitTime="70000", **QUIET) as w:
        await w.written(described("ab", last=2))
        locks = w.server.store.underreplication
        lock = locks.lock

        async def fail(*arguments):
            if failing == "lock":
                await lock(*arguments)
            raise MetadataStoreError("the connection was lost")

        with patch.object(locks, failing, side_effect=fail) as failed:
            await w.server.collector.run_next(force=True)
        assert failed.called
        await asyncio.sleep(150)
        assert not await locks.locked()


async def test_a_replication_lock_reveals_moves_even_after_its_release(tmp_path):
    async with world(tmp_path) as w:
        watch, locks = CopyWatch(w.store, ME, lambda _: False), w.store.underreplication
        assert not (await watch.poll()).has_moves
        assert await locks.lock(1, "worker")
        await locks.unlock(1)
        assert [(await watch.poll()).has_moves for _ in range(2)] == [True, False]


def test_the_backoff_grows_until_a_search_finds_replicas_and_is_limited_by_moves():
    backoff, factors = SearchBackoff(), []
    for has_found, has_moves in (False, False), (False, True), (False, False), (True, False):
        backoff.begin()
        if has_moves:
            backoff.note_moves()
        backoff.end(has_found=has_found)
        factors.append(backoff.factor)
    assert factors == [4, 8, 64, 1]


@pytest.mark.system
@pytest.mark.parametrize(
    ("interval_ms", "elapsed_s", "searches"),
    [(None, 200, 1), ("86400000", 100, 1), pytest.param(None, 1800, 3, marks=pytest.mark.long)],
)
async def test_searches_under_pressure_obey_the_setting_or_back_off_until_replicas_move(
    tmp_path, interval_ms, elapsed_s, searches
):
    with patch.object(
        LedgerDeletion, "find_moved", autospec=True, side_effect=LedgerDeletion.find_moved
    ) as search:
        async with bookie_on_small_disks(tmp_path, gcOverreplicatedLedgerWaitTime=interval_ms, **QUIET) as w:
            ledger_id = await w.written(described([ME], last=2))
            w.volumes[0].fill_to(0.92)
            await asyncio.sleep(elapsed_s)
            assert search.call_count == searches
            assert await w.store.underreplication.lock(ledger_id, "worker")
            await w.rewrite(ledger_id, described("a", last=2))
            await w.store.underreplication.unlock(ledger_id)
            await asyncio.sleep(120)
            assert w.held() == ({ledger_id} if interval_ms else set())
