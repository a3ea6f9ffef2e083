"""Copies between real bookies continue, leave no parts behind, and read a hard disk with few seeks."""

import asyncio
import re
import subprocess
import sys

from benchmarks.measurements import rereplication
from tests.support.cluster import Cluster
from tests.support.disks import HDD, UNLIMITED
from tests.support.parts import LINES, journaled_lines, leave_part
from tests.support.polling import eventually
from tests.support.ports import free_port


def test_parts_beside_a_lost_bookie_are_continued_or_reclaimed_unless_they_are_the_last_replica(tmp_path):
    with Cluster(tmp_path, 2, ["flushInterval=600000"]) as cluster:
        source, lost = (bookie.name for bookie in cluster)
        cluster.run("ledger", "write", "--id", "7", "-E", "2", stdin=LINES)
        spare = cluster.add("spare")
        cluster.start()
        leave_part(cluster.uri, 7, source, "spare", 100)
        cluster.stop(source, lost)
        assert cluster.items("gc", "run", "spare", "--wait")[0]["deleted_ledgers"] == 0
        cluster.start(source)
        assert cluster.items("gc", "run", "spare", "--wait")[0]["deleted_ledgers"] == 1

        leave_part(cluster.uri, 7, source, "spare", 300)
        before = journaled_lines(spare.directory)
        cluster.run("bookie", "recover", lost, "--yes")
        assert journaled_lines(spare.directory) - before == 100 + 2
        cluster.stop(source)
        assert cluster.run("ledger", "read", "7", "--raw") == LINES


def test_the_part_of_an_interrupted_copy_survives_the_loss_of_its_source(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        source = cluster[0].name
        lines = [(b"<entry %d>" % number).ljust(4000, b".") + b"\n" for number in range(4000)]
        cluster.run("ledger", "write", "--id", "7", "-E", "1", stdin=b"".join(lines))
        spare = cluster.add("spare")
        cluster.start()
        words = ["bookie", "recover", source, "--yes", "--rate", "100K", "-u", cluster.uri]
        with subprocess.Popen([sys.executable, "-m", "bkctl", *words]) as copy:
            try:
                eventually(lambda: journaled_lines(spare.directory) >= 20, "a part on the spare")
            finally:
                copy.terminate()
        journal = b"".join(path.read_bytes() for path in spare.directory.rglob("*.txn"))
        saved = re.search(rb"<entry (\d+)>", journal)[1].decode()
        cluster.stop(source)
        (loss,) = cluster.items("ledger", "accept-loss", "7", "--lost-bookie", source, "--confirm", "7")
        assert 0 < loss["lost_entries"] <= len(lines) - 20
        assert cluster.run("ledger", "read", f"7:{saved}-{saved}", "--raw") == lines[int(saved)]


def test_the_pieces_of_neighbouring_ledgers_share_their_seeks(on_disk):
    options = rereplication.parser().parse_args(["--ledgers", "64", "--pieces", "8"])
    with Cluster(on_disk) as cluster:
        port = free_port()
        source = cluster.add("source", ["flushInterval=600000", f"bkctl.adminPort={port}"], small=False)
        cluster.volume(source, UNLIMITED, "journal")
        disk = cluster.volume(source, HDD, "ledgers")
        cluster.start()
        asyncio.run(rereplication.write_pieces(cluster.uri, port, options))
        cluster.stop()  # so that it has not measured its disk
        cluster.volume(cluster.add("spare", small=False), UNLIMITED)
        cluster.start()
        disk.evict()
        disk.reset_counts()
        cluster.run("bookie", "recover", "source", "--yes")
        assert disk.counts.read_bytes
        assert disk.counts.operations < 64 * 8 / 4
