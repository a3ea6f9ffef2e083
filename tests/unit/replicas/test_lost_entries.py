"""Corrupt and lost entries do not block the others, and an operator can give them up."""

import asyncio
import pickle
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.worker.fragment_replicator import UnreadableEntriesError
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import (
    BookKeeperError,
    ConflictError,
    DataUnknownError,
    DigestMatchError,
    EntryGivenUpError,
    MetadataVersionError,
    NoSuchEntryError,
    ReadError,
    RefusedError,
    TooManyRequestsError,
)
from bkctl.formats.ledger_identity import identity_of
from bkctl.formats.loss_record import LossRecord
from bkctl.metadata.copies import CopyRecords
from bkctl.metadata.generations import Generations
from bkctl.operations.bookies.accept_loss import LedgerLoss, LossAcceptance
from bkctl.operations.bookies.evacuation import EvacuationOutcome
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas import fragments
from bkctl.replicas.lost_entries import ENTRY_ID_MAX, LostRange
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, DigestType, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.support.packing import pack_entries
from tests.support.sweeps import sweep
from tests.support.writers import kill_writer
from tests.unit.autorecovery.helpers import (
    evacuation_of,
    is_marked,
    lose_bookie,
    new_ledger_replicator,
    on_demand,
    once_after,
    outcomes,
    read_metadata,
    relocation,
    unregister_bookie,
)
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster, payloads

pytestmark = [pytest.mark.slow, pytest.mark.instant]


@dataclass
class Scene:
    """One ledger, with ways to damage it."""

    cluster: FakeCluster
    client: BookKeeper
    ledger_id: LedgerId
    ensemble: tuple[BookieId, ...]

    def stored(self, bookie_id: BookieId) -> dict[int, bytes]:
        return self.cluster.bookies[bookie_id].ledgers.setdefault(self.ledger_id, {})

    def corrupt(self, bookie_id: BookieId, *entry_ids: int) -> None:
        for entry_id in entry_ids:
            self.stored(bookie_id)[entry_id] = self.stored(bookie_id)[entry_id][:-1] + b"?"

    def fail_reads(self, bookie_id: BookieId, kind: type[BookKeeperError]) -> None:
        """Respond with this error to every read of an entry that the bookie lacks."""
        bookie = self.cluster.bookies[bookie_id]
        bookie.read = lambda _, entry_id: self.stored(bookie_id).get(entry_id, kind("no"))  # type: ignore[method-assign,assignment]

    def replace_disk(self, bookie_id: BookieId) -> None:
        self.stored(bookie_id).clear()
        self.fail_reads(bookie_id, DataUnknownError)

    async def stop(self, bookie_id: BookieId) -> None:
        """The bookie is down, but keeps its cookie and its data."""
        await self.client.metadata.tree.create(
            f"{self.client.metadata.root}/cookies/{bookie_id}", parents=True
        )
        await unregister_bookie(self.cluster, self.client, bookie_id)

    async def start(self, bookie_id: BookieId) -> None:
        self.cluster.bookies[bookie_id].down = False
        await self.client.metadata.tree.create(f"{self.client.metadata.root}/available/{bookie_id}")

    async def now(self) -> LedgerMetadata:
        return await read_metadata(self.client, self.ledger_id)

    async def under_replicated(self) -> list[int]:
        """Return the entries that lack an intact replica on a bookie which the metadata names."""
        metadata = await self.now()
        schedule, written = RoundRobinSchedule.of(metadata), payloads(metadata.last_entry_id + 1)
        return [
            entry_id
            for entry_id in map(EntryId, range(len(written)))
            if not all(
                self.stored(metadata.segment_at(entry_id).ensemble[index])
                .get(entry_id, b"")
                .endswith(written[entry_id])
                for index in schedule.write_set(entry_id)
            )
        ]

    def acceptance(self, *lost_bookies: BookieId) -> LossAcceptance:
        parts = on_demand(self.cluster, self.client)._parts
        return LossAcceptance(parts, self.ledger_id, holder="test", lost_bookies=lost_bookies)

    async def accept(self, *lost_bookies: BookieId) -> LedgerLoss:
        acceptance = self.acceptance(*lost_bookies)
        return await acceptance.apply(await acceptance.plan())

    async def leave(
        self, bookie_id: BookieId, *given_up: tuple[int, int]
    ) -> tuple[EvacuationOutcome, list[LostRange]]:
        work = evacuation_of(self.cluster, self.client, bookie_id, given_up={self.ledger_id: given_up})
        outcome, _ = (await outcomes(work, self.ledger_id))[self.ledger_id]
        return outcome, (work.recorded if outcome is EvacuationOutcome.OK else work.lost).get(
            self.ledger_id, []
        )


