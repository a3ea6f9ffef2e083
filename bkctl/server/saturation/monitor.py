"""Samples the resources that requests can wait for. It runs on the event loop, and never waits for a disk."""

import time
from collections import deque
from collections.abc import Sequence
from statistics import fmean

from bkctl.config.bookie import BookieSettings
from bkctl.runtime.cpu_limit import CpuLimit
from bkctl.server.bookie import Bookie
from bkctl.server.requests.listener import Listener
from bkctl.server.saturation.report import (
    Bottleneck,
    DiskLoad,
    explain,
    explain_cpu_limit,
    explain_queued_reads,
)
from bkctl.server.saturation.rule import WINDOW_SAMPLES, Resource, Totals, Verdict, Window, find_limits
from bkctl.storage.device.directory_io import DirectoryIo, Usage
from bkctl.storage.journal.writer import Journal

_LONG_READ_S = 2  # the Java client then asks another bookie; the generated alert rules repeat it


class _DeviceUse:
    """The use of a ledger directory's device during the window."""

    def __init__(self, io: DirectoryIo) -> None:
        self.io = io
        self.samples: deque[Usage] = deque(maxlen=WINDOW_SAMPLES + 1)
        self.read_ages_s: deque[float] = deque(maxlen=WINDOW_SAMPLES)  # of the oldest queued read

    def load(self, recent: Totals, journal_share: float) -> DiskLoad:
        first, last, model = self.samples[0], self.samples[-1], self.io.model
        busy, held = {"journal": journal_share} if last.shares_journal else {}, {}
        for kind, use in last.classes.items():
            busy[kind.value] = recent.share(use.busy_s - first.classes[kind].busy_s)
            held[kind.value] = recent.share(use.held_s - first.classes[kind].held_s)
        speed = (model.bytes_per_s, 1000 * model.operation_s) if model.is_measured else (None, None)
        return DiskLoad(
            busy, held, recent.per_second(recent.written_bytes), recent.share(recent.waited_s), *speed
        )


