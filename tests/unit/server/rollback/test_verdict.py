"""The decisions about a store that may have gone back in time, without a bookie or a store."""

from dataclasses import replace

import pytest

from bkctl.formats.bookie_history import RESTORE_IDS_MAX, GenerationRecord
from bkctl.formats.ledger_identity import identity_of
from bkctl.formats.shard_witnesses import Witness
from bkctl.metadata import shard_witnesses
from bkctl.metadata.generations import StoredGeneration
from bkctl.server.rollback import verdict
from bkctl.server.rollback.verdict import Fate, RecentLedgers, RestoredLedger, RestoredStore, StoreAge
from bkctl.types import LedgerMetadata, Segment

RECORD = GenerationRecord(1, True, incarnation=2, generation=5, raised_ms=1000, retained_since_ms=500)
STORE = RestoredStore("me", RECORD, StoredGeneration(4), restored_ms=100, incarnation=2)
OPEN = LedgerMetadata(1, 1, 1, (Segment(0, ("me",)),), created_ms=1000, creator_token=7)
YOUNG = replace(OPEN, created_ms=1001)
MOVED = replace(OPEN, segments=(Segment(0, ("me",)), Segment(5, ("other",))))
ITS_SHARD, OTHER_SHARD = range(10), range(10, 20)
BEFORE_LOSS, AFTER_LOSS = Witness(4, 3, 1), Witness(5, 4, 2)


def with_unproven_shard(number):
    testimony = shard_witnesses.Testimony(None, number, number, (ITS_SHARD,), {})
    return {"stored": StoredGeneration(number, None, testimony), "witnesses": {OTHER_SHARD: AFTER_LOSS}}


@pytest.mark.parametrize(
    ("on_disk", "in_store", "restore_id", "age"),
    [
        (5, 5, None, StoreAge.CURRENT),
        (5, 6, None, StoreAge.CURRENT),  # a crash between the two writes
        (5, 5, 9, StoreAge.CURRENT),
        (5, 4, None, StoreAge.OLDER),
        (5, 4, 8, StoreAge.OLDER),  # a restore excuses only one rollback
        (5, 4, 9, StoreAge.RESTORED),
        (0, 0, None, StoreAge.CURRENT),
        (0, 0, 9, StoreAge.RESTORED),
    ],
)
def test_the_age_of_the_store(on_disk, in_store, restore_id, age):
    record = verdict.with_restore(replace(RECORD, generation=on_disk), 8)
    assert verdict.judge_store(record, StoredGeneration(in_store), restore_id) is age


def test_the_latest_restores_are_remembered_once():
    record = RECORD
    for restore_id in (*range(1, RESTORE_IDS_MAX + 2), 2, None):
        record = verdict.with_restore(record, restore_id)
    assert record.restore_ids == tuple(range(2, RESTORE_IDS_MAX + 2))


FATES = {
    "unchanged": ({}, RestoredLedger(OPEN), Fate.SERVE),
    "corrupt metadata": ({}, RestoredLedger(None), Fate.SERVE),
    "another identity": ({}, RestoredLedger(replace(OPEN, creator_token=8), identity_of(OPEN)), Fate.RETAIN),
    "young": ({}, RestoredLedger(YOUNG), Fate.RETAIN),
    "young, same identity": ({}, RestoredLedger(YOUNG, identity_of(OPEN)), Fate.SERVE),
    "young, from the restore": ({"restored_ms": 1001}, RestoredLedger(YOUNG), Fate.SERVE),
    "young, no generation": ({"record": replace(RECORD, generation=0)}, RestoredLedger(YOUNG), Fate.SERVE),
    "young, current shard": ({"current_shards": [ITS_SHARD]}, RestoredLedger(YOUNG), Fate.SERVE),
    "young, older shard": ({"current_shards": [OTHER_SHARD]}, RestoredLedger(YOUNG), Fate.RETAIN),
    "young, elsewhere": (
        {"current_shards": [ITS_SHARD], "bookie_id": "b"},
        RestoredLedger(YOUNG),
        Fate.RETAIN,
    ),
    "retained": ({"current_shards": [ITS_SHARD]}, RestoredLedger(OPEN, was_retained=True), Fate.RETAIN),
    "retained, from the restore": (
        {"restored_ms": 1000},
        RestoredLedger(OPEN, was_retained=True),
        Fate.SERVE,
    ),
    "removed": ({}, RestoredLedger(OPEN, was_removed=True), Fate.LIMBO),
    "removed, closed": ({}, RestoredLedger(OPEN.with_closed(3, 0), was_removed=True), Fate.SERVE),
    "removed, moved": ({}, RestoredLedger(MOVED, was_removed=True), Fate.SERVE),
}


@pytest.mark.parametrize("case", FATES)
def test_the_fate_of_a_ledger(case):
    changes, ledger, fate = FATES[case]
    assert verdict.judge_ledger(replace(STORE, **changes), ledger) is fate


@pytest.mark.parametrize(
    ("changes", "fate"),
    [
        ({"incarnation": 1}, Fate.LIMBO),
        ({"incarnation": None, "record": replace(RECORD, began_empty=False)}, Fate.SERVE),  # an upgrade
        ({"witnesses": {ITS_SHARD: BEFORE_LOSS, OTHER_SHARD: AFTER_LOSS}}, Fate.LIMBO),
        ({"witnesses": {ITS_SHARD: AFTER_LOSS, OTHER_SHARD: BEFORE_LOSS}, "incarnation": 1}, Fate.SERVE),
        (with_unproven_shard(5), Fate.SERVE),
        (with_unproven_shard(4), Fate.LIMBO),
        (with_unproven_shard(5) | {"incarnation": 1}, Fate.LIMBO),
    ],
)
def test_metadata_from_before_a_lost_disk_puts_an_open_ledger_in_limbo(changes, fate):
    assert verdict.judge_ledger(replace(STORE, **changes), RestoredLedger(OPEN)) is fate


@pytest.mark.parametrize(("has_retained", "since_ms"), [(False, 1000), (True, 500)])
def test_retained_ledgers_keep_their_cutoff(has_retained, since_ms):
    assert verdict.record_after(STORE, has_retained=has_retained).retained_since_ms == since_ms


@pytest.mark.parametrize(
    ("is_sharded", "suspects", "missing", "unused_id"),
    [
        (False, [3, 10, 11, 1 << 40], [], 0),
        (False, [3, 10, 11, 1 << 40], [10, 1 << 40], 11),  # a client chose the high id
        (True, [3, 9, 10, 11, 1 << 40], [], 12),
    ],
)
def test_recent_ledgers_are_compared_with_the_id_counter(is_sharded, suspects, missing, unused_id):
    recent = RecentLedgers([3, 9, 10, 11, 1 << 40], 11, 10, [range(2, 5)], is_sharded)
    assert verdict.suspects(recent) == suspects
    assert verdict.first_unused_id(recent, missing) == unused_id
