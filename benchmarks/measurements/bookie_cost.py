"""Measures what an entry costs one bookie: CPU time, the part of it that holds the GIL, wake-ups and syncs.

    python -m benchmarks.measurements.bookie_cost --gil [--tls] [--loads add-64k read-64k]
    python -m benchmarks.measurements.bookie_cost --loads steady lone --checkouts ../before .

Neither the time that holds the GIL nor the event loop's time can be shared among cores, so the larger of the
two gives the ceiling of one bookie. That is a calculation, which ignores disks, the network and waits for the
GIL. `--gil` reads a clock at each hand-over of the GIL, which adds about a microsecond to each.

The client is a bare socket with protocol v2. The bookies of several checkouts take turns, and the figures
are medians of the rounds. Needs Linux and a C compiler.
"""

import argparse
import os
import select
import socket
import ssl
import statistics
import struct
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import NamedTuple

from benchmarks.measurements.usage import Usage
from bkctl.formats import request_v2 as v2
from bkctl.formats import start_tls
from bkctl.formats.entry import HEADER_BYTES, Digester
from bkctl.types import DigestType
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.certificates import authority

KIB, MIB = 1 << 10, 1 << 20
_COUNTERS = struct.Struct("5q")  # as in bookie_cost.c
_DIGESTER = Digester(DigestType.CRC32C, b"")
# The ledgers have no metadata, so nothing may check for it.
_SETTINGS = (
    "bkctl.checkFirstAdds=false",
    "gcWaitTime=86400000",
    "minorCompactionInterval=0",
    "majorCompactionInterval=0",
)
_COLUMNS = {
    "entries/s": ",.0f",
    "median ms": ".2f",
    "p99 ms": ".2f",
    "syncs": ".3f",
    "wake-ups": ".2f",
    "GIL takes": ".2f",
    "CPU µs": ".1f",
    "event loop µs": ".1f",
    "peak MiB": ".0f",
}
_GIL_COLUMNS = {"GIL µs": ".1f", "GIL µs per MiB": ",.0f", "ceiling MB/s": ",.0f"}


class Load(NamedTuple):
    """Requests for the ledgers in turn. With a `rate`, latency counts from the time when a request is due."""

    entries: int
    ledgers: int = 1
    outstanding: int = 100
    entry_bytes: int = KIB
    rate: int = 0
    reads: bool = False
    connections: int = 1
    stride: int = 1  # between the entry ids, which have gaps if a ledger is striped


LOADS = {
    "steady": Load(15_000, ledgers=500, outstanding=1000, rate=5000),
    "steady-10-clients": Load(15_000, ledgers=500, outstanding=1000, rate=5000, connections=10),
    "lone": Load(10_000, outstanding=1),  # each round needs flushes, which determine the p99
    "4-writers": Load(6000, ledgers=4, outstanding=4),
    "20-writers": Load(15_000, ledgers=20, outstanding=20),
    "100-writers": Load(40_000, ledgers=100),
    "add-1k": Load(100_000, outstanding=1000),
    "100-ledgers": Load(100_000, ledgers=100, outstanding=1000),
    "100-ledgers-striped": Load(100_000, ledgers=100, outstanding=1000, stride=2),
    "100-ledgers-small": Load(200_000, ledgers=100, outstanding=1000, entry_bytes=100),
    "200-ledgers-8k": Load(40_000, ledgers=200, outstanding=1000, entry_bytes=8 * KIB),
    "add-64k": Load(4000, entry_bytes=64 * KIB),
    "read-1k": Load(40_000, reads=True),
    "read-64k": Load(3000, entry_bytes=64 * KIB, reads=True),
}


class Probe:
    """A running bookie with the counters of bookie_cost.c, and its client."""

    def __init__(self, bookie: BookieProcess, counters: Path, context: ssl.SSLContext | None) -> None:
        assert bookie.process is not None
        self.pid = bookie.process.pid
        self._address = bookie.address
        self._counters = counters
        self._context = context
        self._first_ledger_ids = count(0, 1000)

    def measure(self, load: Load) -> dict[str, float]:
        """Run the load on new ledgers, and return its figures per entry."""
        first, payloads = next(self._first_ledger_ids), [os.urandom(load.entry_bytes)]

        def add(number: int) -> bytes:
            entry_id, ledger = divmod(number, load.ledgers)
            entry_id *= load.stride
            return b"".join(_DIGESTER.pack_adds(first + ledger, entry_id, entry_id - 1, 0, payloads)[0])

        def read(number: int) -> bytes:
            return v2.ReadRequest(
                0, first + number % load.ledgers, number // load.ledgers * load.stride
            ).encode()

        with ExitStack() as stack:
            peers = [stack.enter_context(self._connect()) for _ in range(load.connections)]
            stored = load.entries if load.reads else load.ledgers
            _exchange(peers, Load(stored), add, v2.RESPONSE.size)
            # They are built first, because a slow client would add the bookie's idle work to each entry.
            requests = [
                read(number) if load.reads else add(stored + number) for number in range(load.entries)
            ]
            entry_bytes = HEADER_BYTES + _DIGESTER.digest_bytes + load.entry_bytes if load.reads else 0
            usage = Usage(self.pid)
            usage.reset_peak_rss()
            before, began_s = self._totals(), time.monotonic()
            latencies_s = _exchange(peers, load, requests.__getitem__, v2.RESPONSE.size + entry_bytes)
            took_s, after = time.monotonic() - began_s, self._totals()
        found = {name: (after[name] - before[name]) / load.entries for name in after}
        percentiles = statistics.quantiles(latencies_s, n=100)
        return found | {
            "entries/s": load.entries / took_s,
            "median ms": percentiles[49] * 1000,
            "p99 ms": percentiles[98] * 1000,
            "peak MiB": usage.peak_rss_bytes() / MIB,
            "GIL µs per MiB": found["GIL µs"] * MIB / load.entry_bytes,
            "ceiling MB/s": load.entry_bytes / max(found["GIL µs"], found["event loop µs"]),
        }

    def _connect(self) -> socket.socket:
        host, port = self._address.rsplit(":", 1)
        peer = socket.create_connection((host, int(port)))
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._context is None:
            return peer
        peer.sendall(start_tls.REQUEST)
        peer.recv(KIB)
        return self._context.wrap_socket(peer, server_hostname=host)

    def _totals(self) -> dict[str, float]:
        _, held_ns, takes, syncs, _ = _COUNTERS.unpack(self._counters.read_bytes())
        cpu_us, wake_ups = dict[int, float](), 0
        for task in Usage(self.pid).threads():
            cpu_us[int(task.name)] = int((task / "schedstat").read_text().split()[0]) / 1000
            wake_ups += int(
                (task / "status").read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0]
            )
        return {
            "syncs": syncs,
            "wake-ups": wake_ups,
            "GIL takes": takes,
            "CPU µs": sum(cpu_us.values()),
            "event loop µs": cpu_us[self.pid],
            "GIL µs": held_ns / 1000,
        }


