"""A disk that returns serves a ledger only if its id has not been reused, whatever a client's clock says."""

import asyncio
import shutil
from dataclasses import replace
from unittest.mock import AsyncMock, patch

import pytest

from bkctl.formats.ledger_identity import identity_of
from bkctl.runtime.timestamps import now_ms
from bkctl.server.life_cycle.ledger_identifier import LedgerIdentifier
from bkctl.storage.retained_journals import list_identities
from bkctl.types import DigestType, LedgerMetadata, Segment
from tests.support.embedded_bookie import Wire, add, entry, read
from tests.support.polling import eventually_async
from tests.unit.server.directories.helpers import ME, UNKNOWN, Site

pytestmark = [pytest.mark.slow, pytest.mark.fault("F56"), pytest.mark.simulated]

CLOSED = LedgerMetadata(1, 1, 1, (Segment(0, (ME,)),), digest_type=DigestType.DUMMY).with_closed(0, 7)
SLOW_CLOCK = replace(CLOSED, ctime_ms=1)
SERVED = entry(7, 0)
HOUR_MS = 3_600_000


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


async def create(server, metadata, token, *, node_offset_ms=0):
    """Give ledger 7 a new node. With the token 0, Apache BookKeeper has since updated it."""
    ledgers = server.store.ledgers
    if await ledgers.exists(7):
        await ledgers.delete(7)
    await ledgers.create(metadata, 7, creator_token=token or 99)
    if not token:
        await ledgers.write(7, metadata, 0)
    server.store.tree._store.find(ledgers._path(7)).ctime_ms += node_offset_ms


async def store_entry(server):
    assert (await (await Wire.to(server)).ask(add(7, 0))).rc == 0


async def identified(server):
    identity = identity_of((await server.store.ledgers.read(7)).value)
    await eventually_async(lambda: server.storage.ledger(7).identity == identity)


async def stored(server):
    response = await (await Wire.to(server)).ask(read(7, 0))
    return response.rc or response.entry


async def fail(site, server):
    site.fs.dead.add("disk-1")
    await server.isolation.isolate_failures()
    await eventually_async(lambda: server.directories.statuses[1].released)
    site.fs.dead.clear()


@pytest.mark.parametrize("disk", ["flushed", "unflushed", "empty"])
@pytest.mark.parametrize(("token", "expected"), [(1, SERVED), (2, UNKNOWN)], ids=["undo", "reuse"])
async def test_the_identity_decides_although_every_clock_suggests_otherwise(site, disk, token, expected):
    metadata = replace(CLOSED, ctime_ms=now_ms() + (HOUR_MS if token == 1 else -HOUR_MS))
    async with site.bookie() as server:
        await create(server, metadata, 1)
        await store_entry(server)
        await identified(server)
        if disk == "flushed":
            await server.flush()
        await fail(site, server)
        await create(server, metadata, token, node_offset_ms=HOUR_MS if token == 1 else -HOUR_MS)
    if disk == "empty":
        site.replace_disk(1)
    async with site.bookie() as server:
        await server.directory_manager.bring_online(1, keep_data=disk != "empty")
        assert await stored(server) == expected
        assert server.guard.history.retained.tolist() == [7] * (token == 2 and disk != "empty")
        if expected == SERVED:
            await eventually_async(lambda: not list_identities(site.fs, [site.root / "journal/current"]))


@pytest.mark.parametrize("evidence", ["earlier release", "Java client"])
@pytest.mark.parametrize(("recreated", "expected"), [(False, SERVED), (True, UNKNOWN)])
async def test_without_evidence_only_a_ledger_with_a_new_node_is_retained(
    site, monkeypatch, evidence, recreated, expected
):
    if evidence == "earlier release":
        monkeypatch.setattr(LedgerIdentifier, "run", AsyncMock())
    metadata, token = (CLOSED, 0) if evidence == "Java client" else (SLOW_CLOCK, 1)
    async with site.bookie() as server:
        await create(server, metadata, token)
        await store_entry(server)
        if evidence == "Java client":
            await identified(server)
        await server.directory_manager.take_offline(1, "test")
        if recreated:
            await create(server, metadata, token, node_offset_ms=HOUR_MS)
        await server.directory_manager.bring_online(1, keep_data=True)
        assert await stored(server) == expected
        if recreated:
            assert server.storage.directories[1].loader.load_last_entry_id(7) == 0  # nothing was deleted


@pytest.mark.fault("F54")
@pytest.mark.parametrize(("token", "expected"), [(1, SERVED), (2, UNKNOWN)], ids=["undo", "reuse"])
async def test_the_identity_decides_for_a_stale_disk(site, token, expected):
    async with site.bookie() as server:
        await create(server, SLOW_CLOCK, 1)
        await store_entry(server)
        await identified(server)
    shutil.copytree(site.disks[1], site.root / "snapshot")
    async with site.bookie() as server:
        await create(server, SLOW_CLOCK, token, node_offset_ms=HOUR_MS if token == 1 else 0)
    shutil.rmtree(site.disks[1])
    (site.root / "snapshot").rename(site.disks[1])
    async with site.bookie() as server:
        assert await stored(server) == expected


async def test_a_first_add_records_the_identity_without_another_read(site, monkeypatch):
    monkeypatch.setattr(LedgerIdentifier, "run", AsyncMock())
    async with site.bookie(**{"bkctl.checkFirstAdds": "true"}) as server:
        server.known_fences.suffice_for = lambda _: False  # however slow the machine is
        await create(server, CLOSED, 1)
        await store_entry(server)
        await identified(server)


@pytest.mark.parametrize("journal_format", ["5", "6"], ids=["as in Pulsar", "by default"])
async def test_an_identity_survives_a_crash_before_the_first_flush(site, monkeypatch, journal_format):
    monkeypatch.setattr(LedgerIdentifier, "run", AsyncMock())
    settings = {"bkctl.checkFirstAdds": "true", "journalFormatVersionToWrite": journal_format}
    async with site.bookie(**settings) as server:
        server.known_fences.suffice_for = lambda _: False  # however slow the machine is
        await create(server, CLOSED, 1)
        await store_entry(server)
        identity = identity_of((await server.store.ledgers.read(7)).value)
        server.failed.set_result(OSError("killed"))
    async with site.bookie(**settings) as server:
        assert server.storage.ledger(7).identity == identity


async def test_the_ledgers_of_an_earlier_release_are_identified_after_the_start(site, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(LedgerIdentifier, "run", AsyncMock())
        async with site.bookie() as server:
            await create(server, CLOSED, 1)
            await store_entry(server)
    async with site.bookie() as server:
        await identified(server)


@pytest.mark.parametrize("flushed", [True, False])
async def test_a_ledger_that_replaces_a_stored_one_gives_it_its_identity(site, flushed):
    """Its entries would otherwise be retained, on every bookie after a restore of the store."""
    async with site.bookie() as server:
        await create(server, CLOSED, 1)
        await store_entry(server)
        await identified(server)
        if flushed:
            await server.flush()
        await create(server, CLOSED, 2)
        await store_entry(server)
        await server.flush()
        await identified(server)


async def test_a_ledger_that_is_deleted_during_its_lookup_gets_no_identity(site):
    async with site.bookie() as server:
        await create(server, CLOSED, 1)
        with patch.object(server.guard, "verify", lambda: asyncio.sleep(5)):
            await store_entry(server)
            descriptor = server.storage.ledger(7)
            provisional = descriptor.identity
            await asyncio.sleep(2)
            server.bookie.delete_ledger(7)
            await asyncio.sleep(10)
        assert (server.storage.ledger(7), descriptor.identity) == (None, provisional)