@asynccontextmanager
async def scene(
    sizes: tuple[int, int, int] = (2, 2, 2), count: int = 300, *, closed: bool = True, spare: int = 1
) -> AsyncIterator[Scene]:
    """The entries of an open ledger are added in one batch, so none of them carries a LAC."""
    cluster = FakeCluster(sizes[0] + spare)
    async with cluster.client() as client, cluster.client() as writing:
        ledger = await writing.create_ledger(
            ensemble_size=sizes[0], write_quorum_size=sizes[1], ack_quorum_size=sizes[2]
        )
        await ledger.append_many(payloads(count))
        await (ledger.close() if closed else kill_writer(ledger))
        yield Scene(cluster, client, ledger.ledger_id, ledger.metadata.last_segment.ensemble)


# -- repairs ---------------------------------------------------------------------------------------


async def test_a_corrupt_replica_is_not_copied_and_an_intact_one_is() -> None:
    async with scene((3, 3, 2)) as it:
        it.corrupt(it.ensemble[0], *range(0, 300, 2))
        it.corrupt(it.ensemble[1], *range(1, 300, 2))
        intact = dict(it.stored(it.ensemble[2]))
        await lose_bookie(it.cluster, it.client, it.ensemble[2])
        assert await new_ledger_replicator(it.cluster, it.client).replicate(it.ledger_id) is None
        assert it.stored((await it.now()).last_segment.ensemble[2]) == intact


@pytest.mark.parametrize("corrupt", [[100], [0], [299], [0, 1, 150, 299]])
@pytest.mark.parametrize("repair", ["worker", "on demand", "evacuation", "in place"])
async def test_corrupt_entries_do_not_block_the_others(repair: str, corrupt: list[int]) -> None:
    async with scene() as it:
        it.corrupt(it.ensemble[0], *corrupt)
        if repair == "in place":
            it.stored(it.ensemble[1]).clear()
        else:
            await lose_bookie(it.cluster, it.client, it.ensemble[1])
        if repair == "evacuation":
            outcome, lost = await it.leave(it.ensemble[1])
            assert outcome is EvacuationOutcome.FAILED
            assert [e for run in lost for e in range(run.first, run.last + 1)] == corrupt
        else:
            worker, asked = (
                new_ledger_replicator(it.cluster, it.client).replicate,
                on_demand(it.cluster, it.client).replicate,
            )
            with pytest.raises(
                UnreadableEntriesError, match=f"entry {corrupt[0]} has no intact.*accept-loss"
            ):
                await (worker if repair == "worker" else asked)(it.ledger_id)
        assert await it.under_replicated() == corrupt
        metadata = await it.now()
        assert all(metadata.segment_at(EntryId(entry_id)).ensemble == it.ensemble for entry_id in corrupt)
        assert await is_marked(it.client, it.ledger_id)
        assert not LossRecord.of(metadata).entries


async def test_a_rebalance_moves_the_entries_around_a_corrupt_one() -> None:
    async with scene((3, 3, 2)) as it:
        for bookie_id in it.ensemble:
            it.corrupt(bookie_id, 100)
        work, _, target = await relocation(it.cluster, it.client, it.ledger_id, {})
        assert (await outcomes(work, it.ledger_id))[it.ledger_id][0] is EvacuationOutcome.FAILED
        assert [(s.first_entry_id, target in s.ensemble) for s in (await it.now()).segments] == [
            (0, True), (100, False), (101, True),
        ]  # fmt: skip
        assert await it.under_replicated() == [100]


