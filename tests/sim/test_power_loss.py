"""A power loss at each disk change in turn loses nothing that was acknowledged."""

import random
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.errors import BkctlError, LedgerFencedError
from bkctl.formats import entry_log as fmt
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.entry_log import log_ids
from bkctl.storage.gc.compaction import Compactor, _OutputLog
from tests.sim.disk import Disk, Loss, SimFs
from tests.sim.storage_node import StorageNode
from tests.sim.storage_workloads import (
    WORK,
    Work,
    adds_and_fences,
    changes,
    check,
    checkpoints,
    collections,
    run_until,
)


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
@pytest.mark.parametrize("work", WORK, ids=lambda work: work.__name__)
def test_nothing_acknowledged_is_lost_by_a_power_loss(work: Work, layout: dict[str, int]) -> None:
    count = changes(work, **layout)
    assert count > 15
    for operation in range(count + 1):
        disk = Disk()
        before = run_until(work, operation, disk, **layout)
        for loss in Loss:
            after = StorageNode(disk.after_power_loss(loss, random.Random(operation)), **layout)
            where = f"change {operation} of {count}, the disk keeps {loss.value}"
            try:
                after.start()
            except BkctlError as error:
                raise AssertionError(f"{where}: no start: {error}") from error
            check(before, after, where)
            after.close()


def collected_again(loss: Loss) -> None:
    """Lose power at each change of a garbage collection, and check that the next one resumes the work."""
    count = changes(collections)
    for operation in range(count + 1):
        disk = Disk()
        before = run_until(collections, operation, disk)
        after = StorageNode(disk.after_power_loss(loss, random.Random(operation)))
        where = f"change {operation} of {count}, the disk keeps {loss.value}"
        after.start()
        after.delete(*after.storage.directories[0].ledgers.keys() & before.deleting)
        after.collect(0.8)
        check(before, after, where)
        left = [path.name for path in after.disk.names if "compact" in path.name]
        assert not left, f"{where}: {left}"
        after.close()


@pytest.mark.fault("F05", "F22")
@pytest.mark.parametrize(
    "loss",
    [pytest.param(loss, id=loss.name, marks=[pytest.mark.long] * (loss is not Loss.TORN)) for loss in Loss],
)
def test_a_collection_continues_after_a_power_loss(loss: Loss) -> None:
    collected_again(loss)


@pytest.mark.fault("F22")
def test_a_collection_that_lost_power_twice_continues() -> None:
    count = changes(collections)
    for operation in range(count // 2, count, 5):
        disk = Disk()
        before = run_until(collections, operation, disk)
        image = disk.after_power_loss(Loss.TORN, random.Random(operation))

        def again(node: StorageNode) -> None:
            node.delete(*node.storage.directories[0].ledgers.keys() & before.deleting)  # noqa: B023
            node.collect(0.8)

        second_count = changes_of(again, image)
        for second in range(0, second_count, 3):
            between = image.after_power_loss(Loss.NOTHING, random.Random(0))
            run_until(again, second, between)
            after = StorageNode(between.after_power_loss(Loss.TORN, random.Random(second)))
            after.start()
            again(after)
            check(before, after, f"changes {operation} and {second}")
            after.close()


def changes_of(work: Work, image: Disk) -> int:
    disk = image.after_power_loss(Loss.NOTHING, random.Random(0))
    run_until(work, 1 << 60, disk)
    return disk.operations


def test_an_old_writer_finds_its_ledger_fenced_after_deletion_and_power_loss() -> None:
    disk = Disk()
    run_until(collections, 1 << 60, disk)
    after = StorageNode(disk.after_power_loss(Loss.ALL, random.Random(1)))
    after.start()
    with pytest.raises(LedgerFencedError):
        after.add(3, 8, b"late")
    assert after.storage.ledger(3) is None
    after.close()


def _source_first(self: Compactor, log_id: int, *arguments: Any) -> None:
    """M20 (1534): the sources are deleted before the index is durable."""
    with patch.object(DirectoryStorage, "sync_locations", lambda _self: None):
        _MOVE(self, log_id, *arguments)


def _unsynced_copy(self: Any) -> None:
    self._fs.write(self._fd, *fmt.pack_seal(self.position, len(self._ledger_bytes)))


_MOVE = Compactor._move


@pytest.mark.parametrize(
    ("target", "name", "defect"),
    [
        (Compactor, "_move", _source_first),
        (_OutputLog, "finish", _unsynced_copy),
        (DirectoryStorage, "closed_log_ids", lambda self, **_: log_ids(self.directory, self._fs)),
    ],
    ids=["M20", "copy not synced", "open logs"],
)
def test_a_known_defect_of_collections_is_found(
    target: type, name: str, defect: Callable[..., object]
) -> None:
    with patch.object(target, name, defect), pytest.raises((AssertionError, BkctlError, OSError)):
        collected_again(Loss.ALL)


@pytest.mark.fault("F05")
@pytest.mark.parametrize("loss", [Loss.ALL, Loss.TAIL, Loss.TORN], ids=lambda loss: loss.name)
def test_nothing_is_lost_by_a_second_power_loss_during_the_replay(loss: Loss) -> None:
    count = changes(checkpoints)
    rng = random.Random(5)
    for operation in range(0, count + 1, 3):
        disk = Disk()
        before = run_until(checkpoints, operation, disk)
        image = disk.after_power_loss(loss, random.Random(operation))
        again = image.after_power_loss(Loss.NOTHING, rng)
        start_changes = changes_of_start(again)
        for second in range(start_changes + 1):
            between = image.after_power_loss(Loss.NOTHING, rng)
            run_until(lambda _node: None, second, between)
            after = StorageNode(between.after_power_loss(loss, random.Random(second)))
            after.start()
            check(before, after, f"changes {operation} and {second}")
            after.close()


def changes_of_start(disk: Disk) -> int:
    node = StorageNode(disk)
    node.start()
    node.close()
    return disk.operations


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
def test_a_known_defect_is_found(target: type, name: str, defect: Callable[..., object], work: Work) -> None:
    layout = {"journals": 2, "ledgers": 2}
    with patch.object(target, name, defect):
        disk = Disk()
        before = run_until(work, 1 << 60, disk, **layout)
        after = StorageNode(disk.after_power_loss(Loss.ALL, random.Random(1)), **layout)

        def restart() -> None:
            after.start()
            check(before, after, "at the end")

        with pytest.raises((AssertionError, BkctlError)):
            restart()
