"""The planner carries the load of `benchmarks.peers.full_volume` with few copies, in virtual time."""

import random
from collections import Counter, deque
from dataclasses import replace
from itertools import count

import pytest

from bkctl.config.bookie import MIB, BookieSettings
from bkctl.server.disk_monitor import DirectoryReport, DirectoryRole, DirectoryState, reserve_bytes
from bkctl.server.gc import planner
from bkctl.server.gc.policy import CompactionType, GcPolicy
from bkctl.server.gc.pressure import disks_by_path
from bkctl.storage.gc import ranking
from bkctl.storage.gc.log_usage import LogUsage

pytestmark = pytest.mark.slow

VOLUME_BYTES = 2048 * MIB
OTHER_BYTES = 48 * MIB  # the reserve file, the index and the journal's preallocation
ADDED_BYTES_PER_S = 64 * MIB
TICKS_PER_S, TICKS_PER_SEARCH = 16, 4
POLICY = GcPolicy.of(BookieSettings())


class Volume:
    """Entry logs of eight interleaved ledgers, of which half live four times as long as the others."""

    def __init__(self, seed):
        roles = [DirectoryRole.JOURNAL, DirectoryRole.LEDGERS]
        sizes = VOLUME_BYTES, VOLUME_BYTES - OTHER_BYTES, reserve_bytes(BookieSettings(), roles)
        reports = [DirectoryReport("/", role, DirectoryState.WRITABLE, *sizes) for role in roles]
        self.disk = disks_by_path(POLICY, reports)["/"]
        self.added_bytes = self.copied_bytes = 0
        self._draw, self._ids = random.Random(seed), count()
        self._writers = [self._new_ledger() for _ in range(8)]
        self._sizes, self._topic_bytes, self._closed = Counter(), [0, 0], (deque(), deque())
        self._newest, self._logs, self._usages = Counter(), {}, {}

    def _new_ledger(self):
        return next(self._ids), self._draw.uniform(4, 12) * MIB

    def _use(self, size_bytes):
        self.disk = replace(self.disk, usable_bytes=self.disk.usable_bytes - size_bytes)
        assert self.disk.usable_bytes > self.disk.floor_bytes, "read-only"

    def _seal(self, ledgers):
        log_id = next(self._ids)
        self._logs[log_id], self._usages[log_id] = ledgers, LogUsage(ledgers.total(), ledgers.total())

    def _delete(self, log_id):
        del self._logs[log_id]
        self._use(-self._usages.pop(log_id).total_bytes)

    def add(self, size_bytes):
        piece_bytes = int(size_bytes / 8)
        for number, (ledger_id, bytes_max) in enumerate(self._writers):
            self._sizes[ledger_id] += piece_bytes
            self._newest[ledger_id] += piece_bytes
            self._topic_bytes[number % 2] += piece_bytes
            if self._sizes[ledger_id] >= bytes_max:
                self._closed[number % 2].append(ledger_id)
                self._writers[number] = self._new_ledger()
        self.added_bytes += 8 * piece_bytes
        self._use(8 * piece_bytes)
        if self._newest.total() >= self.disk.log_bytes:
            self._seal(self._newest)
            self._newest = Counter()

    def expire(self, live_share):
        while sum(self._topic_bytes) > live_share * VOLUME_BYTES:
            topic = int(self._topic_bytes[1] > 4 * self._topic_bytes[0])
            ledger_id = self._closed[topic].popleft()
            self._topic_bytes[topic] -= self._sizes.pop(ledger_id)
            for log_id in [i for i, ledgers in self._logs.items() if ledgers.pop(ledger_id, 0)]:
                self._usages[log_id] = replace(self._usages[log_id], live_bytes=self._logs[log_id].total())
                if not self._logs[log_id]:
                    self._delete(log_id)

    def compact(self):
        """Run the compaction that the planner chooses, which takes about one tick."""
        ranked = ranking.rank(self._usages)
        state = planner.DirectoryState(
            self.disk,
            self.disk,
            dict.fromkeys(CompactionType, 0),
            garbage_bytes=sum(each.usage.garbage_bytes for each in ranked),
            since_deletion_s=0,
        )
        goal = planner.choose_goal(POLICY, state)
        if goal and (sources := planner.choose_sources(POLICY, self.disk, ranked, goal.ratio)):
            self._seal(output := sum(map(self._logs.get, sources), Counter()))
            self._use(output.total())
            self.copied_bytes += output.total()
            for log_id in sources:
                self._delete(log_id)


@pytest.mark.parametrize(("live_share", "copies_max"), [(0.8, 0.9), (0.85, 1.15)])
def test_a_full_volume_keeps_its_rate_with_few_copies(live_share, copies_max):
    volume, due_bytes = Volume(seed=2), 0
    for tick in range(80 * TICKS_PER_S):
        due_bytes += ADDED_BYTES_PER_S / TICKS_PER_S
        bytes_max = planner.add_bytes_max(volume.disk, 6 * ADDED_BYTES_PER_S)
        volume.add(min(due_bytes - volume.added_bytes, max(0, bytes_max)))
        if tick % TICKS_PER_SEARCH == 0:
            volume.expire(live_share)
        volume.compact()
    assert volume.added_bytes > 0.95 * due_bytes
    assert volume.copied_bytes / volume.added_bytes < copies_max
