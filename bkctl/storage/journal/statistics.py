"""The statistics of a journal."""

from dataclasses import dataclass, field

from bkctl.runtime.histogram import Histogram


@dataclass(slots=True)
class JournalStatistics:
    """The counters of one journal, which `Journal.settle` updates. `groups` counts group commits."""

    write: Histogram = field(default_factory=Histogram)
    sync: Histogram = field(default_factory=Histogram)
    size_bytes: int = 0
    groups: int = 0

    def copy(self) -> "JournalStatistics":
        return JournalStatistics(self.write.copy(), self.sync.copy(), self.size_bytes, self.groups)