class SaturationMonitor:
    """The verdicts of one bookie.

    Attributes:
        windows: The samples of each resource, by its configured directory or "". Offline ones are absent.
    """

    def __init__(
        self,
        settings: BookieSettings,
        bookie: Bookie,
        journals: Sequence[Journal],
        listener: Listener,
        cpu: CpuLimit,
    ) -> None:
        self.cpu = cpu
        self._ledger_paths = settings.ledger_directories
        self._bookie = bookie
        self._journals = dict(zip(settings.journal_directories, journals, strict=True))
        self._waits = bookie.backpressure.waits
        self._listener = listener
        self._devices: dict[str, _DeviceUse] = {}
        self._sampled_s, self._throttled_s = time.monotonic(), cpu.throttled_s()
        self.windows: dict[tuple[Resource, str], Window] = {}
        self.sample()

    def sample(self) -> None:
        """Read all counters. Call it once a second."""
        now_s = time.monotonic()
        interval_s, self._sampled_s = now_s - self._sampled_s, now_s
        before_s, self._throttled_s = self._throttled_s, self.cpu.throttled_s()
        self._add_wait(Resource.CPU, "", min(self._throttled_s - before_s, interval_s))
        throttled_s = self.windows[Resource.CPU, ""].latest.waited_s
        self._sample_journals(now_s, interval_s, throttled_s)
        self._sample_flushes(now_s, throttled_s)
        self._sample_reads(interval_s)
        self._window(Resource.THROTTLE, "").sample(Totals(now_s, self._waits.total_s(Resource.THROTTLE)))
        self._add_wait(Resource.MEMORY, "", self._listener.memory.short * interval_s)

    def _window(self, resource: Resource, path: str) -> Window:
        return self.windows.setdefault((resource, path), Window())

    def _add_wait(self, resource: Resource, path: str, waited_s: float) -> None:
        window = self._window(resource, path)
        window.sample(Totals(self._sampled_s, window.latest.waited_s + waited_s))

    def _sample_journals(self, now_s: float, interval_s: float, throttled_s: float) -> None:
        for number, (path, journal) in enumerate(self._journals.items()):
            window, counters = self._window(Resource.JOURNAL, path), journal.statistics
            totals = Totals(
                now_s,
                self._waits.total_s(Resource.JOURNAL, number),
                written_bytes=counters.size_bytes,
                disk_s=(counters.write.sum_ns + counters.sync.sum_ns) / 1e9,
                queued_byte_s=window.latest.queued_byte_s + journal.queued_bytes * interval_s,
                throttled_s=throttled_s,
            )
            window.sample(totals)

    def _sample_flushes(self, now_s: float, throttled_s: float) -> None:
        for number, directory in enumerate(self._bookie.storage.directories):
            path = self._ledger_paths[number]
            if path in self._devices and self._devices[path].io is not directory.io:  # it has been replaced
                del self._devices[path]
                del self.windows[Resource.FLUSH, path], self.windows[Resource.READS, path]
            if directory.offline:
                continue
            self._devices.setdefault(path, _DeviceUse(directory.io)).samples.append(directory.io.usage())
            totals = Totals(
                now_s,
                self._waits.total_s(Resource.FLUSH, number),
                written_bytes=directory.synced_bytes,
                disk_s=directory.log_syncs.sum_ns / 1e9,
                added_bytes=directory.added_bytes,
                throttled_s=throttled_s,
            )
            self._window(Resource.FLUSH, path).sample(totals)

    def _sample_reads(self, interval_s: float) -> None:
        now_ns, oldest_ns = self._bookie.statistics.now_ns(), self._listener.oldest_reads_ns()
        for path, directory in zip(self._ledger_paths, self._bookie.storage.directories, strict=True):
            if path in self._devices:
                age_s = (now_ns - oldest_ns.get(directory, now_ns)) / 1e9
                self._devices[path].read_ages_s.append(age_s)
                self._add_wait(Resource.READS, path, (age_s >= _LONG_READ_S) * interval_s)

    def read_age_s(self, path: str) -> float:
        """Return the age of the oldest read that was queued for a ledger directory at the last sample."""
        return self._devices[path].read_ages_s[-1]

    def bottlenecks(self) -> list[Bottleneck]:
        """Return the resources that limit the bookie, beginning with saturated disks."""
        return [self._explain(*key, verdict) for key, verdict in find_limits(self.windows).items()]

    def _explain(self, resource: Resource, path: str, verdict: Verdict) -> Bottleneck:
        recent = self.windows[resource, path].recent
        if resource is Resource.CPU:
            return explain_cpu_limit(recent, self.cpu.cpus())
        if resource is Resource.READS:
            return explain_queued_reads(path, max(self._devices[path].read_ages_s), self._flush_load(path))
        return explain(resource, path, verdict, recent, self.load(resource, path))

    def load(self, resource: Resource, path: str) -> DiskLoad | None:
        """Return the use of a resource's disk, or None if it has none in service."""
        if resource is Resource.JOURNAL:
            return self._journal_load(path)
        return self._flush_load(path) if path in self._devices else None

    def _flush_load(self, path: str) -> DiskLoad:
        # A scheduler does not know which journal shares its device, but journals divide the adds evenly.
        journals = (self.windows[Resource.JOURNAL, each].recent for each in self._journals)
        journal_share = fmean(each.share(each.disk_s) for each in journals)
        return self._devices[path].load(self.windows[Resource.FLUSH, path].recent, journal_share)

    def _journal_load(self, path: str) -> DiskLoad:
        window = self.windows[Resource.JOURNAL, path]
        recent = window.recent
        busy = {"journal": recent.share(recent.disk_s)}
        for load in map(self._flush_load, self._devices if len(self._journals) == 1 else ()):
            if "journal" in load.busy:
                busy = {
                    activity: max(share, busy.get(activity, 0.0)) for activity, share in load.busy.items()
                }
        # Only a saturated journal commits groups that are large enough to show the bandwidth.
        bandwidth = recent.written_bytes / recent.disk_s if window.verdict is Verdict.SATURATED else None
        return DiskLoad(
            busy, {}, recent.per_second(recent.written_bytes), recent.share(recent.waited_s), bandwidth, None
        )
