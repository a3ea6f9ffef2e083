"""The policy coalesces steady loads, and leaves writers alone that wait for their responses."""

import random
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from bkctl.server.requests.coalescing_policy import CoalescingPolicy

INTERVAL_S = 0.002


@dataclass
class Outcome:
    adds: int = 0
    coalesced_s: float = 0.0
    trials: int = 0


def simulate(
    arrival: Callable[[float], tuple[float, int, bool]],
    interval_adds: Callable[[float], int],
    seconds: float = 60,
) -> Outcome:
    """Run the policy in virtual time.

    Without coalescing, `arrival` returns the time until the next socket read, its adds, and whether they
    overlap earlier ones. With it, `interval_adds` returns the adds of the next interval.
    """
    policy, outcome, now_s = CoalescingPolicy(), Outcome(), 0.0
    while now_s < seconds:
        gap_s, adds, overlapping = arrival(now_s)
        now_s += gap_s
        outcome.adds += adds
        coalescing = policy.should_start(now_s, outcome.adds, 1, overlapping)
        outcome.trials += coalescing
        while coalescing and now_s < seconds:
            outcome.adds += interval_adds(now_s)
            outcome.coalesced_s += INTERVAL_S
            now_s += INTERVAL_S
            coalescing = policy.should_continue(now_s, outcome.adds)
    return outcome


class OpenLoop:
    """Adds that arrive at random times, whatever the bookie does."""

    def __init__(self, per_s: float, seed: int = 1) -> None:
        self._per_s, self._draw = per_s, random.Random(seed)

    def arrival(self, _now_s: float) -> tuple[float, int, bool]:
        return self._draw.expovariate(self._per_s), 1, True

    def interval_adds(self, _now_s: float) -> int:
        count, left_s = 0, INTERVAL_S
        while (left_s := left_s - self._draw.expovariate(self._per_s)) > 0:
            count += 1
        return count


@pytest.mark.slow
@pytest.mark.parametrize("per_s", [2500, 5000, 20_000])
def test_a_steady_load_is_coalesced_nearly_all_the_time(per_s: int) -> None:
    load = OpenLoop(per_s)
    assert simulate(load.arrival, load.interval_adds, 20).coalesced_s > 0.85 * 20


@pytest.mark.slow
def test_a_light_load_is_never_delayed() -> None:
    load = OpenLoop(1000)
    assert simulate(load.arrival, load.interval_adds).trials == 0


@pytest.mark.parametrize(("reads_per_s", "coalesced"), [(1250, True), (500, False)])
def test_adds_in_small_groups_are_coalesced_if_that_saves_syncs(reads_per_s: int, coalesced: bool) -> None:
    outcome = simulate(lambda _: (1 / reads_per_s, 4, True), lambda _: reads_per_s // 125, 20)
    assert outcome.coalesced_s > 0.85 * 20 if coalesced else outcome.trials == 0


def test_a_lone_writer_is_never_delayed_however_fast_the_disk_is() -> None:
    assert simulate(lambda _: (0.0001, 1, False), lambda _: 1, 5).trials == 0


@pytest.mark.slow
@pytest.mark.parametrize(("writers", "round_trip_s"), [(2, 0.0004), (20, 0.0005), (100, 0.0012)])
def test_writers_that_wait_for_responses_keep_their_throughput(writers: int, round_trip_s: float) -> None:
    reads = min(writers, 4)  # per round trip
    outcome = simulate(lambda _: (round_trip_s / reads, writers // reads, True), lambda _: writers, 30)
    assert (outcome.trials > 0) == (writers < 100), "batches of 25 adds need no trial"
    assert outcome.adds > 0.99 * 30 * writers / round_trip_s


def test_a_batching_writer_does_not_lose_the_throughput_that_a_trial_tolerates() -> None:
    """Each arrival is a TLS record of 15 adds. Delayed, their rate would fall by less than a tenth."""
    outcome = simulate(lambda _: (15 / 32_000, 15, True), lambda _: 59, 10)
    assert outcome.adds > 0.99 * 10 * 32_000


def test_a_stall_of_the_client_does_not_end_the_coalescing() -> None:
    def interval_adds(now_s: float) -> int:
        phase = round(now_s / INTERVAL_S) % 500  # once a second, a stall of 10 ms and then the backlog
        return 0 if 300 <= phase < 305 else 60 if phase == 305 else 10

    outcome = simulate(lambda _: (0.0002, 1, True), interval_adds, 4)
    assert (outcome.trials, round(outcome.coalesced_s, 1)) == (1, 3.9)


@pytest.mark.parametrize("later_adds", [0, 50], ids=["the load ends", "a bulk writer starts"])
def test_a_change_of_the_load_ends_the_coalescing(later_adds: int) -> None:
    outcome = simulate(
        lambda now_s: (0.0002 if now_s < 1 else 1, 1, True), lambda now_s: 10 if now_s < 1 else later_adds, 4
    )
    assert 0.9 < outcome.coalesced_s < 1.4


def test_the_rate_is_sampled_again_after_a_few_seconds() -> None:
    assert simulate(lambda _: (0.0002, 1, True), lambda _: 10, 20).trials == 4
