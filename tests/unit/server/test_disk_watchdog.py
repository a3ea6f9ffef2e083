"""The watchdog and the stop check see the progress of real journal threads."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from bkctl.client.transport.handshake import NO_CREDENTIALS
from bkctl.client.transport.pool import BookiePool
from bkctl.operations.bookies.stop_check import _find_unresponsive
from bkctl.runtime.cpu_limit import CpuLimit
from bkctl.server.disk_watchdog import JournalProgress, SyncLatency
from bkctl.storage.fs import NativeFs, OsFs
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.statistics import JournalStatistics
from bkctl.storage.journal.writer import Journal
from tests.support.embedded_bookie import Wire, add
from tests.support.polling import eventually, eventually_async
from tests.unit.admin.harness import administered_bookie

pytestmark = pytest.mark.fault("F68")


@pytest.mark.parametrize("sync_data", [True, False])
@pytest.mark.parametrize("fs", [OsFs, NativeFs])
def test_every_kind_of_append_is_eventually_counted_as_synced(tmp_path, fs, sync_data):
    settings = JournalSettings(directory=tmp_path, sync_data=sync_data, sync_interval_ms=10)
    journal = Journal(settings, fs(), completed=lambda _: None, failed=lambda _: None)
    journal.start(1)
    for parts, deferred in [([b"plain"], False), ([b"deferred"], True), ([], False), ([b"plain"], False)]:
        journal.append(parts, None, deferred=deferred)
        eventually(lambda: journal.synced == journal.appended, "the sync")
    journal.end_file()
    journal.stop()
    assert journal.synced == 5


def test_a_journal_that_waits_for_space_is_not_stuck():
    journal = SimpleNamespace(appended=1, synced=0, waits_for_space=True, statistics=JournalStatistics())
    progress = JournalProgress(journal, 15, CpuLimit())
    for now_s in range(100):
        journal.waits_for_space = now_s < 90
        progress.sample(now_s)
        assert (progress.stuck, progress.unsynced_age_s) == (False, now_s)


def test_large_syncs_are_measured_per_mib():
    latency = SyncLatency(CpuLimit())
    for n in range(1, 10):
        latency.sample(n, n, n * 80_000_000, n * 16 << 20)
    assert latency.median_ms == 5


async def test_the_stop_check_counts_a_bookie_with_one_hung_journal_as_down(tmp_path, monkeypatch):
    async def unresponsive(timeout_ms):
        pool = BookiePool(
            server.store.addresses.locate, read_timeout_ms=timeout_ms, credentials=NO_CREDENTIALS
        )
        try:
            return [*(await _find_unresponsive(server.store, pool, frozenset([server.bookie_id]))).values()]
        finally:
            await pool.close()

    async def is_down():
        return await unresponsive(200) == ["its journal did not sync in time"]

    thawed = threading.Event()
    async with administered_bookie(tmp_path, journalDirectories=f"{tmp_path}/a,{tmp_path}/b") as server:
        monkeypatch.setattr(OsFs, "fdatasync", lambda *_: thawed.wait())
        added = asyncio.create_task((await Wire.to(server)).ask(add(8, 0)))
        try:
            await eventually_async(is_down, "the verdict")
        finally:
            thawed.set()
        assert (await added).rc == 0
        assert await unresponsive(60_000) == []
