"""Finds the ledgers of a bookie that are garbage because the metadata store no longer has them.

In doubt, nothing is garbage:

1. The store must have this bookie's cookie, and the instance id must be that of the bookie's directories.
   Both are checked before and after the listing. So a wrong root or a wiped store deletes nothing.
2. The listing is complete, or an error ends the pass. An old cluster without an instance id that lists no
   ledger at all is not believed.
3. Each ledger that is not listed is then looked up by itself, and is garbage only if it does not exist. If it
   does exist, the listing was incomplete, and the pass ends.
4. A ledger that belongs to other bookies is garbage only if these have its entries.
5. Before the last look at the store, a ledger is put into `condemned`. Whoever hears after that which entries
   are here takes it out, and it stays. So somebody who puts metadata back and then asks the bookies is never
   told of entries that go a moment later.

Source: upstream ScanAndCompareGarbageCollector. Differs: upstream trusts the listing, unless
verifyMetadataOnGC is set.
"""

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Collection, Iterator
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import (
    CorruptDataError,
    MetadataLostError,
    MetadataSerializationError,
    NoNodeError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.store import MetadataStore
from bkctl.server.garbage.other_copies import missing_copy
from bkctl.server.garbage.plan import GarbagePlan
from bkctl.server.integrity.check import Peers
from bkctl.types import BookieId, LedgerId, LedgerMetadata

_READS_BEGUN_MAX = 32  # to begin them takes 1 ms, or 3 on a busy machine

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class MetadataRate:
    """The most reads that the metadata store should get."""

    reads_per_second: float  # gcMetadataOpRateLimit
    reads_at_once: int  # gcOverreplicatedLedgerMaxConcurrentRequests


class GarbageLedgers:
    """Asks the metadata store; deletes nothing. Every coroutine may raise MetadataStoreError."""

    def __init__(
        self,
        store: MetadataStore,
        bookie_id: BookieId,
        instance_id: str | None,
        rate: MetadataRate,
        peers: Peers | None = None,
        condemned: set[int] | None = None,
    ) -> None:
        """`instance_id`: the cluster's, as in the cookies of the bookie's directories.

        `peers`: to ask for copies. None: the metadata is believed. `condemned`: the set that the bookie
        takes ledgers out of.
        """
        self._store = store
        self._peers = peers
        self._bookie_id = bookie_id
        self._instance_id = instance_id
        self._condemned = set[int]() if condemned is None else condemned
        self._rate = rate
        self._next_read_s = 0.0

    async def deleted(self, local: NDArray[np.int64]) -> AsyncGenerator[list[LedgerId], None]:
        """Yield the ledgers of `local` that the store does not have, in groups. Delete those still condemned.

        `local` ascends, and must be read before the call. Raises MetadataLostError: this is not the bookie's
        store; CorruptDataError: the listing is doubtful. The groups yielded before an error are garbage all
        the same.
        """
        await self._require_own_store()
        plan = GarbagePlan(local)
        listed = 0
        async for ledger_ids in self._store.ledgers.ranges():
            listed += len(ledger_ids)
            plan.add_range(ledger_ids)
        await self._require_own_store()
        if local.size and not listed and self._instance_id is None:
            raise MetadataLostError(
                "the metadata store lists no ledger and has no INSTANCEID: it may be the wrong one"
            )
        for group in self._groups(plan.finish()):
            self._condemn(group)
            await self._store.tree.sync(self._store.root)  # else it may not know what came back just now
            for ledger_id, exists in zip(group, await asyncio.gather(*map(self._exists, group)), strict=True):
                if exists:
                    raise CorruptDataError(
                        f"ledger {ledger_id} is in the metadata store, which did not list it"
                    )
            yield group

    async def over_replicated(self, local: NDArray[np.int64]) -> AsyncGenerator[LedgerId, None]:
        """Yield closed ledgers of `local` that belong to other bookies only, each locked for replication.
        Delete one if it is still condemned.

        The lock is held until the next ledger is asked for. A ledger that somebody else has locked is
        skipped.
        """
        await self._require_own_store()
        kept: list[str] = []
        failed: set[BookieId] = set()  # bookies that did not answer in this pass
        for group in self._groups(local):
            found = await asyncio.gather(*map(self._elsewhere, group))
            for ledger_id, elsewhere in zip(group, found, strict=True):
                if elsewhere and await self._store.underreplication.lock(ledger_id, str(self._bookie_id)):
                    try:
                        self._condemn([ledger_id])
                        metadata = await self._elsewhere(ledger_id)
                        if metadata is None:
                            continue
                        if self._peers and (
                            lacks := await missing_copy(self._peers, ledger_id, metadata, failed)
                        ):
                            kept.append(f"ledger {ledger_id}: {lacks}")
                        else:
                            yield ledger_id
                    finally:
                        await self._unlock(ledger_id)
        if kept:
            log.warning(
                "%d ledgers of other bookies stay here, too, as those may lack entries: %s",
                len(kept),
                kept[0],
            )

    def _groups(self, ledger_ids: NDArray[np.int64]) -> Iterator[list[LedgerId]]:
        """Those that are read at once. The event loop begins to read all of a group in one step."""
        size = min(self._rate.reads_at_once, _READS_BEGUN_MAX)
        for first in range(0, len(ledger_ids), size):
            yield ledger_ids[first : first + size].tolist()

    def _condemn(self, ledger_ids: Collection[LedgerId]) -> None:
        """These, and no others."""
        self._condemned.clear()
        self._condemned.update(ledger_ids)

    async def _require_own_store(self) -> None:
        """Raises MetadataLostError unless this bookie belongs to the store."""
        instance_id = await read_instance_id(self._store.tree, self._store.root)
        cookie = await self._store.cookies.read(self._bookie_id)
        if cookie is None:
            raise MetadataLostError(
                f"{self._store.root} has no cookie of {self._bookie_id}: it may be the wrong metadata store"
            )
        if not (cookie.value.instance_id or None) == instance_id == self._instance_id:
            raise MetadataLostError(
                f"{self._store.root} is of cluster {instance_id}, the cookie of {self._bookie_id} there of"
                f" {cookie.value.instance_id}, the bookie of {self._instance_id}"
            )

    async def _exists(self, ledger_id: LedgerId) -> bool:
        """As `_read`, whose errors leave cycles of objects: to search 30,000 of them holds the event loop."""
        await self._reserve_read()
        return await self._store.ledgers.exists(ledger_id)

    async def _read(self, ledger_id: LedgerId) -> LedgerMetadata | None:
        """None if there is no such ledger. Raises CorruptDataError if its metadata cannot be read."""
        await self._reserve_read()
        try:
            return (await self._store.ledgers.read(ledger_id)).value
        except NoSuchLedgerOnMetadataServerError:
            return None
        except MetadataSerializationError as exc:
            raise CorruptDataError(f"metadata of ledger {ledger_id} cannot be read: {exc}") from exc

    async def _reserve_read(self) -> None:
        """Wait until one read may begin."""
        now = time.monotonic()
        at = max(self._next_read_s, now)
        self._next_read_s = at + 1 / self._rate.reads_per_second
        if at > now:
            await asyncio.sleep(at - now)

    async def _elsewhere(self, ledger_id: LedgerId) -> LedgerMetadata | None:
        """The metadata, if the ledger is closed and this bookie is in none of its ensembles."""
        try:
            metadata = await self._read(ledger_id)
        except CorruptDataError as exc:
            log.warning("ledger %d stays: %s", ledger_id, exc)
            return None
        if metadata is None or not metadata.closed:
            return None
        here = any(self._bookie_id in segment.ensemble for segment in metadata.segments)
        return None if here else metadata

    async def _unlock(self, ledger_id: LedgerId) -> None:
        try:
            await self._store.underreplication.unlock(ledger_id)
        except NoNodeError:  # it vanished with a lost session
            log.debug("the replication lock of ledger %d was gone", ledger_id)
