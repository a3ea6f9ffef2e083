"""I30: no other work delays adds, every class progresses, and the write cache stays within its budget."""

import asyncio
import random

import pytest

from bkctl.config.bookie import BookieSettings
from bkctl.config.memory_budget import plan_memory
from bkctl.runtime.memory_limit import MemoryLimit
from bkctl.storage.device.scheduler import RESERVATIONS, IoClass
from tests.support.disks import CLOUD, HDD, Speed
from tests.support.sweeps import sweep
from tests.unit.storage.device.world import MIB, Load, World

ADD_TIMEOUT_S = 5  # that of the Java client
SETTLING_S, SETTLED_S = 12, 8
SSD = Speed(iops=20_000, mb_per_s=1000, latency_ms=0.1)


def random_speed(rng, rotates):
    if rotates:
        return Speed(rng.uniform(80, 250), rng.uniform(60, 250), 1.3, rotates=True)
    return Speed(rng.choice([500, 3000, 16000]), rng.choice([20, 60, 125, 250, 500]), rng.uniform(0.2, 2))


def random_load(rng, kind):
    if kind in (IoClass.COMPACTION, IoClass.SCRUB):
        return Load(kind)
    return Load(kind, rng.choice([1, 4, 50]), rng.choice([16, 32, 128, 1024]) << 10)


