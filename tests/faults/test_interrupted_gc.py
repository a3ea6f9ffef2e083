"""Garbage collection on real indexes, interrupted at each step by a kill or a disk failure.

tests/sim/test_power_loss.py covers a power loss at each step.
"""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.ledger_directory import Disk, entry_of
from tests.unit.storage.faulty_fs import FaultyFs

pytestmark = pytest.mark.slow

LEDGERS, ENTRIES = 3, 5


class StoppedError(OSError):
    """The disk fails this operation and all later ones."""


class CountedFs(FaultyFs):
    """Calls `before_change` before each change, whichever thread makes it."""

    def __init__(self) -> None:
        super().__init__()
        self.changes = 0
        self.before_change: Callable[[], None] = lambda: None

    def step(self) -> None:
        self.changes += 1
        self.before_change()


def prepared(path: Path, fs: CountedFs) -> Disk:
    """Return a disk with three interleaved ledgers. One is deleted, and one entry was added twice."""
    disk = Disk(path, fs)
    for entry_id in range(ENTRIES):
        for ledger_id in range(1, LEDGERS + 1):
            disk.add(ledger_id, entry_id)
        disk.flush()
    disk.add(1, 2, mark=1)
    disk.flush()
    disk.delete(2)
    return disk


def expected() -> dict[tuple[int, int], bytes]:
    found = {(ledger, entry): entry_of(ledger, entry) for ledger in (1, 3) for entry in range(ENTRIES)}
    return found | {(1, 2): entry_of(1, 2, mark=1)}


def check(disk: Disk, where: str) -> None:
    for (ledger_id, entry_id), entry in expected().items():
        assert disk.read(ledger_id, entry_id) == entry, f"{where}: entry {entry_id} of ledger {ledger_id}"
    assert [disk.read(2, entry_id) for entry_id in range(ENTRIES)] == [None] * ENTRIES, where


@pytest.mark.fault("F22")
@pytest.mark.system
def test_a_collection_that_is_killed_at_any_change_continues(tmp_path: Path) -> None:
    """Snapshot the files before each change. Each snapshot is readable before and after another run."""
    fs = CountedFs()
    disk = prepared(tmp_path / "disk", fs)
    images: list[Path] = []

    def copy() -> None:
        images.append(tmp_path / f"image-{len(images)}")
        shutil.copytree(tmp_path / "disk", images[-1], symlinks=True)

    fs.before_change = copy
    disk.compact()
    fs.before_change = lambda: None
    check(disk, "undisturbed")
    left = disk.logs()
    disk.close()
    assert len(images) > 20, len(images)
    for number, image in enumerate(images):
        after = Disk(image)
        check(after, f"change {number}, opened")
        after.compact()
        check(after, f"change {number}, collected again")
        assert not list(after.current.glob("*compact*")), number
        assert len(after.logs()) <= len(left) + 1, number  # an interrupted compaction may leave one extra log
        after.close()
        shutil.rmtree(image)


@pytest.mark.fault("F22", "F24")
@pytest.mark.parametrize("once", [True, False], ids=["once", "from then on"])
def test_a_collection_whose_disk_fails_at_any_change_loses_nothing_and_continues(
    tmp_path: Path, once: bool
) -> None:
    fs = CountedFs()
    disk = prepared(tmp_path / "0", fs)
    before = fs.changes
    disk.compact()
    count = fs.changes - before
    disk.close()
    assert count > 20
    for failing in range(0, count, 4):
        fs = CountedFs()
        disk = prepared(tmp_path / f"{failing + 1}", fs)
        first = fs.changes + failing

        def refuse(fs: CountedFs = fs, first: int = first) -> None:
            if fs.changes == first + 1 or (not once and fs.changes > first):
                raise StoppedError("the disk fails")

        fs.before_change = refuse
        try:
            disk.compact()
        except StoppedError:
            pass
        check(disk, f"change {failing} failed")
        fs.before_change = lambda: None
        disk.compact()
        check(disk, f"change {failing} failed, collected again")
        assert not list(disk.current.glob("*compact*")), failing
        disk.close()
