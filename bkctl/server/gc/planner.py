"""Decides what the garbage collector reclaims next, and how fast. Performs no I/O, and reads no clock.

Cheap space comes first:

| Garbage | While there is space | Under `pressure` |
|---|---|---|
| Journal backups | beyond journalMaxBackups | deleted before it begins |
| Deleted ledgers and dead entry logs | every gcWaitTime | more often, and as the headroom is used up |
| Moved replicas | every gcOverreplicatedLedgerWaitTime | more often, while the searches find some |
| Large pieces of deleted ledgers | holes, whenever their log would be compacted | holes at once |
| Sparse entry logs | on the schedules of both kinds, yielding to clients | at once, denser ones, and faster |

A compaction takes the logs with the lowest live share, because they free the most for each byte copied. It
waits as long as the pressure allows, and while the garbage is small beside the headroom, because entries that
are deleted meanwhile need no copy. If adds still outrun it, they wait briefly before the disk is full.

Deleted ledgers and moved replicas first stay for their grace period; `shortage` decides when it ends early.

A fixed setting always takes precedence; see `policy`. `outlook` explains the resulting delays.

Source: none. Upstream has only the schedules, and suspends compactions on a disk that is almost full.
"""

import enum
import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial

from bkctl.runtime.advice import Command
from bkctl.server.gc.policy import CompactionType, GcPolicy
from bkctl.server.gc.pressure import Disk
from bkctl.storage.device.scheduler import STEP_BYTES_MAX
from bkctl.storage.gc.holes import NEW_SHARE_MIN
from bkctl.storage.gc.log_usage import LogUsage
from bkctl.storage.gc.ranking import Candidate, group_small, group_sources
from bkctl.storage.gc.records import BATCH_BYTES, ENTRY_COST_BYTES
from bkctl.storage.gc.steps import Copied

MINOR, MAJOR = CompactionType.MINOR, CompactionType.MAJOR

# Pairs of values at the pressures 0 and 1.
_COLLECTION_INTERVAL_S = 300.0, 10.0
_MOVED_INTERVAL_S = 3600.0, 60.0
_LIVE_SHARE_MAX = 0.5, 0.95  # of a log that is compacted; at 0.95, 19 bytes are copied to free one
_GARBAGE_SHARE_MIN = 0.25, NEW_SHARE_MIN  # of a log that gets holes

_COLLECTION_INTERVAL_S_MIN = 0.25
_HEADROOM_PER_COLLECTION = 1 / 3  # the share that adds may use before deleted ledgers are searched again
_IDLE_FACTOR = 10  # an early search waits this multiple of the last one's duration, to spare the store
_URGENT_IDLE_FACTOR = 3

# The bytes that may be copied to free one, if there is as much garbage as headroom. Once the deletions have
# paused, a further wait saves nothing, and a repair may need the space.
_COPY_COST, _SETTLED_COPY_COST = 2, 32
_SETTLED_S = 30.0
_SMALL_LOG_SHARE = 1 / 16  # of a full log; less is not worth a file
_TARGET_LOG_SHARE = 1 / 4  # replaces that for merges with useTargetEntryLogSizeForGc

_MARGIN_BYTES_MIN = 1 << 20


def _between(values: tuple[float, float], pressure: float) -> float:
    """Interpolate geometrically."""
    return values[0] * math.pow(values[1] / values[0], pressure)


# -- journals ----------------------------------------------------------------------------------------


def journal_free_bytes_min(policy: GcPolicy, disk: Disk) -> int:
    """Return the free space below which journal backups are deleted.

    It covers two more files, because the next one begins before a checkpoint has released the last.
    """
    without_pressure = disk.usable_bytes - disk.headroom_bytes + disk.relaxed_bytes
    return without_pressure + 2 * (disk.journal_bytes + policy.journal_preallocate_bytes)


def should_roll_journal(policy: GcPolicy, disk: Disk, file_bytes: int) -> bool:
    """Return whether to end a journal file of this size early, so that a checkpoint can release it."""
    is_worthwhile = file_bytes >= max(2 * policy.journal_preallocate_bytes, disk.headroom_bytes / 2)
    return disk.pressure > 0 and is_worthwhile


# -- ledgers -----------------------------------------------------------------------------------------


