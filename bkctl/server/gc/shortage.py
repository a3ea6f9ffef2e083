"""Decides which deleted ledgers lose their grace period because a disk needs their space. Performs no I/O.

Pressure alone is no reason, because it is the normal state of a well-used disk. A disk has a *shortage* only
if it is full, if the adds of the next minute would fill it, or if a repair waits for space on it. Existing
garbage is then used first, and after it the oldest deletions, until the shortage is covered.

Source: none. Upstream has no grace period.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import accumulate

from bkctl.server.gc.policy import GcPolicy
from bkctl.server.gc.pressure import Disk
from bkctl.storage.gc.log_usage import LogUsage

HORIZON_S = 60.0  # long enough for space to return before adds must wait
_COMPACTION_SHARE = 0.5  # of its full speed, because the pressure may still be low
_ENTRY_BYTES = 1024  # for a rate that is set in entries
_NEGLIGIBLE_LOG_SHARE = 1 / 64


def required_bytes(disk: Disk, added_bytes_per_s: float, later_s: float = 0) -> int:
    """Return the space above the floor with which adds at this rate cause no shortage until `later_s`."""
    expected_bytes = int(added_bytes_per_s * HORIZON_S)
    working_bytes = min(disk.working_bytes, 2 * expected_bytes)  # an idle bookie needs none
    return int(added_bytes_per_s * later_s) + expected_bytes + working_bytes


def missing_bytes(disk: Disk, added_bytes_per_s: float) -> int:
    """Return how much must be freed so that the disk accepts adds at this rate, or 0."""
    if not disk.pressure:
        return 0
    missing = disk.floor_bytes + required_bytes(disk, added_bytes_per_s) - disk.usable_bytes
    # Space returns one log at a time.
    return max(missing, disk.log_bytes) if missing > 0 or disk.is_full else 0


def missing_for_repairs(disk: Disk, awaited_bytes: int) -> int:
    """Return how much must be freed so that repairs can add this much and leave the clients' share, or 0."""
    missing = awaited_bytes + disk.client_bytes - disk.acceptable_bytes
    return max(missing, disk.log_bytes) if missing > 0 else 0


def _is_freed(usage: LogUsage, ratio: float) -> bool:
    return not usage.live_bytes or usage.ratio < ratio


def returning_bytes(
    policy: GcPolicy, logs: Iterable[LogUsage], ratio: float, copied_bytes_per_s: float
) -> int:
    """Return the garbage that compactions with the threshold `ratio` free in time."""
    bytes_per_s = _COMPACTION_SHARE * copied_bytes_per_s
    if (rate := policy.rate) is not None:
        bytes_per_s = min(bytes_per_s, rate.per_second * (1 if rate.by_bytes else _ENTRY_BYTES))
    freed = sorted((usage for usage in logs if _is_freed(usage, ratio)), key=lambda usage: usage.ratio)
    copied = accumulate(usage.live_bytes for usage in freed)
    return sum(
        usage.garbage_bytes
        for usage, copied_bytes in zip(freed, copied, strict=True)
        if copied_bytes <= bytes_per_s * HORIZON_S
    )


def freeable_bytes(logs: Iterable[tuple[LogUsage, Mapping[int, int], float]]) -> Counter[int]:
    """Return what each deleted ledger can free, given each log with their bytes in it and its threshold.

    A log counts only if it would be dead without them, or be below that threshold. If only they
    keep its garbage from being freed, that garbage is divided among them.
    """
    sizes = Counter[int]()
    for usage, deleted, ratio in logs:
        deleted_bytes = sum(deleted.values())
        if deleted_bytes and _is_freed(LogUsage(usage.total_bytes, usage.live_bytes - deleted_bytes), ratio):
            freed_bytes = deleted_bytes + (0 if _is_freed(usage, ratio) else usage.garbage_bytes)
            for ledger_id, size_bytes in deleted.items():
                sizes[ledger_id] += size_bytes * freed_bytes // deleted_bytes
    return sizes


def choose_ledgers(disk: Disk, sizes: Mapping[int, int], needed_bytes: int, garbage_bytes: int) -> list[int]:
    """Return the ledgers to delete now.

    Args:
        disk: The disk that has the shortage.
        sizes: What each ledger in its grace period can free, beginning with the oldest deletion.
        needed_bytes: The part of the shortage that existing garbage does not cover in time.
        garbage_bytes: All existing garbage.
    """
    if disk.usable_bytes + disk.working_bytes + garbage_bytes + sum(sizes.values()) < disk.floor_bytes:
        return []  # the disk would still be full
    negligible = _negligible(disk, sizes)
    chosen = []
    for ledger_id, size_bytes in sizes.items():
        if needed_bytes > 0 and ledger_id not in negligible:
            chosen.append(ledger_id)
            needed_bytes -= size_bytes
    return chosen


def _negligible(disk: Disk, sizes: Mapping[int, int]) -> set[int]:
    """Return the smallest ledgers, as long as all of them together would free next to nothing."""
    ascending = sorted(sizes, key=sizes.__getitem__, reverse=True)[::-1]  # the newest first among equals
    totals = accumulate(map(sizes.__getitem__, ascending))
    bytes_max = _NEGLIGIBLE_LOG_SHARE * disk.log_bytes
    return {ledger_id for ledger_id, total in zip(ascending, totals, strict=True) if total <= bytes_max}
