"""An import reports only what bookies have confirmed, and an export never passes a part off as a ledger."""

import asyncio
import io
from dataclasses import replace

import pytest

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.components import ReplicationComponents
from bkctl.autorecovery.gap_check.check import GapCheck
from bkctl.errors import (
    BadInputError,
    ConflictError,
    NotEnoughBookiesError,
    ReadError,
    UnconfirmedEndError,
)
from bkctl.formats.entry import Digester
from bkctl.operations.ledgers import archive_feed
from bkctl.operations.ledgers.archive import ArchiveWriter, read_archive
from bkctl.operations.ledgers.import_ import check_import, import_ledgers
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.tasks import supervised
from bkctl.wire.events import IdState
from tests.support.maintenance import use_loop_clock
from tests.support.packing import pack_entries
from tests.support.transfers import export_inline
from tests.unit.autorecovery.helpers import (
    B1,
    B2,
    B3,
    add_spare,
    bookies_missing_entries,
    lose_bookie,
    marked_ledgers,
    new_fragment_replicator,
    new_ledger_replicator,
    read_metadata,
)
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster, payloads
from tests.unit.operations.sqlite_cluster import EMPTY

pytestmark = pytest.mark.instant

LEDGER, COUNT, STEP = 7, 30, 10
ARCHIVED = replace(EMPTY.with_closed(COUNT - 1, sum(map(len, payloads(COUNT)))), ctime_ms=1)
ANY_SIZES = None, None, None


class Pipe:
    """Delivers archives without a thread. After `pause`, it stalls behind the first batch of entries."""

    def __init__(self):
        self.resumed = asyncio.Event()
        self.resumed.set()

    async def read(self, function, *arguments):
        step = function(*arguments)
        if step is not None and step[0].next_entry_id > STEP:
            await self.resumed.wait()
        return step

    async def pause(self, importing):
        self.resumed.clear()
        task = asyncio.ensure_future(importing)
        await asyncio.sleep(1)
        return task


@pytest.fixture(autouse=True)
def pipe(monkeypatch):
    monkeypatch.setattr(archive_feed, "in_thread", (pipe := Pipe()).read)
    return pipe


def archive(metadata=ARCHIVED):
    writer = ArchiveWriter(file := io.BytesIO())
    writer.begin(LEDGER, metadata)
    for first in range(0, COUNT, STEP):
        writer.add(LEDGER, first, payloads(STEP, first))
    writer.finish()
    return io.BytesIO(file.getvalue())


async def run(client, sizes=ANY_SIZES, source=None, *, step=import_ledgers):
    (outcome,) = (await step(client, source or archive(), sizes, None, new_ids=False)).ledgers
    return outcome


async def read(client):
    return [entry.payload async for entry in (await client.open_ledger(LEDGER)).entries()]


def stored(cluster):
    return {name: dict(bookie.ledgers.get(LEDGER, {})) for name, bookie in cluster.bookies.items()}


# -- existing ledgers ------------------------------------------------------------------------------


@pytest.mark.parametrize("sizes", [(3, 3, 2), (3, 2, 2), (3, 1, 1)])
@pytest.mark.parametrize("loss", ["all entries", "one replica", "corruption"])
async def test_lost_entries_are_stored_again_before_the_ledger_is_there_already(sizes, loss):
    async with (cluster := FakeCluster(3)).client() as client:
        assert (await run(client, sizes)).state == "imported"
        intact, entries = stored(cluster), cluster.bookies[B1].ledgers[LEDGER]
        if loss == "all entries":
            for bookie in cluster.bookies.values():
                bookie.ledgers.clear()
        elif loss == "one replica":
            del entries[max(entries)]
        else:
            entries[max(entries)] = entries[max(entries)].replace(b"payload", b"PAYLOAD")
        incomplete = stored(cluster)
        assert (await run(client, step=check_import)).state == "can be imported"
        assert stored(cluster) == incomplete
        assert [(await run(client)).state for _ in range(2)] == ["repaired", "there already"]
        assert stored(cluster) == intact


@pytest.mark.parametrize("step", [import_ledgers, check_import])
async def test_a_different_entry_fails_the_ledger_and_nothing_is_stored(step):
    async with (cluster := FakeCluster(3)).client() as client:
        await run(client, (3, 3, 2))
        other, _ = pack_entries(Digester.of(ARCHIVED), LEDGER, 5, 4, 0, [b"another payload"])
        cluster.bookies[B3].ledgers[LEDGER][5] = other[0]
        cluster.bookies[B1].ledgers.clear()
        before, error = stored(cluster), (await run(client, step=step)).error
        assert (type(error), "entry 5 of ledger 7 on b3 differs" in str(error)) == (ConflictError, True)
        assert stored(cluster) == before


