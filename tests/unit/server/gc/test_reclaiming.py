"""Space returns by itself: sweeps and directories do not wait for each other, and effort follows pressure."""

import asyncio
import time
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from bkctl.formats import gc_schedule
from bkctl.formats import request_v2 as v2
from bkctl.server.gc.ledger_deletion import LedgerDeletion
from bkctl.server.gc.policy import CompactionType
from bkctl.server.gc.status import GcPhase
from bkctl.server.gc.thread import GcThread
from bkctl.server.saturation.rule import Resource
from tests.support.embedded_bookie import KEY, read
from tests.support.polling import eventually_async
from tests.support.small_disks import MIB
from tests.unit.server.gc.filling_world import ENTRY_BYTES, bookie_on_small_disks, delete, entry_of, write
from tests.unit.server.gc_world import described

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

SLOW = {"compactionRate": "1"}
LIVE, DEAD, OTHER = 2, 4, 6  # all in the first of two directories


async def assert_all_readable(w):
    for ledger_id, count in w.counts.items():
        for entry_id in range(count):
            assert (await w.wire.ask(read(ledger_id, entry_id))).entry == entry_of(ledger_id, entry_id)


def stored_entries(w, number=0):
    """Return how many entries the size of a directory's entry logs corresponds to."""
    logs = (w.volumes[number].root / "current").glob("*.log")
    return sum(path.stat().st_size for path in logs) // ENTRY_BYTES


async def start_compaction(w):
    """Leave logs that are half garbage, and return the task of a request that is compacting them."""
    await write(w, 40, LIVE, DEAD)
    await delete(w, DEAD)
    request = asyncio.create_task(w.server.collector.run_now(major=True))
    await eventually_async(lambda: w.server.collector.status().current_log is not None)
    return request


async def test_dead_logs_are_deleted_while_a_throttled_compaction_runs(tmp_path):
    async with bookie_on_small_disks(tmp_path, gcWaitTime="1000", **SLOW) as w:
        await write(w, 100, OTHER)
        request = await start_compaction(w)
        await delete(w, OTHER)
        await asyncio.sleep(2 + w.server.collector.policy.grace_s)
        assert stored_entries(w) < 100
        assert (w.server.collector.phase, request.done()) == (GcPhase.COMPACTING, False)
        await request
        assert (stored_entries(w), w.server.collector.status().error) == (40, None)
        await assert_all_readable(w)


@pytest.mark.parametrize("after_s", [0.1, 9, 20])
async def test_a_ledger_may_be_deleted_while_its_entries_are_being_copied(tmp_path, after_s):
    async with bookie_on_small_disks(tmp_path, gcWaitTime="1000", **SLOW) as w:
        request = await start_compaction(w)
        await asyncio.sleep(after_s)
        await delete(w, LIVE)
        await request
        await asyncio.sleep(2)
        status = w.server.collector.status()
        assert (stored_entries(w), status.error, status.damaged, status.skipped) == (0, None, {}, None)


async def test_directories_compact_at_the_same_time(tmp_path):
    async with bookie_on_small_disks(tmp_path, directories=2, **SLOW) as w:
        await write(w, 40, LIVE + 1, DEAD + 1)
        await delete(w, DEAD + 1)
        request, began_s = await start_compaction(w), time.monotonic()
        await request
        assert 39 < time.monotonic() - began_s < 45
        assert (stored_entries(w, 0), stored_entries(w, 1)) == (40, 40)


async def test_a_compaction_pass_ends_if_its_output_keeps_indexed_garbage(tmp_path):
    async with bookie_on_small_disks(tmp_path, **SLOW) as w, asyncio.timeout(100):
        collector = w.server.collector
        await write(w, 2, LIVE, DEAD, OTHER)
        await delete(w, DEAD)
        # A volume that has gone back in time can have the locations of a ledger without its record.
        with patch.object(w.server.storage.directories[0]._locations, "delete_ledgers"):
            for _ in range(2):
                await collector.run_now(force=True)
                assert (collector.status().counters.compacted_logs, stored_entries(w)) == (1, 6)
        await delete(w, OTHER)
        await collector.run_now(force=True)
        assert (collector.status().counters.compacted_logs, stored_entries(w)) == (2, 4)
        await assert_all_readable(w)


async def test_a_slow_verification_of_moved_replicas_delays_no_deletion(tmp_path):
    async with bookie_on_small_disks(tmp_path, gcWaitTime="1000", gcOverreplicatedLedgerWaitTime="1000") as w:
        released = asyncio.Event()
        w.others.during_read = released.wait
        moved = await w.written(described(["a"], last=2), ledger_id=1)
        await eventually_async(lambda: w.others.during_read is None)
        await write(w, 40, DEAD)
        await delete(w, DEAD)
        await asyncio.sleep(2)
        assert (w.held(), stored_entries(w) < 16) == ({moved}, True)
        released.set()
        await eventually_async(lambda: not w.held())


