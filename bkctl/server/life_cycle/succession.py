"""Passes a ledger id from a deleted ledger to its successor, so that their entries are never mixed.

bkctl's client announces the reuse of an id before it creates the metadata. With other clients, the
bookie learns of it from the metadata that it reads for a first add or a fence. A bookie that has missed
both learns of it before it joins an ensemble. In each case, it deletes the earlier ledger with the
precautions of a garbage collection. It then takes a checkpoint, because a replay of the journal would
otherwise bring the old entries back.

Source: none. Upstream stores the entries of both ledgers together.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple

import numpy as np

from bkctl.errors import (
    BkctlError,
    BookKeeperError,
    DataUnknownError,
    LedgerFencedError,
    MetadataStoreError,
    NoSuchEntryError,
    NoSuchLedgerOnMetadataServerError,
    RefusedError,
    WriteError,
)
from bkctl.formats.ledger_identity import identity_of
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.server.admission.metadata_lookup import Found
from bkctl.server.bookie import Bookie
from bkctl.server.gc.removals import Removal
from bkctl.server.life_cycle.ownership import (
    Owner,
    find_contents,
    find_owner,
    is_named,
    may_depend_on,
    may_have_entries_of,
)
from bkctl.server.life_cycle.table import Outcome, Request, Stage, decide
from bkctl.server.rollback.deletions import Deletions
from bkctl.server.rollback.store_check import OlderStoreError
from bkctl.server.tasks import BatchQueue, Spawn
from bkctl.storage.directory_storage import LedgerDescriptor
from bkctl.storage.pools import Cancel, run_in
from bkctl.types import BookieId, LedgerId, LedgerMetadata
from bkctl.wire.events import Contents, IdState

log = logging.getLogger(__name__)

_RETRY_S = 1.0
_ID_STATES = {
    Outcome.ALLOW: IdState.REMOVED,
    Outcome.PURGE: IdState.REMOVABLE,
    Outcome.REJECT: IdState.KEPT,
    Outcome.FENCED: IdState.FENCED,
}

Completion = Callable[[BookKeeperError | None], None]
"""Receives None once a request may continue, or the error with which it fails."""

_Causes = Collection[tuple[LedgerId, Request]]


class _Waiting(NamedTuple):
    ledger_id: LedgerId
    request: Request
    then: Completion


class Successions:
    """Removes the ledgers whose ids are reused, on the event loop. `flush` takes a checkpoint."""

    def __init__(
        self,
        bookie_id: BookieId,
        bookie: Bookie,
        deletions: Deletions,
        flush: Callable[[], Awaitable[None]],
        spawn: Spawn,
    ) -> None:
        self._bookie_id = bookie_id
        self._bookie = bookie
        self._deletions = deletions
        self._guard = deletions.guard
        self._flush = flush
        self._queue = BatchQueue(spawn, self._serve_batch)
        self._loaded_ns = time.monotonic_ns()

    def note_directories_changed(self) -> None:
        """Note that a directory may have loaded its ledgers again, without the times of their adds."""
        self._loaded_ns = time.monotonic_ns()

    def _owner(self, ledger: LedgerDescriptor, metadata: LedgerMetadata, *, is_add: bool = False) -> Owner:
        """Return whether the stored entries belong to the ledger with this metadata."""
        stored_ms = self._guard.store_time_max_ms(ledger.added_ns or self._loaded_ns)
        # After a restart, every writer is checked. Later, only one whose entry ids begin again.
        has_new_writer = is_add and ledger.writer is not None
        return find_owner(ledger.identity, stored_ms, metadata, has_new_writer=has_new_writer)

    def require_ledger(self, identity: bytes, stored: LedgerDescriptor) -> None:
        """Raise NoSuchEntryError if the stored entries are no replicas of the ledger with this identity.

        No other list gets that error, so the client can distinguish it from an unknown id.
        """
        if not may_have_entries_of(identity, stored.identity, self._added_ms(stored)):
            raise NoSuchEntryError(f"this bookie has another ledger with the id {stored.ledger_id}")

    def _added_ms(self, stored: LedgerDescriptor) -> int | None:
        return self._guard.store_time_max_ms(stored.added_ns) if stored.added_ns else None

    def contents(self, ledger_id: LedgerId, identity: bytes) -> Contents:
        """Return whose entries the bookie has under the id of the ledger with this identity."""
        outcome = self._bookie.life_cycles.outcome(Request.JOIN, ledger_id)
        if outcome in (Outcome.UNKNOWN, Outcome.REJECT):
            return Contents.UNKNOWN if outcome is Outcome.UNKNOWN else Contents.OTHER
        if (stored := self._bookie.storage.ledger(ledger_id)) is None:
            return Contents.OWN
        added_ms, has_leftovers = self._added_ms(stored), bool(stored.leftovers)
        return find_contents(identity, stored.identity, added_ms, has_leftovers=has_leftovers)

    async def prepare_join(self, ledger_id: LedgerId, identity: bytes) -> None:
        """Delete another ledger that has the id of the one with this identity, if that is safe.

        The client's identity only starts the check, and the metadata store decides it. Raises WriteError if
        the result is not durable.
        """
        life_cycles = self._bookie.life_cycles
        outcome = life_cycles.outcome(Request.JOIN, ledger_id)
        has_other = outcome is Outcome.ALLOW and self.contents(ledger_id, identity) is Contents.OTHER
        may_return = outcome is Outcome.PURGE and life_cycles.may_replay_another(ledger_id, identity)
        if may_return or (has_other and self._deletions.may_delete):
            error = await self._serve(ledger_id, Request.JOIN)
            if error and self.contents(ledger_id, identity) is not Contents.OTHER:
                raise WriteError(str(error))

    async def _serve(self, ledger_id: LedgerId, request: Request) -> BookKeeperError | None:
        result: asyncio.Queue[BookKeeperError | None] = asyncio.Queue()
        self._queue.put(_Waiting(ledger_id, request, result.put_nowait))
        return await result.get()

    def needs_metadata(self, ledger_id: LedgerId) -> bool:
        """Return whether a first add must wait for the store, because a deleted ledger had its id."""
        return self._bookie.life_cycles.outcome(Request.ADD, ledger_id) is Outcome.PURGE

    def admit(self, request: Request, ledger_id: LedgerId, found: Found, then: Completion) -> None:
        """Call `then` once an add or a fence cannot meet an earlier ledger. That is usually at once."""
        if self.has_predecessor(request, ledger_id, found):
            self._queue.put(_Waiting(ledger_id, request, then))
        else:
            then(None)

    async def prepare_reuse(self, ledger_id: LedgerId, *, free: bool) -> IdState:
        """Return the state of an id. With `free`, first delete what is left of a deleted ledger.

        Raises BookKeeperError if the state is unknown.
        """
        state = self._state_of(ledger_id)
        if state is not IdState.REMOVABLE:
            return state
        if not self._deletions.may_delete:
            return IdState.STORED
        if not free:
            return state
        if error := await self._serve(ledger_id, Request.REUSE):
            raise WriteError(str(error))
        state = self._state_of(ledger_id)
        return IdState.KEPT if state is IdState.REMOVABLE else state

    def _state_of(self, ledger_id: LedgerId) -> IdState:
        stage, outcome = decide(Request.REUSE, self._bookie.life_cycles.stages(ledger_id))
        if outcome is Outcome.UNKNOWN:
            raise DataUnknownError(f"ledger {ledger_id}: {stage.value}")
        return IdState.UNUSED if stage is Stage.UNUSED else _ID_STATES[outcome]

    def has_predecessor(self, request: Request, ledger_id: LedgerId, found: Found) -> bool:
        """Return whether `admit` would delay the request, because it could meet an earlier ledger."""
        if not isinstance(found, LedgerMetadata):
            return False
        ledger = self._bookie.storage.ledger(ledger_id)
        if ledger is None:
            return self._bookie.life_cycles.outcome(request, ledger_id) is Outcome.PURGE
        if request is Request.ADD and ledger.fenced and not found.closed:
            return False  # the add is rejected, so an undo can still restore the earlier ledger
        return self._owner(ledger, found) is not Owner.CURRENT

    async def _serve_batch(self, batch: list[_Waiting]) -> None:
        """Serve all waiting ledgers together, because each batch writes to the store and the disks."""
        error = await self._attempt(batch)
        for waiting in batch:
            waiting.then(error)

    async def _attempt(self, batch: list[_Waiting]) -> BookKeeperError | None:
        ledger_ids = sorted({each.ledger_id for each in batch})
        causes = {(each.ledger_id, each.request) for each in batch}
        is_announced = any(each.request is Request.REUSE for each in batch)
        level = logging.WARNING
        while True:
            try:
                if is_announced or any(map(self._bookie.storage.ledger, ledger_ids)):
                    await self._settle(ledger_ids, causes)
                await self._checkpoint(ledger_ids)
            except OlderStoreError as error:  # this ends the writer, whose id belongs to the stored ledger
                return LedgerFencedError(str(error))
            except MetadataStoreError as error:
                log.log(level, "requests for reused ledger ids are waiting for the metadata store: %s", error)
                level = logging.DEBUG
            except (BkctlError, OSError) as error:
                return WriteError(f"an earlier ledger with this id cannot be deleted: {error}")
            else:
                return None
            await asyncio.sleep(_RETRY_S)

    async def _settle(self, ledger_ids: list[LedgerId], causes: _Causes) -> None:
        """Delete the earlier ledgers, or turn their entries into leftovers if that is not safe.

        As in `gc.ledgers`, a deletion is recorded first, and then needs a final check.
        """
        bookie, storage = self._bookie, self._bookie.storage
        obsolete = self._find_obsolete(await self._read(ledger_ids), causes)
        if obsolete:
            local = await run_in(storage.shared_pool, storage.ledger_ids, on_cancel=Cancel.ABANDON)
            await self._deletions.record_deleted(np.array(obsolete, np.int64), local)
        else:
            await self._guard.advance()  # this also retains the ledgers that a short rollback has lost
        bookie.removals.set_pending(Removal.REUSE_PENDING, obsolete)
        try:
            found = await self._read(ledger_ids)
            obsolete = self._find_obsolete({each: found[each] for each in obsolete}, causes)
            for ledger_id in obsolete:
                self._delete(ledger_id)
        finally:
            bookie.removals.set_pending(Removal.REUSE_PENDING, ())
        served = {ledger_id for ledger_id, request in causes if request is not Request.JOIN}
        for ledger_id, metadata in found.items():
            if (ledger := storage.ledger(ledger_id)) is None or not isinstance(metadata, LedgerMetadata):
                continue
            # A bookie that cannot join yet keeps the earlier identity, which justifies a later deletion.
            if ledger_id in served or is_named(metadata, self._bookie_id):
                self._keep_as_leftovers(ledger, metadata)
        await self._deletions.forget_handed_off(np.array(obsolete, np.int64))

    async def _read(self, ledger_ids: list[LedgerId]) -> dict[LedgerId, Found]:
        """Read the ledgers from a current store. Raises RefusedError while deletions are paused."""
        store, ledgers = self._guard.store, self._guard.store.ledgers
        await store.tree.sync(store.root)  # the connected server may lag behind
        if await are_deletions_paused(store.tree, store.root):
            raise RefusedError("deletions are paused")
        groups = ledgers.read_many([*filter(ledgers.can_exist, ledger_ids)])
        found: dict[LedgerId, Found] = {key: value async for group in groups for key, value in group}
        await self._guard.verify()
        return found

    def _find_obsolete(self, found: dict[LedgerId, Found], causes: _Causes) -> list[LedgerId]:
        if not self._deletions.may_delete:
            return []
        return sorted(each for each in found if self._is_obsolete(each, found[each], causes))

    def _is_obsolete(self, ledger_id: LedgerId, found: Found, causes: _Causes) -> bool:
        """Return whether all that the bookie has under this id belongs to a deleted ledger."""
        if isinstance(found, NoSuchLedgerOnMetadataServerError):
            outcome = self._bookie.life_cycles.outcome(Request.REUSE, ledger_id)
            return (ledger_id, Request.REUSE) in causes and outcome is Outcome.PURGE
        ledger = self._bookie.storage.ledger(ledger_id)
        if ledger is None or not isinstance(found, LedgerMetadata):
            return False
        if self._guard.provably_predates_a_restore(found):
            return False
        if (ledger_id, Request.JOIN) in causes and not may_depend_on(found, self._bookie_id):
            return self.contents(ledger_id, identity_of(found)) is Contents.OTHER
        return self._owner(ledger, found, is_add=(ledger_id, Request.ADD) in causes) is Owner.EARLIER

    def _delete(self, ledger_id: LedgerId) -> None:
        bookie = self._bookie
        if bookie.life_cycles.may_collect(ledger_id, Removal.REUSE_PENDING):
            log.info("deleted the earlier ledger %d, because its id is being reused", ledger_id)
            bookie.delete_ledger(ledger_id)
            bookie.removals.cancel(ledger_id)

    def _keep_as_leftovers(self, ledger: LedgerDescriptor, metadata: LedgerMetadata) -> None:
        if self._owner(ledger, metadata) is Owner.CURRENT or self._guard.provably_predates_a_restore(
            metadata
        ):
            return
        log.warning(
            "the id of ledger %d was reused; a recovery cannot use the entries that were stored until now",
            ledger.ledger_id,
        )
        ledger.directory.set_identity(ledger, identity_of(metadata))
        self._bookie.removals.cancel(ledger.ledger_id)

    async def _checkpoint(self, ledger_ids: list[LedgerId]) -> None:
        """Move the log marks past all records of these ledgers, including those that are not synced yet."""
        began_ns = time.monotonic_ns()
        synced = [asyncio.Event() for _ in ledger_ids]
        for ledger_id, event in zip(ledger_ids, synced, strict=True):
            self._bookie.sync_journal(ledger_id, event.set)
        for event in synced:
            await event.wait()
        await self._flush()
        for ledger_id in ledger_ids:
            self._bookie.life_cycles.note_checkpoint(ledger_id, began_ns)
