"""Finds the ledgers that a bookie may delete, because they were deleted or moved to other bookies.

In case of doubt, nothing is garbage. Invariants:

1. The metadata store must be the bookie's own, and not older than the bookie's data (see `store_guard`). This
   is checked before and after the listing, and before each deletion.
2. The listing is complete, or an error aborts the pass. An empty listing is not trusted in an old cluster
   that has no instance id.
3. Each unlisted ledger is then looked up by its path, and is garbage only if it does not exist. If it does
   exist, it was restored meanwhile, and is kept. If the store still does not list it, the pass is aborted.
4. A ledger that has moved to other bookies is garbage only if they have its entries (see `replica_check`),
   and neither its metadata nor its replication lock changed during that verification.
5. Before the final metadata check, a ledger becomes pending in `Removals`. A later request for its entry
   list ends that stage, and the ledger is kept. A client that restores metadata and then queries the bookies
   therefore never receives a list of entries that are deleted a moment later. There are two pending stages,
   because the searches for both kinds of garbage run concurrently.
6. Each deletion is first recorded durably, so that the bookie does not deny the ledger's entries to a
   recovery if the metadata is rolled back.
7. The final check also requires that deletions are not paused, and that the grace period of this particular
   deletion or move has ended. A fingerprint is read before the lookup that starts a period, and after the
   lookup of the final check, so that it reveals every restore between the two.

Source: upstream ScanAndCompareGarbageCollector, which trusts the listing unless verifyMetadataOnGC is set.
"""

import logging
import zlib
from array import array
from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import compress

import numpy as np
from numpy.typing import NDArray