async def test_two_lost_bookies_are_both_replaced_around_a_corrupt_entry() -> None:
    async with scene((3, 3, 2), spare=2) as it:
        it.corrupt(it.ensemble[0], 100)
        for bookie_id in it.ensemble[1:]:
            await lose_bookie(it.cluster, it.client, bookie_id)
        with pytest.raises(UnreadableEntriesError):
            await new_ledger_replicator(it.cluster, it.client).replicate(it.ledger_id)
        assert await it.under_replicated() == [100]


async def test_the_segments_of_an_open_ledger_are_not_split() -> None:
    async with scene(closed=False) as it:
        (spare,) = it.cluster.bookies.keys() - set(it.ensemble)
        found = await it.client.metadata.ledgers.read(it.ledger_id)
        segments = (*found.value.segments, Segment(EntryId(300), (it.ensemble[0], spare)))
        await it.client.metadata.ledgers.write(
            it.ledger_id, found.value.with_segments(segments), found.version
        )
        it.corrupt(it.ensemble[0], 100)
        await lose_bookie(it.cluster, it.client, it.ensemble[1])
        assert await it.leave(it.ensemble[1]) == (
            EvacuationOutcome.FAILED,
            [LostRange(100, 100, 1, it.ensemble)],
        )
        assert (await it.now()).segments == segments


@pytest.mark.system
async def test_splitting_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fragments, "_SEGMENTS_MAX", 40)
    async with scene() as it:
        it.corrupt(it.ensemble[0], *range(0, 300, 3))
        await lose_bookie(it.cluster, it.client, it.ensemble[1])
        for _ in range(3):
            assert (await it.leave(it.ensemble[1]))[0] is EvacuationOutcome.FAILED
        assert 40 <= len((await it.now()).segments) <= 40 + 32


async def test_what_cannot_move_is_not_copied_again_and_again() -> None:
    async with scene((3, 2, 2)) as it:
        it.stored(it.ensemble[0]).clear()
        await lose_bookie(it.cluster, it.client, it.ensemble[1])
        replicator, blocks = new_ledger_replicator(it.cluster, it.client), []
        (spare,) = it.cluster.bookies.keys() - set(it.ensemble)
        for _ in range(2):
            with pytest.raises(UnreadableEntriesError):
                await replicator.replicate(it.ledger_id)
            blocks.append(len(it.cluster.bookies[spare].blocks))
        assert blocks[0] == blocks[1]


async def test_a_reader_with_older_metadata_follows_a_split() -> None:
    async with scene((1, 1, 1)) as it:
        reader = await it.client.open_ledger(it.ledger_id)
        intact = it.stored(it.ensemble[0])[10]
        it.corrupt(it.ensemble[0], 10)
        assert (await it.leave(it.ensemble[0]))[0] is EvacuationOutcome.FAILED
        it.cluster.bookies[it.ensemble[0]].ledgers[it.ledger_id] = {10: intact}
        assert [entry.payload async for entry in reader.entries()] == payloads(300)


@pytest.mark.parametrize("trouble", ["no response", "overloaded", "down"])
async def test_an_unavailable_bookie_does_not_prove_a_loss(trouble: str) -> None:
    async with scene((3, 3, 2), spare=2) as it:
        it.corrupt(it.ensemble[0], 100)
        await lose_bookie(it.cluster, it.client, it.ensemble[1])
        if trouble == "down":
            await it.stop(it.ensemble[2])
        elif trouble == "overloaded":
            del it.stored(it.ensemble[2])[100]
            it.fail_reads(it.ensemble[2], TooManyRequestsError)
        else:
            it.cluster.bookies[it.ensemble[2]].down = True
        assert await it.leave(it.ensemble[1]) == (EvacuationOutcome.FAILED, [])
        assert await it.leave(it.ensemble[1], (0, ENTRY_ID_MAX)) == (EvacuationOutcome.FAILED, [])
        with pytest.raises(RefusedError if trouble == "down" else ReadError, match=it.ensemble[2]):
            await it.accept()
        assert not LossRecord.of(await it.now()).entries