@pytest.mark.parametrize("step", [import_ledgers, check_import])
async def test_an_existing_ledger_needs_the_responses_of_an_ack_quorum(step):
    async with (cluster := FakeCluster(4)).client() as client:
        await run(client, (3, 3, 2))
        metadata = await read_metadata(client, LEDGER)
        first, second, _ = metadata.last_segment.ensemble
        cluster.bookies[first].down = True
        assert (await run(client, step=step)).error is None
        cluster.bookies[second].down = True
        assert isinstance((await run(client, step=step)).error, NotEnoughBookiesError)
        assert await read_metadata(client, LEDGER) == metadata


async def test_a_ledger_without_a_creation_time_is_filled_only_if_entries_identify_it():
    anonymous = replace(ARCHIVED, ctime_ms=None)
    async with (cluster := FakeCluster(2)).client() as client:
        await run(client, (2, 2, 2), archive(anonymous))
        cluster.bookies[B1].ledgers.clear()
        assert (await run(client, source=archive(anonymous))).state == "repaired"
        for bookie in cluster.bookies.values():
            bookie.ledgers.clear()
        assert isinstance((await run(client, source=archive(anonymous))).error, ConflictError)
        assert stored(cluster) == {B1: {}, B2: {}}


@pytest.mark.parametrize("step", [import_ledgers, check_import])
@pytest.mark.parametrize("sizes", [(3, None, None), (2, 1, None), (None, None, 1)])
async def test_other_sizes_than_those_of_the_existing_ledger_are_an_error(step, sizes):
    async with FakeCluster(3).client() as client:
        await run(client, (2, 2, 2))
        assert "exists with -E 2 -Q 2 -A 2" in str((await run(client, sizes, step=step)).error)
        assert (await run(client, (2, 2, 2), step=step)).error is None


# -- unfinished imports ----------------------------------------------------------------------------


async def test_an_unfinished_import_is_closed_at_the_archived_end(pipe):
    async with FakeCluster(3).client() as client:
        importing = await pipe.pause(run(client, (3, 3, 2)))
        metadata = await read_metadata(client, LEDGER)
        assert (metadata.closed, metadata.last_entry_id) == (True, COUNT - 1)
        pipe.resumed.set()
        assert (await importing).state == "imported"


@pytest.mark.parametrize("sizes", [(3, 3, 3), (3, 2, 2), (2, 1, 1)])
@pytest.mark.parametrize("fault", ["down", "silent"])
async def test_a_bookie_that_fails_is_replaced_for_the_remaining_entries(pipe, sizes, fault):
    async with (cluster := FakeCluster(4)).client() as client:
        importing = await pipe.pause(run(client, sizes))
        failed = (await read_metadata(client, LEDGER)).last_segment.ensemble[0]
        setattr(cluster.bookies[failed], fault, True)
        pipe.resumed.set()
        assert (await importing).state == "imported"
        _, last = (await read_metadata(client, LEDGER)).segments
        assert (last.first_entry_id, failed in last.ensemble) == (STEP, False)
        assert await bookies_missing_entries(cluster, client, LEDGER) == set()


async def test_without_an_ack_quorum_the_import_fails_and_deletes_its_ledger(pipe):
    async with (cluster := FakeCluster(3)).client() as client:
        importing = await pipe.pause(run(client, (3, 3, 2)))
        cluster.bookies[B1].down = cluster.bookies[B2].down = True
        pipe.resumed.set()
        assert isinstance((await importing).error, NotEnoughBookiesError)
        assert not await client.metadata.ledgers.exists(LEDGER)


async def test_the_gap_check_waits_for_the_import_and_then_finds_a_bookie_that_it_has_left_out(
    pipe, monkeypatch
):
    use_loop_clock(monkeypatch)
    async with (cluster := FakeCluster(3)).client() as client:
        checker = LedgerChecker(client, client.pool)
        replicator = new_fragment_replicator(cluster, client)
        parts = ReplicationComponents(client, checker, BookieCheck(client, checker), replicator)
        async with supervised(GapCheck(parts).run):
            importing = await pipe.pause(run(client, (3, 3, 2)))
            await asyncio.sleep(30)
            assert await marked_ledgers(client) == {}
            assert not (
                await checker.check(LEDGER, await read_metadata(client, LEDGER), [B1, B2, B3])
            ).fragments
            cluster.bookies[B1].down = True
            pipe.resumed.set()
            assert (await importing).state == "imported"
            cluster.bookies[B1].down = False
            await asyncio.sleep(30)
            assert await marked_ledgers(client) == {LEDGER: (B1,)}


