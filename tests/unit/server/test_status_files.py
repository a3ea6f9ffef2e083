"""With persistBookieStatusEnabled, an operator's read-only request outlasts the process."""

import errno

import pytest

from bkctl.errors import RefusedError
from bkctl.server.read_only_remedies import LASTING_OPERATOR
from tests.support.embedded_bookie import running_bookie
from tests.support.polling import eventually_async
from tests.support.small_disks import MIB, SMALL_RESERVES, small_disks
from tests.unit.server.directories.helpers import Site

pytestmark = pytest.mark.slow

ENABLED = {"persistBookieStatusEnabled": "true"}


def status(site, number):
    return site.disks[number] / "current/BOOKIE_STATUS"


async def starts_read_only(site, **settings):
    async with site.bookie(**settings) as server:
        assert (server.bookie_id in await server.store.registration.readonly()) == server.bookie.read_only
        return server.bookie.read_only


async def test_a_request_holds_until_it_is_reverted(tmp_path):
    site = Site(tmp_path, **ENABLED)
    async with site.bookie() as server:
        await server.mode.set_read_only(True)
    assert not await starts_read_only(site, persistBookieStatusEnabled="false")
    assert await starts_read_only(site)
    async with site.bookie() as server:
        assert (server.mode.policy.reasons, server.bookie.high_priority_writes) == ({LASTING_OPERATOR}, True)
        await server.mode.set_read_only(False)
        assert not server.bookie.read_only
    assert not await starts_read_only(site)


async def test_nothing_is_recorded_by_default(tmp_path):
    site = Site(tmp_path)
    async with site.bookie() as server:
        await server.mode.set_read_only(True)
    assert not status(site, 0).exists()


@pytest.mark.parametrize(
    ("first", "second", "read_only"),
    [
        ("1,READ_ONLY,2,true", "1,READ_WRITE,1,false", True),
        ("1,READ_ONLY,1,true", "1,READ_WRITE,2,false", False),
        ("1,READ_ONLY,2,false", "1,READ_ONLY,2,false", False),  # a full disk under Apache BookKeeper
        ("corrupt", "1,READ_ONLY,9999999999999", True),  # from a clock that was ahead
    ],
)
async def test_the_newest_record_applies_and_replaces_the_others(tmp_path, first, second, read_only):
    site = Site(tmp_path, **ENABLED)
    await starts_read_only(site)
    status(site, 0).write_text(first)
    status(site, 1).write_text(second)
    async with site.bookie() as server:
        assert server.bookie.read_only == read_only
        assert status(site, 0).read_text() == status(site, 1).read_text()
        assert ("READ_ONLY" in status(site, 0).read_text()) == read_only
        site.fs.unwritable = {str(status(site, 1))}
        await server.mode.set_read_only(not read_only)
    assert await starts_read_only(site) != read_only


async def test_other_reasons_do_not_outlast_their_cause(tmp_path):
    with small_disks() as fs:
        volume = fs.mount(tmp_path / "disk-0", 100 * MIB)
        site = Site(tmp_path, 1, **ENABLED | SMALL_RESERVES)
        async with running_bookie(tmp_path, metadata=site.metadata, fs=fs, **site.settings) as server:
            volume.fill_to(0.99)
            await server.disk_checks.check()
            await server.mode.set_read_only(True)
            await server.mode.set_read_only(False)
            assert server.bookie.read_only
    assert await starts_read_only(site, forceReadOnlyBookie="true")
    assert not await starts_read_only(site)


async def test_a_request_that_cannot_be_recorded_applies_and_is_reported(tmp_path):
    site = Site(tmp_path, **ENABLED)
    async with site.bookie() as server:
        site.fs.unwritable, site.fs.number = {"BOOKIE_STATUS"}, errno.ENOSPC
        with pytest.raises(RefusedError, match="a restart may revert it"):
            await server.mode.set_read_only(True)
        assert server.bookie_id in await server.store.registration.readonly()


async def test_a_directory_that_comes_online_receives_the_record(tmp_path):
    site = Site(tmp_path, **ENABLED)
    async with site.bookie() as server:
        await server.directory_manager.take_offline(0, "test")
        await server.mode.set_read_only(True)
        assert "READ_WRITE" in status(site, 0).read_text()
    async with site.bookie() as server:
        assert server.bookie.read_only
        site.replace_disk(0)
        await server.directory_manager.bring_online(0)
        await eventually_async(
            lambda: status(site, 0).exists() and "READ_ONLY" in status(site, 0).read_text()
        )
