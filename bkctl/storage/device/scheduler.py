"""Decides when each class of I/O may use a device, and in which sizes. Performs no I/O, and reads no clock.

A device serves what it has been given in its own order, so work waits here instead, and reaches the device in
short *turns*. A class takes turns freely unless a more important one needs the device. It is then *held* to
its reserved share of the time: with a share of a quarter, a turn of 10 ms is followed by a wait of 30 ms.

A turn is charged its measured duration, because its cost is unknown in advance: the same read may hit the
page cache or need a hundred seeks.

Invariants (I30):

- The journal and the flush never wait for a turn.
- While a flush is late, all other classes together get a quarter of the time at most.
- No turn waits for the end of another class's or directory's turn, so a hung call cannot block them.
- A class is held for a bounded time after its last turn, and not at all while nothing else needs the device.

Source: the queue in the process is that of Seastar's I/O scheduler, and the reservations are mClock's.
"""

import enum
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from bkctl.storage.device.model import OPERATION_BYTES, DeviceModel
from bkctl.storage.device.throttling import Throttling


class IoClass(enum.StrEnum):
    """The classes of I/O, the most important first."""

    FLUSH = "flush"
    RECOVERY = "recovery"  # reads for which a recovery or an add waits
    WARM_READ = "warm_read"  # reads of a client that has been hitting the page cache
    READ = "read"
    REPAIR = "repair"
    COMPACTION = "compaction"
    SCRUB = "scrub"


class Reservation(NamedTuple):
    """The share of a class that is held, its longest wait, and its concurrent turns in one directory."""

    share: float
    wait_s_max: float
    turns_max: int


# The Java client asks another bookie after 2 s, and times out after 5 s.
RESERVATIONS = {
    IoClass.RECOVERY: Reservation(1 / 2, 0.5, 4),
    IoClass.WARM_READ: Reservation(1 / 4, 0.5, 4),
    IoClass.READ: Reservation(1 / 3, 1.0, 4),
    IoClass.REPAIR: Reservation(1 / 5, 1.0, 4),
    IoClass.COMPACTION: Reservation(1 / 20, 4.0, 2),
    IoClass.SCRUB: Reservation(1 / 20, 4.0, 2),
}
TURNS_MAX = sum(each.turns_max for each in RESERVATIONS.values())  # in one directory

CACHED_S = 0.002  # a shorter read has hardly used the device
STEP_BYTES_MIN, STEP_BYTES_MAX = 256 << 10, 16 << 20
FAST_STEP_BYTES = 1 << 20  # beside adds on an SSD, steps of 4 MiB raise their p99 latency by a sixth
READ_BYTES_MIN, READ_BYTES_MAX = 64 << 10, 1 << 20

_BACKGROUND = IoClass.COMPACTION, IoClass.SCRUB
_TOTAL_SHARE_MAX = 1 / 4
_DEBT_WAITS_MAX = 3  # a turn that has met a pause is charged only this many of the longest waits
_URGENT_PRESSURE = 0.75  # from here on, adds will soon wait for the compaction
_URGENT_STEP_BYTES = 4 * FAST_STEP_BYTES  # at full pressure, adds would wait longer for space than for a step
_ANTICIPATION_S = 0.05  # a client sends its next read within this time
_ADDS_ACTIVE_S = 0.5
_HUNG_S = 5.0  # turns that have made no progress for so long no longer hold other classes

# The size of a step in operations, which determines its efficiency, and the limit of its duration.
_STEP_OPERATIONS, _TURN_S_MAX = 32, 0.25
_SHARED_STEP_OPERATIONS, _SHARED_STEP_S_MAX = 4, 0.05
_SHARED_READ_OPERATIONS, _SHARED_READ_S_MIN, _SHARED_READ_S_MAX = 16, 0.02, 0.1
_STEP_GROWTH = 4
_READ_GROWTH, _READ_SHRINKAGE = 1.25, 0.5

