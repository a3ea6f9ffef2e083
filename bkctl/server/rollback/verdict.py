"""Decides what the state of the metadata store means for a bookie and for its ledgers. Performs no I/O.

    the store is     the bookie
    current          runs, and retains the recent ledgers that a rollback of a few seconds may have lost
    restored         decides the `Fate` of each ledger before it serves
    older            does not run

Source: none. Upstream trusts any store that has its cookie and instance id.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import TYPE_CHECKING

from bkctl.formats.bookie_history import RESTORE_IDS_MAX, GenerationRecord
from bkctl.formats.ledger_identity import ANY_NODE, Cutoff, is_stored_ledger
from bkctl.metadata.generations import StoredGeneration
from bkctl.types import BookieId, LedgerMetadata

if TYPE_CHECKING:  # only a sharded store needs the hash function
    from bkctl.formats.shard_witnesses import Witness

# -- the store ---------------------------------------------------------------------------------------


class StoreAge(Enum):
    """How the store relates to the bookie's data."""

    CURRENT = auto()
    RESTORED = auto()  # it may be older, but an operator has restored or accepted it
    OLDER = auto()


def judge_store(record: GenerationRecord, stored: StoredGeneration, restore_id: int | None) -> StoreAge:
    """Compare the generation on the bookie's disks with that in the store."""
    is_behind = stored.is_behind(record.generation)
    if is_new_restore(record, restore_id) and (is_behind or not record.generation):
        return StoreAge.RESTORED
    return StoreAge.OLDER if is_behind else StoreAge.CURRENT


def is_new_restore(record: GenerationRecord, restore_id: int | None) -> bool:
    """Return whether the store's latest restore is one that the bookie's disks have not seen."""
    return restore_id not in (None, *record.restore_ids)


def with_restore(record: GenerationRecord, restore_id: int | None) -> GenerationRecord:
    """Return a record that has seen this restore, which then excuses no further rollback."""
    if restore_id is None or restore_id in record.restore_ids:
        return record
    return replace(record, restore_ids=(*record.restore_ids, restore_id)[-RESTORE_IDS_MAX:])


def predates_a_restore(metadata: LedgerMetadata, record: GenerationRecord, restored_ms: int) -> bool:
    """Return whether a ledger may be older than the latest restore, which ended at `restored_ms`.

    The age of its node shows that. The writer's time adds the ledgers that an undo has recreated since.
    """
    restored_ns = max(record.restore_ids, default=0)  # these ids are times
    return _has_older_node(metadata, restored_ms) or (metadata.ctime_ms or 0) * 1_000_000 < restored_ns


def provably_predates_a_restore(metadata: LedgerMetadata, record: GenerationRecord, restored_ms: int) -> bool:
    """Decide as `predates_a_restore` does, but by the node alone if the writer has stored no time."""
    if metadata.ctime_ms:
        return predates_a_restore(metadata, record, restored_ms)
    return _has_older_node(metadata, restored_ms)


def _has_older_node(metadata: LedgerMetadata, restored_ms: int) -> bool:
    return 0 < (metadata.created_ms or 0) <= restored_ms


# -- the ledgers of a restored store -----------------------------------------------------------------


class Fate(Enum):
    """What a bookie does with a ledger that a restored store has. It retains those that the store lacks."""

    SERVE = auto()
    LIMBO = auto()  # it may have acknowledged entries that it no longer has, so it must deny none
    RETAIN = auto()  # any entries that it has with this id belong to another ledger


@dataclass(frozen=True, slots=True)
class RestoredStore:
    """What a starting bookie has found in a store that was restored or accepted.

    Attributes:
        record: The bookie's last generation.
        restored_ms: When the store created the bookie's cookie, which a restore does after the ledgers.
        incarnation: The bookie's, according to the store.
        witnesses: The bookie's newest witness on each shard that has one.
        current_shards: The shards that provably have not gone back.
    """

    bookie_id: BookieId
    record: GenerationRecord
    stored: StoredGeneration
    restored_ms: int
    incarnation: int | None
    witnesses: "Mapping[range, Witness]" = field(default_factory=dict)
    current_shards: Sequence[range] = ()


