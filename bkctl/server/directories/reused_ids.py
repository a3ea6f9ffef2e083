"""Recognizes the ledgers of a returning disk whose ids now belong to other ledgers.

`formats.ledger_identity.is_stored_ledger` decides that. This module provides its arguments: the identity that
each disk has recorded, and as the cutoff, the time at which that disk left service.
"""

import logging
from array import array
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.errors import BookieStartError
from bkctl.formats.directory_label import Role
from bkctl.formats.journal import JournalRecord, RecordKind
from bkctl.formats.ledger_identity import ANY_NODE, MIXED, NO_NODE, Cutoff, is_from_metadata, is_stored_ledger
from bkctl.runtime.timestamps import now_ms
from bkctl.server.directories.probe import paths_of
from bkctl.server.directories.retention import RetainedLedger
from bkctl.server.directories.startup import StartPlan
from bkctl.server.gc.replica_check import held_entries
from bkctl.server.integrity.preboot_check import read_all_ledgers
from bkctl.server.rollback.retained import RetainedLedgers
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.entry_log_writer import forget_last_id
from bkctl.storage.fs import Fs
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in
from bkctl.storage.store_history import StoreHistory
from bkctl.types import LedgerMetadata

log = logging.getLogger(__name__)

_REUSED = "the id of ledger %d may have been reused: its old entries are retained, not served"
_LABEL_DELAY_MS = 30_000  # three intervals of `labels`


def skip_used_log_ids(settings: BookieSettings, number: int, fs: Fs) -> None:
    """Keep a ledger disk that may replace another one, or a later state of itself, from using its log ids.

    If that other disk returned, a separate index would point into its logs. A read checks only the ids in a
    record, so it could return an entry of a deleted ledger whose id was reused. Blocks.
    """
    ledgers, *separate_index = paths_of(settings, number)
    if separate_index:
        try:
            forget_last_id(Path(ledgers, "current"), fs)
        except OSError as error:  # the directory's other writes decide whether a full or failing disk serves
            log.warning(
                "%s may reuse entry log ids, so do not mount its earlier disk or a snapshot again: %s",
                ledgers,
                error,
            )


def last_in_service_ms(fs: Fs, current: Path) -> int:
    """Return the last time on the store's clock at which a disk was certainly in service, or 0. Blocks."""
    try:
        record = StoreHistory(fs, [current]).record
    except BookieStartError:
        return 0
    return 0 if record is None else record.raised_ms


@dataclass(frozen=True, slots=True)
class StoreClock:
    """Relates the times in a ledger's metadata to the bookie's clock.

    Attributes:
        ahead_ms: An upper bound on how far the metadata store's clock is ahead of the bookie's.
        restored_ms: When the store created the bookie's cookie, which a restore does after the ledgers.
    """

    ahead_ms: int
    restored_ms: int

    @classmethod
    async def measure(cls, guard: StoreGuard) -> "StoreClock":
        """Read the store's clock by raising the generation. Raises as `StoreGuard.advance`."""
        before_ms = now_ms()
        await guard.advance()
        ahead_ms = guard.raised_ms + 1 - before_ms
        return cls(ahead_ms, await guard.generations.cookie_created_ms(guard.bookie_id))

    def cutoff(self, bookie_ms: int, in_service_ms: int = 0) -> Cutoff:
        """Return the cutoff for a disk that left service at this time of the bookie's clock.

        `in_service_ms` is a lower bound on the store's clock, which holds even if the bookie's has jumped.
        """
        store_ms = bookie_ms + self.ahead_ms
        return Cutoff(max(store_ms, in_service_ms), self.restored_ms, min(bookie_ms, store_ms))


@dataclass(frozen=True, slots=True)
class Outage:
    """When a joining disk left service, or for an empty one, when its directory did.

    Attributes:
        offline_ms: That time, on the bookie's clock.
        in_service_ms: The result of `last_in_service_ms`.
        keep_data: Whether the disk comes with its old files.
    """

    offline_ms: int
    in_service_ms: int = 0
    keep_data: bool = False


