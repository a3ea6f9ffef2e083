"""Translates a bookie's settings into the limits within which `planner` decides.

A default is only what the bookie does while it has space. A value that the operator has set is *fixed*: the
bookie obeys it however full the disk is, even if it equals the default.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass

from bkctl.config.bookie import MIB, BookieSettings, is_set
from bkctl.formats.grace_periods import GRACE_PERIOD_S

_MARGIN_BYTES = 64 * MIB


class CompactionType(enum.StrEnum):
    """The two kinds of compaction, each with its own threshold and interval."""

    MINOR = "minor"
    MAJOR = "major"


@dataclass(frozen=True, slots=True)
class CompactionPolicy:
    """One kind of compaction, which rewrites the logs whose live share is below `ratio`.

    `time_s_max` limits one pass over these logs, unless it is 0 or less.
    """

    ratio: float
    interval_s: float
    time_s_max: float
    is_ratio_fixed: bool
    is_interval_fixed: bool

    @property
    def is_periodic(self) -> bool:
        return self.interval_s > 0 and self.ratio > 0


@dataclass(frozen=True, slots=True)
class CompactionRate:
    """A fixed limit on the entries or bytes that a compaction copies per second, and the key that sets it."""

    key: str
    per_second: int
    by_bytes: bool


@dataclass(frozen=True, slots=True)
class GcPolicy:
    """The settings of the garbage collector.

    Attributes:
        interval_s: Between two searches for deleted ledgers.
        moved_interval_s: Between two searches for moved replicas; 0 or less disables their deletion.
        rate: None if compactions adapt their speed.
        compacts_when_full: isForceGCAllowWhenNoSpace, or None if it is not set. False suspends compactions on
            a disk that is almost full, and True overrides the fixed intervals there.
        unflushed_bytes: How much one ledger directory may have accepted without having written it.
        margin_bytes: The free space that a large compaction must leave.
        usable_bytes_min_when_full: A full directory is compacted only with more free bytes.
    """

    compactions: Mapping[CompactionType, CompactionPolicy]
    interval_s: float
    is_interval_fixed: bool
    moved_interval_s: float
    is_moved_interval_fixed: bool
    rate: CompactionRate | None
    compacts_when_full: bool | None
    allows_disabled_on_request: bool
    merges_small_logs: bool
    log_bytes_max: int
    journal_bytes_max: int
    journal_preallocate_bytes: int
    usage_max: float
    usage_warn: float
    unflushed_bytes: int
    margin_bytes: int
    usable_bytes_min_when_full: int

    @property
    def grace_s(self) -> float:
        """The grace period of a deleted ledger."""
        return min(GRACE_PERIOD_S, self.interval_s) if self.is_interval_fixed else GRACE_PERIOD_S

    @property
    def moved_grace_s(self) -> float:
        """The grace period of a moved replica."""
        return min(self.grace_s, self.moved_interval_s)

    @classmethod
    def of(cls, settings: BookieSettings) -> "GcPolicy":
        def compaction(kind: CompactionType, ratio: float, interval_s: int, ms_max: int) -> CompactionPolicy:
            return CompactionPolicy(
                ratio,
                interval_s,
                ms_max / 1000,
                is_ratio_fixed=is_set(settings, f"{kind}CompactionThreshold"),
                is_interval_fixed=is_set(settings, f"{kind}CompactionInterval"),
            )

        s, minor, major = settings, CompactionType.MINOR, CompactionType.MAJOR
        cache_bytes = s.write_cache_mib * MIB // max(1, len(s.ledger_directories))
        if s.entry_log_room_bytes >= 0:  # the operator expects no more
            cache_bytes = min(cache_bytes, s.entry_log_room_bytes)
        return cls(
            {
                minor: compaction(
                    minor, s.minor_compaction_ratio, s.minor_compaction_interval_s, s.minor_compaction_ms_max
                ),
                major: compaction(
                    major, s.major_compaction_ratio, s.major_compaction_interval_s, s.major_compaction_ms_max
                ),
            },
            interval_s=s.gc_wait_ms / 1000,
            is_interval_fixed=is_set(s, "gcWaitTime"),
            moved_interval_s=s.gc_over_replicated_wait_ms / 1000,
            is_moved_interval_fixed=is_set(s, "gcOverreplicatedLedgerWaitTime"),
            rate=_fixed_rate(s),
            compacts_when_full=s.gc_forced_when_full if is_set(s, "isForceGCAllowWhenNoSpace") else None,
            allows_disabled_on_request=s.compaction_forced_allowed,
            merges_small_logs=s.compaction_of_small_logs,
            log_bytes_max=s.entry_log_bytes_max,
            journal_bytes_max=s.journal_size_mib_max * MIB,
            journal_preallocate_bytes=s.journal_preallocate_mib * MIB,
            usage_max=s.disk_usage_max,
            usage_warn=s.disk_usage_warn,
            unflushed_bytes=cache_bytes,
            margin_bytes=_MARGIN_BYTES if s.entry_log_room_bytes < 0 else s.entry_log_room_bytes,
            usable_bytes_min_when_full=s.entry_log_usable_bytes_min,
        )


def fixed_keys(settings: BookieSettings) -> list[str]:
    """Return the keys that are set, and that keep the bookie from reclaiming faster under pressure."""
    keys = [
        "gcWaitTime",
        "gcOverreplicatedLedgerWaitTime",
        "minorCompactionInterval",
        "majorCompactionInterval",
        "majorCompactionThreshold",
        "compactionRate",
        "entryLocationCompactionInterval",
    ]
    limits = {
        "compactionRateByEntries": settings.compaction_entries_per_s > 0,
        "isThrottleByBytes": settings.compaction_by_bytes,
        "minorCompactionMaxTimeMillis": settings.minor_compaction_ms_max > 0,
        "majorCompactionMaxTimeMillis": settings.major_compaction_ms_max > 0,
        "isForceGCAllowWhenNoSpace": not settings.gc_forced_when_full,
    }
    return [key for key in (*keys, *limits) if is_set(settings, key) and limits.get(key, True)]


def _fixed_rate(settings: BookieSettings) -> CompactionRate | None:
    if settings.compaction_by_bytes:
        return CompactionRate("compactionRateByBytes", settings.compaction_bytes_per_s, by_bytes=True)
    if settings.compaction_entries_per_s:
        return CompactionRate("compactionRateByEntries", settings.compaction_entries_per_s, by_bytes=False)
    if is_set(settings, "compactionRate"):
        return CompactionRate("compactionRate", settings.compaction_rate, by_bytes=False)
    return None
