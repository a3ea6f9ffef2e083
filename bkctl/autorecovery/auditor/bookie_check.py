"""Marks ledgers as under-replicated, and removes the markers of fully replicated ones.

Invariants:

1. A bookie counts as lost only if it is not registered after all ledgers were read, and a direct lookup
   confirms that. A bookie that is in maintenance at that time is not lost. If it registers again while its
   ledgers are being marked, the remaining ones are not marked.
2. A marker is removed when its ledger does not exist, or when every bookie of the ledger is registered and
   has all its entries. If a bookie leaves meanwhile, the marker is created again.

Source: upstream AuditorBookieCheckTask. Upstream leaves the removal of markers to the workers.
"""

import asyncio
import logging
from array import array
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import aclosing
from dataclasses import replace
from heapq import merge
from itertools import batched, groupby, repeat
from operator import itemgetter

from bkctl.autorecovery.auditor.adherence import Placement
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import (
    BkctlError,
    BookieHandleNotAvailableError,
    CorruptDataError,
    MetadataStoreError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.replicas.checker import LedgerChecker, LedgerCheckResult
from bkctl.runtime.tasks import map_concurrently
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, LedgerId, LedgerMetadata

_WRITES_AT_ONCE = 128
_CHECKS_AT_ONCE = 32  # each check queries several bookies

log = logging.getLogger(__name__)


def ledger_bookies(metadata: LedgerMetadata) -> set[BookieId]:
    """Return the bookies of all segments of a ledger."""
    return {bookie_id for segment in metadata.segments for bookie_id in segment.ensemble}


class BookieCheck:
    """Creates and removes under-replication markers. Every coroutine may raise MetadataStoreError."""

    def __init__(
        self, client: BookKeeper, checker: LedgerChecker, placement: Placement | None = None
    ) -> None:
        """With `placement`, a ledger that violates the placement policy keeps its marker too."""
        self._client = client
        self._ledgers = client.metadata.ledgers
        self._underreplication = client.metadata.underreplication
        self._registration = client.metadata.registration
        self.checker = checker
        self._looking = asyncio.Lock()
        self._refreshes = 0
        self._registered: frozenset[BookieId] | None = None  # the result of the last read
        self._placement = placement

    async def registered(self) -> frozenset[BookieId]:
        """Return the currently registered bookies. Callers that arrive during a read share the next one."""
        refreshes = self._refreshes
        async with self._looking:
            if self._refreshes == refreshes or self._registered is None:
                self._refreshes, self._registered = self._refreshes + 1, None
                store = self._client.metadata
                self._registered = (
                    await store.tree.after_sync(store.root, self._registration.sets)
                ).registered
            return self._registered

    async def mark(
        self, spared: Collection[BookieId], on_skipped: Callable[[BookieId], None] = lambda _: None
    ) -> int:
        """Mark each ledger that names a lost bookie other than `spared`. Return how many are new.

        `on_skipped` receives each bookie that is skipped because it is in maintenance or has returned.
        """
        registered = await self.registered()
        lacking: dict[BookieId, array[int]] = {}
        async for group in self._ledgers.scan(_warn_stray_node):
            for ledger_id, metadata in group:
                if isinstance(metadata, LedgerMetadata):
                    for bookie_id in ledger_bookies(metadata) - registered:
                        lacking.setdefault(bookie_id, array("q")).append(ledger_id)
                elif not isinstance(metadata, NoSuchLedgerOnMetadataServerError):
                    log.warning("ledger %d is skipped by the audit: %s", ledger_id, metadata)
        registered = await self.registered()
        if not registered:
            log.warning("no bookie is registered, so the list of bookies may be wrong; no ledger is marked")
            return 0
        if lacking:
            for bookie_id in lacking.keys() & await self._client.metadata.maintenance.excused():
                on_skipped(bookie_id)
                del lacking[bookie_id]
        for bookie_id, of_bookie in list(lacking.items()):
            if bookie_id not in spared and bookie_id not in registered and await self._is_gone(bookie_id):
                log.warning(
                    "bookie %s is lost: %s under-replicated",
                    bookie_id,
                    count_of(len(of_bookie), "ledger is", "ledgers are"),
                )
            else:
                del lacking[bookie_id]
        count, lost = 0, set(lacking)
        for number, batch in enumerate(batched(_by_ledger(lacking), _WRITES_AT_ONCE)):
            if number and (back := lost & await self.registered()):
                log.info("no more ledgers are marked for %s, which has returned", ", ".join(sorted(back)))
                for bookie_id in back:
                    on_skipped(bookie_id)
                if not (lost := lost - back):
                    break
            count += await self.mark_underreplicated(
                (ledger_id, still_lost)
                for ledger_id, bookie_ids in batch
                if (still_lost := [bookie_id for bookie_id in bookie_ids if bookie_id in lost])
            )
        return count

    async def _is_gone(self, bookie_id: BookieId) -> bool:
        try:
            await self._registration.service_info(bookie_id)
        except BookieHandleNotAvailableError:
            return True
        except CorruptDataError:  # its registration exists
            pass
        return False

    async def mark_underreplicated(
        self, found: Iterable[tuple[LedgerId, Collection[BookieId]]], checked_ms: int | None = None
    ) -> int:
        """Mark ledgers as lacking the replicas of the given bookies. Return how many markers changed.

        `checked_ms` is the `seed` of the check that found them, so that `settle` samples the same entries.
        """

        async def mark(ledger_id: LedgerId, bookie_ids: Collection[BookieId]) -> bool:
            try:
                return await self._underreplication.add_missing(ledger_id, bookie_ids, checked_ms or now_ms())
            except CorruptDataError as error:
                log.warning("ledger %d cannot be marked: %s", ledger_id, error)
                return False

        return sum(await map_concurrently(lambda each: mark(*each), found, _WRITES_AT_ONCE))

    async def sweep(self) -> int:
        """Remove the markers of deleted ledgers and of those whose bookies are back. Return how many."""
        registered = await self.registered()

        async def drop(ledger_id: LedgerId) -> bool:
            try:
                return await self.settle(ledger_id) is None
            except MetadataStoreError:
                raise
            except BkctlError as error:
                log.info("ledger %d keeps its under-replication marker: %s", ledger_id, error)
                return False

        dropped = 0
        async with aclosing(self._underreplication.list_marked()) as batches:
            async for ledger_ids in batches:
                obsolete = await self._may_be_obsolete(ledger_ids, registered)
                dropped += sum(await map_concurrently(drop, obsolete, _CHECKS_AT_ONCE))
        return dropped

    async def _may_be_obsolete(
        self, marked: list[LedgerId], registered: frozenset[BookieId]
    ) -> list[LedgerId]:
        markers = await self._underreplication.missing_bookies(marked)
        return [
            ledger_id
            async for group in self._ledgers.read_many([*filter(self._ledgers.can_exist, markers)])
            for ledger_id, found in group
            if isinstance(found, NoSuchLedgerOnMetadataServerError)
            or registered.issuperset(markers[ledger_id])
        ]

    async def settle(self, ledger_id: LedgerId) -> LedgerCheckResult | None:
        """Remove the marker of a fully replicated or deleted ledger, or else return what the ledger lacks.

        Raises BkctlError if that cannot be determined.
        """
        mark, registered = (
            await self._underreplication.read_versioned_marker(ledger_id),
            await self.registered(),
        )
        if mark is None:
            return None
        try:
            metadata = (await self._ledgers.read(ledger_id)).value
        except NoSuchLedgerOnMetadataServerError:
            shards = self._client.metadata.shards
            await shards.require_current("cannot determine whether the ledger was deleted", polling=True)
            await self._underreplication.unmark(ledger_id, mark.version)
            return None
        found = await self.checker.check(ledger_id, metadata, registered, seed=mark.value.ctime_ms or 0)
        if not found.fragments and self._placement is not None:
            found = replace(found, fragments=(await self._placement.moves([metadata]))[0])
        if found.fragments or not await self._underreplication.unmark(ledger_id, mark.version):
            return found
        # The auditor does not rewrite a marker that already names the bookie, so the version misses that.
        if left := ledger_bookies(metadata) - await self.registered():
            await self._underreplication.add_missing(ledger_id, sorted(left), now_ms())
            return found
        log.info("ledger %d is fully replicated", ledger_id)
        return None


def _by_ledger(lacking: Mapping[BookieId, Iterable[int]]) -> Iterator[tuple[LedgerId, list[BookieId]]]:
    """Turn the ascending ledger ids of each bookie into the bookies of each ledger."""
    pairs = merge(*(zip(of_bookie, repeat(bookie_id)) for bookie_id, of_bookie in lacking.items()))
    for ledger_id, group in groupby(pairs, itemgetter(0)):
        yield LedgerId(ledger_id), [bookie_id for _, bookie_id in group]


def _warn_stray_node(path: str) -> None:
    log.warning("%s is not a ledger, although it is in the ledger hierarchy; it is skipped", path)
