"""The data integrity check, which copies the entries that a bookie has lost from the other bookies.

Invariants:

1. A ledger leaves limbo on two conditions. First, every entry that its metadata places on this bookie is
   stored, synced and digest-checked, unless an operator has accepted its loss. Second, no recovery can
   request further entries, so a ledger whose writer was fenced is recovered first. A ledger that cannot be
   repaired stays in limbo, and the next pass retries it.
2. The storage keeps its "needs integrity check" flag until every ledger is repaired or deleted, and that
   state has been flushed.
3. A copied entry goes through the write cache and the journal like a recovery add, with the same bytes as on
   the source bookie.

Source: upstream DataIntegrityService, DataIntegrityCheckImpl, EntryCopierImpl. Upstream takes a ledger out of
limbo before its entries are copied.
"""

import asyncio
import logging
import time
from array import array
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import batched
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import (
    BkctlError,
    NoSuchLedgerOnMetadataServerError,
    ReadError,
)
from bkctl.formats.entry import Digester
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.loss_record import LossRecord
from bkctl.metadata.ledgers import LedgerManager
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.advice import Command
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.tasks import for_each
from bkctl.runtime.text import count_of
from bkctl.server.bookie import Bookie
from bkctl.server.integrity.preboot_check import master_key_of, read_all_ledgers
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.entry_loader import NotLoadedError
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.pools import Cancel, run_in
from bkctl.types import (
    BookieId,
    BookieIndex,
    EntryId,
    LedgerId,
    LedgerMetadata,
    MetadataState,
    Segment,
    Versioned,
)

log = logging.getLogger(__name__)

_LEDGERS_AT_ONCE = 4
_WINDOW_ENTRIES = 2048  # entries per index lookup
_RETRY_S_MIN, _RETRY_S_MAX = 3.0, 300.0
_PROGRESS_S = 10.0


class Peers(Protocol):
    """Client access to the cluster's other bookies. Every coroutine may raise BkctlError."""

    async def recover(self, ledger_id: LedgerId, metadata: Versioned[LedgerMetadata]) -> LedgerMetadata:
        """Fence and close a ledger, and return its new metadata."""

    async def read(
        self,
        ledger_id: LedgerId,
        digester: Digester,
        schedule: RoundRobinSchedule,
        sources: Mapping[BookieIndex, BookieId],
        entry_ids: Sequence[EntryId],
        failed: set[BookieId],
    ) -> Mapping[EntryId, bytes]:
        """Read entries of one segment from `sources`, and return some of them, always including the first.

        Each entry includes its header and has a verified digest. Bookies in `failed` are skipped, and a
        bookie that does not respond is added to it. Raises ReadError if no valid replica of the first entry
        is available.
        """

    async def close(self) -> None: ...


@dataclass(slots=True)
class IntegrityStatus:
    """The progress of the integrity check.

    `ledgers_*` count the current pass; the next pass retries failed ledgers. `entries_copied` and
    `bytes_copied` count since startup. `failed_ledger` is the last ledger that failed, and `error` says why.
    """

    running: bool = False
    ledgers_total: int = 0
    ledgers_done: int = 0
    ledgers_failed: int = 0
    ledgers_deleted: int = 0
    entries_copied: int = 0
    bytes_copied: int = 0
    error: str = ""
    failed_ledger: int | None = None

    def __str__(self) -> str:
        """Describe the progress, or return "" if no check is due."""
        if not self.running:
            return ""
        failed = f", {self.ledgers_failed} to be retried ({self.error})" if self.ledgers_failed else ""
        deleted = count_of(self.ledgers_deleted, "deleted ledger")
        waiting = f"; waiting for a garbage collection of {deleted}" if self.ledgers_deleted else ""
        return (
            f"{self.ledgers_done:,} of {count_of(self.ledgers_total, 'ledger')} checked,"
            f" {count_of(self.entries_copied, 'entry')} ({self.bytes_copied >> 20} MiB) copied"
            f"{failed}{waiting}"
        )


