"""A copy writes only the entries that its target lacks, and trusts no entry that it has not compared."""

import random
from contextlib import asynccontextmanager
from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, RequestTimeoutError, WriteError
from bkctl.formats.entry import Digester
from bkctl.operations.bookies.evacuation import closed_fragments_on
from tests.support.packing import pack_entries
from tests.unit.autorecovery.helpers import new_fragment_replicator, once_after, read_metadata
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = pytest.mark.instant


@asynccontextmanager
async def move_with_part(ensemble_size=2, share=1.0):
    """Yield a move whose target already has this share of the entries."""
    cluster = FakeCluster(ensemble_size + 1)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger(90, ensemble_size=ensemble_size, write_quorum_size=2)
        metadata = await read_metadata(client, ledger_id)
        (target_id,), source_id = (
            cluster.bookies.keys() - ledger_bookies(metadata),
            metadata.last_segment.ensemble[0],
        )
        (fragment,) = closed_fragments_on(metadata, frozenset([source_id]))
        expected, target = dict(cluster.bookies[source_id].ledgers[ledger_id]), cluster.bookies[target_id]
        part = target.ledgers[ledger_id] = dict(sorted(expected.items())[: int(share * len(expected))])
        assert await client.metadata.underreplication.lock(ledger_id, "test")

        async def is_named():
            return target_id in ledger_bookies(await read_metadata(client, ledger_id))

        yield SimpleNamespace(
            run=lambda: new_fragment_replicator(cluster, client).fill(ledger_id, metadata, fragment),
            stale=lambda n: pack_entries(Digester.of(metadata), ledger_id, n, n - 1, 0, [b"earlier"])[0][0],
            is_named=is_named,
            expected=expected,
            target=target,
            part=part,
        )


def down_during_first_call(monkeypatch, bookie, name):
    """Restart a bookie, so that only the first call of this method of the copier cannot connect to it."""
    method, calls = getattr(EntryCopier, name), count()

    async def while_down(*arguments):
        bookie.down = next(calls) == 0
        try:
            return await method(*arguments)
        finally:
            bookie.down = False

    monkeypatch.setattr(EntryCopier, name, while_down)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
async def test_only_missing_corrupt_and_stale_entries_are_written(seed):
    chance = random.Random(seed)
    async with move_with_part(chance.choice([2, 3]), chance.choice([0.3, 0.7, 1])) as move:
        target, part = move.target, move.part
        target.lists = target.supports_patterns = seed % 2 == 0  # otherwise it is an Apache bookie
        target.before_4_17 = seed % 4 == 1
        missing, corrupt, stale = chance.sample(sorted(part)[1:], 3)
        del part[missing]
        part[corrupt], part[stale] = part[corrupt][:-1] + b"!", move.stale(stale)
        needed = [n for n, body in sorted(move.expected.items()) if part.get(n) != body]
        await move.run()
        assert (part, await move.is_named()) == (move.expected, True)
        assert [
            target.blocks[0],
            sorted(n for block in target.blocks[1:-1] for n in block),
            target.blocks[-1],
        ] == [[0], needed, [0]]


async def test_an_empty_target_receives_each_entry_once_and_is_not_compared():
    async with move_with_part(share=0) as move:
        await move.run()
        assert (move.target.blocks, move.target.reads) == ([sorted(move.expected)], [])


async def test_a_target_with_only_later_entries_receives_each_entry_once():
    async with move_with_part(share=0) as move:
        move.part[100] = move.stale(100)
        await move.run()
        assert [n for block in move.target.blocks for n in block] == sorted(move.expected)


async def test_a_complete_part_counts_only_after_its_bookie_has_acknowledged_a_sync(monkeypatch):
    async with move_with_part() as move:

        async def fail_journal():
            move.target.refuse = WriteError("the journal has failed")

        once_after(monkeypatch, EntryCopier, "identical", fail_journal)
        with pytest.raises(BookKeeperError):
            await move.run()
        assert not await move.is_named()


async def test_a_part_that_is_deleted_after_its_comparison_is_copied_again(monkeypatch):
    async with move_with_part(share=0.5) as move:

        async def collect():
            move.part.clear()

        once_after(monkeypatch, EntryCopier, "identical", collect)
        await move.run()
        assert (move.part, await move.is_named()) == (move.expected, True)


async def test_a_part_is_found_although_its_bookie_was_restarting(monkeypatch):
    async with move_with_part() as move:
        down_during_first_call(monkeypatch, move.target, "last_entry_id")
        await move.run()
        assert (move.target.blocks, await move.is_named()) == ([[0], [0]], True)


async def test_a_restart_during_the_comparison_interrupts_the_copy(monkeypatch):
    async with move_with_part() as move:
        down_during_first_call(monkeypatch, move.target, "identical")
        with pytest.raises(BookieHandleNotAvailableError):
            await move.run()
        await move.run()
        assert (move.target.blocks, await move.is_named()) == ([[0], [0], [0]], True)


@pytest.mark.parametrize("share", [0, 0.5])
async def test_a_target_whose_reads_time_out_still_receives_the_copy(monkeypatch, share):
    async with move_with_part(share=share) as move:
        monkeypatch.setattr(FakeChannel, "read_last", AsyncMock(side_effect=RequestTimeoutError("slow")))
        await move.run()
        assert (move.part, await move.is_named()) == (move.expected, True)


async def test_entries_are_written_again_if_their_comparison_times_out(monkeypatch):
    async with move_with_part() as move:
        identical = EntryCopier.identical

        async def while_unresponsive(*arguments):
            with patch.multiple(move.target, silent=True, timeout_s=1):
                return await identical(*arguments)

        monkeypatch.setattr(EntryCopier, "identical", while_unresponsive)
        await move.run()
        assert (move.target.blocks, await move.is_named()) == ([[0], sorted(move.expected)[1:]], True)
