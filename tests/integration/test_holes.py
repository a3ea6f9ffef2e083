"""A bookie on ext4 loses power while it punches holes."""

import os
import sys
from contextlib import closing

import pytest

from bkctl.client.blocking import BlockingBookKeeper
from bkctl.offline.entry_logs import log_files
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.torture.disks import Disk

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

# With a commit, the holes reach the disk although the program has not synced them.
_DOOMED = """
import os, signal, sys
from pathlib import Path
from bkctl.__main__ import main
from bkctl.storage.fs import OsFs
from bkctl.storage.gc import pieces
from tests.torture.disks import shut_down

mount, left, commits = Path(sys.argv.pop(1)), int(sys.argv.pop(1)), int(sys.argv.pop(1))
punch_hole = OsFs.punch_hole

def doomed(fs, fd, offset, size_bytes):
    global left
    if offset < fs.size(fd) and (left := left - 1) < 0:
        if commits:
            with open(mount / "commit", "w") as file:
                os.fsync(file.fileno())
        shut_down(mount)
        os.kill(os.getpid(), signal.SIGKILL)
    return punch_hole(fs, fd, offset, size_bytes)

OsFs.punch_hole = doomed
pieces.hole_bytes_min = lambda model: pieces.HOLE_BYTES_MIN  # a busy machine looks like a hard disk
main()
"""
_SETTINGS = (
    "gcWaitTime=300",
    "minorCompactionInterval=0",
    "majorCompactionInterval=1",
    "logSizeLimit=4000000",
    "bkctl.journalPieceBytesMin=1",  # so that no flush joins the pieces
)
_ONE = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}
_ROUNDS, _PIECE_ENTRIES = 8, 25


def payloads(ledger_id, number):
    return [b"%5d%5d" % (ledger_id, number * _PIECE_ENTRIES + n) * 1000 for n in range(_PIECE_ENTRIES)]


def test_power_losses_between_fillers_and_holes_lose_nothing(tmp_path, uri):
    if os.geteuid() != 0:
        pytest.skip("only root may mount a file system that can lose power")
    with closing(Disk(tmp_path, "disk")) as disk, Cluster(tmp_path, uri=uri) as cluster:
        bookie = cluster.add(settings=_SETTINGS, directory=disk.mount, log=tmp_path / "bookie.log")
        program, current = bookie.program, disk.mount / "ledgers" / "current"
        bookie.start()
        with BlockingBookKeeper(uri) as client:
            writers = [client.create_ledger(**_ONE) for _ in range(4)]
            for number in range(_ROUNDS):
                for writer in writers:
                    writer.append_many(payloads(writer.ledger_id, number))
            for writer in writers:
                writer.close()
            assert bookie.stop() == 0
            for writer in writers[::2]:
                client.delete_ledger(writer.ledger_id)
        for holes, commits in ((0, 0), (1, 1), (3, 0), (3, 1)):
            bookie.program = [sys.executable, "-c", _DOOMED, str(disk.mount), str(holes), str(commits)]
            bookie.start(wait=False)
            eventually(lambda: bookie.process.poll() is not None, "the power loss", 120)
            assert bookie.process.poll() == -9
            bookie.kill()
            disk.return_power()
            verified = bkctl("entrylog", "verify", "--all", "-l", str(current.parent))
            assert verified.returncode == 0, verified
        assert any(log.space_bytes < log.size_bytes for log in log_files([current]))
        bookie.program = program
        bookie.start()
        eventually(lambda: sum(log.space_bytes for log in log_files([current])) < 5e6, "free space", 120)
        with BlockingBookKeeper(uri) as client:
            for ledger_id in (writer.ledger_id for writer in writers[1::2]):
                with client.open_ledger(ledger_id) as reader:
                    found = [bytes(each.payload) for each in reader.read(0, reader.last_add_confirmed)]
                assert found == [each for number in range(_ROUNDS) for each in payloads(ledger_id, number)]
    assert "corrupt" not in bookie.log.read_text()
