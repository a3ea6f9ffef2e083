"""A power loss at each disk change in turn loses nothing that was acknowledged."""

import random
from collections.abc import Callable
from functools import partial
from unittest.mock import patch

import pytest

from bkctl.errors import BkctlError, LedgerFencedError
from bkctl.formats import entry_log as fmt
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.entry_log import log_ids
from bkctl.storage.gc import compaction
from bkctl.storage.gc.output_log import OutputLog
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