_LATE_BACKLOG = 0.85  # a flush begins with a backlog of 0.75, which falls if it outpaces the adds
_UNMEASURED_S_MAX = 2.0


@dataclass(slots=True, eq=False)
class DirectoryNeeds:
    """What one directory needs from its device.

    Attributes:
        backlog: Returns the queued bytes of the write cache, relative to those at which a flush is due.
        is_checkpointing: Whether a flush, or the small syncs that follow it, are in progress.
        was_late: Whether the backlog has been too large during this checkpoint.
        flush_ended_s: When the last flush ended, or infinity while one is running.
        unmeasured_s: The duration of the syncs that have shared the device with turns since the last probe.
        pressure: The garbage collector's pressure, from 0 to 1.
    """

    backlog: Callable[[], float]
    is_checkpointing: bool = False
    was_late: bool = False
    flush_ended_s: float = -math.inf
    unmeasured_s: float = 0.0
    pressure: float = 0.0

    def check_late(self) -> bool:
        """Return whether other classes must yield to the flush, which also leaves gaps for measurements."""
        if self.is_checkpointing and self.backlog() > _LATE_BACKLOG:
            self.was_late = True  # otherwise the small syncs that end the checkpoint would queue behind reads
        return self.is_checkpointing and (self.was_late or self.unmeasured_s > _UNMEASURED_S_MAX)


@dataclass(slots=True)
class ClassState:
    """The turns of one class.

    Attributes:
        busy_s: The total time for which at least one turn was running, until `changed_s`.
        used_s: When a turn that needed the device last ended.
        eligible_s: When the class is within its share again.
    """

    kind: IoClass
    running: int = 0
    changed_s: float = 0.0
    busy_s: float = 0.0
    used_s: float = -math.inf
    eligible_s: float = -math.inf
    read_bytes: int = READ_BYTES_MAX // 4  # the first batches may be scattered

    def is_active(self, now_s: float) -> bool:
        """Return whether the class uses the device, or is about to use it again."""
        is_waiting = self.running > 0 and CACHED_S <= now_s - self.changed_s < _HUNG_S
        return is_waiting or now_s - self.used_s < _ANTICIPATION_S


