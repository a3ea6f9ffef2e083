"""Spreads the writes of a flush over the time that the write cache allows.

A journal sync waits for whatever the disk is already writing, so a flush at full speed delays every add for
as long as it runs. A flush only has to end before the active write cache is half full. While it is ahead of
that schedule, it writes small steps and pauses between them.

Invariants:

- Without adds, as in a shutdown or a replay, a flush writes large steps without pauses.
- A flush that falls behind its schedule does the same, so throttling limits no throughput.
"""

import time
from collections.abc import Callable

from bkctl.storage.write_cache import WriteCache

# With 1,000 outstanding adds on a shared disk, p99 latency is 75 ms with one sync of 64 MiB, 34 ms with steps
# of 4 MiB and 29 ms with steps of 1 MiB. At that load, steps of 256 KiB cost up to 25% of the throughput.
STEP_BYTES_MAX = 1 << 20
_STEP_BYTES_MIN = 256 << 10
_STEP_S = 0.025  # a step is as large as the adds of this time, which bounds the rate of its syncs
_FILL_AT_END = 0.3  # the active cache's fill ratio when the entry log should be complete; the index follows
_FILL_BEHIND = 0.1  # this much more means that the flush has fallen behind
_PAUSE_RATIO = 4  # a pause is this many times as long as the step before it
_PAUSE_S_MAX = 0.02
_PAUSES_S_MAX = 0.5  # in one flush, because they also hold up compactions


class FlushThrottle:
    """Throttles one flush on its storage thread. `active` is the cache that receives adds meanwhile."""

    def __init__(
        self,
        active: WriteCache,
        now_s: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._active = active
        self._now_s = now_s
        self._sleep = sleep
        self._pauses_left_s = _PAUSES_S_MAX
        self._first_bytes = self._seen_bytes = active.used
        self._began_s = self._step_began_s = now_s()

    def next_step_bytes(self, progress: float) -> int:
        """Pause if there is time, and return the size of the next step. `progress` runs from 0 to 1."""
        used_bytes = self._active.used
        arriving, self._seen_bytes = used_bytes > self._seen_bytes, used_bytes
        ahead = _FILL_AT_END * progress - self._active.fill_ratio
        if arriving and ahead > 0 and self._pauses_left_s > 0:
            pause_s = min(
                _PAUSE_RATIO * (self._now_s() - self._step_began_s), _PAUSE_S_MAX, self._pauses_left_s
            )
            self._pauses_left_s -= pause_s
            self._sleep(pause_s)
        self._step_began_s = self._now_s()
        added_bytes, took_s = self._active.used - self._first_bytes, self._step_began_s - self._began_s
        if not used_bytes or ahead < -_FILL_BEHIND:
            return STEP_BYTES_MAX
        step_bytes = int(added_bytes * _STEP_S / took_s) if took_s > 0 else 0
        return min(max(step_bytes, _STEP_BYTES_MIN), STEP_BYTES_MAX)
