"""Reads entries from the registered bookies of a segment, and finds those without an intact replica."""

from collections.abc import AsyncIterator, Collection, Sequence
from itertools import islice

from bkctl.client.repair.entry_copier import BATCH_ENTRIES_MAX, EntryCopier, Salvage, no_replica_error
from bkctl.errors import ReadError
from bkctl.formats.entry import Digester
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.frame import FRAME_BYTES_MAX
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId, LedgerMetadata, Segment

_BATCH_BYTES = 256 << 10  # a bookie serves no other client during one batch
_ENTRY_BYTES, _HEADER_BYTES = 1024, 64


class SegmentReader:
    """Reads from the members of one ensemble that are `registered`."""

    def __init__(
        self,
        copier: EntryCopier,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        segment: Segment,
        registered: Collection[BookieId],
    ) -> None:
        self.ledger_id = ledger_id
        self.digester = Digester.of(metadata)
        self.entry_bytes = mean_entry_bytes(metadata)
        self.batch_entries = max(1, min(BATCH_ENTRIES_MAX, _BATCH_BYTES // self.entry_bytes))
        # Whatever the mean, a single entry may fill a frame.
        self.batch_bytes_max = min(FRAME_BYTES_MAX, metadata.length) if metadata.closed else FRAME_BYTES_MAX
        self._is_small = metadata.closed and metadata.length <= _BATCH_BYTES
        self._copier = copier
        self._schedule = RoundRobinSchedule.of(metadata)
        self._bookies = {BookieIndex(i): b for i, b in enumerate(segment.ensemble) if b in registered}

    def unavailable(self, entries: EntrySet) -> EntrySet:
        """Return those of `entries` whose write set has no source. This needs no request."""
        runs = (run for run in entries.runs if self._bookies.keys().isdisjoint(self._write_set(run[0])))
        return EntrySet(entries.step, runs)

    async def read(self, entry_ids: Sequence[EntryId], failed: set[BookieId]) -> Salvage | None:
        """Read some of the entries, including the first one.

        Returns None if only a bookie that does not respond can have the first one. Such bookies are added to
        `failed` and are not asked again.
        """
        request = self.ledger_id, self.digester, self._schedule, self._bookies, entry_ids, failed
        if entry_ids[0] in (found := await self._copier.read(*request, is_small=self._is_small)):
            return Salvage(found, [], [])
        salvage = await self._copier.salvage(*request)
        return salvage if entry_ids[0] in salvage.decided else None

    async def read_all(self, entries: EntrySet) -> AsyncIterator[Salvage]:
        """Read all of `entries` in batches. Raises ReadError if a bookie that is needed does not respond."""
        failed: set[BookieId] = set()
        left = iter(entries)
        while batch := list(islice(left, self.batch_entries)):
            while batch:
                if (salvage := await self.read(batch, failed)) is None:
                    raise self.no_replica(batch[0], failed)
                yield salvage
                decided = salvage.decided
                batch = [entry_id for entry_id in batch if entry_id not in decided]

    def no_replica(self, entry_id: EntryId, failed: Collection[BookieId] = ()) -> ReadError:
        return no_replica_error(entry_id, self._bookies.values(), failed)

    def _write_set(self, entry_id: int) -> tuple[BookieIndex, ...]:
        return self._schedule.write_set(EntryId(entry_id))


def mean_entry_bytes(metadata: LedgerMetadata) -> int:
    """Return the mean size of an entry with its header, or a guess if the ledger is not closed."""
    if not metadata.closed or metadata.last_entry_id < 0:
        return _ENTRY_BYTES
    return _HEADER_BYTES + metadata.length // (metadata.last_entry_id + 1)
