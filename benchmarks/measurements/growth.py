"""Measures how a bookie's costs grow with its active ledgers and with its stored entries.

    python -m benchmarks.measurements.growth --ledgers 1000 --millions 10 100
    python -m benchmarks.measurements.growth --ledgers 10000 --millions 10 [--checkout ../before]

One bookie with the default sizes receives adds of 100 bytes for all ledgers in turn, up to a thousand at a
time. At each number of stored entries, it is killed and restarted. Its files are then evicted from the page
cache, and random entries are read and compared. The times are CPU times, including the index process; that
of an add is the mean since the previous row. The memory is the sum of both processes' peaks during the adds.

Needs Linux, and 150 MB in TMPDIR for each million entries, plus 2 GiB.
"""

import argparse
import math
import os
import random
import socket
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

import numpy as np

from benchmarks.measurements.usage import Usage
from bkctl.formats import request_v2 as v2
from bkctl.formats.entry import HEADER_BYTES, Digester
from bkctl.formats.index import entry_key
from bkctl.types import DigestType
from tests.support.bookie_process import BookieProcess, bkctl

_DIGESTER = Digester(DigestType.CRC32C, b"")
_PAYLOAD = os.urandom(100)
_ENTRY_BYTES = HEADER_BYTES + _DIGESTER.digest_bytes + len(_PAYLOAD)
_ADDS_AT_ONCE, _READS_AT_ONCE, _READS = 1000, 100, 20_000
_IDLE_CPU_S = 0.04  # in one second
_RESULT_CODE = slice(8, 12)  # in a response
# The ledgers have no metadata, so nothing may check for it.
_SETTINGS = (
    "bkctl.checkFirstAdds=false",
    "gcWaitTime=86400000",
    "minorCompactionInterval=0",
    "majorCompactionInterval=0",
    "journalMaxBackups=0",
)


def _frame(ledger_id: int, entry_id: int) -> np.ndarray:
    parts, _ = _DIGESTER.pack_adds(ledger_id, entry_id, entry_id - 1, 0, [_PAYLOAD])
    return np.frombuffer(b"".join(parts), np.uint8)


def _add_frames(ledgers: int, entry_ids: range) -> Iterator[np.ndarray]:
    """Yield matrices with one add in each row, for the ledgers in turn."""
    # A CRC is affine, so the frames of two ledgers differ by the same bits for every entry id.
    differences = np.array([_frame(ledger_id, 0) for ledger_id in range(ledgers)]) ^ _frame(0, 0)
    for entry_id in entry_ids:
        frames = differences ^ _frame(0, entry_id)
        for at in range(0, ledgers, _ADDS_AT_ONCE):
            yield frames[at : at + _ADDS_AT_ONCE]


def _connect(bookie: BookieProcess) -> socket.socket:
    host, port = bookie.address.rsplit(":", 1)
    return socket.create_connection((host, int(port)), timeout=120)


def _exchange(peer: socket.socket, requests: bytes, count: int, entry_bytes: int = 0) -> np.ndarray:
    """Send `count` requests that must succeed, and return their entries as the rows of a matrix."""
    peer.sendall(requests)
    responses = np.empty((count, v2.RESPONSE.size + entry_bytes), np.uint8)
    with peer.makefile("rb") as stream:
        received_bytes = stream.readinto(responses.data.cast("B"))
    assert received_bytes == responses.size, "the bookie closed the connection"
    assert not responses[:, _RESULT_CODE].any(), "a request failed"
    return responses[:, v2.RESPONSE.size :]


def _usage(bookie: BookieProcess) -> Usage:
    assert bookie.process is not None
    return Usage(bookie.process.pid)


def _add(bookie: BookieProcess, ledgers: int, entry_ids: range) -> float:
    """Add these entries to every ledger, and return the CPU time of one add in microseconds."""
    usage = _usage(bookie)
    before_s = usage.cpu_s()
    with _connect(bookie) as peer:
        for frames in _add_frames(ledgers, entry_ids):
            _exchange(peer, frames.tobytes(), len(frames))
    return (usage.cpu_s() - before_s) * 1e6 / (ledgers * len(entry_ids))


def _read(bookie: BookieProcess, ledgers: int, entries_per_ledger: int) -> float:
    """Read random entries, and return the CPU time of one read in microseconds."""
    usage, draw = _usage(bookie), random.Random(0).randrange
    before_s = usage.cpu_s()
    with _connect(bookie) as peer:
        for _ in range(_READS // _READS_AT_ONCE):
            wanted = [(draw(ledgers), draw(entries_per_ledger)) for _ in range(_READS_AT_ONCE)]
            requests = b"".join(v2.ReadRequest(0, *ids).encode() for ids in wanted)
            entries = sorted(map(bytes, _exchange(peer, requests, len(wanted), _ENTRY_BYTES)))
            for ids, entry in zip(sorted(wanted), entries, strict=True):
                assert entry.startswith(entry_key(*ids)), ids
                assert entry.endswith(_PAYLOAD), ids
    return (usage.cpu_s() - before_s) * 1e6 / _READS


def _await_idle(usage: Usage) -> None:
    """Wait for the compaction of the index that a start may begin, so that it does not count as reads."""
    before_s = -math.inf
    while (now_s := usage.cpu_s()) - before_s > _IDLE_CPU_S:
        before_s = now_s
        time.sleep(1)


def _evict(directory: Path) -> None:
    for path in filter(Path.is_file, directory.rglob("*")):
        with suppress(FileNotFoundError), path.open("rb") as file:  # RocksDB may be compacting
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _measure(bookie: BookieProcess, ledgers: int, entry_ids: range) -> str:
    """Add these entries to every ledger, restart the bookie and read from it. Return the table's row."""
    add_us = _add(bookie, ledgers, entry_ids)
    memory_mib = _usage(bookie).peak_rss_bytes() >> 20
    bookie.kill()
    bookie.start()
    restart_s = _usage(bookie).cpu_s()
    _await_idle(_usage(bookie))
    _evict(bookie.directory)
    read_us = _read(bookie, ledgers, entry_ids.stop)
    return (
        f"| {ledgers:,} | {ledgers * entry_ids.stop:,} | {add_us:.1f} | {read_us:.0f} | {memory_mib}"
        f" | {restart_s:.1f} |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ledgers", type=int, default=1000)
    parser.add_argument("--millions", nargs="+", type=float, default=[10, 100], help="of stored entries")
    parser.add_argument("--checkout", type=Path, default=Path())
    options = parser.parse_args()
    ends = {math.ceil(millions * 1e6 / options.ledgers) for millions in options.millions}
    print("| Active ledgers | Stored entries | Add, µs | Cold read, µs | Memory, MiB | Restart, s |")
    print("|---:" * 6 + "|")
    with tempfile.TemporaryDirectory(prefix="bkctl-growth-") as home:
        uri, prefix = f"sqlite://{home}/metadata.db", ["env", "-C", str(options.checkout)]
        made = bkctl("cluster", "init", "-u", uri)
        assert made.returncode == 0, made.stderr
        bookie = BookieProcess(uri, Path(home, "bookie"), "bookie-1", _SETTINGS, prefix=prefix, small=False)
        try:
            bookie.start()
            for first, end in pairwise([0, *sorted(ends)]):
                print(_measure(bookie, options.ledgers, range(first, end)), flush=True)
        finally:
            bookie.kill()


if __name__ == "__main__":
    main()
