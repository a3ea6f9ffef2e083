"""Verifies the other replicas of a closed ledger before a bookie deletes its own.

The metadata alone does not prove that the bookies it names have the entries: it may come from a backup, or
one of them may have lost or corrupted a replica. So every entry that this bookie holds is read from each
bookie of its write set, and its digest is checked. Entry lists only serve to find a missing replica early,
because a listed entry may be corrupt, and because some Apache BookKeeper bookies provide no lists.

The *part* that an unfinished copy has left never counted as a replica, and the ensemble usually still names a
lost bookie. One intact replica of each of its entries therefore suffices. Without a record of the copy, as
with Apache BookKeeper's workers, a part is recognized by lacking the end of its segment.

An entry that this bookie does not hold intact never prevents the deletion, since keeping the ledger would not
save it.

Source: none. Upstream trusts the metadata.
"""

import asyncio
from collections.abc import Iterator, Mapping
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import (
    BkctlError,
    CorruptDataError,
    DataUnknownError,
    DigestMatchError,
    NoSuchEntryError,
    NoSuchLedgerError,
)
from bkctl.formats.availability import Availability
from bkctl.formats.entry import Digester
from bkctl.formats.loss_record import LossRecord
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.server.integrity.check import Peers, load_in_turn
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
from bkctl.storage.entry_loader import NotLoadedError
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId, LedgerMetadata, Segment

_BATCH_ENTRIES = 1_000


class ListingPeers(Peers, Protocol):
    """Access to other bookies that can also list their entries."""

    async def list_entries(self, bookie_id: BookieId, ledger_id: LedgerId) -> Availability:
        """Return the entries that the bookie has, once it has synced them."""


