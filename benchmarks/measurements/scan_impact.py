"""Measures the memory of a ledger scan, and its effect on another client of the same ZooKeeper.

    python -m benchmarks.measurements.scan_impact --against ../old-checkout
    python -m benchmarks.measurements.scan_impact --ledgers 20000 --rtt-ms 50 --rounds 1

The scan is `ledger list -o jsonl`. The other client runs beside the server, and reads and writes a node in
turn. The checkouts and an idle period alternate in each round, and the table has the medians of the rounds.
The scan and the delaying proxy get their own half of the processors, as if they ran on another machine.

The exit code is 1 if this checkout needs 100 MiB, or if the other client's p99 is both more than twice that
of the idle server and higher than with the other checkout.
"""

import argparse
import asyncio
import multiprocessing
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

from kazoo.client import KazooClient

from benchmarks.measurements.many_ledgers import write_ledgers
from tests.support.link import Link
from tests.support.zookeeper_server import ZooKeeperServer

MIB_MAX = 100
_PAUSE_S, _IDLE_S = 0.002, 5.0


class Result(NamedTuple):
    seconds: float
    mib: float
    p50_ms: float
    p99_ms: float


def other_client(hosts: str, pipe: Connection) -> None:
    """Send requests until the pipe is closed, and respond to each message with the new latencies."""
    client = KazooClient(hosts, timeout=60)
    client.start(60)
    client.ensure_path("/other")
    requests = partial(client.get, "/other"), partial(client.set, "/other", bytes(300))
    with suppress(EOFError):
        while True:
            latencies_ms: list[float] = []
            while not pipe.poll(_PAUSE_S):
                started_s = time.perf_counter()
                requests[len(latencies_ms) % 2]()
                latencies_ms.append(1000 * (time.perf_counter() - started_s))
            pipe.recv()
            pipe.send(latencies_ms)
    client.stop()


def scan(checkout: Path, uri: str) -> float:
    """List all ledgers with the code of a checkout, and return the peak memory in MiB."""
    command = [str(checkout / ".venv/bin/bkctl"), "ledger", "list", "-o", "jsonl", "-u", uri]
    kib = 0  # ru_maxrss would include the memory of this process
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            with suppress(OSError, IndexError):
                kib = int(Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0])
            time.sleep(0.05)
    assert process.returncode == 0, f"the scan of {checkout} has failed"
    return kib / 1024


def idle() -> float:
    time.sleep(_IDLE_S)
    return 0


def observe(pipe: Connection, work: Callable[[], float]) -> Result:
    pipe.send(None)
    pipe.recv()
    started_s = time.perf_counter()
    mib = work()
    pipe.send(None)
    percentiles = statistics.quantiles(pipe.recv(), n=100)
    return Result(time.perf_counter() - started_s, mib, percentiles[49], percentiles[98])


def compare(pipe: Connection, uri: str, checkouts: dict[str, Path], rtt_ms: float, rounds: int) -> bool:
    """Print the rows for one distance, and return whether this checkout keeps its limits."""
    with Link(rtt_ms) as link:
        reached = link.reach(uri) if rtt_ms else uri
        loads = {"idle": idle, **{name: partial(scan, path, reached) for name, path in checkouts.items()}}
        runs = [{name: observe(pipe, work) for name, work in loads.items()} for _ in range(rounds)]
    p99_ms = {}
    for name in loads:
        row = Result(*map(statistics.median, zip(*(run[name] for run in runs), strict=True)))
        p99_ms[name] = row.p99_ms
        sys.stdout.write(f"| {rtt_ms:g} | {name} | {' | '.join(f'{cell:.2f}' for cell in row)} |\n")
    sys.stdout.flush()
    allowed_ms = max(2 * p99_ms["idle"], p99_ms.get("other", 0))
    return p99_ms["this"] <= allowed_ms and all(run["this"].mib < MIB_MAX for run in runs)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--against", type=Path, help="another checkout, after `make setup`")
    parser.add_argument("--ledgers", type=int, default=200_000)
    parser.add_argument("--rtt-ms", type=float, nargs="+", default=[0, 20])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    checkouts = {"this": Path(__file__).parents[2]} | ({"other": options.against} if options.against else {})
    processors = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, processors[::2])
    with closing(ZooKeeperServer(heap=("-Xms768m", "-Xmx768m"))) as server:
        server.start()
        uri = f"zk+hierarchical://{server.hosts}/ledgers"
        asyncio.run(write_ledgers(uri, options.ledgers))
        context = multiprocessing.get_context("spawn")
        pipe, far_end = context.Pipe()
        client = context.Process(target=other_client, args=(server.hosts, far_end), daemon=True)
        client.start()
        far_end.close()
        os.sched_setaffinity(0, processors[1::2] or processors)
        with pipe:
            observe(pipe, partial(scan, checkouts["this"], uri))  # lets the JVM compile its code
            sys.stdout.write("| RTT ms | Scan | Seconds | MiB | p50 ms | p99 ms |\n" + "|---" * 6 + "|\n")
            passed = [compare(pipe, uri, checkouts, rtt_ms, options.rounds) for rtt_ms in options.rtt_ms]
        client.join()
    sys.stdout.write("ok\n" if all(passed) else "a limit is exceeded\n")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
