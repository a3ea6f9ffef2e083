"""A power loss at each disk change in turn loses nothing that was acknowledged."""

import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from bkctl.errors import BkctlError, LedgerFencedError
from bkctl.formats import entry_log as fmt
from bkctl.formats.small_files import ZERO_MARK
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.entry_log import log_ids
from bkctl.storage.gc import compaction
from bkctl.storage.gc.output_log import OutputLog
from bkctl.storage.journal.channel import JournalChannel
from bkctl.storage.journal.direct import DirectWriter
from bkctl.storage.journal.files import replay
from bkctl.storage.journal.settings import JournalSettings
from tests.sim.disk import Disk, Loss, SimFs
from tests.sim.storage_node import StorageNode
from tests.sim.storage_workloads import (
    WORK,
    Expected,
    Work,
    adds_and_fences,
    check,
    checkpoints,
    collections,
    crash_points,
    distinct_images,
    run_work,
)
from tests.support.journal_devices import record
from tests.support.sweeps import sweep


@pytest.mark.fault("F05", "F06")
@pytest.mark.parametrize(
    "layout",
    [
        pytest.param({}, id="one directory"),
        pytest.param({"journals": 2, "ledgers": 2}, id="two of each", marks=pytest.mark.long),
        pytest.param(
            {"piece_bytes_min": 1, "journal_bytes_max": 2560},
            id="entries stay in journals",
            marks=pytest.mark.long,
        ),
        pytest.param(
            {"piece_bytes_min": 1, "journal_bytes_max": 10_000, "sector_bytes": 4096},
            id="sectors of 4 KiB",
            marks=pytest.mark.long,
        ),
    ],
)
@sweep("work", WORK, ids=lambda work: work.__name__)
def test_nothing_acknowledged_is_lost_by_a_power_loss(work: Work, layout: dict[str, int]) -> None:
    points = crash_points(work, Disk(), **layout)
    assert points[-1].number > 15
    for point in points:
        for loss in Loss:
            after = StorageNode(point.image(loss), **layout)
            where = f"change {point.number}, the disk keeps {loss.value}"
            try:
                after.start()
            except BkctlError as error:
                raise AssertionError(f"{where}: no start: {error}") from error
            check(point.expected, after, where)
            after.close()


# The entry sizes of each group, and whether it is synced at once. The others go through the page cache.
_GROUPS = [
    *[([100], True), ([700, 30, 900], True), ([200], False), ([5000, 100], True), ([40], True)],
    *[([9000], True), ([300, 300], False), ([30, 20_000], False), ([2000] * 4, True), ([100], True)],
]


def tear_journal(sector_bytes: int, *, entry_log: bool = False, found_bytes: int = 0) -> None:
    """Lose power at each change of a journal file, which assumes sectors of `found_bytes` if that is set.

    The replay must yield the synced entries, perhaps some of the next ones, and nothing else.
    """
    disk, directory, sent, synced = Disk(), Path("/"), [], 0
    points = []
    disk.operation = lambda *_: points.append((disk.copy(), synced))
    settings = JournalSettings(
        directory, preallocate_bytes=16384, sector_bytes=found_bytes or sector_bytes, entry_log=entry_log
    )
    channel = JournalChannel(settings, SimFs(disk, sector_bytes), 1, 0)
    points.clear()
    for sizes, sync in _GROUPS:
        group = [record(len(sent) + number + 1, size) for number, size in enumerate(sizes)]
        sent += group
        channel.write([*group], sum(map(len, group)), sync=sync)
        if not sync:
            channel.sync()
        synced = len(sent)
    disk.operation("end", "")
    for number, (state, count) in enumerate(points):
        for seed, loss in enumerate([*Loss, *[Loss.TORN] * 10]):
            image = SimFs(state.after_power_loss(loss, random.Random(100 * number + seed)))
            found = [each.body for batch in replay(directory, image, ZERO_MARK) for each in batch]
            assert found == [each[4:] for each in sent[: max(count, len(found))]], (number, seed)


@pytest.mark.slow
@pytest.mark.fault("F05")
@pytest.mark.parametrize("entry_log", [False, True], ids=["journal", "entry log"])
@pytest.mark.parametrize("sector_bytes", [512, 4096])
def test_a_torn_direct_write_loses_no_synced_entry(sector_bytes: int, entry_log: bool) -> None:
    tear_journal(sector_bytes, entry_log=entry_log)


_WRITE_SYNCED = DirectWriter.write_synced


def _write_without_sync(self: DirectWriter, *group: object) -> int | None:
    """A direct write counts as durable, although it may be in the drive's cache."""
    with patch.object(SimFs, "fdatasync"):
        return _WRITE_SYNCED(self, *group)


def _zero_from_prepared(self: DirectWriter, parts: list[bytes], position: int, *limits: int) -> int | None:
    """The zeros continue where the last ones ended, although cached groups have passed that point."""
    if 0 < self.prepared < position:
        self._fs.write(self.fd, bytes(position - self.prepared), self.prepared)
    return _WRITE_SYNCED(self, parts, position, *limits)


@pytest.mark.parametrize("defect", [_write_without_sync, _zero_from_prepared], ids=["no sync", "late zeros"])
@pytest.mark.mutants
def test_a_known_defect_of_direct_writes_is_found(defect: Callable[..., object]) -> None:
    with patch.object(DirectWriter, "write_synced", defect), pytest.raises((AssertionError, BkctlError)):
        tear_journal(4096)


