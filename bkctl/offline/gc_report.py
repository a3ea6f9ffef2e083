"""Explains why a bookie's entry logs still exist, and what other compaction thresholds would free.

It only reads the disk, so a ledger counts as live if the bookie's index has it. Ledgers that have since been
deleted from the metadata store are found only by the next garbage collection.

The compaction plan comes from `storage.gc.ranking`, for a disk that is not under pressure.
"""

import enum
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.entry_logs import LogFile
from bkctl.offline.indexes import find_indexes
from bkctl.storage.fs import OsFs
from bkctl.storage.gc import ranking
from bkctl.storage.gc.log_usage import LogUsage, read_metadata

_BUCKETS = 10


class LogVerdict(enum.StrEnum):
    """What garbage collection will do with an entry log."""

    DEAD = "dead"  # nothing in it is live, so the next collection deletes it
    MINOR = "minor"  # the next minor compaction rewrites it
    MAJOR = "major"  # the next major compaction rewrites it
    ALIVE = "alive"  # too much of it is live for a compaction
    OPEN = "open"  # the bookie is writing to it
    DAMAGED = "damaged"  # corrupt, and left untouched


@dataclass(frozen=True, slots=True)
class GcThresholds:
    """The compaction thresholds, and logSizeLimit. A ratio of 0 or less disables that compaction.

    `target_bytes` is passed to `ranking.rank`.
    """

    minor: float
    major: float
    log_bytes_max: int
    target_bytes: int = 0


@dataclass(frozen=True, slots=True)
class LogUsageReport:
    """The usage of one log. `ledger_bytes` covers all its ledgers; `error` is set only if it is corrupt."""

    log: LogFile
    usage: LogUsage
    ledger_bytes: Mapping[int, int]
    live_ledgers: frozenset[int]
    verdict: LogVerdict
    error: str | None = None

    @property
    def bucket(self) -> int:
        """The live fraction in tenths, from 0 to 9."""
        return min(_BUCKETS - 1, int(self.usage.ratio * _BUCKETS))


@dataclass(frozen=True, slots=True)
class GcStep:
    """The effect that one step of garbage collection would have by itself. Byte counts cover entries."""

    name: str
    ratio: float | None  # the threshold; None for the deletion of dead logs
    logs: int
    reclaimed_bytes: int
    copied_bytes: int
    new_logs: int


def stored_ledgers(directories: BookieDirectories) -> dict[Path, set[int]]:
    """Return the indexed ledger ids of each ledger directory. Raises as `find_indexes`, and OSError."""
    found: dict[Path, set[int]] = {directory: set() for directory in directories.ledgers}
    for index in find_indexes(directories):
        for ledger_id, data in index.ledgers():
            if ledger_id is None or isinstance(data, Exception):
                raise CorruptDataError(
                    f"{index.directory}: cannot determine the live ledgers, because the index is corrupt at"
                    f" ledger {ledger_id}: {data}"
                )
            for directory in index.log_directories:
                found[directory].add(ledger_id)
    return found


def explain(
    logs: Sequence[LogFile],
    stored: Mapping[Path, set[int]],
    thresholds: GcThresholds,
    *,
    in_use: bool,
    only: Path | None = None,
) -> Iterator[LogUsageReport]:
    """Yield a report for each log, or just for the one at `only`.

    `logs` must be sorted by id within each directory. `in_use` means that a bookie is running, and writes to
    the newest unsealed log.
    """
    newest = {log.path.parent: log for log in logs if in_use and not log.sealed}
    for log in logs:
        if only is not None and not log.path.samefile(only):
            continue
        report = _report(log, stored[log.path.parent], thresholds)
        if report is not None:
            yield _as_open(report) if newest.get(log.path.parent) is log else report


def simulate(reports: Sequence[LogUsageReport], thresholds: GcThresholds) -> list[GcStep]:
    """Simulate deleting dead logs, a minor compaction and a major compaction, each in isolation."""
    collectable = [
        report for report in reports if report.verdict not in (LogVerdict.OPEN, LogVerdict.DAMAGED)
    ]
    dead = [report for report in collectable if report.verdict is LogVerdict.DEAD]
    by_directory: dict[Path, dict[int, LogUsage]] = {}
    for report in collectable:
        if report.verdict is not LogVerdict.DEAD and report.log.log_id is not None:
            by_directory.setdefault(report.log.path.parent, {})[report.log.log_id] = report.usage
    steps = [GcStep("dead", None, len(dead), sum(report.log.space_bytes for report in dead), 0, 0)]
    for name, ratio in (("minor", thresholds.minor), ("major", thresholds.major)):
        usages: list[LogUsage] = []
        new_logs = 0
        for logs in by_directory.values():
            ranked = ranking.rank(logs, thresholds.target_bytes)
            plan = [*ranking.group_sources(ranked, ratio, thresholds.log_bytes_max, lambda _: True)]
            new_logs += len(plan)
            usages += [logs[log_id] for group in plan for log_id in group]
        live_bytes = sum(usage.live_bytes for usage in usages)
        dead_bytes = sum(usage.total_bytes for usage in usages) - live_bytes
        steps.append(GcStep(name, ratio, len(usages), dead_bytes, live_bytes, new_logs))
    return steps


def _report(log: LogFile, stored: set[int], thresholds: GcThresholds) -> LogUsageReport | None:
    """Report on one log, or return None if it was deleted meanwhile."""
    assert log.log_id is not None  # it was listed by its file name
    try:
        metadata = read_metadata(OsFs(), log.path, log.log_id)
    except FileNotFoundError:
        return None
    except (CorruptDataError, OSError) as exc:
        return LogUsageReport(log, LogUsage(0, 0), {}, frozenset(), LogVerdict.DAMAGED, str(exc))
    live = frozenset(stored.intersection(metadata.ledger_bytes))
    sizes, punched_bytes = metadata.ledger_bytes, log.size_bytes - log.space_bytes
    usage = LogUsage.of(metadata.total_bytes - punched_bytes, sum(sizes[i] for i in live), 0)
    if usage.garbage_bytes < (dead_bytes := metadata.remaining_bytes - usage.live_bytes):
        # Only a scan could tell whose bytes the holes have left, so the deleted ledgers share them.
        left = {
            i: size if i in live else size * usage.garbage_bytes // dead_bytes for i, size in sizes.items()
        }
        sizes = {i: size for i, size in left.items() if size}
    return LogUsageReport(log, usage, sizes, live, _verdict(usage, thresholds))


def _verdict(usage: LogUsage, thresholds: GcThresholds) -> LogVerdict:
    if not usage.live_bytes:
        return LogVerdict.DEAD
    ratio = min((each.ratio for each in ranking.rank({0: usage}, thresholds.target_bytes)), default=1.0)
    if ratio < thresholds.minor:
        return LogVerdict.MINOR
    if ratio < thresholds.major:
        return LogVerdict.MAJOR
    return LogVerdict.ALIVE


def _as_open(report: LogUsageReport) -> LogUsageReport:
    return LogUsageReport(
        report.log, report.usage, report.ledger_bytes, report.live_ledgers, LogVerdict.OPEN, report.error
    )
