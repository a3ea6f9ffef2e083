"""The store guard's decisions keep their invariants in random histories of a bookie."""

import random

import pytest

from bkctl.server.rollback.guard_decision import (
    POLL_S,
    RAISE_BURST,
    RAISE_INTERVAL_S,
    RETRY_S,
    Action,
    Observation,
    decide,
    decide_wait,
)


@pytest.mark.parametrize("seed", range(8))
def test_interruptions_are_checked_at_once_and_new_ledgers_as_soon_as_a_token_allows(seed):
    chance, is_sqlite, is_sharded = random.Random(seed), seed % 2 == 0, seed % 4 < 2
    now_s, next_raise_s = 0.0, -float("inf")
    tokens = RAISE_BURST + 1  # a model of the bucket, which is exact because all times are multiples of 1.25
    for _ in range(1000):
        seen = Observation(is_sqlite, is_sharded, *(chance.random() < share for share in (0.05, 0.8, 0.05)))
        decision = decide(seen, next_raise_s, now_s)
        if seen.is_interrupted or (seen.raise_wanted and tokens >= 1):
            assert decision.action is Action.ADVANCE
            tokens -= 1
        else:
            assert decision.action is (Action.POLL if is_sqlite or seen.found_older else Action.NOTHING)

        failed = decision.action is not Action.NOTHING and chance.random() < 0.05
        raise_wanted = chance.random() < 0.5
        wait_s, next_raise_s = decide_wait(decision, now_s, failed=failed, raise_wanted=raise_wanted)
        if failed:
            assert wait_s == RETRY_S
            tokens = max(tokens, 1)
        else:
            limits_s = [POLL_S] if is_sqlite or is_sharded else []
            if raise_wanted:
                limits_s += [RAISE_INTERVAL_S, (1 - tokens) * RAISE_INTERVAL_S]
            expected_s = min(limits_s, default=None)
            assert wait_s == expected_s or max(wait_s, expected_s) <= 0  # a negative wait ends at once

        (elapsed_s,) = chance.choices([0, 1.25, 10, 250], weights=[120, 70, 9, 1])
        now_s += elapsed_s
        tokens = min(tokens + elapsed_s / RAISE_INTERVAL_S, RAISE_BURST + 1)
