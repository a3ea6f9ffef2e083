"""Whole bookies report a stuck or slow disk, but overload and pauses make none of them read-only."""

import asyncio
import time
from collections import defaultdict
from unittest.mock import patch

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import MetadataUnreachableError, TooManyRequestsError
from bkctl.formats.entry import Digester
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.types import DigestType
from tests.sim.operator.bookie import SimBookie, SimEnvironment
from tests.sim.operator.processes import URI, Machines, Process
from tests.sim.operator.simulation import simulated_surroundings
from tests.sim.storage_node import SteppedJournal
from tests.sim.world import S, World
from tests.support.bookie_health import problems_of, reported_by
from tests.support.cpu_quota import SteadyThrottle
from tests.support.packing import pack_entries

pytestmark = [pytest.mark.slow, pytest.mark.fault("F68")]


class _Journal(SteppedJournal):
    """Commits one append per sync, so that a backlog can grow. A sync takes `sync_s()`."""

    sync_s = staticmethod(lambda: 0.001)
    hung = busy = False

    def append(self, *arguments, **named):
        super().append(*arguments, **named)
        self._schedule()

    def _schedule(self):
        if not self.busy and not self._queue.empty():
            self.busy, self._group_bytes_max, self._began_ns = True, 1, time.monotonic_ns()
            asyncio.get_running_loop().call_later(self.sync_s(), self._finish)

    def _finish(self):
        if self.hung:
            asyncio.get_running_loop().call_later(0.5, self._finish)
            return
        self.step()
        self.busy = False
        self._schedule()

    def _synced(self, file, _started_ns):
        super()._synced(file, self._began_ns)


class _Environment(SimEnvironment):
    journal_class = _Journal

    def cpu_limit(self):
        return SteadyThrottle()


class _SlowBookie(SimBookie):
    environment_class = _Environment


class _Cluster:
    def __init__(self, world, directory):
        self.world, machines = world, Machines(world)
        self._client = Process(machines, "client")
        self._store = self.call(MetadataStore.open(URI, create=True))
        self.bookies = [_SlowBookie(machines, f"b{number}", directory) for number in range(4)]
        for bookie in self.bookies:
            bookie.start()
        world.run(world.now + 2 * S)
        self.servers = [bookie.server for bookie in self.bookies]
        self.journals = [server.journals[0] for server in self.servers]
        self._entry_ids = defaultdict(int)

    def call(self, work):
        with self._client.running():
            task = self._client.create_task(work)
        while not task.done():
            self.world.run(self.world.next_event_at())
        return task.result()

    def run(self, seconds, *, load=True):
        """Let time pass. With `load`, each writable bookie is offered an entry per second."""
        for _ in range(seconds):
            for bookie in self.bookies if load else ():
                bookie.process.post_event(self._add, bookie.server.bookie)
            self.world.run(self.world.now + S)

    def _add(self, bookie):
        if not bookie.read_only:
            digester = Digester(DigestType.CRC32C, b"")
            entry = pack_entries(digester, 99, self._entry_ids[bookie], -1, 0, [b"x"])[0][0]
            self._entry_ids[bookie] += bookie.store_replica(99, digester.master_key, entry, lambda: None)

    def writable(self):
        return sorted(each[:2] for each in self.call(self._store.registration.writable()))

    def reported(self, code):
        with self._client.running():
            found = {each.bookie_id[:2]: problems_of(each, self.servers) for each in self.servers}
        return {name: problems[code] for name, problems in found.items() if code in problems}


@pytest.fixture
def cluster(tmp_path):
    world = World(0)
    with simulated_surroundings(world):
        made = _Cluster(world, tmp_path)
        yield made
        for bookie in made.bookies:
            bookie.power_off()
        for loop in world.loops:
            loop.end()


def test_a_bookie_with_a_stuck_journal_leaves_the_writable_list_and_returns(cluster, caplog):
    async def write():
        client = await BookKeeper.connect(URI)
        writer = await client.create_ledger(ensemble_size=4, write_quorum_size=4, ack_quorum_size=4)
        return await writer.append(b"entry")

    cluster.journals[1].hung = True
    cluster.run(60, load=False)
    cluster.run(29)
    assert len(cluster.writable()) == 4
    assert list(cluster.reported("JOURNAL_SLOW")) == ["b1"]
    cluster.run(3)
    assert cluster.writable() == ["b0", "b2", "b3"]
    assert "is now read-only" in caplog.text
    assert cluster.reported("JOURNAL_STUCK")["b1"].endswith("oldest unsynced record is 31 s old")
    cluster.journals[1].hung = False
    cluster.run(2)
    assert cluster.reported("JOURNAL_STUCK") == cluster.reported("DISK_SLOW") == {}
    assert cluster.call(write()) == 0