# -- giving up entries -----------------------------------------------------------------------------


async def test_an_evacuation_records_the_loss_in_the_write_that_replaces_the_bookie() -> None:
    async with scene() as it:
        it.corrupt(it.ensemble[0], 100)
        await lose_bookie(it.cluster, it.client, it.ensemble[1])
        version = (await it.client.metadata.ledgers.read(it.ledger_id)).version
        assert await it.leave(it.ensemble[1], (50, 150)) == (
            EvacuationOutcome.OK,
            [LostRange(100, 100, 1, it.ensemble)],
        )
        found = await it.client.metadata.ledgers.read(it.ledger_id)
        assert (found.version, list(LossRecord.of(found.value).entries)) == (version + 1, [100])
        assert await it.under_replicated() == [100]
        assert await new_ledger_replicator(it.cluster, it.client).replicate(it.ledger_id) is None
        assert not await is_marked(it.client, it.ledger_id)


@pytest.mark.parametrize("sizes", [(2, 2, 2), (3, 2, 2)])
async def test_workers_finish_after_an_accepted_loss_and_later_moves_need_no_consent(sizes: Any) -> None:
    async with scene(sizes, spare=2) as it:
        it.corrupt(it.ensemble[0], 99)
        await lose_bookie(it.cluster, it.client, it.ensemble[1])
        assert list((await it.accept()).entries) == [99]
        assert await new_ledger_replicator(it.cluster, it.client).replicate(it.ledger_id) is None
        assert await it.leave(it.ensemble[0]) == (EvacuationOutcome.OK, [])
        assert await it.under_replicated() == [99]
        assert not await it.acceptance().plan()


async def test_the_record_does_not_excuse_other_entries() -> None:
    async with scene((3, 2, 2)) as it:
        for bookie_id in it.ensemble[:2]:
            it.corrupt(bookie_id, *range(0, 300, 3))
        await it.accept()
        del it.stored(it.ensemble[1])[100]
        await on_demand(it.cluster, it.client).replicate(it.ledger_id)
        assert await it.under_replicated() == list(range(0, 300, 3))


async def test_a_later_loss_keeps_the_ledger_under_replicated() -> None:
    async with scene((1, 1, 1)) as it:
        del it.stored(it.ensemble[0])[100]
        await it.accept()
        del it.stored(it.ensemble[0])[200]
        with pytest.raises(UnreadableEntriesError, match="entry 200"):
            await on_demand(it.cluster, it.client).replicate(it.ledger_id)


async def test_an_entry_that_turns_up_again_is_read_and_re_replicated() -> None:
    async with scene() as it:
        del it.stored(it.ensemble[0])[100]
        await it.stop(it.ensemble[1])
        assert list((await it.accept(it.ensemble[1])).entries) == [100]
        await it.start(it.ensemble[1])
        reader = await it.client.open_ledger(it.ledger_id)
        assert [entry.payload async for entry in reader.entries()] == payloads(300)
        await on_demand(it.cluster, it.client).replicate(it.ledger_id)
        assert await it.under_replicated() == []


@pytest.mark.parametrize("kind", [DigestMatchError, NoSuchEntryError])
async def test_a_read_explains_the_loss_and_keeps_its_error_class(kind: type[BookKeeperError]) -> None:
    async with scene((1, 1, 1)) as it:
        early = await it.client.open_ledger(it.ledger_id)
        it.corrupt(it.ensemble[0], 100)
        if kind is NoSuchEntryError:
            del it.stored(it.ensemble[0])[100]
        await it.accept()
        for reading in (early.read(100, 100), early.read(90, 110)):
            with pytest.raises(kind, match=r"entry 100 .* given up by an operator on 20\d\d-") as raised:
                await reading
            copy = pickle.loads(pickle.dumps(raised.value))
            assert (isinstance(copy, EntryGivenUpError), type(copy)) == (True, raised.type)
            assert not raised.value.retriable
        entries = early.entries()
        assert [(await anext(entries)).payload for _ in range(100)] == payloads(100)
        with pytest.raises(EntryGivenUpError):
            await anext(entries)
        assert len(await early.read(101, 299)) == 199


