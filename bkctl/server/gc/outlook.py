"""Predicts when a directory's garbage will be freed, or explains what prevents that. Performs no I/O.

A setting counts as an obstacle only under pressure, because a delay is harmless while there is space. Its
suggested value is twice as generous as necessary, so that the obstacle does not return at the next burst.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from bkctl.formats.space_obstacles import ObstacleKind
from bkctl.runtime.text import count_of, format_bytes, format_span
from bkctl.server.gc import planner
from bkctl.server.gc.planner import MAJOR, MINOR, Candidate, DirectoryState
from bkctl.server.gc.policy import GcPolicy
from bkctl.server.gc.status import Obstacle
from bkctl.server.gc.survey import Survey

_USUAL_RATIO = 0.8  # the default of majorCompactionThreshold
_SUFFICIENT_INTERVAL_S = 60, 3600  # the bounds of the longest interval that is no obstacle
_COMPACTION_S_MAX = 60  # a rate at which one compaction takes longer is an obstacle
_ENTRY_BYTES = 1024  # until a compaction has measured it


@dataclass(frozen=True, slots=True)
class Circumstances:
    """What is known about one directory, besides its `DirectoryState`.

    Attributes:
        error: The failure of a step of its garbage collection, or "".
        kept_logs: Why logs are kept that the index does not account for, or "".
        moved_obstacle: Why moved replicas are kept, or "".
        has_deletions: Whether the last search found deleted ledgers, so that the next one probably will.
        added_bytes_per_s: The recent rate of adds to this directory.
        entry_bytes: The mean size of the entries that compactions have copied, or 0.
        next_collection_s: The seconds until deleted ledgers are searched again.
    """

    directory: Path
    survey: Survey
    error: str = ""
    kept_logs: str = ""
    moved_obstacle: str = ""
    has_deletions: bool = False
    added_bytes_per_s: float = 0.0
    entry_bytes: float = 0.0
    next_collection_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Outlook:
    """`due_bytes` of garbage will be freed in `due_s` seconds, which is None if nothing is scheduled."""

    due_bytes: int = 0
    due_s: float | None = None
    obstacle: Obstacle | None = None


def outlook_of(policy: GcPolicy, state: DirectoryState, known: Circumstances) -> Outlook:
    state = replace(state, awaits_moved_replicas=False)
    obstacle = (
        (Obstacle(ObstacleKind.ERROR, f"garbage collection fails: {known.error}") if known.error else None)
        or _compaction_obstacle(policy, state, known)
        or _moved_obstacle(policy, known)
        or _kept_obstacle(known)
        or _collection_obstacle(policy, state, known)
    )
    return replace(_next_compaction(policy, state, known), obstacle=obstacle)


def _next_compaction(policy: GcPolicy, state: DirectoryState, known: Circumstances) -> Outlook:
    passes = [] if (goal := planner.choose_goal(policy, state)) is None else [(0.0, goal.ratio)]
    for kind in (MAJOR, MINOR):
        if planner.may_run(policy, state, kind):
            # A scheduled compaction starts with a collection.
            left_s = max(policy.compactions[kind].interval_s - state.since_s[kind], known.next_collection_s)
            passes.append((left_s, planner.ratio_of(policy, kind, state.disk)))
    for due_s, ratio in sorted(passes, key=lambda each: each[0]):
        if due_bytes := sum(each.usage.garbage_bytes for each in _logs_below(known.survey, ratio)):
            return Outlook(due_bytes, due_s)
    return Outlook()


def _logs_below(survey: Survey, ratio: float) -> list[Candidate]:
    """Return the closed and the open logs that a compaction with this threshold would take, best first."""
    open_logs = planner.rank(dict(enumerate(survey.open_logs)))
    return sorted([*planner.below(survey.ranked, ratio), *planner.below(open_logs, ratio)])


def _compaction_obstacle(policy: GcPolicy, state: DirectoryState, known: Circumstances) -> Obstacle | None:
    disk = state.disk
    wanted = _logs_below(known.survey, planner.urgent_ratio(disk) or _USUAL_RATIO)
    if not wanted:
        return None
    goal = planner.choose_goal(policy, state)
    if goal is None or wanted[0].ratio >= goal.ratio:
        return _why_not_compacting(policy, state, known, wanted)
    live_bytes = min(each.usage.live_bytes for each in planner.below(wanted, goal.ratio))
    if planner.fits(policy, disk, live_bytes):
        return _rate_obstacle(policy, known, wanted[0]) if disk.pressure else None
    if planner.fits(replace(policy, usable_bytes_min_when_full=-1), disk, live_bytes):
        cause = f"forbids compactions with {format_bytes(disk.usable_bytes)} free"
        return _setting(cause, minUsableSizeForEntryLogCreation=-1)
    return Obstacle(
        ObstacleKind.NO_SPACE,
        f"{known.directory} has too little free space to copy the {format_bytes(live_bytes)} that are live in"
        " an entry log; delete ledgers, remove foreign files, or grow the disk",
    )


def _why_not_compacting(
    policy: GcPolicy, state: DirectoryState, known: Circumstances, wanted: Sequence[Candidate]
) -> Obstacle | None:
    disk, major = state.disk, policy.compactions[MAJOR]
    if MAJOR in state.paused:
        return Obstacle(ObstacleKind.PAUSED, planner.request_obstacle(policy, MAJOR, state.paused))
    if planner.lacks_index_space(state):
        return Obstacle(
            ObstacleKind.NO_SPACE,
            f"the index directory of {known.directory} is full, so nothing is compacted; delete ledgers,"
            " remove foreign files, or grow its disk",
        )
    if planner.is_suspended(policy, state, MAJOR):
        return _setting(
            "suspends compactions on a disk that is almost full", isForceGCAllowWhenNoSpace="true"
        )
    if not disk.pressure:
        return None
    if wanted[0].ratio >= planner.ratio_of(policy, MAJOR, disk):
        threshold = max(
            planner.urgent_ratio(replace(disk, is_full=True)), policy.compactions[MINOR].ratio + 0.01
        )
        cause = f"excludes the entry logs with garbage, which are at least {wanted[0].ratio:.0%} live"
        return _setting(cause, majorCompactionThreshold=f"{threshold:g}")
    if major.time_s_max > 0 and not major.is_interval_fixed:
        return _setting("limits major compactions to their schedule", majorCompactionMaxTimeMillis=-1)
    if 0 < major.interval_s <= _sufficient_interval_s(state, known):
        return None
    cause = "disables major compactions"
    if major.interval_s > 0:
        cause = f"allows a major compaction only every {format_span(major.interval_s * 1000)}"
    return _setting(cause, **_intervals(policy, _sufficient_interval_s(state, known) // 2))


def _sufficient_interval_s(state: DirectoryState, known: Circumstances) -> int:
    """Return the time in which adds would use up the headroom of a disk whose pressure has just begun."""
    shortest_s, longest_s = _SUFFICIENT_INTERVAL_S
    if state.disk.is_full:  # its rate of adds says nothing, and every delay prolongs the outage
        return shortest_s
    bytes_per_s = max(1.0, known.added_bytes_per_s * state.disk.ledger_directories)
    return int(min(max(state.disk.relaxed_bytes / bytes_per_s, shortest_s), longest_s))


def _intervals(policy: GcPolicy, major_s: int) -> dict[str, int]:
    """Return a valid configuration with this major interval, below which the other two must stay."""
    values, minor, shorter_s = {"majorCompactionInterval": major_s}, policy.compactions[MINOR], major_s // 2
    if minor.is_periodic and minor.interval_s > shorter_s:
        values["minorCompactionInterval"] = shorter_s
    if policy.interval_s > shorter_s:
        values["gcWaitTime"] = shorter_s * 1000
    return values


def _rate_obstacle(policy: GcPolicy, known: Circumstances, first: Candidate) -> Obstacle | None:
    """Require a rate that frees space as fast as adds use it, and that frees the first log soon."""
    if (rate := policy.rate) is None:
        return None
    usage = first.usage
    keeping_up = known.added_bytes_per_s * usage.live_bytes / usage.garbage_bytes
    needed = keeping_up + usage.live_bytes / _COMPACTION_S_MAX
    if not rate.by_bytes:
        needed /= known.entry_bytes or _ENTRY_BYTES
    if rate.per_second >= needed:
        return None
    cause = f"limits compactions to {rate.per_second:,} {'bytes' if rate.by_bytes else 'entries'} per second"
    obstacle = _setting(cause, **{rate.key: _round_up(2 * needed)})
    if rate.by_bytes:  # without this key, its default would apply
        return replace(obstacle, text=obstacle.text.replace("remove it", "remove isThrottleByBytes"))
    return obstacle


def _round_up(value: float) -> int:
    """Round up to one significant digit."""
    unit: int = 10 ** max(0, math.floor(math.log10(value)))
    return math.ceil(value / unit) * unit


def _moved_obstacle(policy: GcPolicy, known: Circumstances) -> Obstacle | None:
    if not known.survey.moved_bytes:
        return None
    if policy.moved_interval_s <= 0:
        return _setting(
            "keeps the replicas that have moved to other bookies", gcOverreplicatedLedgerWaitTime=3_600_000
        )
    if not known.moved_obstacle:
        return None
    return Obstacle(
        ObstacleKind.UNVERIFIED_REPLICAS,
        f"moved replicas are kept until their new bookies confirm them ({known.moved_obstacle}); start those"
        " bookies or repair the ledger, and run 'bkctl gc run'",
    )


def _kept_obstacle(known: Circumstances) -> Obstacle | None:
    if known.kept_logs:
        return Obstacle(ObstacleKind.KEPT_LOGS, known.kept_logs)
    if not known.survey.corrupt_garbage_bytes:
        return None
    logs = count_of(len(known.survey.corrupt), "corrupt entry log")
    return Obstacle(
        ObstacleKind.CORRUPT_LOGS,
        f"{known.directory} has {logs} that cannot be compacted before a repair; run 'bkctl scrub start'",
    )


def _collection_obstacle(policy: GcPolicy, state: DirectoryState, known: Circumstances) -> Obstacle | None:
    disk, sufficient_s = state.disk, _sufficient_interval_s(state, known)
    is_waiting = disk.is_full or (disk.pressure > 0 and known.has_deletions)
    if not (is_waiting and policy.is_interval_fixed):
        return None
    if planner.collection_interval_s(policy, [disk], 0, 0) <= sufficient_s:
        return None
    cause = f"lets the bookie notice deleted ledgers only every {format_span(policy.interval_s * 1000)}"
    return _setting(cause, gcWaitTime=sufficient_s // 2 * 1000)


def _setting(effect: str, **values: object) -> Obstacle:
    """Describe the obstacle of the first key, and the `values` that are sufficient."""
    settings = {key: str(value) for key, value in values.items()}
    assignments = ", ".join(f"{key}={value}" for key, value in settings.items())
    text = f"{next(iter(settings))} {effect}; remove it or set {assignments}, and restart the bookie"
    return Obstacle(ObstacleKind.SETTING, text, settings)
