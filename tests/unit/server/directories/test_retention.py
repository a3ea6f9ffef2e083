"""The unflushed entries of an offline directory survive, and return only to their own ledger."""

import errno
import os
import time
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from bkctl.client.bookkeeper import client_over
from bkctl.client.settings import ClientSettings
from bkctl.errors import MetadataSerializationError, NoSuchLedgerOnMetadataServerError, RefusedError
from bkctl.formats.entry import Digester
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.operations.bookies.accept_loss import plan_loss_acceptance
from bkctl.runtime.timestamps import now_ms
from bkctl.server.directories import reused_ids
from bkctl.server.directories.retention import JournalRetention
from bkctl.server.life_cycle.ledger_identifier import LedgerIdentifier
from bkctl.storage.directory_record import read_copy
from bkctl.storage.disk_executor import DiskExecutor
from bkctl.storage.retained_journals import list_retained
from bkctl.types import DigestType, LedgerMetadata, Segment
from tests.support.embedded_bookie import KEY, Wire, add, entry, fence, metadata_store, read
from tests.support.polling import eventually_async
from tests.support.sweeps import sweep
from tests.unit.server.directories.helpers import EFENCED, ME, OFFLINE, ONLINE, UNKNOWN, Site, states
from tests.unit.server.scrub.cluster import flip

pytestmark = [pytest.mark.fault("F56"), pytest.mark.simulated]

OPEN = LedgerMetadata(1, 1, 1, (Segment(0, (ME,)),), digest_type=DigestType.DUMMY)
CLOSED = OPEN.with_closed(1, 14)
ENTRIES = [entry(7, 0), entry(7, 1)]


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path, 3, flushInterval="3600000", journalMaxBackups="0")


def retained(site):
    return list_retained(site.fs, [site.root / "journal/current"])


async def write(server, metadata=CLOSED, *, flush_first=False):
    await server.store.ledgers.create(metadata, 7, creator_token=1)
    wire = await Wire.to(server)
    assert (await wire.ask(add(7, 0))).rc == 0
    if flush_first:
        await server.flush()
    assert (await wire.ask(add(7, 1))).rc == 0


async def stored(server):
    wire = await Wire.to(server)
    responses = [await wire.ask(read(7, entry_id)) for entry_id in range(2)]
    return [response.rc or response.entry for response in responses]


async def fail(site, server, number=1):
    site.fs.dead.add(f"disk-{number}")
    await server.isolation.isolate_failures()
    await eventually_async(lambda: server.directories.statuses[number].released)
    site.fs.dead.clear()


def reject_links(monkeypatch, site, number):
    def link(_old, _new):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(site.fs, "link", link)


@pytest.mark.slow
@sweep("keep_data", [False, True])
@pytest.mark.parametrize("cause", ["failure", "command", "crash", "start", "no links"])
async def test_the_next_disk_receives_the_unflushed_entries_of_an_offline_directory(
    site, monkeypatch, cause, keep_data
):
    if cause == "no links":
        reject_links(monkeypatch, site, errno.EPERM)
    async with site.bookie() as server:
        await write(server)
        if cause == "command":
            site.fs.unwritable.add("disk-1")
            await server.directory_manager.take_offline(1, "test")
        elif cause != "start":
            await fail(site, server)
        if cause in ("crash", "start"):
            server._context.tasks.fail(OSError("killed"))
    site.fs.unwritable.clear()
    site.fs.dead.add("disk-1")
    async with site.bookie() as server:
        await fail(site, server, 0)
    async with site.bookie() as server:
        assert states(server) == [OFFLINE, OFFLINE, ONLINE]
        await eventually_async(lambda: len(retained(site)) == 1)  # restarts add nothing
        if not keep_data:
            site.replace_disk(1)
        await server.directory_manager.bring_online(1, keep_data=keep_data)
        assert await stored(server) == ENTRIES
        await eventually_async(lambda: not retained(site))


@pytest.mark.slow
@pytest.mark.real_machine
async def test_the_entries_of_a_hung_flush_are_retained(site):
    async with site.bookie() as server:
        await write(server)
        site.fs.hung.add("disk-1/current/0.log")
        try:
            await site.flush_past_timeout(server, 1)
        finally:
            site.fs.resumed.set()
        await eventually_async(lambda: server.directories.statuses[1].released)
        site.replace_disk(1)
        await server.directory_manager.bring_online(1)
        assert await stored(server) == ENTRIES


async def test_full_disks_release_nothing(site, monkeypatch):
    async with site.bookie() as server:
        await write(server)
        reject_links(monkeypatch, site, errno.ENOSPC)
        await fail(site, server)
        with pytest.raises(OSError, match="No space"):
            await server.flush()
    monkeypatch.undo()
    async with site.bookie() as server:
        site.fs.number, site.fs.unwritable = errno.ENOSPC, {".log"}
        with pytest.raises(RefusedError, match="No space"):
            await server.directory_manager.bring_online(1, keep_data=True)
        site.fs.unwritable.clear()
        await server.directory_manager.bring_online(1, keep_data=True)
        assert await stored(server) == ENTRIES