async def test_an_entry_that_turns_up_after_the_plan_is_not_given_up() -> None:
    async with scene((1, 1, 1)) as it:
        intact = it.stored(it.ensemble[0]).pop(100)
        planned = await it.acceptance().plan()
        it.stored(it.ensemble[0])[100] = intact
        before = await it.now()
        assert (bool(planned), bool(await it.acceptance().apply(planned))) == (True, False)
        assert await it.now() == before


@pytest.mark.parametrize("obstacle", ["lock", "other ledger", "concurrent write"])
async def test_an_acceptance_yields_to_others(monkeypatch: pytest.MonkeyPatch, obstacle: str) -> None:
    async with scene((1, 1, 1)) as it:
        it.corrupt(it.ensemble[0], 100)
        planned, ledgers = await it.acceptance().plan(), it.client.metadata.ledgers
        found = await ledgers.read(it.ledger_id)

        async def rewrite() -> None:
            await ledgers.write(it.ledger_id, replace(found.value, creator_token=5), found.version)

        if obstacle == "lock":
            await it.client.metadata.underreplication.lock(it.ledger_id, "a worker")
        elif obstacle == "other ledger":
            await rewrite()
        else:
            once_after(monkeypatch, LossAcceptance, "_loss", rewrite)
        with pytest.raises((ConflictError, MetadataVersionError)):
            await it.acceptance().apply(planned)
        assert not LossRecord.of(await it.now()).entries


@pytest.mark.parametrize("by", ["accept-loss", "evacuation"])
async def test_a_replica_that_moved_after_a_backup_is_not_given_up(
    monkeypatch: pytest.MonkeyPatch, by: str
) -> None:
    monkeypatch.setattr(Generations, "restore_id", AsyncMock(return_value="restored"))
    async with scene((1, 1, 1)) as it:
        (stray,) = it.cluster.bookies.keys() - set(it.ensemble)
        it.stored(stray).update(it.cluster.bookies[it.ensemble[0]].ledgers.pop(it.ledger_id))
        if by == "evacuation":
            assert await it.leave(it.ensemble[0], (0, ENTRY_ID_MAX)) == (EvacuationOutcome.OK, [])
        else:
            with pytest.raises(ConflictError, match="nothing was given up"):
                await it.accept()
        assert (await it.under_replicated(), LossRecord.of(await it.now()).decisions) == ([], ())


# -- giving up an end ------------------------------------------------------------------------------


@pytest.mark.parametrize("by", ["accept-loss", "evacuation"])
@sweep("how", ["new disk", "gone"])
async def test_an_unknown_end_is_closed_at_what_the_other_bookie_has(by: str, how: str) -> None:
    async with scene((2, 2, 1), 50, closed=False) as it:
        keeps, loses = it.ensemble
        if how == "gone":
            await lose_bookie(it.cluster, it.client, loses)
        else:
            it.replace_disk(loses)
        planned = await it.acceptance().plan()
        assert await it.leave(loses) == (
            EvacuationOutcome.FAILED,
            [LostRange(50, ENTRY_ID_MAX, 0, it.ensemble)],
        )
        assert (await it.leave(loses, (51, ENTRY_ID_MAX)))[0] is EvacuationOutcome.FAILED
        assert ((await it.now()).state, it.cluster.bookies[keeps].fenced) == (MetadataState.OPEN, set())
        if by == "evacuation":
            assert (await it.leave(loses, (50, ENTRY_ID_MAX)))[0] is EvacuationOutcome.OK
            assert loses not in ledger_bookies(await it.now())
        else:
            await it.acceptance().apply(planned)
        assert it.cluster.bookies[keeps].fenced == {it.ledger_id}
        reader = await it.client.open_ledger(it.ledger_id)
        assert [entry.payload async for entry in reader.entries()] == payloads(50)
        assert reader.length == sum(map(len, payloads(50)))
        with pytest.raises(ReadError, match="any entries after 49 were given up by an operator"):
            await reader.read(50, 50)


