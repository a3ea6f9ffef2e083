"""Real bookies under load find and repair 100 corrupt places in one pass, and no client notices."""

import asyncio
import os
import random
from pathlib import Path

import pytest

from bkctl.client import BookKeeper
from bkctl.formats import entry_log
from bkctl.formats.entry import Digester
from bkctl.operations import BookKeeperAdmin
from bkctl.types import BookieId, DigestType, EntryId, LedgerId
from tests.support.cluster import Cluster
from tests.support.polling import eventually_async
from tests.support.timeouts import connect_client

pytestmark = pytest.mark.long

DIGESTS = (DigestType.CRC32C, DigestType.CRC32, DigestType.MAC, DigestType.CRC32C)
ENTRIES = 1500
PLACES = 100


def payload(entry_id: int) -> bytes:
    return b"%d " % entry_id * (1 + entry_id % 200)


def corrupt(running: Cluster, ledger_ids: list[LedgerId]) -> int:
    """Flip a byte in 100 records, never in both replicas of an entry, and return their number."""
    records = []
    for bookie in running:
        for path in sorted(bookie.directory.glob("ledgers/current/*.log")):
            data = path.read_bytes()
            scanned = entry_log.scan(lambda at, size, data=data: data[at : at + size], len(data))  # type: ignore[misc]
            records += [(path, found) for found in scanned if found.ledger_id in ledger_ids]
    chance = random.Random(1)
    chance.shuffle(records)
    by_entry = {(found.ledger_id, found.entry_id): (path, found) for path, found in records}
    chosen = chance.sample([*by_entry.values()], PLACES)
    for number, (path, found) in enumerate(chosen):
        # Half of the places are in the size field, the ids or the rest of the header.
        position = found.position + chance.randrange(
            -entry_log.SIZE_BYTES, 32 if number % 2 else len(found.entry)
        )
        with path.open("r+b") as file:
            byte = os.pread(file.fileno(), 1, position)[0] ^ chance.randrange(1, 256)
            os.pwrite(file.fileno(), bytes([byte]), position)
    return len(chosen)


async def load(client: BookKeeper, ledger_id: LedgerId, done: asyncio.Event) -> None:
    """Write a new ledger and read a corrupted one until `done`. Any error fails the test."""
    writer = await client.create_ledger(ensemble_size=3, write_quorum_size=2, ack_quorum_size=2)
    reader, first = await client.open_ledger_no_recovery(ledger_id), 0
    while not done.is_set() or first < ENTRIES:
        await writer.append_many([payload(number) for number in range(20)])
        entry_ids = range(first % ENTRIES, first % ENTRIES + 50)
        entries = await reader.read(entry_ids[0], entry_ids[-1])
        assert [entry.payload for entry in entries] == [*map(payload, entry_ids)]
        first += 50
        await asyncio.sleep(0.01)
    assert len(writer.metadata.segments) == 1
    await writer.close()


async def verify_replicas(client: BookKeeper, ledger_id: LedgerId) -> None:
    metadata = (await client.metadata.ledgers.read(ledger_id)).value
    for position, bookie_id in enumerate(metadata.last_segment.ensemble):
        entry_ids = [EntryId(e) for e in range(ENTRIES) if (position - e) % 3 < 2]
        bodies = await client.pool.channel(bookie_id).read_entries(ledger_id, entry_ids)
        stored = [body for body in bodies if isinstance(body, bytes)]
        digester = Digester.of(metadata)
        assert digester.verify_batch(ledger_id, entry_ids, stored).invalid == []
        assert digester.payloads(stored) == [*map(payload, entry_ids)]


async def scenario(uri: str, running: Cluster) -> None:
    names = [BookieId(bookie.name) for bookie in running]
    async with await connect_client(uri) as client:
        admin, ledger_ids = BookKeeperAdmin.from_client(client), []
        for digest in DIGESTS:
            writer = await client.create_ledger(
                ensemble_size=3, write_quorum_size=2, ack_quorum_size=2, digest_type=digest
            )
            await writer.append_many([*map(payload, range(ENTRIES))])
            await writer.close()
            ledger_ids.append(writer.ledger_id)
        for name in names:
            await admin.flush_bookie(name)
        assert corrupt(running, ledger_ids) == PLACES

        done = asyncio.Event()
        loaded = asyncio.create_task(load(client, ledger_ids[0], done))
        for name in names:
            await admin.start_scrub(name)
        ended = [await admin.wait_for_scrub(name) for name in names]
        done.set()
        await loaded
        assert [(status.passes, status.error) for status in ended] == [(1, "")] * 3
        assert sum(status.corrupt_entries for status in ended) == PLACES
        assert all(status.corrupt_entries for status in ended)

        async def are_repaired() -> bool:  # a read that timed out on a stalled machine is retried
            statuses = [await admin.scrub_status(name) for name in names]
            return [sum(status.repaired_entries for status in statuses), *(s.passes for s in statuses)] == [
                PLACES,
                1,
                1,
                1,
            ]

        await eventually_async(are_repaired, "all repairs, without a second pass")
        for ledger_id in ledger_ids:
            await verify_replicas(client, ledger_id)


def test_a_hundred_corrupt_places_are_repaired_in_one_pass_under_load(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    # Entries are copied, so that every record in the logs is live and each flip must be repaired.
    with Cluster(tmp_path, 3, ["logSizeLimit=500000", "bkctl.journalPieceBytesMin=0"], uri=uri) as running:
        asyncio.run(scenario(uri, running))
