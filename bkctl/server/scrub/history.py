"""Counts how often the disk of one ledger directory has corrupted entries.

One bad sector affects many entries, which are found one after another. Findings therefore form a single
*incident* until an hour has passed or another scrub pass has started.
"""

from collections.abc import Callable

from bkctl.formats.scrub import INCIDENT_DAYS
from bkctl.formats.scrub_state import Incident, ScrubState

_INCIDENT_MS = 3_600_000
_DAY_MS = 86_400_000
_INCIDENTS_MAX = 1000


class CorruptionHistory:
    """The incidents of one disk. They are stored on that disk, so that its replacement starts without any."""

    def __init__(self, state: ScrubState, now_ms: Callable[[], int]) -> None:
        self._incidents = state.incidents[-_INCIDENTS_MAX:]
        self._progress = state.progress
        self._now_ms = now_ms

    def recent(self) -> list[Incident]:
        """Return the incidents of the last `INCIDENT_DAYS` days, oldest first."""
        now_ms = self._now_ms()
        return [each for each in self._incidents if abs(now_ms - each.time_ms) < INCIDENT_DAYS * _DAY_MS]

    def record(self, entries: int) -> None:
        """Record newly found corrupt entries."""
        incidents, time_ms = self.recent(), self._now_ms()
        if incidents and max(self._progress.started_ms, time_ms - _INCIDENT_MS) <= incidents[-1].time_ms:
            time_ms, earlier = incidents.pop()
            entries += earlier
        self._incidents = [*incidents, Incident(time_ms, entries)][-_INCIDENTS_MAX:]