@dataclass(frozen=True, slots=True)
class RestoredLedger:
    """What the store and the bookie's disks show about one ledger id.

    Attributes:
        metadata: None if it cannot be parsed.
        identity: That of the stored entries, if there is one.
        was_retained: Whether the bookie has retained this id before the restore.
        was_removed: Whether the bookie may have deleted entries with this id.
        key_hash: Determines its shard, in a sharded store.
    """

    metadata: LedgerMetadata | None
    identity: bytes | None = None
    was_retained: bool = False
    was_removed: bool = False
    key_hash: int = 0


def judge_ledger(store: RestoredStore, ledger: RestoredLedger) -> Fate:
    """Return the fate of one ledger. It depends on no other, so a scan need not keep their metadata."""
    metadata = ledger.metadata
    if metadata is None:
        return Fate.SERVE
    if not is_stored_ledger(ledger.identity, metadata, _cutoff(store, ledger, metadata)):
        return Fate.RETAIN
    if is_open_on(store.bookie_id, metadata) and (ledger.was_removed or _predates_a_loss(store, ledger)):
        return Fate.LIMBO
    return Fate.SERVE


def is_open_on(bookie_id: BookieId, metadata: LedgerMetadata) -> bool:
    """Return whether a recovery of the ledger would ask this bookie for its last entries."""
    return not metadata.closed and bookie_id in metadata.last_segment.ensemble


def record_after(store: RestoredStore, *, has_retained: bool) -> GenerationRecord:
    """Return the record with the cutoff of the retained ledgers. Earlier ones keep their earlier cutoff."""
    record = store.record
    if has_retained or not record.generation:
        return record
    return replace(record, retained_since_ms=max(record.raised_ms, store.restored_ms))


def _cutoff(store: RestoredStore, ledger: RestoredLedger, metadata: LedgerMetadata) -> Cutoff:
    record = store.record
    if not record.generation:  # no time is known
        return ANY_NODE
    if ledger.was_retained:
        return Cutoff(record.retained_since_ms, store.restored_ms)
    is_named = any(store.bookie_id in segment.ensemble for segment in metadata.segments)
    if is_named and _is_in(ledger.key_hash, store.current_shards):
        return ANY_NODE  # such a shard rightly has ledgers that are younger than the generation
    return Cutoff(record.raised_ms, store.restored_ms)


def _predates_a_loss(store: RestoredStore, ledger: RestoredLedger) -> bool:
    """Return whether the ledger's metadata may be from before the bookie lost a directory."""
    record = store.record
    if not record.began_empty:
        return False
    is_earlier = store.incarnation != record.incarnation
    if not store.witnesses:
        return is_earlier
    later = [shard for shard, each in store.witnesses.items() if each.incarnation == record.incarnation]
    if not is_earlier and store.stored.number >= record.generation:
        later += store.stored.unproven  # splits have created these since that generation
    return not _is_in(ledger.key_hash, later)


# -- the ledgers that arrived after the last generation ----------------------------------------------


@dataclass(frozen=True, slots=True)
class RecentLedgers:
    """The ledgers that no generation covers yet, and the state of the id counter after their arrival.

    Attributes:
        newest_id: The bookie's highest id that may have come from the counter.
        next_id: The id that the store would generate next.
        lost_ids: The ids that another process has already skipped because of a rollback.
    """

    ledger_ids: Sequence[int]
    newest_id: int
    next_id: int
    lost_ids: Sequence[range]
    is_sharded: bool


def suspects(recent: RecentLedgers) -> Sequence[int]:
    """Return the ledgers to retain if the store lacks them: those whose ids it has never generated.

    Either the store has gone back by a few seconds, or a client chose the id and deleted the ledger. In a
    sharded store, the counter says nothing about other shards, so every recent ledger is a suspect.
    """
    return recent.ledger_ids if recent.is_sharded else _ungenerated(recent)


def first_unused_id(recent: RecentLedgers, missing: Sequence[int]) -> int:
    """Return the id to which the counter must advance, or 0. `missing` are the retained suspects."""
    # The counter's shard can also go back alone, and would then repeat the ids of existing ledgers.
    in_use = _ungenerated(recent) if recent.is_sharded else missing
    return max((each + 1 for each in in_use if each <= recent.newest_id), default=0)


def _ungenerated(recent: RecentLedgers) -> list[int]:
    return [each for each in recent.ledger_ids if each >= recent.next_id or _is_in(each, recent.lost_ids)]


def _is_in(number: int, ranges: Iterable[range]) -> bool:
    return any(number in each for each in ranges)
