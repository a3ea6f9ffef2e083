"""Keeps the garbage collector's intervals running across restarts; see `formats.gc_schedule`.

While the bookie runs, times are on the event loop's clock, which ignores changes of the wall clock.
The file is only a hint: without it, or with a time in the future, an interval begins at the start.
"""

import asyncio
import math
from collections import Counter

from bkctl.formats.gc_schedule import ScheduleTimes
from bkctl.runtime.estimate import RateEstimate
from bkctl.runtime.timestamps import now_ms
from bkctl.server.gc.policy import CompactionType


def now_s() -> float:
    return asyncio.get_running_loop().time()


class JobDuration:
    """How long a repeated job takes, which determines its interval. One run that met a pause is ignored."""

    def __init__(self) -> None:
        self._runs = RateEstimate(0, samples_max=2, age_s_max=math.inf)
        self.seconds = 0.0

    def note_run(self, began_s: float) -> None:
        self._runs.note(1, now_s() - began_s, now_s())
        self.seconds = 1 / self._runs.per_s(now_s())


class Schedule:
    """When the current intervals of one ledger directory began. Use it on the event loop.

    Attributes:
        ended_s: When the last compaction of each kind ended, if one has since the start.
        counts: The number of these compactions.
    """

    def __init__(self) -> None:
        self.collection_s = self.moved_replicas_s = now_s()
        self._compaction_s = dict.fromkeys(CompactionType, now_s())
        self.ended_s: dict[CompactionType, float] = {}
        self.counts = Counter[CompactionType]()

    @property
    def since_s(self) -> dict[CompactionType, float]:
        """The time since the interval of each kind of compaction began."""
        return {kind: now_s() - began_s for kind, began_s in self._compaction_s.items()}

    def note_compaction(self, kind: CompactionType, began_s: float) -> None:
        """Record a finished pass. An unfinished one stays due, and so continues after a restart."""
        # A major compaction does a minor one's work, too.
        self._compaction_s[kind] = self._compaction_s[CompactionType.MINOR] = began_s
        self.ended_s[kind] = now_s()
        self.counts[kind] += 1

    def make_due(self, kind: CompactionType, interval_s: float) -> None:
        """End the current interval of this kind of compaction."""
        self._compaction_s[kind] -= max(0, interval_s)

    def times(self) -> ScheduleTimes:
        began = (self.collection_s, self.moved_replicas_s, *self._compaction_s.values())
        return ScheduleTimes(*(now_ms() - int(1000 * (now_s() - each)) for each in began))

    def continue_from(self, times: ScheduleTimes) -> None:
        """Adopt the times of an earlier start."""
        began = [now_s() - max(0, now_ms() - each) / 1000 for each in times]
        self.collection_s, self.moved_replicas_s, *compactions = began
        self._compaction_s = dict(zip(CompactionType, compactions, strict=True))
