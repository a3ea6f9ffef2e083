"""A failed ledger directory goes offline, the others stay in service, and a restart changes neither."""

import asyncio
import errno
import shutil
from pathlib import Path
from unittest.mock import patch

import pytest

from bkctl.errors import BookieStartError, CorruptDataError, RefusedError
from bkctl.formats.directory_record import RECORD_NAME
from bkctl.formats.journal import GUARD_NAME
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.server.start_stop import BookieServer
from bkctl.storage.journal.files import read_last_marks
from bkctl.types import LedgerId
from tests.support.embedded_bookie import KEY, Wire, add, entry, fence, metadata_store, read
from tests.support.polling import eventually_async
from tests.unit.server.directories.helpers import (
    EIO,
    EREADONLY,
    ME,
    OFFLINE,
    ONLINE,
    UNKNOWN,
    Site,
    create_ledger,
    states,
)

pytestmark = [pytest.mark.simulated, pytest.mark.slow]


async def write_both(server: BookieServer, entry_id: int = 0) -> Wire:
    """Add an entry to ledger 2, in the first of two directories, and to ledger 3, in the second."""
    wire = await Wire.to(server)
    assert [(await wire.ask(add(ledger_id, entry_id))).rc for ledger_id in (2, 3)] == [0, 0]
    return wire


async def check_only_one_serves(server: BookieServer, lost: int, entry_id: int) -> None:
    wire, gone, kept = await Wire.to(server), 2 + lost, 3 - lost
    assert states(server) == [OFFLINE if number == lost else ONLINE for number in range(2)]
    assert not server.view.read_only_reasons
    assert (await wire.ask(add(kept, entry_id))).rc == 0
    assert (await wire.ask(read(kept, 0))).entry == entry(kept, 0)
    assert [(await wire.ask(add(gone, entry_id, flags=flags))).rc for flags in (0, 6)] == [EREADONLY] * 2
    for request in (read(gone, 0), read(gone, 99), read(gone + 100, 0), fence(gone)):
        assert (await wire.ask(request)).rc == (EIO if request.flags else UNKNOWN)


@pytest.mark.slow
@pytest.mark.fault("F50")
@pytest.mark.fault("F51")
@pytest.mark.parametrize("lost", [0, 1])
async def test_a_directory_whose_flush_fails_goes_offline_and_is_not_trusted_again(
    tmp_path: Path, lost: int
) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        await write_both(server)
        await server.flush()
        await write_both(server, 1)
        site.fs.unwritable.add(f"disk-{lost}")
        synced = server.journals[0].mark()
        await server.flush()
        mark = read_last_marks(site.fs, server.storage.online_directories, 0, 1)
        assert mark >= synced, "the journal would grow for ever"
        assert "Input/output error" in server.directories.statuses[lost].reason
        await check_only_one_serves(server, lost, 2)
        generation = server.guard.history.record.generation
    site.fs.unwritable.clear()  # the disk works again, but it lacks entry 1
    before = sorted(site.disks[lost].rglob("*"))
    async with site.bookie() as server:
        await check_only_one_serves(server, lost, 3)
        assert server.guard.history.record.generation > generation
        assert await server.collector.run_now(force=True)
        assert server.collector.status().error is None
    assert sorted(site.disks[lost].rglob("*")) == before
    assert (tmp_path / "journal/current" / GUARD_NAME).exists()


