"""The waits of a stream's writer and its ways to end, with the real client on fake bookies."""

import asyncio
import math
from contextlib import asynccontextmanager, suppress
from unittest.mock import PropertyMock, patch

import pytest

from bkctl.errors import (
    BkctlError,
    ClientClosedError,
    ConflictError,
    MetadataUnreachableError,
    StreamTakenError,
    UnconfirmedEndError,
)
from bkctl.formats.log_binding import Binding
from bkctl.metadata.api import SessionState
from bkctl.streams import LedgerShape, LogNamespace, WriterOptions
from bkctl.streams.check import check_stream
from bkctl.streams.lock import owner_of
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = pytest.mark.instant

QUIET = WriterOptions(visible_after_ms=3_600_000)


@asynccontextmanager
async def namespace(cluster):
    async with cluster.client() as client:
        tree = client.metadata.tree
        if await tree.exists("/logs") is None:
            await tree.create("/logs")
        async with LogNamespace(client, tree, "/logs", Binding("here", "/ledgers"), LedgerShape()) as logs:
            yield logs


async def read(logs):
    async with await logs.reader("s") as reader:
        return [record.payload async for record in reader]


def forget_explicit_lacs(cluster):
    for bookie in cluster.bookies.values():
        bookie.explicit_lacs.clear()


async def produce(writer, outcomes):
    """Append so often that records are always in flight."""
    with suppress(ConflictError):
        for _ in range(200):
            outcomes.append(writer.append(b"x"))
            await asyncio.sleep(0.004)


@pytest.mark.slow
@pytest.mark.parametrize("segment_bytes", [100, 1 << 20])
@pytest.mark.parametrize("method", ["flush", "wait_visible", "close", "end_stream"])
async def test_a_wait_ends_while_another_task_keeps_appending(method, segment_bytes):
    cluster, outcomes = FakeCluster(3), []
    cluster.delay_adds(0.01)
    async with namespace(cluster) as logs:
        writer = await logs.writer("s", options=WriterOptions(segment_bytes=segment_bytes))
        producer = asyncio.create_task(produce(writer, outcomes))
        await asyncio.sleep(0.03)
        earlier = outcomes.copy()
        await getattr(writer, method)()
        assert all(outcome.result() for outcome in earlier)
        assert len(outcomes) < 30
        assert method == "flush" or len(await read(logs)) >= len(earlier)
        await writer.close()
        await producer


async def test_concurrent_waits_share_one_entry_that_any_two_bookies_report():
    cluster = FakeCluster(3)
    async with namespace(cluster) as logs, await logs.writer("s", options=QUIET) as writer:
        await writer.wait_visible()
        writer.append(b"one")
        await asyncio.gather(*(writer.wait_visible() for _ in range(5)))
        await writer.wait_visible()
        forget_explicit_lacs(cluster)
        for bookie in cluster.bookies.values():
            assert bookie.blocks == [[0], [1]]
            bookie.down = True
            assert await read(logs) == [b"one"]
            bookie.down = False
    await writer.wait_visible()


async def test_a_wait_for_visibility_fails_with_its_records():
    async with namespace(FakeCluster(3)) as logs:
        old = await logs.writer("s")
        await old.write(b"one")
        async with await logs.writer("s", take_over=True):
            results = await asyncio.gather(old.append(b"two"), old.wait_visible(), return_exceptions=True)
        assert list(map(type, results)) == [StreamTakenError] * 2


@pytest.mark.parametrize("delay_s", [0.02, 60])
async def test_a_new_reader_gets_the_last_record_if_the_only_bookie_with_the_lac_is_slow(delay_s):
    read_lac = FakeChannel.read_lac

    async def informed_bookie_is_last(channel, ledger_id):
        packet, entry = await read_lac(channel, ledger_id)
        await asyncio.sleep(delay_s if packet else 0)
        return packet, entry

    async with namespace(FakeCluster(3)) as logs, await logs.writer("s") as writer:
        await writer.write(b"one")
        await asyncio.sleep(0.005)
        with patch.object(FakeChannel, "read_lac", informed_bookie_is_last):
            assert await read(logs) == [b"one"]


async def test_a_generator_may_reuse_its_buffer():
    def records():
        buffer = bytearray(1)
        for buffer[0] in b"abc":
            yield buffer

    async with namespace(FakeCluster(3)) as logs:
        async with await logs.writer("s") as writer:
            await writer.append_many(records())
        assert await read(logs) == [b"a", b"b", b"c"]


@pytest.mark.parametrize("ending", ["abandon", "exit", "namespace"])
async def test_an_interrupted_writer_leaves_its_records_durably_visible(ending):
    cluster = FakeCluster(3)
    cluster.delay_adds(0.01)
    async with namespace(cluster) as logs, namespace(cluster) as other:
        writer = await logs.writer("s", options=QUIET)
        first = writer.append(b"one", 1)
        await asyncio.sleep(0.005)
        in_flight = writer.append(b"two", 2)
        await first
        if ending == "exit":
            with suppress(SystemExit):
                async with writer:
                    raise SystemExit
        else:
            await (writer.abandon() if ending == "abandon" else logs.close())
        assert isinstance(in_flight.exception(), ClientClosedError)
        forget_explicit_lacs(cluster)
        async with await other.reader("s") as reader:
            records = aiter(reader)
            assert (await anext(records)).payload == b"one"
            with pytest.raises(UnconfirmedEndError):  # the record in flight may have been acknowledged
                await anext(records)
        await (await other.writer("s", wait_ms=0)).close()
        assert not [f async for *_, found in check_stream(other.store, other.client, "s", b"") for f in found]


