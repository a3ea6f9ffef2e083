"""Power losses at critical moments: around the log mark, and just after a fence was acknowledged."""

import random
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from bkctl.errors import LedgerFencedError
from bkctl.formats.result_code import ResultCode
from bkctl.formats.small_files import LogMark
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.storage.journal.files import read_last_marks
from tests.sim.disk import Disk, Loss
from tests.sim.storage_node import StorageNode
from tests.sim.storage_workloads import Work, check, checkpoints, crash_points
from tests.support.embedded_bookie import Wire, add, entry, fence, read, running_bookie
from tests.unit.storage.faulty_fs import FaultyFs

pytestmark = pytest.mark.slow

LAYOUTS = [
    pytest.param(
        {"journals": journals, "ledgers": ledgers},
        id=f"{journals} journals, {ledgers} ledgers",
        marks=[pytest.mark.system] * (journals * ledgers > 1),
    )
    for journals in (1, 2)
    for ledgers in (1, 2)
]


def is_mark(file: str) -> bool:
    return Path(file).name.startswith("lastMark")


def run_to_mark_change(disk: Disk, layout: dict[str, int], nth: int, work: Work) -> StorageNode:
    """Cut the power at the `nth` change of a log mark file, and return the node."""
    left = nth

    def watch(_kind: str, name: str) -> None:
        nonlocal left
        if is_mark(name):
            if left == 0:
                disk.lose_power()
            left -= 1

    disk.operation = watch
    node = StorageNode(disk, **layout)
    try:
        node.start()
        work(node)
    except BaseException:
        if not disk.off:
            raise
    node.close()
    return node


def marks(node: StorageNode) -> list[LogMark]:
    count = len(node._journal_dirs)
    return [
        read_last_marks(node.fs, node.storage.current_directories, number, count) for number in range(count)
    ]


@pytest.mark.fault("F05", "F06")
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_power_loss_at_any_log_mark_change_loses_nothing_and_rewinds_no_mark(
    layout: dict[str, int],
) -> None:
    *points, end = crash_points(checkpoints, Disk(), **layout)
    points = [point for point in points if is_mark(point.file)]
    for nth, point in enumerate([*points, end]):
        durable = marks(StorageNode(point.image(Loss.ALL), **layout))
        seen = []
        for loss in Loss:
            image = point.disk.after_power_loss(loss, random.Random(nth))
            if (contents := image.contents()) in seen:
                continue
            seen.append(contents)
            after = StorageNode(image, **layout)
            found = marks(after)
            assert all(old <= new for old, new in zip(durable, found, strict=True))
            after.start()
            after.checkpoint()
            check(point.expected, after, f"change {nth} of a mark, the disk keeps {loss.value}")
            assert all(old <= new for old, new in zip(found, marks(after), strict=True))
            after.close()
    # Each mark is created, and repeatedly written and synced.
    assert len(points) >= 6 * layout["journals"] * layout["ledgers"]


def life(number: int) -> Work:
    """Return the work of one incarnation: more adds to the same ledgers, a fence, and checkpoints."""

    def work(node: StorageNode) -> None:
        for step in range(6):
            for ledger_id in (1, 2):
                node.add(ledger_id, 10 * number + step, bytes([number]) * 200)
            if step == 2:
                node.fence(100 + number)
            node.sync()
            node.checkpoint()

    return work


@pytest.mark.fault("F06")
@pytest.mark.parametrize("layout", LAYOUTS)
def test_nothing_is_lost_by_repeated_power_losses_at_a_log_mark(
    layout: dict[str, int],
) -> None:
    for first in range(9):
        rng = random.Random(first)
        disk = Disk()
        lives = []
        for number in range(5):
            node = run_to_mark_change(disk, layout, (first + 4 * number) % 9, life(number))
            lives.append(node)
            disk = disk.after_power_loss(rng.choice(list(Loss)), rng)
        after = StorageNode(disk, **layout)
        after.start()
        for number, node in enumerate(lives):
            check(node, after, f"life {number}, from change {first} of a mark on")
        after.close()


def with_entries(node: StorageNode) -> None:
    for entry_id in range(3):
        node.add(5, entry_id, b"x" * 50)
    node.sync()


def with_flushed_entries(node: StorageNode) -> None:
    with_entries(node)
    node.checkpoint()


def with_entries_in_flight(node: StorageNode) -> None:
    """Add an entry that shares its group commit with the fence."""
    node.add(5, 0, b"x" * 50)


def never_written(_node: StorageNode) -> None:
    """Leave the ledger unknown to the bookie."""


@pytest.mark.fault("F07")
@pytest.mark.parametrize("loss", Loss, ids=lambda loss: loss.name)
@pytest.mark.parametrize("checkpointed", [False, True], ids=["", "checkpoint behind it"])
@pytest.mark.parametrize(
    "prepare", [with_entries, with_flushed_entries, with_entries_in_flight, never_written]
)
def test_a_fence_that_was_answered_outlives_power(
    prepare: Callable[[StorageNode], None], checkpointed: bool, loss: Loss
) -> None:
    disk = Disk()
    node = StorageNode(disk)
    node.start()
    prepare(node)
    node.fence(5)
    assert node.fenced == set(), "answered before its record is synced"
    node.sync()
    assert node.fenced == {5}
    if checkpointed:
        node.checkpoint()
    node.close()
    after = StorageNode(disk.after_power_loss(loss, random.Random(3)))
    after.start()
    with pytest.raises(LedgerFencedError):
        after.add(5, 3, b"the old writer")
    check(node, after, loss.value)
    after.close()


@pytest.mark.fault("F07")
@pytest.mark.parametrize(
    ("entry_id", "written", "answer"),
    [(0, True, ResultCode.EOK), (7, True, ResultCode.ENOENTRY), (7, False, ResultCode.ENOLEDGER)],
    ids=["an entry", "no such entry", "no such ledger"],
)
async def test_the_fence_holds_whatever_the_fencing_read_answered(
    tmp_path: Path, entry_id: int, written: bool, answer: ResultCode
) -> None:
    """After a fencing read and a power loss, the old writer's add is rejected but a recovery add is not."""

    metadata, fs = MemoryStore(), FaultyFs()
    (tmp_path / "disk").mkdir()
    async with running_bookie(tmp_path / "disk", metadata=metadata, fs=fs) as server:
        wire = await Wire.to(server)
        if written:
            assert (await wire.ask(add(7, 0))).rc == 0
        found = await wire.ask(fence(7, entry_id))
        assert found.rc == answer.rc or (not written and found.rc == ResultCode.ENOENTRY.rc)
        fs.power_loss_image(tmp_path / "disk", tmp_path / "image")
    shutil.rmtree(tmp_path / "disk")
    (tmp_path / "image").rename(tmp_path / "disk")
    async with running_bookie(tmp_path / "disk", metadata=metadata) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 1))).rc == ResultCode.EFENCED.rc
        assert (await wire.ask(add(7, 1, flags=2))).rc == 0
        if written:
            assert (await wire.ask(read(7, 0))).entry == entry(7, 0)
