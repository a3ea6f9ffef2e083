"""A disk that is full or fails: nothing is acknowledged that is not durable, nothing is lost."""

import asyncio
import errno
import logging
import os
import shutil
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.config.bookie import load_bookie_settings
from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server import disk_checks
from bkctl.server.disk_monitor import DiskMonitor
from bkctl.server.environment import Environment
from bkctl.server.start_stop import BookieServer
from bkctl.storage.fs import OsFs
from tests.support.embedded_bookie import KEY, OWN_DISK, Wire, add, entry, fence, read, running_bookie
from tests.support.polling import eventually_async
from tests.support.small_disks import small_disks

pytestmark = [pytest.mark.simulated, pytest.mark.slow]

EREADONLY = ResultCode.EREADONLY.rc
MIB = 1 << 20


class TroubledFs(OsFs):
    """While `in_trouble`, writes to files whose name ends with `suffix` fail with `number`.

    `sync_failures`: how many syncs of such files still fail. `usage`: what is told of how full the
    file systems of directories are, by the start of their names; of a TiB. `gate`: where such writes
    wait first.
    """

    def __init__(self, suffix: str = "", number: int = errno.ENOSPC) -> None:
        self._suffix = suffix
        self._number = number
        self._fds: set[int] = set()
        self.in_trouble = False
        self.sync_failures = 0
        self.gate = threading.Event()
        self.gate.set()
        self.usage: dict[str, float] = {}

    def open(self, path: Path, flags: int) -> int:
        fd = super().open(path, flags)
        (self._fds.add if path.name.endswith(self._suffix) else self._fds.discard)(fd)
        return fd

    def write_all(self, fd: int, buffers: Sequence[Any], offset: int) -> None:
        self._check(fd)
        super().write_all(fd, buffers, offset)

    def write(self, fd: int, data: Any, offset: int) -> None:
        self._check(fd)
        super().write(fd, data, offset)

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        self._check(fd)
        super().allocate(fd, offset, size_bytes)

    def fdatasync(self, fd: int) -> None:
        if self.sync_failures and fd in self._fds:
            self.sync_failures -= 1
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        super().fdatasync(fd)

    def total_bytes(self, path: Path) -> int:
        return 1 << 40

    def usable_bytes(self, path: Path) -> int:
        usage = [
            usage
            for start, usage in self.usage.items()
            if path.as_posix().removesuffix("/current").rpartition("/")[2].startswith(start)
        ]
        return round((1 - (usage or [0.1])[0]) * (1 << 40))

    def _check(self, fd: int) -> None:
        if fd in self._fds:
            assert self.gate.wait(60)
        if self.in_trouble and fd in self._fds:
            raise OSError(self._number, os.strerror(self._number))


async def registered(server: BookieServer) -> tuple[list[str], list[str]]:
    registration = server.store.registration
    return list(await registration.writable()), list(await registration.readonly())


async def some_disk_checks(server: BookieServer) -> None:
    """Wait until the bookie has checked its disks again and acted on the result."""
    with patch.object(
        server.directories.disks.monitor, "check", wraps=server.directories.disks.monitor.check
    ) as check:
        await eventually_async(lambda: check.call_count >= 3, "three disk checks")


def the_reason(server: BookieServer) -> str:
    (reason,) = server.view.read_only_reasons
    return reason


