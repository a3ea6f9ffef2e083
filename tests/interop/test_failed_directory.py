"""A bookie loses a ledger directory or an index, and an Apache bookie takes over once that is repaired."""

import asyncio
import json
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from bkctl.client.writer import LedgerWriter
from bkctl.formats.journal import GUARD_NAME
from bkctl.types import LedgerId
from tests.interop.apache import (
    SESSION_MS,
    Apache,
    JavaAutoRecovery,
    JavaBookie,
    JavaDriver,
    forget,
    running,
)
from tests.interop.autorecovery import NO_CHECKS, REPAIR_S, SETTINGS, close_all, members
from tests.interop.mixed import assert_quiet, our_bookie
from tests.interop.payload import expected, payload
from tests.interop.sides import SIZE, BkctlSide, JavaSide, Seen, Shape
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.polling import eventually
from tests.torture.disks import Disk

DIRECTORIES = 4
COUNT = 300
PIPELINED = 3000


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    """The file system of b1's first ledger directory."""
    if os.geteuid() != 0:
        pytest.skip("I/O errors are tested on an ext4 file system of its own, which only root may mount")
    mounted = Disk(tmp_path / "b1", "ledgers")
    yield mounted
    mounted.close()


def directories(uri: str) -> list[dict[str, Any]]:
    done = bkctl("disk", "list", "b1", "-u", uri, "-o", "json")
    assert done.returncode == 0, done.stderr
    items: list[dict[str, Any]] = json.loads(done.stdout)["items"]
    return items


def states(uri: str) -> list[str]:
    return [directory["state"] for directory in directories(uri)]


def assert_blocked(bookie: JavaBookie) -> None:
    bookie.start(wait=False)
    # After a failed start, the JVM sometimes stays alive although the bookie has shut down.
    eventually(lambda: "Closed component" in bookie.log.read_text(), "the failed start", REPAIR_S)
    bookie.kill()
    assert GUARD_NAME.removesuffix(".txn") in bookie.log.read_text()


async def write_until(writers: Sequence[LedgerWriter], stop: asyncio.Event) -> None:
    """Add entries to all ledgers, the last of them after `stop` is set. A failed add raises its error."""
    stopped = False
    while not stopped:
        stopped = stop.is_set()
        await asyncio.gather(*(w.add(payload(w.last_add_pushed + 1, SIZE)) for w in writers))
        await asyncio.sleep(0.01)


def lose_disk_under_load(
    uri: str, disk: Disk, ours: BkctlSide, java: JavaSide, spare: BookieProcess
) -> tuple[dict[LedgerId, int], list[LedgerId]]:
    """Return the last entry of each ledger, and the ledgers that name all three bookies."""
    sizes, stop = {"ensemble": 2, "write": 2, "ack": 2, "digest": "CRC32C"}, asyncio.Event()
    busy, late = ([f"{name}{n}" for n in range(DIRECTORIES)] for name in ("busy", "late"))
    ids = {handle: java.client.call("create", handle=handle, **sizes)["id"] for handle in (*busy, *late)}
    writers = []
    for _ in range(DIRECTORIES):
        ours.create(Shape(2, 2, 2))
        writers.append(ours.writer)
    spare.start()
    ends, wide = {}, []
    for _ in range(DIRECTORIES):
        wide.append(ours.create(Shape(3, 3, 3)))
        ours.add(COUNT)
        ends[wide[-1]] = ours.close_ledger()

    async def start_load() -> asyncio.Task[None]:
        return asyncio.create_task(write_until(writers, stop))

    async def end_load() -> None:
        stop.set()
        await load

    load = ours.run(start_load())
    for handle in busy:
        assert java.client.call("add", handle=handle, count=COUNT, size=SIZE)["failed"] == 0
        java.client.call("start_adds", handle=handle, count=PIPELINED, size=SIZE, outstanding=2)
    disk.lose_power()
    eventually(lambda: directories(uri)[0]["released"], "the directory is offline", REPAIR_S)
    ours.run(end_load())
    for handle in busy:
        assert java.client.call("wait_adds", handle=handle)["acked"] == PIPELINED
    for handle, ledger_id in ids.items():
        assert java.client.call("add", handle=handle, count=COUNT, size=SIZE)["failed"] == 0
        ends[ledger_id] = java.client.call("close", handle=handle)["last_entry_id"]
        assert ends[ledger_id] + 1 == (2 * COUNT + PIPELINED if handle in busy else COUNT)
    for writer in writers:
        ends[writer.ledger_id] = writer.last_add_pushed
        ours.run(writer.close())
    return ends, wide


