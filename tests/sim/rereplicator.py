"""A program that replaces a bookie in a ledger's closed segments, as a replication worker does.

For each segment, it copies the bookie's entries from the other replicas to a bookie outside the ensemble.
Once they are durable, it changes the ensemble by compare-and-set. It skips a segment if a read or add fails.
"""

import asyncio
from collections.abc import Sequence

from bkctl.client.read.ranges import RangeReader
from bkctl.errors import (
    BkctlError,
    BookKeeperError,
    MetadataUnreachableError,
    MetadataVersionError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.formats.request_v2 import HIGH_PRIORITY, RECOVERY_ADD
from bkctl.quorum.fragments import stored_bounds
from bkctl.quorum.reads import Entry
from bkctl.types import (
    INVALID_ENTRY_ID,
    BookieId,
    BookieIndex,
    EntryId,
    LedgerMetadata,
    MetadataState,
    Segment,
    Versioned,
)
from tests.sim.cluster import LEDGER_ID, Cluster
from tests.sim.coverage import counted
from tests.sim.metadata_node import SimTree
from tests.sim.programs import Program, check_error

_BATCH_ENTRIES = 10


class _SegmentSkippedError(Exception):
    """The segment cannot be re-replicated."""


class Rereplicator(Program):
    """One re-replication. `outcome` is "done", "gave up" or "deleted", and None while it runs."""

    def __init__(self, cluster: Cluster, name: str, gone: BookieId) -> None:
        super().__init__(cluster, name)
        self.gone = gone
        self.outcome: str | None = None
        self.swaps = 0  # ensemble changes
        self._reads = RangeReader(
            LEDGER_ID,
            cluster.schedule,
            cluster.digester,
            self.client.pool,
            self.client.chooser,
            self.settings,
        )
        self._unstored: set[int] = set()  # sent to the new bookie, not durable yet
        self._stored_all: asyncio.Future[None]
        assert isinstance(self.store.tree, SimTree)
        self.store.tree.writes = dict.fromkeys(MetadataState, "swap")
        self.world.log(name, f"replaces {gone}")
        self.calls(self._replace())

    def _cover(self, cell: str) -> None:
        self.world.covered[counted(f"re-replication {cell}")] += 1

    def _end(self, outcome: str) -> None:
        self._cover({"done": "done" if self.swaps else "nothing to do"}.get(outcome, outcome))
        self.outcome = outcome
        self.world.log(self.name, f"ends: {outcome}")

    async def _replace(self) -> None:
        skipped: set[EntryId] = set()
        try:
            metadata = await self.store.ledgers.read(LEDGER_ID)
            while (segment := self._next(metadata.value, skipped)) is not None:
                try:
                    metadata = await self._move(metadata, segment)
                except _SegmentSkippedError as why:
                    self._cover(str(why))
                    self.world.log(self.name, f"leaves segment {segment.first_entry_id} alone: {why}")
                    skipped.add(segment.first_entry_id)
        except NoSuchLedgerOnMetadataServerError:
            self._end("deleted")
        except BkctlError as error:
            check_error(error)
            self._cover("metadata fails")
            self._end("gave up")
        else:
            self._end("gave up" if skipped else "done")

    def _next(self, metadata: LedgerMetadata, skipped: set[EntryId]) -> Segment | None:
        """Return the next segment to repair. The last segment of an open ledger is left to its writer."""
        finished = metadata.segments if metadata.closed else metadata.segments[:-1]
        for segment in finished:
            if self.gone in segment.ensemble and segment.first_entry_id not in skipped:
                return segment
        return None

    async def _move(self, metadata: Versioned[LedgerMetadata], segment: Segment) -> Versioned[LedgerMetadata]:
        index = BookieIndex(segment.ensemble.index(self.gone))
        exclude = frozenset(segment.ensemble)
        chosen = await self.client.chooser.replacements(
            metadata.value, segment.ensemble, {index: self.gone}, exclude
        )
        if not chosen:
            raise _SegmentSkippedError("no bookie is left")
        new = chosen[index]
        ids = self._stored(metadata.value, segment, index)
        for start in range(0, len(ids), _BATCH_ENTRIES):
            batch = ids[start : start + _BATCH_ENTRIES]
            await self._copy(await self._read(segment, batch), metadata.value, new)
        self.cluster.hook("replicas durable")
        return await self._swap(metadata, segment, new)

    def _stored(self, metadata: LedgerMetadata, segment: Segment, index: BookieIndex) -> range:
        """Return the range of entries to copy. As upstream, it includes those of other ensemble positions."""
        first = segment.first_entry_id
        later = [s.first_entry_id for s in metadata.segments if s.first_entry_id > first]
        last = EntryId(later[0] - 1) if later else metadata.last_entry_id
        sizes = metadata.ensemble_size, metadata.write_quorum_size
        low, high = stored_bounds(*sizes, index, first, last)
        return range(low, high + 1) if low != INVALID_ENTRY_ID else range(0)

    async def _read(self, segment: Segment, entry_ids: Sequence[int]) -> list[Entry]:
        read = await self._reads.read(segment.ensemble, [EntryId(entry_id) for entry_id in entry_ids])
        if read.error is not None:
            raise _SegmentSkippedError("an entry cannot be read")
        self._cover("entries read")
        return self._reads.digester.unpack(Entry, read.verified())

    # -- replicas --------------------------------------------------------------------------------

    async def _copy(self, entries: Sequence[Entry], metadata: LedgerMetadata, new: BookieId) -> None:
        """Copy entries to the new bookie, and wait until they are durable."""
        # Entries before the last segment are confirmed.
        lac = metadata.last_entry_id if metadata.closed else metadata.last_segment.first_entry_id - 1
        frames = []
        for entry in entries:
            parts, _ = self.cluster.digester.pack_adds(
                LEDGER_ID,
                entry.entry_id,
                lac,
                entry.length - len(entry.payload),
                [entry.payload],
                flags=RECOVERY_ADD | HIGH_PRIORITY,
            )
            frames += parts
        self._unstored = {entry.entry_id for entry in entries}
        self._stored_all = self.loop.create_future()
        channel = self.client.pool.channel(new, recovery=True)
        channel.attach(LEDGER_ID, self)
        try:
            channel.send_adds(LEDGER_ID, frames)
            async with asyncio.timeout(self.settings.add_timeout_ms / 1000):
                await self._stored_all
        except BookKeeperError, TimeoutError:
            raise _SegmentSkippedError("a replica cannot be stored") from None
        finally:
            channel.detach(LEDGER_ID)
        self._cover("copies stored")

    def adds_stored(self, _bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> None:
        self._unstored.difference_update(range(first_entry_id, last_entry_id + 1))
        if not self._unstored and not self._stored_all.done():
            self._stored_all.set_result(None)

    def add_failed(self, bookie_id: BookieId, _entry_id: int, error: BookKeeperError) -> None:
        self.channel_lost(bookie_id, error)

    def channel_lost(self, _bookie_id: BookieId, error: BookKeeperError) -> None:
        if not self._stored_all.done():
            self._stored_all.set_exception(error)

    def check_add(self, flags: int, body: bytes) -> None:
        assert flags & RECOVERY_ADD  # a fenced bookie accepts only recovery adds (4163)
        self.cluster.oracle.replica_sent(body)

    # -- metadata --------------------------------------------------------------------------------

    async def _swap(
        self, metadata: Versioned[LedgerMetadata], segment: Segment, new: BookieId
    ) -> Versioned[LedgerMetadata]:
        """Replace the lost bookie with `new`, and return the resulting metadata."""
        while True:
            wanted = self._swapped(metadata.value, segment.first_entry_id, new)
            if wanted is None:
                self._cover("CasConflict, done already")
                named = metadata.value.segment_at(segment.first_entry_id).ensemble
                if new in named and self.gone in named:
                    raise _SegmentSkippedError("another worker chose the same bookie")
                return metadata
            try:
                stored = await self.store.ledgers.write(LEDGER_ID, wanted, metadata.version)
            except MetadataVersionError, MetadataUnreachableError:
                metadata = await self.store.ledgers.read(LEDGER_ID)
                if self._swapped(metadata.value, segment.first_entry_id, new) is not None:
                    self._cover("CasConflict, still needed")
                continue
            self._cover("CasOk")
            self.swaps += 1
            return stored

    def _swapped(self, metadata: LedgerMetadata, first: EntryId, new: BookieId) -> LedgerMetadata | None:
        """Return the changed metadata, or None if another worker has replaced the bookie or chosen `new`."""
        segments = list(metadata.segments)
        for number, segment in enumerate(segments):
            if segment.first_entry_id == first:
                if self.gone not in segment.ensemble or new in segment.ensemble:
                    return None
                ensemble = tuple(new if bookie == self.gone else bookie for bookie in segment.ensemble)
                segments[number] = Segment(first, ensemble)
        return metadata.with_segments(tuple(segments))