async def test_the_old_disk_is_completed_after_an_empty_one_was_tried(site):
    async with site.bookie() as server:
        await write(server, flush_first=True)
        await fail(site, server)
        old = site.replace_disk(1)
        await server.directory_manager.bring_online(1)
        assert await stored(server) == [UNKNOWN, ENTRIES[1]]
        assert await server.directories.retention.release(server.deletions)
        await fail(site, server)
        site.disks[1].rename(site.root / "spare")
        old.rename(site.disks[1])
        await server.directory_manager.bring_online(1, keep_data=True)
        assert await stored(server) == ENTRIES


async def test_a_record_with_a_wrong_digest_is_neither_stored_nor_denied(site):
    async with site.bookie() as server:
        await write(server, replace(CLOSED, digest_type=DigestType.CRC32C))
        await fail(site, server)
        await server.directory_manager.bring_online(1, keep_data=True)
        assert await stored(server) == [UNKNOWN, UNKNOWN]


@pytest.mark.parametrize("moved", [True, False])
async def test_files_are_released_when_no_ledger_needs_them(site, moved):
    async with site.bookie() as server:
        store, retention = server.store, server.directories.retention
        await write(server)
        await fail(site, server)
        await server.flush()
        marker = await eventually_async(lambda: store.underreplication.read_versioned_marker(7))
        assert await retention.release(server.deletions)
        if moved:
            elsewhere = replace(CLOSED, segments=(Segment(0, ("bookie-2",)),))
            await store.ledgers.write(7, elsewhere, (await store.ledgers.read(7)).version)
            assert await retention.release(server.deletions)
            await store.underreplication.unmark(7, marker.version)
        else:
            await store.ledgers.delete(7)
        await retention.release(server.deletions)
        assert retained(site) == []


async def recreate(server, **changes):
    """Give ledger 7 a new node, and move the directory's departure a minute into the past."""
    manager, raised_ms = server.directories, server.guard.raised_ms
    await eventually_async(lambda: time.time() * 1000 > raised_ms + 1)
    departure = manager.record.entries[1]
    manager.record = manager.record.with_entry(1, replace(departure, since_ms=departure.since_ms - 60_000))
    await server.store.ledgers.delete(7)
    await server.store.ledgers.create(replace(CLOSED, **changes), 7, creator_token=2)


@pytest.mark.slow
@pytest.mark.parametrize(("keep_data", "has_ctime"), [(True, True), (True, False), (False, True)])
async def test_a_reused_id_revives_no_entry(site, keep_data, has_ctime):
    async with site.bookie() as server:
        await write(server, flush_first=has_ctime)
        await fail(site, server)
        await recreate(server, ctime_ms=int(time.time() * 1000) if has_ctime else None)
        if not keep_data:
            site.replace_disk(1)
        await server.directory_manager.bring_online(1, keep_data=keep_data)
        assert await stored(server) == [UNKNOWN, UNKNOWN]
        await fail(site, server)
    async with site.bookie() as server:
        await server.directory_manager.bring_online(1, keep_data=True)
        assert await stored(server) == [UNKNOWN, UNKNOWN]
        assert server.guard.history.retained.tolist() == [7] * keep_data


async def test_a_reused_id_is_recognized_after_another_disk_has_served(site):
    async with site.bookie() as server:
        await write(server, flush_first=True)
        await fail(site, server)
        await recreate(server)
        old = site.replace_disk(1)
        await server.directory_manager.bring_online(1)
        await fail(site, server)
        site.disks[1].rename(site.root / "spare")
        old.rename(site.disks[1])
        await server.directory_manager.bring_online(1, keep_data=True)
        assert await stored(server) == [UNKNOWN, UNKNOWN]


async def test_a_jump_of_the_bookies_clock_is_not_mistaken_for_a_reused_id(site, monkeypatch):
    monkeypatch.setattr(LedgerIdentifier, "run", AsyncMock())  # an identity would decide
    async with site.bookie() as server:
        await write(server)
        await server.guard.advance()
        await fail(site, server)
        monkeypatch.setattr(reused_ids, "now_ms", lambda: now_ms() + 10**7)
        await server.directory_manager.bring_online(1, keep_data=True)
        assert await stored(server) == ENTRIES


@pytest.mark.slow
@pytest.mark.parametrize("metadata", [OPEN, CLOSED], ids=["open", "closed"])
async def test_an_offline_directory_counts_as_lost_only_if_the_operator_names_its_bookie(site, metadata):
    async with (
        site.bookie() as server,
        client_over(await metadata_store(site.metadata), ClientSettings()) as client,
    ):
        await write(server, metadata)
        await fail(site, server)
        with pytest.raises(RefusedError, match=r"directory that is offline.*--lost-bookie bookie-1"):
            await plan_loss_acceptance(client, 7, frozenset(), None)
        assert (await plan_loss_acceptance(client, 7, frozenset([ME]), None)).loss


