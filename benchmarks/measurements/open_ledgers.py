"""Measures a bookie's cost per add, by the number of ledgers that are written concurrently.

    python -m benchmarks.measurements.open_ledgers --ledgers 1 10 100 1000 10000 100000

A real bookie receives adds of 1 KiB round-robin across the ledgers, a thousand at a time. This is the worst
order, because no two consecutive adds share a ledger. The first round creates the ledgers, with a master key
in the journal and an index record, and the later rounds show the steady state. The CPU time covers the whole
bookie process, including the journal, entry logs and indexes. The check of new writers is left out.
"""

import argparse
import shutil
import socket
import tempfile
import time
from collections import deque
from pathlib import Path

from benchmarks.measurements.restarts import MIB, add_frames
from benchmarks.measurements.usage import Usage
from bkctl.formats import request_v2 as v2
from bkctl.runtime.histogram import Histogram
from tests.support.bookie_process import BookieProcess, bkctl

SETTINGS = [
    "bkctl.checkFirstAdds=false",
    "gcWaitTime=86400000",
    "minorCompactionInterval=0",
    "majorCompactionInterval=0",
    "dbStorage_writeCacheMaxSizeMb=128",
]
CHUNK_ADDS = 1000  # the chunk size of add_frames


class Load:
    """Sends adds over one connection. `histogram` has the latency of each chunk of a thousand."""

    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self._connection = socket.create_connection((host, int(port)))
        self.histogram = Histogram()

    def send(self, ledgers: int, first_entry_id: int, count: int) -> float:
        """Return the seconds until all adds are acknowledged, excluding the time to build the frames."""
        frames = deque(add_frames(ledgers, first_entry_id, count, 1024))
        started = time.monotonic()
        while frames:
            chunk = frames.popleft()
            sent_ns = time.perf_counter_ns()
            self._connection.sendall(chunk)
            adds = min(CHUNK_ADDS, count)
            count -= adds
            self._receive(adds * v2.RESPONSE.size)
            self.histogram.record(time.perf_counter_ns() - sent_ns, adds)
        return time.monotonic() - started

    def _receive(self, size_bytes: int) -> None:
        while size_bytes:
            answers = self._connection.recv(min(size_bytes, MIB))
            assert answers, "the bookie hung up"
            size_bytes -= len(answers)

    def close(self) -> None:
        self._connection.close()


def measure(directory: Path, ledgers: int, adds: int) -> list[str]:
    uri = f"sqlite://{directory}/metadata.db"
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    bookie = BookieProcess(uri, directory / "bookie", "bookie-1", SETTINGS)
    bookie.start()
    assert bookie.process is not None
    usage = Usage(bookie.process.pid)
    load = Load(bookie.address)
    try:
        costs = []
        load.send(1, 1 << 20, 20_000)  # warm-up
        rounds = max(1, adds // ledgers)
        for first_entry_id, count in ((0, ledgers), (1, ledgers * rounds)):
            load.histogram = Histogram()
            before = usage.cpu_s()
            took_s = load.send(ledgers, first_entry_id, count)
            costs.append((usage.cpu_s() - before) / count * 1e6)
        first = f"{costs[0]:.1f}" if ledgers >= 1000 else ""  # CPU times have a resolution of 10 ms
        return [
            f"{ledgers:,}",
            first,
            f"{costs[1]:.1f}",
            f"{count / took_s:,.0f}",
            f"{load.histogram.percentile_ns(50) / 1e6:.1f}",
            f"{load.histogram.percentile_ns(99) / 1e6:.1f}",
            f"{usage.rss_bytes() / MIB:,.0f}",
        ]
    finally:
        load.close()
        bookie.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ledgers", type=int, nargs="+", default=[1, 10, 100, 1000, 10_000, 100_000])
    parser.add_argument("--adds", type=int, default=200_000)
    options = parser.parse_args()
    columns = ["ledgers", "first add, µs CPU", "add, µs CPU", "adds/s", "p50 ms", "p99 ms", "RSS MiB"]
    print(f"| {' | '.join(columns)} |\n|{' ---: |' * len(columns)}")
    for ledgers in options.ledgers:
        directory = Path(tempfile.mkdtemp(prefix="bkctl-open-ledgers-"))
        try:
            print(f"| {' | '.join(measure(directory, ledgers, options.adds))} |", flush=True)
        finally:
            shutil.rmtree(directory)


if __name__ == "__main__":
    main()