async def test_a_generation_that_the_failure_held_back_is_recorded(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        site.fs.unwritable.add("disk-0")
        generation = server.guard.history.record.generation
        await server.guard.advance()
        assert server.guard.history.record.generation == generation
        await server.directory_manager.take_offline(0, "test")
        await eventually_async(lambda: server.guard.history.record.generation > generation)


async def test_no_version_3_request_is_denied(tmp_path: Path) -> None:
    async with Site(tmp_path).bookie() as server:
        await write_both(server)
        await server.directory_manager.take_offline(1, "test")
        wire = await Wire.to(server)
        unknown, read_only = ResultCode.EUNKNOWNLEDGERSTATE.status, ResultCode.EREADONLY.status
        for expected, operation, fields in (
            (unknown, pb.READ_ENTRY, {"entryId": 0}),
            (unknown, pb.READ_ENTRY, {"entryId": -1, "previousLAC": -1, "timeOut": 1000}),
            (unknown, pb.READ_ENTRY, {"entryId": 1, "flag": pb.ReadRequest.FENCE_LEDGER, "masterKey": KEY}),
            (unknown, pb.READ_LAC, {}),
            (read_only, pb.GET_LIST_OF_ENTRIES_OF_LEDGER, {}),
            (read_only, pb.FORCE_LEDGER, {}),
            (read_only, pb.WRITE_LAC, {"lac": 0, "masterKey": KEY, "body": entry(3, 0)[:16]}),
        ):
            assert (await wire.ask_v3(operation, ledgerId=3, **fields)).status == expected, operation


async def test_the_log_mark_waits_until_the_state_is_durable(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        await write_both(server)
        mark = read_last_marks(site.fs, server.storage.current_directories, 0, 1)
        site.fs.unwritable |= {"disk-1", RECORD_NAME}
        with pytest.raises(OSError, match="not recorded yet"):
            await server.flush()
        assert read_last_marks(site.fs, server.storage.current_directories, 0, 1) == mark
    site.fs.unwritable.clear()
    async with site.bookie() as server:  # the journal completes the directory
        assert states(server) == [ONLINE, ONLINE]
        assert (await (await Wire.to(server)).ask(read(3, 0))).entry == entry(3, 0)


async def test_a_separate_index_directory_takes_its_ledger_directory_offline(tmp_path: Path) -> None:
    site = Site(tmp_path, indexDirectories=f"{tmp_path}/index-0,{tmp_path}/index-1")
    async with site.bookie() as server:
        await write_both(server)
        site.fs.dead.add("index-1")
        server.isolation.suspect()
        await eventually_async(lambda: OFFLINE in states(server))
        assert server.directories.statuses[1].reason.startswith(f"{tmp_path}/index-1 is unusable")
        await check_only_one_serves(server, 1, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failing", "number"),
    [("disk-", errno.EIO), ("disk-1", errno.ENOSPC), ("disk-1", errno.EMFILE)],
    ids=["all disks", "full disk", "too many files"],
)
async def test_no_directory_goes_offline_if_all_fail_or_space_or_descriptors_run_out(
    tmp_path: Path, failing: str, number: int
) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        wire = await write_both(server)
        site.fs.number = number
        site.fs.unwritable.add(failing)
        for _ in range(2):
            with pytest.raises(OSError, match=f"Errno {number}"):
                await server.flush()
        site.fs.unwritable.clear()
        await server.flush()
        assert states(server) == [ONLINE, ONLINE]
        assert (await wire.ask(read(3, 0))).entry == entry(3, 0)


async def test_an_unreadable_entry_log_does_not_take_a_directory_offline(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        await write_both(server)
        await server.flush()
        site.fs.dead.add("disk-1/current/0.log")
        await server.isolation.isolate_failures()
        assert states(server) == [ONLINE, ONLINE]
        site.fs.dead.clear()


async def test_a_burst_of_errors_causes_one_probe(tmp_path: Path) -> None:
    async with Site(tmp_path).bookie() as server:
        slot = server.directories.slots[0]
        with patch.object(slot, "probe", wraps=slot.probe) as probe:
            for _ in range(3):
                server.isolation.suspect()
            await asyncio.sleep(30)
        assert probe.call_count == 1


async def test_the_last_directory_stays_in_service(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        await write_both(server)
        await server.directory_manager.take_offline(0, "test")
        with pytest.raises(RefusedError, match="last ledger directory"):
            await server.directory_manager.take_offline(1, "test")
        site.fs.dead.add("disk-1")
        await server.isolation.isolate_failures()
        assert states(server) == [OFFLINE, ONLINE]
        site.fs.dead.clear()


async def test_a_directory_that_holds_the_journal_stays_in_service(tmp_path: Path) -> None:
    async with Site(tmp_path, journalDirectories=f"{tmp_path}/disk-0").bookie() as server:
        with pytest.raises(RefusedError, match="also holds a journal"):
            await server.directory_manager.take_offline(0, "test")


@pytest.mark.real_machine
async def test_other_directories_accept_adds_while_one_hangs(tmp_path: Path) -> None:
    site = Site(tmp_path, dbStorage_writeCacheMaxSizeMb="4", **{"bkctl.directoryTimeoutSeconds": "3600"})
    async with site.bookie() as server:
        wire = await write_both(server)
        site.fs.hung.add("disk-1")
        try:
            for entry_id in range(1, 13):  # three times as much as both write caches hold
                assert (await wire.ask(add(2, entry_id, bytes(500_000)))).rc == 0
        finally:
            site.fs.resumed.set()
        await server.flush()
        assert states(server) == [ONLINE, ONLINE]
        assert (await wire.ask(read(2, 1))).entry == entry(2, 1, bytes(500_000))


@pytest.mark.real_machine
@pytest.mark.fault("F50")
async def test_a_hung_directory_goes_offline_and_does_not_block_the_shutdown(tmp_path: Path) -> None:
    site = Site(tmp_path)
    try:
        async with site.bookie() as server:
            await write_both(server)
            site.fs.hung.add("disk-1/current/0.log")
            await site.flush_past_timeout(server, 1)
            await check_only_one_serves(server, 1, 1)
            assert not server.directories.statuses[1].released
        assert server.abandoned
    finally:
        site.fs.resumed.set()
        await server._context.exits.aclose()


async def test_the_ledgers_of_an_offline_directory_are_marked(tmp_path: Path) -> None:
    async with Site(tmp_path).bookie() as server:
        for ledger_id, last in ((2, 0), (3, None), (5, 0), (7, None)):  # 7 has no entry yet
            await create_ledger(server, ledger_id, last=last)
        await write_both(server)
        await server.directory_manager.take_offline(1, "test")
        markers = server.store.underreplication
        assert (await eventually_async(lambda: markers.read_marker(LedgerId(5)))).replicas == (ME,)
        await eventually_async(lambda: markers.read_marker(LedgerId(3)))
        assert [i async for some in markers.list_marked() for i in some] == [3, 5]


async def test_an_unreadable_directory_is_offline_from_the_start(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        await write_both(server)
    site.fs.dead.add("disk-0")
    async with site.bookie() as server:
        await check_only_one_serves(server, 0, 1)
    site.fs.dead.clear()
    async with site.bookie() as server:
        await check_only_one_serves(server, 0, 2)


async def test_a_start_with_a_missing_directory_needs_consent_and_another_intact_one(tmp_path: Path) -> None:
    site, consent = Site(tmp_path), {"bkctl.acceptMissingDirectories": "true"}
    async with site.bookie() as server:
        await write_both(server)
    site.replace_disk(1)
    with pytest.raises(BookieStartError, match="--accept-missing"):
        await site.bookie().__aenter__()
    old = site.replace_disk(0)
    with pytest.raises(BookieStartError, match="a disk is missing"):
        await site.bookie(**consent).__aenter__()
    shutil.rmtree(site.disks[0])
    old.rename(site.disks[0])
    async with site.bookie(**consent) as server:
        await check_only_one_serves(server, 1, 1)


async def test_a_bookie_does_not_start_without_knowing_which_directory_is_offline(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with site.bookie() as server:
        await write_both(server)
        await server.directory_manager.take_offline(1, "test")
    (tmp_path / "journal/current" / RECORD_NAME).write_bytes(b"corrupt")
    async with site.bookie() as server:  # the other copy suffices
        assert states(server) == [ONLINE, OFFLINE]
    for path in tmp_path.glob(f"*/current/{RECORD_NAME}"):
        path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(CorruptDataError, match="records which"):
        await site.bookie().__aenter__()


@pytest.mark.real_machine
@pytest.mark.fault("F50")
async def test_a_stop_unregisters_before_it_waits_for_a_hung_directory(tmp_path: Path) -> None:
    site = Site(tmp_path, **{"bkctl.directoryTimeoutSeconds": "600"})
    async with site.bookie() as server:
        site.fs.hung.add("disk-1")

        async def resume_once_unregistered() -> None:
            async def unregistered() -> bool:
                return not (await observer.registration.sets()).registered

            try:
                await eventually_async(unregistered)
                assert server.view.stopping
            finally:
                site.fs.resumed.set()

        observer = await metadata_store(site.metadata)
        resuming = asyncio.create_task(resume_once_unregistered())
    await resuming
    await observer.close()
