"""A directory that comes online denies nothing that it held, keeps its fences, and is restored."""

import shutil
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

from bkctl.autorecovery.components import replication_components
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import client_over
from bkctl.client.settings import ClientSettings
from bkctl.errors import RefusedError
from bkctl.formats.directory_record import DirectoryEntry, DirectoryRecord
from bkctl.formats.journal import GUARD_NAME
from bkctl.server.directories import join
from bkctl.storage.directory_record import write_copy
from bkctl.storage.fs import OsFs
from bkctl.types import LedgerId
from tests.support.embedded_bookie import Wire, add, entry, fence, metadata_store, read
from tests.support.polling import eventually_async
from tests.unit.server.directories.helpers import (
    EFENCED,
    EIO,
    ME,
    OFFLINE,
    ONLINE,
    RESTORING,
    UNKNOWN,
    Site,
    create_ledger,
    states,
)

pytestmark = pytest.mark.simulated

PATIENT = ClientSettings(add_timeout_ms=600_000, read_timeout_ms=600_000, connect_timeout_ms=600_000)
PAYLOADS = [b"entry %d" % number for number in range(20)]


@pytest.mark.fault("F50")
async def test_clients_continue_and_autorecovery_moves_the_replicas(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(site.bookie())
        await site.start_others(stack, 1)
        client = await stack.enter_async_context(client_over(await metadata_store(site.metadata), PATIENT))
        sizes = {"ensemble_size": 2, "write_quorum_size": 2, "ack_quorum_size": 2}
        writers = [await client.create_ledger(**sizes) for _ in range(4)]
        for writer in writers[:2]:  # the others are still empty when the directory fails
            await writer.append_many(PAYLOADS)
        await site.start_others(stack, 1, first=3)

        async def has_spare() -> bool:
            return len(await client.chooser.writable()) == 3

        await eventually_async(has_spare)
        site.fs.dead.add("disk-1")
        await server.isolation.isolate_failures()
        for writer in writers:
            await writer.append_many(PAYLOADS)
            await writer.close()
        kept, moved = ([w.ledger_id for w in writers if w.ledger_id % 2 == number] for number in range(2))
        parts = await stack.enter_async_context(replication_components(client, ReplicationThrottle(0)))
        markers = client.metadata.underreplication
        await eventually_async(lambda: markers.read_marker(moved[0]))
        assert await markers.lock(moved[0], "test")
        replicator = LedgerReplicator(client, parts.bookie_check, parts.fragment_replicator, grace_s=0)
        assert await replicator.replicate(moved[0]) is None
        for ledger_id in (*kept, *moved):
            metadata = (await client.metadata.ledgers.read(ledger_id)).value
            assert any(ME in segment.ensemble for segment in metadata.segments) == (ledger_id in kept)
            registered = await parts.bookie_check.registered()
            assert (await parts.checker.check(ledger_id, metadata, registered)).fragments == []


@pytest.mark.slow
@pytest.mark.parametrize("number", [0, pytest.param(1, marks=pytest.mark.real_machine)])
async def test_an_empty_directory_gets_its_entries_back(tmp_path: Path, number: int) -> None:
    site, guard = Site(tmp_path), tmp_path / "journal/current" / GUARD_NAME
    async with AsyncExitStack() as stack:
        await site.start_others(stack, 1)
        async with (
            site.bookie() as server,
            client_over(await metadata_store(site.metadata), PATIENT) as client,
        ):
            for _ in range(2):
                writer = await client.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=2)
                await writer.append_many(PAYLOADS)
                await writer.close()
            await server.directory_manager.take_offline(number, "test")
            await eventually_async(lambda: server.directories.statuses[number].released)
            assert guard.exists()
            old = site.replace_disk(number)
            await server.directory_manager.bring_online(number)
            await eventually_async(lambda: states(server) == [ONLINE, ONLINE] and not guard.exists())
        async with site.bookie() as server:
            wire = await Wire.to(server)
            for ledger_id in (writer.ledger_id - 1, writer.ledger_id):
                for entry_id, payload in enumerate(PAYLOADS):
                    assert (await wire.ask(read(ledger_id, entry_id))).entry.endswith(payload)
        shutil.rmtree(site.disks[number])
        old.rename(site.disks[number])  # it has a valid cookie
        async with site.bookie() as server:
            assert states(server)[number] is OFFLINE
            assert "older data" in server.directories.statuses[number].reason