def test_an_entry_list_fails_while_the_journal_hangs_and_counts_as_no_queued_read(cluster):
    async def list_entries():
        client = await BookKeeper.connect(URI, read_timeout_ms=600_000)
        channel = client.pool.channel(cluster.servers[1].bookie_id)
        with pytest.raises(TooManyRequestsError):
            await channel.list_entries(99)

    cluster.run(2)
    cluster.journals[1].hung = True
    cluster.run(1)
    began_at, server, queued = cluster.world.now, cluster.servers[1], []
    cluster.world.after(5 * S, lambda: queued.append(server.listener.oldest_reads_ns()))
    cluster.call(list_entries())
    assert (queued, (cluster.world.now - began_at) // S) == ([{}], 10)


def test_the_mode_is_published_after_a_metadata_outage_while_the_disk_check_hangs(cluster):
    for task in cluster.servers[1]._context.tasks._tasks:
        if task.get_coro().__qualname__ == "DiskChecks.run":
            task.cancel()
    cluster.journals[1].hung = True
    with patch.object(RegistrationManager, "to_readonly", side_effect=MetadataUnreachableError("down")):
        cluster.run(35)
    assert len(cluster.writable()) == 4
    cluster.run(6)
    assert cluster.writable() == ["b0", "b2", "b3"]


def test_general_overload_makes_no_bookie_read_only_and_blames_no_disk(cluster, caplog, monkeypatch):
    # Checkpoints wait minutes for these journals, and a poll in each millisecond would dominate the test.
    monkeypatch.setattr("bkctl.storage.checkpoint._JOURNAL_POLL_SECONDS", 0.1)
    rng = cluster.world.stream("syncs")
    for journal in cluster.journals:
        journal.sync_s = lambda: rng.uniform(1, 12)
    for _ in range(6):
        cluster.run(30)
        assert cluster.reported("DISK_SLOW") == {}
    with cluster.bookies[0].process.running():
        assert all(reported_by(server).unsynced_age_ms > 100_000 for server in cluster.servers)
    assert len(cluster.reported("JOURNAL_SLOW")) == 4
    assert "is now read-only" not in caplog.text


def test_a_pause_with_unsynced_records_makes_no_bookie_read_only(cluster, caplog):
    for journal in cluster.journals:
        journal.hung = True  # after the pause, the watchdog runs before the sync ends
    cluster.run(2)
    for bookie in cluster.bookies:
        bookie.process.stop()
    cluster.run(600, load=False)
    for bookie in cluster.bookies:
        bookie.process.unsuspend()
    for journal in cluster.journals:
        journal.hung = False
    cluster.run(20)
    assert "is now read-only" not in caplog.text


def test_a_persistently_slow_journal_is_named_until_its_samples_expire(cluster):
    cluster.run(20)
    cluster.journals[2].sync_s = lambda: 0.3
    cluster.run(4)
    assert cluster.reported("DISK_SLOW") == {}
    cluster.run(3)
    cluster.run(600, load=False)
    (path,) = cluster.servers[2].settings.journal_directories
    assert cluster.reported("DISK_SLOW") == {
        "b2": f"{path} (journal) needs 300 ms per sync, its peers 1.0 ms"
    }
    assert len(cluster.writable()) == 4
    cluster.run(310, load=False)
    assert cluster.reported("DISK_SLOW") == {}


@pytest.mark.parametrize(("share", "sync_ms"), [(0.1, 200), (0.29, None)])
def test_throttled_time_is_no_part_of_a_sync_s_latency(cluster, share, sync_ms):
    cluster.servers[2].saturation.cpu.share = share
    cluster.journals[2].sync_s = lambda: 0.3
    cluster.run(20)
    (progress,) = cluster.servers[2].watchdog.journals.values()
    assert progress.latency.median_ms == pytest.approx(sync_ms, abs=1)
    assert list(cluster.reported("DISK_SLOW")) == ["b2"] * bool(sync_ms)


def test_throttled_time_postpones_the_verdict_on_a_hung_journal(cluster):
    cluster.servers[1].saturation.cpu.share = 0.5
    cluster.journals[1].hung = True
    cluster.run(58)
    assert list(cluster.reported("CPU_THROTTLED")) == ["b1"]
    assert cluster.reported("JOURNAL_SLOW") == cluster.reported("JOURNAL_STUCK") == {}
    cluster.run(6)
    assert cluster.writable() == ["b0", "b2", "b3"]


def test_a_slow_ledger_disk_is_named(cluster):
    delays = []
    with (
        patch.object(time, "monotonic_ns", lambda: cluster.world.now * 1000 + sum(delays)),
        patch.object(cluster.bookies[3]._fs, "fsync", lambda _fd: delays.append(400_000_000)),
    ):
        for _ in range(8):
            cluster.run(2)
            for bookie in cluster.bookies:
                bookie.process.call(bookie.server.flush())
            cluster.run(1, load=False)
    (path,) = cluster.servers[3].settings.ledger_directories
    assert cluster.reported("DISK_SLOW") == {
        "b3": f"{path} (ledgers) needs 400 ms per sync, its peers 0.0 ms"
    }
