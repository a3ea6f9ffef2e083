"""Measures what connections that request much and read nothing cost a bookie and its other clients.

    python -m tests.measurements.idle_peers --silent 2500 --halves 2500 --readers 20

One client repeatedly adds an entry of 1 KiB to a real bookie and reads it back, alternately alone and next to
three kinds of connection. These send nothing, or send ten bytes of a 5 MiB frame, or request 400 batches of 5
MiB and read none.

With --tls the bookie rejects plaintext, and --hellos connections stop in the middle of the handshake.
"""

import argparse
import os
import resource
import socket
import ssl
import struct
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from statistics import median

from bkctl.formats import request_v2 as v2
from bkctl.formats import start_tls
from tests.measurements.usage import Usage
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.certificates import authority
from tests.support.embedded_bookie import add, read

MIB = 1 << 20
_LEDGER, _BIG_LEDGER = 1, 2
_BATCHES = 400  # requested by each reader


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--silent", type=int, default=2500)
    parser.add_argument("--halves", type=int, default=2500)
    parser.add_argument("--readers", type=int, default=20)
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--hellos", type=int, default=0)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=8, help="of each part")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="of the bookie")
    options = parser.parse_args()
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with tempfile.TemporaryDirectory(prefix="bkctl-idle-peers-") as name:
        uri = f"sqlite://{name}/metadata.db"
        made = bkctl("cluster", "init", "-u", uri)
        assert made.returncode == 0, made.stderr
        settings = ["bkctl.checkFirstAdds=false", *options.set]
        options.context = None
        if options.tls:
            keys = authority().write_pem(Path(name, "keys"))
            settings += [f"{key}={value}" for key, value in keys.items()] + ["bkctl.tlsRequired=true"]
            options.context = ssl.create_default_context(cafile=keys["tlsTrustStore"])
        bookie = BookieProcess(uri, Path(name, "bookie"), "bookie-1", settings)
        bookie.start()
        try:
            _measure(bookie, options)
        finally:
            bookie.kill()


def _measure(bookie: BookieProcess, options: argparse.Namespace) -> None:
    assert bookie.process is not None
    pid = bookie.process.pid
    host, port = bookie.address.rsplit(":", 1)
    address = host, int(port)
    with _connected(address, options.context) as connection:
        _fill(connection)
    watch, alone, beside = _Peak(pid), _Took(), _Took()
    others = f"{options.silent} silent, {options.halves} half-speaking, {options.readers} greedy ones"
    others += f", {options.hellos} in a handshake" if options.hellos else ""
    for number in range(options.rounds):
        with _connected(address, options.context) as connection:
            alone.add(_add_and_read(connection, 2 * number << 20, options.seconds))
        alone_mib = watch.peak_mib()
        held = _connect(address, options)
        with _connected(address, options.context) as connection:
            beside.add(_add_and_read(connection, 2 * number + 1 << 20, options.seconds))
        print(f"alone: {alone_mib:.0f} MiB at most, {alone}", flush=True)
        print(f"beside {others}: {watch.peak_mib():.0f} MiB at most, {beside}", flush=True)
        for connection in held:
            connection.close()
        time.sleep(1)
        print(f"when they have gone: {Usage(pid).rss_bytes() / (1 << 20):.0f} MiB", flush=True)
    print(bookie.log.read_text(), end="")


def _connect(address: tuple[str, int], options: argparse.Namespace) -> list[socket.socket]:
    held = [socket.create_connection(address) for _ in range(options.silent)]
    halves = [socket.create_connection(address) for _ in range(options.halves)]
    for part in (struct.pack(">I", 5 * MIB - 4) + b"\x02\x01\0\0", b"x", b"x"):
        for half in halves:
            half.sendall(part)
        time.sleep(0.5)
    asked = b"".join(v2.BatchReadRequest(0, _BIG_LEDGER, 0, n, 0, 5 * MIB).encode() for n in range(_BATCHES))
    readers = [_connected(address, options.context) for _ in range(options.readers)]
    for reader in readers:
        reader.sendall(asked)
    hellos = [socket.create_connection(address) for _ in range(options.hellos)]
    for hello in hellos:
        hello.sendall(start_tls.REQUEST)
        hello.recv(1024)
        hello.sendall(bytes.fromhex("1603010200 010001fc 0303") + bytes(300))  # 200 bytes are missing
    return held + halves + readers + hellos


def _connected(address: tuple[str, int], context: ssl.SSLContext | None) -> socket.socket:
    connection = socket.create_connection(address)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if context is None:
        return connection
    connection.sendall(start_tls.REQUEST)
    connection.recv(1024)
    return context.wrap_socket(connection, server_hostname=address[0])


def _fill(connection: socket.socket) -> None:
    """Write a ledger of 40 MiB for the readers, in entries of 64 KiB."""
    for entry_id in range(640):
        connection.sendall(add(_BIG_LEDGER, entry_id, os.urandom(64 << 10)).encode())
        _receive(connection)


def _add_and_read(connection: socket.socket, first_entry_id: int, seconds: float) -> list[float]:
    """Add and read entries for `seconds`, and return the milliseconds of each pair."""
    took_ms, payload = [], os.urandom(1024)
    end = time.monotonic() + seconds
    entry_id = first_entry_id
    while time.monotonic() < end:
        started = time.perf_counter()
        for request in (add(_LEDGER, entry_id, payload), read(_LEDGER, entry_id)):
            connection.sendall(request.encode())
            _receive(connection)
        took_ms.append((time.perf_counter() - started) * 1000)
        entry_id += 1
    return took_ms


def _receive(connection: socket.socket) -> None:
    """Receive one response, and assert that its result code is 0."""
    (left,) = struct.unpack(">I", _exactly(connection, 4))
    body = _exactly(connection, left)
    assert body[4:8] == bytes(4), body[:24]


def _exactly(connection: socket.socket, size: int) -> bytes:
    """Receive exactly `size` bytes. TLS sockets do not support MSG_WAITALL."""
    pieces = []
    while size:
        pieces.append(connection.recv(size))
        assert pieces[-1], "the bookie closed the connection"
        size -= len(pieces[-1])
    return b"".join(pieces)


class _Took:
    """The medians, over all rounds, of each round's median and 99th percentile."""

    def __init__(self) -> None:
        self._p50: list[float] = []
        self._p99: list[float] = []

    def add(self, took_ms: list[float]) -> None:
        took_ms.sort()
        self._p50.append(took_ms[len(took_ms) // 2])
        self._p99.append(took_ms[len(took_ms) * 99 // 100])

    def __str__(self) -> str:
        return f"p50 {median(self._p50):.2f} ms, p99 {median(self._p99):.2f} ms"


class _Peak:
    """Samples the peak resident memory of a process."""

    def __init__(self, pid: int) -> None:
        self._usage = Usage(pid)
        self._peak = 0.0
        threading.Thread(target=self._look, daemon=True).start()

    def _look(self) -> None:
        while True:
            try:
                self._peak = max(self._peak, self._usage.rss_bytes() / (1 << 20))
            except (OSError, subprocess.SubprocessError):
                return
            time.sleep(0.05)

    def peak_mib(self) -> float:
        """Return the peak since the last call."""
        peak, self._peak = self._peak, 0.0
        return peak


if __name__ == "__main__":
    main()
