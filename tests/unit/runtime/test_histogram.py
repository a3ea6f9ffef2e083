"""Percentiles within 1 % of the truth, whatever the distribution."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl import native
from bkctl.runtime.histogram import Histogram


@pytest.mark.slow
@given(
    st.lists(st.integers(0, 2**64 - 1), min_size=1, max_size=200), st.sampled_from([1, 50, 90, 99, 99.9, 100])
)
def test_percentiles_are_within_one_percent(values: list[int], percent: float) -> None:
    histogram = Histogram()
    for value in values:
        histogram.record(value)
    rank = max(1, -(-len(values) * percent // 100))
    truth = sorted(values)[int(rank) - 1]
    assert abs(histogram.percentile_ns(percent) - truth) <= truth / 100


@pytest.mark.parametrize("top", [200, 2**40, 2**64 - 1])
def test_many_values_count_as_one_by_one(loops: Any, top: int) -> None:
    values = [*range(130), *(top * n // 300 for n in range(301)), top - 1]
    one_by_one, at_once = native.python_implementations["BucketCounts"](), loops.BucketCounts()
    for value in values:
        one_by_one.record(value)
    at_once.record_all(values[:7])
    at_once.record_all([])
    at_once.record_all(values[7:])
    assert at_once.counts() == one_by_one.counts() == loops.BucketCounts(at_once.counts()).counts()
    assert (at_once.count, at_once.sum_ns, at_once.max_ns) == (len(values), sum(values), top)


@pytest.mark.parametrize("wrong", [[-1], ["1"], 7])
def test_an_invalid_time_is_an_error_and_not_a_crash(loops: Any, wrong: Any) -> None:
    with pytest.raises((AssertionError, OverflowError, TypeError)):
        loops.BucketCounts().record_all(wrong)


def test_small_values_are_exact() -> None:
    for value in range(128):
        histogram = Histogram()
        histogram.record(value)
        histogram.record(10_000)
        assert histogram.percentile_ns(50) == value


def test_a_batch_counts_for_each_of_its_entries() -> None:
    histogram = Histogram()
    histogram.record(100, 99)
    histogram.record(10**9, 1)
    assert histogram.count == 100
    assert histogram.percentile_ns(99) == 100
    assert histogram.percentile_ns(100) == histogram.max_ns == 10**9
    assert histogram.mean_ns == pytest.approx(10_000_099)


def test_an_empty_histogram_has_zeros() -> None:
    assert (Histogram().percentile_ns(99), Histogram().mean_ns, Histogram().max_ns) == (0, 0.0, 0)


def test_what_came_since_a_copy_is_distinguished() -> None:
    histogram = Histogram()
    histogram.record(5_000_000, 100)
    earlier = histogram.copy()
    histogram.record(70, 3)
    histogram.record(90)
    recent = histogram.since(earlier)
    assert (recent.count, recent.sum_ns, recent.max_ns) == (4, 300, 90)
    assert (recent.percentile_ns(50), recent.percentile_ns(100)) == (70, 90)
    assert histogram.since(histogram.copy()).count == 0
    assert earlier.count == 100


def test_the_sum_is_exact_when_a_product_or_an_addition_exceeds_64_bits(loops) -> None:
    histogram, expected = loops.BucketCounts({}, 5), 5
    for value_ns, count in ((7, 3), (2**63, 1), (2**63, 1), (9, 1), (2**62, 8), (1, 0), (2, 1)):
        histogram.record(value_ns, count)
        expected += value_ns * count
        assert histogram.sum_ns == expected
