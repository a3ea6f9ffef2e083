"""Confirms that suspect replicas of one ledger directory are faulty, and replaces them from other bookies.

Invariants:

1. A replica counts as corrupt only after a read from disk has shown it. If that needs the digest type, the
   metadata store must respond; a ledger that it does not know is left to the garbage collector.
2. A replacement has a verified digest and ids. It goes through the write cache and the journal like a
   recovery add, and the faulty bytes are not touched.
3. A repair stores nothing for a ledger that was deleted meanwhile, and changes neither its fence nor its key.
4. An entry that the index has lost may have been denied to a fencing read, so it is not stored in the last
   segment of a fenced ledger until the ledger is closed (I13).
5. An entry stays in `unrepaired` until its replacement is synced, or this bookie no longer needs it.
"""

import asyncio
import logging
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import batched, groupby

from bkctl.errors import (
    BookKeeperError,
    MetadataSerializationError,
    NoSuchLedgerOnMetadataServerError,
    ReadError,
)
from bkctl.formats.entry import Digester
from bkctl.formats.entry_log import file_name
from bkctl.formats.index import unpack_entry_key, unpack_ledger_key
from bkctl.formats.loss_record import LossRecord
from bkctl.formats.scrub import ENTRY_IDS_MAX, UnrepairedEntries
from bkctl.formats.scrub_state import ScrubProgress
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.text import count_of
from bkctl.server.scrub.environment import ScrubEnvironment
from bkctl.server.scrub.history import CorruptionHistory
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.storage.gc.source_check import detect_digest
from bkctl.storage.scrub.verification import Fault, FaultKind, find_faults
from bkctl.types import BookieId, BookieIndex, DigestType, EntryId, LedgerId, LedgerMetadata

log = logging.getLogger(__name__)

UNREPAIRED_MAX = 10_000  # per directory; a later pass finds any further entries again
_KEYS_AT_ONCE = 256
_DIGESTERS_MAX = 4096


@dataclass(frozen=True, slots=True)
class _Ledger:
    """A ledger under repair. `digester` is None if its digest type is unknown."""

    descriptor: LedgerDescriptor
    metadata: LedgerMetadata
    digester: Digester | None

    def is_in_closed_segment(self, entry_id: int) -> bool:
        return self.metadata.closed or entry_id < self.metadata.last_segment.first_entry_id

    def belongs_on(self, bookie_id: BookieId, entry_id: EntryId) -> bool:
        if self.metadata.closed and entry_id > self.metadata.last_entry_id:
            return False
        ensemble = self.metadata.segment_at(entry_id).ensemble
        return any(
            ensemble[at] == bookie_id for at in RoundRobinSchedule.of(self.metadata).write_set(entry_id)
        )


