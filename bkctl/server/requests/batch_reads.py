"""The general path for batch reads, which copies runs of stored records from a write cache or from disk.

Source: upstream BatchedReadEntryProcessor.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from itertools import islice, starmap, takewhile

from bkctl.errors import BookKeeperError, CorruptDataError, ReadError
from bkctl.formats.entry_batch import IdPattern
from bkctl.formats.frame import LENGTH_BYTES
from bkctl.formats.index import ID_MAX, entry_key
from bkctl.formats.request_v2 import (
    BATCH_READ_RESPONSE,
    FENCING,
    BatchReadRequest,
    first_records,
    pack_records,
)
from bkctl.server.bookie import Bookie
from bkctl.server.requests.connection_memory import GrowingReservation
from bkctl.server.requests.missing_entry import missing_entry_error
from bkctl.server.requests.read_errors import disk_error
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.server.requests.read_queues import class_of
from bkctl.server.requests.reads import LAST_ENTRY, ReadProcessor
from bkctl.storage.directory_storage import LedgerDescriptor

_RECORDS_PER_STEP = 512
_STEP_BYTES_MAX = 1 << 20  # per step, although a single entry may be larger
_COPIED_BYTES_MAX = 256 << 10  # per step that copies from a cache on the event loop
_COPIES_MAX = 4  # such steps in one iteration of the event loop
_ENTRIES_MAX = 1 << 31  # for a batch that is limited only by bytes

_Load = Callable[[int, int, int], Awaitable[tuple[bytes, int]]]
"""Returns the next records of a batch and their count, which may be 0.

It takes the number of records to skip, and the maximum count and bytes. The first record may be larger.
"""


class BatchReads:
    """Loads the records for batch reads."""

    def __init__(self, bookie: Bookie, reads: ReadProcessor) -> None:
        self._bookie = bookie
        self._reads = reads
        self._copies = asyncio.Semaphore(_COPIES_MAX)

    async def batch(
        self, peer: ReadPeer, request: BatchReadRequest, bytes_max: int, held_bytes: int
    ) -> list[bytes]:
        """Return at least one `size | entry` record, from the request's first entry on, as a list of buffers.

        The peer's account has already reserved `held_bytes` for them. The batch is shorter than requested if
        memory is short.

        Raises:
            NoSuchLedgerError, NoSuchEntryError, DataUnknownError, ReadError: The first entry is unavailable.
        """
        now_ns = self._bookie.statistics.now_ns()
        descriptor, first_entry_id = self._bookie.ledger(request.ledger_id), request.entry_id
        if first_entry_id == LAST_ENTRY:
            first_entry_id = await self._reads.last_entry_id(descriptor)
        if first_entry_id < 0:
            raise missing_entry_error(descriptor, first_entry_id)
        bytes_left = bytes_max - BATCH_READ_RESPONSE.size
        wanted = request.count_max if request.count_max > 0 else _ENTRIES_MAX
        if request.flags & FENCING and descriptor.leftovers:
            wanted = 1  # only the first entry is known to be no leftover
        if request.pattern is None:
            load = partial(self._consecutive_records, peer, descriptor, first_entry_id)
        else:
            load = partial(self._striped_records, peer, descriptor, first_entry_id, request.pattern)
        with peer.account.growing(held_bytes) as growing:
            wanted = min(wanted, ID_MAX - first_entry_id)
            parts, count = await self._records(load, wanted, bytes_left, growing)
            if not count:
                raise missing_entry_error(descriptor, first_entry_id)
            self._reads.count(count, sum(map(len, parts)), now_ns)
            return parts

    async def _records(
        self, load: _Load, wanted: int, bytes_left: int, growing: GrowingReservation
    ) -> tuple[list[bytes], int]:
        parts: list[bytes] = []
        count = 0
        while count < wanted and (not count or growing.has_capacity(_STEP_BYTES_MAX)):
            step = min(wanted - count, _RECORDS_PER_STEP)
            try:
                records, more = await load(count, step, min(bytes_left, _STEP_BYTES_MAX))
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

    async def _consecutive_records(
        self,
        peer: ReadPeer,
        descriptor: LedgerDescriptor,
        first_id: int,
        skipped: int,
        count_max: int,
        bytes_max: int,
    ) -> tuple[bytes, int]:
        """Implement `_Load` with the records of one cache or one read."""
        entry_id = first_id + skipped
        directory, ledger_id = descriptor.directory, descriptor.ledger_id
        copied_max = min(bytes_max, _COPIED_BYTES_MAX)
        async with self._copies:
            slices, count = directory.cached_records(ledger_id, entry_id, count_max, copied_max)
            if slices:
                records = b"".join(slices)
                await asyncio.sleep(0)  # yield to other connections
                return records, count
        if skipped and entry_id > descriptor.highest_entry_id:  # a tailing reader must not wait for the disk
            return b"", 0
        is_slow = self._reads.of(directory).history.is_slow
        step_bytes = directory.io.read_bytes(class_of(peer))

        def load() -> tuple[bytes, int]:
            if is_slow:
                directory.prefetcher.prefetch(
                    ledger_id, entry_id, count, min(bytes_max, step_bytes), step_bytes, repairs=peer.repairs
                )
            return directory.loader.load_records(ledger_id, entry_id, count, min(bytes_max, step_bytes))

        try:
            loaded = await self._reads.run(directory, load)
        except (OSError, CorruptDataError) as error:
            raise disk_error(f"entry {entry_id} of ledger {ledger_id}", error) from error
        self._bookie.statistics.disk_reads += loaded[1]
        return loaded

    async def _striped_records(
        self,
        peer: ReadPeer,
        descriptor: LedgerDescriptor,
        first_id: int,
        pattern: IdPattern,
        skipped: int,
        count_max: int,
        bytes_max: int,
    ) -> tuple[bytes, int]:
        """Implement `_Load` with the leading entries that are cached, or else with those that are not."""
        directory, ledger_id = descriptor.directory, descriptor.ledger_id
        selected = islice(pattern.entry_ids(first_id, skipped), count_max)
        wanted = [(ledger_id, entry_id) for entry_id in selected if entry_id < ID_MAX]
        async with self._copies:
            entries = _fitting(starmap(directory.cached_entry, wanted), min(bytes_max, _COPIED_BYTES_MAX))
            if entries or not wanted or (skipped and wanted[0][1] > descriptor.highest_entry_id):
                await asyncio.sleep(0)  # yield to other connections
                return pack_records(entries), len(entries)
        step_bytes = min(directory.io.read_bytes(class_of(peer)), _STEP_BYTES_MAX)
        flushed = takewhile(lambda ids: not directory.is_unflushed(entry_key(*ids)), wanted[1:])
        entries = _fitting(await self._reads.load([wanted[0], *flushed], step_bytes), bytes_max)
        if not entries:  # the first entry has failed, or the others have used up the limit
            try:
                entries = [await self._reads.entry(descriptor, wanted[0][1])]
            except BookKeeperError:
                if not skipped:
                    raise
        self._bookie.statistics.disk_reads += len(entries)
        return pack_records(entries), len(entries)


def _fitting(results: Iterable[object], bytes_max: int) -> list[bytes]:
    """Return the leading results that are entries and whose records fit. The first one may be larger."""
    entries: list[bytes] = []
    for entry in results:
        if not isinstance(entry, bytes):
            break
        bytes_max -= LENGTH_BYTES + len(entry)
        if entries and bytes_max < 0:
            break
        entries.append(entry)
    return entries