@pytest.mark.slow
@sweep("seed", range(60))
async def test_adds_are_isolated_from_any_load_on_a_disk_whose_speed_changes(seed):
    rng = random.Random(seed)
    rotates = rng.random() < 0.5
    shares_journal = not rotates and rng.random() < 0.5
    limit = MemoryLimit(rng.choice([256, 512, 2048, 8192]) * MIB)
    cache_bytes = plan_memory(BookieSettings(), limit).write_cache_bytes
    ledgers = rng.choice([1, 200, 5000])
    world = World(CLOUD, shares_journal=shares_journal, cache_bytes=cache_bytes, ledgers=ledgers)
    world.io.set_pressure(pressure := rng.choice([0, 0, 0.5, 1]))
    loads = [random_load(rng, kind) for kind in rng.sample([*RESERVATIONS], rng.randint(1, 6))]
    for load in loads:
        world.start(load)

    for _ in range(2):
        world.disk.speed = speed = random_speed(rng, rotates)
        world.add_rate = speed.mb_per_s * 1e6 * rng.choice([0.05, 0.2, 1 / 3])
        case = repr(
            (speed, shares_journal, cache_bytes // MIB, ledgers, int(world.add_rate), pressure, loads)
        )

        await world.observe(SETTLING_S)
        assert world.worst["memory"] <= cache_bytes, case
        assert world.worst["cache wait"] + world.worst["journal wait"] < ADD_TIMEOUT_S, case

        await world.observe(SETTLED_S)
        assert world.worst["memory"] <= cache_bytes, case
        # A cache that holds only a moment of the adds cannot bridge the turns that are in flight.
        assert world.worst["cache wait"] <= (0 if cache_bytes >= 4 * world.add_rate else 1), case
        assert world.worst["journal wait"] <= 0.25, case
        for load in loads:
            assert world.worst[load.kind] <= RESERVATIONS[load.kind].wait_s_max + 2, case


async def disturb(world, rng):
    """Pause the process a few times, and give it a CPU quota."""
    for _ in range(rng.randint(1, 3)):
        await asyncio.sleep(rng.uniform(0, 2))
        world.pause(rng.choice([0.3, 2, 15, 40]))
    await world.throttle(rng.uniform(2, 10), cpus=rng.choice([0.2, 0.5]), period_s=rng.choice([0.1, 0.2]))


@pytest.mark.slow
@sweep("seed", range(24))
async def test_pauses_and_a_cpu_quota_make_no_add_wait_and_leave_no_trace_after_a_minute(seed):
    async def run(*, is_disturbed):
        world = World(speed, shares_journal=shares_journal)
        world.add_rate = add_rate
        world.start(load)
        await world.observe(SETTLING_S)
        if is_disturbed:
            world.worst.clear()
            await disturb(world, rng)
            assert world.worst["cache wait"] == 0, case
            await world.observe(60)
            assert world.worst["cache wait"] == 0, case
        shares = await world.observe(20)
        world.stop()
        return world, shares[load.kind]

    rng = random.Random(seed)
    speed = rng.choice([random_speed(rng, rotates=True), random_speed(rng, rotates=False), SSD])
    shares_journal = not speed.rotates and rng.random() < 0.5
    add_rate = min(speed.mb_per_s, 250) * 1e6 * rng.choice([0.05, 0.2])
    load = random_load(rng, rng.choice([*RESERVATIONS]))
    case = repr((speed, shares_journal, add_rate, load))
    calm, calm_share = await run(is_disturbed=False)
    disturbed, share = await run(is_disturbed=True)
    assert disturbed.worst["cache wait"] == 0, case
    assert disturbed.worst["journal wait"] <= 2 * calm.worst["journal wait"] + 0.01, case
    assert disturbed.io.model.is_fast == calm.io.model.is_fast, case
    assert share >= 0.8 * calm_share, case


@pytest.mark.slow
@pytest.mark.parametrize("speed", [SSD, HDD], ids=["ssd", "hdd"])
@pytest.mark.parametrize("cpus", [0.2, 0.5])
async def test_a_cpu_quota_changes_neither_the_speed_of_a_device_nor_the_size_of_its_cache(speed, cpus):
    world = World(speed, ledgers=1)
    world.add_rate, model = 30e6, world.io.model
    await world.observe(10)
    calm_bytes = world.worst["memory"]
    await world.throttle(30, cpus)
    assert model.is_fast == (speed is SSD)
    assert model.bytes_per_s == pytest.approx(speed.mb_per_s * 1e6, rel=0.2)
    assert world.worst["memory"] <= 1.2 * calm_bytes


@pytest.mark.slow
@pytest.mark.parametrize("speed", [SSD, CLOUD], ids=["ssd", "cloud"])
async def test_a_class_is_charged_for_its_turns_but_not_for_a_cpu_quota(speed):
    world = World(speed, shares_journal=True)
    world.add_rate = 1e6
    world.start(Load(IoClass.COMPACTION))
    calm_share = (await world.observe(5))[IoClass.COMPACTION]
    world.disk.busy_s.clear()
    await world.throttle(10, cpus=0.25)
    assert 0.25 * calm_share <= world.disk.busy_s[IoClass.COMPACTION] / 10 <= 2 * calm_share


@pytest.mark.parametrize("kind", RESERVATIONS)
async def test_an_idle_disk_holds_nothing_back(kind):
    world = World(HDD)
    world.add_rate = 1000  # which needs only the journal's disk
    world.io.model.note_sync(4096, 0.008, 0)
    world.start(Load(kind, clients=2))
    assert (await world.observe(2))[kind] > 0.99
    assert world.io.usage().classes[kind].held_s == 0


@pytest.mark.parametrize("speed", [CLOUD, HDD], ids=["cloud", "hdd"])
async def test_readers_get_what_the_flushes_leave(speed):
    world = World(speed, cache_bytes=64 * MIB)
    world.add_rate = speed.mb_per_s * 1e6 / 3
    world.start(Load(IoClass.READ, clients=50, piece_bytes=256 << 10))
    await world.observe(5)
    assert (await world.observe(5)).total() > 0.95


async def test_each_class_yields_to_the_one_before_it():
    world, previous = World(HDD), "nothing"
    for kind in (IoClass.SCRUB, IoClass.COMPACTION, IoClass.REPAIR, IoClass.READ, IoClass.RECOVERY):
        world.start(Load(kind, clients=2))
        shares = await world.observe(3)
        assert shares[kind] > 2 * shares[previous]
        previous = kind


async def test_a_compaction_rises_with_the_pressure():
    world, shares = World(HDD), []
    world.start(Load(IoClass.READ, clients=8))
    world.start(Load(IoClass.COMPACTION))
    for pressure in (0, 0.6, 1):
        world.io.set_pressure(pressure)
        shares.append((await world.observe(5))[IoClass.COMPACTION])
    assert 0 < 2 * shares[0] < shares[1] < 0.5 < shares[2] < 0.95


@pytest.mark.parametrize("speed", [CLOUD, HDD], ids=["cloud", "hdd"])
async def test_the_speed_is_learned_and_a_flush_uses_most_of_it(speed):
    world = World(speed)
    world.add_rate = 0.85 * speed.mb_per_s * 1e6
    await world.observe(15)
    assert world.io.model.bytes_per_s == pytest.approx(speed.mb_per_s * 1e6, rel=0.1)
    assert world.io.model.operation_s == pytest.approx(1 / speed.iops + speed.latency_ms / 1000, rel=0.2)
    await world.observe(5)
    assert world.worst["cache wait"] == 0