# -- the journal ----------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.real_machine
@pytest.mark.parametrize("trouble", ["write", "sync"])
async def test_a_journal_that_fails_acknowledges_nothing_and_stops_the_bookie(
    tmp_path: Path, trouble: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A sync that fails once is as final: the next one could succeed without what the first one lost."""

    metadata, fs = MemoryStore(), TroubledFs(".txn", errno.EIO)
    async with running_bookie(tmp_path, metadata=metadata, fs=fs) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0))).rc == 0
        fs.in_trouble, fs.sync_failures = trouble == "write", int(trouble == "sync")
        wire.send(add(7, 1).encode())
        error = await asyncio.wait_for(server.failed, 60)
        wire.send(add(7, 2).encode())  # the disk is well again, and still nothing is answered
    assert await wire.closed_by_peer()  # and no answer before
    assert str(error).startswith(f"the journal in {tmp_path}/journal/current cannot be written or synced")
    assert [r.getMessage() for r in caplog.records if r.levelno >= logging.ERROR] == [
        f"the bookie stops: {error}"
    ]
    fs.in_trouble = False
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(read(7, 0))).entry == entry(7, 0)
        assert (await wire.ask(add(7, 1))).rc == 0


BIG = bytes(2 * MIB)  # more than was preallocated


@pytest.mark.real_machine
async def test_adds_that_a_full_journal_disk_cannot_take_are_refused_and_reads_are_served(
    tmp_path: Path,
) -> None:
    """1. Added. 2. No room: refused, in both versions. 3. Room: writable by itself, and nothing is lost."""

    metadata, fs = MemoryStore(), TroubledFs(".txn")
    async with running_bookie(tmp_path, metadata=metadata, fs=fs) as server:
        wire, third = await Wire.to(server), await Wire.to(server)
        assert (await wire.ask(add(7, 0))).rc == 0
        fs.in_trouble = True
        answer = await wire.ask(add(7, 1, BIG))  # waits for the journal: refused there
        assert (answer.rc, answer.ledger_id, answer.entry_id) == (EREADONLY, 7, 1)
        assert (await wire.ask(add(7, 2))).rc == EREADONLY  # refused at the door
        body = entry(7, 3)
        response = await third.ask_v3(pb.ADD_ENTRY, ledgerId=7, entryId=3, masterKey=KEY, body=body)
        assert response.status == response.addResponse.status == ResultCode.EREADONLY.status
        assert (await wire.ask(read(7, 0))).entry == entry(7, 0)
        await eventually_async(lambda: server.mode.publisher.reasons)
        assert await registered(server) == ([], ["bookie-1"])
        assert the_reason(server) == f"no room for the journal in {tmp_path}/journal"
        fs.in_trouble = False
        await eventually_async(lambda: not server.bookie.read_only and not server.mode.publisher.reasons)
        assert (await wire.ask(add(7, 2))).rc == 0
        assert await registered(server) == (["bookie-1"], [])
        adds = server.statistics.adds
        assert (adds.failed, adds.errors, server.bookie.adds_in_progress) == (3, 3, 0)
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        for n in (0, 2):
            assert (await wire.ask(read(7, n))).entry == entry(7, n)


@pytest.mark.real_machine
async def test_a_version_3_add_that_waits_for_a_full_journal_is_refused_as_read_only(tmp_path: Path) -> None:
    fs = TroubledFs(".txn")
    async with running_bookie(tmp_path, fs=fs) as server:
        wire = await Wire.to(server)
        fs.in_trouble = True
        answer = await wire.ask_v3(pb.ADD_ENTRY, ledgerId=7, entryId=3, masterKey=KEY, body=entry(7, 3, BIG))
        assert answer.status == answer.addResponse.status == ResultCode.EREADONLY.status
        assert (answer.header.txnId, answer.addResponse.ledgerId, answer.addResponse.entryId) == (1, 7, 3)


@pytest.mark.real_machine
async def test_a_fence_gets_its_response_once_the_full_journal_has_space_again(tmp_path: Path) -> None:
    metadata, fs = MemoryStore(), TroubledFs(".txn")
    async with running_bookie(tmp_path, metadata=metadata, fs=fs) as server:
        wire, fencing = await Wire.to(server), await Wire.to(server)
        assert (await wire.ask(add(7, 0))).rc == 0
        fs.in_trouble = True
        wire.send(add(7, 1, BIG).encode())
        fencing.send(fence(7).encode())
        with pytest.raises(TimeoutError):
            await fencing.frame(timeout_s=0.3)
        fs.in_trouble = False
        assert await fencing.frame()
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 2))).rc == ResultCode.EFENCED.rc


@pytest.mark.slow
@pytest.mark.real_machine
async def test_a_bookie_starts_read_only_when_the_journal_disk_is_full(tmp_path: Path) -> None:
    metadata, fs = MemoryStore(), TroubledFs(".txn")
    async with running_bookie(tmp_path, metadata=metadata) as server:
        assert (await (await Wire.to(server)).ask(add(7, 0))).rc == 0
    fs.in_trouble = True
    for _ in range(2):  # and again: nothing piles up
        async with running_bookie(tmp_path, metadata=metadata, fs=fs) as server:
            wire = await Wire.to(server)
            assert (await wire.ask(read(7, 0))).entry == entry(7, 0)
            assert (await wire.ask(add(7, 1))).rc == EREADONLY
    async with running_bookie(tmp_path, metadata=metadata, fs=fs) as server:
        wire = await Wire.to(server)
        fs.in_trouble = False
        await eventually_async(lambda: not server.bookie.read_only)
        assert (await wire.ask(add(7, 1))).rc == 0


@pytest.mark.slow
async def test_old_journal_files_are_deleted_when_their_disk_lacks_space(tmp_path: Path) -> None:
    """What journalMaxBackups keeps is of no use to a bookie that cannot write."""

    fs = TroubledFs()
    async with running_bookie(
        tmp_path, fs=fs, journalMaxSizeMB="1", flushInterval="20", **OWN_DISK
    ) as server:
        wire = await Wire.to(server)
        journals = lambda: sorted((tmp_path / "journal/current").glob("*.txn"))  # noqa: E731
        for n in range(4):
            assert (await wire.ask(add(7, n, bytes(MIB)))).rc == 0
        await eventually_async(lambda: len(journals()) == 5)
        await server.flush()
        fs.usage["journal"] = 1
        await eventually_async(lambda: len(journals()) == 1)  # the one written to, which is the marked one
        await eventually_async(lambda: server.bookie.read_only)  # because this disk stays full
        assert (await wire.ask(add(7, 4))).rc == EREADONLY
        assert "journal is full: 0 MiB usable" in the_reason(server)


# -- entry logs -----------------------------------------------------------------------------------


async def test_a_full_entry_log_disk_makes_the_bookie_read_only_until_there_is_space(tmp_path: Path) -> None:
    """1. Added. 2. The flush fails: read-only, all is still read. 3. Room again: writable by itself."""

    metadata, fs = MemoryStore(), TroubledFs(".log")
    async with running_bookie(tmp_path, metadata=metadata, fs=fs, flushInterval="50") as server:
        wire = await Wire.to(server)
        fs.in_trouble = True
        assert (await wire.ask(add(7, 0))).rc == 0
        await eventually_async(lambda: server.bookie.read_only)
        assert (await wire.ask(add(7, 1))).rc == EREADONLY
        assert (await wire.ask(read(7, 0))).entry == entry(7, 0)
        assert await registered(server) == ([], ["bookie-1"])
        assert the_reason(server).startswith("checkpoints fail: [Errno 28] No space left on device")
        fs.in_trouble = False
        await eventually_async(lambda: not server.bookie.read_only)
        assert (await wire.ask(add(7, 1))).rc == 0
        assert await registered(server) == (["bookie-1"], [])
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        for n in range(2):
            assert (await wire.ask(read(7, n))).entry == entry(7, n)


@pytest.mark.real_machine
async def test_an_add_that_waits_for_the_cache_is_rejected_on_a_full_disk_and_reads_continue(
    tmp_path: Path,
) -> None:
    fs = TroubledFs(".log")
    small = {"dbStorage_writeCacheMaxSizeMb": "4", "flushInterval": "600000", **OWN_DISK}
    async with running_bookie(tmp_path, fs=fs, **small) as server:
        wire, payload = await Wire.to(server), bytes(MIB - 1000)
        fs.in_trouble = True
        fs.gate.clear()
        for n in range(4):  # as many as the two arenas take
            assert (await wire.ask(add(7, n, payload))).rc == 0
        wire.send(add(7, 4, payload).encode())
        await eventually_async(lambda: server.bookie.backpressure.blocked_writers)
        fs.gate.set()  # now the flush fails
        assert v2.decode_response(await wire.frame()).rc == EREADONLY
        assert (await wire.ask(read(7, 0))).entry == entry(7, 0, payload)


def full(server: BookieServer) -> bool:
    """Whether an add waits while one arena is flushed: both are full."""
    directory = server.storage.directories[0]
    # An add also waits while the fill limit is still rising, so the capacity is checked too.
    has_capacity = directory.active.has_capacity(MIB + 64)
    return (
        bool(server.bookie.backpressure.blocked_writers)
        and directory.flushing is not None
        and not has_capacity
    )


@pytest.mark.slow
@pytest.mark.real_machine
@pytest.mark.parametrize("cache_mib", ["8", "4"], ids=["as before", "half as large"])
async def test_a_bookie_starts_read_only_when_what_its_journal_holds_cannot_be_flushed(
    tmp_path: Path, cache_mib: str
) -> None:
    """More than one arena of the cache: it is read from the journal, also if the cache is smaller now."""

    metadata, fs = MemoryStore(), TroubledFs(".log")
    settings = {"dbStorage_writeCacheMaxSizeMb": "8", "flushInterval": "50", **OWN_DISK}
    fs.in_trouble = True
    payload, count = bytes(MIB), 7
    untimed = settings | {"flushInterval": "3600000"}  # an early flush would take fewer entries
    async with running_bookie(tmp_path, metadata=metadata, fs=fs, **untimed) as server:
        wire = await Wire.to(server)
        fs.gate.clear()
        taken = 0
        for n in range(count):
            wire.send(add(7, n, payload).encode())
            answer = asyncio.create_task(wire.frame())
            await eventually_async(lambda answer=answer: answer.done() or full(server))
            if not answer.done():
                answer.cancel()
                break
            taken += not v2.decode_response(answer.result()).rc
        fs.gate.set()
        await eventually_async(lambda: server.bookie.read_only)
    assert taken > 3  # what one arena takes
    settings["dbStorage_writeCacheMaxSizeMb"] = cache_mib
    for _ in range(2):
        async with running_bookie(tmp_path, metadata=metadata, fs=fs, **settings) as server:
            wire = await Wire.to(server)
            assert (await wire.ask(add(7, 9))).rc == EREADONLY
            for n in range(taken):
                assert (await wire.ask(read(7, n))).entry == entry(7, n, payload)
    async with running_bookie(tmp_path, metadata=metadata, fs=fs, **settings) as server:
        fs.in_trouble = False
        await eventually_async(lambda: not server.bookie.read_only)
    shutil.rmtree(tmp_path / "journal/current")  # nothing stands on it any more
    (tmp_path / "journal/current").mkdir()
    version = (tmp_path / "ledgers/current/VERSION").read_bytes()
    (tmp_path / "journal/current/VERSION").write_bytes(version)
    (tmp_path / "ledgers/current/lastMark").unlink()
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        for n in range(taken):
            assert (await wire.ask(read(7, n))).entry == entry(7, n, payload)


# -- thresholds -----------------------------------------------------------------------------------

THRESHOLDS = {"diskUsageThreshold": "0.95", "diskUsageWarnThreshold": "0.9"}


async def test_a_full_disk_is_noticed_before_the_bookie_registers(tmp_path: Path) -> None:
    fs = TroubledFs()
    fs.usage["ledgers"] = 0.97
    async with running_bookie(tmp_path, fs=fs, **THRESHOLDS) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0))).rc == EREADONLY
        assert await server.store.registration.readonly() == ["bookie-1"]
        assert the_reason(server).startswith(
            f"ledger directory {tmp_path}/ledgers is full: 97.0% used, diskUsageThreshold is 95.0%"
        )


def two(directory: Path) -> dict[str, str]:
    return {
        "ledgerDirectories": f"{directory}/ledgers-0,{directory}/ledgers-1",
        **THRESHOLDS,
    }


async def test_one_full_directory_of_two_makes_the_bookie_read_only(tmp_path: Path) -> None:
    fs = TroubledFs()
    async with running_bookie(tmp_path, fs=fs, **two(tmp_path)) as server:
        fs.usage["ledgers-1"] = 0.96
        await eventually_async(lambda: server.bookie.read_only)
        assert (await (await Wire.to(server)).ask(add(2, 0))).rc == EREADONLY
        fs.usage["ledgers-1"] = 0.95
        await eventually_async(lambda: not server.bookie.read_only)


async def test_one_full_directory_of_two_rejects_only_its_own_ledgers_if_so_configured(
    tmp_path: Path,
) -> None:
    """A ledger belongs to its directory: 2 to the first, 3 to the second."""

    fs = TroubledFs()
    told = {"readOnlyModeOnAnyDiskFullEnabled": "false", **two(tmp_path)}
    async with running_bookie(tmp_path, fs=fs, **told) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(3, 0))).rc == 0
        fs.usage["ledgers-1"] = 0.96
        await eventually_async(lambda: not server.storage.directories[1].accepts_adds)
        assert [(await wire.ask(add(ledger, 1))).rc for ledger in (2, 3)] == [0, EREADONLY]
        assert (await wire.ask(read(3, 0))).entry == entry(3, 0)
        assert not server.view.read_only_reasons
        fs.usage["ledgers-0"] = 0.96
        await eventually_async(lambda: server.bookie.read_only)
        assert len(server.view.read_only_reasons) == 2
        fs.usage.clear()
        await eventually_async(lambda: not server.bookie.read_only)
        assert (await wire.ask(add(3, 1))).rc == 0


async def test_a_bookie_that_was_all_full_waits_for_the_low_water_mark(tmp_path: Path) -> None:
    fs = TroubledFs()
    low = {"diskUsageLwmThreshold": "0.8", **two(tmp_path)}
    async with running_bookie(tmp_path, fs=fs, **low) as server:
        fs.usage["ledgers"] = 0.96
        await eventually_async(lambda: server.bookie.read_only)
        fs.usage["ledgers"] = 0.9
        await eventually_async(
            lambda: any("was full: 90.0% used" in reason for reason in server.view.read_only_reasons)
        )
        fs.usage["ledgers"] = 0.79
        await eventually_async(lambda: not server.bookie.read_only)


async def test_the_minimum_for_entry_log_creation_makes_no_bookie_read_only(tmp_path: Path) -> None:
    async with running_bookie(tmp_path, minUsableSizeForEntryLogCreation=str(1 << 62)) as server:
        assert not server.view.read_only_reasons
        assert (await (await Wire.to(server)).ask(add(1, 0))).rc == 0


async def test_a_bookie_becomes_read_only_at_its_reserve_even_below_the_usage_threshold(
    tmp_path: Path,
) -> None:
    fs = TroubledFs()
    settings = {"bkctl.ledgerReserveBytes": str(1 << 38)}
    async with running_bookie(tmp_path, fs=fs, **settings) as server:
        fs.usage["ledgers"] = 0.76  # a quarter of the disk is more than that
        await eventually_async(lambda: server.bookie.read_only)
        assert "it accepts adds again at 314,572 MiB" in the_reason(server)  # the journal has its own space
        fs.usage["ledgers"] = 0.72
        await some_disk_checks(server)
        assert server.bookie.read_only  # not at the first byte above it
        fs.usage["ledgers"] = 0.5
        await eventually_async(lambda: not server.bookie.read_only)


async def test_a_full_bookie_accepts_recovery_adds_down_to_their_own_limit(tmp_path: Path) -> None:
    fs = TroubledFs()
    settings = {"minUsableSizeForHighPriorityWrites": str(1 << 35)}
    async with running_bookie(tmp_path, fs=fs, **settings, **THRESHOLDS) as server:
        fs.usage["ledgers"] = 0.96  # 1/32 is the limit
        await eventually_async(lambda: server.bookie.read_only)
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0, flags=6))).rc == 0
        fs.usage["ledgers"] = 0.97
        await eventually_async(lambda: not server.storage.directories[0].accepts_recovery_adds)
        assert (await wire.ask(add(7, 1, flags=6))).rc == EREADONLY


@pytest.mark.parametrize(
    ("total_mib", "settings", "floor_mib"),
    [
        (1 << 20, {}, 1024),
        (16 << 10, {}, 410),  # half of the 5 % that the threshold leaves
        (1 << 10, {}, 96),  # the reserve, less half of its share for the index
        (1 << 10, {"minUsableSizeForHighPriorityWrites": str(1 << 30)}, 1024),
        (1 << 10, {"minUsableSizeForHighPriorityWrites": "0"}, 96),
        (1 << 10, {"bkctl.ledgerReserveBytes": str(100 * MIB)}, 180),
    ],
)
def test_the_limit_of_recovery_adds_fits_the_disk_unless_it_is_set(
    tmp_path: Path, total_mib: int, settings: dict[str, str], floor_mib: int
) -> None:
    (tmp_path / "current").mkdir()
    (tmp_path / "current/VERSION").touch()
    directories = dict.fromkeys(("journalDirectories", "ledgerDirectories"), str(tmp_path))
    with small_disks() as fs:
        volume = fs.mount(tmp_path, total_mib * MIB)
        monitor = DiskMonitor(load_bookie_settings(None, directories | settings), fs)
        for free_mib in (floor_mib + 1, floor_mib - 1):
            volume.foreign_bytes = (total_mib - free_mib) * MIB
            assert monitor.check()[-1].recovery_adds == (free_mib > floor_mib)


# -- directories that fail ------------------------------------------------------------------------


def _unmount(directory: Path) -> Callable[[], None]:
    """The mount point beneath is empty."""
    away = directory.with_name("away")
    directory.rename(away)
    directory.mkdir()
    return lambda: (shutil.rmtree(directory), away.rename(directory))[0]


def _mount_over(directory: Path) -> Callable[[], None]:
    """The mount point beneath has what such a directory has."""
    back = _unmount(directory)
    (directory / "current").mkdir()
    shutil.copy(directory.with_name("away") / "current/VERSION", directory / "current/VERSION")
    return back


def files_of(directory: Path) -> list[str]:
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file())


@pytest.fixture(params=[_unmount, _mount_over], ids=["unmounted", "another beneath"])
def take_away(request: pytest.FixtureRequest) -> Callable[[Path], Callable[[], None]]:
    return request.param


@pytest.mark.slow
async def test_the_only_directory_that_is_gone_makes_the_bookie_read_only(
    tmp_path: Path, take_away: Callable[[Path], Callable[[], None]]
) -> None:
    """Nothing is written to what lies beneath, and it is not taken for the disk that comes back."""

    metadata = MemoryStore()
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(2, 0))).rc == 0
        await server.guard.advance()  # so that no write of its record is in flight
        bring_back = take_away(tmp_path / "ledgers")
        before = files_of(tmp_path / "ledgers")
        await eventually_async(lambda: server.bookie.read_only and server.mode.publisher.reasons)
        assert the_reason(server).startswith(f"ledger directory {tmp_path}/ledgers is ")
        assert (await wire.ask(add(2, 1))).rc == EREADONLY
        assert (await wire.ask(add(2, 1, flags=6))).rc == EREADONLY
        assert (await wire.ask(read(2, 0))).entry == entry(2, 0)
        await server.flush()
        assert files_of(tmp_path / "ledgers") == before
        bring_back()
        await some_disk_checks(server)
        assert server.bookie.read_only  # what the bookie had open may be what is gone
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(read(2, 0))).entry == entry(2, 0)
        assert (await wire.ask(add(2, 1))).rc == 0


@pytest.mark.slow
async def test_one_directory_of_two_that_is_gone_goes_offline(
    tmp_path: Path, take_away: Callable[[Path], Callable[[], None]]
) -> None:
    async with running_bookie(tmp_path, **two(tmp_path)) as server:
        wire = await Wire.to(server)
        for ledger in (2, 3):
            assert (await wire.ask(add(ledger, 0))).rc == 0
        await server.guard.advance()  # so that no write of its record is in flight
        take_away(tmp_path / "ledgers-1")
        before = files_of(tmp_path / "ledgers-1")
        await eventually_async(lambda: server.storage.directories[1].offline)
        await server.flush()
        await some_disk_checks(server)
        assert [(await wire.ask(add(ledger, 1))).rc for ledger in (2, 3)] == [0, EREADONLY]
        assert (await wire.ask(read(2, 0))).entry == entry(2, 0)
    assert files_of(tmp_path / "ledgers-1") == before


async def test_a_check_that_finishes_before_it_is_awaited_still_isolates_a_failed_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In Python 3.14, `run_in_executor` returns a finished future if the thread is fast enough."""

    def finish_at_once(_pool: object, check: Callable[[], object]) -> asyncio.Future[object]:
        future = asyncio.Future[object]()
        future.set_result(check())
        return future

    monkeypatch.setattr(disk_checks, "start_in", finish_at_once)
    async with running_bookie(tmp_path, **two(tmp_path)) as server:
        _unmount(tmp_path / "ledgers-1")
        await some_disk_checks(server)
        assert (server.storage.directories[1].offline, server.bookie.read_only) == (True, False)


async def test_a_directory_without_its_cookie_has_failed_until_it_is_back(tmp_path: Path) -> None:
    async with running_bookie(tmp_path) as server:
        version = tmp_path / "ledgers/current/VERSION"
        cookie = version.read_bytes()
        version.unlink()
        await eventually_async(lambda: server.bookie.read_only)
        assert the_reason(server).startswith(f"ledger directory {tmp_path}/ledgers cannot be read: ")
        version.write_bytes(cookie)
        await eventually_async(lambda: not server.bookie.read_only)


async def test_a_bookie_that_must_not_be_read_only_stops_instead(tmp_path: Path) -> None:
    fs = TroubledFs()
    settings = {"readOnlyModeEnabled": "false"}
    async with running_bookie(tmp_path, fs=fs, **settings, **THRESHOLDS) as server:
        fs.usage["ledgers"] = 0.96
        error = await asyncio.wait_for(server.failed, 60)
        assert str(error).endswith("and readOnlyModeEnabled=false")


@pytest.mark.real_machine
async def test_a_journal_that_fails_while_the_bookie_stops_does_not_hold_it_up(tmp_path: Path) -> None:
    """The last checkpoint waits for what was appended, which that journal will never have written."""
    fs = TroubledFs(".txn", errno.EIO)
    async with asyncio.timeout(60), running_bookie(tmp_path, fs=fs, flushInterval="3600000") as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(1, 0))).rc == 0
        appended = server.journals[0].appended
        fs.gate.clear()
        wire.send(add(1, 1).encode())
        await eventually_async(lambda: server.journals[0].appended > appended)

        async def fail() -> None:
            await eventually_async(lambda: server.storage.directories[0].flushing is not None)
            fs.in_trouble = True
            fs.gate.set()

        failing = asyncio.create_task(fail())
    await failing
    assert isinstance(server.failed.result(), OSError)


def test_no_metadata_cache_is_created_below_the_mount_point_of_an_unmounted_disk(tmp_path: Path) -> None:
    """The first collection may come later than that."""
    disk, fs = tmp_path / "disk", OsFs()
    disk.mkdir()
    fs.pin(disk)
    _unmount(disk)
    Environment(fs).open_log_metadata(disk, disk).close()
    assert list(disk.iterdir()) == []
    assert (tmp_path / "away/metadata-cache").is_dir()