def collection_interval_s(
    policy: GcPolicy, disks: Collection[Disk], added_bytes: float, took_s: float
) -> float:
    """Return the interval between the searches for deleted ledgers.

    `added_bytes` have arrived since the last one, which lasted `took_s`.
    """
    interval_s = policy.interval_s
    for disk in disks:
        if policy.is_interval_fixed and not _overrides_intervals(policy, disk):
            continue
        if added_bytes >= max(_HEADROOM_PER_COLLECTION * disk.headroom_bytes, disk.log_bytes):
            interval_s = min(interval_s, max(_COLLECTION_INTERVAL_S_MIN, _URGENT_IDLE_FACTOR * took_s))
        elif disk.pressure > 0:
            wanted_s = _between(_COLLECTION_INTERVAL_S, disk.pressure)
            interval_s = min(interval_s, max(wanted_s, _IDLE_FACTOR * took_s))
    return interval_s


def copies_need_search(disk: Disk, copied_bytes: int, writer_bytes: int) -> bool:
    """Return whether the copies since the last search approach the space that a deletion would withhold.

    `writer_bytes` is what the writers need during a whole grace period.
    """
    share_bytes = _HEADROOM_PER_COLLECTION * (disk.acceptable_bytes - writer_bytes)
    return writer_bytes > disk.client_bytes and copied_bytes >= max(share_bytes, disk.log_bytes)


def moved_interval_s(policy: GcPolicy, disks: Collection[Disk], took_s: float, backoff: int = 1) -> float:
    """Return the interval between the searches for moved replicas, the last of which lasted `took_s`."""
    if policy.moved_interval_s <= 0:
        return math.inf
    pressure = max((disk.pressure for disk in disks), default=0)
    if policy.is_moved_interval_fixed or not pressure:
        return policy.moved_interval_s
    early_s = max(_between(_MOVED_INTERVAL_S, pressure), _IDLE_FACTOR * took_s)
    return min(policy.moved_interval_s, backoff * early_s)


def _overrides_intervals(policy: GcPolicy, disk: Disk) -> bool:
    return policy.compacts_when_full is True and (disk.is_full or disk.usage > policy.usage_warn)


# -- the goal of a directory's compactions -----------------------------------------------------------


class Stage(enum.IntEnum):
    """The stages of a request, in their order; see `agenda`."""

    SWEEPING = enum.auto()
    QUEUED = enum.auto()  # for the next round
    SERVING = enum.auto()  # that round has begun
    SERVED = enum.auto()  # it has finished the pass, and continues with others that are due
    ENDED = enum.auto()  # the operator no longer waits


@dataclass(slots=True)
class Request:
    """An operator's request to one directory. `obstacle` is why its round was not completed, or ""."""

    kinds: Collection[CompactionType] = ()
    is_forced: bool = False
    stage: Stage = Stage.SWEEPING
    obstacle: str = ""

    def wants(self, kind: CompactionType) -> bool:
        return kind in self.kinds and self.stage < Stage.SERVED

    def advance(self, completed: Stage) -> None:
        """Enter the next stage if the request is in the `completed` one."""
        if self.stage is completed:
            self.stage = Stage(completed + 1)

    def note_obstacle(self, obstacle: str) -> None:
        if self.stage >= Stage.SERVING:
            self.obstacle = obstacle


@dataclass(frozen=True, slots=True)
class Goal:
    """A pass over the logs whose live share is below `ratio`.

    Unless only the pressure has caused it, it `is_scheduled`, and its end starts the next interval.
    """

    kind: CompactionType
    ratio: float
    is_scheduled: bool


@dataclass(frozen=True, slots=True)
class Pass:
    """A pass in progress. The threshold of its goal follows the pressure."""

    goal: Goal
    began_s: float


class Step(enum.Enum):
    """What follows a compaction of a pass."""

    CONTINUE = enum.auto()
    FINISH = enum.auto()  # the pass counts as done
    STOP = enum.auto()  # it stays due
    REPLACE = enum.auto()  # likewise, and a new round starts for another goal


@dataclass(frozen=True, slots=True)
class DirectoryState:
    """What decides whether one ledger directory is compacted.

    Attributes:
        since_s: The time since the last scheduled or requested compaction of each kind.
        paused: The kinds that an operator has paused.
        awaits_moved_replicas: Whether moved replicas are being verified, which a compaction would still copy.
        garbage_bytes: The garbage in its entry logs. With None, the pressure alone sets the threshold.
        since_deletion_s: The time since one of its ledgers was last deleted.
    """

    disk: Disk
    index_disk: Disk
    since_s: Mapping[CompactionType, float]
    paused: Collection[CompactionType] = ()
    request: Request = field(default_factory=Request)
    running: Pass | None = None
    awaits_moved_replicas: bool = False
    garbage_bytes: int | None = None
    since_deletion_s: float = math.inf