class EntryRepair:
    """Examines and repairs the entries of one directory, on the event loop.

    Attributes:
        found: The faulty replicas since startup.
        repaired: The replicas that were replaced since startup.
        affected_logs: The logs with newly found or repaired replicas. The caller removes them.
    """

    def __init__(
        self,
        environment: ScrubEnvironment,
        storage: DirectoryStorage,
        progress: ScrubProgress,
        history: CorruptionHistory,
    ) -> None:
        self._environment = environment
        self._storage = storage
        self._progress = progress
        self._history = history
        self._unrepaired = storage.corruption.unrepaired
        self._reasons: dict[int, str] = {}  # by ledger
        self._lost: set[bytes] = set()
        self._digesters: dict[int, tuple[LedgerDescriptor, Digester]] = {}
        self._lock = asyncio.Lock()
        self.found = self.repaired = 0
        self.affected_logs: set[int] = set()

    def unrepaired(self) -> list[UnrepairedEntries]:
        """Describe the unrepaired entries whose repair has failed at least once."""
        lost, described = set(map(unpack_ledger_key, self._lost)), []
        for ledger_id, group in groupby(sorted(self._unrepaired), unpack_ledger_key):
            if ledger_id in self._reasons:
                keys = list(group)
                entry_ids = tuple(unpack_entry_key(key)[1] for key in keys[:ENTRY_IDS_MAX])
                reason = self._reasons[ledger_id]
                described.append(
                    UnrepairedEntries(ledger_id, len(keys), entry_ids, ledger_id in lost, reason)
                )
        return described

    async def digesters(self, ledger_ids: Collection[int]) -> dict[int, Digester]:
        """Return the digesters of those ledgers that can be verified. Raises MetadataStoreError."""
        found = {}
        for ledger_id in ledger_ids:
            descriptor, digester = self._digesters.get(ledger_id, (None, None))
            if descriptor is None or descriptor is not self._storage.ledgers.get(ledger_id):
                ledger = await self._read_ledger(ledger_id)
                digester = None if ledger is None else ledger.digester
            if digester is not None:
                found[ledger_id] = digester
        return found

    async def examine(self, keys: Sequence[bytes], seen_in: int = -1) -> None:
        """Verify these entries, and repair the faulty ones. `seen_in` is the log that has their records.

        Raises:
            MetadataStoreError: The metadata store is unavailable.
            OSError, CorruptDataError: The index or the directory cannot be read.
        """
        failed: set[BookieId] = set()
        for batch in batched(keys, _KEYS_AT_ONCE):
            async with self._lock:
                await self._examine(batch, seen_in, failed)

    async def _examine(self, keys: Sequence[bytes], seen_in: int, failed: set[BookieId]) -> None:
        storage = self._storage
        # The write caches are checked before the index, so that a flush cannot make an entry look lost.
        stored = [key for key in keys if unpack_ledger_key(key) in storage.ledgers]
        faults = await self._find_faults([key for key in stored if not storage.is_unflushed(key)], {})
        unreadable = storage.corruption.unreadable_ledgers
        examined = {key for key in keys if unpack_ledger_key(key) not in unreadable}
        self._forget(examined.difference(fault.key for fault in faults))
        for ledger_id, group in groupby(sorted(faults), lambda fault: unpack_ledger_key(fault.key)):
            suspects = list(group)
            ledger = await self._read_ledger(ledger_id)
            confirmed = [] if ledger is None else await self._confirm(ledger, suspects)
            self._forget({fault.key for fault in suspects}.difference(fault.key for fault in confirmed))
            if ledger is not None and confirmed:
                await self._repair(ledger, confirmed, seen_in, failed)

    async def _find_faults(self, keys: Sequence[bytes], digesters: Mapping[int, Digester]) -> list[Fault]:
        environment = self._environment
        return (
            await environment.in_repair_turn(
                self._storage, find_faults, self._storage, environment.fs, keys, digesters
            )
            if keys
            else []
        )

    async def _read_ledger(self, ledger_id: int) -> _Ledger | None:
        """Return a ledger with its metadata, or None if the store has none that belongs to it."""
        descriptor = self._storage.ledgers.get(ledger_id)
        try:
            metadata = (await self._environment.ledgers.read(LedgerId(ledger_id))).value
        except NoSuchLedgerOnMetadataServerError, MetadataSerializationError:
            return None
        if descriptor is None:
            return None
        digester: Digester | None = Digester.of(metadata)
        if metadata.digest_type is None:  # metadata format 1
            detected = await self._environment.in_repair_turn(
                self._storage, detect_digest, self._storage, ledger_id
            )
            digester = None if detected is None else Digester(detected, b"")
        elif digester and any(descriptor.master_key) and digester.master_key != descriptor.master_key:
            return None  # another ledger has reused the id
        if digester is None or digester.digest_type in (DigestType.MAC, DigestType.DUMMY):
            self._storage.corruption.ignore_mismatches(ledger_id)
        if digester is not None:
            if len(self._digesters) >= _DIGESTERS_MAX:
                self._digesters.clear()
            self._digesters[ledger_id] = descriptor, digester
        return _Ledger(descriptor, metadata, digester)

    async def _confirm(self, ledger: _Ledger, suspects: list[Fault]) -> list[Fault]:
        """Return the faults that the ledger's metadata confirms, in the order of their entry ids."""
        confirmed = [fault for fault in suspects if fault.kind is not FaultKind.NO_CRC]
        if ledger.digester is not None:
            undecided = [fault.key for fault in suspects if fault.kind is FaultKind.NO_CRC]
            confirmed += await self._find_faults(undecided, {ledger.descriptor.ledger_id: ledger.digester})
        bookie_id, in_limbo = self._environment.bookie_id, ledger.descriptor.limbo
        return [
            fault
            for fault in sorted(confirmed)
            if fault.kind is FaultKind.CORRUPT
            or (not in_limbo and ledger.belongs_on(bookie_id, _entry_id(fault)))
        ]

    async def _repair(
        self, ledger: _Ledger, faults: list[Fault], seen_in: int, failed: set[BookieId]
    ) -> None:
        """Record the faults of one ledger, and replace the replicas that another bookie can provide."""
        ledger_id, given_up = ledger.descriptor.ledger_id, LossRecord.of(ledger.metadata).entries
        pending = {_entry_id(fault): fault for fault in faults}
        needed = [f for e, f in pending.items() if e not in given_up and self._is_needed(ledger, f)]
        self._forget({fault.key for fault in faults}.difference(fault.key for fault in needed))
        new = [fault for fault in needed if fault.key not in self._unrepaired]
        capacity = max(UNREPAIRED_MAX - len(self._unrepaired), 0)
        listed, unlisted = new[:capacity], new[capacity:]
        for fault in listed:
            self._unrepaired[fault.key] = seen_in if fault.location is None else fault.location >> 32
        self.found += len(listed)
        # A rollback or a power failure explains the faults of a ledger in limbo, and unindexed records.
        if not ledger.descriptor.limbo and (
            corrupt := sum(fault.kind is FaultKind.CORRUPT for fault in listed)
        ):
            self._history.record(corrupt)
        self.affected_logs.update(fault.location >> 32 for fault in new if fault.location is not None)
        if new:
            log.error("%s: %s", self._describe(new[0], seen_in, len(new) - 1), new[0].detail)
        before = self.repaired
        for segment, group in groupby([*pending], ledger.metadata.segment_at):
            sources = {
                BookieIndex(at): b
                for at, b in enumerate(segment.ensemble)
                if b != self._environment.bookie_id
            }
            await self._copy(
                ledger, sources, {entry_id: pending[entry_id] for entry_id in group}, failed, pending
            )
        if self.repaired > before:
            log.warning(
                "ledger %d: repaired %s from other bookies",
                ledger_id,
                count_of(self.repaired - before, "entry"),
            )
        omitted = sum(_entry_id(fault) in pending for fault in unlisted)
        self._progress.omitted |= omitted > 0
        self.found += len(unlisted) - omitted

    def _is_needed(self, ledger: _Ledger, fault: Fault) -> bool:
        """Return whether a failure to repair this replica must be reported and retried.

        A record that is not in the index may never have been acknowledged, as after a power failure.
        """
        entry_id, lac = _entry_id(fault), ledger.descriptor.max_lac
        acknowledged = ledger.is_in_closed_segment(entry_id) or (lac is not None and entry_id <= lac)
        was_stored = fault.kind is FaultKind.CORRUPT or acknowledged
        return was_stored and ledger.belongs_on(self._environment.bookie_id, entry_id)

    async def _copy(
        self,
        ledger: _Ledger,
        sources: Mapping[BookieIndex, BookieId],
        wanted: dict[EntryId, Fault],
        failed: set[BookieId],
        pending: dict[EntryId, Fault],
    ) -> None:
        """Copy the `wanted` entries of one segment, and remove those that were stored from `pending`."""
        ledger_id, schedule = LedgerId(ledger.descriptor.ledger_id), RoundRobinSchedule.of(ledger.metadata)
        digester = ledger.digester or Digester.of(ledger.metadata)
        while wanted:
            first = next(iter(wanted))
            try:
                entries = await self._environment.peers.read(
                    ledger_id, digester, schedule, sources, [*wanted], failed
                )
            except ReadError:
                holders = [sources[at] for at in schedule.write_set(first) if at in sources]
                down = ", ".join(sorted(failed.intersection(holders)))
                reason = f"{down} did not respond" if down else "no other bookie has an intact replica"
                self._note_failure(wanted.pop(first).key, reason, lost=not down)
                continue
            await self._environment.repair_limiter.charge(sum(map(len, entries.values())))
            faults = {entry_id: wanted.pop(entry_id) for entry_id in entries}
            synced = {}
            for entry_id, entry in entries.items():
                try:
                    synced[entry_id] = await self._store(ledger, faults[entry_id], entry)
                except BookKeeperError as error:
                    self._note_failure(faults[entry_id].key, str(error), lost=False)
            for entry_id, durable in synced.items():
                await durable.wait()
                del pending[entry_id]
                self._note_repair(faults[entry_id])

    async def _store(self, ledger: _Ledger, fault: Fault, entry: bytes) -> asyncio.Event:
        """Add an entry again, and return an event for its sync. Raises BookKeeperError if it is rejected."""
        bookie, descriptor, durable = self._environment.bookie, ledger.descriptor, asyncio.Event()
        while True:
            if bookie.storage.ledger(descriptor.ledger_id) is not descriptor:
                raise ReadError("the ledger was deleted")
            if (
                fault.location is None
                and descriptor.fenced
                and not ledger.is_in_closed_segment(_entry_id(fault))
            ):
                raise ReadError("the ledger is fenced, and must be recovered first")
            lac = descriptor.max_lac
            if bookie.store_replica(descriptor.ledger_id, descriptor.master_key, entry, durable.set):
                if lac is None:  # it must still be loaded from the last entry, not taken from this old one
                    descriptor.max_lac = None
                return durable
            capacity = asyncio.Event()
            bookie.when_capacity_available(capacity.set)
            await capacity.wait()

    def _note_repair(self, fault: Fault) -> None:
        self.repaired += 1
        log_id = self._unrepaired.get(fault.key, -1) if fault.location is None else fault.location >> 32
        if fault.location is not None or log_id in self._storage.corruption.corrupt_logs:
            self.affected_logs.add(log_id)
        self._forget([fault.key])

    def _note_failure(self, key: bytes, reason: str, *, lost: bool) -> None:
        if key not in self._unrepaired:
            return
        (self._lost.add if lost else self._lost.discard)(key)
        ledger_id, entry_id = unpack_entry_key(key)
        if self._reasons.get(ledger_id) != reason:
            self._reasons[ledger_id] = reason
            log.error("entry %d of ledger %d cannot be repaired yet: %s", entry_id, ledger_id, reason)

    def _forget(self, keys: Collection[bytes]) -> None:
        """Remove entries that are intact or no longer needed from the unrepaired ones."""
        for key in keys:
            log_id = self._unrepaired.pop(key, None)
            self._lost.discard(key)
            if log_id in self._storage.corruption.corrupt_logs:
                self.affected_logs.add(log_id)
        if not self._unrepaired or len(self._reasons) > 2 * UNREPAIRED_MAX:
            self._reasons.clear()

    def _describe(self, fault: Fault, seen_in: int, others: int) -> str:
        ledger_id, entry_id = unpack_entry_key(fault.key)
        path = self._storage.directory / file_name(
            seen_in if fault.location is None else fault.location >> 32
        )
        more = f" (and {others} more of its entries)" if others else ""
        return f"{path}: entry {entry_id} of ledger {ledger_id}{more} must be repaired"


def _entry_id(fault: Fault) -> EntryId:
    return EntryId(unpack_entry_key(fault.key)[1])