@pytest.mark.parametrize(
    ("absent", "corrupt", "last", "lost", "discarded"),
    [([20], [], 19, [], 29), ([], [20], 49, [20], 0), ([], [48, 49], 47, [], 0), (range(50), [], -1, [], 0)],
)
async def test_the_end_is_before_the_first_gap(
    absent: list[int], corrupt: list[int], last: int, lost: list[int], discarded: int
) -> None:
    async with scene((2, 2, 1), 50, closed=False) as it:
        it.replace_disk(it.ensemble[1])
        it.corrupt(it.ensemble[0], *corrupt)
        for entry_id in absent:
            del it.stored(it.ensemble[0])[entry_id]
        loss = await it.accept()
        metadata = await it.now()
        assert loss.end is not None
        assert (metadata.closed, metadata.last_entry_id, loss.end.discarded) == (True, last, discarded)
        assert list(LossRecord.of(metadata).entries) == lost


@pytest.mark.parametrize("told_by", ["last entry", "entry in limbo", "explicit LAC"])
async def test_the_end_is_never_before_a_known_lac(told_by: str) -> None:
    async with scene((2, 2, 1), 50, closed=False) as it:
        keeps, digester = it.ensemble[0], (await it.client.open_ledger_no_recovery(it.ledger_id))._digester
        it.replace_disk(it.ensemble[1])
        if told_by == "explicit LAC":
            it.cluster.bookies[keeps].explicit_lacs[it.ledger_id] = digester.pack_lac(it.ledger_id, 30)
        else:
            (it.stored(keeps)[49],), _ = pack_entries(digester, it.ledger_id, 49, 30, 0, payloads(1, 49))
        if told_by == "entry in limbo":
            it.fail_reads(keeps, DataUnknownError)
        for entry_id in range(20, 40):
            del it.stored(keeps)[entry_id]
        await it.accept()
        metadata = await it.now()
        assert (metadata.last_entry_id, list(LossRecord.of(metadata).entries)) == (30, list(range(20, 31)))


async def test_an_end_is_unknown_if_a_bookie_admits_that_only_to_a_recovery(monkeypatch) -> None:
    read_last = FakeChannel.read_last

    async def unknown_if_absent(channel, ledger_id, *, fence_key=None, identity=None):
        if fence_key is not None and not channel._bookie.ledgers.get(ledger_id):
            raise DataUnknownError("the replica was released")
        return await read_last(channel, ledger_id, fence_key=fence_key)

    async with scene((3, 2, 2), 1, closed=False) as it:
        it.stored(it.ensemble[1]).clear()
        monkeypatch.setattr(FakeChannel, "read_last", unknown_if_absent)
        with pytest.raises(DataUnknownError):
            await it.client.recover_ledger(it.ledger_id)
        await it.accept()
        metadata = await it.now()
        assert (metadata.closed, metadata.last_entry_id) == (True, 0)


async def test_a_corrupt_entry_that_blocks_a_recovery_can_be_given_up() -> None:
    async with scene((1, 1, 1), 50, closed=False) as it:
        it.corrupt(it.ensemble[0], 20)
        with pytest.raises(DigestMatchError):
            await it.client.recover_ledger(it.ledger_id)
        assert list((await it.accept()).entries) == [20]
        assert (await it.now()).last_entry_id == 49


async def test_a_ledger_that_a_recovery_can_close_is_left_to_it() -> None:
    async with scene((3, 3, 2), 50, closed=False) as it:
        it.replace_disk(it.ensemble[1])
        assert not await it.acceptance().plan()


async def test_an_end_is_not_given_up_while_a_bookie_is_only_down() -> None:
    async with scene((3, 3, 2), 50, closed=False, spare=2) as it:
        it.replace_disk(it.ensemble[1])
        await it.stop(it.ensemble[2])
        assert await it.leave(it.ensemble[1], (0, ENTRY_ID_MAX)) == (EvacuationOutcome.FAILED, [])
        with pytest.raises(RefusedError, match=f"--lost-bookie {it.ensemble[2]}"):
            await it.accept()
        assert (await it.now()).state is MetadataState.OPEN
        assert (await it.accept(it.ensemble[2])).metadata.last_entry_id == 49