class IntegrityCheck:
    """Repairs this bookie's ledgers, on the event loop. `flush` must make all earlier changes durable."""

    def __init__(
        self,
        bookie: Bookie,
        bookie_id: BookieId,
        ledgers: LedgerManager,
        peers: Peers,
        *,
        flush: Callable[[], Awaitable[None]],
        bytes_per_s: int,
        separate_indexes: bool = False,
    ) -> None:
        """With `separate_indexes`, an index may be newer than its entry logs, so it proves no entry."""
        self._separate_indexes = separate_indexes
        self.status = IntegrityStatus()
        self._bookie = bookie
        self._storage = bookie.storage
        self._bookie_id = bookie_id
        self._ledgers = ledgers
        self._peers = peers
        self._flush = flush
        self.limiter = RateLimiter(bytes_per_s)
        self._logged_s = time.monotonic()
        self._failed = array("q")  # ledgers that failed in the last pass
        self._scanned_all = False

    async def run(self) -> None:
        """Run passes until every ledger is repaired. Return at once if no check is due."""
        backoff, self._scanned_all = Backoff(_RETRY_S_MIN, _RETRY_S_MAX), False
        while await self._is_needed():
            self.status.running = True
            try:
                repaired = await self._pass()
            except (BkctlError, OSError) as error:
                repaired = False
                log.warning("the data integrity check failed and will be retried: %s", error)
            if not repaired:
                await asyncio.sleep(backoff.take())
        if self.status.running:
            self.status.running = False
            copied = self.status.entries_copied, self.status.bytes_copied
            log.info("the data integrity check has finished: %d entries, %d bytes were copied", *copied)

    async def _is_needed(self) -> bool:
        return await run_in(
            self._storage.shared_pool, self._storage.needs_integrity_check, on_cancel=Cancel.ABANDON
        )

    async def _pass(self) -> bool:
        """Check every ledger that is not yet repaired, and return whether all of them now are."""
        status = self.status
        status.ledgers_done = status.ledgers_failed = status.ledgers_deleted = status.ledgers_total = 0
        status.error, status.failed_ledger = "", None
        failed, self._failed = self._failed, array("q")
        todo = await run_in(
            self._storage.shared_pool,
            lambda: ascending_ids(self._storage.ledgers_in_limbo(), failed),
            on_cancel=Cancel.ABANDON,
        )
        await self._check_all(todo)
        if not self._scanned_all:
            # Upstream takes closed ledgers out of limbo even if they still lack entries.
            placed = array("q")
            async for ledger_id in self._placed_here():
                placed.append(ledger_id)
            others = await run_in(
                self._storage.shared_pool,
                partial(np.setdiff1d, placed, todo, assume_unique=True),
                on_cancel=Cancel.ABANDON,
            )
            await self._check_all(others)
            self._scanned_all = True
        await self._flush()
        if self._failed or await self._has_ledgers_in_limbo():
            log.warning("data integrity: %s", status)
            return False
        await run_in(
            self._storage.shared_pool,
            self._storage.set_needs_integrity_check,
            False,
            on_cancel=Cancel.ABANDON,
        )
        return True

    async def _has_ledgers_in_limbo(self) -> bool:
        in_limbo = await run_in(
            self._storage.shared_pool, self._storage.ledgers_in_limbo, on_cancel=Cancel.ABANDON
        )
        return bool(in_limbo.size)

    async def _placed_here(self) -> AsyncIterator[LedgerId]:
        async for ledger_id, metadata in read_all_ledgers(self._ledgers):
            if metadata is None or any(self._bookie_id in segment.ensemble for segment in metadata.segments):
                yield ledger_id

    async def _check_all(self, ledger_ids: NDArray[np.int64]) -> None:
        self.status.ledgers_total += len(ledger_ids)
        waiting = (LedgerId(int(ledger_id)) for ledger_id in ledger_ids)
        await for_each(self._check_and_count, waiting, _LEDGERS_AT_ONCE)

    async def _check_and_count(self, ledger_id: LedgerId) -> None:
        try:
            await self._check(ledger_id)
            self.status.ledgers_done += 1
        except (BkctlError, OSError) as error:
            self.status.ledgers_failed += 1
            self._failed.append(ledger_id)
            self.status.error = f"ledger {ledger_id}: {error}"
            self.status.failed_ledger = ledger_id
            log.debug("data integrity: %s", self.status.error)
        if time.monotonic() - self._logged_s >= _PROGRESS_S:
            self._logged_s = time.monotonic()
            log.info("data integrity: %s", self.status)

    # -- one ledger ------------------------------------------------------------------------------

    async def _check(self, ledger_id: LedgerId) -> None:
        """Repair one ledger. Raises BkctlError or OSError if that is not yet possible."""
        if self._storage.directory_for(ledger_id).offline:
            return
        try:
            found = await self._ledgers.read(ledger_id)
        except NoSuchLedgerOnMetadataServerError:
            self.status.ledgers_deleted += 1
            return  # it stays in limbo until the garbage collector has verified the deletion
        metadata = found.value
        descriptor = self._storage.ledger(ledger_id)
        if descriptor is not None and descriptor.limbo and self._may_be_recovered_from_here(metadata):
            if metadata.state is MetadataState.OPEN and not descriptor.fenced:
                raise ReadError("its writer is still active, and this bookie is in its last ensemble")
            metadata = await self._peers.recover(ledger_id, found)
        digester = Digester.of(metadata)
        schedule = RoundRobinSchedule.of(metadata)
        given_up, errors = LossRecord.of(metadata).entries, []
        for segment, end in metadata.finished_segments():
            if self._bookie_id in segment.ensemble:
                errors.append(
                    await self._check_segment(ledger_id, segment, end, schedule, digester, given_up)
                )
        if error := next(filter(None, errors), None):
            raise ReadError(f"{error}; see '{Command('ledger diagnose', ledger_id)}'")
        self._leave_limbo(ledger_id, master_key_of(metadata))

    def _may_be_recovered_from_here(self, metadata: LedgerMetadata) -> bool:
        """Return whether a recovery may still request entries lost here; see `loss_action_for`."""
        if metadata.state is MetadataState.IN_RECOVERY and all(
            self._bookie_id not in segment.ensemble for segment in metadata.segments
        ):
            return True
        return not metadata.closed and self._bookie_id in metadata.last_segment.ensemble

    def _leave_limbo(self, ledger_id: LedgerId, master_key: bytes) -> None:
        descriptor = self._storage.ledger(ledger_id)
        if descriptor is not None and descriptor.limbo:
            if not any(descriptor.master_key):
                descriptor.directory.set_master_key(descriptor, master_key)
            descriptor.directory.clear_limbo(descriptor)

    async def _check_segment(
        self,
        ledger_id: LedgerId,
        segment: Segment,
        end: int,
        schedule: RoundRobinSchedule,
        digester: Digester,
        given_up: EntrySet,
    ) -> str | None:
        """Copy the missing entries of `segment`, which ends before `end`, and return the first failure.

        An entry that no other bookie can provide does not prevent the rest from being copied.
        """
        mine = BookieIndex(segment.ensemble.index(self._bookie_id))
        sources = {BookieIndex(i): b for i, b in enumerate(segment.ensemble) if i != mine}
        failed: set[BookieId] = set()
        reason = None
        expected = schedule.stored_on(mine, segment.first_entry_id, end)
        for window in batched(expected, _WINDOW_ENTRIES):
            missing = await self._missing(ledger_id, window)
            if given_up:
                missing = [entry_id for entry_id in missing if entry_id not in given_up]
            synced: list[asyncio.Future[None]] = []
            while missing:
                try:
                    entries = await self._peers.read(ledger_id, digester, schedule, sources, missing, failed)
                except ReadError as error:
                    reason = reason or str(error)
                    missing = [] if failed.issuperset(sources.values()) else missing[1:]
                    continue
                synced += [
                    await self._store_entry(ledger_id, digester.master_key, e) for e in entries.values()
                ]
                missing = [entry_id for entry_id in missing if entry_id not in entries]
            await asyncio.gather(*synced)
        return reason

    async def _missing(self, ledger_id: LedgerId, entry_ids: Sequence[EntryId]) -> list[EntryId]:
        """Return those of the entries that are not stored on this bookie."""
        directory = self._storage.directory_for(ledger_id)
        unknown = [entry_id for entry_id in entry_ids if directory.cached_entry(ledger_id, entry_id) is None]
        descriptor = self._storage.ledger(ledger_id)
        if self._separate_indexes and descriptor is not None and descriptor.limbo:
            return await _unreadable(directory, ledger_id, unknown)
        wanted = [(ledger_id, entry_id) for entry_id in unknown]
        async with take_turn(directory.io, IoClass.REPAIR):
            found = await run_in(
                directory.read_pool, directory.loader.are_on_disk, wanted, on_cancel=Cancel.ABANDON
            )
        return [entry_id for entry_id, is_on_disk in zip(unknown, found, strict=True) if not is_on_disk]

    async def _store_entry(
        self, ledger_id: LedgerId, master_key: bytes, entry: bytes
    ) -> "asyncio.Future[None]":
        """Store an entry once the rate limit and the capacity allow it, and return a future for its sync."""
        loop = asyncio.get_running_loop()
        await self.limiter.charge(len(entry))
        synced: asyncio.Future[None] = loop.create_future()

        def then() -> None:
            if not synced.done():
                synced.set_result(None)

        while not self._bookie.store_replica(ledger_id, master_key, entry, then):
            capacity = asyncio.Event()
            self._bookie.when_capacity_available(capacity.set)
            await capacity.wait()
        self.status.entries_copied += 1
        self.status.bytes_copied += len(entry)
        return synced


async def load_in_turn(
    directory: DirectoryStorage, wanted: Sequence[tuple[int, int]]
) -> Sequence[bytes | Exception | None]:
    """Load as many entries as fit into one turn of a repair; see `EntryLoader.load_entries`."""
    async with take_turn(directory.io, IoClass.REPAIR):
        bytes_max = directory.io.read_bytes(IoClass.REPAIR)
        return await run_in(
            directory.read_pool, directory.loader.load_entries, wanted, bytes_max, on_cancel=Cancel.ABANDON
        )


async def _unreadable(
    directory: DirectoryStorage, ledger_id: LedgerId, entry_ids: list[EntryId]
) -> list[EntryId]:
    """Return those of the entries that cannot be read from the entry logs, ascending."""
    unreadable = []
    while entry_ids:
        loaded = await load_in_turn(directory, [(ledger_id, entry_id) for entry_id in entry_ids])
        results = [*zip(entry_ids, loaded, strict=True)]
        unreadable += [entry_id for entry_id, each in results if not isinstance(each, bytes | NotLoadedError)]
        entry_ids = [entry_id for entry_id, each in results if isinstance(each, NotLoadedError)]
    return sorted(unreadable)