class ReplicaCheck:
    """Verifies ledgers during one garbage collection, with a `limiter` of the bytes from other bookies.

    A bookie that does not respond is not asked again.
    """

    def __init__(self, storage: LedgerStorage, peers: ListingPeers, limiter: RateLimiter) -> None:
        self._storage = storage
        self._peers = peers
        self._limiter = limiter
        self._failed: set[BookieId] = set()
        self._without_lists: set[BookieId] = set()

    async def obstacle(self, ledger_id: LedgerId, metadata: LedgerMetadata, *, is_unfinished: bool) -> str:
        """Return why the local entries are still needed, or "" if they may be deleted.

        `is_unfinished` is whether they are known to come from a copy that was not finished.
        """
        try:
            async with take_turn(self._storage.directory_for(ledger_id).io, IoClass.REPAIR):
                held = await held_entries(self._storage, ledger_id)
            parts = [
                (segment, inside)
                for segment, end, inside in _segments(metadata, held)
                if is_unfinished or _ends_early(metadata, int(inside[-1]), end)
            ]
            # While an entry is unavailable, `clearance` would keep a part's logs with all their garbage.
            if parts and not await self.unlisted_entry(ledger_id, metadata):
                for segment, inside in parts:
                    for batch in _batches(inside):
                        await self._read(ledger_id, metadata, _members(segment), batch)
                    held = held[(held < inside[0]) | (held > inside[-1])]
            await self._require_all_replicas(ledger_id, metadata, held)
        except (BkctlError, OSError) as error:
            return str(error)
        return ""

    async def _require_all_replicas(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, held: NDArray[np.int64]
    ) -> None:
        """Read the entries from all bookies of their write sets. Raises as `_read`."""
        lists: dict[BookieId, Availability | None] = {}
        for _, bookie_id, entry_ids in _fragments(metadata, held):
            if bookie_id not in lists:
                lists[bookie_id] = await self._list(bookie_id, ledger_id)
            if (listed := lists[bookie_id]) is None:
                continue
            for batch in _batches(entry_ids):
                for entry_id in batch:
                    if entry_id not in listed and await self._is_intact(ledger_id, entry_id, metadata):
                        raise NoSuchEntryError(f"{bookie_id} does not have entry {entry_id}")
                await asyncio.sleep(0)
        for index, bookie_id, entry_ids in _fragments(metadata, held):
            for batch in _batches(entry_ids):
                await self._read(ledger_id, metadata, {index: bookie_id}, batch)

    async def missing_replica(self, ledger_id: LedgerId, metadata: LedgerMetadata, own_id: BookieId) -> str:
        """Describe a missing replica that an unindexed record on this bookie might replace, or return ""."""
        try:
            for batch in _all_entries(metadata):
                for _, bookie_id, entry_ids in [*_fragments(metadata, batch)]:
                    if bookie_id == own_id:
                        await self._read_locally(ledger_id, metadata, entry_ids.tolist())
                        batch = np.setdiff1d(batch, entry_ids, assume_unique=True)
                for index, bookie_id, entry_ids in _fragments(metadata, batch):
                    await self._read(
                        ledger_id, metadata, {index: bookie_id}, entry_ids.tolist(), all_needed=True
                    )
        except (BkctlError, OSError) as error:
            return str(error)
        return ""

    async def unlisted_entry(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> str:
        """Describe an entry that no bookie lists and that cannot be read, or return ""."""
        lists: dict[BookieId, Availability | None] = {}
        given_up = LossRecord.of(metadata).entries
        try:
            for batch in _all_entries(metadata):
                unlisted = {entry_id for entry_id in batch.tolist() if entry_id not in given_up}
                for _, bookie_id, entry_ids in _fragments(metadata, batch):
                    if bookie_id not in lists:
                        lists[bookie_id] = await self._list(bookie_id, ledger_id)
                    if (listed := lists[bookie_id]) is not None:
                        unlisted -= {i for i in unlisted.intersection(entry_ids.tolist()) if i in listed}
                for segment, _, inside in _segments(metadata, np.array(sorted(unlisted), np.int64)):
                    await self._read(ledger_id, metadata, _members(segment), inside.tolist(), all_needed=True)
                await asyncio.sleep(0)
        except BkctlError as error:
            return str(error)
        return ""

    async def _read_locally(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, entry_ids: list[EntryId]
    ) -> None:
        """Read entries through the index. Raises BkctlError or OSError unless all are flushed and intact."""
        directory = self._storage.directory_for(ledger_id)
        digester, wanted = Digester.of(metadata), [(ledger_id, entry_id) for entry_id in entry_ids]
        while wanted:
            loaded = await load_in_turn(directory, wanted)
            results, wanted = zip(wanted, loaded, strict=True), []
            for ids, entry in results:
                if isinstance(entry, NotLoadedError):
                    wanted.append(ids)
                elif isinstance(entry, bytes):
                    digester.open_entry(entry, *ids)
                else:
                    raise CorruptDataError(f"entry {ids[1]} belongs here, but the index does not lead to it")
            await self._limiter.charge(sum(len(entry) for entry in loaded if isinstance(entry, bytes)))

    async def _list(self, bookie_id: BookieId, ledger_id: LedgerId) -> Availability | None:
        if bookie_id in self._without_lists or bookie_id in self._failed:
            return None
        try:
            return await self._peers.list_entries(bookie_id, ledger_id)
        except NoSuchLedgerError:
            return Availability()
        except DataUnknownError:  # the ledger is in limbo there
            return None
        except BkctlError:
            self._without_lists.add(bookie_id)
            return None

    async def _read(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        sources: Mapping[BookieIndex, BookieId],
        entry_ids: list[EntryId],
        *,
        all_needed: bool = False,
    ) -> None:
        """Read each entry from one of `sources`. Raises BkctlError if a needed one has no valid replica.

        By default, only the entries that are intact on this bookie are needed.
        """
        digester, schedule = Digester.of(metadata), RoundRobinSchedule.of(metadata)
        while entry_ids:
            try:
                found = await self._peers.read(
                    ledger_id, digester, schedule, sources, entry_ids, self._failed
                )
            except BkctlError:
                if (
                    all_needed
                    or self._failed.issuperset(sources.values())
                    or await self._is_intact(ledger_id, entry_ids[0], metadata)
                ):
                    raise
                entry_ids = entry_ids[1:]
            else:
                entry_ids = [entry_id for entry_id in entry_ids if entry_id not in found]
                await self._limiter.charge(sum(map(len, found.values())))

    async def _is_intact(self, ledger_id: LedgerId, entry_id: EntryId, metadata: LedgerMetadata) -> bool:
        """Return whether the local replica has a valid digest. Raises OSError if the disk cannot tell."""
        directory = self._storage.directory_for(ledger_id)
        entry: bytes | Exception | None = directory.cached_entry(ledger_id, entry_id)
        if entry is None:
            (entry,) = await load_in_turn(directory, [(ledger_id, entry_id)])
        if isinstance(entry, CorruptDataError):
            return False
        if not isinstance(entry, bytes):
            raise OSError(f"cannot read entry {entry_id} on this bookie: {entry}")
        try:
            Digester.of(metadata).open_entry(entry, ledger_id, entry_id)
        except DigestMatchError:
            return False
        return True


async def held_entries(storage: LedgerStorage, ledger_id: LedgerId) -> NDArray[np.int64]:
    """Return the ids of the ledger's entries on this bookie, ascending. Raises OSError, CorruptDataError."""
    directory = storage.directory_for(ledger_id)
    return await run_in(
        directory.read_pool, directory.loader.load_entry_ids, ledger_id, on_cancel=Cancel.ABANDON
    )


def _segments(
    metadata: LedgerMetadata, held: NDArray[np.int64]
) -> Iterator[tuple[Segment, int, NDArray[np.int64]]]:
    """Yield each segment that has entries of `held`, with the id after its last entry, and those entries."""
    for segment, end in metadata.finished_segments():
        if (inside := held[held.searchsorted(segment.first_entry_id) : held.searchsorted(end)]).size:
            yield segment, end, inside


def _members(segment: Segment) -> dict[BookieIndex, BookieId]:
    return {BookieIndex(index): bookie_id for index, bookie_id in enumerate(segment.ensemble)}


def _ends_early(metadata: LedgerMetadata, last_entry_id: int, end: int) -> bool:
    """Return whether every ensemble position has a later entry in a segment that ends before `end`."""
    return end - 1 - last_entry_id > metadata.ensemble_size - metadata.write_quorum_size


def _fragments(
    metadata: LedgerMetadata, held: NDArray[np.int64]
) -> Iterator[tuple[BookieIndex, BookieId, NDArray[np.int64]]]:
    """Yield each ensemble position of each segment with the entries of `held` that belong there, if any."""
    for segment, _, inside in _segments(metadata, held):
        for index, bookie_id in enumerate(segment.ensemble):
            entry_ids = inside[(index - inside) % metadata.ensemble_size < metadata.write_quorum_size]
            if entry_ids.size:
                yield BookieIndex(index), bookie_id, entry_ids


def _all_entries(metadata: LedgerMetadata) -> Iterator[NDArray[np.int64]]:
    count = metadata.last_entry_id + 1
    for first in range(0, count, _BATCH_ENTRIES):
        yield np.arange(first, min(first + _BATCH_ENTRIES, count))


def _batches(entry_ids: NDArray[np.int64]) -> Iterator[list[EntryId]]:
    for first in range(0, len(entry_ids), _BATCH_ENTRIES):
        yield entry_ids[first : first + _BATCH_ENTRIES].tolist()