def choose_goal(policy: GcPolicy, state: DirectoryState) -> Goal | None:
    """Return the compaction that should run now, preferring major to minor."""
    for kind in (MAJOR, MINOR):
        if state.request.wants(kind) and not request_obstacle(policy, kind, state.paused):
            return Goal(kind, ratio_of(policy, kind, state.disk), is_scheduled=True)
    allowed = [kind for kind in (MAJOR, MINOR) if may_run(policy, state, kind)]
    for kind in allowed:
        if state.since_s[kind] >= policy.compactions[kind].interval_s:
            return Goal(kind, ratio_of(policy, kind, state.disk), is_scheduled=True)
    pressure = state.disk.pressure
    if pressure == 0 or (state.awaits_moved_replicas and pressure < 1):
        return None
    for kind in allowed:
        if may_run_early(policy, kind, state.disk):
            ratio = min(worthwhile_ratio(policy, state), ratio_of(policy, kind, state.disk))
            return Goal(kind, ratio, is_scheduled=False)
    return None


def next_step(policy: GcPolicy, state: DirectoryState, now_s: float) -> tuple[Step, Pass | None]:
    """Return what follows a compaction of the running pass, and the pass that is in progress then."""
    running, goal = state.running, choose_goal(policy, state)
    if running is None or goal is None:
        return Step.STOP, None
    if (goal.kind, goal.is_scheduled) == (running.goal.kind, running.goal.is_scheduled):
        is_overdue = 0 < policy.compactions[goal.kind].time_s_max < now_s - running.began_s
        return Step.FINISH if is_overdue else Step.CONTINUE, Pass(goal, running.began_s)
    if state.request.stage is Stage.SERVING and state.request.wants(goal.kind):  # it awaits only this round
        return Step.CONTINUE, Pass(goal, now_s)
    return Step.REPLACE, None


def should_abort(policy: GcPolicy, state: DirectoryState, kind: CompactionType) -> bool:
    """Return whether a running compaction of this kind has been paused or suspended."""
    return kind in state.paused or (is_suspended(policy, state, kind) and not state.request.wants(kind))


def request_obstacle(policy: GcPolicy, kind: CompactionType, paused: Collection[CompactionType]) -> str:
    """Return why a request for this kind of compaction cannot be met, or ""."""
    compaction = policy.compactions[kind]
    if kind in paused:
        return f"{kind} compactions are paused; run '{Command('gc resume')}'"
    if compaction.is_periodic or (policy.allows_disabled_on_request and 0 < compaction.ratio < 1):
        return ""
    return f"{kind} compactions are disabled; check {kind}CompactionThreshold and forceAllowCompaction"


def may_run(policy: GcPolicy, state: DirectoryState, kind: CompactionType) -> bool:
    """Return whether this kind of compaction may run without a request."""
    is_held = kind in state.paused or is_suspended(policy, state, kind)
    return policy.compactions[kind].is_periodic and not is_held


def is_suspended(policy: GcPolicy, state: DirectoryState, kind: CompactionType) -> bool:
    """Return whether a full disk suspends this kind of compaction."""
    if lacks_index_space(state):
        return True
    usage_max = policy.usage_max if kind is MINOR else policy.usage_warn
    return policy.compacts_when_full is False and max(state.disk.usage, state.index_disk.usage) > usage_max


def lacks_index_space(state: DirectoryState) -> bool:
    """Return whether the index is on a full disk of its own, where a compaction writes but frees nothing."""
    return state.index_disk.is_full and not state.index_disk.ledger_directories


def may_run_early(policy: GcPolicy, kind: CompactionType, disk: Disk) -> bool:
    """Return whether the settings let this kind of compaction run before its interval has passed."""
    compaction = policy.compactions[kind]
    is_fixed = compaction.is_interval_fixed or compaction.time_s_max > 0
    return not is_fixed or _overrides_intervals(policy, disk)


def urgent_ratio(disk: Disk) -> float:
    """Return the live share below which the disk's pressure makes a log worth compacting."""
    low, high = _LIVE_SHARE_MAX
    return low + (high - low) * disk.pressure if disk.pressure else 0.0


def worthwhile_ratio(policy: GcPolicy, state: DirectoryState) -> float:
    """Return `urgent_ratio`, lowered so that the cost of freeing a byte follows the garbage per headroom.

    A steady load thus divides the spare space between both, and negligible garbage causes no copies.
    """
    disk = state.disk
    if state.garbage_bytes is None or disk.is_full or disk.headroom_bytes <= 0:
        return urgent_ratio(disk)
    can_wait = state.since_deletion_s < _SETTLED_S and policy.rate is None  # a fixed rate cannot catch up
    factor = _COPY_COST if can_wait else _SETTLED_COPY_COST
    cost = factor * state.garbage_bytes * disk.ledger_directories / disk.headroom_bytes
    return min(urgent_ratio(disk), cost / (1 + cost))


