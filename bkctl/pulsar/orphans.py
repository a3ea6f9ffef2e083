"""Finds orphans: Pulsar ledgers that no metadata references. A ledger in use must never be reported.

A broker creates a ledger before it references it, and removes the reference before it deletes the ledger. The
search therefore follows these rules:

- It lists the ledgers first, and reads the references afterwards.
- It runs two scans an hour apart. By then a new ledger is referenced, and a ledger being deleted is gone.
- An open ledger that grew or was closed between the scans is in use although it is unreferenced, because a
  compaction may write for hours.
- Finally, it checks the owner that is recorded in the ledger's own metadata once more.

A broker references a topic's ledger before it writes to it, and closes it before it drops the reference. An
unreferenced ledger that is open and contains messages therefore indicates another Pulsar cluster with its own
metadata store, all of whose ledgers would look like orphans.

Any unreadable or unknown metadata aborts the search without a result.
"""

import asyncio
from array import array
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from bkctl.errors import (
    BkctlError,
    MetadataStoreError,
    NoSuchLedgerOnMetadataServerError,
    ReadError,
    RefusedError,
)
from bkctl.metadata.ledgers import LedgerManager
from bkctl.pulsar import owners
from bkctl.pulsar.catalogue import Catalogue
from bkctl.pulsar.owners import Owner, describe_owner, owner_of
from bkctl.pulsar.reference_check import ReferenceChecker
from bkctl.pulsar.references import compacted_references, list_references
from bkctl.runtime.tasks import map_concurrently
from bkctl.runtime.timestamps import is_older
from bkctl.types import LedgerId, LedgerMetadata

_READS_AT_ONCE = 64


LastEntryReader = Callable[[int], Awaitable[int]]
"""Returns the last entry of an unclosed ledger, or -1 if it has none. Raises BkctlError."""


class UnreferencedLedger(NamedTuple):
    """A ledger that no Pulsar metadata references. `end` is its last entry, or -1 if it has none."""

    owner: Owner
    metadata: LedgerMetadata
    end: int = -1

    @property
    def has_messages(self) -> bool:
        """Whether the ledger holds a topic's messages rather than a cursor's positions."""
        return self.owner.component == owners.MANAGED_LEDGER and self.owner.subscription is None


