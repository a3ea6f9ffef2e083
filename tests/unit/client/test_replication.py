"""Default quorum sizes follow the cluster, and an outage never leaves a ledger with one replica."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import astuple
from itertools import product, starmap
from unittest.mock import AsyncMock

import pytest

from bkctl.client.replication import Replication, RequestedReplication
from bkctl.errors import NotEnoughBookiesError
from bkctl.formats import service_info, service_uri
from bkctl.formats.service_info import BOOKIE_RPC, BookieServiceInfo, Endpoint
from bkctl.streams.binding import bind_namespace
from bkctl.streams.namespace import LogNamespace
from bkctl.streams.recovery import LedgerShape
from bkctl.streams.writer import WriterOptions
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant


@pytest.mark.parametrize(
    "original", [None, *starmap(Replication, [(5, 3, 2), (5, 5, 3), (2, 2, 1), (1, 1, 1)])]
)
async def test_an_outage_keeps_two_replicas_and_the_ack_quorum_and_reports_a_shortfall(original):
    bookies = AsyncMock()
    for given, known in product(product((None, 1, 2, 4), repeat=3), range(1, 7)):
        explicit = [size for size in given if size]
        if explicit != sorted(explicit, reverse=True):
            continue
        requested = RequestedReplication(*given, original)
        for writable in range(1, known + 1):
            bookies.writable.return_value, bookies.all.return_value = range(writable), range(known)
            full = requested.on(known)
            try:
                chosen = await requested.choose(bookies)
            except NotEnoughBookiesError:
                assert writable < min(known, max(2, full.ack_quorum_size))
                continue
            sizes = astuple(chosen.sizes)
            assert bool(chosen.shortfall) == (chosen.sizes != full)
            assert sizes[1] >= 2 or known == 1 or 1 in given[:2]
            assert sizes[2] == full.ack_quorum_size
            assert sizes[0] >= sizes[1] >= sizes[2] >= 1
            assert all(wanted in (None, size) for wanted, size in zip(given, sizes, strict=True))
            assert sizes[0] <= max([writable, *explicit])


@asynccontextmanager
async def namespace(bookie_count):
    async with FakeCluster(bookie_count).client() as client:
        store = client.metadata
        for bookie_id in await store.registration.writable():
            await store.tree.create(f"{store.root}/cookies/{bookie_id}", parents=True)
        binding = await bind_namespace(store.tree, service_uri.parse("zk://zk1/ledgers"), "/logs")
        yield LogNamespace(client, store.tree, "/logs", binding, LedgerShape(None, None, None))


async def leave_writable(logs, count):
    store = logs.client.metadata
    for bookie_id in await store.registration.writable():
        await store.tree.delete(f"{store.root}/available/{bookie_id}", -1)
    for bookie_id in (await store.registration.all())[:count]:
        info = BookieServiceInfo((Endpoint(bookie_id, "127.0.0.1", 3181, BOOKIE_RPC),))
        await store.tree.create(f"{store.root}/available/{bookie_id}", service_info.encode(info))
    await asyncio.sleep(10)


async def write_quorums(logs):
    ledgers, segments = logs.client.metadata.ledgers, await logs.store.segments("s")
    return [(await ledgers.read(segment.ledger_id)).value.write_quorum_size for segment in segments]


async def test_a_stream_reports_a_shortfall_and_ends_it_when_the_bookies_return(caplog):
    async with namespace(3) as logs:
        async with await logs.writer("s") as writer:
            for number, writable in enumerate((2, 2, 3, 3, 3)):
                await leave_writable(logs, writable)
                await writer.write(b"%d" % number)
        assert await write_quorums(logs) == [2, 3]
        assert b"".join([record.payload async for record in await logs.reader("s")]) == b"01234"
    two, full = caplog.messages
    assert "2 replicas instead of 3" in two
    assert "full replication resumes" in full


@pytest.mark.parametrize("bookies", [2, 3])
async def test_a_stream_gets_no_segment_on_the_only_writable_bookie(bookies):
    async with namespace(bookies) as logs:
        await leave_writable(logs, 1)
        with pytest.raises(NotEnoughBookiesError, match=f"only 1 of {bookies} bookies is writable"):
            async with await logs.writer("s") as writer:
                await writer.write(b"x")
        assert await write_quorums(logs) == []


async def test_a_stream_that_began_on_one_bookie_does_not_roll_to_one_replica_in_a_larger_cluster():
    bookies = AsyncMock()
    bookies.writable.return_value = bookies.all.return_value = range(3)
    cannot_place = AsyncMock(return_value=False)
    chosen = await RequestedReplication().choose_next(bookies, Replication(1, 1, 1), cannot_place)
    assert chosen.sizes == Replication(2, 2, 2)


async def test_a_roll_during_an_outage_keeps_the_fully_replicated_segment():
    async with namespace(3) as logs:
        async with await logs.writer("s", options=WriterOptions(segment_bytes=1)) as writer:
            for writable in (3, 2, 3):
                await leave_writable(logs, writable)
                await writer.write(b"x")
        assert await write_quorums(logs) == [3, 3]


@pytest.mark.parametrize(("segment_bytes", "expected"), [(1, [2, 2, 2, 3]), (1 << 20, [2, 3])])
async def test_a_stream_rolls_as_usual_if_placement_cannot_use_the_returned_bookies(
    monkeypatch, caplog, segment_bytes, expected
):
    async with namespace(3) as logs:
        ensemble, usable = logs.client.chooser.ensemble, 2

        async def limited(quorums, custom_metadata, _excluded=()):
            if quorums.ensemble_size > usable:
                raise NotEnoughBookiesError("too few hosts")
            return await ensemble(quorums, custom_metadata)

        monkeypatch.setattr(logs.client.chooser, "ensemble", limited)
        async with await logs.writer("s", options=WriterOptions(segment_bytes=segment_bytes)) as writer:
            for writable in (2, 3, 3):
                await leave_writable(logs, writable)
                await writer.write(b"x")
            usable = 3
            await asyncio.sleep(10)
            await writer.write(b"x")
        assert await write_quorums(logs) == expected
    assert "continuing in the current log segment" not in caplog.text


async def test_a_cluster_of_one_bookie_needs_no_sizes_and_gets_no_warning(caplog):
    async with namespace(1) as logs, await logs.writer("s") as writer:
        await writer.write(b"x")
        assert await write_quorums(logs) == [1]
    assert caplog.messages == []
