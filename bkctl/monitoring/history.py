"""Builds the time series for graphs from snapshots. Each series keeps its last `POINTS_MAX` values.

Recordings do not store series, because a viewer rebuilds them from the recorded snapshots.
"""

from collections import deque
from collections.abc import Iterator

from bkctl.monitoring.snapshot import Bookie, Snapshot
from bkctl.monitoring.under_replication import under_replicated

POINTS_MAX = 600
CLUSTER = ""  # the subject of cluster-wide series


class History:
    """Time series by subject (a bookie id or `CLUSTER`) and name. All have the same length and end time."""

    def __init__(self) -> None:
        self._series: dict[tuple[str, str], deque[float | None]] = {}
        self._points = 0
        self._taken_ms = -1

    def add(self, snapshot: Snapshot) -> None:
        """Append a snapshot's values to the series.

        Start over if time goes backwards, as it can in a replay.
        """
        if snapshot.taken_ms < self._taken_ms:
            self._series.clear()
            self._points = 0
        if snapshot.taken_ms == self._taken_ms:
            return
        self._taken_ms = snapshot.taken_ms
        reported = dict(_points_of(snapshot))
        for key in reported.keys() - self._series.keys():
            self._series[key] = deque([None] * self._points, POINTS_MAX)
        for key, series in list(self._series.items()):
            series.append(reported.get(key))
            if key not in reported and not any(point is not None for point in series):
                del self._series[key]  # the bookie has been gone for the whole length of the series
        self._points = min(self._points + 1, POINTS_MAX)

    def series(self, subject: str, name: str, points: int = POINTS_MAX) -> list[float | None]:
        """Return the last `points` values, oldest first, or an empty list if the series does not exist."""
        found = self._series.get((subject, name))
        return [] if found is None else list(found)[-points:]


def _points_of(snapshot: Snapshot) -> Iterator[tuple[tuple[str, str], float | None]]:
    sums: dict[str, float] = {}
    largest: dict[str, float] = {}
    for bookie in snapshot.bookies:
        for name, value in _points_of_bookie(bookie):
            yield (bookie.bookie_id, name), value
            if value is not None:
                sums[name] = sums.get(name, 0.0) + value
                largest[name] = max(largest.get(name, value), value)
    for name in ("adds", "recovery_adds", "reads", "add_bytes", "read_bytes"):
        yield (CLUSTER, name), sums.get(name)
    for name in ("add_p99_ms", "read_p99_ms", "sync_p99_ms"):
        yield (CLUSTER, name), largest.get(name)
    yield (CLUSTER, "taken_ms"), float(snapshot.taken_ms)
    replication = snapshot.replication.value
    yield (CLUSTER, "marks"), None if replication is None else float(replication.mark_count)
    found = under_replicated(snapshot)
    yield (CLUSTER, "under_replicated"), None if found is None else float(found.ledgers)


def _points_of_bookie(bookie: Bookie) -> Iterator[tuple[str, float | None]]:
    reported = bookie.current_statistics
    if reported is None:
        return  # the graph shows a gap instead of repeating a stale value
    yield "adds", reported.add.per_second
    yield "recovery_adds", reported.recovery_adds_per_second
    yield "reads", reported.read.per_second
    yield "add_bytes", reported.add.bytes_per_second
    yield "read_bytes", reported.read.bytes_per_second
    yield "add_p99_ms", reported.add.p99_ms
    yield "read_p99_ms", reported.read.p99_ms
    yield "sync_p99_ms", reported.journal.sync_p99_ms