async def test_the_next_disk_receives_the_highest_intact_explicit_lac(site):
    packets = [Digester(DigestType.CRC32C, b"").pack_lac(7, lac) for lac in (0, 2, 1, 3)]
    packets[3] = packets[3][:-4] + bytes(4)
    async with site.bookie() as server:
        await write(server, replace(CLOSED, digest_type=DigestType.CRC32C))
        wire = await Wire.to(server)
        for lac, packet in zip((0, 2, 1, 3), packets, strict=True):
            response = await wire.ask_v3(pb.WRITE_LAC, ledgerId=7, lac=lac, masterKey=KEY, body=packet)
            assert response.status == pb.EOK
        await fail(site, server)
        site.replace_disk(1)
        await server.directory_manager.bring_online(1)
        assert server.storage.ledger(7).explicit_lac == packets[1]


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["unreadable file", "corrupt metadata", "deletion disabled"])
async def test_files_are_kept_while_their_use_cannot_be_determined(site, cause):
    async with site.bookie() as server:
        await write(server)
        await fail(site, server)
        await server.flush()
    pool = DiskExecutor(1, "test")
    retention = JournalRetention(
        site.fs, pool, pool, [site.root / "journal"], lambda: server.directories.record
    )
    deletions = AsyncMock(may_delete=cause != "deletion disabled")
    guard = deletions.guard
    guard.history.record.restore_ids = ()
    deleted = guard.store.ledgers.read.side_effect = NoSuchLedgerOnMetadataServerError("deleted")
    if cause == "unreadable file":
        site.fs.dead.add("bkctl-retained")
    elif cause == "corrupt metadata":
        guard.store.ledgers.read.side_effect = MetadataSerializationError("corrupt")
    assert await retention.release(deletions)
    assert retained(site)
    site.fs.dead.clear()
    deletions.may_delete, guard.store.ledgers.read.side_effect = True, deleted
    assert not await retention.release(deletions)
    assert not retained(site)


async def test_a_fence_that_is_replayed_for_an_offline_directory_survives(site):
    async with site.bookie() as server:
        wire = await Wire.to(server)
        for ledger_id in (4, 7):  # without metadata, so that only the journal can restore the fence
            assert (await wire.ask(add(ledger_id, 0))).rc == 0
        assert (await wire.ask(fence(7))).rc == 0
        server._context.tasks.fail(OSError("killed"))
    site.fs.dead.add("disk-1")
    async with site.bookie() as server:
        assert read_copy(site.fs, site.disks[0] / "current").entries[1].fenced.tolist() == [7]
    site.fs.dead.clear()
    site.replace_disk(1)
    async with site.bookie() as server:
        await server.directory_manager.bring_online(1)
        wire = await Wire.to(server)
        assert [(await wire.ask(add(ledger_id, 1))).rc for ledger_id in (4, 7)] == [0, EFENCED]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["corrupt", "unreadable", "released"])
async def test_the_entries_that_a_retained_file_cannot_provide_are_not_denied(site, caplog, fault):
    async with site.bookie() as server:
        await write(server)
        # A later group commit proves that entry 1 is not part of a torn tail.
        assert (await (await Wire.to(server)).ask(add(6, 0))).rc == 0
        await fail(site, server)
        await server.flush()
        (file,) = retained(site)
        if fault == "corrupt":
            flip(file.path, file.path.read_bytes().index(ENTRIES[1]) - 4, 0x80)
        else:
            site.fs.number = errno.EIO if fault == "unreadable" else errno.ENOENT
            site.fs.dead.add(file.path.name)
        site.replace_disk(1)
        await server.directory_manager.bring_online(1)
        assert await stored(server) == [ENTRIES[0] if fault == "corrupt" else UNKNOWN, UNKNOWN]
        assert (f"must provide the rest of {file.path}" in caplog.text) == (fault != "released")


@pytest.mark.slow
async def test_retained_entries_may_exceed_the_write_cache(site):
    requests = [add(7, n, bytes([n + 1]) * size) for n, size in enumerate([400_000, 400_000, 900_000, 10])]
    async with site.bookie(dbStorage_writeCacheMaxSizeMb="64") as server:
        await server.store.ledgers.create(OPEN.with_closed(3, 1_700_010), 7, creator_token=1)
        wire = await Wire.to(server)
        assert [(await wire.ask(request)).rc for request in requests] == [0] * 4
        await fail(site, server)
    site.replace_disk(1)
    async with site.bookie(dbStorage_writeCacheMaxSizeMb="4") as server:
        assert server.storage.directories[0].active.capacity < 800_000
        await server.directory_manager.bring_online(1)
        wire = await Wire.to(server)
        assert [(await wire.ask(read(7, n))).entry for n in range(4)] == [each.body for each in requests]
