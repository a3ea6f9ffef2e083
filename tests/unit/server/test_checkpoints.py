"""Write caches that fill in quick succession share a log mark, which never lags far behind."""

import asyncio
from pathlib import Path

import pytest

from bkctl.formats.small_files import LogMark
from bkctl.server.lifecycle import BookieServer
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
