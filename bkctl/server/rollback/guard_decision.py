"""Decides what `StoreGuard.run` does next, and how long it then waits. Performs no I/O, and changes nothing.

The rate limit for new ledgers is a token bucket. Its only state is `next_raise_s`, the time from which it has
a token. All times are those of the event loop.
"""

import enum
from typing import NamedTuple

RAISE_INTERVAL_S = 5.0  # minimum interval for new ledgers, after a burst of RAISE_BURST
RAISE_BURST = 20
RETRY_S = 1.0
POLL_S = 0.25  # unlike ZooKeeper, SQLite and a shard can go back in time without a reconnect


class Action(enum.Enum):
    """What the guard does in one iteration."""

    ADVANCE = enum.auto()  # verify the store, and raise the generation
    POLL = enum.auto()  # verify the store if it seems to be older
    NOTHING = enum.auto()


class Observation(NamedTuple):
    """The state of the guard and its store at the start of an iteration."""

    is_sqlite: bool
    is_sharded: bool
    is_interrupted: bool  # the session or a shard has changed since the last generation
    raise_wanted: bool
    found_older: bool  # by another caller of the guard


class Decision(NamedTuple):
    """An action, the rate limit after it, and the interval of polling."""

    action: Action
    next_raise_s: float
    poll_s: float | None  # None if the store notifies the guard of every interruption


def decide(seen: Observation, next_raise_s: float, now_s: float) -> Decision:
    """Choose the next action. An interruption uses a token too, but does not wait for one."""
    poll_s = POLL_S if seen.is_sqlite or seen.is_sharded else None
    if seen.is_interrupted or (seen.raise_wanted and now_s >= next_raise_s):
        burst_start_s = now_s - RAISE_BURST * RAISE_INTERVAL_S
        return Decision(Action.ADVANCE, max(next_raise_s, burst_start_s) + RAISE_INTERVAL_S, poll_s)
    return Decision(
        Action.POLL if seen.is_sqlite or seen.found_older else Action.NOTHING, next_raise_s, poll_s
    )


def decide_wait(
    decision: Decision, now_s: float, *, failed: bool, raise_wanted: bool
) -> tuple[float | None, float]:
    """Return the longest wait after the action, or None for no limit, and the new `next_raise_s`."""
    _, next_raise_s, poll_s = decision
    if failed:
        return RETRY_S, min(next_raise_s, now_s)  # the retry does not wait for a token
    if raise_wanted:
        return min(poll_s or RAISE_INTERVAL_S, next_raise_s - now_s), next_raise_s
    return poll_s, next_raise_s
