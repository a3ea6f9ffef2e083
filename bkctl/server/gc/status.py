"""What the garbage collector reports about itself and about the space on the bookie's disks."""

import enum
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.formats.disk_parts import DiskUse
from bkctl.formats.space_obstacles import ObstacleKind
from bkctl.server.gc.policy import CompactionType
from bkctl.storage.gc.log_usage import LogUsage


class GcPhase(enum.StrEnum):
    """What the garbage collector is doing. If it does several things, the last of these applies."""

    IDLE = "idle"
    DELETING_LEDGERS = "deleting ledgers"
    READING_LOGS = "reading entry logs"
    DELETING_LOGS = "deleting entry logs"
    PUNCHING = "punching holes"
    COMPACTING = "compacting"


@dataclass(slots=True)
class GcCounters:
    """The garbage collector's totals since startup."""

    runs: int = 0
    minor_compactions: int = 0  # the scheduled and requested ones, in the directory that had the most
    major_compactions: int = 0
    deleted_ledgers: int = 0
    deleted_logs: int = 0
    compacted_logs: int = 0
    copied_entries: int = 0
    copied_bytes: int = 0
    reclaimed_bytes: int = 0
    compaction_reclaimed_bytes: int = 0  # the part of reclaimed_bytes that compactions freed


@dataclass(frozen=True, slots=True)
class ClosedLogs:
    """The closed entry logs of a directory after its last collection. Byte counts cover only entries."""

    count: int = 0
    total_bytes: int = 0
    live_bytes: int = 0
    usage_histogram: tuple[int, ...] = (0,) * 10  # the number of logs by live share, in buckets of 10 %

    @classmethod
    def of(cls, logs: Collection[LogUsage]) -> "ClosedLogs":
        """Summarize the usage of a directory's closed logs."""
        histogram = [0] * 10
        for usage in logs:
            histogram[min(int(10 * usage.ratio), 9)] += 1
        total, live = sum(usage.total_bytes for usage in logs), sum(usage.live_bytes for usage in logs)
        return cls(len(logs), total, live, tuple(histogram))


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why space does not return, or not fast enough.

    Attributes:
        text: The cause and its remedy, for an operator.
        settings: For the kind SETTING, values that together are sufficient. The first key is the cause.
    """

    kind: ObstacleKind
    text: str
    settings: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class GcStatus:
    """A snapshot of the garbage collector's state. Times are seconds ago, or None for never.

    Attributes:
        paused: The reasons for which each kind of compaction is paused in at least one directory.
        damaged: The corrupt entry logs, which are left untouched, with the reason for each.
        logs: One summary per ledger directory, in the configured order.
        error: An error that has not been retried successfully yet, or None.
        skipped: Why the last requested compaction was skipped in whole or in part, or None.
        is_requested: Whether a requested collection is in progress.
        next_run_s: The seconds until deleted ledgers are searched again, unless the pressure changes.
        grace_ledgers: The number of deleted ledgers that are kept for their grace period, or by a pause.
        grace_s: The length of that period.
    """

    phase: GcPhase
    compaction: CompactionType | None
    current_log: Path | None
    counters: GcCounters
    last_run_s: float | None
    last_minor_s: float | None
    last_major_s: float | None
    paused: dict[CompactionType, list[str]]
    damaged: dict[Path, str]
    logs: list[ClosedLogs]
    error: str | None
    retained_ledgers: int = 0  # see server.rollback.retained
    skipped: str | None = None
    kept_logs: tuple[str, ...] = ()  # a warning for each directory; see storage.gc.unindexed
    is_requested: bool = False
    next_run_s: float = 0.0
    grace_ledgers: int = 0
    grace_s: float = 0.0
    disks: tuple[DiskUse, ...] = ()
