"""No acknowledged entry is lost if a disk fails, fills up or stalls at any call.

tests/unit/server/test_disk_failures.py covers how a complete bookie reacts and what it reports.
"""

import asyncio
import errno
import random
import time
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from bkctl.errors import BkctlError
from bkctl.storage.entry_log import log_ids
from bkctl.storage.fs import Buffer, OsFs
from tests.sim.disk import Disk, Loss, SimFs
from tests.sim.failing_calls import parse_entry_logs, struck_everywhere
from tests.sim.storage_node import StorageNode
from tests.sim.storage_workloads import Work, adds_and_fences, check, checkpoints, overwrites
from tests.support.embedded_bookie import Wire, add, read, running_bookie

pytestmark = pytest.mark.long


LAYOUTS = [{}, {"journals": 2, "ledgers": 2}]
LAYOUT_NAMES = ["one directory", "two of each"]
WORK = [adds_and_fences, checkpoints, overwrites]


@pytest.mark.fault("F23")
@pytest.mark.parametrize("layout", LAYOUTS, ids=LAYOUT_NAMES)
@pytest.mark.parametrize("work", WORK, ids=lambda work: work.__name__)
def test_a_sync_that_failed_once_is_never_trusted_again(work: Work, layout: dict[str, int]) -> None:
    """The journal stops, or the entry log is rewritten. The lost pages held nothing acknowledged."""
    assert struck_everywhere(work, "sync", layout) >= 4


@pytest.mark.fault("F24")
@pytest.mark.parametrize("layout", LAYOUTS, ids=LAYOUT_NAMES)
@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC], ids=["EIO", "ENOSPC"])
@pytest.mark.parametrize("torn", [False, True], ids=["nothing", "half"])
def test_a_failed_write_leaves_readable_files_and_loses_nothing(
    torn: bool, number: int, layout: dict[str, int]
) -> None:
    """The failed write stores nothing or half of its data. A final fence holds if it was acknowledged."""
    assert struck_everywhere(checkpoints, "write", layout, number=number, torn=torn) > 20


@pytest.mark.fault("F23")
def test_a_known_defect_is_found_by_failed_syncs() -> None:
    """The check detects a journal that retries a failed sync and trusts the result."""

    def trusting(self: SimFs, fd: int, buffers: list[Buffer], offset: int) -> int:
        self.write_all(fd, buffers, offset)
        with suppress(OSError):
            self.fdatasync(fd)
        self.fdatasync(fd)
        return time.monotonic_ns()

    with patch.object(SimFs, "write_synced", trusting), pytest.raises((AssertionError, BkctlError)):
        struck_everywhere(adds_and_fences, "sync", {})


@pytest.mark.fault("F25")
def test_a_ledger_disk_that_is_full_and_freed_ten_times_loses_nothing() -> None:
    """While the ledger disk is full, checkpoints fail but reads and fences work. The journal has space."""
    disk = Disk()
    node = StorageNode(disk)
    node.start()
    full = False

    def refuse(kind: str, name: str) -> None:
        if full and kind in ("create", "write", "allocate") and name.startswith("/ledgers"):
            raise OSError(errno.ENOSPC, "no space", name)

    disk.operation = refuse
    for cycle in range(10):
        full = True
        for entry_id in range(4):
            node.add(1 + cycle % 3, 10 * cycle + entry_id, bytes([cycle]) * 300)
        node.fence(100 + cycle)
        node.sync()
        for _ in range(3):
            with pytest.raises(OSError, match="no space"):
                node.checkpoint()
        check(node, node, f"full for the {cycle + 1}th time")
        if cycle % 2:
            after = StorageNode(disk.after_power_loss(Loss.ALL, random.Random(cycle)))
            after.start()
            check(node, after, f"restarted after the {cycle + 1}th time")
            after.close()
        full = False
        logs = len(log_ids(node.storage.current_directories[0], node.fs))
        node.checkpoint()
        assert len(log_ids(node.storage.current_directories[0], node.fs)) <= logs + 1
    after = StorageNode(disk.after_power_loss(Loss.ALL, random.Random(0)))
    after.start()
    check(node, after, "in the end")
    parse_entry_logs(after)
    after.close()


class SlowFs(OsFs):
    """A file system on which each journal sync takes `sync_s`."""

    def __init__(self, sync_s: float) -> None:
        self.sync_s = sync_s
        self.syncs = 0
        self._journals: set[int] = set()

    def open(self, path: Path, flags: int) -> int:
        fd = super().open(path, flags)
        (self._journals.add if path.suffix == ".txn" else self._journals.discard)(fd)
        return fd

    def fdatasync(self, fd: int) -> None:
        if fd in self._journals:
            self.syncs += 1
            time.sleep(self.sync_s)  # the slow disk
        super().fdatasync(fd)


@pytest.mark.fault("F26")
async def test_slow_syncs_cause_backpressure_and_no_rejections(tmp_path: Path) -> None:
    """The journal queue stays within its limit, reads are served, and every add eventually succeeds."""
    queue_bytes, payload, count = 1 << 20, bytes(8192), 1000
    async with running_bookie(
        tmp_path,
        fs=(slow := SlowFs(0.15)),
        **{"bkctl.queuedAddBytesMax": str(queue_bytes)},
        dbStorage_writeCacheMaxSizeMb="32",
    ) as server:
        wire, reader = await Wire.to(server), await Wire.to(server)
        assert (await reader.ask(add(9, 0))).rc == 0
        largest, slowest_read_s, answered = 0, 0.0, 0

        async def watch() -> None:
            nonlocal largest, slowest_read_s
            while answered < count:
                largest = max(largest, server.journals[0].queued_bytes)
                started = time.monotonic()
                assert (await reader.ask(read(9, 0))).rc == 0
                slowest_read_s = max(slowest_read_s, time.monotonic() - started)
                await asyncio.sleep(0.005)

        watching = asyncio.create_task(watch())
        started = time.monotonic()
        for entry_id in range(count):
            wire.send(add(7, entry_id, payload).encode())
        for _ in range(count):
            answer = await wire.frame(timeout_s=60)
            assert answer[4:8] == bytes(4), "refused"
            answered += 1
        took_s = time.monotonic() - started
        await watching
        assert slow.syncs >= count * len(payload) // queue_bytes // 2
        assert took_s >= 0.15 * 3, "nobody waited"
        assert 0 < largest <= 2 * queue_bytes
        assert server.failed.done() is False
        for entry_id in range(0, count, 97):
            assert (await reader.ask(read(7, entry_id))).rc == 0
