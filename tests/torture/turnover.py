"""Loses the bookies of a cluster one after another, while clients write and read.

    python -m tests.torture.turnover --rounds 10

Four bookies with embedded autorecovery run on ZooKeeper. Each round kills one, deletes its disks, and starts
a new, empty one. The next round starts as soon as no ledger is under-replicated. At the end, every
acknowledged entry must be readable and fully replicated.

Some writers leave their ledgers open, so autorecovery has to close those.
"""

import argparse
import asyncio
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from benchmarks.peers.rereplication import is_marked, naming
from bkctl.client.bookkeeper import BookKeeper
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, LedgerId
from tests.interop.apache import forget
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.zookeeper_server import ZooKeeperServer

BOOKIES = 4
_SETTINGS = (
    "autoRecoveryDaemonEnabled=true",
    "zkTimeout=30000",  # a slow bookie must not count as lost
    "openLedgerRereplicationGracePeriod=2000",
    "lockReleaseOfFailedLedgerGracePeriod=32000",
)
_PATIENT = {"add_timeout_ms": 20_000, "read_timeout_ms": 20_000, "close_linger_ms": 60_000}
_WRITERS, _READERS = 6, 2
_BATCH, _BATCHES, _PAUSE_S = 100, 20, 0.05  # per ledger
_BETWEEN_S, _LOOK_S, _WHOLE_S = 2.0, 0.2, 600.0


def payload(ledger_id: LedgerId, entry_id: int) -> bytes:
    return b"%d/%d " % (ledger_id, entry_id) * (1 + entry_id % 50)


class Clients:
    """The writers and readers. `acked` has the number of acknowledged entries of each ledger."""

    def __init__(self, client: BookKeeper, seed: int) -> None:
        self._client = client
        self._random = random.Random(seed)
        self.acked: dict[LedgerId, int] = {}
        self.closed: list[LedgerId] = []
        self.counts: Counter[str] = Counter()

    async def write(self, stop: asyncio.Event) -> None:
        """Write one ledger after another, and leave about a third of them open."""
        while not stop.is_set():
            ledger = await self._client.create_ledger(ensemble_size=3, write_quorum_size=3, ack_quorum_size=2)
            ledger_id = ledger.ledger_id
            for first in range(0, _BATCH * _BATCHES, _BATCH):
                await ledger.append_many([payload(ledger_id, first + step) for step in range(_BATCH)])
                self.acked[ledger_id] = first + _BATCH
                await asyncio.sleep(_PAUSE_S)
                if stop.is_set():
                    break
            if self._random.random() < 2 / 3:
                await ledger.close()
                self.closed.append(ledger_id)
            self.counts["ledgers written"] += 1

    async def read(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            if self.closed:
                await self.check(self._random.choice(self.closed))
            await asyncio.sleep(_PAUSE_S)

    async def check(self, ledger_id: LedgerId) -> None:
        """Assert that every acknowledged entry of the ledger is readable and intact."""
        count = 0
        async with await self._client.open_ledger(ledger_id) as reader:
            async for entry in reader.entries():
                assert entry.payload == payload(ledger_id, entry.entry_id), (ledger_id, entry.entry_id)
                count += 1
        assert count >= self.acked[ledger_id], (
            f"ledger {ledger_id}: {count} of {self.acked[ledger_id]} entries"
        )
        self.counts["ledgers read"] += 1


async def whole(store: MetadataStore, lost: BookieId) -> float:
    """Wait until no ledger names the bookie or is marked as under-replicated. Return the seconds waited."""
    began_s = time.monotonic()
    while (left := await naming(store, lost)) or await is_marked(store):
        assert time.monotonic() < began_s + _WHOLE_S, (
            f"{lost} is still in ledgers {left[:10]}, or marks are left"
        )
        await asyncio.sleep(_LOOK_S)
    return time.monotonic() - began_s


async def turn_over(cluster: Cluster, rounds: int, seed: int) -> Clients:
    """Replace one bookie per round under load."""
    uri, running = cluster.uri, list(cluster)
    async with await BookKeeper.connect(uri, **_PATIENT) as client:
        clients, stop, chosen = Clients(client, seed), asyncio.Event(), random.Random(seed)
        async with asyncio.TaskGroup() as group:
            for work in [clients.write] * _WRITERS + [clients.read] * _READERS:
                group.create_task(work(stop))
            for number in range(1, rounds + 1):
                await asyncio.sleep(_BETWEEN_S)
                lost = running.pop(chosen.randrange(len(running)))
                await asyncio.to_thread(lost.kill)
                await asyncio.to_thread(forget, uri, lost.name)
                shutil.rmtree(lost.directory)
                new = cluster.add(f"new-{number}")
                running.append(new)
                await asyncio.to_thread(new.start)
                took_s = await whole(client.metadata, BookieId(lost.name))
                print(
                    f"round {number}: {lost.name} is replaced after {took_s:.1f} s, {dict(clients.counts)}",
                    flush=True,
                )
            stop.set()
        for ledger_id in clients.acked:  # this recovers the open ledgers
            await clients.check(ledger_id)
        return clients


def run(uri: str, home: Path, rounds: int, seed: int = 0) -> Clients:
    """Run the rounds. Raises AssertionError if an entry is lost or a replica is missing."""
    with Cluster(home, BOOKIES, _SETTINGS, uri=uri) as cluster:
        clients = asyncio.run(turn_over(cluster, rounds, seed))
        verified = bkctl("ledger", "verify", *map(str, clients.acked), "-u", uri, timeout_s=_WHOLE_S)
        assert verified.returncode == 0, (verified.stdout + verified.stderr).decode()
    return clients


def main() -> int:
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    arguments.add_argument("--rounds", type=int, default=10)
    arguments.add_argument("--seed", type=int, default=0)
    options = arguments.parse_args()
    zookeeper = ZooKeeperServer()
    home = Path(tempfile.mkdtemp(prefix="bkctl-turnover-"))
    print(f"logs are in {home}", flush=True)
    try:
        zookeeper.start()
        clients = run(f"zk+hierarchical://{zookeeper.hosts}/turnover", home, options.rounds, options.seed)
    finally:
        zookeeper.close()
    print(f"{sum(clients.acked.values())} entries in {len(clients.acked)} ledgers are there, three times")
    shutil.rmtree(home)
    return 0


if __name__ == "__main__":
    sys.exit(main())
