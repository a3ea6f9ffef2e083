"""All readers need little memory for ledgers in which many large entries follow many small ones."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.streams import LedgerShape, LogNamespace
from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine
from tests.support.timeouts import CLIENT_TIMEOUTS, connect_client

pytestmark = [pytest.mark.fault("F75"), pytest.mark.long, pytest.mark.xdist_group("reader memory")]

MIB_MAX = 150
SMALL, LARGE, LARGE_BYTES = 3_000, 50, 4_000_000
PLAIN, STRIPED, UNCONFIRMED = 1001, 1002, 1003

# The kernel's own counter includes the parent's memory at the fork, whereas VmHWM starts again at exec.
_PROLOGUE = """
import asyncio, atexit, io, os, runpy, sys
from bkctl.client import BlockingBookKeeper, BookKeeper
URI, LEDGER = sys.argv[1], int(sys.argv[2])

@atexit.register
def report():
    peak = next(line for line in open("/proc/self/status") if line.startswith("VmHWM"))
    print(int(peak.split()[1]) >> 10, file=sys.stderr)

def command(line):
    os.environ["BKCTL_METADATA_URI"] = URI
    sys.argv[1:] = line.replace("LEDGER", str(LEDGER)).split()
    runpy.run_module("bkctl", run_name="__main__")

def check(count):
    assert count == COUNT, count

def with_client(work):
    async def run():
        async with await BookKeeper.connect(URI) as client:
            await work(client)
    asyncio.run(run())

def iterate(method):
    async def work(client):
        reader = await client.open_ledger(LEDGER)
        check(len([None async for _ in getattr(reader, method)()]))
    with_client(work)

def iterate_blocking(method):
    with BlockingBookKeeper(URI) as client:
        check(sum(1 for _ in getattr(client.open_ledger(LEDGER), method)()))

def without_batch_reads():
    from bkctl.client.transport.channel import BookieChannel
    BookieChannel.supports_batch_reads = False

async def copy(client):
    from bkctl.formats.entry_set import EntrySet
    from bkctl.replicas.sources import SegmentReader
    metadata = (await client.metadata.ledgers.read(LEDGER)).value
    segment = metadata.last_segment
    sources = SegmentReader(client.copies.entries, LEDGER, metadata, segment, segment.ensemble)
    sources.batch_entries = 1_000  # as in a ledger with many more small entries
    entries = EntrySet.of_ranges(1, [(0, COUNT - 1)])
    check(sum([len(salvage.found) async for salvage in sources.read_all(entries)]))

async def check_replica(client):
    from dataclasses import replace
    from bkctl.replicas.sampling import ReplicaSampler
    metadata = replace((await client.metadata.ledgers.read(LEDGER)).value, length=COUNT)
    bookie_id = metadata.last_segment.ensemble[0]
    assert (await ReplicaSampler(client.pool, 0).intact(LEDGER, metadata, bookie_id, range(COUNT))).groups
""".replace("COUNT", str(SMALL + LARGE))

_LEDGER_READERS = [
    "command('ledger read LEDGER --raw')",
    "command('ledger read LEDGER:3040-')",
    "command('ledger read LEDGER:2990- --limit 11')",
    "command('ledger read LEDGER:3000- -o table')",
    "command('ledger tail LEDGER --from 0 --raw')",
    "command('ledger export LEDGER')",
    "command('ledger verify LEDGER')",
    "command('shell readledger -l LEDGER')",
    "iterate('entries')",
    "iterate('tail')",
    "iterate_blocking('entries')",
    "iterate_blocking('tail')",
    "with_client(copy)",
    "with_client(check_replica)",
]
_CASES = [
    *((ledger_id, reader) for ledger_id in (PLAIN, STRIPED) for reader in _LEDGER_READERS),
    (PLAIN, "without_batch_reads(); iterate('entries')"),
    (PLAIN, "without_batch_reads(); with_client(copy)"),
    (PLAIN, "command('ledger read LEDGER:3040- -o csv --hex')"),
    (PLAIN, "command('shell readledger -l LEDGER -b bookie-1')"),
    (PLAIN, "command('shell readledger -l LEDGER -b bookie-1 -fe 3049 -m')"),
    (UNCONFIRMED, "iterate('entries')"),  # this recovers the ledger
    (0, "command('log read records --raw')"),
    (0, "command('log read records -o table')"),
    (0, "command('log tail records -n 200 --raw')"),
]


async def _fill(uri: str) -> None:
    async with await connect_client(uri) as client:
        for ledger_id, write_quorum_size in (PLAIN, 2), (STRIPED, 1), (UNCONFIRMED, 2):
            ledger = await client.create_ledger(
                ledger_id=ledger_id,
                ensemble_size=2,
                write_quorum_size=write_quorum_size,
                ack_quorum_size=write_quorum_size,
                deferred_sync=ledger_id == UNCONFIRMED,
            )
            await ledger.append_many([b"small"] * SMALL)
            for _ in range(LARGE):
                await ledger.add(bytes(LARGE_BYTES))  # JSON needs six bytes for each of them
            if ledger_id != UNCONFIRMED:
                await ledger.close()
    opening = LogNamespace.open(uri, bind=True, shape=LedgerShape(1, 1, 1), **CLIENT_TIMEOUTS)
    async with await opening as logs, await logs.writer("records") as writer:
        for payload in [b"small"] * 100 + [b"x" * 1_000_000] * 200:
            await writer.write(payload)


@pytest.fixture(scope="module")
def uri(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("memory")
    with Cluster(directory, 2) as cluster:
        uri = cluster.uri
        asyncio.run(_fill(uri))
        yield uri


@pytest.mark.parametrize(("ledger_id", "reader"), _CASES)
def test_the_peak_memory_is_bounded(uri: str, ledger_id: int, reader: str, tmp_path: Path) -> None:
    command = [sys.executable, "-c", _PROLOGUE + reader, uri, str(ledger_id)]
    environment = CommandLine.below(tmp_path).environment
    result = subprocess.run(
        command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, env=environment, timeout=300, check=False
    )
    assert result.returncode == 0, result.stderr
    assert int(result.stderr.split()[-1]) < MIB_MAX