def _exchange(
    peers: Sequence[socket.socket], load: Load, request: Callable[[int], bytes], response_bytes: int
) -> list[float]:
    """Send the load's requests over the connections in turn, and return their latencies in seconds."""
    buffer, latencies_s = bytearray(MIB), list[float]()
    due_s = {peer: list[float]() for peer in peers}
    received_bytes = dict.fromkeys(peers, 0)
    sent, began_s = 0, time.monotonic()
    while len(latencies_s) < load.entries:
        now_s = time.monotonic()
        allowed = min(load.entries, len(latencies_s) + load.outstanding)
        end = min(allowed, int((now_s - began_s) * load.rate) + 1) if load.rate else allowed
        for first in range(sent, min(end, sent + len(peers))):
            peer, numbers = peers[first % len(peers)], range(first, end, len(peers))
            due_s[peer] += [began_s + number / load.rate if load.rate else now_s for number in numbers]
            peer.sendall(b"".join(map(request, numbers)))
        sent = end
        wait_s = max(0, began_s + sent / load.rate - time.monotonic()) if sent < allowed else None
        for peer in select.select(peers, [], [], wait_s)[0]:
            size_bytes = peer.recv_into(buffer)
            assert size_bytes, "the bookie closed the connection"
            before, now_s = received_bytes[peer] // response_bytes, time.monotonic()
            assert received_bytes[peer] % response_bytes or not any(buffer[8:12]), "a request failed"
            received_bytes[peer] += size_bytes
            latencies_s += [now_s - at for at in due_s[peer][before : received_bytes[peer] // response_bytes]]
    return latencies_s


@contextmanager
def probed(checkout: Path, *, tls: bool, gil: bool, settings: Sequence[str] = ()) -> Iterator[Probe]:
    """Run a bookie with the code of `checkout`."""
    with tempfile.TemporaryDirectory(prefix="bkctl-bookie-cost-") as name:
        home, context, uri = Path(name), None, f"sqlite://{name}/metadata.db"
        library, counters = home / "counters.so", home / "counters"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-O2", "-fPIC", "-shared", source, "-o", library, "-ldl"], check=True)
        counters.write_bytes(_COUNTERS.pack(gil, 0, 0, 0, 0))
        made = bkctl("cluster", "init", "-u", uri)
        assert made.returncode == 0, made.stderr
        if tls:
            keys = authority().write_pem(home / "keys")
            settings = [*settings, *map("=".join, keys.items())]
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(keys["tlsTrustStore"])
        prefix = ["env", "-C", str(checkout), f"LD_PRELOAD={library}", f"COUNTERS={counters}"]
        bookie = BookieProcess(
            uri, home / "bookie", "bookie-1", [*_SETTINGS, *settings], prefix=prefix, small=False
        )
        try:
            bookie.start()
            probe = Probe(bookie, counters, context)
            warm_up = probe.measure(Load(30_000, outstanding=1000))
            assert warm_up["GIL µs"] or not gil, "this Python's GIL is not the one that bookie_cost.c expects"
            yield probe
        finally:
            bookie.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--checkouts", nargs="+", type=Path, default=[Path()])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--gil", action="store_true")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    options = parser.parse_args()
    columns = _COLUMNS | _GIL_COLUMNS if options.gil else _COLUMNS
    print(f"| load | checkout | {' | '.join(columns)} |\n| --- | --- |{' ---: |' * len(columns)}")
    with ExitStack() as stack:
        probes = {
            checkout: stack.enter_context(
                probed(checkout, tls=options.tls, gil=options.gil, settings=options.set)
            )
            for checkout in options.checkouts
        }
        for name in options.loads:
            found = defaultdict[Path, list[dict[str, float]]](list)
            for _ in range(options.rounds):
                for checkout, probe in probes.items():
                    found[checkout].append(probe.measure(LOADS[name]))
            for checkout, rows in found.items():
                cells = (
                    f"{statistics.median(row[key] for row in rows):{form}}" for key, form in columns.items()
                )
                print(f"| {name} | {checkout} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
