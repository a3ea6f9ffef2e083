"""Protects a bookie's data from a metadata store that has gone back in time.

The bookie raises its *generation* in the store and then records it on disk: at each start, soon after it
receives a new ledger, and before it deletes ledgers. A store with a lower generation may therefore lack
ledgers that the bookie holds, or name the bookie for ledgers that it has deleted. The bookie does not run on
such a store, unless an operator has restored or accepted it. In that case, before it serves,

- it *retains* the ledgers that the store does not know, or whose id the store has reused. It neither deletes
  nor serves them until an operator releases them;
- it moves the store's id counter past its ledgers;
- it puts an unclosed ledger in limbo if it has deleted its replica, or has lost a directory since the store
  was current, so that it never denies an acknowledged entry to a recovery.

Raising the generation for new ledgers is rate-limited, so a copy of the store that is only seconds older than
a crash can have the current generation. The id counter covers that case: see `_retain_unconfirmed`.

In a sharded store, the generation is on every shard, and the store counts as older if any shard is; see
`formats.shard_witnesses`.

Source: none. Upstream trusts any store that has its cookie and instance id.
"""

import asyncio
import logging
import time
from array import array
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from bkctl.errors import (
    BkctlError,
    BookieExitCode,
    BookieStartError,
    CorruptDataError,
    MetadataLostError,
    NoSuchLedgerOnMetadataServerError,
    RefusedError,
)
from bkctl.formats.bookie_history import RESTORE_IDS_MAX, GenerationRecord, owner_of
from bkctl.formats.ledger_identity import MIXED, identity_of, is_same
from bkctl.formats.service_uri import Driver
from bkctl.metadata.api import SessionState, Sharding
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.generations import Generations, StoredGeneration
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.batches import batched
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import now_ms
from bkctl.server.gc.replica_check import held_entries
from bkctl.server.integrity.preboot_check import (
    LossAction,
    apply_loss_action,
    master_key_of,
    read_all_ledgers,
)
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in
from bkctl.storage.store_history import LedgerIdArray, StoreHistory
from bkctl.types import BookieId, LedgerId, LedgerMetadata

log = logging.getLogger(__name__)

_RAISE_INTERVAL_S = 5.0  # minimum interval for new ledgers, after a burst of _RAISE_BURST
_RAISE_BURST = 20
_RETRY_S = 1.0
_CLOSE_TIMEOUT_S = 5.0
_POLL_S = 0.25  # unlike ZooKeeper, SQLite and a shard can go back in time without a reconnect
_NEAR_COUNTER = 50_000  # an id that is further above the store's counter was chosen by a client
_ID_MARGIN = 1_000  # ids that the store may have generated since the bookie last read its counter
_LEDGERS_AT_ONCE = 256  # before yielding to the event loop
_NEVER_MS = (1 << 63) - 1


class OlderStoreError(BookieStartError):
    """The metadata store is older than the bookie's data."""

    def __init__(self, message: str) -> None:
        super().__init__(message, BookieExitCode.METADATA)


@dataclass(frozen=True, slots=True)
class CheckedStore:
    """A metadata store that is not older than the bookie's data, or that an operator has accepted.

    Attributes:
        instance_id: The cluster's, as in the cookies of the bookie's directories.
        record: The bookie's last generation.
        restored: Whether the store was restored or accepted since that generation.
        missed_a_restore: Whether the disks have gone back, and so have lost the ids of the retained ledgers.
        repeats_an_empty_start: Whether a start with empty disks has failed before its first generation. The
            store may since have gone back unnoticed, and name the bookie for further ledgers.
    """

    store: MetadataStore
    bookie_id: BookieId
    instance_id: str | None
    history: StoreHistory
    generations: Generations
    record: GenerationRecord
    restored: bool
    missed_a_restore: bool
    repeats_an_empty_start: bool


