"""Checks whether a bookie's memory and object count level off while ledgers come and go.

    python -m benchmarks.measurements.endurance                    # 200,000 ledgers in 20 rounds
    python -m benchmarks.measurements.endurance --ledgers 4000 --rounds 4

One bookie process runs with TLS, autorecovery and HTTP. Each round writes, reads and deletes its share of the
ledgers, and sends good and bad HTTP requests. Once the bookie has collected the ledgers, it reports its
resident memory, its allocated Python blocks and its objects. Objects include the frozen ones, which Python's
cyclic garbage collector never frees (see bkctl.runtime.python_gc).

The exit code is 1 if one of the three grows by more than its limit during the second half of the rounds. A
short run can fail only because caches are still filling.
"""

import argparse
import asyncio
import gc
import json
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from benchmarks.measurements.usage import Usage
from bkctl.admin.rpc.client import AdminClient, connect
from bkctl.client import BookKeeper
from bkctl.client.factory import configure_process
from bkctl.config.security import read_client_conf
from bkctl.formats.service_info import HTTP
from bkctl.types import BookieId
from tests.support.bookie_process import BookieProcess, bkctl

NAME = BookieId("bookie-1")
ONE_REPLICA = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}
PAYLOAD = b"x" * 100
LEDGERS_AT_ONCE = 100
RECOVERED_EVERY = 100  # these ledgers are fenced, and leave a tombstone
KEPT_EVERY = 500  # these stay for one more round, so that the auditor checks them and logs are compacted
HTTP_REQUESTS = 50  # in each round
TIMEOUT_S = 600
GROWTH_MAX = {"rss_mib": 0.05, "blocks": 0.02, "objects": 0.01}

SETTINGS = [
    "tlsProviderFactoryClass=true",
    "autoRecoveryDaemonEnabled=true",
    "auditorPeriodicCheckInterval=60",
    "httpServerEnabled=true",
    "httpServerHost=127.0.0.1",
    "httpServerPort=0",
    "journalSyncData=false",
    "journalMaxSizeMB=16",
    "journalMaxBackups=0",
    "logSizeLimit=1000000",
    "flushInterval=5000",
    "gcMetadataOpRateLimit=1000000",
    "dbStorage_writeCacheMaxSizeMb=8",
    "dbStorage_readAheadCacheMaxSizeMb=4",
    "diskUsageThreshold=0.999",
    "diskUsageWarnThreshold=0.998",
]


class Figures(NamedTuple):
    """What the bookie holds, and the CPU time that it has used."""

    rss_mib: float
    blocks: int
    objects: int
    frozen: int
    threads: int
    files: int
    cpu_s: float


def run_probed_bkctl(report: Path, arguments: Sequence[str]) -> int:
    """Run bkctl in this process. SIGUSR1 makes it write its Figures to `report`."""
    from bkctl.__main__ import main

    def write_figures(*_: object) -> None:
        gc.collect()
        me, frozen = psutil.Process(), gc.get_freeze_count()
        usage = Usage(me.pid)
        rss_mib, objects = usage.rss_bytes() / (1 << 20), frozen + len(gc.get_objects())
        blocks, cpu_s = sys.getallocatedblocks(), usage.cpu_s()
        unfinished = report.with_suffix(".new")
        figures = Figures(rss_mib, blocks, objects, frozen, me.num_threads(), me.num_fds(), cpu_s)
        unfinished.write_text(json.dumps(figures))
        unfinished.rename(report)

    signal.signal(signal.SIGUSR1, write_figures)
    return main(arguments)


async def figures_of(bookie: BookieProcess, report: Path) -> Figures:
    report.unlink(missing_ok=True)
    bookie.signal(signal.SIGUSR1)
    async with asyncio.timeout(TIMEOUT_S):
        while not report.exists():
            await asyncio.sleep(0.05)
    return Figures(*json.loads(report.read_text()))


async def use_ledgers(client: BookKeeper, ledger_ids: Iterator[int]) -> None:
    """Write, read and delete ledgers.

    Metadata requests are most of the cost. So the ids are chosen here, and most ledgers are read directly
    from the bookie and deleted while they are still open.
    """
    channel = client.pool.channel(NAME)
    for ledger_id in ledger_ids:
        writer = await client.create_ledger(ledger_id=ledger_id, **ONE_REPLICA)
        await writer.add(PAYLOAD)
        if ledger_id % RECOVERED_EVERY:
            stored = bytes(await channel.read_entry(ledger_id, 0))
        else:
            async with await client.open_ledger(ledger_id) as reader:
                (stored,) = [entry.payload async for entry in reader.entries(0, 0)]
        assert stored.endswith(PAYLOAD), f"ledger {ledger_id} has another entry than was written"
        await writer.abort()
        if ledger_id % KEPT_EVERY:
            await client.delete_ledger(ledger_id)


