"""Interleaved entries stay in the journal only while their copy limits the adds."""

import pytest

from bkctl.storage.device.copy_limit import CopyLimit
from bkctl.storage.device.scheduler import IoClass
from tests.support.disks import CLOUD, HDD, Speed
from tests.unit.storage.device.world import World

pytestmark = pytest.mark.slow

KIB, MB = 1 << 10, 1e6


@pytest.fixture
def shared(runner):
    """Return a function that adds at some rates for some seconds, and yields the world after each."""

    def run(speed, entry_bytes, *phases):
        async def start():
            return World(speed, shares_journal=True, entry_bytes=entry_bytes)

        world = runner.run(start())
        for mb_per_s, seconds in phases:
            world.add_rate = mb_per_s * MB
            world.shares = runner.run(world.observe(seconds))
            yield world
        world.stop()

    return run


def last(worlds):
    return [*worlds][-1]


def test_a_load_that_the_copies_sustain_is_copied(shared):
    assert not last(shared(CLOUD, 16 * KIB, (41, 60))).worst["stays"]


def test_a_higher_load_is_written_once_and_does_not_wait(shared):
    world = last(shared(CLOUD, 16 * KIB, (100, 30), (100, 60)))
    assert world.shares[IoClass.FLUSH] < 0.05
    assert world.worst["cache wait"] == 0


def test_the_first_flush_of_a_burst_is_written_once(shared):
    model, limit = last(shared(CLOUD, 16 * KIB, (5, 10))).io.model, CopyLimit()
    for now_s in range(0, 40, 10):
        limit.note_adds(10_000_000, 10)
        limit.note_flush(10_000_000, 0, 0.1, now_s)
    assert limit.piece_bytes_min(model, 40) is None
    limit.note_adds(10_000_000, 0.1)
    assert limit.piece_bytes_min(model, 40) <= 16 * KIB


def test_copies_resume_when_the_load_falls(shared):
    assert not last(shared(CLOUD, 16 * KIB, (100, 30), (30, 10), (30, 30))).worst["stays"]


def test_copies_resume_after_the_volume_has_recovered(shared):
    phases = shared(Speed(3000, 60, 1), 16 * KIB, (41, 60), (41, 620), (41, 30))
    world = next(phases)
    assert world.worst["stays"]
    world.disk.speed = CLOUD
    assert not last(phases).worst["stays"]


@pytest.mark.parametrize(
    ("speed", "entry_bytes"),
    [(CLOUD, 4 * KIB), (HDD, 16 * KIB), (Speed(100_000, 2000), 16 * KIB)],
    ids=["small entries", "hard disk", "fast disk"],
)
def test_no_load_leaves_pieces_that_would_starve_a_cold_reader(shared, speed, entry_bytes):
    assert not last(shared(speed, entry_bytes, (0.8 * speed.mb_per_s, 20))).worst["stays"]
