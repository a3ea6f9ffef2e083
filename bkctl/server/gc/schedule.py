"""Keeps the garbage collector's intervals running across restarts; see `formats.gc_schedule`.

While the bookie runs, times are on the event loop's clock, which ignores changes of the wall clock.
The file is only a hint: without it, or with a time in the future, an interval begins at the start.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.formats import gc_schedule
from bkctl.formats.gc_schedule import ScheduleTimes
from bkctl.runtime.timestamps import now_ms
from bkctl.server.gc.policy import CompactionType
from bkctl.storage.fs import Fs, read_file, write_file


def now_s() -> float:
    return asyncio.get_running_loop().time()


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


def load_times(fs: Fs, current: Path) -> ScheduleTimes | None:
    """Return the stored times, or None if there are no valid ones. Blocks."""
    try:
        return gc_schedule.decode(read_file(fs, current / gc_schedule.NAME, gc_schedule.SIZE_BYTES + 1))
    except (OSError, CorruptDataError):
        return None


def store_times(fs: Fs, current: Path, times: ScheduleTimes) -> None:
    """Store the times if the disk allows it. Blocks."""
    with suppress(OSError):
        write_file(fs, current / gc_schedule.NAME, gc_schedule.encode(times), sync=False)
