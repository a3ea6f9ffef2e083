"""Write caches that fill in quick succession share a log mark, which never lags far behind."""

import asyncio
import time
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.formats.small_files import LogMark
from bkctl.server.disk_monitor import DirectoryRole
from bkctl.server.start_stop import BookieServer
from bkctl.storage.fs import OsFs
from bkctl.storage.journal.files import read_last_marks
from tests.support.embedded_bookie import KEY, entry, running_bookie

pytestmark = pytest.mark.simulated

SMALL_CACHE = {"dbStorage_writeCacheMaxSizeMb": "4", "nettyMaxFrameSizeBytes": "1000000"}


def stored_mark(server: BookieServer) -> LogMark:
    return read_last_marks(OsFs(), server.storage.current_directories, 0, 1)


async def fill_cache(server: BookieServer) -> bool:
    """Cause one flush, and return whether it has advanced the log mark."""
    before, (directory,) = stored_mark(server), server.storage.directories
    for _ in range(2):
        stored = entry(7, directory.cached_last_entry(7) + 1) + bytes(600_000)
        assert server.bookie.store_replica(7, KEY, stored, lambda: None)
        await asyncio.sleep(0.05)
    assert (directory.active.used, directory.flushing) == (0, None)
    return stored_mark(server) > before


async def test_every_fourth_quick_flush_advances_the_mark(tmp_path: Path) -> None:
    async with running_bookie(tmp_path, **SMALL_CACHE) as server:
        assert [await fill_cache(server) for _ in range(8)] == 2 * [True, False, False, False]
        assert stored_mark(server) < server.journals[0].mark()
        await asyncio.sleep(1.1)
        assert stored_mark(server) == server.journals[0].mark()


async def test_a_flush_after_a_pause_or_a_new_journal_file_advances_the_mark(tmp_path: Path) -> None:
    async with running_bookie(tmp_path, **SMALL_CACHE) as server:
        assert await fill_cache(server)
        await asyncio.sleep(1.1)
        assert await fill_cache(server)
        server.journals[0].end_file()
        assert await fill_cache(server)
        assert not await fill_cache(server)


@pytest.mark.slow
@pytest.mark.parametrize("scarce", [None, DirectoryRole.JOURNAL, DirectoryRole.LEDGERS])
@pytest.mark.parametrize("cache_mib", [None, "24"], ids=["default", "set"])
async def test_a_stalled_cache_grows_unless_its_size_is_set_or_a_disk_lacks_the_space(
    tmp_path: Path, cache_mib: str | None, scarce: DirectoryRole | None
) -> None:
    async with running_bookie(tmp_path, dbStorage_writeCacheMaxSizeMb=cache_mib) as server:
        (directory,) = server.storage.directories
        server.disk_checks.apply(
            [
                replace(each, usable_bytes=each.reserve_bytes) if each.role is scarce else each
                for each in server.mode.policy.reports
            ]
        )
        assert server.bookie.store_replica(7, KEY, entry(7, 0), lambda: None)
        assert directory.rotate()
        for tick in range(100):
            directory.adjust_cache(time.monotonic() + tick / 100)
        assert (directory.active.capacity > 12 << 20) == (scarce is None and cache_mib is None)
