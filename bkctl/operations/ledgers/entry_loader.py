"""Stores the entries of a closed ledger from their payloads, with recovery adds as re-replication does.

The ledger is either an unfinished import, or an existing ledger that may have lost entries. Invariants:

1. An entry counts only once an ack quorum of the bookies that the metadata names has synced or returned it.
   The gap check completes the replicas of the other bookies, as it does after a writer.
2. Only an unfinished import gets other bookies. The metadata names a replacement from the first entry that
   does not count yet, and before the replacement receives entries, so that no garbage collection removes
   them.
3. In an existing ledger, no intact entry is replaced, and the metadata does not change.
"""

from collections import defaultdict
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import compress
from operator import ne
from typing import TYPE_CHECKING, cast

from bkctl.client.ensemble.join_check import JoinCheck
from bkctl.errors import (
    BookKeeperError,
    ClientClosedError,
    ConflictError,
    CorruptDataError,
    DataUnknownError,
    MetadataVersionError,
    NotEnoughBookiesError,
    ReadError,
    UnauthorizedAccessError,
)
from bkctl.formats.entry import Digester
from bkctl.formats.ledger_metadata import is_same_ledger
from bkctl.operations.ledgers.archive_feed import size_in_memory
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.membership import MembershipCheck
from bkctl.replicas.reader import ReplicaReader
from bkctl.runtime.tasks import ConcurrentMap, together
from bkctl.types import (
    IMPORTING_KEY,
    BookieId,
    BookieIndex,
    EntryId,
    LedgerId,
    LedgerMetadata,
    Segment,
    Versioned,
    is_unfinished_import,
)

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper

_BYTES_AT_ONCE = 8 << 20
_LACKING = (*NEGATIVE, DataUnknownError, ReadError)  # how a bookie reports a lost or corrupt entry

_Shares = dict[BookieId, list[EntryId]]


@dataclass(slots=True)
class _Batch:
    """Consecutive entries. `stored` has those of them that each bookie is known to have."""

    entry_ids: range
    bodies: list[bytes]
    stored: _Shares = field(default_factory=dict)

    def select(self, entry_ids: list[EntryId]) -> Iterator[bytes]:
        if len(entry_ids) == len(self.bodies):
            return iter(self.bodies)
        return map(self.bodies.__getitem__, map(self.entry_ids.index, entry_ids))