async def check_store(
    store: MetadataStore,
    bookie_id: BookieId,
    instance_id: str | None,
    history: StoreHistory,
    pool: Executor,
    *,
    empty: bool,
) -> CheckedStore:
    """Reject a store that is older than the bookie's data, before the bookie first uses ledger metadata.

    `empty` means that a directory starts empty or stale. Raises as `StoreGuard`.
    """
    await store.tree.sync(store.root)
    generations, owner = (
        Generations(store.tree, store.root, store.layout.manager),
        owner_of(bookie_id, instance_id),
    )
    record = history.record or GenerationRecord(owner, False, time.time_ns())
    repeats = record.began_empty and not record.generation and not empty
    if record.owner != owner:  # the bookie was renamed
        record = replace(record, owner=owner, generation=0)
    restored = missed_a_restore = False
    stored = await generations.read(bookie_id)
    is_behind = stored.is_behind(record.generation)
    if is_behind or not record.generation:
        restored = await _is_restored(generations, record)
    if is_behind and not restored:
        raise await _refuse(generations, bookie_id, record, stored)
    if empty:
        missed_a_restore = await _is_restored(generations, record)
        record = replace(record, began_empty=True, incarnation=time.time_ns())
        await run_in(pool, history.save_record, record, on_cancel=Cancel.WAIT)
    return CheckedStore(
        store, bookie_id, instance_id, history, generations, record, restored, missed_a_restore, repeats
    )


async def _is_restored(generations: Generations, record: GenerationRecord) -> bool:
    return await generations.restore_id() not in (None, *record.restore_ids)


async def _refuse(
    generations: Generations, bookie_id: BookieId, record: GenerationRecord, stored: StoredGeneration
) -> OlderStoreError:
    """Record the rejection for `health` and `gc accept-store`, and return the error for the operator."""
    with suppress(BkctlError):
        await generations.refuse(bookie_id, record.next_ledger_id + _ID_MARGIN)
    expected = max(record.generation, stored.number)
    what = "the metadata store" if stored.sharding is None else "a shard of the metadata store"
    return OlderStoreError(
        f"{what} is older than the data of {bookie_id} (generation {stored.oldest},"
        f" expected {expected}), so it may lack ledgers and reuse their ids; nothing was"
        " deleted; bring back the current store, or run 'bkctl gc accept-store' and start the bookie"
    )


