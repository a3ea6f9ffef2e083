"""The general path for batch reads, which copies runs of stored records from a write cache or from disk.

Source: upstream BatchedReadEntryProcessor.
"""

import asyncio

from bkctl.errors import CorruptDataError, ReadError
from bkctl.formats.frame import LENGTH_BYTES
from bkctl.formats.index import ID_MAX
from bkctl.formats.request_v2 import BATCH_READ_RESPONSE, first_records
from bkctl.server.bookie import Bookie
from bkctl.server.requests.connection_memory import GrowingReservation
from bkctl.server.requests.missing_entry import missing_entry_error
from bkctl.server.requests.read_errors import disk_error
from bkctl.server.requests.reads import LAST_ENTRY, ReadPeer, ReadProcessor
from bkctl.storage.directory_storage import LedgerDescriptor

_RECORDS_PER_STEP = 512
_STEP_BYTES_MAX = 1 << 20  # per step, although a single entry may be larger
_COPIED_BYTES_MAX = 256 << 10  # per step that copies from a cache on the event loop
_ENTRIES_MAX = 1 << 31  # for a batch that is limited only by bytes


class BatchReads:
    """Loads the records for batch reads."""

    def __init__(self, bookie: Bookie, reads: ReadProcessor) -> None:
        self._bookie = bookie
        self._reads = reads

    async def batch(
        self,
        peer: ReadPeer,
        ledger_id: int,
        first_entry_id: int,
        count_max: int,
        bytes_max: int,
        held_bytes: int,
    ) -> list[bytes]:
        """Return at least one `size | entry` record, starting at `first_entry_id`, as a list of buffers.

        The peer's account has already reserved `held_bytes` for them. The batch is shorter than requested if
        memory is short.

        Raises:
            NoSuchLedgerError, NoSuchEntryError, DataUnknownError, ReadError: The first entry is unavailable.
        """
        now_ns = self._bookie.statistics.now_ns()
        descriptor = self._bookie.ledger(ledger_id)
        if first_entry_id == LAST_ENTRY:
            first_entry_id = await self._reads.last_entry_id(descriptor)
        if first_entry_id < 0:
            raise missing_entry_error(descriptor, first_entry_id)
        bytes_left = bytes_max - BATCH_READ_RESPONSE.size
        wanted = count_max if count_max > 0 else _ENTRIES_MAX
        async with self._reads.of(descriptor.directory).batch_slots:
            with peer.account.growing(held_bytes) as growing:
                parts, count = await self._records(
                    peer, descriptor, first_entry_id, wanted, bytes_left, growing
                )
                if not count:
                    raise missing_entry_error(descriptor, first_entry_id)
                self._reads.count(count, sum(map(len, parts)), now_ns)
                return parts

    async def _records(
        self,
        peer: ReadPeer,
        descriptor: LedgerDescriptor,
        first_entry_id: int,
        wanted: int,
        bytes_left: int,
        growing: GrowingReservation,
    ) -> tuple[list[bytes], int]:
        parts: list[bytes] = []
        count = 0
        while count < wanted and (not count or growing.has_capacity(_STEP_BYTES_MAX)):
            step = min(wanted - count, _RECORDS_PER_STEP, ID_MAX - first_entry_id - count)
            if step <= 0:
                break
            step_bytes = min(bytes_left, _STEP_BYTES_MAX)
            try:
                records, more = await self._some_records(
                    peer, descriptor, first_entry_id + count, step, step_bytes
                )
            except ReadError:
                if not count:
                    raise
                break
            if not more or (count and len(records) > bytes_left):
                break
            # As upstream, the size of the first entry limits the count, even if later entries are smaller.
            if not count:
                first_bytes = LENGTH_BYTES + int.from_bytes(records[:LENGTH_BYTES])
                wanted = min(wanted, 1 + max(0, bytes_left - first_bytes) // first_bytes)
                if more > wanted:
                    records, more = first_records(records, wanted), wanted
            count += more
            bytes_left -= len(records)
            parts.append(records)
            growing.by(len(records))
        return parts, count

    async def _some_records(
        self, peer: ReadPeer, descriptor: LedgerDescriptor, entry_id: int, count_max: int, bytes_max: int
    ) -> tuple[bytes, int]:
        """Return records from `entry_id` on, from one cache or one read, and their count, which may be 0."""
        directory, ledger_id = descriptor.directory, descriptor.ledger_id
        copied_max = min(bytes_max, _COPIED_BYTES_MAX)
        slices, count = directory.cached_records(ledger_id, entry_id, count_max, copied_max)
        if slices:
            records = b"".join(slices)
            await asyncio.sleep(0)  # yield to other connections
            return records, count
        began_ns = self._bookie.statistics.now_ns()
        try:
            loaded = await self._reads.run(
                directory, directory.load_records, ledger_id, entry_id, count, bytes_max
            )
        except (OSError, CorruptDataError) as error:
            raise disk_error(f"entry {entry_id} of ledger {ledger_id}", error) from error
        self._bookie.statistics.disk_reads += loaded[1]
        self._reads.throttle.served(peer, began_ns)
        return loaded