class EntryLoader:
    """Loads one ledger.

    Args:
        stored: Its metadata in the store.
        archived: Its metadata in the archive.
        reader: Reads the entries that the bookies have already. It is None for a new ledger.
        dry_run: Whether to only compare the entries.

    Attributes:
        has_stored: Whether any bookie has lacked an entry.
    """

    def __init__(
        self,
        client: "BookKeeper",
        ledger_id: LedgerId,
        stored: Versioned[LedgerMetadata],
        archived: LedgerMetadata,
        reader: ReplicaReader | None,
        *,
        dry_run: bool = False,
    ) -> None:
        metadata = stored.value
        self.has_stored = False
        self._client = client
        self._ledger_id = ledger_id
        self._stored = stored
        self._archived = archived
        self._reader = reader
        self._dry_run = dry_run
        self._retry = client.metadata.ledgers.retry_policy
        self._is_unfinished = is_unfinished_import(metadata)
        self._digester = Digester.of(metadata, archived.password)
        self._schedule = RoundRobinSchedule.of(metadata)
        # A bookie that may have an earlier ledger's entries must replace all of them; see `import_`.
        if (metadata.password or b"") != (archived.password or b""):
            self._schedule = replace(self._schedule, ack_quorum_size=metadata.write_quorum_size)
        # Without a creation time, two ledgers of the Java client can differ only in their entries.
        self._is_identified = bool(archived.ctime_ms) or metadata.segments == archived.segments
        self._admitted: set[BookieId] = set()
        self._failed: dict[BookieId, str] = {}  # with the reasons
        self._irreplaceable: set[BookieId] = set()

    async def load(self, payloads: AsyncIterable[list[bytes]], on_stored: Callable[[int], None]) -> None:
        """Store the ledger's payloads, and report the number of entries after each batch.

        Raises:
            NotEnoughBookiesError: An entry gets no ack quorum.
            ConflictError: The ledger has other entries, or was replaced.
            CorruptDataError: The payloads do not have the archived length.
        """
        at_once = _BYTES_AT_ONCE if self._reader is None else 1  # a difference must stop all later batches
        async with ConcurrentMap(
            self._send, self._pack(payloads), at_once, weight=lambda batch: size_in_memory(batch.bodies)
        ) as batches:
            async for batch in batches:
                await self._complete(batch)
                on_stored(batch.entry_ids.stop)

    async def update(self, change: Callable[[LedgerMetadata], LedgerMetadata]) -> None:
        """Change the metadata of an unfinished import. Raises ConflictError if it is not that any more."""
        ledgers, ledger_id = self._client.metadata.ledgers, self._ledger_id

        async def attempt() -> None:
            while (wanted := change(known := self._stored.value)) != known:
                try:
                    self._stored = await ledgers.write(ledger_id, wanted, self._stored.version)
                except MetadataVersionError:
                    self._stored = await ledgers.read(ledger_id)
                    if self._stored.value != wanted and not _is_same_import(self._stored.value, known):
                        raise ConflictError(
                            f"another client has changed ledger {ledger_id} during its import; try again"
                        ) from None

        await self._retry(self._client.settings.store_patience_ms).call(attempt)

    async def _pack(self, payloads: AsyncIterable[list[bytes]]) -> AsyncIterator[_Batch]:
        first = length = 0
        frame_bytes_max = self._client.settings.frame_bytes_max
        async for some in payloads:
            parts, length = self._digester.pack_adds(
                self._ledger_id, first, first - 1, length, some, frame_bytes_max=frame_bytes_max
            )
            bodies = [*map(b"".join, zip(parts[1::4], parts[2::4], parts[3::4], strict=True))]
            yield _Batch(range(first, first + len(some)), bodies)
            first += len(some)
        if length != self._archived.length:
            raise CorruptDataError(
                f"ledger {self._ledger_id} has {length} bytes, but the archived one had"
                f" {self._archived.length}"
            )

    def _segments(self, batch: _Batch) -> Iterator[tuple[tuple[BookieId, ...], int, int]]:
        """Yield each ensemble that stores a part of the batch, with the start and the end of that part."""
        for segment, end in self._stored.value.finished_segments():
            first = max(segment.first_entry_id, batch.entry_ids.start)
            if first < (end := min(end, batch.entry_ids.stop)):
                yield segment.ensemble, first, end

    def _missing(self, batch: _Batch) -> _Shares:
        """Return the entries of each bookie that is not known to have all of them."""
        shares: _Shares = defaultdict(list)
        for ensemble, first, end in self._segments(batch):
            for index, bookie_id in enumerate(ensemble):
                shares[bookie_id] += self._schedule.stored_on(BookieIndex(index), first, end)
        return {b: entry_ids for b, entry_ids in shares.items() if entry_ids != batch.stored.get(b, [])}

    async def _complete(self, batch: _Batch) -> None:
        """Give the oldest batch its ack quorum. A failed bookie gets one more chance if it is needed."""
        may_retry = True
        while missing := self._missing(batch):
            if not missing.keys() <= self._failed.keys():
                await self._send(batch)
            elif self._is_unfinished and (failed := missing.keys() - self._irreplaceable):
                await self._replace(min(failed), batch)
            elif self._has_quorum(batch, missing):
                return
            elif may_retry:
                may_retry = False
                self._failed.clear()
                self._irreplaceable.clear()
            else:
                advice = "" if self._is_unfinished else "; if they are lost, use --new-ids"
                raise NotEnoughBookiesError(
                    f"ledger {self._ledger_id}: too few bookies confirm entry {batch.entry_ids.start}"
                    f" ({'; '.join(self._failed[each] for each in sorted(missing))}){advice}"
                )

    def _has_quorum(self, batch: _Batch, missing: _Shares) -> bool:
        return all(
            self._schedule.keeps_ack_quorum_without(
                [BookieIndex(index) for index, bookie_id in enumerate(ensemble) if bookie_id in missing]
            )
            for ensemble, _, _ in self._segments(batch)
        )

    # -- bookies -----------------------------------------------------------------------------------

    async def _send(self, batch: _Batch) -> _Batch:
        """Give each bookie that has not failed the entries that it lacks."""
        lacking = shares = {b: ids for b, ids in self._missing(batch).items() if b not in self._failed}
        if (reader := self._reader) is not None:
            found = await together(*(self._compare(reader, batch, *share) for share in shares.items()))
            lacking = {b: ids for b, ids in zip(shares, found, strict=True) if ids is not None}
        if any(lacking.values()) and not (self._is_unfinished or self._is_identified):
            raise ConflictError(
                f"ledger {self._ledger_id} lacks entries, but nothing shows that it is the archived ledger;"
                " use --new-ids"
            )

        async def store(bookie_id: BookieId) -> None:
            with self._recording_failure(bookie_id):
                if lacking[bookie_id] and not self._dry_run:
                    await self._store(batch, bookie_id, lacking[bookie_id])
                batch.stored[bookie_id] = shares[bookie_id]

        await together(*map(store, lacking))
        return batch

    @contextmanager
    def _recording_failure(self, bookie_id: BookieId) -> Iterator[None]:
        try:
            yield
        except ClientClosedError, UnauthorizedAccessError:
            raise
        except BookKeeperError as error:
            self._failed[bookie_id] = str(error) if bookie_id in str(error) else f"{bookie_id}: {error}"

    async def _compare(
        self, reader: ReplicaReader, batch: _Batch, bookie_id: BookieId, entry_ids: list[EntryId]
    ) -> list[EntryId] | None:
        """Return the entries to send to a bookie, or None if it does not show what it has."""
        with self._recording_failure(bookie_id):
            responses = await reader.read(bookie_id, self._ledger_id, entry_ids)
            invalid = self._digester.verify_batch(self._ledger_id, entry_ids, responses).invalid
            found, expected = list(responses), list(batch.select(entry_ids))
            for position in invalid:
                if not isinstance(response := found[position], (bytes, *_LACKING)):
                    raise type(response)(str(response))
                found[position] = expected[position]
            payloads = map(self._digester.payloads, (cast("list[bytes]", found), expected))
            different = [*compress(entry_ids, map(ne, *payloads, strict=True))]
            lacking = [entry_ids[position] for position in invalid]
            if (
                self._is_unfinished
            ):  # a bookie serves entries before it syncs them, which one more add ensures
                return sorted({*lacking, *different, entry_ids[-1]})
            if different:
                raise ConflictError(
                    f"entry {different[0]} of ledger {self._ledger_id} on {bookie_id} differs from the"
                    " archive; use --new-ids"
                )
            self._is_identified |= len(lacking) < len(entry_ids)
            return lacking
        return None

    async def _store(self, batch: _Batch, bookie_id: BookieId, entry_ids: list[EntryId]) -> None:
        client, ledger_id = self._client, self._ledger_id
        if self._is_unfinished and bookie_id not in self._admitted:
            await MembershipCheck(client, ledger_id, self._stored.value, bookie_id).before_copy()
            self._admitted.add(bookie_id)
        bodies = dict(zip(entry_ids, batch.select(entry_ids), strict=True))
        self.has_stored = True
        if rejection := await client.copies.entries.store(
            bookie_id, ledger_id, self._digester.master_key, bodies
        ):
            raise rejection

    async def _replace(self, failed: BookieId, batch: _Batch) -> None:
        """Replace a bookie from this batch on, if the cluster has another one."""
        client, metadata, first = self._client, self._stored.value, EntryId(batch.entry_ids.start)
        ensemble = next(each for each, _, _ in self._segments(batch) if failed in each)
        members = (
            b for segment, end in metadata.finished_segments() if end > first for b in segment.ensemble
        )
        position, excluded = BookieIndex(ensemble.index(failed)), frozenset((*members, *self._failed))
        chosen = await self._retry(client.settings.store_patience_ms).call(
            lambda: client.chooser.replacements(metadata, ensemble, {position: failed}, excluded)
        )
        if (new := chosen.get(position)) is None:
            self._irreplaceable.add(failed)
            return
        check = JoinCheck(
            client.pool, self._ledger_id, metadata, client.chooser.report_failure, is_chosen=True
        )
        if await check.admit(metadata, new, needed=False):
            await self.update(lambda current: _with_replacement(current, first, failed, new))
        else:
            self._failed[new] = f"{new} cannot join the ledger"


def _is_same_import(one: LedgerMetadata, other: LedgerMetadata) -> bool:
    markers = {each.custom_metadata.get(IMPORTING_KEY) for each in (one, other)}
    return len(markers) == 1 and is_same_ledger(one, other)


def _with_replacement(
    metadata: LedgerMetadata, first: EntryId, old: BookieId, new: BookieId
) -> LedgerMetadata:
    """Return the metadata in which `new` has the position of `old` from the entry `first` on."""
    ensembles = {segment.first_entry_id: segment.ensemble for segment in metadata.segments}
    for start, ensemble in (ensembles | {first: metadata.segment_at(first).ensemble}).items():
        if start >= first and old in ensemble and new not in ensemble:
            ensembles[start] = tuple(new if each == old else each for each in ensemble)
    return metadata.with_segments(tuple(Segment(*each) for each in sorted(ensembles.items())))
