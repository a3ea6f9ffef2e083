"""Drives a `DirectoryCollector` with the shipped planner, without a bookie or an event loop."""

from dataclasses import replace

from bkctl.config.bookie import BookieSettings
from bkctl.server.gc import planner
from bkctl.server.gc.policy import GcPolicy
from bkctl.server.gc.pressure import Disk
from bkctl.storage.gc import ranking
from bkctl.storage.gc.compaction import CompactionResult
from bkctl.storage.gc.directory import DirectoryCollector

_POLICY = GcPolicy.of(BookieSettings())


def run_to_end(steps):
    """Run all steps of a compaction or deletion, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value


def delete_dead(collector: DirectoryCollector) -> list[int]:
    """Delete the dead logs, and return their sizes."""
    return [size for log_id in collector.dead_logs() if (size := run_to_end(collector.delete_dead(log_id)))]


def punch_all(collector: DirectoryCollector) -> int:
    """Punch holes wherever that is worthwhile, and return their size. A refresh must follow."""
    return sum(run_to_end(collector.punch(log_id)) for log_id in collector.compactable_logs())


def compact_all(
    collector: DirectoryCollector, ratio: float, log_bytes: int, usable_bytes: int = 1 << 40, **settings
) -> list[CompactionResult]:
    """Compact each log below `ratio` once. `settings` replace fields of the default `GcPolicy`."""
    policy = replace(_POLICY, **settings)
    disk = Disk(1 << 41, usable_bytes, 0, not collector.storage.accepts_adds, 1, log_bytes, log_bytes)
    ranked = ranking.rank(collector.compactable_logs(), log_bytes if policy.merges_small_logs else 0)
    results = []
    while sources := planner.choose_sources(policy, disk, ranked, ratio):
        results.append(run_to_end(collector.compact(sources)))
        ranked = [each for each in ranked if each.log_id not in sources]
    return results
