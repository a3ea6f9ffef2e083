"""Makes a bookie read-only while a disk is stuck, and tracks the sync latency of its directories.

The watchdog samples counters once a second on the event loop, so it costs nothing per entry and never waits
for a disk. Two rules prevent a cascade of read-only bookies:

- A journal is *stuck* only if it syncs nothing at all while records wait. An overloaded one makes progress,
  however long its queue is. `directories.slot` applies the same rule to ledger directories. Latencies are
  only reported; `monitoring.disk_health` compares them.
- Time is counted in samples, which exclude a pause of the process or its machine, and throttled time.

Source: none. Upstream stays writable.
"""

from collections import deque
from collections.abc import Callable, Sequence
from weakref import WeakKeyDictionary

from bkctl.config.bookie import BookieSettings
from bkctl.runtime import running_time
from bkctl.runtime.cpu_limit import CpuLimit, UnthrottledTicks
from bkctl.server.directories.directory_set import DirectorySet
from bkctl.server.disk_monitor import DirectoryRole
from bkctl.server.mode import BookieMode
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.journal.writer import Journal

_SAMPLE_S = 1
_REPUBLISH_S = 5
_BACKLOG_SAMPLES_MAX = 3600
# Writers leave a slow bookie after about six seconds, so that many samples must decide the median.
_LATENCY_SAMPLES_MIN, _LATENCY_SAMPLES_MAX = 6, 11
_LATENCY_EXPIRY_S = 900
_SYNC_BYTES = 1 << 20  # a larger sync counts as several


