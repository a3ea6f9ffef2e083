"""The conditions of a test cluster reach real bookies, and count what they do.

A busy machine only makes things slower, so every bound on a time is a lower one.
"""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace

import psutil
import pytest

from bkctl.formats.service_info import ADMIN_GRPC, BOOKIE_RPC, decode
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.cpu_limit import find_cpu_limit
from bkctl.runtime.memory_limit import find_memory_limit
from tests.support.bookie_process import index_processes
from tests.support.cgroups import NoCgroupError
from tests.support.cluster import Cluster
from tests.support.disks import UNLIMITED, Disks, Speed
from tests.support.link import ZOOKEEPER, Link
from tests.support.polling import eventually
from tests.support.timeouts import blocking_client
from tests.support.zookeeper_frames import Request

ONE_REPLICA = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}
MB = 1_000_000
ONE_MB = [bytes(MB // 10)] * 10


@contextmanager
def at_least(seconds):
    began_s = time.monotonic()
    yield
    assert time.monotonic() - began_s >= seconds


def write(client):
    with client.create_ledger(**ONE_REPLICA) as writer:
        writer.append_many(ONE_MB)
    return writer.ledger_id


def read(client, ledger_id):
    with client.open_ledger(ledger_id) as reader:
        assert [entry.payload for entry in reader.entries()] == ONE_MB


def python(condition, program, **options):
    return subprocess.Popen([*condition.prefix, sys.executable, "-Sc", f"import os\n{program}"], **options)


def test_a_failed_start_leaves_no_bookie_running(tmp_path):
    cluster = Cluster(tmp_path, 1)
    cluster.add("invalid", ["flushInterval=often"])
    with pytest.raises(AssertionError, match="invalid is not ready"), cluster:
        pass
    assert [bookie.process for bookie in cluster] == [None, None]


def test_adds_wait_for_each_limit_of_the_journal_volume(empty_cluster, uri):
    journal = empty_cluster.volume(empty_cluster.add(), UNLIMITED, "journal")
    empty_cluster.start()
    with blocking_client(uri) as client, client.create_ledger(**ONE_REPLICA) as writer:
        for speed in Speed(iops=20), Speed(iops=20, rotates=True), Speed(latency_ms=50), Speed(mb_per_s=2):
            journal.set_speed(speed)
            journal.reset_counts()
            with at_least(0.5):
                for entry in ONE_MB:
                    writer.append(entry)
            counts = journal.counts
            assert min(counts.syncs, counts.operations) >= 10
            assert min(counts.written_bytes, counts.synced_bytes) >= MB


@pytest.mark.parametrize("is_shared", [False, True], ids=["separate", "shared"])
def test_a_paused_ledger_volume_stalls_adds_only_if_it_has_the_journal(empty_cluster, uri, is_shared):
    bookie = empty_cluster.add()
    volume = empty_cluster.volume(bookie, UNLIMITED)
    if not is_shared:
        empty_cluster.volume(bookie, UNLIMITED, "journal")
    bookie.start()
    with (
        blocking_client(uri) as client,
        client.create_ledger(**ONE_REPLICA) as writer,
        ThreadPoolExecutor() as pool,
    ):
        writer.append(b"before")
        with volume.paused():
            added = pool.submit(writer.append, b"during")
            flushed = pool.submit(empty_cluster.run, "bookie", "flush", bookie.name)
            eventually(lambda: volume.counts.stalls and (is_shared or added.done()), "the volume stalls")
            assert (added.done(), flushed.done()) == (not is_shared, False)
        assert added.result() == 1
        flushed.result()


def test_the_index_processes_use_the_volumes_of_their_bookie(empty_cluster, uri):
    bookie = empty_cluster.add("b1")
    bookie.start()  # a new bookie rejects directories that are not empty
    bookie.stop()
    locations = empty_cluster.volume(bookie, UNLIMITED, "ledgers/current/locations")
    bookie.start()
    locations.reset_counts()
    with blocking_client(uri) as client:
        write(client)
    empty_cluster.run("bookie", "flush", "b1")
    assert locations.counts.written_bytes > 0
    assert locations.counts.syncs > 0


def test_a_bookie_reads_evicted_entries_at_the_speed_of_its_volume(on_disk):
    with Cluster(on_disk, settings=["bkctl.scrubEnabled=false"]) as cluster:
        ledgers = cluster.volume(cluster.add(), UNLIMITED, "ledgers")
        cluster.start()
        with blocking_client(cluster.uri) as client:
            ledger_id = write(client)
        cluster.stop()  # this empties its own caches
        cluster.start()
        ledgers.reset_counts()
        ledgers.set_speed(Speed(mb_per_s=2))
        with blocking_client(cluster.uri) as client, at_least(0.5):
            ledgers.evict()
            read(client, ledger_id)
        assert ledgers.counts.read_bytes >= MB


def test_a_cached_read_does_not_need_its_volume(on_disk):
    disks = Disks(on_disk)
    volume = disks.volume(UNLIMITED, ".")
    (on_disk / "file").write_bytes(bytes(4096))
    program = "os.read(os.open('file', os.O_RDONLY), 4096)"
    with volume.paused():
        assert python(disks, program, cwd=on_disk).wait() == 0
        assert (volume.counts.cached_reads, volume.counts.reads) == (1, 0)
        volume.evict()
        cold = python(disks, program, cwd=on_disk)
        eventually(lambda: volume.counts.stalls, "the cold read waits")
    assert cold.wait() == 0
    assert (volume.counts.cached_reads, volume.counts.reads) == (1, 1)


def test_a_read_waits_for_pages_that_another_process_has_prefetched(on_disk):
    disks, path = Disks(on_disk), on_disk / "file"
    volume = disks.volume(Speed(mb_per_s=0.1), ".")
    path.write_bytes(bytes(65536))
    volume.evict()
    opened = f"os.open('{path}', os.O_RDONLY)"
    with at_least(0.65):
        assert python(disks, f"os.posix_fadvise({opened}, 0, 0, os.POSIX_FADV_WILLNEED)").wait() == 0
        assert python(disks, f"os.pread({opened}, 100, 30000)").wait() == 0
    assert volume.counts.reads == 1


def test_all_processes_and_directories_of_a_volume_share_one_queue(tmp_path):
    disks = Disks(tmp_path)
    volume = disks.volume(Speed(iops=8), *"abc")
    program = "open('file', 'wb', 0).write(bytes(1 << 19)); os.fsync(os.open('file', os.O_RDONLY))"
    with at_least(0.75):
        writers = [python(disks, program, cwd=tmp_path / name) for name in "abc"]
        assert [writer.wait() for writer in writers] == [0, 0, 0]
    counts = volume.counts
    assert (counts.syncs, counts.operations, counts.synced_bytes, counts.busy_ns) == (3, 6, 3 << 19, 0.75e9)


def test_each_volume_is_a_separate_device(tmp_path):
    disks = Disks(tmp_path)
    disks.volume(UNLIMITED, "a", "b")
    disks.volume(UNLIMITED, "c")
    (tmp_path / "a/file").touch()
    program = """if True:
        os.link("a/file", "b/file")
        assert os.stat("a").st_dev == os.fstat(os.open("b/file", 0)).st_dev != os.stat("c").st_dev
        os.link("a/file", "c/file")
    """
    _, error = python(disks, program, cwd=tmp_path, stderr=subprocess.PIPE).communicate()
    assert b"cross-device link: 'a/file' -> 'c/file'" in error


@pytest.fixture(scope="module")
def remote(zookeeper_server, tmp_path_factory):
    uri = f"zk://{zookeeper_server.hosts}/conditions"
    with Cluster(tmp_path_factory.mktemp("remote"), 1, uri=uri) as cluster:
        yield cluster


@pytest.mark.zookeeper
def test_each_sequential_add_takes_a_round_trip_of_the_link(remote):
    link, uri = remote.link()
    with blocking_client(uri) as client, client.create_ledger(**ONE_REPLICA) as writer:
        link.reset_counts()
        link.rtt_ms = 50
        with at_least(0.5):
            for _ in range(10):
                writer.append(b"entry")
        assert link.counts.round_trips >= 10


@pytest.mark.zookeeper
def test_connections_share_the_bandwidth_of_each_direction(remote):
    link, uri = remote.link(mbit_per_s=16)
    with blocking_client(uri) as one, blocking_client(uri) as two, ThreadPoolExecutor() as pool:
        with at_least(1):
            ledger_ids = list(pool.map(write, (one, two)))
        assert link.counts.sent_bytes[BOOKIE_RPC] >= 2 * MB > link.counts.received_bytes[BOOKIE_RPC]
        with at_least(1):
            list(pool.map(read, (one, two), ledger_ids))
        assert link.counts.received_bytes[BOOKIE_RPC] >= 2 * MB


@pytest.mark.zookeeper
def test_a_command_reaches_zookeeper_and_the_admin_port_over_the_link(remote, bkctl):
    link, uri = remote.link(rtt_ms=10)
    bkctl.items("bookie", "flush", "bookie-1", "-u", uri)
    assert link.counts.sent_bytes.keys() & link.counts.received_bytes.keys() >= {ZOOKEEPER, ADMIN_GRPC}


@pytest.mark.zookeeper
async def test_zookeeper_requests_are_counted_and_registrations_are_routed(remote):
    path = "/conditions/available/bookie-1"
    with Link(rtt_ms=20) as link:
        uri = link.reach(remote.uri, lambda endpoint: replace(endpoint, host="elsewhere.invalid"))
        store = await MetadataStore.open(uri)
        try:
            link.reset_counts()
            with at_least(0.1):
                for _ in range(5):
                    await store.tree.exists(path)
            assert link.counts.round_trips >= link.counts.zookeeper_requests[Request("exists", path)] == 5

            node, other = await store.tree.get(path), await store.tree.get("/conditions/LAYOUT")
            assert {each.host for each in decode(node.data, "bookie-1").endpoints} == {"elsewhere.invalid"}
            paths = [path, "/missing", "/conditions/LAYOUT"]
            assert await store.tree.get_many(paths * 30) == [node, None, other] * 30
        finally:
            await store.close()


@pytest.mark.long  # because it needs a writable cgroup
def test_a_memory_limit_covers_the_processes_of_a_bookie_and_counts_kills(tmp_path):
    with Cluster(tmp_path) as cluster:
        bookie = cluster.add()
        volume = cluster.volume(bookie, UNLIMITED)
        try:
            limit = cluster.limit_memory(bookie, 512)
        except NoCgroupError as error:
            pytest.skip(str(error))
        bookie.start()
        with blocking_client(cluster.uri) as client:
            read(client, write(client))
        members = {psutil.Process(int(pid)) for pid in (limit.directory / "cgroup.procs").read_text().split()}
        assert members >= {psutil.Process(bookie.process.pid), *index_processes(bookie.process.pid)}
        assert 16 << 20 < limit.anonymous_bytes <= limit.peak_bytes <= 512 << 20
        assert (limit.oom_kills, volume.counts.synced_bytes >= MB) == (0, True)

        bookie.kill()
        limit.resize(16)
        with pytest.raises(AssertionError, match="is not ready"):
            bookie.start()
        assert limit.oom_kills >= 1
    assert not limit.directory.exists()


@pytest.mark.long  # because it needs a writable cgroup
def test_a_cpu_quota_throttles_a_bookie_that_also_has_a_memory_limit(tmp_path):
    with Cluster(tmp_path) as cluster:
        bookie = cluster.add()
        try:
            cluster.limit_memory(bookie, 512)
            quota = cluster.limit_cpu(bookie, 0.25)
        except NoCgroupError as error:
            pytest.skip(str(error))
        bookie.start()
        limit = find_cpu_limit(bookie.process.pid)
        assert (limit.cpus(), find_memory_limit(bookie.process.pid).size_bytes) == (0.25, 512 << 20)
        quota.resize(0.01)
        assert limit.cpus() == 0.01
        eventually(lambda: quota.throttled_periods and limit.throttled_s(), "the bookie is throttled")
        quota.resize(0.25)
    assert not quota.directory.exists()
