"""Apache BookKeeper cannot start on a bookie that has ledgers in limbo."""

import errno
import shutil

import pytest

from bkctl.formats.directory_record import RECORD_NAME
from bkctl.formats.journal import GUARD_NAME
from bkctl.server.integrity import preboot_check
from bkctl.storage.directory_record import read_copy
from bkctl.storage.fs import OsFs
from bkctl.types import LedgerId
from tests.support.polling import eventually_async
from tests.unit.server.directories.helpers import Site, create_ledger

pytestmark = pytest.mark.simulated


async def lose_a_disk(root, count):
    """Return a stopped bookie that has lost the only replica of ledger 2, which therefore stays in limbo."""
    site = Site(root, count, dataIntegrityChecking="true", dataIntegrityStampMissingCookies="true")
    async with site.bookie() as server:
        await create_ledger(server, 2, last=0)
    assert not is_guarded(site)
    shutil.rmtree(site.disks[0])
    return site


def is_guarded(site):
    journal = site.root / "journal/current"
    if not (journal / GUARD_NAME).exists():
        return False
    assert read_copy(OsFs(), journal).epoch  # without it, no release of bkctl would start
    return True


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2])
async def test_the_guard_file_stays_until_no_ledger_is_in_limbo(tmp_path, count):
    site = await lose_a_disk(tmp_path, count)
    for _ in range(2):
        async with site.bookie() as server:
            assert server.storage.ledgers_in_limbo().tolist() == [2]
            assert is_guarded(site)
        assert is_guarded(site)
    (site.root / "journal/current" / GUARD_NAME).unlink()  # as an earlier release does when it starts
    async with site.bookie() as server:
        assert is_guarded(site)
        await server.store.ledgers.delete(LedgerId(2))
        server.bookie.delete_ledger(2)
        await eventually_async(lambda: not is_guarded(site))
    async with site.bookie():
        assert not is_guarded(site)


@pytest.mark.parametrize("count", [1, 2])
async def test_the_guard_file_exists_before_an_empty_disk_gets_its_cookie(tmp_path, count, monkeypatch):
    site = await lose_a_disk(tmp_path, count)
    stamp_cookies, seen = preboot_check.stamp_cookies, []

    async def observe(*arguments):
        seen.append(is_guarded(site))
        await stamp_cookies(*arguments)

    monkeypatch.setattr(preboot_check, "stamp_cookies", observe)
    async with site.bookie():
        assert seen == [True]


async def test_a_bookie_starts_without_space_for_the_guard_file(tmp_path, caplog):
    site = await lose_a_disk(tmp_path, 1)
    site.fs.number = errno.ENOSPC
    site.fs.unwritable.add(f"journal/current/{RECORD_NAME}")
    for _ in range(2):
        async with site.bookie():
            assert not is_guarded(site)
    assert f"cannot update {GUARD_NAME}" in caplog.text
    site.fs.unwritable.clear()
    async with site.bookie():
        assert is_guarded(site)
