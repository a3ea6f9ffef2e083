"""Workloads for a simulated storage node, and the check of its data after a restart."""

import random
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from bkctl.server.life_cycle.table import Stage
from tests.sim.disk import Disk, Loss
from tests.sim.storage_node import StorageNode

Work = Callable[[StorageNode], None]


def adds_and_fences(node: StorageNode) -> None:
    """Pipeline adds to three ledgers, a fence and an explicit LAC, without a checkpoint."""
    for entry_id in range(6):
        for ledger_id in (1, 2, 3):
            node.add(ledger_id, entry_id, bytes([entry_id]) * 40)
        if entry_id % 2:
            node.sync()
    node.fence(2)
    node.write_lac(1, 4)
    node.fence(9)  # nothing was ever added to it
    node.sync()


def checkpoints(node: StorageNode) -> None:
    """Interleave adds with checkpoints, and with the rotation and deletion of journals and entry logs."""
    for entry_id in range(12):
        for ledger_id in (1, 2):
            node.add(ledger_id, entry_id, bytes([entry_id]) * 200)
        node.sync()
        if entry_id % 4 == 3:
            node.checkpoint()
        if entry_id == 6:
            node.add(3, 0, b"the only one")
            node.fence(3)
            node.write_lac(1, 5)
    node.sync()
    node.checkpoint()
    node.checkpoint()


def deferred_marks(node: StorageNode) -> None:
    """Flush stripes, a replaced entry and a fence several times before the log mark advances."""
    for flush in range(4):
        for ledger_id in (1, 2):
            for entry_id in (3 * flush, 3 * flush + 1):
                node.add(ledger_id, entry_id, bytes([entry_id]) * 200)
        node.add(3, 0, bytes([flush]) * 50)
        node.fence(4 + flush)
        node.sync()
        node.flush_caches()
    node.checkpoint()


def overwrites(node: StorageNode) -> None:
    """Add an entry again after a checkpoint. Reads must return the last acknowledged version."""
    for copy in range(3):
        for entry_id in range(3):
            node.add(1, entry_id, bytes([copy]) * 50)
        node.sync()
        node.checkpoint()


def collections(node: StorageNode) -> None:
    """Delete ledgers and unused logs, and compact sparse logs, while entries are added again."""
    for entry_id in range(8):
        for ledger_id in (1, 2, 3):
            node.add(ledger_id, entry_id, bytes([entry_id]) * 300)
        node.sync()
        if entry_id % 4 == 3:
            node.checkpoint()
    node.fence(3)
    node.add(1, 2, b"again")
    node.sync()
    node.delete(2, 3)
    node.collect(0.8)
    node.add(1, 3, b"again, too")
    node.sync()
    node.checkpoint()
    node.delete(1)
    node.add(4, 0, b"the last one")
    node.sync()
    node.collect(0.8, end_newest=True)
    node.checkpoint()


def ended_logs(node: StorageNode) -> None:
    """Collect garbage after closing the current logs, so that none remains."""
    collections(node)
    node.add(5, 0, b"and one more")
    node.sync()
    node.checkpoint()
    node.delete(4)
    node.end_journal_logs()
    node.collect(0.8, end_newest=True)


WORK: list[Work] = [adds_and_fences, checkpoints, deferred_marks, overwrites, collections, ended_logs]


def run_work(work: Work, disk: Disk, **layout: int) -> StorageNode:
    """Start a node on `disk`, run a workload, and close the node."""
    node = StorageNode(disk, **layout)
    node.start()
    work(node)
    node.close()
    return node


def changes(work: Work, **layout: int) -> int:
    """Count the disk changes of a workload without faults."""
    return run_work(work, Disk(), **layout).disk.operations


class Expected:
    """A copy of what a `StorageNode` has received and acknowledged so far."""

    def __init__(self, node: StorageNode) -> None:
        self.acked = dict(node.acked)
        self.sent = {ids: list(versions) for ids, versions in node.sent.items()}
        self.fenced = set(node.fenced)
        self.deleting = set(node.deleting)
        self.deleted = set(node.deleted)
        self.explicit_lacs = dict(node.explicit_lacs)


@dataclass(frozen=True)
class CrashPoint:
    """The state just before a change of `file`, or at the end if that is empty. `number` begins at 0."""

    number: int
    file: str
    disk: Disk
    expected: Expected

    def image(self, loss: Loss) -> Disk:
        """Return the disk that a power loss at this point leaves."""
        return self.disk.after_power_loss(loss, random.Random(self.number))


def crash_points(work: Work, disk: Disk, **layout: int) -> list[CrashPoint]:
    """Run a workload once, and return the state before each change of `disk` and after the last one."""
    node = StorageNode(disk, **layout)
    points: list[CrashPoint] = []

    def record(_kind: str, file: str) -> None:
        points.append(CrashPoint(len(points), file, disk.copy(), Expected(node)))

    disk.operation = record
    node.start()
    work(node)
    node.close()
    record("end", "")
    return points


def distinct_images(points: Iterable[CrashPoint], loss: Loss) -> Iterator[tuple[CrashPoint, Disk]]:
    """Yield each point with its image, unless an earlier one had the same image and expectations."""
    seen = []
    for point in points:
        image = point.image(loss)
        if (state := (image.contents(), vars(point.expected))) not in seen:
            seen.append(state)
            yield point, image


def check(before: StorageNode | Expected, after: StorageNode, where: str) -> None:
    """Check that everything that `before` has acknowledged has survived the restart."""
    for (ledger_id, entry_id), entry in before.acked.items():
        if ledger_id in before.deleting:
            continue
        found = after.read(ledger_id, entry_id)
        assert isinstance(found, bytes), f"{where}: entry {entry_id} of ledger {ledger_id} is lost: {found}"
        copies = before.sent[ledger_id, entry_id]
        newer = copies[copies.index(entry) :]  # unacknowledged versions may have survived too
        assert found in newer, f"{where}: entry {entry_id} of ledger {ledger_id} is an older version"
    for ledger_id in before.deleted:
        assert after.storage.ledger(ledger_id) is None, f"{where}: ledger {ledger_id} is back"
    for ledger_id in before.fenced:
        if ledger_id in before.deleting and Stage.TOMBSTONE in after.bookie.life_cycles.stages(ledger_id):
            continue
        descriptor = after.storage.ledger(ledger_id)
        assert descriptor is not None, f"{where}: ledger {ledger_id} and its fence are lost"
        assert descriptor.fenced, f"{where}: the fence of ledger {ledger_id} is lost"
    for ledger_id, body in before.explicit_lacs.items():
        descriptor = after.storage.ledger(ledger_id)
        assert descriptor is not None
        assert descriptor.explicit_lac == body, f"{where}: the explicit LAC of ledger {ledger_id}"