@pytest.mark.mutants
def test_padding_to_logical_sectors_is_found_on_a_drive_with_larger_physical_ones() -> None:
    with pytest.raises((AssertionError, BkctlError)):
        tear_journal(4096, found_bytes=512)


def resume_collection(expected: Expected, node: StorageNode) -> None:
    node.delete(*node.storage.directories[0].ledgers.keys() & expected.deleting)
    node.collect(0.8)


def collected_again(loss: Loss) -> None:
    """Lose power at each change of a garbage collection, and check that the next one resumes the work."""
    for point, image in distinct_images(crash_points(collections, Disk()), loss):
        after = StorageNode(image)
        where = f"change {point.number}, the disk keeps {loss.value}"
        after.start()
        resume_collection(point.expected, after)
        check(point.expected, after, where)
        left = [path.name for path in after.disk.names if "compact" in path.name]
        assert not left, f"{where}: {left}"
        after.close()


@pytest.mark.slow
@pytest.mark.fault("F05", "F22")
@pytest.mark.parametrize(
    "loss",
    [pytest.param(loss, id=loss.name, marks=[pytest.mark.long] * (loss is not Loss.TORN)) for loss in Loss],
)
def test_a_collection_continues_after_a_power_loss(loss: Loss) -> None:
    collected_again(loss)


@pytest.mark.fault("F22")
@pytest.mark.system
def test_a_collection_that_lost_power_twice_continues() -> None:
    points = crash_points(collections, Disk())[:-1]
    for first, between in distinct_images(points[len(points) // 2 :: 5], Loss.TORN):
        resume = partial(resume_collection, first.expected)
        for second, image in distinct_images(crash_points(resume, between)[:-1:3], Loss.TORN):
            after = StorageNode(image)
            after.start()
            resume(after)
            check(first.expected, after, f"changes {first.number} and {second.number}")
            after.close()


def test_an_old_writer_finds_its_ledger_fenced_after_deletion_and_power_loss() -> None:
    disk = Disk()
    run_work(collections, disk)
    after = StorageNode(disk.after_power_loss(Loss.ALL, random.Random(1)))
    after.start()
    with pytest.raises(LedgerFencedError):
        after.add(3, 8, b"late")
    assert after.storage.ledger(3) is None
    after.close()


class _UnsyncedCopy(OutputLog):
    def sync(self) -> int:
        return 0

    def finish(self) -> None:
        self._fs.write(self._fd, *fmt.pack_seal(self.position, len(self._ledger_bytes)))


@pytest.mark.parametrize(
    ("target", "name", "defect"),
    [
        (DirectoryStorage, "sync_locations", lambda _self: None),  # upstream issue 1534
        (compaction, "OutputLog", _UnsyncedCopy),
        (DirectoryStorage, "closed_log_ids", lambda self, **_: log_ids(self.directory, self._fs)),
    ],
    ids=["M20", "copy not synced", "open logs"],
)
@pytest.mark.mutants
def test_a_known_defect_of_collections_is_found(
    target: type, name: str, defect: Callable[..., object]
) -> None:
    with patch.object(target, name, defect), pytest.raises((AssertionError, BkctlError, OSError)):
        collected_again(Loss.ALL)


@pytest.mark.fault("F05")
@pytest.mark.parametrize("loss", [Loss.ALL, Loss.TAIL, Loss.TORN], ids=lambda loss: loss.name)
@pytest.mark.system
def test_nothing_is_lost_by_a_second_power_loss_during_the_replay(loss: Loss) -> None:
    for first, between in distinct_images(crash_points(checkpoints, Disk())[::3], loss):
        for second, image in distinct_images(crash_points(lambda _node: None, between), loss):
            after = StorageNode(image)
            after.start()
            check(first.expected, after, f"changes {first.number} and {second.number}")
            after.close()


async def _flush_first_directory(self: Checkpointer, _room_again: object) -> None:
    """M19 (3329): the checkpoint of one directory advances the log mark of all."""
    directory = self._storage.directories[0]
    if directory.flushing is not None:
        directory.flush()
        directory.release()
    for other in self._storage.directories[1:]:
        other._frozen = None


def _flush_without_ledgers(self: DirectoryStorage) -> None:
    """The log mark advances although the fences and master keys are not durable."""
    frozen = self._frozen
    if frozen is not None:
        frozen.ledgers.changed.clear()
    _FLUSH(self)


_FLUSH = DirectoryStorage.flush


@pytest.mark.parametrize(
    ("target", "name", "defect", "work"),
    [
        (Checkpointer, "_flush", _flush_first_directory, checkpoints),
        (DirectoryStorage, "flush", _flush_without_ledgers, checkpoints),
        (SimFs, "fdatasync", lambda _self, _fd: None, adds_and_fences),
    ],
    ids=["M19", "no ledgers", "no sync"],
)
@pytest.mark.mutants
def test_a_known_defect_is_found(target: type, name: str, defect: Callable[..., object], work: Work) -> None:
    layout = {"journals": 2, "ledgers": 2}
    with patch.object(target, name, defect):
        disk = Disk()
        before = run_work(work, disk, **layout)
        after = StorageNode(disk.after_power_loss(Loss.ALL, random.Random(1)), **layout)

        def restart() -> None:
            after.start()
            check(before, after, "at the end")

        with pytest.raises((AssertionError, BkctlError)):
            restart()
