"""Detects that a bookie's metadata store has gone back in time.

The bookie raises its *generation* in the store and then records it on disk: at each start, soon after it
receives a new ledger, and before it deletes ledgers. A store with a lower generation may therefore lack
ledgers that the bookie holds, or name the bookie for ledgers that it has deleted. The bookie does not run on
such a store, unless an operator has restored or accepted it. `rollback.reconciler` then adapts its ledgers.

Raising the generation for new ledgers is rate-limited, so a copy of the store that is only seconds older than
a crash can have the current generation. The reconciler therefore also runs after every interruption.

In a sharded store, the generation is on every shard, and the store counts as older if any shard is; see
`formats.shard_witnesses`.

Source: none. Upstream trusts any store that has its cookie and instance id.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from bkctl.errors import BkctlError
from bkctl.formats.service_uri import Driver
from bkctl.metadata.api import SessionState, Sharding
from bkctl.metadata.generations import StoredGeneration
from bkctl.runtime.tasks import wait_for
from bkctl.server.rollback import verdict
from bkctl.server.rollback.guard_decision import Action, Observation, decide, decide_wait
from bkctl.server.rollback.reconciler import Reconciler
from bkctl.server.rollback.store_check import CheckedStore, OlderStoreError, refuse_store, require_own_store
from bkctl.types import LedgerMetadata

log = logging.getLogger(__name__)

_CLOSE_TIMEOUT_S = 5.0
_NEAR_COUNTER = 50_000  # an id that is further above the store's counter was chosen by a client


class StoreGuard:
    """Verifies and raises the bookie's generation. It is the only writer of the generation record.

    Call `resume` before the bookie serves, and then `run`. Every coroutine may raise MetadataStoreError,
    CorruptDataError, OSError or OlderStoreError.

    Args:
        reconciler: Is called before a new generation would hide the evidence of a rollback.
        commit_labels: Makes a rollback of one volume detectable, before the others rely on its history.
        on_raised: Is called after the generation was raised in the store.
    """

    def __init__(
        self,
        checked: CheckedStore,
        reconciler: Reconciler,
        *,
        commit_labels: Callable[[], Awaitable[None]],
        on_raised: Callable[[], None],
    ) -> None:
        self.store = checked.store
        self.bookie_id = checked.bookie_id
        self.instance_id = checked.instance_id
        self.history = checked.history
        self.generations = checked.generations
        self._checked = checked
        self._record = checked.record  # ahead of the history's while the disk cannot be written
        self._writer = checked.writer
        self._reconciler = reconciler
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
        # Upper bounds on the store's clock minus the monotonic one, at the last generations. The earlier one
        # still holds for the past if the store's clock has just gone back.
        self._offsets_ms: deque[int] = deque(maxlen=2)
        self._restore_id: int | None = None
        self._restored_ms = 0  # when that restore ended, on the store's clock

    # -- start -------------------------------------------------------------------------------------

    async def resume(self) -> None:
        """Have the replayed storage reconciled with the store, and raise the first generation."""
        self.store.tree.on_session(self._session_changed)
        local = await self._reconciler.local_ledgers()
        near = max(self._record.next_ledger_id, await self.generations.next_ledger_id()) + _NEAR_COUNTER
        self._newest_ledger_id = int(local[local < near].max(initial=-1))
        if self._checked.restored:
            self._record = await self._reconciler.adopt_restored_store(local, self._newest_ledger_id)
            await self._commit_labels()  # after the next generation, no start repeats the adoption
            stored = await self.generations.read(self.bookie_id)
        else:
            stored = await self._verified_generation()
            await self._reconciler.adopt_current_store(local, self._newest_ledger_id, stored)
        if not await self._raise_generation(stored):
            await self._advance()
        # Last, because a crash before the new generation must find the store's old incarnation again.
        await self._publish_incarnation()
        await self.generations.clear_refusal(self.bookie_id)

    async def _publish_incarnation(self) -> None:
        if await self.generations.incarnation(self.bookie_id) != self._record.incarnation:
            await self.generations.set_incarnation(self.bookie_id, self._record.incarnation)

    # -- while the bookie runs ---------------------------------------------------------------------

    async def run(self) -> None:
        """Check the store after each interruption, and raise the generation for new ledgers.

        It ends only with OlderStoreError, on which the bookie must stop.
        """
        loop = asyncio.get_running_loop()
        next_raise_s = -float("inf")
        while True:
            self._wake.clear()
            decision = decide(self._observe(), next_raise_s, loop.time())
            failed = not await self._act(decision.action)
            wait_s, next_raise_s = decide_wait(
                decision, loop.time(), failed=failed, raise_wanted=self._raise_wanted
            )
            await wait_for(self._wake, wait_s)

    def _observe(self) -> Observation:
        sharding = self.store.tree.sharding
        return Observation(
            is_sqlite=self.store.uri.driver is Driver.SQLITE,
            is_sharded=sharding is not None,
            is_interrupted=self._reconnected or sharding != self._sharding,
            raise_wanted=self._raise_wanted,
            found_older=self._older is not None,
        )

    async def _act(self, action: Action) -> bool:
        """Perform the action, and return False if it must be retried."""
        try:
            if action is Action.ADVANCE:
                await self.advance()
            elif action is Action.POLL:
                await self._poll()
        except OlderStoreError:
            raise
        except (BkctlError, OSError) as error:
            log.debug("cannot check the generation in the metadata store: %s", error)
            return False
        return True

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

    async def advance_durably(self) -> None:
        """Raise the generation as `advance` does, but fail with OSError if the disks cannot record it."""
        async with self._lock:
            await self._advance()
            await self._save_record()

    async def _advance(self) -> None:
        while True:
            new_ledgers = set(self._new_ledgers)
            if await self._raise_generation(await self._reconciled_generation()):
                self._new_ledgers -= new_ledgers
                return

    async def _reconciled_generation(self) -> StoredGeneration:
        """Verify the store, and have the ledgers checked whose loss its generation could not reveal."""
        reconnected, self._reconnected = self._reconnected, False
        try:
            stored = await self._verified_generation()
            if reconnected or stored.sharding != self._sharding:
                new_ids = frozenset(self._new_ledgers)
                await self._reconciler.retain_unconfirmed(self._record, self._newest_ledger_id, new_ids)
                await self._publish_incarnation()
            await self._reconciler.retain_unproven(stored)
        except BaseException:
            self._reconnected |= reconnected
            raise
        return stored

    async def _verified_generation(self) -> StoredGeneration:
        if self._older is not None:
            raise OlderStoreError(str(self._older))
        store = self.store
        await store.tree.sync(store.root)
        await require_own_store(self._checked)
        stored = await self.generations.read(self.bookie_id)
        await store.migration.require_authoritative()  # after the reads that a deletion rests on
        if stored.is_behind(self._record.generation):
            if verdict.is_new_restore(self._record, await self.generations.restore_id()):
                self._older = OlderStoreError(
                    "the metadata store was replaced by an older one while the bookie ran; start it again"
                )
            else:
                self._older = await refuse_store(self.generations, self.bookie_id, self._record, stored)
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
                began_ms = await self.generations.restored_ms()
                self._restored_ms = max(began_ms, await self.generations.cookie_created_ms(self.bookie_id))
                self._restore_id = restore_id
            sent_ms = time.monotonic_ns() // 1_000_000
            raised_ms = await self.generations.replace(self.bookie_id, stored, generation, record.incarnation)
        except BaseException:
            self._raise_wanted = True
            raise
        if self.store.tree.sharding != stored.sharding:
            self._raise_wanted = True
            return False
        self._sharding = stored.sharding
        self._on_raised()
        self._offsets_ms.append(raised_ms - sent_ms + 1)
        self._raised_s = asyncio.get_running_loop().time()
        self._record = replace(
            verdict.with_restore(record, restore_id),
            generation=generation,
            raised_ms=raised_ms,
            next_ledger_id=next_ledger_id,
            newest_ledger_id=newest_ledger_id,
        )
        try:
            await self._save_record()
        except OSError as error:  # a bookie with a full disk must still start and serve reads
            log.warning("cannot record the generation of the metadata store: %s", error)
        return True

    async def _save_record(self) -> None:
        if self.history.record != self._record:
            await self._writer.run(self.history.save_record, self._record)

    # -- directories that go offline or online -----------------------------------------------------

    async def begin_incarnation(self) -> None:
        """Record that a directory has lost data, before it serves again."""
        async with self._lock:
            self._record = replace(self._record, began_empty=True, incarnation=time.time_ns())
            await self._advance()
            await self._save_record()
            await self._publish_incarnation()

    async def save_pending(self) -> None:
        """Record the generation if a failed directory has prevented that."""
        async with self._lock:
            with suppress(OSError):  # the next generation retries
                await self._save_record()

    async def copy_history(self, current: Path) -> None:
        """Write the store history to a directory that is about to come online."""
        async with self._lock:
            await self._writer.run(self.history.copy_to, current)

    # -- the store's clock -------------------------------------------------------------------------

    @property
    def raised_ms(self) -> int:
        """When the generation was last raised, on the store's clock."""
        return self._record.raised_ms

    def store_time_ms(self) -> int:
        """Return a lower bound on the time of the store's clock, without asking the store."""
        elapsed_s = 0 if self._raised_s is None else asyncio.get_running_loop().time() - self._raised_s
        return self._record.raised_ms + int(elapsed_s * 1000)

    def store_time_max_ms(self, monotonic_ns: int) -> int:
        """Return an upper bound on what the store's clock showed at this time of the monotonic clock."""
        return monotonic_ns // 1_000_000 + max(self._offsets_ms) + 1

    def predates_a_restore(self, metadata: LedgerMetadata) -> bool:
        """Return whether the ledger may be older than a restore or an acceptance of the store."""
        return verdict.predates_a_restore(metadata, self._record, self._restored_ms)

    def provably_predates_a_restore(self, metadata: LedgerMetadata) -> bool:
        """Return whether one of the ledger's times shows that it is older than a restore or an acceptance."""
        return verdict.provably_predates_a_restore(metadata, self._record, self._restored_ms)
