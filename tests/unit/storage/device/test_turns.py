"""Turns are never lost, and a directory that hangs does not block the others on its device."""

import asyncio
from itertools import count

import pytest

from bkctl.storage.device.devices import Devices
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import RESERVATIONS, DirectoryNeeds, IoClass, Scheduler
from bkctl.storage.device.turns import take_turn

TURNS_MAX = RESERVATIONS[IoClass.READ].turns_max


async def take_turns(io, kind, count=1, seconds=0.01):
    """Take turns one after another, and return for how long they were held."""
    before_s = io.usage().classes[kind].held_s
    for _ in range(count):
        async with take_turn(io, kind):
            await asyncio.sleep(seconds)
    return io.usage().classes[kind].held_s - before_s


@pytest.mark.parametrize("iterations", [0, 1, 2], ids=["waiting", "granted", "running"])
async def test_a_cancelled_task_returns_its_turn(iterations):
    io, started = DirectoryIo(Scheduler(), lambda: 0), []
    tasks = [asyncio.create_task(take_turns(io, IoClass.READ)) for _ in range(3 * TURNS_MAX)]
    await asyncio.sleep(0)
    tasks[0].cancel()
    for _ in range(iterations):
        await asyncio.sleep(0)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    for _ in range(TURNS_MAX + 1):
        io.submit(IoClass.READ, started.append, asyncio.get_running_loop())
    assert len(started) == TURNS_MAX


async def test_hung_reads_soon_stop_holding_another_directory():
    scheduler = Scheduler()
    hung, other = DirectoryIo(scheduler, lambda: 0), DirectoryIo(scheduler, lambda: 0)
    for _ in range(2 * TURNS_MAX):
        hung.submit(IoClass.READ, lambda _began_s: None, asyncio.get_running_loop())
    assert await take_turns(other, IoClass.READ, 5) == 0
    assert await take_turns(other, IoClass.REPAIR, 5) > 0
    await asyncio.sleep(5)
    assert await take_turns(other, IoClass.REPAIR, 5) == 0


async def test_a_late_flush_holds_cold_reads_until_its_checkpoint_ends():
    io = DirectoryIo(Scheduler(), lambda: 2)
    io.set_checkpointing(True)
    await asyncio.sleep(1)
    assert await take_turns(io, IoClass.READ, 5) == pytest.approx(4 * 0.03, rel=0.1)
    assert await take_turns(io, IoClass.WARM_READ, 5, seconds=0.0001) == 0
    io.set_checkpointing(False)
    assert await take_turns(io, IoClass.READ, 5) == 0


async def test_the_held_time_includes_the_delay_of_a_timer():
    io, loop = (
        DirectoryIo(Scheduler(shares_journal=True, added_bytes=count().__next__), lambda: 0),
        asyncio.get_running_loop(),
    )
    await take_turns(io, IoClass.SCRUB)
    loop.call_later(0.005, loop.block, 2)
    assert await take_turns(io, IoClass.SCRUB) == pytest.approx(2, abs=0.02)


def test_the_directories_of_one_device_share_a_scheduler(tmp_path):
    journal, first, second = paths = [tmp_path / name for name in ("journal", "first", "second")]
    for path in paths:
        path.mkdir()
    devices = Devices([journal])
    assert devices.scheduler_of(first) is devices.scheduler_of(second)
    assert devices.scheduler_of(first).shares_journal
    assert not Devices().scheduler_of(first).shares_journal


@pytest.mark.parametrize(("pressure", "expected"), [(0.9, (False, 1 << 20)), (1, (True, 4 << 20))])
def test_a_compaction_beside_adds_hurries_only_at_full_pressure(pressure, expected):
    scheduler = Scheduler(shares_journal=True, added_bytes=lambda: 1)
    DirectoryIo(scheduler, lambda: 0).set_pressure(pressure)
    assert (scheduler.may_hurry(0), scheduler.turn_bytes(0)) == expected


@pytest.mark.parametrize(("pressure", "size_bytes"), [(0.9, 256 << 10), (1, 3_000_000)])
def test_steps_beside_a_journal_on_a_slow_device_last_50_ms_at_full_pressure(pressure, size_bytes):
    scheduler = Scheduler(shares_journal=True, added_bytes=lambda: 1)
    scheduler.model.is_fast, scheduler.model.bytes_per_s = False, 60e6
    DirectoryIo(scheduler, lambda: 0).set_pressure(pressure)
    assert scheduler.step_bytes(0) == scheduler.turn_bytes(0) == size_bytes


@pytest.mark.parametrize(("pressure", "is_held"), [(0.9, True), (1, False)])
def test_at_full_pressure_a_compaction_is_held_only_while_a_flush_is_late(pressure, is_held):
    scheduler, needs = Scheduler(shares_journal=True, added_bytes=lambda: 1), DirectoryNeeds(lambda: 2)
    needs.pressure, needs.is_checkpointing = pressure, True
    scheduler.directories.append(needs)
    compactions = scheduler.classes[IoClass.COMPACTION]
    scheduler.begin(compactions, 1)
    scheduler.end(compactions, 1, 1.1)
    assert scheduler.is_held(compactions, 1.2)
    needs.is_checkpointing = False
    assert scheduler.is_held(compactions, 1.2) is is_held