async def test_a_lost_bookie_is_re_replicated_only_after_the_import(pipe):
    async with (cluster := FakeCluster(3)).client() as client:
        importing = await pipe.pause(run(client, (3, 3, 2)))
        await add_spare(cluster, client.metadata)
        await lose_bookie(cluster, client, B1)
        replicator = new_ledger_replicator(cluster, client)
        with pytest.raises(ReadError, match="its import has not finished"):
            await replicator.replicate(LEDGER)
        pipe.resumed.set()
        assert (await importing).state == "imported"
        assert await replicator.replicate(LEDGER) is None
        assert await bookies_missing_entries(cluster, client, LEDGER) == set()


@pytest.mark.parametrize("is_lost", [False, True])
async def test_no_client_has_the_password_until_an_earlier_ledger_is_overwritten(pipe, monkeypatch, is_lost):
    monkeypatch.setattr(FakeChannel, "id_state", lambda *_, free: asyncio.sleep(0, IdState.STORED))
    async with (cluster := FakeCluster(3)).client() as client:
        importing = await pipe.pause(run(client, (3, 3, 2)))
        assert (await read_metadata(client, LEDGER)).password != b""
        cluster.bookies[B1].down = is_lost
        pipe.resumed.set()
        assert (await importing).state == ("failed" if is_lost else "imported")
        assert is_lost or await read(client) == payloads(COUNT)


async def test_an_import_does_not_finish_a_ledger_that_has_replaced_its_own(pipe):
    async with FakeCluster(3).client() as client:
        importing = await pipe.pause(run(client, (3, 3, 2)))
        await client.delete_ledger(LEDGER)
        with client.metadata.ledgers.recreating(LEDGER):
            _, other = await client.metadata.ledgers.create(EMPTY, LEDGER, creator_token=1)
        await client.metadata.ledgers.write(LEDGER, other.value, other.version)
        pipe.resumed.set()
        assert isinstance((await importing).error, ConflictError)
        assert await read_metadata(client, LEDGER) == other.value


# -- exports of open ledgers -----------------------------------------------------------------------


async def test_the_ledger_of_a_dead_writer_is_exported_only_after_its_recovery():
    async with FakeCluster(3).client(explicit_lac_interval_ms=0) as client:
        writer = await client.create_ledger(ledger_id=LEDGER)
        await writer.append_many(payloads(COUNT))
        (error,) = (await export_inline(client, [LEDGER], file := io.BytesIO())).errors
        assert (type(error), "ledger recover 7" in str(error)) == (UnconfirmedEndError, True)
        assert [*read_archive(io.BytesIO(file.getvalue()))] == []
        await client.recover_ledger(LEDGER)
        (exported,) = (await export_inline(client, [LEDGER], io.BytesIO())).ledgers
        assert (exported.entries, exported.snapshot) == (COUNT, False)


async def test_the_snapshot_of_a_live_writer_has_all_acknowledged_entries_and_stays_a_snapshot():
    async with FakeCluster(3).client(explicit_lac_interval_ms=1000) as client:
        writer = await client.create_ledger(ledger_id=LEDGER)
        await writer.append_many(payloads(COUNT))
        (exported,) = (await export_inline(client, [LEDGER], file := io.BytesIO())).ledgers
        assert (exported.entries, exported.snapshot, exported.error) == (COUNT, True, None)
        await writer.add(b"later")
        await writer.close()
        assert "only a snapshot" in str((await run(client, source=io.BytesIO(file.getvalue()))).error)
        async with FakeCluster(3).client() as other:
            imported = await run(other, source=io.BytesIO(file.getvalue()))
            assert (imported.state, imported.snapshot) == ("imported", True)
            assert await read(other) == payloads(COUNT)
            assert "bkctl.snapshot" in (await read_metadata(other, LEDGER)).custom_metadata


async def test_the_partial_file_of_a_snapshot_is_not_resumed_for_the_closed_ledger(tmp_path):
    async with FakeCluster(3).client(explicit_lac_interval_ms=1000) as client:
        writer = await client.create_ledger(ledger_id=LEDGER)
        await writer.append_many(payloads(COUNT))
        await export_inline(client, [LEDGER], tmp_path / "a.tar.part")
        await writer.add(b"later")
        await writer.close()
        with pytest.raises(BadInputError, match="has changed since the partial file"):
            await export_inline(client, [LEDGER], tmp_path / "a.tar")