from bkctl.config.bookie import BookieSettings
from bkctl.errors import (
    CorruptDataError,
    MetadataLostError,
    MetadataSerializationError,
    NoNodeError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.formats.underreplication import lock_path
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.metadata.flat_store import create_missing_parents
from bkctl.metadata.recreation import recreation_counts
from bkctl.metadata.scan import read_nodes
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.tasks import for_each
from bkctl.server.gc.clearance import ClearanceCheck
from bkctl.server.gc.copy_watch import CopyWatch
from bkctl.server.gc.removals import Removal, Removals
from bkctl.server.gc.replica_check import ListingPeers, ReplicaCheck, held_entries
from bkctl.server.gc.schedule import now_s
from bkctl.server.rollback.deletions import Deletions
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.types import LedgerId, LedgerMetadata, Versioned


class GarbagePlan:
    """Computes which local ledgers are missing from a listing of the metadata store.

    Pass every range of the listing to `add_range`, then call `finish`. A truncated or unordered listing would
    make the bookie delete live data, so:

    - ledger ids must ascend strictly, within and across ranges, or the whole listing is rejected;
    - nothing is garbage until the listing has ended without an error;
    - only ledgers that were on the bookie before the listing began are considered.
    """

    def __init__(self, local: NDArray[np.int64]) -> None:
        """`local` holds the ids of the bookie's ledgers, ascending."""
        self._local = local
        self._passed = 0  # number of local ids that the ranges so far have covered
        self._garbage: list[NDArray[np.int64]] = []
        self._last_id = -1

    def add_range(self, ledger_ids: Sequence[LedgerId]) -> None:
        """Add the next range of live ledgers. Raises CorruptDataError unless the ids ascend."""
        listed = np.array(ledger_ids, np.int64)
        before = np.concatenate(([self._last_id], listed[:-1]))
        if wrong := np.flatnonzero(listed <= before).tolist():
            raise CorruptDataError(f"ledger {listed[wrong[0]]} is listed after ledger {before[wrong[0]]}")
        if not listed.size:
            return
        self._last_id = int(listed[-1])
        end = int(np.searchsorted(self._local, self._last_id, "right"))
        self._garbage.append(np.setdiff1d(self._local[self._passed : end], listed, assume_unique=True))
        self._passed = end

    def finish(self) -> NDArray[np.int64]:
        """Return the ids of the garbage ledgers, ascending."""
        return np.concatenate((*self._garbage, self._local[self._passed :]))


_LOCKED_MAX = 32  # starting this many requests takes 1 ms, or 3 ms on a busy machine
_GROUP_LEDGERS_MAX = 256  # share their bulk reads and their final check
_LOCKED_BYTES_MAX = 64 << 20  # small ledgers are verified together, so that they share one durable record

_Ledgers = dict[LedgerId, Versioned[LedgerMetadata]]

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class GcRateLimits:
    """Limits on the garbage collector's reads from the metadata store and from other bookies."""

    reads_per_second: float  # gcMetadataOpRateLimit
    reads_at_once: int  # gcOverreplicatedLedgerMaxConcurrentRequests
    replica_bytes_per_s: int = 50 << 20  # bkctl.integrityBytesPerSecond

    @classmethod
    def of(cls, settings: BookieSettings) -> "GcRateLimits":
        return cls(
            settings.gc_metadata_reads_per_s,
            settings.gc_over_replicated_at_once,
            settings.integrity_bytes_per_s,
        )


class GarbageLedgerFinder:
    """Finds garbage ledgers without deleting them. Every coroutine may raise MetadataStoreError.

    An argument `grace_s` is the length of the grace periods, or None if an operator has ended them.

    Attributes:
        moved_obstacle: Why the last verification has kept a moved replica, or "".
        is_paused: Whether deletions were paused when that was last read.
    """

    def __init__(
        self,
        deletions: Deletions,
        storage: LedgerStorage,
        rate: GcRateLimits,
        peers: ListingPeers | None,
        removals: Removals,
    ) -> None:
        """Without `peers`, over-replicated ledgers are never reported."""
        self._deletions = deletions
        self._guard = deletions.guard
        self._store = self._guard.store
        self._bookie_id = self._guard.bookie_id
        self._storage = storage
        self._peers = peers
        self._removals = removals
        self.copies = CopyWatch(self._store, self._bookie_id, lambda each: storage.ledger(each) is not None)
        self.moved_obstacle = ""
        self.is_paused = False
        self._rate = rate
        self._reads = RateLimiter(rate.reads_per_second)
        self._replica_bytes = RateLimiter(rate.replica_bytes_per_s)
        self._store_is_trusted = False  # by the last listing
        self._locked: set[LedgerId] = set()  # includes the locks whose request or release has failed

    def set_rate(self, rate: GcRateLimits) -> None:
        self._rate = rate
        self._reads.set_rate(rate.reads_per_second)
        self._replica_bytes.set_rate(rate.replica_bytes_per_s)

    async def read_pause(self) -> bool:
        """Update and return `is_paused`."""
        # A lagging server may miss a new pause, or a ledger that was just restored.
        tree, root = self._store.tree, self._store.root
        self.is_paused = await tree.after_sync(root, lambda: are_deletions_paused(tree, root))
        return self.is_paused

    async def find_missing(self, local: NDArray[np.int64]) -> NDArray[np.int64]:
        """Return the ledgers of `local`, and the handed-off ones, that the metadata store does not list.

        `local` must be sorted, and read before the call.

        Raises:
            MetadataLostError: The store is not this bookie's.
            CorruptDataError: The listing is unreliable.
        """
        try:
            plan, listed = await self._list(local)
        except BaseException:
            self._store_is_trusted = False
            raise
        self._store_is_trusted = listed > 0 or self._guard.instance_id is not None
        if local.size and not self._store_is_trusted:
            raise MetadataLostError(
                "the metadata store lists no ledger and has no INSTANCEID: it may be the wrong one"
            )
        return plan.finish()

    async def update_periods(self, ledger_ids: NDArray[np.int64]) -> None:
        """Give each of these ledgers a grace period for its latest deletion, or none if it exists again."""
        absent, fingerprints = array("q"), array("q")
        for group in self._groups(ledger_ids):
            await self._reads.acquire(2)
            found = await self._deletion_fingerprints(group)
            for ledger_id, exists in zip(group, await self._exist(group), strict=True):
                if exists:
                    self._removals.deleted.cancel(ledger_id)
                else:
                    absent.append(ledger_id)
                    fingerprints.append(found[ledger_id])
        self._removals.deleted.begin(absent, fingerprints, now_s())

    async def deleted(
        self, garbage: NDArray[np.int64], local: NDArray[np.int64], grace_s: float | None
    ) -> AsyncGenerator[list[LedgerId]]:
        """Record the deletion of ledgers from `find_missing`, and yield in groups those that pass the check.

        The caller deletes those that are still pending deletion. Groups yielded before an error are still
        garbage. This raises as `find_missing`, and RefusedError if the settings allow no deletions.
        """
        if not garbage.size:
            return
        await self._deletions.record_deleted(garbage, local)
        restored: set[LedgerId] = set()
        try:
            for group in self._groups(garbage):
                await self._reads.acquire(len(group))  # first, so that the checks are recent at the deletion
                self._removals.set_pending(Removal.DELETION_PENDING, group)
                if await self.read_pause():
                    return
                restored.update(await self._find_restored(group))
                yield await self._confirm_deleted([each for each in group if each not in restored], grace_s)
        finally:
            self._removals.set_pending(Removal.DELETION_PENDING, ())
        await self._deletions.forget_handed_off(garbage[~np.isin(garbage, [*restored])])

    async def _find_restored(self, group: list[LedgerId]) -> list[LedgerId]:
        """Return the ledgers that exist again. Raises CorruptDataError if a new listing omits one too."""
        restored = list(compress(group, await self._exist(group)))
        if not restored:
            return []
        unlisted = set(restored)
        async with aclosing(self._store.ledgers.ranges(first=restored[0])) as batches:
            async for ledger_ids in batches:
                unlisted.difference_update(ledger_ids)
                if not unlisted:
                    break
        for ledger_id in restored:
            self._removals.deleted.cancel(ledger_id)
            if ledger_id in unlisted and await self._store.ledgers.exists(ledger_id):
                raise CorruptDataError(f"ledger {ledger_id} is in the metadata store, which did not list it")
        return restored

    async def _confirm_deleted(self, group: list[LedgerId], grace_s: float | None) -> list[LedgerId]:
        if grace_s is not None:
            found, periods = await self._deletion_fingerprints(group), self._removals.deleted
            group = [each for each in group if periods.has_expired(each, found[each], grace_s, now_s())]
        await self._guard.verify()
        return group

    async def _deletion_fingerprints(self, ledger_ids: list[LedgerId]) -> dict[LedgerId, int]:
        counts = await recreation_counts(self._store.tree, self._store.root, ledger_ids)
        return {i: self._fingerprint(i, count) for i, count in zip(ledger_ids, counts, strict=True)}

    def _fingerprint(self, ledger_id: LedgerId, version: int) -> int:
        """Combine a version from the store with the replica's identity, which changes if its id is reused."""
        descriptor = self._storage.ledger(ledger_id)
        identity = None if descriptor is None else descriptor.identity
        return zlib.crc32(identity or b"") << 31 ^ version

    async def _list(self, local: NDArray[np.int64]) -> tuple[GarbagePlan, int]:
        """Compare the local ledgers with a listing of the store. Also return the length of that listing."""
        await self._guard.verify()
        await create_missing_parents(self._store.tree, self._store.root)
        handed_off = self._guard.history.handed_off  # their record is dropped once their metadata is deleted
        plan = GarbagePlan(ascending_ids(local, handed_off) if handed_off.size else local)
        listed = 0
        async for ledger_ids in self._store.ledgers.ranges():
            listed += len(ledger_ids)
            plan.add_range(ledger_ids)
        await self._guard.verify()
        return plan, listed

    async def clear(self, ledger_ids: NDArray[np.int64]) -> tuple[NDArray[np.int64], str]:
        """Return the ledgers whose unindexed records are garbage, and why others are not; see `clearance`."""
        if not self._store_is_trusted:
            return ledger_ids[:0], "the metadata store could not be verified"
        peers = self._peers
        replicas = None if peers is None else ReplicaCheck(self._storage, peers, self._replica_bytes)
        check = ClearanceCheck(self._deletions, self._storage, replicas, self._reads)
        await self._guard.verify()
        for group in self._groups(ledger_ids):
            await self._reads.acquire(len(group))
            for ledger_id, exists in zip(group, await self._exist(group), strict=True):
                await check.examine(ledger_id, exists=exists)
            await self._guard.verify()
        return await check.finish(), check.obstacle

    async def forget_returned(self, local: NDArray[np.int64]) -> None:
        """Drop the record of handed-off ledgers that have been moved back with all their entries.

        A part of a striped ledger is not enough, because older metadata may name another ensemble position.
        """
        handed_off, returned = self._guard.history.handed_off, []
        if not handed_off.size:
            return
        for group in self._groups(np.intersect1d(handed_off, local, assume_unique=True)):
            await self._reads.acquire(len(group))
            for ledger_id, found in (await self._read_closed(group)).items():
                if all(self._bookie_id in each.ensemble for each in found.value.segments):
                    count = found.value.last_entry_id + 1
                    if (await held_entries(self._storage, ledger_id)).searchsorted(count) == count:
                        returned.append(ledger_id)
        if returned:
            await self._deletions.forget_handed_off(np.array(returned, np.int64))

    async def find_moved(self, local: NDArray[np.int64], *, starts_periods: bool) -> dict[LedgerId, int]:
        """Return the length of each closed ledger of `local` whose metadata does not name this bookie."""
        lengths: dict[LedgerId, int] = {}
        fingerprints = array("q")
        if self._peers is None or not self._deletions.may_delete:
            return lengths
        await self._guard.verify()
        for group in self._groups(local):
            await self._reads.acquire(len(group))
            found = await self._elsewhere(group)
            for ledger_id in group:
                if (each := found.get(ledger_id)) is None:
                    self._removals.moved.cancel(ledger_id)
                else:
                    lengths[ledger_id] = each.value.length
                    fingerprints.append(self._fingerprint(ledger_id, each.version))
        if starts_periods:
            self._removals.moved.begin([*lengths], fingerprints, now_s())
        return lengths

    async def over_replicated(
        self, moved: Mapping[LedgerId, int], grace_s: float | None
    ) -> AsyncGenerator[LedgerId]:
        """Yield the ledgers from `find_moved` that other bookies have been verified to hold instead.

        Delete each one that is still pending hand-off, before asking for the next one: until then it is
        locked for replication. A ledger that another process has locked is skipped.
        """
        obstacles: dict[LedgerId, str] = {}
        if self._peers is not None:
            check = ReplicaCheck(self._storage, self._peers, self._replica_bytes)
            for batch in _batches(moved, min(self._rate.reads_at_once, _LOCKED_MAX)):
                async with aclosing(self._verified(batch, check, obstacles, grace_s)) as verified:
                    async for ledger_id in verified:
                        yield ledger_id
                if self.is_paused:
                    break
        self.moved_obstacle = next((f"ledger {i}: {reason}" for i, reason in obstacles.items()), "")
        if obstacles:
            log.warning(
                "%d over-replicated ledgers are kept because their other replicas could not be verified, for"
                " example %s",
                len(obstacles),
                self.moved_obstacle,
            )

    async def _verified(
        self,
        ledger_ids: list[LedgerId],
        check: ReplicaCheck,
        obstacles: dict[LedgerId, str],
        grace_s: float | None,
    ) -> AsyncGenerator[LedgerId]:
        """Lock, verify and record `ledger_ids`, and yield those that may be deleted."""
        await self.release_locks()
        self._removals.set_pending(Removal.HAND_OFF_PENDING, ledger_ids)
        verified: _Ledgers = {}

        async def lock(ledger_id: LedgerId) -> None:
            self._locked.add(ledger_id)  # first, because a request whose reply is lost may succeed
            if not await self._store.underreplication.lock(ledger_id, str(self._bookie_id)):
                self._locked.discard(ledger_id)

        await self._reads.acquire(3 * len(ledger_ids))  # one read before the verification, and two after it
        try:
            await for_each(lock, ledger_ids, _LOCKED_MAX, finish_started=True)
            for ledger_id, found in (await self._elsewhere(sorted(self._locked))).items():
                if not self._has_move_expired(ledger_id, found.version, grace_s):
                    continue
                obstacle = await self._cut_off_entries(ledger_id, found.value) or await check.obstacle(
                    ledger_id, found.value, is_unfinished=await self.copies.is_unfinished(ledger_id)
                )
                if obstacle:
                    obstacles[ledger_id] = obstacle
                else:
                    verified[ledger_id] = found
            if verified := await self._unchanged(verified):
                await self._deletions.record_handed_off([*verified])
            for ledger_id in await self._unchanged(verified):
                yield ledger_id
        finally:
            await self.release_locks()

    async def release_locks(self) -> None:
        """Release the replication locks that this bookie may still hold, because they prevent repairs.

        It must not run concurrently with `over_replicated`.
        """
        if self._locked:
            await for_each(self._unlock, sorted(self._locked), _LOCKED_MAX, finish_started=True)

    def _has_move_expired(self, ledger_id: LedgerId, version: int, grace_s: float | None) -> bool:
        fingerprint = self._fingerprint(ledger_id, version)
        return grace_s is None or self._removals.moved.has_expired(ledger_id, fingerprint, grace_s, now_s())

    async def _cut_off_entries(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> str:
        """Return why entries after the ledger's end must be kept, or "".

        Normally they were never acknowledged. But a restored store does not know the ensemble changes after
        its backup, so its recovery may have closed the ledger before entries that only this bookie has.
        """
        if not self._guard.predates_a_restore(metadata):
            return ""
        held = await held_entries(self._storage, ledger_id)
        if not held.size or held[-1] <= metadata.last_entry_id:
            return ""
        return f"it was restored, and this bookie has entries after its end, up to {held[-1]}"

    async def _unchanged(self, before: _Ledgers) -> _Ledgers:
        """Return the unchanged ledgers whose lock this session holds, or none if a pause has started."""
        tree, root = self._store.tree, self._store.root
        if not before or await self.read_pause():
            return {}
        now = await self._elsewhere([*before])
        locks = await read_nodes(tree, [lock_path(root, ledger_id) for ledger_id in now])
        await self._guard.verify()
        return {
            ledger_id: found
            for (ledger_id, found), lock in zip(now.items(), locks, strict=True)
            if found == before[ledger_id]
            and found.value.created_ms == before[ledger_id].value.created_ms
            and lock is not None
            and lock.stat.owner == tree.session_id
        }

    def _groups(self, ledger_ids: NDArray[np.int64]) -> Iterator[list[LedgerId]]:
        """Split the ids into groups that are read together, and that use at most a second of the rate."""
        size = int(max(1, min(self._rate.reads_at_once, self._rate.reads_per_second, _GROUP_LEDGERS_MAX)))
        for first in range(0, len(ledger_ids), size):
            yield ledger_ids[first : first + size].tolist()

    async def _exist(self, ledger_ids: list[LedgerId]) -> list[bool]:
        """Return whether each ledger exists, even if its metadata is corrupt."""
        return [
            not isinstance(found, NoSuchLedgerOnMetadataServerError)
            async for group in self._store.ledgers.read_many(ledger_ids)
            for _, found in group
        ]

    async def _read_closed(self, ledger_ids: list[LedgerId]) -> _Ledgers:
        """Return the ledgers that exist, are readable and are closed."""
        closed: _Ledgers = {}
        async for ledger_id, found in self._store.ledgers.read_versioned(ledger_ids):
            if isinstance(found, MetadataSerializationError):
                log.warning("ledger %d is kept: its metadata cannot be read: %s", ledger_id, found)
            elif found.value.closed:
                closed[ledger_id] = found
        return closed

    async def _elsewhere(self, ledger_ids: list[LedgerId]) -> _Ledgers:
        """Return the closed ledgers of which no ensemble includes this bookie."""
        return {
            ledger_id: found
            for ledger_id, found in (await self._read_closed(ledger_ids)).items()
            if not any(self._bookie_id in segment.ensemble for segment in found.value.segments)
        }

    async def _unlock(self, ledger_id: LedgerId) -> None:
        try:
            await self._store.underreplication.unlock(ledger_id)
        except NoNodeError:  # it was never created, or vanished with a lost session
            log.debug("the replication lock of ledger %d was gone", ledger_id)
        self._locked.discard(ledger_id)


def _batches(lengths: Mapping[LedgerId, int], count_max: int) -> Iterator[list[LedgerId]]:
    """Batch the ledgers, so that no lock is held long for other ledgers."""
    batch: list[LedgerId] = []
    size_bytes = 0
    for ledger_id, length in lengths.items():
        if batch and (size_bytes + length > _LOCKED_BYTES_MAX or len(batch) == count_max):
            yield batch
            batch, size_bytes = [], 0
        batch.append(ledger_id)
        size_bytes += length
    if batch:
        yield batch
