"""Reads ledger metadata for `fence_check`, and decides what happens if the metadata store is slow.

A slow metadata store must not cost writers their bookies. If this bookie's *own fences suffice* for a ledger,
a first add therefore waits only briefly for the store, and is then accepted without the metadata. They
suffice if the bookie knows every fence that it has ever received for the ledger. Readers then still agree on
the ledger's end, for these reasons:

- A recovery decides the end only after fencing at least one bookie of every ack quorum. Fenced bookies reject
  adds, so no later entry is acknowledged, whatever the other bookies accept.
- Only a bookie that forgets a fence can break this. A fence applies as soon as it arrives, even before it is
  journaled, and adds check it on the same event loop. A bookie therefore knows all fences since startup.
- A ledger *created after startup* had no earlier fence. If a fence was on a replaced disk, or in the journal
  of an earlier run, then its ledger existed before startup. Such a ledger is *old*, even if this bookie never
  stored any of its entries.
- The old ledgers are those in a listing that begins after startup. The highest id is not sufficient, because
  clients may choose ids in any order. A ledger deleted before the listing has no readers, and a ledger that
  reuses its id is new.
- Deleting a fenced ledger leaves a tombstone. If there are too many, those with the lowest ids are dropped,
  and ledgers up to the highest dropped id always wait for the store.

An add to an old ledger waits for the store until shortly before clients time out. So does an add to a ledger
that is fenced or in limbo here, because only the metadata shows whether the entry must still be stored.
"""

import asyncio
import contextlib
import logging
from array import array
from bisect import bisect_right
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

from bkctl.errors import (
    BkctlError,
    IncorrectParameterError,
    MetadataSerializationError,
    NoSuchLedgerOnMetadataServerError,
    WriteError,
)
from bkctl.metadata.api import SessionState
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.text import count_of
from bkctl.server.fence_check import ACCEPT_ALL, AddVerdict, VerdictCallback, decide_verdict
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.types import BookieId, LedgerId

log = logging.getLogger(__name__)

_SHORT_WAIT_S = 0.25
_LONG_WAIT_S = 3.75  # clients time out an add after 5 s
_BATCH_LEDGERS = 1000
_READS_AT_ONCE = 128  # a ZooKeeper session has no more in flight, and starting 1,000 tasks takes 30 ms
_NEXT_GROUP_S = 0.1  # maximum wait for one batch of lookups, while the next one accumulates
_RETRY_S = 0.25
_LIST_RETRY_S = 10.0
_GAP_MAX = 1000


class PreexistingLedgers:
    """The ledgers that may have existed at startup. Until they are `known`, it contains every ledger.

    They are stored as ranges of ids. Unused ids in a short gap count as preexisting too.
    """

    def __init__(self, *, known: bool = False) -> None:
        self.known = known
        self._firsts, self._lasts = array("q"), array("q")

    def __contains__(self, ledger_id: LedgerId) -> bool:
        run = bisect_right(self._firsts, ledger_id) - 1
        return not self.known or (run >= 0 and ledger_id <= self._lasts[run])

    def note(self, ledger_ids: list[LedgerId]) -> None:
        """Add ledger ids, which must be ascending and above all earlier ones."""
        for ledger_id in ledger_ids:
            if self._lasts and ledger_id - self._lasts[-1] <= _GAP_MAX:
                self._lasts[-1] = ledger_id
            else:
                self._firsts.append(ledger_id)
                self._lasts.append(ledger_id)


