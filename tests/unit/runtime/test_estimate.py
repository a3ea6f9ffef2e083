"""An estimated rate follows its recent samples, and neither a pause nor an old sample distorts it."""

import random

import pytest

from bkctl.runtime.estimate import AGE_S_MAX, RateEstimate


@pytest.mark.parametrize("seed", range(20))
def test_a_pause_in_any_sample_never_lowers_the_estimate(seed):
    rng = random.Random(seed)
    rate, assumed = 10 ** rng.uniform(0, 9), 10 ** rng.uniform(0, 9)
    estimate, paused, now_s = RateEstimate(assumed), rng.randrange(12), 0.0
    for number in range(12):
        work_s = rng.uniform(0.001, 1)
        took_s = work_s + (rng.uniform(0.1, 40) if number == paused else 0)
        now_s += took_s
        estimate.note(rate * work_s, took_s, now_s)
        if number == 0:
            assert estimate.per_s(now_s) >= assumed
        else:
            assert estimate.per_s(now_s) == pytest.approx(rate)
    assert estimate.per_s(now_s + AGE_S_MAX + 0.001) == assumed


def test_one_sample_overrides_a_worst_case():
    estimate = RateEstimate(10)
    estimate.note(1000, 2, now_s=2)
    assert estimate.per_s(2) == 500


@pytest.mark.parametrize(("limits", "rate"), [({}, 60), ({"samples_max": 3}, 20), ({"age_s_max": 2.5}, 20)])
def test_only_the_recent_samples_count(limits, rate):
    estimate = RateEstimate(0, **limits)
    for now_s, amount in enumerate([100, 100, 20, 20, 20]):
        estimate.note(amount, 1, now_s)
    assert estimate.per_s(4) == rate


def test_samples_may_be_empty_or_instantaneous():
    estimate = RateEstimate(10)
    for _ in range(2):
        estimate.note(0, 0, now_s=0)
    assert estimate.per_s(0) == 0
