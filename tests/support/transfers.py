"""Prepares ledgers behind a narrow link, and runs each kind of transfer that reads them."""

import asyncio
import io
from contextlib import nullcontext
from dataclasses import dataclass
from unittest.mock import AsyncMock, patch

from bkctl.autorecovery.statistics import WorkerStatistics
from bkctl.autorecovery.worker.fragment_copy import FragmentCopy
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.formats.entry import Digester
from bkctl.inspection.verify import VerificationScope
from bkctl.operations.bookies.verify import verify_ledgers
from bkctl.operations.ledgers.export import export_ledgers
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.fragments import find_missing_fragments
from bkctl.replicas.sources import SegmentReader
from bkctl.types import LedgerId, LedgerMetadata
from tests.support.packing import pack_entries

_FRAME_BYTES = 64  # of a response or an add, without its payload


@dataclass
class Ledger:
    ledger_id: LedgerId
    metadata: LedgerMetadata
    sizes: list[int]

    @property
    def wire_bytes(self):
        """The size of one replica of each entry on the network."""
        return sum(self.sizes) + len(self.sizes) * _FRAME_BYTES


async def prepare(cluster, sizes, *, write_quorum=3, closed=True):
    """Store a ledger on three bookies. If it is not closed, no entry is confirmed."""
    async with cluster.nearby_client() as client:
        async with await client.create_ledger(
            ensemble_size=3, write_quorum_size=write_quorum, ack_quorum_size=2
        ) as writer:
            ledger_id, metadata = writer.ledger_id, writer.metadata
        if closed:
            metadata = metadata.with_closed(len(sizes) - 1, sum(sizes))
        ledgers = client.metadata.ledgers
        await ledgers.write(ledger_id, metadata, (await ledgers.read(ledger_id)).version)
    bodies, _ = pack_entries(Digester.of(metadata), ledger_id, 0, -1, 0, [*map(bytes, sizes)])
    for index, bookie_id in enumerate(metadata.last_segment.ensemble):
        stored = RoundRobinSchedule.of(metadata).stored_on(index, 0, len(sizes))
        cluster.bookies[bookie_id].ledgers[ledger_id] = {entry_id: bodies[entry_id] for entry_id in stored}
    return Ledger(ledger_id, metadata, sizes)


# Each transfer checks its result, and returns the bytes of entries that it must receive and send.


async def read(client, ledger):
    reader = await client.open_ledger(ledger.ledger_id)
    assert [len(entry.payload) async for entry in reader.entries()] == ledger.sizes
    return ledger.wire_bytes, 0


async def read_singly(client, ledger):
    """Read the first entry alone, and then all others concurrently."""
    reader = await client.open_ledger(ledger.ledger_id)
    found = [await reader.read(0, 0)]
    found += await asyncio.gather(*(reader.read(n, n) for n in range(1, len(ledger.sizes))))
    assert [len(entry.payload) for (entry,) in found] == ledger.sizes
    return ledger.wire_bytes, 0


async def export_inline(client, ledger_ids, destination, progress=None):
    """Export without a thread, for which virtual time would not wait."""

    async def inline(call, *arguments):
        return call(*arguments)

    with patch("bkctl.operations.ledgers.export.in_thread", inline):
        return await export_ledgers(client, ledger_ids, destination, progress)


async def export(client, *ledgers):
    result = await export_inline(client, [each.ledger_id for each in ledgers], archive := io.BytesIO())
    assert [each.entries for each in result.ledgers] == [len(each.sizes) for each in ledgers]
    assert archive.tell() > sum(sum(each.sizes) for each in ledgers)
    return sum(each.wire_bytes for each in ledgers), 0


async def verify(client, *ledgers):
    async def scopes():
        for each in ledgers:
            yield VerificationScope(each.ledger_id)

    result = await verify_ledgers(client, scopes(), None, None, None, None)
    assert (result.ok, result.entries) == (True, sum(len(each.sizes) for each in ledgers))
    return sum(each.wire_bytes * each.metadata.write_quorum_size for each in ledgers), 0


async def recover(client, ledger):
    report = await client.recover_ledger(ledger.ledger_id)
    assert report.metadata.value == ledger.metadata.with_closed(len(ledger.sizes) - 1, sum(ledger.sizes))
    fencing_bytes = ledger.metadata.ensemble_size * ledger.sizes[-1]
    return ledger.wire_bytes + fencing_bytes, ledger.wire_bytes * ledger.metadata.write_quorum_size


async def copy(client, ledger):
    """Re-replicate the first ensemble position to the fourth bookie."""
    metadata, copier = ledger.metadata, client.copies.entries
    segment = metadata.last_segment
    (target,) = {"b1", "b2", "b3", "b4"}.difference(segment.ensemble)
    fragment = find_missing_fragments(metadata, metadata.last_entry_id, {})[0]
    sources = SegmentReader(copier, ledger.ledger_id, metadata, segment, segment.ensemble[1:])
    attempt = FragmentCopy(
        sources, target, copier, ReplicationThrottle(0), WorkerStatistics(), nullcontext, AsyncMock()
    )
    assert not await attempt.run(fragment, None)
    size_bytes = sum(ledger.sizes[entry_id] + _FRAME_BYTES for entry_id in fragment.entry_ids())
    return size_bytes, size_bytes