async def test_a_request_frees_dead_logs_before_it_has_verified_the_moved_replicas(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        w.others.during_read = asyncio.Event().wait
        await write(w, 40, DEAD)
        await w.written(described(["a"], last=2), ledger_id=1)
        await delete(w, DEAD)
        request = asyncio.create_task(w.server.collector.run_now())
        await asyncio.sleep(2)
        assert (stored_entries(w) < 16, request.done()) == (True, False)  # the newest log remains
        await w.stop()
        await request


@pytest.mark.parametrize("cause", ["nothing", "request", "pressure"])
async def test_moved_replicas_go_before_their_daily_search_if_there_is_a_cause(tmp_path, cause):
    async with bookie_on_small_disks(tmp_path) as w:
        moved = await w.written(described(["a"], last=2))
        if cause == "request":
            await w.server.collector.run_now()
        elif cause == "pressure":
            w.volumes[0].fill_to(0.92)
        await asyncio.sleep(90)
        assert w.held() == ({moved} if cause == "nothing" else set())


@pytest.mark.parametrize("interval_ms", ["0", "86400000"])
async def test_a_filling_disk_reports_the_moved_replicas_that_a_setting_keeps(tmp_path, interval_ms):
    async with bookie_on_small_disks(tmp_path, gcOverreplicatedLedgerWaitTime=interval_ms) as w:
        moved = await w.written(described(["a"], last=2))
        await w.server.flush()
        w.volumes[0].fill_to(0.92)
        await asyncio.sleep(150)
        (disk,) = (disk for disk in w.server.collector.status().disks if disk.obstacle)
        assert (w.held(), [*disk.sufficient_settings]) == ({moved}, ["gcOverreplicatedLedgerWaitTime"])


@pytest.mark.parametrize(
    ("settings", "usage", "is_compacted"),
    [
        ({}, 0.7, False),
        ({}, 0.88, True),
        ({}, 0.96, True),
        ({"gcWaitTime": "600000"}, 0.96, False),
        ({"majorCompactionInterval": "86400"}, 0.96, False),
        ({"isForceGCAllowWhenNoSpace": "false"}, 0.96, False),
        ({"isForceGCAllowWhenNoSpace": "true", "gcWaitTime": "600000"}, 0.96, True),
    ],
)
async def test_a_filling_disk_is_compacted_at_once_unless_a_setting_forbids_it(
    tmp_path, settings, usage, is_compacted
):
    async with bookie_on_small_disks(tmp_path, **settings) as w:
        await write(w, 40, LIVE, DEAD)
        await delete(w, DEAD)
        w.volumes[0].fill_to(usage)
        await asyncio.sleep(60)
        assert (stored_entries(w) < 80) == is_compacted
        assert w.server.bookie.read_only == (usage > 0.95 and not is_compacted)
        await assert_all_readable(w)


@pytest.mark.parametrize("is_requested", [False, True])
async def test_a_configured_suspension_stops_only_a_periodic_compaction(tmp_path, is_requested):
    schedules = {"gcWaitTime": "1000", "minorCompactionInterval": "0", "majorCompactionInterval": "100"}
    async with bookie_on_small_disks(tmp_path, isForceGCAllowWhenNoSpace="false", **schedules, **SLOW) as w:
        collector = w.server.collector
        await write(w, 40, LIVE, DEAD)
        await delete(w, DEAD)
        request = asyncio.create_task(collector.run_now(major=is_requested))
        await eventually_async(lambda: collector.status().current_log is not None, timeout_s=200)
        w.volumes[0].fill_to(0.92)
        await asyncio.sleep(2)
        assert collector.status().paused == {CompactionType.MAJOR: ["disk full"]}
        assert (collector.phase is GcPhase.COMPACTING) == is_requested
        await request
        assert (stored_entries(w), collector.status().error) == (40 if is_requested else 80, None)
        assert not [*tmp_path.rglob("*.compacting")]
        await assert_all_readable(w)


@pytest.mark.system
async def test_a_forced_request_awaits_the_major_pass_that_a_resume_allows(tmp_path):
    async with bookie_on_small_disks(tmp_path, minorCompactionThreshold="0.6", **SLOW) as w:
        collector = w.server.collector
        await write(w, 40, LIVE, DEAD)
        await delete(w, DEAD)
        collector.pause(minor=False)
        request = asyncio.create_task(collector.run_now(force=True))
        await eventually_async(lambda: collector.status().compaction is CompactionType.MINOR)
        collector.resume()
        await request
        assert (stored_entries(w), collector.status().counters.major_compactions) == (40, 1)


async def test_a_request_reports_that_the_round_before_it_was_stopped(tmp_path):
    async with bookie_on_small_disks(tmp_path, **SLOW) as w:
        collector = w.server.collector
        (await start_compaction(w)).cancel()
        request = asyncio.create_task(collector.run_next(minor=True))
        await asyncio.sleep(0.5)
        collector.pause(minor=False)
        await request
        assert collector.status().skipped.endswith("was stopped")


async def test_a_paused_compaction_is_not_started_by_pressure_or_by_a_request(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        await write(w, 40, LIVE, DEAD)
        await delete(w, DEAD)
        w.server.collector.pause()
        w.volumes[0].fill_to(0.92)
        await w.server.collector.run_now(force=True)
        await asyncio.sleep(60)
        assert (stored_entries(w), "gc resume" in w.server.collector.status().skipped) == (80, True)
        w.server.collector.resume()
        await eventually_async(lambda: stored_entries(w) < 80)


@pytest.mark.parametrize("journal_piece_bytes_min", ["0", "1"])
@pytest.mark.parametrize(("live", "options"), [(0, {}), (2, {"major": True}), (9, {"force": True})])
async def test_a_request_includes_the_newest_log(tmp_path, journal_piece_bytes_min, live, options):
    async with bookie_on_small_disks(
        tmp_path, **{"bkctl.journalPieceBytesMin": journal_piece_bytes_min}
    ) as w:
        await write(w, live, LIVE)
        await write(w, 3, DEAD)
        await delete(w, DEAD)
        await w.server.collector.run_now(**options)
        assert stored_entries(w) == live
        await assert_all_readable(w)


async def test_a_forced_collection_frees_the_repeated_entries_of_a_journal_file(tmp_path):
    async with bookie_on_small_disks(tmp_path, **{"bkctl.journalPieceBytesMin": "1"}) as w:
        await write(w, 1, LIVE)
        for _ in range(3):  # within one flush, so that the index never has the first two
            assert (await w.wire.ask(v2.AddRequest(0, KEY, entry_of(LIVE, 1)))).rc == 0
        w.counts[LIVE] = 2
        await w.server.flush()
        await w.server.collector.run_now(force=True)
        assert stored_entries(w) == 2
        await assert_all_readable(w)


async def after_deletions_on_an_almost_full_disk(w):
    """Leave 2 MiB until the bookie is read-only, and no garbage."""
    await write(w, 1, DEAD)
    await delete(w, DEAD)
    await w.server.collector.run_now()
    w.volumes[0].fill_to(0.92)
    await asyncio.sleep(1)


def throttled_s(w):
    return w.server.bookie.backpressure.waits.total_s(Resource.THROTTLE)


@pytest.mark.parametrize(("quiet_s", "waits"), [(30, True), (700, False)])
async def test_a_burst_waits_for_space_only_while_deletions_are_expected(tmp_path, quiet_s, waits):
    async with bookie_on_small_disks(tmp_path) as w:
        await after_deletions_on_an_almost_full_disk(w)
        await asyncio.sleep(quiet_s)
        await w.server.collector.collect()  # which finds nothing
        await asyncio.sleep(1)
        await write(w, 20, LIVE)
        assert (throttled_s(w) > 0) == waits


async def test_a_pause_during_one_search_does_not_delay_the_next(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        await after_deletions_on_an_almost_full_disk(w)
        await write(w, 1, LIVE)
        delete_missing, was_paused = LedgerDeletion.delete_missing, asyncio.Event()

        def paused(*arguments, **options):
            asyncio.get_running_loop().block(30)
            was_paused.set()
            return delete_missing(*arguments, **options)

        with patch.object(LedgerDeletion, "delete_missing", paused):
            await was_paused.wait()
        await asyncio.sleep(1)
        await delete(w, LIVE)
        await asyncio.sleep(30)
        assert w.server.collector.status().grace_ledgers or LIVE not in w.held()


async def test_adds_do_not_wait_for_the_disk_of_another_directory(tmp_path):
    async with bookie_on_small_disks(tmp_path, directories=2) as w:
        await after_deletions_on_an_almost_full_disk(w)
        await write(w, 40, LIVE + 1)
        assert throttled_s(w) == 0
        await write(w, 20, LIVE)
        assert throttled_s(w) > 0


@pytest.mark.parametrize(("cpu_share", "pause_s"), [(0.1, 0), (1, 15)])
async def test_adds_that_fit_do_not_wait_under_a_cpu_quota_or_after_a_pause(tmp_path, cpu_share, pause_s):
    async with bookie_on_small_disks(tmp_path) as w:
        loop, advance = asyncio.get_running_loop(), GcThread.advance

        def paused_advance(thread, steps):
            loop.block(pause_s if w.server.collector.status().current_log else 0)
            return advance(thread, steps)

        with patch.object(GcThread, "advance", paused_advance):
            await write(w, 40, LIVE, DEAD)
            await delete(w, DEAD)
            await w.server.collector.run_now(major=True)
        w.volumes[0].fill_to(0.86)
        loop.limit_cpu(cpu_share)
        await asyncio.sleep(2)
        await write(w, 16, OTHER)
        assert throttled_s(w) == 0


@pytest.mark.parametrize(("usage", "kept_entries"), [(0.85, 100), (0.96, 0)])
async def test_a_starting_bookie_deletes_at_once_only_if_it_is_full(tmp_path, usage, kept_entries):
    async with bookie_on_small_disks(tmp_path) as w:
        await write(w, 100, DEAD)
        await w.stop()
        await delete(w, DEAD)
        w.volumes[0].fill_to(usage)
        await w.start(**w.settings)
        await asyncio.sleep(1)
        assert stored_entries(w) == kept_entries


# -- schedules ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("stored", ["intact", "corrupt", "from the future"])
async def test_the_schedules_survive_restarts(tmp_path, stored):
    schedules = {"gcWaitTime": "60000", "minorCompactionInterval": "0", "majorCompactionInterval": "100"}
    async with bookie_on_small_disks(tmp_path, **schedules) as w:
        await write(w, 40, LIVE, DEAD)
        await delete(w, DEAD)
        path = w.volumes[0].root / "current" / gc_schedule.NAME
        for _ in range(4):  # each shorter than both intervals
            await asyncio.sleep(40)
            await w.stop()
            if stored == "corrupt":
                path.write_bytes(path.read_bytes()[::-1])
            elif stored == "from the future":
                path.write_bytes(gc_schedule.encode(gc_schedule.ScheduleTimes(*[1 << 60] * 4)))
            await w.start(**w.settings)
        assert stored_entries(w) == (40 if stored == "intact" else 80)
        await asyncio.sleep(130)
        assert stored_entries(w) == 40


# -- journals ----------------------------------------------------------------------------------------


def journal_files(w):
    return len([*w.journal_volume.root.glob("current/*.txn")])


@asynccontextmanager
async def never_read_only(w):
    modes = []
    w.server.mode.observers.append(lambda: modes.append(w.server.bookie.read_only))
    yield
    assert modes
    assert not any(modes)


@pytest.mark.parametrize("journal_mib_max", ["2", None])
async def test_a_journal_fits_a_volume_that_is_smaller_than_its_settings(tmp_path, journal_mib_max):
    async with bookie_on_small_disks(tmp_path, journal_mib=10, journalMaxSizeMB=journal_mib_max) as w:
        async with never_read_only(w):
            for _ in range(30):
                await write(w, 16, LIVE)
                await asyncio.sleep(0.1)
                assert w.journal_volume.used_bytes < 8 * MIB
        assert journal_files(w) > 1, "the backups that fit are kept"


async def test_adds_wait_for_slow_checkpoints_instead_of_filling_the_journal_volume(tmp_path):
    async with bookie_on_small_disks(tmp_path, journal_mib=10, diskCheckInterval="10") as w:
        await write(w, 0, LIVE)
        checkpoint = w.server.checkpointer.checkpoint

        async def slow_checkpoint(*args, **kwargs):
            await asyncio.sleep(2)
            return await checkpoint(*args, **kwargs)

        with patch.object(w.server.checkpointer, "checkpoint", slow_checkpoint):
            async with never_read_only(w):
                for entry_id in range(300):  # twice the volume, at up to 6 MiB/s
                    await w.wire.ask(v2.AddRequest(0, KEY, entry_of(LIVE, entry_id)))
                    await asyncio.sleep(0.01)


@pytest.mark.parametrize("is_running", [True, False])
async def test_backups_go_before_foreign_files_make_the_bookie_read_only(tmp_path, is_running):
    async with bookie_on_small_disks(tmp_path, journalMaxSizeMB="2") as w:
        await write(w, 250, LIVE)
        assert journal_files(w) == 6
        if not is_running:
            await w.stop()
        w.journal_volume.fill_to(0.99)
        if not is_running:
            await w.start(**w.settings)
        assert not w.server.bookie.read_only
        async with never_read_only(w):
            await asyncio.sleep(11)
        assert journal_files(w) == 1


async def test_a_large_journal_file_is_ended_when_its_disk_fills_up(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w, never_read_only(w):
        await write(w, 100, LIVE)
        assert journal_files(w) == 1
        w.journal_volume.fill_to(0.93)
        await asyncio.sleep(11)
        assert w.journal_volume.used_bytes - w.journal_volume.foreign_bytes < 2 * MIB
        await assert_all_readable(w)
