"""A bookie recognizes misplaced and stale disks, and raises no false alarm about current ones."""

import asyncio
import errno
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack, suppress
from copy import deepcopy
from itertools import combinations, count
from pathlib import Path
from unittest.mock import AsyncMock, Mock, patch

import pytest

from bkctl.client.bookkeeper import client_over
from bkctl.client.settings import ClientSettings
from bkctl.doctor.ledger_storage import check_states
from bkctl.errors import BookieStartError, RefusedError
from bkctl.formats.directory_label import LABEL_NAME
from bkctl.formats.ledger_identity import is_from_metadata
from bkctl.formats.result_code import ResultCode
from bkctl.server import phases
from bkctl.server.directories import labels
from bkctl.server.life_cycle.ledger_identifier import LedgerIdentifier
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.directory_label import UnexpectedLabelError, read_label
from tests.support.embedded_bookie import (
    OWN_DISK,
    Wire,
    add,
    entry,
    metadata_store,
    read,
    remove_labels,
    settings_for,
)
from tests.support.polling import eventually_async
from tests.support.sweeps import sweep
from tests.unit.server.directories.helpers import ME, OFFLINE, ONLINE, UNKNOWN, Site, create_ledger, states

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

ACCEPT_EMPTY = {"dataIntegrityChecking": "true", "dataIntegrityStampMissingCookies": "true"}
VOLUMES = ("journal-0", "journal-1", "disk-0", "disk-1", "index-0", "index-1")
THREE = ("journal", "disk-0", "index-0")
SUBSETS = [subset for size in (1, 2, 3) for subset in combinations(THREE, size)]


def six_volumes(root):
    journals, indexes = (f"{root}/{kind}-0,{root}/{kind}-1" for kind in ("journal", "index"))
    return Site(root, journalDirectories=journals, indexDirectories=indexes)


def three_volumes(root):
    return Site(root, 1, indexDirectories=f"{root}/index-0", journalMaxBackups="0", **OWN_DISK)


def swap(root, one, other):
    (root / one).rename(root / "swapping")
    (root / other).rename(root / one)
    (root / "swapping").rename(root / other)


def snapshot(root, names):
    for name in names:
        shutil.copytree(root / name, root / f"snapshot-{name}")


def roll_back(root, names):
    for name in names:
        swap(root, name, f"snapshot-{name}")


def files_below(root):
    return {path: path.read_bytes() for path in root.rglob("*") if path.is_file()}


async def write(site, *ledger_ids, **settings):
    """Run the bookie, and add one entry to each of these new, open ledgers."""
    async with site.bookie(**settings) as server:
        for ledger_id in ledger_ids:
            await create_ledger(server, ledger_id)
            assert (await (await Wire.to(server)).ask(add(ledger_id, 0))).rc == 0


async def assert_trusted(site, *ledger_ids):
    async with site.bookie() as server:
        wire = await Wire.to(server)
        for ledger_id in ledger_ids:
            assert (await wire.ask(read(ledger_id, 0))).entry == entry(ledger_id, 0)
            assert (await wire.ask(read(ledger_id, 1))).rc == ResultCode.ENOENTRY.rc


async def assert_denies_nothing(site, *ledger_ids, **settings):
    async with site.bookie(**settings) as server:
        for ledger_id in ledger_ids:
            assert (await (await Wire.to(server)).ask(read(ledger_id, 1))).rc == UNKNOWN


@pytest.mark.fault("F53")
@pytest.mark.parametrize("labelled", [True, False])
async def test_any_two_swapped_volumes_are_named_and_left_unchanged(tmp_path, labelled):
    site = six_volumes(tmp_path)
    await write(site, 2, 3)
    if not labelled:
        remove_labels(tmp_path, site.metadata)
    before = files_below(tmp_path)
    for one, other in combinations(VOLUMES, 2):
        swap(tmp_path, one, other)
        with pytest.raises(BookieStartError, match=f"{one} should be .*{other} should be .*the mounts"):
            await write(site, **ACCEPT_EMPTY)
        (problem,) = check_states(settings_for(tmp_path, **site.settings))[1]
        assert f"{one} should be" in problem.detail
        swap(tmp_path, one, other)
    assert files_below(tmp_path) == before
    await assert_trusted(site, 2, 3)