async def use_http(port: int, ledger_id: int) -> None:
    paths = ("metrics", "unknown", "api/v1/bookie/state", f"api/v1/ledger/read?ledger_id={ledger_id}")
    requests = [f"GET /{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n" for path in paths]
    requests.append("\0\0\0\4not HTTP")
    for number in range(HTTP_REQUESTS):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(requests[number % len(requests)].encode())
        with suppress(ConnectionResetError):
            await reader.read()
        writer.close()


async def collect(admin: AdminClient, deleted: int) -> None:
    """Run garbage collections until the bookie has deleted that many ledgers since its start."""
    async with asyncio.timeout(TIMEOUT_S):
        while (status := await admin.gc_status()).deleted_ledgers_total < deleted or status.phase != "idle":
            if status.phase == "idle":
                await admin.trigger_gc(major=True)
            await asyncio.sleep(0.5)


async def measure(
    uri: str, bookie: BookieProcess, report: Path, per_round: int, rounds: int
) -> list[Figures]:
    limits = {"session_timeout_ms": 120_000, "add_timeout_ms": 120_000, "read_timeout_ms": 120_000}
    client = await BookKeeper.connect(uri, **limits)
    async with client, await connect(client.metadata.registration, NAME, timeout_s=TIMEOUT_S) as admin:
        http = (await client.metadata.registration.service_info(NAME)).address_of(HTTP)
        assert http is not None
        start, client_start_s = await figures_of(bookie, report), time.process_time()
        found: list[Figures] = []
        kept: list[int] = []
        print("round  ledgers  RSS MiB   blocks  objects   frozen  threads  files  CPU s")
        for number in range(1, rounds + 1):
            ledger_ids = range((number - 1) * per_round, number * per_round)
            waiting = iter(ledger_ids)
            await asyncio.gather(*(use_ledgers(client, waiting) for _ in range(LEDGERS_AT_ONCE)))
            for ledger_id in kept:
                await client.delete_ledger(ledger_id)
            kept = [ledger_id for ledger_id in ledger_ids if not ledger_id % KEPT_EVERY]
            await use_http(http.port, kept[0] if kept else 0)
            await collect(admin, ledger_ids.stop - len(kept))
            now = await figures_of(bookie, report)
            found.append(now)
            print(
                f"{number:5} {ledger_ids.stop:8} {now.rss_mib:8.1f} {now.blocks:8} {now.objects:8}"
                f" {now.frozen:8} {now.threads:8} {now.files:6} {now.cpu_s:6.1f}",
                flush=True,
            )
    thousands = per_round * rounds / 1000
    bookie_s, client_s = found[-1].cpu_s - start.cpu_s, time.process_time() - client_start_s
    print(f"CPU for 1,000 ledgers: bookie {bookie_s / thousands:.2f} s, client {client_s / thousands:.2f} s")
    return found


def levels_off(found: Sequence[Figures]) -> bool:
    """Print and judge the growth from the highest value of the first half to the last round."""
    level = True
    for name, limit in GROWTH_MAX.items():
        before = max(getattr(figures, name) for figures in found[: len(found) // 2])
        growth = getattr(found[-1], name) / before - 1
        verdict = "levels off" if growth <= limit else "GROWS"
        print(f"{name}: {growth:+.2%} in the second half, limit {limit:.0%}: {verdict}")
        level &= growth <= limit
    return level


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ledgers", type=int, default=200_000)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--uri", help="A new cluster, for example in ZooKeeper. Default: one in SQLite.")
    options = parser.parse_args()
    if not 2 <= options.rounds <= options.ledgers:
        parser.error("give at least two rounds, and at least one ledger for each")
    with tempfile.TemporaryDirectory(prefix="bkctl-endurance-") as name:
        directory = Path(name)
        uri, report = options.uri or f"sqlite://{directory}/metadata.db", directory / "figures.json"
        for line in (("init", "-u", uri), ("certificates", "127.0.0.1", "--dir", f"{directory}/keys")):
            done = bkctl("cluster", *line)
            assert done.returncode == 0, done.stderr
        key, authority = directory / "keys/127.0.0.1.pem", directory / "keys/authority.pem"
        keys = [f"tlsKeyStore={key}", f"tlsCertificatePath={key}", f"tlsTrustStore={authority}"]
        (directory / "client.conf").write_text(f"tlsProviderFactoryClass=true\ntlsTrustStore={authority}\n")
        configure_process(read_client_conf(str(directory / "client.conf")))
        bookie = BookieProcess(uri, directory / NAME, NAME, [*SETTINGS, *keys])
        bookie.program = [sys.executable, "-m", __spec__.name, "--probe", str(report)]
        try:
            bookie.start()
            per_round = options.ledgers // options.rounds
            found = asyncio.run(measure(uri, bookie, report, per_round, options.rounds))
        finally:
            bookie.kill()
    return 0 if levels_off(found) else 1


if __name__ == "__main__":
    sys.exit(run_probed_bkctl(Path(sys.argv[2]), sys.argv[3:]) if sys.argv[1:2] == ["--probe"] else main())
