"""Throttles catch-up reads in favour of adds while the machine is short of CPU.

An unthrottled reader competes with the journal and the event loop for CPU, which increases add latency. After
serving such a reader, the bookie therefore pauses its connection for a while.

Invariants:

- No reader is paused while no adds arrive, or while the event loop gets a CPU whenever it needs one.
- A connection that has sent an add or a fence is never paused, because its next one would have to wait.
- Pauses delay a request by less than a second, however large the preceding responses are. A *batch* is the
  data from one socket read. A request waits only for the pauses of its own batch and the previous one.
- A batch that is long, or may have been truncated, causes no pause, because many requests may follow it.
- A single read causes no pause, because a client that waits for each response uses little CPU.
- Reads from the write caches cause no pause, so that tailing readers keep up with their writers.
- Together, readers are served for at least `share` of the time.
"""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from bkctl.server.peer import Pausable
from bkctl.server.statistics import BookieStatistics

_SAMPLE_NS = 100_000_000  # interval between samples of the add rate and the CPU wait time
_WAITING_MAX = 0.1  # fraction of its time that the event loop may spend waiting for a CPU
_EASING_NS = 5_000_000_000  # without CPU pressure, the readers' share grows from 0 to 1 in this time
_OWN_SHARE = 0.01  # fraction of the time that each reader gets, regardless of the others
_PAUSE_NS_MIN = 2_000_000  # shorter pauses accumulate, because timers have a resolution of 1 ms
_PAUSE_NS_MAX = 50_000_000  # a fence on the connection waits this long, and slow disk reads use no CPU
_BATCH_PAUSE_NS_MAX = 400_000_000  # the Java client reads speculatively after 2 s, and times out after 5 s
_BATCH_BYTES_MAX = 24 << 10  # about 1,000 reads
_THROTTLED = "read throttle"  # pause reason


@dataclass(slots=True)
class ThrottleState:
    """The read throttle's state for one connection."""

    writes: bool = False  # set permanently once the connection has sent an add or a fence
    pause_budget_ns: float = 0  # pause time left for the latest batch
    paused: bool = False
    served_ns: int = 0  # when it was last served
    has_read: bool = False  # see `ReadThrottle.served_one`

    def on_received(self, size_bytes: int, may_be_cut: bool) -> None:
        """Reset the pause budget for a new batch. A long or possibly truncated batch gets none."""
        self.pause_budget_ns = 0 if may_be_cut or size_bytes > _BATCH_BYTES_MAX else _BATCH_PAUSE_NS_MAX
        self.has_read = False


class ThrottledPeer(Pausable, Protocol):
    """A connection that the read throttle can pause."""

    throttle_state: ThrottleState


def cpu_wait_ns() -> int:
    """Return this thread's total time spent waiting for a CPU, or 0 if the system does not report it."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1])
    except (OSError, IndexError, ValueError):
        return 0


class ReadThrottle:
    """Pauses catch-up readers, on the event loop. `share` must be above 0, and 1 disables throttling."""

    def __init__(self, statistics: BookieStatistics, share: float) -> None:
        self._statistics = statistics
        self.share_min = share
        self._share = 1.0  # the readers' current share of the time
        self._paid_ns = 0  # the time at which all reads served so far are within that share
        self._seen = (statistics.now_ns(), 0, 0)  # the last sample: time, bytes added, CPU wait time

    def served(self, peer: ThrottledPeer, since_ns: int) -> None:
        """Account for catch-up reads served to `peer` since `since_ns`, and pause it if necessary."""
        state = peer.throttle_state
        if state.writes or state.pause_budget_ns <= 0 or self.share_min == 1:
            return
        now_ns = self._statistics.now_ns()
        if now_ns - self._seen[0] >= _SAMPLE_NS:
            self._sample(now_ns)
        if self._share == 1:
            return
        since_ns, state.served_ns = max(since_ns, state.served_ns), now_ns  # its reads may overlap
        took_ns = now_ns - since_ns
        owed_ns = max(self._paid_ns, since_ns) + int(took_ns / self._share) - now_ns
        self._paid_ns = now_ns + min(owed_ns, _PAUSE_NS_MAX)
        pause_ns = min(self._paid_ns - now_ns, took_ns / _OWN_SHARE)
        if pause_ns >= _PAUSE_NS_MIN and not state.paused:
            state.paused = True
            state.pause_budget_ns -= pause_ns
            peer.pause(_THROTTLED)
            asyncio.get_running_loop().call_later(pause_ns / 1e9, self._resume, peer)

    def served_one(self, peer: ThrottledPeer, since_ns: int) -> None:
        """Account for one catch-up read, unless it is the first of its batch, which may be a single read."""
        if peer.throttle_state.has_read:
            self.served(peer, since_ns)
        peer.throttle_state.has_read = True

    def _resume(self, peer: ThrottledPeer) -> None:
        peer.throttle_state.paused = False
        peer.resume(_THROTTLED)

    def _sample(self, now_ns: int) -> None:
        """Adjust the share. It shrinks fast and grows slowly, since throttling may be what eased the load."""
        before_ns, added_before, waited_before = self._seen
        _, added, waited = self._seen = now_ns, self._statistics.adds.size_bytes, cpu_wait_ns()
        if added == added_before:
            self._share = 1
        elif waited - waited_before > (now_ns - before_ns) * _WAITING_MAX:
            self._share = max(self._share / 2, self.share_min)
        else:
            self._share = min(self._share + (now_ns - before_ns) / _EASING_NS, 1)