@pytest.mark.fault("F53")
async def test_the_disk_of_another_position_does_not_come_online(tmp_path):
    async with Site(tmp_path, 3).bookie() as server:
        for number in (1, 2):
            await server.directory_manager.take_offline(number, "test")
        await eventually_async(lambda: all(status.released for status in server.directories.statuses))
        swap(tmp_path, "disk-1", "disk-2")
        with pytest.raises(RefusedError, match="should be ledger directory 1 but holds ledger directory 2"):
            await server.directory_manager.bring_online(1, keep_data=True, force=True)


@pytest.mark.fault("F54")
@sweep("names", SUBSETS, every=6)
async def test_the_entries_of_any_volumes_that_have_gone_back_are_restored(tmp_path, names):
    site = three_volumes(tmp_path)
    async with AsyncExitStack() as stack:
        await site.start_others(stack, 1)
        await write(site)
        snapshot(tmp_path, names)
        async with site.bookie():
            client = client_over(await metadata_store(site.metadata), ClientSettings())
            async with client:
                ledger = await client.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=2)
                await ledger.add(b"acknowledged")
                await ledger.close()
        await write(site)  # this deletes the journal file that has the entry
        roll_back(tmp_path, names)
        async with site.bookie(**{"bkctl.scrubEnabled": "false"}) as server:
            await eventually_async(lambda: not server.storage.needs_integrity_check())
            assert (await (await Wire.to(server)).ask(read(ledger.ledger_id, 0))).entry.endswith(
                b"acknowledged"
            )


@pytest.mark.fault("F54")
@sweep("names", SUBSETS, every=6)
async def test_a_stale_bookie_denies_nothing_and_keeps_what_it_acknowledges_next(tmp_path, names):
    site = three_volumes(tmp_path)
    await write(site, 1)
    snapshot(tmp_path, names)
    await write(site, 2)
    await write(site)
    roll_back(tmp_path, names)
    async with site.bookie() as server:
        await create_ledger(server, 3)
        assert (await (await Wire.to(server)).ask(add(3, 0))).rc == 0
        server.failed.set_result(OSError("killed"))
    await assert_denies_nothing(site, 1, 2)
    await assert_trusted(site, 3)


@pytest.mark.real_machine
@pytest.mark.fault("F54")
async def test_one_stale_volume_is_found_without_the_store_and_affects_only_its_ledgers(tmp_path):
    site = Site(tmp_path)
    await write(site)
    snapshot(tmp_path, ["disk-0"])
    await write(site, 2, 3)
    roll_back(tmp_path, ["disk-0"])
    remove_labels(tmp_path / "nowhere", site.metadata)
    (warning,) = check_states(settings_for(tmp_path, **site.settings))[1]
    assert "disk-0 has gone back in time" in warning.detail
    await assert_denies_nothing(site, 2)
    await assert_trusted(site, 3)


@pytest.mark.fault("F54")
async def test_a_snapshot_from_before_the_first_label_is_stale(tmp_path):
    site = three_volumes(tmp_path)
    await write(site)
    remove_labels(tmp_path, site.metadata)
    snapshot(tmp_path, THREE)
    await write(site, 2)
    roll_back(tmp_path, THREE)
    await assert_denies_nothing(site, 2)


@pytest.mark.fault("F54")
async def test_adds_to_a_known_ledger_advance_the_published_generation(tmp_path):
    site = Site(tmp_path, 1)
    await write(site, 2)
    async with site.bookie() as server:
        server.guard._on_raised = lambda: None
        before = await server.guard.generations.published_labels(ME)
        assert (await (await Wire.to(server)).ask(add(2, 1))).rc == 0

        async def advanced():
            return (await server.guard.generations.published_labels(ME)).committed > before.committed

        await eventually_async(advanced)


