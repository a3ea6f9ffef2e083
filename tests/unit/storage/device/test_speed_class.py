"""A device's class follows its speed, and not the noise of single syncs."""

import random

import pytest

from bkctl.storage.device.model import PROBE_BYTES, DeviceModel

MIB = 1 << 20


def classes(model, syncs):
    """Return `is_fast` after each of the (size, duration, journal's bytes) samples."""
    found = []
    for size_bytes, took_s, journal_bytes in syncs:
        model.note_sync(size_bytes, took_s, 0, journal_bytes=journal_bytes)
        found.append(model.is_fast)
    return found


def noisy_syncs(rng, mb_per_s, count):
    """Yield steps that queue behind a journal's groups."""
    for _ in range(count):
        size_bytes, journal_bytes = rng.choice([MIB // 4, MIB]), rng.choice([0, MIB, 4 * MIB])
        transfer_s = (size_bytes + journal_bytes) / mb_per_s / 1e6
        yield size_bytes, 0.0003 + transfer_s * rng.uniform(0.5, 1.5), journal_bytes


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_the_class_changes_once_for_each_change_of_speed_and_not_for_a_pause(seed):
    rng, model = random.Random(seed), DeviceModel()
    fast, slow = rng.uniform(450, 3000), rng.uniform(20, 200)
    assert all(classes(model, noisy_syncs(rng, fast, 600)))
    assert all(classes(model, [(MIB, 10.0, 0), *noisy_syncs(rng, fast, 100)]))
    for mb_per_s in (slow, fast):
        found = [each == (mb_per_s == fast) for each in classes(model, noisy_syncs(rng, mb_per_s, 400))]
        assert found[-1]
        assert found == sorted(found)


def test_the_first_flush_reveals_a_slow_device():
    assert not classes(DeviceModel(), [(MIB, 0.001 + MIB / 125e6, 0)] * 6)[-1]


def test_a_token_bucket_stays_slow_although_most_of_its_syncs_are_quick():
    period = [(3 * MIB, 0.003, 0)] * 4 + [(3 * MIB, 0.05, 0)]
    assert not any(classes(DeviceModel(), period * 50)[len(period) * 3 :])


def test_large_steps_do_not_hide_expensive_operations():
    syncs = [(PROBE_BYTES, 0.003, 0), *[(16 * MIB, 0.003 + 16 * MIB / 500e6, 0)] * 5]
    assert not classes(DeviceModel(), syncs)[-1]


@pytest.mark.parametrize("mb_per_s", range(140, 340, 20))
def test_the_step_size_of_one_class_does_not_lead_to_the_other(mb_per_s):
    model = DeviceModel()
    found = classes(model, [(PROBE_BYTES, 0.0002, 0)])
    for _ in range(500):
        size_bytes = MIB if model.is_fast else MIB // 4
        found += classes(model, [(size_bytes, 0.0002 + size_bytes / mb_per_s / 1e6, 0)])
    assert found == sorted(found, reverse=True)