class FenceLookup:
    """Reads ledger metadata in batches and delivers verdicts. It is the `ask` callback of `FenceCheck`."""

    def __init__(
        self,
        store: MetadataStore,
        bookie_id: BookieId,
        storage: LedgerStorage,
        spawn: Callable[[Coroutine[Any, Any, None]], object],
    ) -> None:
        self._store = store
        self._bookie_id = bookie_id
        self._storage = storage
        self._spawn = spawn
        self.old_ledgers = PreexistingLedgers()
        self._wanted: list[tuple[LedgerId, VerdictCallback]] = []
        self._busy = False
        self._reachable = True

    def __call__(self, ledger_id: LedgerId, then: VerdictCallback) -> None:
        self._wanted.append((ledger_id, then))
        if not self._busy:
            self._busy = True
            self._spawn(self._work())

    async def list_old_ledgers(self) -> None:
        """List the ledgers that exist at startup, retrying until a listing succeeds."""
        losses = 0

        def count(state: SessionState) -> None:
            nonlocal losses
            losses += state is SessionState.LOST

        self._store.tree.on_session(count)
        while True:
            losses_before, old = losses, PreexistingLedgers(known=True)
            try:
                async for ledger_ids in self._store.ledgers.ranges():
                    old.note(ledger_ids)
                if losses == losses_before:  # after a lost session, the new server may lag behind
                    self.old_ledgers = old
                    return
            except BkctlError as exc:
                log.info("cannot list the ledgers that existed at startup, retrying: %s", exc)
            await asyncio.sleep(_LIST_RETRY_S)

    async def _work(self) -> None:
        try:
            while self._wanted:
                group, self._wanted = self._wanted[:_BATCH_LEDGERS], self._wanted[_BATCH_LEDGERS:]
                finished = asyncio.Event()
                self._spawn(self._check(dict(group), finished))
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_NEXT_GROUP_S):
                        await finished.wait()
        finally:
            self._busy = False

    async def _check(self, group: dict[LedgerId, VerdictCallback], finished: asyncio.Event) -> None:
        """Deliver a verdict for every ledger in `group`, removing each one from it."""
        reading = asyncio.create_task(self._read_metadata(group))
        try:
            if await _ended(reading, _SHORT_WAIT_S):
                return
            for ledger_id in [*filter(self._own_fences_suffice, group)]:
                group.pop(ledger_id)(ACCEPT_ALL)
            if not group or await _ended(reading, _LONG_WAIT_S) or not group:
                return
            log.warning(
                "first adds of %s are rejected: the metadata store does not respond",
                count_of(len(group), "ledger"),
            )
            while group:
                ledger_id, then = group.popitem()
                then(AddVerdict(WriteError(f"the metadata store does not respond for ledger {ledger_id}")))
        finally:
            reading.cancel()
            finished.set()

    def _own_fences_suffice(self, ledger_id: LedgerId) -> bool:
        directory = self._storage.directory_for(ledger_id)
        descriptor = directory.ledgers.get(ledger_id)
        return (
            ledger_id not in self.old_ledgers
            and ledger_id > directory.tombstones.forgotten_to
            and (descriptor is None or not (descriptor.fenced or descriptor.limbo))
        )

    async def _read_metadata(self, group: dict[LedgerId, VerdictCallback]) -> None:
        """Read metadata, retrying failures, until every ledger has a verdict."""
        while group:
            try:
                await self._store.tree.sync(self._store.root)  # the connected server may lag behind
                waiting = iter([*group])
                readers = (
                    self._deliver_verdicts(group, waiting) for _ in range(min(_READS_AT_ONCE, len(group)))
                )
                for error in filter(None, await asyncio.gather(*readers, return_exceptions=True)):
                    raise error
            except BkctlError as exc:
                log.debug("cannot read ledger metadata for a fence check: %s", exc)
                await asyncio.sleep(_RETRY_S)

    async def _deliver_verdicts(
        self, group: dict[LedgerId, VerdictCallback], waiting: Iterator[LedgerId]
    ) -> None:
        """Deliver verdicts for the ledgers in `waiting`, one at a time. Raises MetadataStoreError."""
        for ledger_id in waiting:
            verdict = await self._verdict(ledger_id)
            if ledger_id in group:
                group.pop(ledger_id)(verdict)

    async def _verdict(self, ledger_id: LedgerId) -> AddVerdict:
        """Read a ledger's metadata and return its verdict. Raises MetadataStoreError."""
        try:
            return decide_verdict(
                ledger_id, (await self._store.ledgers.read(ledger_id)).value, self._bookie_id
            )
        except NoSuchLedgerOnMetadataServerError:
            return decide_verdict(ledger_id, None, self._bookie_id)
        except IncorrectParameterError as exc:  # an id or quorum sizes that are invalid in this cluster
            return AddVerdict(exc)
        except MetadataSerializationError as exc:
            return AddVerdict(WriteError(f"the metadata of ledger {ledger_id} cannot be read: {exc}"))


async def _ended(task: asyncio.Task[None], timeout_s: float) -> bool:
    """Return whether the task finished within the timeout, propagating its exception."""
    await asyncio.wait([task], timeout=timeout_s)
    return task.done() and task.result() is None
