"""Measures how much of a hard disk's bandwidth `bookie recover` reaches.

The source's ledgers are on ext4 on a modelled HDD of 150 MB/s and 150 seeks per second. They are written
concurrently, so that each flush leaves one piece of every ledger. The rate per busy second of the disk hardly
depends on the machine's load, whereas the rate per second needs idle CPUs. It needs root.
"""

import argparse
import asyncio
import signal
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from bkctl.admin.rpc.client import AdminClient
from bkctl.client import BookKeeper
from bkctl.types import Address
from tests.support.block_device import DeviceCounts, block_device
from tests.support.cluster import Cluster
from tests.support.disks import HDD
from tests.support.ports import free_port

_DISK_MIB = 32 << 10


class Result(NamedTuple):
    copied_mb: float
    took_s: float
    disk: DeviceCounts


async def write_pieces(uri: str, admin_port: int, options: argparse.Namespace) -> None:
    """Write one piece of each ledger for each flush, and delete the ledgers that are not to be copied."""
    piece = [bytes(options.entry_bytes)] * max(1, (options.piece_kib << 10) // options.entry_bytes)
    quorums = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}
    async with (
        await BookKeeper.connect(uri, add_timeout_ms=60_000, slow_bookie_ms=0) as client,
        AdminClient(Address("127.0.0.1", admin_port)) as admin,
    ):
        ledgers = [await client.create_ledger(**quorums) for _ in range(options.ledgers)]
        for _ in range(options.pieces):
            await asyncio.gather(*(ledger.append_many(piece) for ledger in ledgers))
            await admin.flush()
        for number, ledger in enumerate(ledgers):
            await ledger.close()
            if number % options.every:
                await client.delete_ledger(ledger.ledger_id)


def measure(cluster: Cluster, options: argparse.Namespace) -> Result:
    admin_port = free_port()
    source = cluster.add("source", ["flushInterval=600000", f"bkctl.adminPort={admin_port}"], small=False)
    disk = cluster.keep(block_device(source.directory / "ledgers", HDD, _DISK_MIB))
    cluster.start()
    asyncio.run(write_pieces(cluster.uri, admin_port, options))
    if options.restart:
        cluster.stop()
    cluster.add("spare", small=False)
    cluster.start()
    copied_mb = sum(row["length"] for row in cluster.items("ledger", "list")) / 1e6
    disk.evict()
    disk.sync()
    began_s, before = time.monotonic(), disk.counts
    cluster.run("bookie", "recover", "source", "--yes", *(["--rate", options.rate] if options.rate else []))
    took_s, counts = time.monotonic() - began_s, disk.counts.since(before)
    assert counts.read_bytes, "no read reached the disk"
    return Result(copied_mb, took_s, counts)


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("--ledgers", type=int, default=200, help="written concurrently")
    add("--pieces", type=int, default=16, help="of each ledger")
    add("--piece-kib", type=int, default=32, help="the size of a piece")
    add("--entry-bytes", type=int, default=4096, help="the size of an entry")
    add("--every", type=int, default=1, metavar="N", help="copy only every Nth ledger")
    add("--restart", action="store_true", help="restart the source, so that it has not measured its disk")
    add("--rate", help="a fixed limit instead of the adaptive one, such as 200M")
    return parser


def main() -> None:
    options = parser().parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the data is removed
    # All other directories are in memory, so that only the modelled disk limits the rate.
    with tempfile.TemporaryDirectory(dir="/dev/shm") as home, Cluster(Path(home)) as cluster:
        copied_mb, took_s, disk = measure(cluster, options)
    print(
        f"copied {copied_mb:.0f} MB: {copied_mb * 1e9 / disk.busy_ns:.1f} MB per busy second,"
        f" {copied_mb / took_s:.1f} MB/s; the disk read {disk.read_bytes / 1e6:.0f} MB with"
        f" {disk.operations:,} seeks"
    )


if __name__ == "__main__":
    main()
