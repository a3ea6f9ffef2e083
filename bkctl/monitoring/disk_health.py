"""Describes the disks that are stuck, saturated, much slower than their peers, or repeatedly corrupt.

Bookies report figures that already cover a period, so one snapshot suffices. Each description is one text
for all of a bookie's directories, and is empty if none is affected.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from bkctl.formats.scrub import INCIDENT_DAYS
from bkctl.monitoring.snapshot import Bookie, Bottleneck, Directory, Severity
from bkctl.runtime.text import count_of

# The generated alert rules repeat these limits.
SLOW_FACTOR = 5
SLOW_MS_MIN = {"journal": 25, "ledgers": 100}  # a healthy rotating disk stays below these
INCIDENTS_MIN = 3

_WARNINGS = {"gc_throttle": "ADDS_THROTTLED", "cpu_limit": "CPU_THROTTLED", "reads": "READS_QUEUED"}


def median_syncs_ms(bookies: Iterable[Bookie]) -> dict[str, float]:
    """Return the cluster's median sync latency for each kind of directory. General overload raises it too."""
    by_kind = defaultdict(list)
    for statistics in filter(None, (bookie.current_statistics for bookie in bookies)):
        for directory in statistics.directories:
            if directory.sync_ms is not None and directory.kind in SLOW_MS_MIN:
                by_kind[directory.kind].append(directory.sync_ms)
    return {kind: sorted(values)[(len(values) - 1) // 2] for kind, values in by_kind.items()}


def describe_slow(directories: Iterable[Directory], medians_ms: Mapping[str, float]) -> str:
    return "; ".join(
        f"{each.path} ({each.kind}) needs {each.sync_ms:,.0f} ms per sync, its peers {median_ms:,.1f} ms"
        for each in directories
        if (median_ms := medians_ms.get(each.kind)) is not None
        and (each.sync_ms or 0) >= max(SLOW_FACTOR * median_ms, SLOW_MS_MIN[each.kind])
    )


def classify_bottleneck(bottleneck: Bottleneck) -> tuple[str, Severity]:
    """Return the health code and its severity. Any bulk load waits for something, so that is no warning."""
    if bottleneck.saturated:
        return "DISK_SATURATED", Severity.WARNING
    if bottleneck.resource in _WARNINGS:
        return _WARNINGS[bottleneck.resource], Severity.WARNING
    return "ADDS_WAITING", Severity.INFO


def check_bottlenecks(bottlenecks: Iterable[Bottleneck]) -> Iterator[tuple[str, Severity, str]]:
    """Yield the code, severity and text of each kind of bottleneck that a bookie reports."""
    by_code = defaultdict(list)
    for bottleneck in bottlenecks:
        by_code[classify_bottleneck(bottleneck)].append(bottleneck)
    for (code, severity), some in by_code.items():
        remedies = dict.fromkeys(each.remedy for each in some)
        yield code, severity, "; ".join([*(each.text for each in some), *remedies])


def describe_stuck_journals(directories: Iterable[Directory]) -> str:
    return "; ".join(
        f"the journal in {each.path} is stuck: its oldest unsynced record is"
        f" {(each.unsynced_age_ms or 0) // 1000:,} s old"
        for each in directories
        if each.stuck and each.kind == "journal"
    )


def describe_stuck_ledger_directories(directories: Iterable[Directory]) -> str:
    return "; ".join(
        f"{each.path} is stuck: its disk or its index does not respond"
        for each in directories
        if each.stuck and each.kind != "journal"
    )


def describe_unreliable(directories: Iterable[Directory]) -> str:
    return "; ".join(
        f"{each.path} needed repairs {count_of(each.corruption_incidents or 0, 'time')}"
        f" in {INCIDENT_DAYS} days, for {count_of(each.corrupt_entries or 0, 'entry')}"
        for each in directories
        if (each.corruption_incidents or 0) >= INCIDENTS_MIN
    )
