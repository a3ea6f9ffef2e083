"""A running bookie never reaches the old copy of a directory that an unmount uncovers."""

import json
import shutil
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

import pytest

from bkctl.client import BlockingBookKeeper
from tests.integration.small_disk import mounted, unmount
from tests.support.bookie_process import bkctl, index_processes
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.ports import free_port

NAME = "bookie-1"
DISK_MIB = 1 << 24  # only a limit; a bookie checks its disks more often if they have less free space
ENTRIES = [b"current %d " % number * 100 for number in range(300)]
SETTINGS = [
    "journalPreAllocSizeMB=1",
    "journalMaxSizeMB=1",
    "journalMaxBackups=0",
    "logSizeLimit=500000",
    "flushInterval=100",
    "bkctl.sharedDisk=true",  # which makes the disk check list all files
    # Only freed space or `disk list` causes a check, so the test decides how long the bookie continues.
    "diskCheckInterval=3600000",
    "bkctl.directoryTimeoutSeconds=3600",
    "httpServerEnabled=true",
    "httpServerHost=127.0.0.1",
]


class Disk:
    """A file system that is mounted at a bookie's directory, and stays accessible at `device`."""

    def __init__(self, cluster, point):
        self.point, self.device = point, cluster.directory / "device"
        cluster.keep(mounted(point.parent, DISK_MIB))
        cluster.keep(mounted(self.device, DISK_MIB))
        point.mkdir()
        cluster.keep(self._attached())

    @contextmanager
    def _attached(self):
        self.attach()
        try:
            yield
        finally:
            unmount(self.point)

    def attach(self):
        subprocess.run(["mount", "--bind", self.device, self.point], check=True)

    def copy_beneath(self):
        """Put a copy with other entries beneath the mount point, and return its state."""
        unmount(self.point)
        shutil.copytree(self.device, self.point, dirs_exist_ok=True)
        for path in self.point.glob("current/*.log"):
            path.write_bytes(path.read_bytes().replace(b"current", b"earlier"))
        (self.point / "current/DIRTY").touch()  # which a clean shutdown deletes
        for name in ("123.log", "123.txn"):
            (self.point / "current" / name).touch()
        state = state_of(self.point)
        self.attach()
        return state


def state_of(directory):
    return {
        path: (path.stat().st_ctime_ns, path.is_file() and path.read_bytes()) for path in directory.rglob("*")
    }


def write(client):
    with client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1) as writer:
        writer.append_many(ENTRIES)
    return writer.ledger_id


def check(client, ledger_ids):
    for ledger_id in ledger_ids:
        with client.open_ledger(ledger_id) as reader:
            assert [entry.payload for entry in reader.entries()] == ENTRIES


def call(port, route, body=None):
    request = urllib.request.Request(
        f"http://127.0.0.1:{port}/api/v1/bookie/{route}",
        data=body and json.dumps(body).encode(),
        method="PUT" if body else "GET",
    )
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return json.load(response)


def compact_indexes(port):
    call(port, "entry_location_compact", {"entryLocationRocksDBCompact": True})
    eventually(lambda: not any(call(port, "entry_location_compact").values()), "the index compaction")


def states(cluster):
    return [row["state"] for row in cluster.items("disk", "list")]


@pytest.mark.parametrize("role", ["journal", "ledgers", "index"])
def test_a_disk_is_detached_during_flushes_compactions_and_reads(tmp_path, role):
    port, home = free_port(), tmp_path / NAME
    with Cluster(tmp_path) as cluster, BlockingBookKeeper(cluster.uri) as client:
        disk = Disk(cluster, home / role)
        bookie = cluster.add(NAME, [*SETTINGS, f"httpServerPort={port}", f"indexDirectories={home}/index"])
        cluster.start()
        ledger_ids = [write(client) for _ in range(6)]
        cluster.stop()
        old_copy = disk.copy_beneath()
        cluster.start()  # it has opened no entry log yet
        added, done = [], Event()

        def work():
            while not done.is_set():
                added.append(write(client))
                compact_indexes(port)
                check(client, added[-1:])
                if len(added) > 2:
                    client.delete_ledger(added.pop(0))

        with ThreadPoolExecutor(1) as pool:
            working = pool.submit(work)
            try:
                eventually(lambda: added or working.done(), "the first ledger")
                unmount(disk.point)
                check(client, ledger_ids)
            finally:
                done.set()
            working.result()
        for process in index_processes(bookie.process.pid):
            process.kill()
        ledger_ids += [*added, *(write(client) for _ in range(4))]  # more than one journal file holds
        cluster.run("bookie", "flush", NAME)
        compact_indexes(port)
        check(client, ledger_ids)
        client.delete_ledger(ledger_ids.pop(1))
        collected = bkctl("gc", "run", NAME, "--force", "--wait", "-u", cluster.uri)
        assert collected.returncode in (0, 9)  # freed space causes a check, which may stop the compaction
        cluster.run("scrub", "start", NAME)
        check(client, ledger_ids)
        listed = " ".join(call(port, "list_disk_file").values()).split()
        assert listed
        assert not {"123.log", "123.txn"}.intersection(listed)

        assert states(cluster) == ["online" if role == "journal" else "failed"]
        cluster.stop()
        assert state_of(disk.point) == old_copy
        assert "/proc/self" not in bookie.log.read_text()
        disk.attach()
        cluster.start()
        check(client, ledger_ids)
        assert "limbo" not in bookie.log.read_text()


def test_one_of_two_disks_can_be_unmounted_when_it_is_offline_and_goes_offline_when_it_is_detached(tmp_path):
    with Cluster(tmp_path) as cluster, BlockingBookKeeper(cluster.uri) as client:
        disk = Disk(cluster, tmp_path / NAME / "ledgers-2")
        cluster.add(NAME, [*SETTINGS, "httpServerPort=0"], ledgers=2)
        cluster.start()
        ledger_ids = [write(client) for _ in range(4)]
        cluster.run("gc", "run", NAME, "--force", "--wait")
        check(client, ledger_ids)

        cluster.run("disk", "offline", NAME, str(disk.point), "--force", "--yes")
        subprocess.run(["umount", disk.point], check=True)  # which fails while a descriptor is open
        disk.attach()
        old_copy = disk.copy_beneath()
        cluster.run("disk", "online", NAME, str(disk.point), "--keep-data")
        eventually(lambda: states(cluster) == ["online", "online"], "the restoration")

        unmount(disk.point)
        check(client, ledger_ids)
        assert states(cluster)[1] in ("failed", "offline")
        eventually(lambda: cluster.items("disk", "list")[1]["released"], "the closing of its files")
        assert states(cluster) == ["online", "offline"]
        cluster.stop()
        assert state_of(disk.point) == old_copy