def ratio_of(policy: GcPolicy, kind: CompactionType, disk: Disk) -> float:
    """Return the threshold of this kind of compaction. Pressure raises the default of major ones."""
    compaction = policy.compactions[kind]
    if kind is MINOR or compaction.is_ratio_fixed:
        return compaction.ratio
    return max(compaction.ratio, urgent_ratio(disk))


def holes_ratio(policy: GcPolicy, state: DirectoryState) -> float:
    """Return the live share below which a log gets holes now.

    While there is space, holes only take the place of compactions, because a log that dies as a whole needs
    no reads and fragments nothing. Under pressure, no setting delays them, but a pause does.
    """
    goal, pressure = choose_goal(policy, state), state.disk.pressure
    is_early = pressure > 0 and MAJOR not in state.paused
    return max(goal.ratio if goal else 0.0, 1 - _between(_GARBAGE_SHARE_MIN, pressure) if is_early else 0.0)


def should_end_log(
    policy: GcPolicy, state: DirectoryState | None, usage: LogUsage, *, includes_all: bool
) -> bool:
    """Return whether to end a log that still receives entries, so that its garbage can be freed.

    `includes_all` is for a forced collection, and for a full directory, whose log would never end otherwise.
    """
    if usage.live_bytes == usage.total_bytes:
        return False
    if includes_all or not usage.live_bytes:  # a dead log needs no copy, and leaves no small file
        return True
    if state is None or (goal := choose_goal(policy, state)) is None or usage.ratio >= goal.ratio:
        return False
    gain_bytes_min = _SMALL_LOG_SHARE * min(state.disk.log_bytes, state.disk.headroom_bytes)
    return state.request.wants(goal.kind) or usage.garbage_bytes >= gain_bytes_min


# -- one compaction ----------------------------------------------------------------------------------


def fits(policy: GcPolicy, disk: Disk, live_bytes: int) -> bool:
    """Return whether the disk has space for a compaction that copies this much."""
    usable_bytes = disk.usable_bytes // max(1, disk.ledger_directories)  # each one may be compacting
    if disk.is_full and disk.usable_bytes <= policy.usable_bytes_min_when_full:
        return False
    return live_bytes + min(policy.margin_bytes, max(live_bytes, _MARGIN_BYTES_MIN)) <= usable_bytes


def choose_sources(policy: GcPolicy, disk: Disk, ranked: Iterable[Candidate], ratio: float) -> list[int]:
    """Return the logs of the next compaction, or an empty list."""
    return next(group_sources(ranked, ratio, disk.log_bytes, partial(fits, policy, disk)), [])


def choose_merge(policy: GcPolicy, disk: Disk, smallest: Iterable[Candidate]) -> list[int]:
    """Return the small logs to merge, or an empty list. That frees nothing, so it must not fill the disk."""
    small_bytes = disk.log_bytes * (_TARGET_LOG_SHARE if policy.merges_small_logs else _SMALL_LOG_SHARE)
    bytes_max = 0 if disk.is_full else min(disk.log_bytes, disk.usable_bytes - disk.floor_bytes)
    return group_small(smallest, small_bytes, lambda size: size < bytes_max and fits(policy, disk, size))


def step_bytes_max(policy: GcPolicy) -> int:
    """Return the limit of a compaction's steps, so that a fixed rate also holds for about each second."""
    if (rate := policy.rate) is None:
        return STEP_BYTES_MAX
    return max(BATCH_BYTES, int(rate.per_second * (1 if rate.by_bytes else ENTRY_COST_BYTES)))


def rate_pause_s(policy: GcPolicy, copied: Copied, took_s: float) -> float:
    """Return how long a fixed rate makes a compaction wait, after it has copied this in `took_s`."""
    if (rate := policy.rate) is None:
        return 0.0
    return max(0.0, (copied.size_bytes if rate.by_bytes else copied.entries) / rate.per_second - took_s)


# -- backpressure ------------------------------------------------------------------------------------


def add_bytes_max(disk: Disk, imminent_bytes: float, unflushed_bytes: int = 0) -> float:
    """Return how much adds may take until the next check of a disk on which space is expected to return.

    They leave space for the unflushed entries, and for what compactions, journals and a replay need briefly.
    A slow load gains nothing from waiting, so the latter is at most `imminent_bytes`, which the adds of the
    next seconds would take.
    """
    if disk.is_full:
        return math.inf
    kept_bytes = unflushed_bytes + min(max(disk.working_bytes, disk.journal_kept_bytes), imminent_bytes)
    return (disk.usable_bytes - disk.floor_bytes - kept_bytes) / 2  # a journal may store them a second time