class JoiningLedgers:
    """Compares the ledgers of a joining directory, and its retained records, with their metadata."""

    def __init__(
        self,
        directory: DirectoryStorage,
        unflushed: Mapping[int, RetainedLedger],
        outage: Outage,
        clock: StoreClock,
        guard: StoreGuard,
        thread: Executor,
    ) -> None:
        """`thread` is the directory's storage thread."""
        self._directory = directory
        self._unflushed = unflushed
        self._outage = outage
        self._clock = clock
        self._retained = set(guard.history.retained.tolist())
        self._thread = thread

    async def holds_another_ledger(self, ledger_id: int, metadata: LedgerMetadata) -> bool:
        """Return whether the directory's entries with this id must be retained. Raises OSError."""
        descriptor, outage = self._directory.ledgers.get(ledger_id), self._outage
        if descriptor is None:
            return False
        if not (outage.keep_data and self.is_obsolete(ledger_id, metadata, outage.offline_ms)):
            # As at a restart, only the identity or a restore of the store ends a retention.
            stays = ledger_id in self._retained and self._clock.restored_ms < (metadata.created_ms or 0)
            cutoff = NO_NODE if stays else self._cutoff(outage.offline_ms)
            if is_stored_ledger(descriptor.identity, metadata, cutoff):
                return False
            # An interrupted attempt leaves the states of new ledgers, without entries.
            load = self._directory.loader.load_last_entry_id
            if await run_in(self._thread, load, ledger_id, on_cancel=Cancel.ABANDON) < 0:
                return False
        if ledger_id in self._unflushed:  # its retained records are about to join the stored entries
            self._directory.set_identity(descriptor, MIXED)
        log.warning(_REUSED, ledger_id)
        return True

    def is_obsolete(self, ledger_id: int, metadata: LedgerMetadata, offline_ms: int) -> bool:
        """Return whether records of another ledger with this id were retained at that time."""
        identities = self._unflushed[ledger_id].identities if ledger_id in self._unflushed else {}
        if offline_ms not in identities:
            return False
        identity, descriptor = identities[offline_ms], self._directory.ledgers.get(ledger_id)
        is_own = self._outage.keep_data and offline_ms == self._outage.offline_ms
        if identity is None and is_own and descriptor is not None:
            identity = descriptor.identity
        return not is_stored_ledger(identity, metadata, self._cutoff(offline_ms))

    def _cutoff(self, offline_ms: int) -> Cutoff:
        outage = self._outage
        return self._clock.cutoff(offline_ms, outage.in_service_ms if offline_ms >= outage.offline_ms else 0)


class StaleLedgers:
    """Finds the ledgers that stale disks bring back although their ids now belong to other ledgers."""

    def __init__(self, plan: StartPlan, storage: LedgerStorage) -> None:
        """Note the ledgers of the stale indexes. Call it before the pre-boot check adds others. Blocks."""
        self._storage = storage
        self._journal_count = sum(Role.JOURNAL in each.positions for each in plan.observed)
        self._labelled_ms = {
            position: each.generation
            for each in plan.observed
            for position in each.positions.items()
            if each.current in plan.verdict.stale
        }
        self._indexed = set(storage.ledger_ids().tolist() if self._labelled_ms else ())
        self._replayed: dict[int, bytes | None] = {}  # from stale journals, with the identities in them

    def note_replayed(self, number: int, records: Sequence[JournalRecord]) -> None:
        """Note the ledgers to which the journal at this position has contributed. Any thread may call it."""
        if (Role.JOURNAL, number) in self._labelled_ms:
            for record in records:
                self._replayed.setdefault(record.ledger_id, None)
                if record.kind is RecordKind.IDENTITY:
                    self._replayed[record.ledger_id] = record.value or None

    async def retain_reused(self, guard: StoreGuard, retained: RetainedLedgers) -> None:
        """Retain them. Call it after the replay, and before the labels are updated. Raises as `guard`."""
        if not self._labelled_ms:
            return
        clock, next_id = await StoreClock.measure(guard), await guard.generations.next_ledger_id()
        reused = array("q")
        async for ledger_id, metadata in read_all_ledgers(guard.store.ledgers):
            if metadata is None or (descriptor := self._storage.ledger(ledger_id)) is None:
                continue
            # A snapshot is slightly younger than its label. Most ids below the counter were generated.
            delay_ms = _LABEL_DELAY_MS if ledger_id < next_id else 0
            for since_ms, identity in self._stale_sources(ledger_id, descriptor.identity):
                cutoff = clock.cutoff(since_ms + delay_ms) if since_ms else ANY_NODE
                same = is_stored_ledger(identity, metadata, cutoff)
                if not same and (await held_entries(self._storage, ledger_id)).size:
                    log.warning(_REUSED, ledger_id)
                    reused.append(ledger_id)
                    break
        if reused:
            await retained.add_mixed(ascending_ids(reused))
        self._indexed.clear()
        self._replayed.clear()

    def _stale_sources(self, ledger_id: int, identity: bytes | None) -> Iterator[tuple[int, bytes | None]]:
        """Yield the time of each stale disk with entries of the ledger, and their identity if it is known.

        The time is 0 if the disk has no label.
        """
        index_ms = self._labelled_ms.get((Role.INDEX, ledger_id % len(self._storage.directories)))
        if index_ms is not None and ledger_id in self._indexed:
            yield index_ms, identity
        if ledger_id in self._replayed:
            journal_ms = self._labelled_ms.get((Role.JOURNAL, ledger_id % self._journal_count), 0)
            # A younger index may have the identity of a ledger that has replaced the journal's.
            indexed = identity if index_ms is not None and index_ms <= journal_ms else None
            journaled = self._replayed[ledger_id]
            yield journal_ms, journaled if is_from_metadata(journaled) else indexed or journaled