class OrphanSearch:
    """Searches for orphans. Call `scan` twice, and pass the first result to the second call.

    `progress` can be set to a callback that receives a count and a description of what is counted.

    Args:
        young_ms: ledgers and topics younger than this are excluded.
        store_ahead_ms: how far the metadata store's clock is ahead of this host's. An age counts only if both
            clocks confirm it.
        left_out: receives a message for each ledger that is excluded because its bookies cannot report
            whether it is growing.
    """

    def __init__(
        self,
        ledgers: LedgerManager,
        catalogue: Catalogue,
        checker: ReferenceChecker,
        end_of: LastEntryReader,
        *,
        young_ms: int,
        store_ahead_ms: int = 0,
        left_out: Callable[[str], None] = lambda line: None,
    ) -> None:
        self._ledgers = ledgers
        self._catalogue = catalogue
        self._checker = checker
        self._end_of = end_of
        self._young_ms = young_ms
        self._store_ahead_ms = store_ahead_ms
        self._clock_offset_ms = 0.0  # from the event loop's clock to the wall clock
        self._left_out = left_out
        self.progress: Callable[[int, str], None] = lambda count, what: None
        self.listed = 0  # all ledgers
        self.foreign = 0  # ledgers of other applications, or without a recognizable topic name
        self.unknown_owners: dict[str | None, int] = {}  # a ledger of each Pulsar owner among those

    async def scan(
        self, now_ms: int, before: Mapping[int, UnreferencedLedger] | None = None
    ) -> dict[int, UnreferencedLedger]:
        """Return the ledgers that are currently unreferenced.

        With `before`, the result of an earlier scan, only the ledgers that are unchanged since then are
        returned. Raises BkctlError, in which case no conclusion may be drawn.
        """
        self._clock_offset_ms = now_ms - asyncio.get_running_loop().time() * 1000
        await self._catalogue.require_no_migration()
        listed = await self._listed()
        referenced, compactions = await self._referenced()
        left = [ledger_id for ledger_id in listed if ledger_id not in referenced]
        unreferenced = await self._of_pulsar(left)
        if unreferenced and len(left) == len(listed):
            raise RefusedError(
                "this Pulsar metadata references none of the ledgers on these bookies: another Pulsar "
                "cluster may have created them"
            )
        if any(each.owner.component == owners.COMPACTED for each in unreferenced.values()):
            for reference in await compacted_references(self._catalogue, self._checker, compactions):
                unreferenced.pop(reference.ledger_id, None)
        if before is None:
            candidates = {
                ledger_id
                for ledger_id, each in unreferenced.items()
                if self._is_old(each.metadata.created_ms, each.metadata.ctime_ms)
            }
        else:
            candidates = before.keys() & unreferenced.keys()
        found = await self._with_ends(
            {i: each for i, each in unreferenced.items() if i in candidates or each.has_messages}
        )
        await self._require_no_other_cluster(before or {}, found)
        if before is None:
            return {i: each for i, each in found.items() if i in candidates}
        same = {i: each for i, each in found.items() if i in before and _is_same(before[i], each)}
        dropped = await map_concurrently(lambda i: self._is_dropped(i, same[i]), same, _READS_AT_ONCE)
        return {i: each for (i, each), is_dropped in zip(same.items(), dropped, strict=True) if is_dropped}

    async def of_known_topics(self, found: Mapping[int, UnreferencedLedger]) -> dict[int, UnreferencedLedger]:
        """Return the ledgers in `found` whose topic exists in the catalogue.

        The others belong either to deleted topics, or to a stopped or idle cluster that has its own metadata
        store. The two cases cannot be distinguished.
        """
        topics = dict.fromkeys(each.owner.topic for each in found.values())
        results = await map_concurrently(self._catalogue.has, map(str, topics), _READS_AT_ONCE)
        is_known = dict(zip(topics, results, strict=True))
        return {ledger_id: each for ledger_id, each in found.items() if is_known[each.owner.topic]}

    async def trimmed(self, found: Mapping[int, UnreferencedLedger]) -> dict[int, UnreferencedLedger]:
        """Return the ledgers in `found` that are orphans even if a shard of Pulsar's store is older or empty.

        A topic drops its oldest ledgers first, whereas an older key lacks the newest ones. A key that is
        younger than the ledger may have been lost and created again. Cursors and schemas offer no such proof.
        """

        async def is_trimmed(ledger_id: int, each: UnreferencedLedger) -> bool:
            topics = await self._catalogue.named(str(each.owner.topic)) if each.has_messages else []
            created_ms = each.metadata.ctime_ms or each.metadata.created_ms or 0
            return bool(topics) and all(
                topic.created_ms <= created_ms
                and ledger_id < min((ledger.ledger_id for ledger in topic.ledger.ledgers), default=0)
                for topic in topics
            )

        results = await map_concurrently(lambda i: is_trimmed(i, found[i]), found, _READS_AT_ONCE)
        return {i: each for (i, each), is_kept in zip(found.items(), results, strict=True) if is_kept}

    async def _listed(self) -> "array[int]":
        """List all ledgers. A stray node among them aborts the search."""
        listed = array("q")
        async for ledger_ids in self._ledgers.ranges():
            listed.extend(ledger_ids)
            self.progress(len(listed), "ledgers")
        self.listed = len(listed)
        return listed

    async def _referenced(self) -> tuple[Collection[int], Sequence[str]]:
        """Return the referenced ledgers, and the topics whose compactions may reference more."""
        referenced: set[int] = set()
        compactions: dict[str, None] = {}
        async for batch in list_references(self._catalogue):
            for reference in batch:
                referenced.add(reference.ledger_id)
                if reference.is_compaction and reference.owner.topic is not None:
                    compactions[reference.owner.topic] = None
            self.progress(len(referenced), "referenced ledgers")
        return referenced, list(compactions)

    async def _of_pulsar(self, ledger_ids: Sequence[int]) -> dict[int, UnreferencedLedger]:
        """Return those of the given ledgers that Pulsar created."""
        found: dict[int, UnreferencedLedger] = {}
        self.foreign = 0
        async for group in self._ledgers.read_many([LedgerId(each) for each in ledger_ids]):
            for ledger_id, metadata in group:
                if isinstance(metadata, NoSuchLedgerOnMetadataServerError):
                    continue
                if not isinstance(metadata, LedgerMetadata):
                    raise metadata
                owner = owner_of(metadata.custom_metadata)
                if owner is not None and owner.component not in owners.COMPONENTS:
                    raise RefusedError(
                        f"ledger {ledger_id} belongs to the unknown Pulsar component '{owner.component}', "
                        "so its references cannot be checked"
                    )
                if owner is not None and owner.is_known:
                    found[ledger_id] = UnreferencedLedger(owner, metadata)
                    continue
                self.foreign += 1
                if owner is not None:
                    self.unknown_owners.setdefault(describe_owner(metadata.custom_metadata), ledger_id)
        return found

    async def _with_ends(self, found: Mapping[int, UnreferencedLedger]) -> dict[int, UnreferencedLedger]:
        async def with_end(ledger_id: int, unreferenced: UnreferencedLedger) -> UnreferencedLedger | None:
            if unreferenced.metadata.closed:
                return unreferenced._replace(end=unreferenced.metadata.last_entry_id)
            try:
                return unreferenced._replace(end=await self._end_of(ledger_id))
            except NoSuchLedgerOnMetadataServerError:  # deleted after it was listed
                return None
            except MetadataStoreError:
                raise
            except BkctlError as error:
                message = (
                    f"ledger {ledger_id} of {unreferenced.owner.text} is open, and it cannot be determined "
                    "whether"
                )
                if unreferenced.has_messages:
                    raise ReadError(f"{message} another Pulsar cluster writes to it: {error}") from error
                self._left_out(f"{message} it grows: {error}")
                return None

        ends = await map_concurrently(lambda i: with_end(i, found[i]), found, _READS_AT_ONCE)
        return {ledger_id: each for ledger_id, each in zip(found, ends, strict=True) if each is not None}

    async def _require_no_other_cluster(
        self, before: Mapping[int, UnreferencedLedger], now: Mapping[int, UnreferencedLedger]
    ) -> None:
        """Raise RefusedError if an unreferenced topic or cursor ledger is being written."""
        for ledger_id, each in now.items():
            if each.owner.component != owners.MANAGED_LEDGER:
                continue
            grew = ledger_id in before and each.end > before[ledger_id].end
            is_written = each.has_messages and not each.metadata.closed and each.end >= 0
            if not grew and (not is_written or await self._checker.is_referenced(each.owner, ledger_id)):
                continue  # a new ledger may have become referenced during the scan
            if await self._ledgers.exists(LedgerId(ledger_id)):
                raise RefusedError(
                    f"ledger {ledger_id} of {each.owner.text} is being written or was left open, but this "
                    "Pulsar metadata does not reference it: another Pulsar cluster uses these bookies, and "
                    "would lose its ledgers; specify its metadata store with --also, or delete this ledger "
                    "if it is not needed"
                )

    def _is_old(self, store_ms: int | None, broker_ms: int | None = None) -> bool:
        """Return whether something is old enough, given its creation time on one or both clocks."""
        now_ms = asyncio.get_running_loop().time() * 1000 + self._clock_offset_ms
        store_age_ms = now_ms + self._store_ahead_ms - (store_ms or broker_ms or 0)
        return is_older(self._young_ms, store_age_ms, now_ms - (broker_ms or store_ms or 0))

    async def _is_dropped(self, ledger_id: int, found: UnreferencedLedger) -> bool:
        """Check again that the owner does not reference the ledger, and is not a recently recreated topic."""
        owner = found.owner
        assert owner.topic is not None
        names = [owner.topic, *await self._catalogue.segments(owner.topic)]  # segments share a schema
        topics = [topic for name in names for topic in await self._catalogue.named(name)]
        if not all(self._is_old(topic.created_ms) for topic in topics):
            return False
        indexed_to = owners.indexed_to(found.metadata.custom_metadata)
        return await self._checker.is_referenced(owner, ledger_id, indexed_to=indexed_to) is False


def _is_same(before: UnreferencedLedger, now: UnreferencedLedger) -> bool:
    """Return whether the ledger was neither written, closed nor recreated between two scans."""
    return (before.metadata.state, before.metadata.ctime_ms, before.metadata.created_ms, before.end) == (
        now.metadata.state,
        now.metadata.ctime_ms,
        now.metadata.created_ms,
        now.end,
    )