@pytest.mark.fault("F54")
async def test_a_rollback_under_a_running_bookie_stops_it(tmp_path):
    site = Site(tmp_path, 1)
    await write(site, 2)
    path = site.disks[0] / "current" / LABEL_NAME
    old = path.read_bytes()
    async with site.bookie() as server:
        path.write_bytes(old)
        server.labels.request_update()
        assert isinstance(await server.failed, UnexpectedLabelError)
    await assert_denies_nothing(site, 2)


@pytest.mark.fault("F54")
async def test_a_rollback_of_one_of_two_directories_under_a_running_bookie_takes_it_offline(tmp_path):
    site = Site(tmp_path)
    await write(site, 2, 3)
    path = site.disks[0] / "current" / LABEL_NAME
    old = path.read_bytes()
    async with site.bookie() as server:
        path.write_bytes(old)
        await server.labels.update(server.guard)
        await server.isolation.isolate_failures()
        wire = await Wire.to(server)
        assert [(await wire.ask(read(ledger_id, 0))).rc for ledger_id in (2, 3)] == [UNKNOWN, 0]


@pytest.mark.fault("F51")
async def test_the_replaced_disks_of_a_bookie_with_one_directory_need_an_option(tmp_path):
    site = three_volumes(tmp_path)
    await write(site)
    snapshot(tmp_path, THREE)
    for name in THREE:
        shutil.rmtree(tmp_path / name / "current")
    await write(site, 2, **ACCEPT_EMPTY)
    roll_back(tmp_path, THREE)
    with pytest.raises(BookieStartError, match="disk-0 holds older data than the disk that replaced it"):
        await write(site)
    await assert_denies_nothing(site, 2, **ACCEPT_EMPTY)


@pytest.mark.parametrize("loss", ["stale", "empty"])
async def test_a_deleted_ledger_is_not_denied_after_the_loss_of_a_journal(tmp_path, loss):
    """An undo may restore it."""
    site = three_volumes(tmp_path)
    await write(site, 2)
    snapshot(tmp_path, ["journal"])
    async with site.bookie() as server:
        await server.store.ledgers.delete(2)
    roll_back(tmp_path, ["journal"])
    if loss == "empty":
        shutil.rmtree(tmp_path / "journal" / "current")
    async with site.bookie(**ACCEPT_EMPTY) as server:
        assert server.storage.ledger(2).limbo


async def test_the_older_disk_of_another_bookie_is_rejected_and_not_taken_offline(tmp_path):
    await write(Site(tmp_path / "other"))
    site = Site(tmp_path / "own")
    await write(site, 3)
    swap(tmp_path, "own/disk-1", "other/disk-1")
    with pytest.raises(BookieStartError, match="own/disk-1/current/VERSION"):
        await write(site)
    swap(tmp_path, "own/disk-1", "other/disk-1")
    await assert_trusted(site, 3)


@pytest.mark.real_machine
async def test_a_faithful_copy_is_trusted(tmp_path):
    site = six_volumes(tmp_path)
    await write(site, 2, 3)
    snapshot(tmp_path, VOLUMES)
    roll_back(tmp_path, VOLUMES)
    await assert_trusted(site, 2, 3)


async def test_a_directory_with_two_paths_has_one_label(tmp_path):
    site = Site(tmp_path, 1)
    site.disks[0].mkdir()
    (tmp_path / "journal").symlink_to(site.disks[0])
    await write(site, 2)
    await assert_trusted(site, 2)