async def test_an_old_disk_is_stale_even_if_a_crash_left_later_epochs_on_it(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        await server.directory_manager.take_offline(0, "test")
        await eventually_async(lambda: server.directories.statuses[0].released)
        old = site.replace_disk(0)
        unfinished = DirectoryRecord(server.directories.record.epoch + 10, (DirectoryEntry(),) * 2)
        write_copy(OsFs(), next(old.rglob("VERSION")).parent, unfinished)
        await server.directory_manager.bring_online(0)
        await eventually_async(lambda: states(server) == [ONLINE, ONLINE])
    shutil.rmtree(site.disks[0])
    old.rename(site.disks[0])
    async with site.bookie() as server:
        assert states(server) == [OFFLINE, ONLINE]


async def test_fences_and_tombstones_survive_without_metadata(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        wire = await Wire.to(server)
        for ledger_id in (3, 5):
            assert (await wire.ask(add(ledger_id, 0))).rc == 0
            assert (await wire.ask(fence(ledger_id))).rc == 0
        server.bookie.delete_ledger(5)
        site.fs.dead.add("disk-1")
        await server.isolation.isolate_failures()
    site.fs.dead.clear()
    site.replace_disk(1)
    async with site.bookie() as server:
        await server.directory_manager.bring_online(1)
    async with site.bookie() as server:
        wire = await Wire.to(server)
        assert [(await wire.ask(add(ledger_id, 1))).rc for ledger_id in (3, 5, 7)] == [EFENCED, EFENCED, 0]
        assert (await wire.ask(fence(3))).rc == EIO  # its metadata may come back


async def test_the_writer_of_a_ledger_that_was_never_stored_continues(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        wire = await Wire.to(server)
        await create_ledger(server, 3)
        assert (await wire.ask(add(3, 0))).rc == 0
        await server.directory_manager.take_offline(1, "test")
        await create_ledger(server, 5)
        await eventually_async(lambda: server.directories.statuses[1].released)
        site.replace_disk(1)
        await server.directory_manager.bring_online(1)
        assert [(await wire.ask(add(ledger_id, 1))).rc for ledger_id in (3, 5)] == [EFENCED, 0]


async def test_old_files_are_neither_deleted_nor_trusted(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        wire = await Wire.to(server)
        await create_ledger(server, 3, last=1)
        assert [(await wire.ask(add(ledger_id, 0))).rc for ledger_id in (3, 5)] == [0, 0]
        await server.directory_manager.take_offline(1, "test")
        await eventually_async(lambda: server.directories.statuses[1].released)
        before = sorted(site.disks[1].rglob("*"))
        with pytest.raises(RefusedError, match="is not empty"):
            await server.directory_manager.bring_online(1, force=True)
        assert sorted(site.disks[1].rglob("*")) == before
        await server.directory_manager.bring_online(1, keep_data=True)
        assert await server.collector.run_now()
    async with site.bookie() as server:
        wire = await Wire.to(server)
        assert states(server) == [ONLINE, RESTORING]  # no bookie has entry 1
        assert (await wire.ask(read(3, 0))).entry == entry(3, 0)
        assert (await wire.ask(read(3, 1))).rc == UNKNOWN
        assert server.guard.history.retained.tolist() == [5]
        assert (tmp_path / "journal/current" / GUARD_NAME).exists()


async def test_a_forgotten_mount_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        await server.directory_manager.take_offline(1, "test")
        await eventually_async(lambda: server.directories.statuses[1].released)
        shutil.rmtree(site.disks[1])
        with pytest.raises(RefusedError, match="mount the disk"):
            await server.directory_manager.bring_online(1)
        site.disks[1].mkdir()
        with pytest.raises(RefusedError, match="has no data"):
            await server.directory_manager.bring_online(1, keep_data=True)
        monkeypatch.setattr(join, "mount_point", lambda _path: "/elsewhere")
        with pytest.raises(RefusedError, match="now on that of /elsewhere"):
            await server.directory_manager.bring_online(1)
        await server.directory_manager.bring_online(1, force=True, dry_run=True)
        assert list(site.disks[1].iterdir()) == []
        await server.directory_manager.bring_online(1, force=True)
        assert OFFLINE not in states(server)


async def test_accept_empty_brings_a_replaced_directory_online(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        await server.directory_manager.take_offline(0, "test")
    site.replace_disk(0)
    async with site.bookie(dataIntegrityChecking="true", dataIntegrityStampMissingCookies="true") as server:
        assert (await (await Wire.to(server)).ask(add(2, 0))).rc == 0


@pytest.mark.fault("F51")
async def test_a_disk_that_was_replaced_at_a_start_is_stale(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie():
        pass
    old = site.replace_disk(1)
    async with site.bookie(dataIntegrityChecking="true", dataIntegrityStampMissingCookies="true") as server:
        assert (await (await Wire.to(server)).ask(add(3, 0))).rc == 0
    async with site.bookie() as server:
        assert states(server) == [ONLINE, ONLINE]
    shutil.rmtree(site.disks[1])
    old.rename(site.disks[1])
    async with site.bookie() as server:
        assert (await (await Wire.to(server)).ask(read(3, 0))).rc == UNKNOWN


@pytest.mark.slow
async def test_the_store_history_and_limbo_survive_the_first_directory(tmp_path: Path) -> None:
    site = Site(tmp_path, 3)
    async with site.bookie() as server:
        for ledger_id in (4, 5):
            await create_ledger(server, ledger_id, last=0)
            assert (await (await Wire.to(server)).ask(add(ledger_id, 0))).rc == 0
        await server.deletions.record_handed_off([5])
        await server.directory_manager.take_offline(1, "test")
        await eventually_async(lambda: server.directories.statuses[1].released)
        site.replace_disk(1)
        await server.directory_manager.bring_online(1)
    site.fs.dead.add("disk-0")
    async with site.bookie() as server:
        assert states(server) == [OFFLINE, RESTORING, ONLINE]
        assert server.guard.history.was_handed_off(LedgerId(5))
        assert server.storage.needs_integrity_check()


@pytest.mark.long
@pytest.mark.fault("F52")
async def test_a_crash_at_any_step_denies_nothing_and_forgets_no_fence(tmp_path: Path) -> None:
    """After `steps` changes, no further one reaches a disk."""
    for steps in range(200):
        site = Site(tmp_path / str(steps))
        async with site.bookie() as server:
            wire = await Wire.to(server)
            await create_ledger(server, 3, last=0)
            assert [(await wire.ask(request)).rc for request in (add(3, 0), fence(3))] == [0, 0]
            site.fs.steps_left = steps
            with suppress(OSError, RefusedError):
                await server.directory_manager.take_offline(1, "test")
                await eventually_async(lambda: server.directories.statuses[1].released)
                site.replace_disk(1)
                await server.directory_manager.bring_online(1)
            finished, site.fs.steps_left = site.fs.steps_left > 0, 0
            server._context.tasks.fail(OSError("killed"))
        site.fs.steps_left = None
        async with site.bookie() as server:
            if OFFLINE in states(server):
                await server.directory_manager.bring_online(1, keep_data=not (site.root / "old-1").exists())
            wire = await Wire.to(server)
            assert (await wire.ask(read(3, 0))).rc in (0, UNKNOWN), steps
            assert (await wire.ask(add(3, 1))).rc == EFENCED, steps
            if (await wire.ask(read(3, 0))).rc == UNKNOWN:
                assert (site.root / "journal/current" / GUARD_NAME).exists(), steps
        shutil.rmtree(site.root)
        if finished:
            break
    assert 15 < steps < 199