@pytest.mark.fault("F50")
@pytest.mark.fault("F51")
def test_one_of_four_directories_fails_under_load_and_apache_takes_over(
    apache: Apache, driver: JavaDriver, new_cluster: Callable[..., str], tmp_path: Path, disk: Disk
) -> None:
    uri, home = new_cluster(), tmp_path / "b1"
    settings = (f"zkTimeout={SESSION_MS}", "flushInterval=200")
    failing = BookieProcess(uri, home, "b1", settings, ledgers=DIRECTORIES)
    other, spare = our_bookie(uri, tmp_path, "b2"), our_bookie(uri, tmp_path, "b3")
    successor = JavaBookie(apache, uri, home, "b1", ledgers=DIRECTORIES)
    autorecovery = JavaAutoRecovery(apache, uri, tmp_path / "autorecovery", SETTINGS | NO_CHECKS)
    with running([failing, other]), ExitStack() as stack:
        for process in (spare, successor):
            stack.callback(lambda each=process: each.process is None or each.kill())
        ours = BkctlSide(uri, add_timeout_ms=60_000, read_timeout_ms=60_000)
        java = JavaSide(driver, uri, "v3")
        stack.callback(close_all, [ours, java])
        ends, wide = lose_disk_under_load(uri, disk, ours, java, spare)
        assert states(uri) == ["offline", "online", "online", "online"]
        moved = [ledger_id for ledger_id in ends if ledger_id % DIRECTORIES == 0 and ledger_id not in wide]
        for ledger_id in ends.keys() - {*moved, *wide}:
            assert members(ours, ledger_id) == {"b1", "b2"}, "a ledger of another directory was disturbed"
        with running([autorecovery]):
            for ledger_id in moved:
                eventually(lambda i=ledger_id: members(ours, i) == {"b2", "b3"}, "re-replication", REPAIR_S)

        disk.return_power()  # the stale disk is back, and the bookie has closed its files there
        failing.kill()
        forget(uri, "b1")
        assert_blocked(successor)

        failing.start()
        assert states(uri) == ["offline", "online", "online", "online"]
        assert bkctl("disk", "online", "b1", str(disk.mount), "-u", uri).returncode == 4
        shutil.rmtree(disk.mount / "current")
        done = bkctl("disk", "online", "b1", str(disk.mount), "-u", uri)
        assert done.returncode == 0, done.stderr
        eventually(lambda: states(uri) == ["online"] * DIRECTORIES, "the restoration", REPAIR_S)
        assert failing.stop() == 0
        successor.start()
        other.kill()  # only b3 has the moved ledgers now, and only the Apache bookie the others
        for ledger_ids in (moved, ends.keys() - moved):
            for ledger_id in ledger_ids:
                last = ends[ledger_id]
                assert java.see(ledger_id) == Seen(last, (last + 1) * SIZE, expected(0, last, SIZE))
            if spare.process is not None:
                spare.kill()
    assert_quiet([failing, other, spare])


def test_apache_starts_after_an_offline_repair_only_once_the_entries_are_restored(
    apache: Apache, new_cluster: Callable[..., str], tmp_path: Path
) -> None:
    uri, home = new_cluster(), tmp_path / "b1"
    repaired, other = our_bookie(uri, tmp_path, "b1"), our_bookie(uri, tmp_path, "b2")
    successor, lines = JavaBookie(apache, uri, home, "b1"), b"one\ntwo\n"
    with running([repaired, other]), ExitStack() as stack:
        stack.callback(lambda: successor.process is None or successor.kill())
        ledger = bkctl("ledger", "write", "-E", "2", "-u", uri, "-o", "name", stdin=lines).stdout.decode()
        assert repaired.stop() == 0
        for log in (home / "ledgers" / "current").glob("*.log"):
            log.unlink()
        place = ("-l", str(home / "ledgers"), "-j", str(home / "journal"))
        done = bkctl("index", "rebuild", "locations", *place, "--skip-damaged", "--yes")
        assert done.returncode == 0, done.stderr
        assert_blocked(successor)

        forget(uri, "b1")
        repaired.start()
        guard = home / "journal" / "current" / GUARD_NAME
        eventually(lambda: not guard.exists(), "the integrity check", REPAIR_S)
        assert repaired.stop() == 0
        successor.start()
        other.kill()
        assert bkctl("ledger", "read", ledger.strip(), "-u", uri, "--raw").stdout.split() == lines.split()