class SyncLatency:
    """The typical duration of a disk's syncs: the median over the last seconds in which it completed any."""

    def __init__(self, cpu: CpuLimit) -> None:
        self._cpu = cpu
        self._throttled_s = cpu.throttled_s()
        self._samples: deque[tuple[int, float]] = deque(maxlen=_LATENCY_SAMPLES_MAX)  # time, mean in ms
        self._totals = 0, 0, 0

    @property
    def median_ms(self) -> float | None:
        """The median, or None if there were too few recent syncs."""
        means = sorted(mean_ms for _, mean_ms in self._samples)
        return means[(len(means) - 1) // 2] if len(means) >= _LATENCY_SAMPLES_MIN else None

    def sample(self, now_s: int, syncs: int, busy_ns: int, size_bytes: int = 0) -> None:
        """Record the totals. A large sync counts as several, so that a busy disk does not seem slow."""
        old_syncs, old_ns, old_bytes = self._totals
        before_s, self._throttled_s = self._throttled_s, self._cpu.throttled_s()
        if syncs > old_syncs:
            count = max(syncs - old_syncs, (size_bytes - old_bytes) / _SYNC_BYTES)
            throttled_ns = (self._throttled_s - before_s) * 1e9
            disk_ns = busy_ns - old_ns - throttled_ns
            # The throttled time is only an upper bound, so a sample that it dominates is unreliable.
            if disk_ns >= throttled_ns:
                self._samples.append((now_s, disk_ns / count / 1e6))
            self._totals = syncs, busy_ns, size_bytes
        while self._samples and now_s - self._samples[0][0] > _LATENCY_EXPIRY_S:
            self._samples.popleft()


class JournalProgress:
    """The progress of one journal. `unsynced_age_s` is the age of its oldest unsynced record, or 0."""

    def __init__(self, journal: Journal, timeout_s: int, cpu: CpuLimit) -> None:
        self._journal = journal
        self._timeout_s = timeout_s
        self._backlog: deque[tuple[int, int]] = deque()  # a value of `appended`, and when it was first seen
        self._synced = self._progress_s = 0
        self.latency = SyncLatency(cpu)
        self.unsynced_age_s = 0
        self.stuck = False

    def sample(self, now_s: int) -> None:
        journal, backlog = self._journal, self._backlog
        synced, totals = journal.synced, journal.statistics
        if synced > self._synced or not backlog or journal.waits_for_space:
            self._synced, self._progress_s = synced, now_s
        while backlog and backlog[0][0] <= synced:
            backlog.popleft()
        if journal.appended > (backlog[-1][0] if backlog else synced) and len(backlog) < _BACKLOG_SAMPLES_MAX:
            backlog.append((journal.appended, now_s))
        self.unsynced_age_s = now_s - backlog[0][1] if backlog else 0
        # A stuck journal must also clear its old records, because new adds would wait behind them.
        waited_s = self.unsynced_age_s if self.stuck else now_s - self._progress_s
        self.stuck = waited_s >= self._timeout_s and not journal.waits_for_space
        self.latency.sample(
            now_s, totals.sync.count, totals.write.sum_ns + totals.sync.sum_ns, totals.size_bytes
        )


class DiskWatchdog:
    """Samples the disks of one bookie. `journals` has the progress of each journal, by configured path."""

    def __init__(
        self,
        settings: BookieSettings,
        journals: Sequence[Journal],
        directories: DirectorySet,
        mode: BookieMode,
        cpu: CpuLimit,
    ) -> None:
        self._cpu = cpu
        self._ticks = UnthrottledTicks(cpu, _SAMPLE_S)
        self._settings = settings
        self._slots = directories.slots
        self._storage = directories.disks.storage
        self._marks_stalled_s = 0
        self._mode = mode
        self._now_s = 0
        # A replaced disk has a new storage object, and therefore inherits no samples.
        self._ledgers = WeakKeyDictionary[DirectoryStorage, SyncLatency]()
        self.journals = {
            path: JournalProgress(journal, settings.journal_timeout_s, cpu)
            for path, journal in zip(settings.journal_directories, journals, strict=True)
        }

    def sync_ms(self, role: DirectoryRole, path: str) -> float | None:
        """Return the typical sync latency of a configured directory, or None if it is unknown."""
        if role is DirectoryRole.JOURNAL:
            return self.journals[path].latency.median_ms
        if role is DirectoryRole.LEDGERS:
            directory = self._storage.directories[self._settings.ledger_directories.index(path)]
            if directory in self._ledgers:
                return self._ledgers[directory].median_ms
        return None

    async def run(self, on_sample: Callable[[], None]) -> None:
        """Sample until cancelled, and keep the bookie read-only while a disk is stuck."""
        while True:
            await running_time.tick(_SAMPLE_S)
            on_sample()
            if not self._ticks.counts():
                continue
            self._now_s += _SAMPLE_S
            self._sample_ledger_directories()
            for path, journal in self.journals.items():
                journal.sample(self._now_s)
                self._set_stuck(f"the journal in {path} is stuck", journal.stuck)
            for slot in self._slots:
                self._set_stuck(f"the ledger directory {' or '.join(slot.paths)} is stuck", slot.stuck)
            self._set_stuck("checkpoints are stuck in a journal directory", self._sample_marks())

    def _set_stuck(self, reason: str, stuck: bool) -> None:
        changed = self._mode.policy.set_reason(reason, reason if stuck else None)
        # The tasks that usually retry a failed publication may be waiting for the same disk.
        if changed or (stuck and self._now_s % _REPUBLISH_S == 0):
            self._mode.publish_soon()

    def _sample_marks(self) -> bool:
        """Return whether a checkpoint has waited too long for a disk that is no ledger directory."""
        thread = self._storage.mark_thread
        thread.tick()
        if any(slot.stalls for slot in self._slots):  # it may be waiting for that one
            self._marks_stalled_s = 0
        else:
            self._marks_stalled_s = min(self._marks_stalled_s + _SAMPLE_S, thread.oldest_ticks * _SAMPLE_S)
        return self._marks_stalled_s > self._settings.directory_timeout_s

    def _sample_ledger_directories(self) -> None:
        for directory in self._storage.directories:
            if not directory.offline:
                if directory not in self._ledgers:
                    self._ledgers[directory] = SyncLatency(self._cpu)
                latency, syncs = self._ledgers[directory], directory.log_syncs
                latency.sample(self._now_s, syncs.count, syncs.sum_ns, directory.synced_bytes)
