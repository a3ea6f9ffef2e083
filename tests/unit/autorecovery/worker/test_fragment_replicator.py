"""A move verifies its target before it changes the ensemble."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.errors import BookKeeperError, ConflictError, DataUnknownError, ReadError
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.operations.bookies.evacuation import EvacuationOutcome, closed_fragments_on
from bkctl.replicas.checker import LedgerChecker
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.support.sweeps import sweep
from tests.unit.autorecovery.helpers import (
    bookies_missing_entries,
    evacuation_of,
    new_fragment_replicator,
    new_ledger_replicator,
    once_after,
    outcomes,
    read_metadata,
    relocation,
)
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = pytest.mark.instant

ENTRIES = 300


@dataclass
class Move:
    """A closed ledger on two bookies, whose first replica is to go to the third bookie."""

    cluster: FakeCluster
    client: BookKeeper
    ledger_id: LedgerId
    metadata: LedgerMetadata
    source: BookieId
    target: BookieId

    async def run(self) -> None:
        (place,) = closed_fragments_on(self.metadata, frozenset([self.source]))
        await new_fragment_replicator(self.cluster, self.client).fill(self.ledger_id, self.metadata, place)

    def stored(self, bookie_id: BookieId) -> dict[int, bytes]:
        return self.cluster.bookies[bookie_id].ledgers.setdefault(self.ledger_id, {})

    async def write(self, metadata: LedgerMetadata) -> None:
        ledgers = self.client.metadata.ledgers
        await ledgers.write(self.ledger_id, metadata, (await ledgers.read(self.ledger_id)).version)

    async def now(self) -> LedgerMetadata:
        return await read_metadata(self.client, self.ledger_id)

    async def assert_done(self) -> None:
        assert self.source not in ledger_bookies(await self.now())
        assert await bookies_missing_entries(self.cluster, self.client, self.ledger_id) == set()


@asynccontextmanager
async def a_move() -> AsyncIterator[Move]:
    cluster = FakeCluster(3)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger(ENTRIES, ensemble_size=2, write_quorum_size=2)
        metadata = await read_metadata(client, ledger_id)
        (target,) = cluster.bookies.keys() - ledger_bookies(metadata)
        assert await client.metadata.underreplication.lock(ledger_id, "test")
        yield Move(cluster, client, ledger_id, metadata, metadata.last_segment.ensemble[0], target)


@pytest.mark.slow
@pytest.mark.parametrize("listing", ["lists", "gives no list", "is in limbo"])
@sweep("dropped", [range(ENTRIES), [0], [137], [ENTRIES - 1]])
async def test_entries_that_the_target_dropped_are_copied_again(
    monkeypatch: pytest.MonkeyPatch, listing: str, dropped: list[int]
) -> None:
    async with a_move() as move:
        move.cluster.bookies[move.target].lists = listing == "lists"
        if listing == "is in limbo":
            monkeypatch.setattr(FakeChannel, "list_entries", AsyncMock(side_effect=DataUnknownError("limbo")))
        await move.write(large := replace(move.metadata, length=1 << 30))  # a check would only sample it
        move.metadata, store, left = large, EntryCopier.store, set(dropped)

        async def store_and_drop(*arguments: Any) -> Any:
            refusal = await store(*arguments)
            for entry_id in left & move.stored(move.target).keys():
                left.remove(entry_id)
                del move.stored(move.target)[entry_id]
            return refusal

        monkeypatch.setattr(EntryCopier, "store", store_and_drop)
        await move.run()
        assert not left
        await move.assert_done()


async def test_a_deletion_and_undo_after_the_verification_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    async with a_move() as move:

        async def delete_collect_and_undo() -> None:
            move.stored(move.target).clear()
            await move.write(move.metadata)  # a restored node has a higher version

        once_after(monkeypatch, LedgerChecker, "find_missing_entries", delete_collect_and_undo)
        await move.run()
        await move.assert_done()


async def test_the_repair_of_a_deleted_ledger_ends_without_probing_each_entry(monkeypatch):
    cluster, count, probed = FakeCluster(3), 20_000, []
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger(ENTRIES, ensemble_size=2, write_quorum_size=2)
        ledgers, markers = client.metadata.ledgers, client.metadata.underreplication
        found = await ledgers.read(ledger_id)
        source = found.value.last_segment.ensemble[0]
        segments = (Segment(0, (source, "lost:3181")),)
        large = replace(found.value, segments=segments, last_entry_id=count - 1, length=count * 8192)
        await ledgers.write(ledger_id, large, found.version)
        await markers.add_missing(ledger_id, ["lost:3181"], 0)
        salvage = EntryCopier.salvage

        async def delete_and_collect():
            cluster.bookies[source].ledgers.pop(ledger_id)
            await ledgers.delete(ledger_id)

        async def note_probes(*arguments):
            result = await salvage(*arguments)
            probed.extend(result.absent)
            return result

        once_after(monkeypatch, EntryCopier, "store", delete_and_collect)
        monkeypatch.setattr(EntryCopier, "salvage", note_probes)
        assert await new_ledger_replicator(cluster, client).replicate(ledger_id) is None
        assert await markers.read_marker(ledger_id) is None
        assert 0 < len(probed) < count / 20


async def test_a_target_that_keeps_nothing_is_never_named(monkeypatch: pytest.MonkeyPatch) -> None:
    async with a_move() as move:
        monkeypatch.setattr(EntryCopier, "store", AsyncMock(return_value=None))
        with pytest.raises(ReadError, match="keeps losing the entries"):
            await move.run()
        assert await move.now() == move.metadata


async def test_a_target_that_cannot_be_verified_is_not_named(monkeypatch: pytest.MonkeyPatch) -> None:
    async with a_move() as move:

        async def crash() -> None:
            move.cluster.bookies[move.target].down = True

        once_after(monkeypatch, EntryCopier, "store", crash)
        with pytest.raises(BookKeeperError):
            await move.run()
        assert await move.now() == move.metadata


async def test_a_stale_or_corrupt_replica_on_the_target_is_overwritten() -> None:
    async with a_move() as move:
        move.stored(move.target).update(dict.fromkeys(range(ENTRIES), bytes(60)))
        await move.run()
        assert move.stored(move.target) == move.stored(move.source)


@pytest.mark.parametrize("taken_over", [False, True])
async def test_nothing_changes_once_the_lock_is_lost(
    monkeypatch: pytest.MonkeyPatch, taken_over: bool
) -> None:
    async with a_move() as move, move.cluster.client() as other:

        async def lose_lock() -> None:
            await move.client.metadata.underreplication.unlock(move.ledger_id)
            if taken_over:
                assert await other.metadata.underreplication.lock(move.ledger_id, "garbage collection")

        once_after(monkeypatch, LedgerChecker, "find_missing_entries", lose_lock)
        with pytest.raises(ConflictError, match="lock was lost"):
            await move.run()
        assert await move.now() == move.metadata


async def test_another_ledger_with_the_same_id_is_left_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    async with a_move() as move:
        other = replace(move.metadata, creator_token=12345)
        once_after(monkeypatch, EntryCopier, "store", lambda: move.write(other))
        with pytest.raises(ConflictError, match="another ledger has its id"):
            await move.run()
        assert await move.now() == other


async def test_a_segment_that_a_restore_has_reopened_keeps_its_bookie(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with a_move() as move:
        older = replace(move.metadata, state=MetadataState.OPEN, last_entry_id=EntryId(-1), length=0)
        once_after(monkeypatch, EntryCopier, "store", lambda: move.write(older))
        await move.run()
        assert await move.now() == older


async def test_a_segment_that_has_grown_is_verified_to_its_new_end(monkeypatch: pytest.MonkeyPatch) -> None:
    async with a_move() as move:
        whole, move.metadata = move.metadata, replace(move.metadata, last_entry_id=EntryId(99))
        await move.write(move.metadata)
        once_after(monkeypatch, EntryCopier, "store", lambda: move.write(whole))
        await move.run()
        await move.assert_done()


async def test_a_target_that_joined_the_ensemble_meanwhile_gets_no_second_place(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with a_move() as move:
        changed = move.metadata.with_segments((Segment(EntryId(0), (move.source, move.target)),))
        once_after(monkeypatch, EntryCopier, "store", lambda: move.write(changed))
        await move.run()
        assert await move.now() == changed


async def test_an_evacuation_stops_when_its_session_expires(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with a_move() as move:
        tree, interrupted = move.client.metadata.tree, asyncio.Event()
        assert isinstance(tree, MemoryTree)
        await move.client.metadata.underreplication.unlock(move.ledger_id)

        async def lose_connection() -> None:
            tree.expire_session()
            try:
                await asyncio.sleep(5)
            except asyncio.CancelledError:
                interrupted.set()
                raise

        once_after(monkeypatch, EntryCopier, "store", lose_connection)
        found = await outcomes(evacuation_of(move.cluster, move.client, move.source), move.ledger_id)
        assert (interrupted.is_set(), found) == (True, {move.ledger_id: (EvacuationOutcome.OK, "")})
        await move.assert_done()


async def test_a_rebalance_does_not_report_a_move_that_did_not_happen(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger()
        work, giver, target = await relocation(cluster, client, ledger_id, {})

        async def take_the_target() -> None:
            found = await client.metadata.ledgers.read(ledger_id)
            ensemble = (giver, target, found.value.last_segment.ensemble[2])
            changed = found.value.with_segments((Segment(EntryId(0), ensemble),))
            await client.metadata.ledgers.write(ledger_id, changed, found.version)

        once_after(monkeypatch, EntryCopier, "store", take_the_target)
        assert await outcomes(work, ledger_id) == {ledger_id: (EvacuationOutcome.SKIPPED, "")}


async def test_a_target_that_was_decommissioned_during_the_copy_is_never_named(monkeypatch) -> None:
    async with a_move() as move:
        store = move.client.metadata
        before = await store.ledgers.read(move.ledger_id)

        async def decommission() -> None:  # a fake bookie has no cookie to delete
            await store.tree.delete(f"{store.root}/available/{move.target}", -1)

        once_after(monkeypatch, LedgerChecker, "find_missing_entries", decommission)
        with pytest.raises(ConflictError, match=f"{move.target} was decommissioned during the copy"):
            await move.run()
        assert await store.ledgers.read(move.ledger_id) == before, "the version is unchanged, too"
