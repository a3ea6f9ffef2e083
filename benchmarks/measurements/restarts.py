"""Measures a bookie's startup time by the amount of stored data, after a clean shutdown and after a kill.

    python -m benchmarks.measurements.restarts --ledgers 10000 100000 1000000 --entries-per-ledger 1
    python -m benchmarks.measurements.restarts --ledgers 10000 --entries-per-ledger 1000 --entry-bytes 1024

A real bookie creates its directories and stops, and the storage classes then fill them directly. "ready" is
the time from the start of the process to its `ready` line; the first row shows it for an empty bookie. The
bookie is started, shut down and started again. It then receives `--journal-mib` of adds without a flush, is
killed, and starts once more.
"""

import argparse
import os
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.measurements.churn import disk_bytes
from benchmarks.measurements.usage import Usage
from bkctl.formats import request_v2 as v2
from bkctl.formats.entry import HEADER, master_key
from bkctl.storage.fs import OsFs
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings
from tests.support.bookie_process import BookieProcess, bkctl

KEY = master_key(b"")
MIB = 1 << 20
SETTINGS = [
    "bkctl.checkFirstAdds=false",
    "gcWaitTime=86400000",
    "flushInterval=86400000",
    "dbStorage_writeCacheMaxSizeMb=1024",
    "journalMaxBackups=0",
    "minorCompactionInterval=0",
    "majorCompactionInterval=0",
]


def fill(directory: Path, ledgers: int, entries_per_ledger: int, entry_bytes: int) -> None:
    """Store the entries, ledger by ledger, as flushes would."""
    storage = LedgerStorage(
        StorageSettings([directory], [directory], write_cache_bytes=256 * MIB, read_cache_bytes=0), OsFs()
    )
    storage.open()
    (stored,) = storage.directories
    payload = os.urandom(entry_bytes)
    for ledger_id in range(ledgers):
        stored.create_ledger(ledger_id, KEY)
        for entry_id in range(entries_per_ledger):
            entry = HEADER.pack(ledger_id, entry_id, entry_id - 1, entry_id * entry_bytes) + payload
            while not stored.active.put(ledger_id, entry_id, entry):
                storage.flush_all()
    storage.flush_all()
    storage.close()


def add_frames(ledgers: int, first_entry_id: int, count: int, entry_bytes: int) -> Iterator[bytes]:
    """Yield the frames of `count` adds, round-robin across the ledgers, in chunks of a thousand."""
    payload = os.urandom(entry_bytes)
    frames = []
    for number in range(count):
        ledger_id, entry_id = number % ledgers, first_entry_id + number // ledgers
        entry = HEADER.pack(ledger_id, entry_id, entry_id - 1, 0) + payload
        frames.append(v2.AddRequest(0, KEY, entry).encode())
        if len(frames) == 1000:
            yield b"".join(frames)
            frames.clear()
    yield b"".join(frames)


def send_adds(address: str, frames: Iterator[bytes], count: int) -> None:
    """Send all frames, and wait until every add is acknowledged."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port))) as connection:

        def send() -> None:
            for chunk in frames:
                connection.sendall(chunk)

        sender = threading.Thread(target=send)
        sender.start()
        answers = b""
        left_bytes = count * v2.RESPONSE.size
        while left_bytes:
            answers = connection.recv(min(left_bytes, MIB))
            assert answers, "the bookie hung up"
            left_bytes -= len(answers)
        sender.join()


class Restarts:
    """One bookie of `ledgers` ledgers; prints a row for each of its starts."""

    def __init__(self, directory: Path, ledgers: int) -> None:
        uri = f"sqlite://{directory}/metadata.db"
        made = bkctl("cluster", "init", "-u", uri)
        assert made.returncode == 0, made.stderr
        self._ledgers = ledgers
        self._bookie = BookieProcess(uri, directory / "bookie", "bookie-1", SETTINGS)

    def run(self, options: argparse.Namespace) -> None:
        bookie = self._bookie
        self._start("empty")
        assert bookie.stop() == 0
        started = time.monotonic()
        fill(bookie.directory / "ledgers", self._ledgers, options.entries_per_ledger, options.entry_bytes)
        took_s = time.monotonic() - started
        entries = self._ledgers * options.entries_per_ledger
        print(f"# {entries} entries of {self._ledgers} ledgers stored in {took_s:.0f} s", flush=True)
        self._start("first")
        assert bookie.stop() == 0
        self._start("orderly stop")
        count = options.journal_mib * MIB // (options.entry_bytes + 36)
        frames = add_frames(self._ledgers, options.entries_per_ledger, count, options.entry_bytes)
        send_adds(bookie.address, frames, count)
        bookie.kill()
        self._start(f"kill -9, {options.journal_mib} MiB in {count} records")
        bookie.kill()
        self._start("kill -9, at once")
        started = time.monotonic()
        assert bookie.stop() == 0
        print(f"# stopped in {time.monotonic() - started:.1f} s", flush=True)

    def _start(self, after: str) -> None:
        started = time.monotonic()
        self._bookie.start()
        ready_s = time.monotonic() - started
        assert self._bookie.process is not None
        usage = Usage(self._bookie.process.pid)
        ledgers = self._bookie.directory / "ledgers"
        columns = [
            f"{self._ledgers:,}",
            after,
            f"{ready_s:.2f}",
            f"{usage.cpu_s():.2f}",
            f"{usage.rss_bytes() / MIB:,.0f}",
            f"{disk_bytes(ledgers / 'current', '*.log') / MIB:,.0f}",
            f"{disk_bytes(ledgers / 'current', '*/*') / MIB:,.0f}",
        ]
        print(f"| {' | '.join(columns)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ledgers", type=int, nargs="+", default=[10_000, 100_000])
    parser.add_argument("--entries-per-ledger", type=int, default=1)
    parser.add_argument("--entry-bytes", type=int, default=100)
    parser.add_argument("--journal-mib", type=int, default=100)
    options = parser.parse_args()
    columns = ["ledgers", "after", "ready s", "CPU s", "RSS MiB", "entry logs MiB", "indexes MiB"]
    print(f"| {' | '.join(columns)} |\n|{' ---: |' * len(columns)}")
    for ledgers in options.ledgers:
        directory = Path(tempfile.mkdtemp(prefix="bkctl-restarts-"))
        try:
            Restarts(directory, ledgers).run(options)
        finally:
            shutil.rmtree(directory)


if __name__ == "__main__":
    main()