@pytest.mark.fault("F55")
@sweep("stride", [7, 1])
@pytest.mark.parametrize("before", ["labelled", "unlabelled", "stale"])
async def test_a_crash_at_any_step_does_not_change_the_verdict(tmp_path, before, stride):
    """After `steps` changes, no further one reaches a disk."""
    site = Site(tmp_path / "site", 1)
    await write(site, 2)
    if before == "unlabelled":
        remove_labels(site.root, site.metadata)
    elif before == "stale":
        snapshot(site.root, ["journal"])
        await write(site)
        roll_back(site.root, ["journal"])
    files, nodes = site.root.rename(tmp_path / "prepared"), site.metadata._nodes
    for steps in count(stride // 2, stride):
        shutil.copytree(files, site.root)
        site.metadata._nodes = deepcopy(nodes)
        site.fs.steps_left = steps
        with suppress(OSError, BookieStartError):
            await write(site)
        finished, site.fs.steps_left = site.fs.steps_left > 0, None
        await (assert_denies_nothing if before == "stale" else assert_trusted)(site, 2)
        if finished:
            break
        shutil.rmtree(site.root)
    assert steps > 8


def rebuild_index(site, name):
    directories = ["-l", str(site.disks[0]), "-i", str(site.root / "index-0")]
    journal = ["-j", str(site.root / "journal")]
    command = [sys.executable, "-m", "bkctl", "index", "rebuild", name, *directories, *journal, "--yes"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.real_machine
async def test_a_bookie_starts_after_its_index_was_rebuilt_on_a_new_volume(tmp_path):
    site = three_volumes(tmp_path)
    await write(site, 2)
    shutil.rmtree(tmp_path / "index-0/current")
    for name in ("ledgers", "locations"):
        result = rebuild_index(site, name)
        assert result.returncode == 0, result.stderr
    async with site.bookie() as server:
        assert (await (await Wire.to(server)).ask(read(2, 0))).entry == entry(2, 0)


@pytest.mark.real_machine
@pytest.mark.fault("F53")
async def test_an_offline_repair_rejects_swapped_volumes(tmp_path):
    site = three_volumes(tmp_path)
    await write(site, 2)
    swap(tmp_path, "disk-0", "index-0")
    assert "should be ledger directory 0 but holds index directory 0" in rebuild_index(site, "ledgers").stderr


@pytest.mark.fault("F54")
@pytest.mark.parametrize(
    ("flushed", "stale"), [(True, THREE), (False, THREE), (False, ("journal", "disk-0"))]
)
async def test_a_snapshot_does_not_revive_a_deleted_ledger_whose_id_was_reused(
    tmp_path, monkeypatch, flushed, stale
):
    monkeypatch.setattr(LedgerIdentifier, "run", AsyncMock())  # as on a disk of an earlier release
    site = three_volumes(tmp_path)
    async with site.bookie() as server:
        server.guard._on_raised = lambda: None
        for ledger_id in (6, 7):
            await create_ledger(server, ledger_id)
            assert (await (await Wire.to(server)).ask(add(ledger_id, 0))).rc == 0
        await server.labels.update(server.guard)
        path = server.store.ledgers._path(7)
        if not flushed:
            server.failed.set_result(OSError("killed"))
    snapshot(tmp_path, THREE)
    await write(site)
    site.metadata.find(path).ctime_ms += 3_600_000
    roll_back(tmp_path, stale)
    for _ in range(2):
        async with site.bookie() as server:
            wire = await Wire.to(server)
            assert [(await wire.ask(read(ledger_id, 0))).rc for ledger_id in (6, 7)] == [0, UNKNOWN]


@pytest.mark.fault("F54")
@pytest.mark.parametrize("disks", ["snapshot", "empty"])
@pytest.mark.parametrize("when", ["start", "running"])
async def test_a_ledger_disk_with_a_separate_index_uses_no_log_id_of_its_predecessor(tmp_path, disks, when):
    site, names = six_volumes(tmp_path), ("disk-1", "index-1")

    def log_names():
        return {path.name for path in (tmp_path / "disk-1/current").glob("*.log")}

    def change_disks():
        roll_back(tmp_path, names)
        for name in names if disks == "empty" else ():
            shutil.rmtree(tmp_path / name / "current")

    await write(site)
    snapshot(tmp_path, names)
    await write(site, 1)
    assert log_names() == {"0.log"}
    if when == "start":
        change_disks()
    async with site.bookie(**ACCEPT_EMPTY) as server:
        if when == "running":
            site.fs.dead.add("disk-1")
            await server.isolation.isolate_failures()
            await eventually_async(lambda: server.directories.statuses[1].released)
            site.fs.dead.clear()
            change_disks()
            await server.directory_manager.bring_online(1, keep_data=disks == "snapshot")
    await write(site, 3)  # after a restart, which finds nothing wrong with the disks
    assert log_names()
    assert "0.log" not in log_names()


async def test_a_bookie_that_cannot_skip_used_log_ids_warns_and_serves(tmp_path, monkeypatch, caplog):
    site, names = six_volumes(tmp_path), ("disk-1", "index-1")
    await write(site)
    snapshot(tmp_path, names)
    await write(site, 1)
    roll_back(tmp_path, names)
    failure = Mock(side_effect=OSError("no space"))
    monkeypatch.setattr("bkctl.server.directories.reused_ids.forget_last_id", failure)
    await write(site, 3)
    assert "disk-1 may reuse entry log ids" in caplog.text


@pytest.mark.parametrize(
    ("change", "message"),
    [("fails", "disk-0.*check the disk and its mount"), ("is swapped", "disk-0 .* replaced during startup")],
)
async def test_a_disk_that_changes_during_startup_prevents_it(tmp_path, change, message):
    site, confirm_plan = Site(tmp_path), phases.confirm_plan
    await write(site, 2, 3)

    def confirm_after_change(*arguments):
        if change == "fails":
            site.fs.dead.add("disk-0")
        else:
            swap(tmp_path, "disk-0", "disk-1")
        confirm_plan(*arguments)

    with (
        patch.object(phases, "confirm_plan", confirm_after_change),
        pytest.raises(BookieStartError, match=message),
    ):
        await write(site)
    site.fs.dead.clear()
    if change == "is swapped":
        swap(tmp_path, "disk-0", "disk-1")
    await assert_trusted(site, 2, 3)


async def test_a_label_that_cannot_be_opened_does_not_count_as_lost(tmp_path):
    site = Site(tmp_path)
    await write(site, 2, 3)
    label, open_file = site.disks[0] / "current" / LABEL_NAME, site.fs.open

    def failing_open(path, flags):
        if path == label:
            raise OSError(errno.EMFILE, "Too many open files", str(path))
        return open_file(path, flags)

    with patch.object(site.fs, "open", failing_open), pytest.raises(BookieStartError) as info:
        await write(site)
    assert str(info.value) == f"cannot read {label}: Too many open files"
    await assert_trusted(site, 2, 3)


# -- changes other than journal writes ---------------------------------------------------------------


@pytest.fixture
def no_periodic_update(monkeypatch):
    """Leave only the generations that a bookie must commit at once."""
    monkeypatch.setattr(labels.LabelWriter, "run", lambda *_: asyncio.Event().wait())


def label_of(site, name):
    return read_label(site.fs, site.root / name / "current")


def kill(server):
    server.failed.set_result(OSError("killed"))


async def start_until_the_first_checkpoint(site):
    killed = patch.object(StoreGuard, "resume", side_effect=OSError("killed"))
    with killed, pytest.raises(OSError, match="killed"):
        await write(site)


async def add_entries(server, ledger_id, count=1):
    await create_ledger(server, ledger_id)
    wire = await Wire.to(server)
    for entry_id in range(count):
        assert (await wire.ask(add(ledger_id, entry_id))).rc == 0


@pytest.mark.fault("F54")
@pytest.mark.usefixtures("no_periodic_update")
@pytest.mark.parametrize("name", ["disk-1", "index-1", "journal-1"])
async def test_a_snapshot_from_before_a_flush_is_stale(tmp_path, name):
    site = six_volumes(tmp_path)
    async with site.bookie() as server:
        await add_entries(server, 7)
        await server.labels.update(server.guard)
        snapshot(tmp_path, [name])
        await server.flush()
        kill(server)
    roll_back(tmp_path, [name])
    await assert_denies_nothing(site, 7)


@pytest.mark.fault("F54")
async def test_a_snapshot_from_before_a_replay_is_stale_once_the_log_mark_has_advanced(tmp_path):
    site = Site(tmp_path)
    async with site.bookie() as server:
        await add_entries(server, 7)
        kill(server)
    snapshot(tmp_path, ["disk-1"])
    await start_until_the_first_checkpoint(site)
    roll_back(tmp_path, ["disk-1"])
    await assert_denies_nothing(site, 7)


@pytest.mark.fault("F54")
async def test_a_snapshot_whose_log_mark_refers_to_a_deleted_journal_file_is_stale(tmp_path):
    site = three_volumes(tmp_path)
    await write(site, 7)
    write_file = site.fs.write

    def snapshot_before_the_mark(fd, data, offset):
        if site.fs._paths[fd].endswith("lastMark"):
            snapshot(tmp_path, ["disk-0"])
        write_file(fd, data, offset)

    with patch.object(site.fs, "write", snapshot_before_the_mark):
        await start_until_the_first_checkpoint(site)
    roll_back(tmp_path, ["disk-0"])
    await assert_denies_nothing(site, 7)


@pytest.mark.fault("F54")
@pytest.mark.usefixtures("no_periodic_update")
async def test_a_compaction_commits_a_generation_before_either_volume_relies_on_the_other(tmp_path):
    site, events = three_volumes(tmp_path), []

    def recording(owner, name):
        call = getattr(owner, name)

        def recorded(*arguments):
            events.append((name, label_of(site, "disk-0"), label_of(site, "index-0")))
            return call(*arguments)

        return patch.object(owner, name, recorded)

    async with site.bookie() as server:
        await add_entries(server, 6, 20)
        await add_entries(server, 7)
        await server.flush()
        await server.store.ledgers.delete(6)
        (directory,) = server.storage.directories
        with (
            recording(site.fs, "link"),
            recording(directory, "move_entries"),
            recording(directory, "sync_locations"),
            recording(directory, "delete_log"),
        ):
            await server.collector.run_now(force=True)
    logs, index = ({each[0]: each[position] for each in events} for position in (1, 2))
    assert index["move_entries"].committed > logs["link"].generation
    assert logs["delete_log"].committed > index["sync_locations"].generation


@pytest.mark.fault("F54")
@pytest.mark.usefixtures("no_periodic_update")
async def test_the_history_of_a_deletion_is_committed_before_the_ledger_is_deleted(tmp_path):
    site = Site(tmp_path)
    async with site.bookie() as server:
        await add_entries(server, 7)
        before = label_of(site, "disk-0")
        await server.deletions.record_handed_off([7])
        assert label_of(site, "disk-1").committed > before.generation


@pytest.mark.usefixtures("no_periodic_update")
async def test_an_idle_checkpoint_or_collection_writes_no_label_and_a_busy_one_nothing_to_the_store(tmp_path):
    site = three_volumes(tmp_path)
    async with site.bookie() as server:
        await add_entries(server, 7)
        await eventually_async(lambda: is_from_metadata(server.storage.ledger(7).identity))
        published = await server.guard.generations.published_labels(ME)
        for _ in range(2):  # the second one follows the log mark
            await server.flush()
        before = label_of(site, "journal")
        await server.flush()
        await server.collector.run_now()
        assert label_of(site, "journal") == before
        assert await server.guard.generations.published_labels(ME) == published


@pytest.mark.fault("F54")
async def test_a_generation_is_published_after_a_change_without_journal_writes(tmp_path):
    site = Site(tmp_path, 1)
    await write(site, 2)
    async with site.bookie() as server:
        before = await server.guard.generations.published_labels(ME)
        server.bookie.delete_ledger(2)
        await server.flush()

        async def advanced():
            return (await server.guard.generations.published_labels(ME)).committed > before.committed

        await eventually_async(advanced)


@pytest.mark.usefixtures("no_periodic_update")
@pytest.mark.parametrize("fault", ["unwritable", pytest.param("hung", marks=pytest.mark.real_machine)])
async def test_a_directory_whose_label_fails_goes_offline_and_loses_nothing(tmp_path, fault):
    site = Site(tmp_path)
    async with site.bookie() as server:
        for ledger_id in (6, 7):
            await add_entries(server, ledger_id)
        getattr(site.fs, fault).add(f"disk-1/current/{LABEL_NAME}")
        try:
            await (site.flush_past_timeout(server, 1) if fault == "hung" else server.flush())
        finally:
            getattr(site.fs, fault).clear()
            site.fs.resumed.set()
        assert states(server) == [ONLINE, OFFLINE]
        wire = await Wire.to(server)
        assert (await wire.ask(add(6, 1))).rc == 0
        await server.directory_manager.bring_online(1, keep_data=True)
        assert (await wire.ask(read(7, 0))).entry == entry(7, 0)


@pytest.mark.usefixtures("no_periodic_update")
@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
async def test_a_journal_label_that_fails_holds_the_log_mark_unless_its_disk_is_full(tmp_path, number):
    site = Site(tmp_path, 1)
    mark = Path(site.disks[0], "current/lastMark")
    async with site.bookie() as server:
        await add_entries(server, 7)
        before, site.fs.number = mark.read_bytes(), number
        site.fs.unwritable.add(f"journal/current/{LABEL_NAME}")
        with suppress(OSError):
            await server.flush()
        assert (mark.read_bytes() == before) == (number == errno.EIO)
        kill(server)
    site.fs.unwritable.clear()
    await assert_trusted(site, 7)


@pytest.mark.fault("F55")
async def test_a_commit_during_the_start_leaves_a_stale_label_alone(tmp_path):
    """After a crash, the next start must still check that directory for reused ids."""
    site = Site(tmp_path)
    await write(site, 7)
    snapshot(tmp_path, ["disk-1"])
    await write(site)
    roll_back(tmp_path, ["disk-1"])
    before = label_of(site, "disk-1")

    async def commit_and_crash(guard):
        await guard._commit_labels()
        raise OSError("killed")

    with patch.object(StoreGuard, "resume", commit_and_crash), pytest.raises(OSError, match="killed"):
        await write(site)
    assert label_of(site, "disk-1") == before
    await write(site)
    assert label_of(site, "disk-1") != before


@pytest.mark.usefixtures("no_periodic_update")
async def test_a_commit_fails_at_the_timeout_if_a_label_write_never_ends(tmp_path):
    loop = asyncio.get_running_loop()
    async with Site(tmp_path, 1).bookie() as server:
        hung, started_s = loop.create_future(), loop.time()
        with (
            patch.object(server.view.threads, "start", return_value=hung),
            pytest.raises(TimeoutError, match="does not respond"),
        ):
            await server.labels.commit()
        hung.set_result(None)
        assert loop.time() - started_s == pytest.approx(server.settings.directory_timeout_s, abs=1)


@pytest.mark.usefixtures("no_periodic_update")
async def test_write_caches_are_flushed_while_a_checkpoint_waits_for_the_labels(tmp_path):
    async with Site(tmp_path, dbStorage_writeCacheMaxSizeMb="4").bookie() as server:
        await add_entries(server, 6)
        wire = await Wire.to(server)
        async with server.labels._lock:
            flushing = asyncio.create_task(server.flush())
            for entry_id in range(1, 13):  # three times as much as both write caches hold
                assert (await wire.ask(add(6, entry_id, bytes(500_000)))).rc == 0
            assert not flushing.done()
        await flushing