class StoreGuard:
    """Detects a rollback of the metadata store, and reconciles the bookie with a restored store.

    Call `resume` before the bookie serves, and then `run`. Every coroutine may raise MetadataStoreError,
    CorruptDataError, OSError or OlderStoreError. A cancelled one waits for its thread, so that two writes of
    the same file never overlap.

    Args:
        flush: Makes the storage's changes durable.
        commit_labels: Makes a rollback of one volume detectable, before the others rely on its history.
        on_raised: Is called after the generation was raised in the store.
    """

    def __init__(
        self,
        checked: CheckedStore,
        storage: LedgerStorage,
        *,
        checks_first_adds: bool,
        deletes_on_oxia: bool,
        flush: Callable[[], Awaitable[None]],
        delete_ledger: Callable[[int], None],
        commit_labels: Callable[[], Awaitable[None]],
        on_raised: Callable[[], None],
    ) -> None:
        self.store = checked.store
        self.bookie_id = checked.bookie_id
        self.instance_id = checked.instance_id
        self.history = checked.history
        self.generations = checked.generations
        # Ledgers with records in an entry log that neither the index nor a restored store knows.
        self.unindexed: set[int] = set()
        self._checked = checked
        self._record = checked.record  # ahead of the history's while the disk cannot be written
        self._storage = storage
        self._pool = storage.shared_pool
        self._checks_first_adds = checks_first_adds
        self._deletes_on_oxia = deletes_on_oxia
        self._flush = flush
        self._delete_ledger = delete_ledger
        self._commit_labels = commit_labels
        self._on_raised = on_raised
        self._lock = asyncio.Lock()
        self._wake = asyncio.Event()
        self._raise_wanted = False
        self._reconnected = False
        self._older: OlderStoreError | None = None
        self._newest_ledger_id = -1
        self._sharding: Sharding | None = None  # at the last generation
        self._new_ledgers: set[int] = set()  # since then, in a sharded store
        self._raised_s: float | None = None  # the event loop's time after the last generation
        self._restore_id: int | None = None
        self._restored_ms = 0  # when that restore ended, on the store's clock

    # -- start -------------------------------------------------------------------------------------

    async def resume(self) -> None:
        """Reconcile the replayed storage with the store."""
        self.store.tree.on_session(self._session_changed)
        local = await run_in(self._pool, self._storage.ledger_ids, on_cancel=Cancel.WAIT)
        near = max(self._record.next_ledger_id, await self.generations.next_ledger_id()) + _NEAR_COUNTER
        self._newest_ledger_id = int(local[local < near].max(initial=-1))
        if self._checked.restored:
            await self._adopt_restored_store(local)
            await self._commit_labels()  # after the next generation, no start repeats the adoption
            stored = await self.generations.read(self.bookie_id)
        else:
            stored = await self._verified_generation()
            await self._retain(await self._still_retained(local))
            await self._retain_unconfirmed()
            await self._retain_unproven(stored)
            if self._checked.repeats_an_empty_start:
                ledgers = read_all_ledgers(self.store.ledgers)
                await self._put_in_limbo({i: m async for i, m in ledgers if m and self._is_open_here(m)})
            if self._checked.missed_a_restore:
                known = [ledger_id async for ledger_id, _ in read_all_ledgers(self.store.ledgers)]
                await self.add_retained(np.setdiff1d(local, known))
        if not await self._raise_generation(stored):
            await self._advance()
        # Last, because a crash before the new generation must find the store's old incarnation again.
        await self._publish_incarnation()
        await self.generations.clear_refusal(self.bookie_id)

    async def _still_retained(self, local: LedgerIdArray) -> LedgerIdArray:
        """Return the ledgers that must stay retained.

        A retention ends if the store has the same ledger again, or if the index lacks the ledger and its id
        is in use again. The index alone does not decide, because it may be stale, or be rebuilt later.
        """
        unindexed = np.setdiff1d(self.history.retained, local, assume_unique=True).tolist()
        reused = [ledger_id for ledger_id in unindexed if await self.store.ledgers.exists(ledger_id)]
        return np.setdiff1d(self.history.retained, [*reused, *await self._returned()], assume_unique=True)

    async def _returned(self) -> list[int]:
        """Return the retained ledgers that the store has again, as their identity proves.

        An undo brings a ledger back, and so does a rollback to a state before its deletion.
        """
        identities: dict[LedgerId, bytes] = {}
        for ledger_id in filter(self.store.ledgers.can_exist, map(LedgerId, self.history.retained.tolist())):
            directory = self._storage.directory_for(ledger_id)
            descriptor = directory.retained.get(ledger_id) or directory.ledgers.get(ledger_id)
            if descriptor is not None and descriptor.identity:
                identities[ledger_id] = descriptor.identity
        return [
            ledger_id
            async for group in self.store.ledgers.read_many([*identities])
            for ledger_id, found in group
            if isinstance(found, LedgerMetadata) and is_same(identities[ledger_id], identity_of(found))
        ]

    async def _publish_incarnation(self) -> None:
        if await self.generations.incarnation(self.bookie_id) != self._record.incarnation:
            await self.generations.set_incarnation(self.bookie_id, self._record.incarnation)

    async def _adopt_restored_store(self, local: LedgerIdArray) -> None:
        record, history = self._record, self.history
        predates_a_loss = await self._loss_test()
        # Without a generation, no time is known.
        restored_ms = await self.cookie_created_ms() if record.generation else _NEVER_MS
        known_ms = max(record.raised_ms, restored_ms)
        known_if_retained_ms = max(record.retained_since_ms, restored_ms)
        retained_before = set(history.retained.tolist())
        current = await self.generations.current_shards(self.bookie_id, record.generation)
        known, incomplete = array("q"), dict[LedgerId, LedgerMetadata]()
        async for ledger_id, metadata in read_all_ledgers(self.store.ledgers):
            since_ms = known_if_retained_ms if ledger_id in retained_before else known_ms
            if current and ledger_id not in retained_before and self._is_named(metadata):
                # A shard that has not gone back rightly has ledgers that are younger than the generation.
                since_ms = _NEVER_MS if self.store.ledgers.is_in(ledger_id, current) else since_ms
            if metadata is not None and self._is_reused(ledger_id, metadata, since_ms):
                continue
            known.append(ledger_id)
            if metadata is None or not self._is_open_here(metadata):
                continue
            if predates_a_loss(ledger_id) or history.was_handed_off(ledger_id) or history.deleted(ledger_id):
                incomplete[ledger_id] = metadata
        log.warning("the metadata store was restored; %d unclosed ledgers are in limbo here", len(incomplete))
        await self._put_in_limbo(incomplete)
        if record.generation and not retained_before:
            self._record = replace(record, retained_since_ms=known_ms)
        await self._retain(np.setdiff1d(local, known, assume_unique=True))
        await self.generations.skip_lost_ids(max(record.next_ledger_id, self._newest_ledger_id + 1))

    def _is_named(self, metadata: LedgerMetadata | None) -> bool:
        return metadata is not None and any(self.bookie_id in each.ensemble for each in metadata.segments)

    def _is_open_here(self, metadata: LedgerMetadata) -> bool:
        return not metadata.closed and self.bookie_id in metadata.last_segment.ensemble

    async def _put_in_limbo(self, ledgers: Mapping[LedgerId, LedgerMetadata]) -> None:
        for ledger_id, metadata in ledgers.items():
            apply_loss_action(self._storage, ledger_id, LossAction.FENCED, master_key_of(metadata))
        if ledgers:
            await run_in(self._pool, self._storage.set_needs_integrity_check, True, on_cancel=Cancel.WAIT)
            await self._flush()

    async def _loss_test(self) -> Callable[[LedgerId], bool]:
        """Return a test for whether a ledger's metadata may be from before the bookie lost a directory."""
        record = self._record
        if not record.began_empty:
            return lambda _ledger_id: False
        is_earlier = await self.generations.incarnation(self.bookie_id) != record.incarnation
        if witnesses := await self.generations.witnesses_by_shard(self.bookie_id):
            later = [shard for shard, each in witnesses.items() if each.incarnation == record.incarnation]
            stored = await self.generations.read(self.bookie_id)
            if not is_earlier and stored.number >= record.generation:
                later += stored.unproven  # splits have created these since that generation
            return lambda ledger_id: not self.store.ledgers.is_in(ledger_id, later)
        return lambda _ledger_id: is_earlier

    async def cookie_created_ms(self) -> int:
        """Return when the store created the bookie's cookie, which a restore does after the ledgers."""
        return (await self.store.tree.get(f"{self.store.root}/cookies/{self.bookie_id}")).stat.ctime_ms

    def _is_reused(self, ledger_id: int, metadata: LedgerMetadata, since_ms: int) -> bool:
        """Return whether the bookie can hold only another ledger with this id.

        If the identity does not decide that, it is true of a node that the store created after `since_ms`.
        """
        descriptor = self._storage.ledger(ledger_id)
        same = None if descriptor is None else is_same(descriptor.identity, identity_of(metadata))
        return (metadata.created_ms or 0) > since_ms if same is None else not same

    async def _retain_unconfirmed(self) -> None:
        """Retain the ledgers that arrived after the last generation, if the store never generated their ids.

        Either the store has gone back by a few seconds, or a client chose the id and deleted the ledger.
        A bookie that does not check first adds cannot tell, because its ledgers need not have had metadata.
        In a sharded store, the counter says nothing about other shards, so every such ledger that is missing
        is retained, even if a client has deleted it.
        """
        first, next_id = self._record.newest_ledger_id + 1, await self.generations.next_ledger_id()
        newest, is_sharded = self._newest_ledger_id, self.store.tree.sharding is not None
        if not self._checks_first_adds or not self._record.generation:
            return
        if first > newest and not self._new_ledgers:
            return
        local = await run_in(self._pool, self._storage.ledger_ids, on_cancel=Cancel.WAIT)
        lost = await self.generations.lost_ids()  # another process may have advanced the counter already
        recent = sorted(self._new_ledgers.union(local[(local >= first) & (local <= newest)].tolist()))
        ungenerated = {each for each in recent if each >= next_id or any(each in ids for ids in lost)}
        unknown = await self._retain_missing(recent if is_sharded else sorted(ungenerated))
        # The counter's shard can also go back alone, and would then repeat the ids of existing ledgers.
        if in_use := [each for each in (ungenerated if is_sharded else unknown) if each <= newest]:
            await self.generations.skip_lost_ids(max(in_use) + 1)

    async def _retain_unproven(self, stored: StoredGeneration) -> None:
        """Retain the missing ledgers of the shards that have no witness, because those may have lost keys."""

        def in_those_shards() -> list[int]:
            local = self._storage.ledger_ids().tolist()
            return [each for each in local if self.store.ledgers.is_in(each, stored.unproven)]

        if stored.unproven:
            await self._retain_missing(await run_in(self._pool, in_those_shards, on_cancel=Cancel.WAIT))

    async def _retain_missing(self, ledger_ids: Sequence[int]) -> list[int]:
        """Retain and return the ledgers that have entries here, but no metadata or that of another ledger."""
        missing: list[int] = []
        stored = [LedgerId(each) for each in ledger_ids if self._storage.ledger(each) is not None]
        async for group in self.store.ledgers.read_many([*filter(self.store.ledgers.can_exist, stored)]):
            for ledger_id, found in group:
                if isinstance(found, LedgerMetadata):
                    is_missing = self._is_reused(ledger_id, found, _NEVER_MS)
                else:
                    is_missing = isinstance(found, NoSuchLedgerOnMetadataServerError)
                if is_missing and (await held_entries(self._storage, ledger_id)).size:
                    missing.append(ledger_id)
        if missing:
            await self.add_retained(np.array(missing, np.int64))
        return missing

    async def retain_mixed(self, ledger_ids: LedgerIdArray) -> None:
        """Retain ledgers whose entries may belong to several ledgers with the same id."""
        for descriptor in filter(None, map(self._storage.ledger, ledger_ids.tolist())):
            descriptor.directory.set_identity(descriptor, MIXED)
        await self._flush()  # first, because a matching identity would end the retention at the next start
        await self.add_retained(ledger_ids)

    async def add_retained(self, ledger_ids: LedgerIdArray) -> None:
        """Retain these ledgers too."""
        await self._retain(ascending_ids(self.history.retained, ledger_ids))

    async def _retain(self, ledger_ids: LedgerIdArray) -> None:
        """Make `ledger_ids` the retained ledgers of the directories that are in service."""
        before = self.history.retained
        offline = [self._storage.directory_for(ledger_id).offline for ledger_id in before.tolist()]
        ledger_ids = ascending_ids(ledger_ids, before[np.array(offline, np.bool_)])
        if not np.array_equal(ledger_ids, self.history.retained):
            await run_in(self._pool, self.history.save_retained, ledger_ids, on_cancel=Cancel.WAIT)
        if not ledger_ids.size:
            return
        cached = False
        for ledger_id in ledger_ids.tolist():
            directory = self._storage.directory_for(ledger_id)
            cached |= ledger_id in directory.active.last_entry
            directory.retain_ledger(ledger_id)
        log.warning(
            "%d ledgers that the metadata store does not know, from %d to %d, are retained but not served;"
            " 'bkctl gc release %s --dry-run' lists them",
            len(ledger_ids), ledger_ids[0], ledger_ids[-1], self.bookie_id,
        )  # fmt: skip
        if cached:  # reads from the write cache do not look the ledger up
            await self._flush()

    # -- while the bookie runs ---------------------------------------------------------------------

    async def run(self) -> None:
        """Check the store after each interruption, and raise the generation for new ledgers.

        It ends only with OlderStoreError, on which the bookie must stop.
        """
        loop = asyncio.get_running_loop()
        is_sqlite = self.store.uri.driver is Driver.SQLITE
        next_raise_s = -float("inf")
        while True:
            self._wake.clear()
            sharding = self.store.tree.sharding
            wait_s = poll_s = _POLL_S if is_sqlite or sharding is not None else None
            is_interrupted = self._reconnected or sharding != self._sharding
            try:
                if is_interrupted or (self._raise_wanted and loop.time() >= next_raise_s):
                    burst_start_s = loop.time() - _RAISE_BURST * _RAISE_INTERVAL_S
                    next_raise_s = max(next_raise_s, burst_start_s) + _RAISE_INTERVAL_S
                    await self.advance()
                elif is_sqlite or self._older is not None:
                    await self._poll()
            except OlderStoreError:
                raise
            except (BkctlError, OSError) as error:
                log.debug("cannot check the generation in the metadata store: %s", error)
                next_raise_s, wait_s = min(next_raise_s, loop.time()), _RETRY_S
            else:
                if self._raise_wanted:
                    wait_s = min(poll_s or _RAISE_INTERVAL_S, next_raise_s - loop.time())
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._wake.wait()

    async def close(self) -> None:
        """Raise the generation for the latest ledgers, if the store and the disks respond in time."""
        # The shutdown cancels `run`, possibly between the update of the store and that of the disk.
        pending = self._raise_wanted or self._lock.locked() or self.history.record != self._record
        if pending and self.store.tree.session_state is SessionState.CONNECTED:
            advancing = asyncio.ensure_future(self.advance())
            await asyncio.wait([advancing], timeout=_CLOSE_TIMEOUT_S)
            if not advancing.cancel():  # a cancelled task is not awaited, because its write may hang
                with suppress(BkctlError, OSError):
                    advancing.result()

    def note_new_ledger(self, ledger_id: int) -> None:
        """Raise the generation soon, because a request is creating this ledger."""
        if self._newest_ledger_id < ledger_id < self._record.next_ledger_id + _NEAR_COUNTER:
            self._newest_ledger_id = ledger_id
        if self._sharding is not None:
            self._new_ledgers.add(ledger_id)
        if not self._raise_wanted:
            self._raise_wanted = True
            self._wake.set()

    def _session_changed(self, state: SessionState) -> None:
        self._reconnected = True
        if state is SessionState.CONNECTED:
            self._wake.set()

    async def _poll(self) -> None:
        expected = self._record.generation
        if self._older is not None or await self.generations.generation(self.bookie_id) < expected:
            await self.verify()

    async def verify(self) -> None:
        """Require that the store is the bookie's own, and not older than the bookie's data.

        Raises MetadataLostError for another store, and OlderStoreError, which also ends `run`.
        """
        async with self._lock:
            await self._verified_generation()

    async def advance(self) -> None:
        """Verify the store, and raise the generation, so that every earlier copy of the store is detected."""
        async with self._lock:
            await self._advance()

    async def _advance(self) -> None:
        while True:
            new_ledgers = set(self._new_ledgers)
            if await self._raise_generation(await self._reconciled_generation()):
                self._new_ledgers -= new_ledgers
                return

    async def _reconciled_generation(self) -> StoredGeneration:
        """Verify the store, and retain the ledgers whose loss its generation could not reveal."""
        reconnected, self._reconnected = self._reconnected, False
        try:
            stored = await self._verified_generation()
            if reconnected or stored.sharding != self._sharding:
                await self._retain_unconfirmed()
                await self._publish_incarnation()
            await self._retain_unproven(stored)
        except BaseException:
            self._reconnected |= reconnected
            raise
        return stored

    async def _verified_generation(self) -> StoredGeneration:
        if self._older is not None:
            raise OlderStoreError(str(self._older))
        store = self.store
        await store.tree.sync(store.root)
        instance_id = await read_instance_id(store.tree, store.root)
        cookie = await store.cookies.read(self.bookie_id)
        if cookie is None:
            raise MetadataLostError(
                f"{store.root} has no cookie of {self.bookie_id}: it may be the wrong metadata store"
            )
        if not (cookie.value.instance_id or None) == instance_id == self.instance_id:
            raise MetadataLostError(
                f"{store.root} belongs to cluster {instance_id}, the cookie of {self.bookie_id} in it to"
                f" {cookie.value.instance_id}, and the bookie to {self.instance_id}; check"
                " metadataServiceUri"
            )
        stored = await self.generations.read(self.bookie_id)
        await store.migration.require_authoritative()  # after the reads that a deletion rests on
        if stored.is_behind(self._record.generation):
            if await _is_restored(self.generations, self._record):
                self._older = OlderStoreError(
                    "the metadata store was replaced by an older one while the bookie ran; start it again"
                )
            else:
                self._older = await _refuse(self.generations, self.bookie_id, self._record, stored)
            self._wake.set()
            raise OlderStoreError(str(self._older))
        return stored

    async def _raise_generation(self, stored: StoredGeneration) -> bool:
        """Raise the generation. Return False, and record nothing, if a shard has changed meanwhile."""
        record, newest_ledger_id, self._raise_wanted = self._record, self._newest_ledger_id, False
        generation = max(stored.newest, record.generation) + 1
        try:
            if not record.generation:  # new disks must not repeat a number whose node a shard has lost
                witnesses = (await self.generations.witnesses_by_shard(self.bookie_id)).values()
                generation = max([generation, *(each.generation + 1 for each in witnesses)])
            next_ledger_id = await self.generations.next_ledger_id()
            restore_id = await self.generations.restore_id()
            if restore_id != self._restore_id:
                self._restored_ms = max(await self.generations.restored_ms(), await self.cookie_created_ms())
                self._restore_id = restore_id
            raised_ms = await self.generations.replace(self.bookie_id, stored, generation, record.incarnation)
        except BaseException:
            self._raise_wanted = True
            raise
        if self.store.tree.sharding != stored.sharding:
            self._raise_wanted = True
            return False
        self._sharding = stored.sharding
        self._on_raised()
        restore_ids = record.restore_ids
        if restore_id is not None and restore_id not in restore_ids:
            restore_ids = (*restore_ids, restore_id)[-RESTORE_IDS_MAX:]
        self._raised_s = asyncio.get_running_loop().time()
        self._record = replace(
            record,
            generation=generation,
            raised_ms=raised_ms,
            next_ledger_id=next_ledger_id,
            newest_ledger_id=newest_ledger_id,
            restore_ids=restore_ids,
        )
        try:
            await run_in(self._pool, self.history.save_record, self._record, on_cancel=Cancel.WAIT)
        except OSError as error:  # a bookie with a full disk must still start and serve reads
            log.warning("cannot record the generation of the metadata store: %s", error)
        return True

    # -- directories that go offline or online -----------------------------------------------------

    async def adopt_directory(
        self, directory: DirectoryStorage, number: int, gone: LedgerIdArray, unknown: LedgerIdArray
    ) -> None:
        """Record that the directory at position `number` has lost data, before it serves again.

        `gone` are the lost ledgers that it will not restore. `unknown` are those that it holds although the
        store does not know them. They are retained, because the store may have gone back in the meantime.
        """
        history = self.history
        async with self._lock:
            self._record = replace(self._record, began_empty=True, incarnation=time.time_ns())
            await self._advance()
            await run_in(self._pool, history.save_record, self._record, on_cancel=Cancel.WAIT)
            await self._publish_incarnation()
            if gone.size:
                await run_in(self._pool, history.add_handed_off, gone, on_cancel=Cancel.WAIT)
            elsewhere = history.retained[history.retained % len(self._storage.directories) != number]
            if not np.array_equal(retained := ascending_ids(elsewhere, unknown), history.retained):
                await run_in(self._pool, history.save_retained, retained, on_cancel=Cancel.WAIT)
        await self._commit_labels()
        for ledger_id in unknown.tolist():
            directory.retain_ledger(ledger_id)

    @property
    def raised_ms(self) -> int:
        """When the generation was last raised, on the store's clock."""
        return self._record.raised_ms

    def store_time_ms(self) -> int:
        """Return a lower bound on the time of the store's clock, without asking the store."""
        elapsed_s = 0 if self._raised_s is None else asyncio.get_running_loop().time() - self._raised_s
        return self._record.raised_ms + int(elapsed_s * 1000)

    async def save_pending(self) -> None:
        """Record the generation if a failed directory has prevented that."""
        async with self._lock:
            if self.history.record != self._record:
                with suppress(OSError):  # the next generation retries
                    await run_in(self._pool, self.history.save_record, self._record, on_cancel=Cancel.WAIT)

    async def copy_history(self, current: Path) -> None:
        """Write the store history to a directory that is about to come online."""
        async with self._lock:
            await run_in(self._pool, self.history.copy_to, current, on_cancel=Cancel.WAIT)

    # -- deletions ---------------------------------------------------------------------------------

    @property
    def may_delete(self) -> bool:
        """Whether ledgers may be deleted. If not, recording their deletion raises RefusedError."""
        return self._deletes_on_oxia or not self.store.tree.is_flat

    def predates_a_restore(self, metadata: LedgerMetadata) -> bool:
        """Return whether the ledger may be older than a restore or an acceptance of the store.

        The age of its node shows that. The writer's time adds the ledgers that an undo has recreated since.
        """
        restored_ns = max(self._record.restore_ids, default=0)  # these ids are times
        has_older_node = 0 < (metadata.created_ms or 0) <= self._restored_ms
        return has_older_node or (metadata.ctime_ms or 0) * 1_000_000 < restored_ns

    async def record_deleted(self, ledger_ids: LedgerIdArray, local: LedgerIdArray) -> None:
        """Record the upcoming deletion of ledgers that the store does not have. `local` lists all ledgers."""
        await self._record_removal(self.history.add_deleted, ledger_ids, local)

    async def record_handed_off(self, ledger_ids: Sequence[int]) -> None:
        """Record the upcoming deletion of the local replicas of ledgers that still exist."""
        await self._record_removal(self.history.add_handed_off, np.array(ledger_ids, np.int64))

    async def forget_handed_off(self, ledger_ids: LedgerIdArray) -> None:
        """Drop the record of ledgers that were recorded as deleted, or that are complete here again."""
        async with self._lock:
            await run_in(self._pool, self.history.remove_handed_off, ledger_ids, on_cancel=Cancel.WAIT)

    async def _record_removal(
        self, save: Callable[..., None], ledger_ids: LedgerIdArray, *more: object
    ) -> None:
        if not self.may_delete:
            raise RefusedError(
                f"the entries of {count_of(len(ledger_ids), 'unused ledger')} are kept, because of"
                " bkctl.oxiaDeleteLedgers=false; set bkctl.oxiaDeleteLedgers=true to delete them"
            )
        ledger_ids = await self._without_empty(ledger_ids)
        async with self._lock:
            await self._advance()
            if self.history.record != self._record:
                await run_in(self._pool, self.history.save_record, self._record, on_cancel=Cancel.WAIT)
            if ledger_ids.size:
                await run_in(self._pool, save, ledger_ids, *more, on_cancel=Cancel.WAIT)
        await self._commit_labels()

    async def _without_empty(self, ledger_ids: LedgerIdArray) -> LedgerIdArray:
        """Leave out the ledgers that never had an entry here, so that an empty ledger stays recoverable."""

        def unindexed() -> list[LedgerDescriptor]:
            unflushed: dict[DirectoryStorage, list[LedgerDescriptor]] = {}
            for descriptor in filter(None, map(self._storage.ledger, map(int, ledger_ids))):
                if not descriptor.limbo and descriptor.flushed_entry_id < 0:
                    unflushed.setdefault(descriptor.directory, []).append(descriptor)
            found: list[LedgerDescriptor] = []
            for directory, descriptors in unflushed.items():
                with suppress(OSError):  # the directory has gone offline
                    for batch in batched(descriptors, _LEDGERS_AT_ONCE):
                        found += directory.read_pool.call(_without_indexed, batch)
            return found

        empty = array("q")
        for position, descriptor in enumerate(await run_in(self._pool, unindexed, on_cancel=Cancel.WAIT), 1):
            ledger_id = descriptor.ledger_id
            if descriptor.directory.cached_last_entry(ledger_id) < 0 and not self.history.was_handed_off(
                ledger_id
            ):
                empty.append(ledger_id)
            if position % _LEDGERS_AT_ONCE == 0:
                await asyncio.sleep(0)
        return np.setdiff1d(ledger_ids, empty, assume_unique=True)

    @property
    def releasable(self) -> LedgerIdArray:
        """The ledgers whose entries are kept until an operator releases them."""
        unindexed = array("q", (each for each in self.unindexed if self._storage.ledger(each) is None))
        return ascending_ids(self.history.retained, unindexed)

    async def release(self, count: int) -> None:
        """Delete the `releasable` ledgers, but serve those that the store has again.

        Raises RefusedError unless there are `count` of them.
        """
        ledger_ids, releasable = self.history.retained, self.releasable
        if len(releasable) != count:
            raise RefusedError(
                f"{self.bookie_id} now retains {count_of(len(releasable), 'ledger')}, not {count:,}"
            )
        if (unindexed := np.setdiff1d(releasable, ledger_ids, assume_unique=True)).size:
            await self.record_deleted(
                unindexed, await run_in(self._pool, self._storage.ledger_ids, on_cancel=Cancel.WAIT)
            )
            self.unindexed.difference_update(unindexed.tolist())
        returned = set(await self._returned())
        # The garbage collector finds out which of the others exist.
        await self.record_handed_off([each for each in ledger_ids.tolist() if each not in returned])
        await self._mark_needed(ledger_ids)
        for position, ledger_id in enumerate(ledger_ids.tolist(), 1):
            if self._storage.directory_for(ledger_id).end_retention(ledger_id) and ledger_id not in returned:
                self._delete_ledger(ledger_id)
            if position % _LEDGERS_AT_ONCE == 0:
                await asyncio.sleep(0)
        await self._flush()
        async with self._lock:
            remaining = np.setdiff1d(self.history.retained, ledger_ids, assume_unique=True)
            await run_in(self._pool, self.history.save_retained, remaining, on_cancel=Cancel.WAIT)
        log.warning(
            "an operator released %d retained ledgers: %d were deleted, and %d are served again",
            count, count - len(returned), len(returned),
        )  # fmt: skip

    async def _mark_needed(self, ledger_ids: LedgerIdArray) -> None:
        """Let autorecovery copy the ledgers that now have these ids, if they have closed segments here."""
        ledgers = self.store.ledgers
        async for group in ledgers.read_many([*filter(ledgers.can_exist, ledger_ids.tolist())]):
            for ledger_id, found in group:
                segments = found.finished_segments() if isinstance(found, LedgerMetadata) else ()
                if any(self.bookie_id in segment.ensemble for segment, _ in segments):
                    await self.store.underreplication.prepare()
                    await self.store.underreplication.add_missing(ledger_id, [self.bookie_id], now_ms())


def _without_indexed(descriptors: Sequence[LedgerDescriptor]) -> list[LedgerDescriptor]:
    """Return the ledgers for which the index certainly has no entry. Blocks."""
    found = []
    for descriptor in descriptors:
        with suppress(OSError, CorruptDataError):
            if descriptor.directory.load_last_entry_id(descriptor.ledger_id) < 0:
                found.append(descriptor)
    return found