class Scheduler:
    """The decisions for one device.

    `added_bytes` returns the size of all adds to the bookie so far, and `throttled_s` its throttled time.

    Only the event loop begins and ends turns. Any thread may call the other methods.
    """

    def __init__(
        self,
        *,
        shares_journal: bool = False,
        added_bytes: Callable[[], int] = lambda: 0,
        throttled_s: Callable[[], float] = lambda: 0.0,
        step_bytes_max: int = STEP_BYTES_MAX,
    ) -> None:
        self.model = DeviceModel()
        self.throttling = Throttling(throttled_s)
        self.shares_journal = shares_journal
        self.added_bytes = added_bytes
        self.directories: list[DirectoryNeeds] = []
        self.classes: Mapping[IoClass, ClassState] = {kind: ClassState(kind) for kind in RESERVATIONS}
        self._step_bytes_max = step_bytes_max
        self._observed_bytes_max = math.inf
        self._seen_bytes, self._added_s = 0, -math.inf

    # -- turns -------------------------------------------------------------------------------------

    def is_held(self, state: ClassState, now_s: float) -> bool:
        """Return whether a class must wait. That ends at `state.eligible_s` at the latest."""
        if now_s >= state.eligible_s:
            return False
        is_starving = not state.running and now_s - state.used_s >= RESERVATIONS[state.kind].wait_s_max
        return not is_starving and self._must_yield(state.kind, now_s)

    def begin(self, state: ClassState, now_s: float) -> None:
        self.throttling.note_start(now_s)
        if not state.running:
            state.changed_s = now_s
        state.running += 1

    def end(self, state: ClassState, began_s: float, now_s: float) -> None:
        """End a turn, and charge it to its class if a more important one needs the device."""
        state.running -= 1
        state.busy_s += now_s - state.changed_s
        state.changed_s = now_s
        began_s = min(began_s + self.throttling.delay_s(began_s, now_s), now_s)
        took_s = now_s - began_s
        if state.kind in _BACKGROUND:
            self.note_step(took_s, now_s)
        elif took_s >= CACHED_S or state.read_bytes < READ_BYTES_MAX:
            self._resize_reads(state, took_s, now_s)
        if took_s < CACHED_S and state.kind not in _BACKGROUND:
            return
        since_s, state.used_s = max(began_s, state.used_s), now_s  # concurrent turns count once
        if self._must_yield(state.kind, now_s):
            eligible_s = max(state.eligible_s, since_s) + (now_s - since_s) / self._share(state.kind, now_s)
            state.eligible_s = min(eligible_s, now_s + _DEBT_WAITS_MAX * RESERVATIONS[state.kind].wait_s_max)

    def _share(self, kind: IoClass, now_s: float) -> float:
        """Return the share of a held class. Beside a late flush, all shares together have a limit."""
        share = self._reserved_share(kind)
        if not self._is_flush_late():
            return share
        recent = (each.kind for each in self.classes.values() if now_s - each.used_s < _HUNG_S)
        return share * min(1.0, _TOTAL_SHARE_MAX / sum(map(self._reserved_share, recent)))

    def _is_flush_late(self) -> bool:
        return any(each.check_late() for each in self.directories)

    def _reserved_share(self, kind: IoClass) -> float:
        """Return the reserved share of a class. That of compactions rises to 1 with the pressure."""
        share = RESERVATIONS[kind].share
        return math.pow(share, 1 - self._pressure) if kind is IoClass.COMPACTION else share

    @property
    def _pressure(self) -> float:
        return max((each.pressure for each in self.directories), default=0.0)

    def _must_yield(self, kind: IoClass, now_s: float) -> bool:
        """Return whether something more important than this class needs the device."""
        if self._is_flush_late():
            return True
        # At full pressure, adds wait for the compaction, so its debt to a late flush ends with that flush.
        is_awaited = kind is IoClass.COMPACTION and self._pressure == 1
        if kind in _BACKGROUND and not is_awaited and self._serves_clients(now_s):
            return True
        return any(self.classes[each].is_active(now_s) for each in self._superiors(kind))

    def _superiors(self, kind: IoClass) -> list[IoClass]:
        if kind is IoClass.WARM_READ:
            return []
        order = [IoClass.RECOVERY, IoClass.READ, IoClass.REPAIR, IoClass.SCRUB]
        order.insert(1 if self._pressure >= _URGENT_PRESSURE else -1, IoClass.COMPACTION)
        return order[: order.index(kind)]

    def _serves_clients(self, now_s: float) -> bool:
        """Return whether background work would compete with clients for the device, or for the CPU."""
        if self.delays_adds(now_s):
            return True
        reads = self.classes[IoClass.WARM_READ], self.classes[IoClass.READ]
        return self.model.is_fast and any(
            each.busy_s and now_s - each.changed_s < _ANTICIPATION_S for each in reads
        )

    def delays_adds(self, now_s: float) -> bool:
        """Return whether work on this device competes with adds: for the journal's disk, or for the CPU."""
        if (added_bytes := self.added_bytes()) != self._seen_bytes:
            self._seen_bytes, self._added_s = added_bytes, now_s
        return (self.shares_journal or self.model.is_fast) and now_s - self._added_s < _ADDS_ACTIVE_S

    def may_hurry(self, now_s: float) -> bool:
        """Return whether a compaction may use more CPU time at once: it delays no adds, or they need it."""
        return self._pressure == 1 or not self.delays_adds(now_s)

    def delays_journal(self, now_s: float) -> bool:
        """Return whether the syncs of adds may have to wait for work on this device."""
        return self.shares_journal and self.delays_adds(now_s)

    @property
    def flushes(self) -> int:
        """The number of directories that are flushing."""
        return sum(each.flush_ended_s == math.inf for each in self.directories)

    def is_quiet_since(self, since_s: float) -> bool:
        """Return whether flushes have had the device to themselves, apart from the journal."""
        return not any(each.running or each.used_s > since_s for each in self.classes.values())

    def is_only_compacting_since(self, since_s: float) -> bool:
        """Return whether one turn of a compaction has had the device to itself, apart from the journal."""
        if any(each.flush_ended_s > since_s for each in self.directories):
            return False
        states = self.classes.values()
        return sum(each.running for each in states) <= 1 and all(each.used_s <= since_s for each in states)

    # -- sizes -------------------------------------------------------------------------------------

    def step_bytes(self, now_s: float) -> int:
        """Return the size of a sequential step, which is small if a journal sync may have to wait for it."""
        model = self.model
        if not self.delays_journal(now_s):
            piece_bytes = model.piece_bytes if model.is_fast else max(model.piece_bytes, OPERATION_BYTES)
            least_bytes = _URGENT_STEP_BYTES if self._pressure == 1 else FAST_STEP_BYTES
            efficient_bytes = max(_STEP_OPERATIONS * piece_bytes, least_bytes)
            size_bytes = min(efficient_bytes, _TURN_S_MAX * model.bytes_per_s)
        elif self._pressure == 1:
            size_bytes = min(_URGENT_STEP_BYTES, _SHARED_STEP_S_MAX * model.bytes_per_s)
        elif model.is_fast:
            size_bytes = FAST_STEP_BYTES
        else:
            size_bytes = min(
                _SHARED_STEP_OPERATIONS * model.piece_bytes, _SHARED_STEP_S_MAX * model.bytes_per_s
            )
        return max(STEP_BYTES_MIN, int(min(size_bytes, self._observed_bytes_max, self._step_bytes_max)))

    def turn_bytes(self, now_s: float) -> int:
        """Return the size of a background step, which is also small if it competes with adds for the CPU."""
        size_bytes = self.step_bytes(now_s)
        if self.model.is_fast and not self.may_hurry(now_s):
            return min(size_bytes, FAST_STEP_BYTES)
        return size_bytes

    def note_step(self, took_s: float, now_s: float) -> None:
        """Shorten the steps if one took far too long, because the model lags behind a change of speed."""
        step_s_max = _SHARED_STEP_S_MAX if self.delays_journal(now_s) else _TURN_S_MAX
        limit_s = step_s_max + self._read_goal_s(now_s)  # it may have queued behind reads
        self._observed_bytes_max = self.step_bytes(now_s) * limit_s / max(took_s, limit_s / _STEP_GROWTH)

    def _read_goal_s(self, now_s: float) -> float:
        """Return how long a batch of reads should take, including its wait behind the concurrent ones."""
        if self.delays_journal(now_s):
            goal_s = _SHARED_READ_OPERATIONS * self.model.operation_s
            return min(max(goal_s, _SHARED_READ_S_MIN), _SHARED_READ_S_MAX)
        return _TURN_S_MAX

    def _resize_reads(self, state: ClassState, took_s: float, now_s: float) -> None:
        """Adapt the batches of a class, because a sync waits behind them about as long as a batch takes."""
        goal_s = self._read_goal_s(now_s)
        factor = goal_s / max(took_s, goal_s / _READ_GROWTH)
        if state.eligible_s - now_s > RESERVATIONS[state.kind].wait_s_max:  # too large for the class's share
            factor = min(factor, _READ_SHRINKAGE)
        # The root damps the change, because the concurrent turns all report the same queue.
        size_bytes = int(state.read_bytes * math.pow(factor, 1 / RESERVATIONS[state.kind].turns_max))
        state.read_bytes = min(max(size_bytes, READ_BYTES_MIN), READ_BYTES_MAX)