async def test_no_more_is_given_up_than_was_confirmed() -> None:
    async with scene((2, 2, 1), 50, closed=False) as it:
        it.replace_disk(it.ensemble[1])
        planned = await it.acceptance().plan()
        del it.stored(it.ensemble[0])[49]
        with pytest.raises(ConflictError, match="has changed"):
            await it.acceptance().apply(planned)
        assert (await it.now()).state is MetadataState.IN_RECOVERY  # so the writer cannot change its ensemble


async def test_entries_that_a_writer_adds_after_the_plan_are_kept() -> None:
    async with scene((2, 2, 1), 1, closed=False, spare=0) as it:
        writer = await it.client.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=1)
        it.ledger_id = writer.ledger_id
        await writer.append_many(payloads(10))
        await unregister_bookie(it.cluster, it.client, it.ensemble[1])
        planned = await it.acceptance().plan()
        await writer.append_many(payloads(10, first=10))
        assert (await it.acceptance().apply(planned)).metadata.last_entry_id == 19
        with pytest.raises(BookKeeperError):
            await asyncio.wait_for(writer.append(b"late"), 60)


async def test_a_loss_among_entries_added_after_the_plan_needs_a_new_confirmation() -> None:
    async with scene((2, 2, 1), 50, closed=False) as it:
        it.replace_disk(it.ensemble[1])
        later = {entry_id: it.stored(it.ensemble[0]).pop(entry_id) for entry_id in range(40, 50)}
        planned = await it.acceptance().plan()
        it.stored(it.ensemble[0]).update(later)
        it.corrupt(it.ensemble[0], 45)
        with pytest.raises(ConflictError, match="has changed"):
            await it.acceptance().apply(planned)


async def test_an_empty_registry_does_not_prove_a_loss() -> None:
    async with scene((1, 1, 1), 50, closed=False, spare=0) as it:
        await unregister_bookie(it.cluster, it.client, it.ensemble[0])
        assert await it.leave(it.ensemble[0], (0, ENTRY_ID_MAX)) == (EvacuationOutcome.FAILED, [])
        with pytest.raises(RefusedError, match="no bookie is registered"):
            await it.accept()
        assert (await it.now()).state is MetadataState.OPEN


async def test_an_evacuation_does_not_give_up_the_end_of_an_active_writer() -> None:
    cluster = FakeCluster(2)
    async with cluster.client() as client, cluster.client() as writing:
        writer = await writing.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=1)
        leaving, everything = (
            writer.metadata.last_segment.ensemble[1],
            {writer.ledger_id: [(0, ENTRY_ID_MAX)]},
        )
        await unregister_bookie(cluster, client, leaving)
        work = evacuation_of(cluster, client, leaving, grace_s=0.1, given_up=everything)
        running = asyncio.create_task(outcomes(work, writer.ledger_id))
        while not running.done():
            await writer.append(b"more")
            await asyncio.sleep(0.01)
        assert await running == {writer.ledger_id: (EvacuationOutcome.WRITTEN, "")}
        await kill_writer(writer)


async def test_a_loss_is_not_accepted_in_metadata_format_1() -> None:
    cluster = FakeCluster(2)
    ledger_id = await cluster.closed_ledger(
        5, ensemble_size=2, write_quorum_size=2, digest_type=DigestType.CRC32
    )
    async with cluster.client() as client:
        it, ledgers = Scene(cluster, client, ledger_id, tuple(cluster.bookies)), client.metadata.ledgers
        found = await ledgers.read(ledger_id)
        await ledgers.write(ledger_id, replace(found.value, format_version=1), found.version)
        before = await ledgers.read(ledger_id)
        assert not await it.acceptance().plan()
        for bookie_id in it.ensemble:
            del it.stored(bookie_id)[2]
        with pytest.raises(RefusedError, match="its metadata names no digest type"):
            await it.accept()
        assert await ledgers.read(ledger_id) == before