async def test_a_stream_can_be_opened_immediately_after_a_failed_write():
    async with namespace(FakeCluster(3)) as logs:
        failed = await logs.writer("s")
        await failed.write(b"one")
        await logs.client.recover_ledger((await logs.store.segments("s"))[0].ledger_id)
        with pytest.raises(StreamTakenError):
            await failed.write(b"two")
        await (await logs.writer("s", wait_ms=0)).close()
        with pytest.raises(StreamTakenError):
            await failed.close()
        await failed.close()


async def test_a_dropped_writer_stores_its_records_and_releases_the_lock():
    async with namespace(FakeCluster(3)) as logs:
        pending = (await logs.writer("s")).append(b"one")
        async with await logs.writer("s", wait_ms=0):
            assert pending.result() == (1, 0, 0)


async def test_a_release_returns_in_time_and_is_repeated_until_it_succeeds():
    async with namespace(FakeCluster(3)) as logs:
        writer = await logs.writer("s")
        tree, lost = logs.store.tree, MetadataUnreachableError("the request was lost")
        with patch.object(tree, "delete", wraps=tree.delete, side_effect=lost) as delete:
            await asyncio.wait_for(writer.close(), 6)
            await asyncio.sleep(70)  # beyond `open_timeout_ms`
            assert await owner_of(logs.store, "s")
            delete.side_effect = None
        await asyncio.sleep(5)
        assert await owner_of(logs.store, "s") is None


async def test_the_clean_up_of_a_lost_lock_node_spares_another_lock_of_the_session():
    async with namespace(FakeCluster(3)) as logs:
        await logs.create("s")
        create = logs.store.tree.create

        async def respond_late(*arguments, **options):
            path = await create(*arguments, **options)
            if path.endswith("0"):
                raise MetadataUnreachableError("the response was lost")
            await asyncio.sleep(1)
            return path

        with patch.object(logs.store.tree, "create", respond_late):
            lost, late = (asyncio.create_task(logs.writer("s")) for _ in range(2))
            await asyncio.sleep(0.01)
            lost.cancel()
            await (await late).close()
        assert await owner_of(logs.store, "s") is None


async def test_a_standby_ends_with_its_namespace():
    cluster = FakeCluster(3)
    async with namespace(cluster) as logs, await logs.writer("s"):
        async with namespace(cluster) as other:
            standby = asyncio.create_task(other.writer("s", wait_ms=math.inf))
            await asyncio.sleep(1)
        with pytest.raises(ClientClosedError):
            await asyncio.wait_for(standby, 1)


async def test_an_interrupted_roll_deletes_the_ledger_that_it_has_allocated():
    cluster = FakeCluster(3)
    cluster.delay_adds(0.01)
    async with namespace(cluster) as logs:

        async def ledger_count():
            return sum([len(batch) async for batch in logs.client.metadata.ledgers.ranges()])

        writer = await logs.writer("s", options=WriterOptions(segment_bytes=1))
        await writer.write(b"one")
        pending = writer.append(b"two")
        await asyncio.sleep(0.005)
        assert await ledger_count() == 2
        await writer.abandon()
        assert isinstance(pending.exception(), BkctlError)
        assert (await ledger_count(), await read(logs)) == (1, [b"one"])


async def test_a_cancelled_creation_leaves_no_ledger():
    async with FakeCluster(3).client() as client:
        tree, created = client.metadata.tree, asyncio.Event()
        create = tree.create

        async def withhold_response(path, *arguments, **options):
            path = await create(path, *arguments, **options)
            if path.endswith("/L0000"):
                created.set()
                await asyncio.sleep(1)
            return path

        with patch.object(tree, "create", withhold_response):
            creating = asyncio.create_task(client.create_ledger())
            await created.wait()
            creating.cancel()
            await asyncio.wait([creating])
        assert creating.cancelled()
        assert not await client.metadata.ledgers.exists(0)


async def test_a_close_gives_up_records_that_wait_for_the_store():
    cluster = FakeCluster(6)
    async with namespace(cluster) as logs:
        writer, tree = await logs.writer("s"), logs.store.tree
        await writer.write(b"one")
        for bookie in cluster.bookies.values():
            bookie.down = bool(bookie.ledgers)
        with (
            patch.object(tree, "set", side_effect=MetadataUnreachableError("no connection")),
            patch.object(tree, "get", side_effect=MetadataUnreachableError("no connection")),
            patch.object(type(tree), "session_state", PropertyMock(return_value=SessionState.SUSPENDED)),
        ):
            pending = writer.append(b"two")
            with pytest.raises(MetadataUnreachableError, match="cannot close stream s"):
                await asyncio.wait_for(writer.close(), 85)
        assert isinstance(pending.exception(), MetadataUnreachableError)
