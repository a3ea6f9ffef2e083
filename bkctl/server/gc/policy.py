"""Translates a bookie's settings into the limits within which `planner` decides.

The nominal value of an automatic setting is only what the bookie does while it has space. Any other value is
*fixed*: the bookie obeys it however full the disk is.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass

from bkctl.config.bookie import MIB, BookieSettings
from bkctl.config.fields import Auto, is_auto, nominal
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
        compacts_when_full: isForceGCAllowWhenNoSpace, or None if it is `auto`. False suspends compactions on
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
    client_reserve_ratio: float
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
        def compaction(
            ratio: float | Auto[float], interval_s: int | Auto[int], ms_max: int
        ) -> CompactionPolicy:
            return CompactionPolicy(
                nominal(ratio),
                nominal(interval_s),
                ms_max / 1000,
                is_ratio_fixed=not is_auto(ratio),
                is_interval_fixed=not is_auto(interval_s),
            )

        s, minor, major = settings, CompactionType.MINOR, CompactionType.MAJOR
        cache_bytes = nominal(s.write_cache_mib) * MIB // max(1, len(s.ledger_directories))
        if s.entry_log_room_bytes >= 0:  # the operator expects no more
            cache_bytes = min(cache_bytes, s.entry_log_room_bytes)
        return cls(
            {
                minor: compaction(
                    s.minor_compaction_ratio, s.minor_compaction_interval_s, s.minor_compaction_ms_max
                ),
                major: compaction(
                    s.major_compaction_ratio, s.major_compaction_interval_s, s.major_compaction_ms_max
                ),
            },
            interval_s=nominal(s.gc_wait_ms) / 1000,
            is_interval_fixed=not is_auto(s.gc_wait_ms),
            moved_interval_s=nominal(s.gc_over_replicated_wait_ms) / 1000,
            is_moved_interval_fixed=not is_auto(s.gc_over_replicated_wait_ms),
            rate=_fixed_rate(s),
            compacts_when_full=None if is_auto(s.gc_forced_when_full) else nominal(s.gc_forced_when_full),
            allows_disabled_on_request=s.compaction_forced_allowed,
            merges_small_logs=s.compaction_of_small_logs,
            log_bytes_max=s.entry_log_bytes_max,
            journal_bytes_max=s.journal_size_mib_max * MIB,
            journal_preallocate_bytes=s.journal_preallocate_mib * MIB,
            usage_max=s.disk_usage_max,
            client_reserve_ratio=s.client_reserve_ratio,
            usage_warn=s.disk_usage_warn,
            unflushed_bytes=cache_bytes,
            margin_bytes=_MARGIN_BYTES if s.entry_log_room_bytes < 0 else s.entry_log_room_bytes,
            usable_bytes_min_when_full=s.entry_log_usable_bytes_min,
        )


def fixed_keys(settings: BookieSettings) -> list[str]:
    """Return the keys that are set, and that keep the bookie from reclaiming faster under pressure."""
    adaptive = {
        "gcWaitTime": settings.gc_wait_ms,
        "gcOverreplicatedLedgerWaitTime": settings.gc_over_replicated_wait_ms,
        "minorCompactionInterval": settings.minor_compaction_interval_s,
        "majorCompactionInterval": settings.major_compaction_interval_s,
        "majorCompactionThreshold": settings.major_compaction_ratio,
        "compactionRate": settings.compaction_rate,
        "entryLocationCompactionInterval": settings.index_compaction_interval_s,
    }
    limits = {key: not is_auto(value) for key, value in adaptive.items()} | {
        "compactionRateByEntries": settings.compaction_entries_per_s > 0,
        "isThrottleByBytes": settings.compaction_by_bytes,
        "minorCompactionMaxTimeMillis": settings.minor_compaction_ms_max > 0,
        "majorCompactionMaxTimeMillis": settings.major_compaction_ms_max > 0,
        "isForceGCAllowWhenNoSpace": settings.gc_forced_when_full is False,
    }
    return [key for key in limits if limits[key]]


def _fixed_rate(settings: BookieSettings) -> CompactionRate | None:
    if settings.compaction_by_bytes:
        return CompactionRate("compactionRateByBytes", settings.compaction_bytes_per_s, by_bytes=True)
    if settings.compaction_entries_per_s:
        return CompactionRate("compactionRateByEntries", settings.compaction_entries_per_s, by_bytes=False)
    if not is_auto(settings.compaction_rate):
        return CompactionRate("compactionRate", nominal(settings.compaction_rate), by_bytes=False)
    return None