async def test_an_unknown_digest_type_is_not_reported_as_a_loss() -> None:
    cluster = FakeCluster(2)
    ledger_id = await cluster.closed_ledger(
        5, ensemble_size=2, write_quorum_size=2, digest_type=DigestType.MAC
    )
    async with cluster.client() as client:
        found = await client.metadata.ledgers.read(ledger_id)
        await client.metadata.ledgers.write(ledger_id, replace(found.value, format_version=1), found.version)
        with pytest.raises(RefusedError, match="may be intact"):
            await Scene(cluster, client, ledger_id, tuple(cluster.bookies)).accept()


async def test_an_unknown_end_is_not_accepted_without_a_digest_type() -> None:
    async with scene((1, 1, 1), 5, closed=False) as it:
        ledgers = it.client.metadata.ledgers
        found = await ledgers.read(it.ledger_id)
        await ledgers.write(it.ledger_id, replace(found.value, format_version=1), found.version)
        await lose_bookie(it.cluster, it.client, it.ensemble[0])
        with pytest.raises(RefusedError, match="its metadata names no digest type"):
            await it.accept()
        assert (await it.now()).state is MetadataState.OPEN


# -- parts of interrupted copies -------------------------------------------------------------------


async def lose_all_but_a_part(it: Scene, index: int, end: int, empty_for: bytes | None) -> BookieId:
    """Copy one position up to `end`, lose the whole ensemble, and return the target."""
    target = min(it.cluster.bookies.keys() - set(it.ensemble))
    it.stored(target).update({n: body for n, body in it.stored(it.ensemble[index]).items() if n < end})
    store = it.client.metadata
    await CopyRecords(store.tree, store.root).add(
        it.ledger_id, target, (0, index), now_ms(), empty_for=empty_for
    )
    for bookie_id in it.ensemble:
        await lose_bookie(it.cluster, it.client, bookie_id)
    return target


@pytest.mark.parametrize("seed", range(12))
async def test_the_intact_entries_of_a_part_are_never_given_up(seed: int) -> None:
    chance = random.Random(seed)
    async with scene((chance.choice([2, 3]), 2, 2), 60, spare=3) as it:
        index = chance.randrange(len(it.ensemble))
        target = await lose_all_but_a_part(
            it, index, chance.choice([30, 41, 60]), identity_of(await it.now())
        )
        corrupt = chance.sample(sorted(it.stored(target))[4:14], chance.randrange(2))
        it.corrupt(target, *corrupt)
        intact = it.stored(target).keys() - corrupt
        if seed % 2:
            await it.accept()
        else:
            for bookie_id in it.ensemble:
                assert (await it.leave(bookie_id, (0, 59)))[0] is EvacuationOutcome.OK
        assert set(LossRecord.of(await it.now()).entries) == set(range(60)) - intact
        await on_demand(it.cluster, it.client).replicate(it.ledger_id)
        assert intact.isdisjoint(await it.under_replicated())


@pytest.mark.parametrize("was_empty", [False, True])
async def test_a_part_that_may_belong_to_an_earlier_ledger_is_not_used(was_empty: bool) -> None:
    async with scene(count=60) as it:
        earlier = identity_of(replace(await it.now(), creator_token=1, created_ms=1, ctime_ms=1))
        await lose_all_but_a_part(it, 0, 30, earlier if was_empty else None)
        assert (await it.accept()).entries.count == 60


@pytest.mark.parametrize("spare", [1, 2])
async def test_a_replacement_never_serves_unproven_entries_that_were_given_up(spare: int) -> None:
    async with scene((1, 1, 1), 60, spare=spare) as it:
        holder = await lose_all_but_a_part(it, 0, 30, None)
        for other in it.cluster.bookies.keys() - {holder}:
            it.client.chooser.report_failure(other)  # so that the holder is the first choice
        work = evacuation_of(it.cluster, it.client, it.ensemble[0], given_up={it.ledger_id: [(0, 59)]})
        outcome, message = (await outcomes(work, it.ledger_id))[it.ledger_id]
        assert holder not in ledger_bookies(await it.now())
        assert outcome is EvacuationOutcome.OK if spare > 1 else "add a writable bookie" in message
