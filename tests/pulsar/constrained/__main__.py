"""Runs Pulsar on bookies with 512 MiB and slow volumes: a backlog, retention, and the loss of a bookie.

The memory limits are real cgroups, and the volumes are modelled. The temporary directory must be on a disk
with 30 GiB of free space. Each phase prints the publish rate and latency, the highest memory usage of any
bookie without its page cache, the CPU usage of the machine, and the problems that `bkctl health` reports.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

import psutil

from tests.interop.apache import BROKERS, resolve_broker
from tests.pulsar.constrained.phases import PHASES
from tests.pulsar.constrained.settings import MEMORY_MIB, SEND_TIMEOUT_MS, Plan
from tests.pulsar.constrained.site import Site, running_site
from tests.support.disks import CLOUD, HDD
from tests.support.polling import repeating

_SPEEDS = {"hdd": HDD, "cloud": CLOUD}
_HEALTH_INTERVAL_S = 15
_HEALTH_EXIT_CODES = (0, 10, 11)  # healthy, errors, warnings
_COLUMNS = ("seconds", "msg/s", "p50 ms", "p99 ms", "max ms", "peak MiB", "CPU %")


def _run_phase(site: Site, name: str) -> None:
    problems: dict[str, str] = {}

    def note_health() -> None:
        for row in site.cluster.bkctl("health", codes=_HEALTH_EXIT_CODES):
            problems[row["code"]] = f"{row['severity']} {row['code']}: {row['text']}"

    for node in site.nodes:
        node.peak_bytes = 0
    began_s, summary = time.monotonic(), "FAILED"
    psutil.cpu_percent()
    try:
        with repeating(note_health, _HEALTH_INTERVAL_S):
            summary = PHASES[name](site)
        site.progress()
        sends, seconds = site.cluster.client.call("latencies"), time.monotonic() - began_s
        latencies = sends["p50_ms"], sends["p99_ms"], sends["max_ms"]
        peak_mib = max(node.peak_bytes for node in site.nodes) >> 20
        cells = seconds, sends["count"] / seconds, *latencies, peak_mib, psutil.cpu_percent()
        print(f"{name:12}" + "".join(f"{cell:10,.0f}" for cell in cells))
    finally:
        for line in (summary, *problems.values()):
            print(f"    {line}", flush=True)
    assert sends["max_ms"] < SEND_TIMEOUT_MS, "the producers have fallen behind by more than their timeout"


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    parser = argparse.ArgumentParser(
        prog="python -m tests.pulsar.constrained",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument("--rate", type=int, default=2500, help="messages per second")
    parser.add_argument("--kib", type=int, default=4, help="the size of a message")
    parser.add_argument("--backlog-mib", type=int, default=1600, help="the size of the backlog")
    parser.add_argument("--ledgers", choices=_SPEEDS, default="hdd", help="the kind of the ledger volumes")
    parser.add_argument("--release", choices=BROKERS, default="4.2", help="of Pulsar")
    arguments = parser.parse_args()
    plan = Plan(arguments.rate, arguments.kib << 10, arguments.backlog_mib, _SPEEDS[arguments.ledgers])
    apache, home = resolve_broker(arguments.release), Path(tempfile.mkdtemp(prefix="bkctl-pulsar-"))
    os.environ["XDG_STATE_HOME"] = str(home / "state")
    print(f"Pulsar {arguments.release}: {plan.messages_per_s:,} msg/s of {arguments.kib} KiB")
    print(f"Each bookie has {MEMORY_MIB} MiB and two volumes: cloud (journal), {arguments.ledgers} (ledgers)")
    print(f"The logs stay in {home}, and after a failure also the data.\n", flush=True)
    with running_site(apache, home, plan) as site:
        print(f"{'phase':12}" + "".join(f"{column:>10}" for column in _COLUMNS))
        for name in PHASES:
            _run_phase(site, name)
    for data in (*home.glob("*/journal"), *home.glob("*/ledgers")):
        shutil.rmtree(data)
    print("\nPassed: no message was lost, no send failed, and all surviving bookies stayed up and writable.")


if __name__ == "__main__":
    main()
