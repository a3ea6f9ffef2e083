"""Writers use a narrow link fully and keep healthy bookies, but still replace silent and slow ones."""

import asyncio
import io
import random
from dataclasses import replace
from itertools import product

import pytest

from bkctl.client.replication import RequestedReplication
from bkctl.errors import (
    BookiesUnreachableError,
    ClientClosedError,
    MetadataUnreachableError,
    NotEnoughBookiesError,
    RequestTimeoutError,
)
from bkctl.formats import service_uri
from bkctl.operations.ledgers import archive_feed
from bkctl.operations.ledgers.appender import EntryAppender
from bkctl.operations.ledgers.archive import ArchiveWriter
from bkctl.operations.ledgers.import_ import import_ledgers
from bkctl.runtime.tasks import supervised
from bkctl.streams import LedgerShape, LogNamespace, WriterOptions
from bkctl.streams.binding import bind_namespace
from tests.support.narrow_link import Direction, DistantCluster
from tests.unit.operations.sqlite_cluster import EMPTY

pytestmark = pytest.mark.instant

MB = 1_000_000
ENTRY = bytes(20_000)
PING_S_MAX = 3.0  # ZooKeeper's client waits for a third of the default session timeout

with_any_queue = pytest.mark.parametrize("is_fair", [True, False], ids=["turns", "one queue"])


@pytest.fixture(autouse=True)
def _deterministic(monkeypatch):
    async def inline(function, *arguments):  # virtual time would not wait for a thread
        return function(*arguments)

    monkeypatch.setattr(archive_feed, "in_thread", inline)
    state = random.getstate()
    random.seed(0)  # for the placement
    yield
    random.setstate(state)


def now_s():
    return asyncio.get_running_loop().time()


def sizes(ensemble=3, write_quorum=3, ack_quorum=2):
    return {"ensemble_size": ensemble, "write_quorum_size": write_quorum, "ack_quorum_size": ack_quorum}


async def fill(writer, size_bytes, entry=ENTRY):
    for _ in range(size_bytes // len(entry)):
        await writer.wait_writable()
        writer.append(entry)
    await writer.flush()


async def write(client, size_bytes, entry=ENTRY, **quorums):
    async with await client.create_ledger(**sizes(**quorums)) as writer:
        await fill(writer, size_bytes, entry)


async def write_as_command(client, size_bytes):
    async with await client.create_ledger(**sizes()) as writer:
        appender = EntryAppender(writer, None)
        for _ in range(size_bytes // len(ENTRY) // 10):
            await appender.append([ENTRY] * 10)


def archive_of(ledger_ids, entries):
    writer = ArchiveWriter(file := io.BytesIO())
    for ledger_id in ledger_ids:
        writer.begin(ledger_id, replace(EMPTY.with_closed(entries - 1, entries * len(ENTRY)), ctime_ms=1))
        for first in range(0, entries, 50):
            writer.add(ledger_id, first, [ENTRY] * min(50, entries - first))
    writer.finish()
    file.seek(0)
    return file


async def import_archive(client, size_bytes):
    archive = archive_of(range(5), size_bytes // 5 // len(ENTRY))
    assert not (await import_ledgers(client, archive, (3, 3, 2), None, new_ids=True)).errors


async def write_many_ledgers(client, size_bytes):
    """Load the bookies unevenly, with one large ledger and many small ones."""
    await asyncio.gather(
        write(client, size_bytes // 2), *(write(client, size_bytes // 50) for _ in range(25))
    )


async def write_with_own_ids(client, size_bytes):
    async with await client.create_ledger_adv(**sizes(ack_quorum=3)) as writer:
        await asyncio.gather(*(writer.append(ENTRY, n) for n in reversed(range(size_bytes // len(ENTRY)))))


async def write_with_deferred_sync(client, size_bytes):
    async with await client.create_ledger(**sizes(), deferred_sync=True) as writer:
        await fill(writer, size_bytes)
        await writer.force()


async def namespace_of(client):
    binding = await bind_namespace(client.metadata.tree, service_uri.parse("memory://"), "/logs")
    return LogNamespace(client, client.metadata.tree, "/logs", binding, LedgerShape())


async def write_stream(client, size_bytes):
    async with await (await namespace_of(client)).writer("orders", create=True) as writer:
        for _ in range(size_bytes // len(ENTRY)):
            writer.append(ENTRY)


async def transfer(cluster, workload, size_bytes, *, use_min=0.85, ping_s_max=PING_S_MAX):
    """Run a workload that stores three replicas of `size_bytes`, and check what it has cost."""

    async def ping():
        while True:
            assert await cluster.ping() <= ping_s_max
            await asyncio.sleep(0.5)

    async with cluster.client() as client, supervised(ping):
        await workload(client, size_bytes)
        assert (client.statistics().ensemble_changes, client.chooser.quarantined()) == (0, set())
        assert cluster.up.busy_s >= use_min * now_s()
    stored = (entries for bookie in cluster.bookies.values() for entries in bookie.ledgers.values())
    assert sum(len(body) for entries in stored for body in entries.values()) >= 3 * size_bytes
    assert cluster.up.carried_bytes <= 1.2 * 3 * size_bytes


def links():
    for mbit_per_s, rtt_ms, is_fair in product((5, 20, 100, 1000), (1, 50, 200), (True, False)):
        is_quick = mbit_per_s == 5 or (mbit_per_s, rtt_ms, is_fair) == (1000, 200, True)
        yield pytest.param(
            mbit_per_s, rtt_ms, is_fair, marks=pytest.mark.system if is_quick else pytest.mark.long
        )


@pytest.mark.parametrize(("mbit_per_s", "rtt_ms", "is_fair"), list(links()))
@pytest.mark.parametrize("workload", [write, write_as_command, import_archive])
async def test_a_transfer_keeps_its_bookies_on_any_link(workload, mbit_per_s, rtt_ms, is_fair):
    cluster = DistantCluster(4, mbit_per_s, rtt_ms, is_fair=is_fair)
    use_min = 0.85 if mbit_per_s < 1000 else 0.3  # that transfer lasts for only a few round trips
    await transfer(cluster, workload, min(mbit_per_s, 60) * MB, use_min=use_min)


WORKLOADS = {
    "many ledgers": write_many_ledgers,
    "own ids": write_with_own_ids,
    "deferred sync": write_with_deferred_sync,
    "stream": write_stream,
    "striped": lambda client, size: write(client, size, ensemble=5),
    "ack quorum 1": lambda client, size: write(client, size, ack_quorum=1),
    "ack quorum 3": lambda client, size: write(client, size, ack_quorum=3),
    "small entries": lambda client, size: write(client, size, bytes(1000)),
}


@pytest.mark.system
@with_any_queue
@pytest.mark.parametrize("name", WORKLOADS)
async def test_every_kind_of_writer_keeps_its_bookies(name, is_fair):
    cluster = DistantCluster(8, 5, 200, is_fair=is_fair)
    cluster.handshake_round_trips = 4
    await transfer(cluster, WORKLOADS[name], 8 * MB)


@pytest.mark.system
@with_any_queue
@pytest.mark.parametrize(("ack_quorum", "count"), [(1, 1), (2, 1), (3, 1), (2, 3)])
async def test_an_entry_may_take_longer_than_all_timeouts(ack_quorum, count, is_fair):
    await transfer(
        DistantCluster(4, 5, 200, is_fair=is_fair),
        lambda client, size: write(client, size, bytes(5 * MB), ack_quorum=ack_quorum),
        count * 5 * MB,
        ping_s_max=PING_S_MAX if is_fair else 25,  # a frame is never divided
    )


@pytest.mark.system
@with_any_queue
@pytest.mark.parametrize("workload", [write, write_many_ledgers])
async def test_a_sudden_drop_of_the_rate_fails_no_bookie(workload, is_fair):
    cluster = DistantCluster(5, 200, 50, is_fair=is_fair)
    asyncio.get_running_loop().call_later(1, setattr, cluster.up, "mbit_per_s", 5)
    await transfer(cluster, workload, 15 * MB, ping_s_max=PING_S_MAX if is_fair else 20)
    assert now_s() > 30


@pytest.mark.system
@with_any_queue
@pytest.mark.parametrize(("ack_quorum", "rtt_ms"), [(2, 20), (3, 1)])
@pytest.mark.parametrize(
    ("mbit_per_s", "intake_mbit_per_s", "entry_bytes"),
    [(5, 0, 20_000), (5, 0.05, 20_000), (1000, 0, 20_000), (1000, 0, 5 * MB), (1000, 4, 20_000)],
)
async def test_a_silent_or_slow_bookie_is_replaced_after_one_timeout(
    mbit_per_s, intake_mbit_per_s, entry_bytes, ack_quorum, rtt_ms, is_fair
):
    cluster = DistantCluster(4, mbit_per_s, rtt_ms, is_fair=is_fair)
    async with cluster.client(slow_bookie_ms=0) as client:
        writer = await client.create_ledger(**sizes(ack_quorum=ack_quorum))
        await writer.add(b"")
        await asyncio.sleep(1)
        faulty, *healthy = writer.metadata.last_segment.ensemble
        if intake_mbit_per_s:
            cluster.intakes[faulty] = Direction(intake_mbit_per_s)
        else:
            cluster.bookies[faulty].silent = True
        started_s = now_s()
        writer.append_many([bytes(entry_bytes)] * (5 * MB // entry_bytes))
        while faulty in writer.metadata.last_segment.ensemble:
            assert now_s() - started_s <= 7.2
            writer.append(b"")
            await asyncio.sleep(0.1)
        await writer.close()
        assert (writer.ensemble_changes, [*writer.metadata.last_segment.ensemble[1:]]) == (1, healthy)


@pytest.mark.slow
async def test_a_large_add_waits_only_as_long_as_the_measured_rate_explains():
    cluster = DistantCluster(2, 1000, 1)
    async with cluster.client(add_timeout_ms=2000) as client:
        writer = await client.create_ledger(**sizes(1, 1, 1))
        await writer.add(bytes(5 * MB))
        cluster.bookies[writer.metadata.last_segment.ensemble[0]].silent, started_s = True, now_s()
        await writer.add(bytes(5 * MB))
        assert (writer.ensemble_changes, now_s() - started_s < 3) == (1, True)


async def test_a_ledger_without_responses_holds_up_no_other():
    cluster = DistantCluster(1, 1000, 1)
    async with cluster.client() as client:
        hung, healthy = [await client.create_ledger(**sizes(1, 1, 1)) for _ in range(2)]
        cluster.hung_ledgers.add(hung.ledger_id)
        lost = hung.append_many([ENTRY] * 100)
        await asyncio.sleep(0.01)
        while not lost.done():
            await asyncio.gather(healthy.add(b""), asyncio.sleep(0.1))
            assert now_s() < 20
        assert (type(lost.exception()), healthy.ensemble_changes) == (NotEnoughBookiesError, 0)


@with_any_queue
async def test_a_read_waits_for_the_link_but_not_for_a_silent_bookie(is_fair):
    cluster = DistantCluster(3, 1, 200, is_fair=is_fair)
    for bookie in cluster.bookies.values():
        bookie.add(1, 0, 0, bytes(MB))
    async with cluster.client() as client:
        entries = await asyncio.gather(*(client.pool.channel(b).read_entry(1, 0) for b in cluster.bookies))
        assert [*map(len, entries)] == [MB] * 3
        cluster.bookies["b1"].silent, started_s = True, now_s()
        with pytest.raises(RequestTimeoutError):
            await client.pool.channel("b1").read_entry(1, 0)
        assert now_s() - started_s < 5.1


@pytest.mark.parametrize("payloads", [[ENTRY] * 100, [bytes(2 * MB)]], ids=["many entries", "one entry"])
async def test_an_interrupted_close_continues_while_it_makes_progress(payloads):
    async with DistantCluster(4, 3, 200).client() as client:
        writer = await client.create_ledger(**sizes())
        writer.append_many(payloads)
        await writer.close_soon()
        assert (writer.metadata.closed, writer.metadata.length) == (True, 2 * MB)


def cut_off(cluster, fault, is_cut=True):
    for bookie in cluster.bookies.values():
        setattr(bookie, fault, is_cut)


async def test_an_interrupted_close_ends_once_its_progress_stops():
    async with (cluster := DistantCluster(9, 3, 200)).client() as client:
        writer = await client.create_ledger(**sizes())
        added = writer.append_many([ENTRY] * 100)
        asyncio.get_running_loop().call_later(8, cut_off, cluster, "silent")
        await writer.close_soon()
        assert (type(added.exception()), 8 < now_s() < 25) == (ClientClosedError, True)


@pytest.mark.parametrize("fault", ["down", "silent"])
@pytest.mark.system
async def test_adds_outlast_a_stall_but_a_close_does_not(fault, caplog):
    async with (cluster := DistantCluster(9, 100, 20)).client() as client:
        writer = await client.create_ledger(**sizes())
        cut_off(cluster, fault)
        asyncio.get_running_loop().call_later(80, cut_off, cluster, fault, False)
        assert await writer.add(b"") == 0
        assert caplog.text.count("still trying") == 1
        cut_off(cluster, fault)
        added = writer.append(b"")
        with pytest.raises(NotEnoughBookiesError, match=r"no entry was stored for 6\d s.*; bookie b"):
            await asyncio.wait_for(writer.close(), 80)
        assert (type(added.exception()), writer.metadata.last_entry_id) == (NotEnoughBookiesError, 0)


async def test_a_dropped_stream_writer_stores_its_backlog():
    async with DistantCluster(4, 2, 200).client() as client, await namespace_of(client) as logs:
        writer = await logs.writer("orders", create=True)
        added = [writer.append(ENTRY) for _ in range(100)]
        del writer
        assert len(set(await asyncio.gather(*added))) == 100


async def test_closing_a_stalled_stream_fails():
    async with (cluster := DistantCluster(9, 100, 20)).client() as client, await namespace_of(client) as logs:
        writer = await logs.writer("orders", create=True)
        cut_off(cluster, "silent")
        added = writer.append(b"x")
        with pytest.raises(NotEnoughBookiesError, match="no entry was stored"):
            await asyncio.wait_for(writer.close(), 100)
        assert isinstance(added.exception(), NotEnoughBookiesError)


async def test_an_import_ends_after_its_first_stall():
    async with (cluster := DistantCluster(9, 100, 20)).client() as client:
        cut_off(cluster, "silent")
        importing = import_ledgers(client, archive_of(range(3), 1), (3, 3, 2), None, new_ids=True)
        errors = (await asyncio.wait_for(importing, 100)).errors
        assert [*map(type, errors)] == [NotEnoughBookiesError, *[BookiesUnreachableError] * 2]


def cut_tunnel(cluster, client, fault="down"):
    cut_off(cluster, fault)
    client.metadata.tree.suspend()
    client.metadata.tree.outage.record_proxy_failure("the proxy has failed")


def restore_tunnel(cluster, client, fault="down"):
    cut_off(cluster, fault, False)
    client.metadata.tree.resume()


@pytest.mark.parametrize("fault", ["down", "silent"])
async def test_a_dead_tunnel_ends_a_command_but_not_the_adds_of_the_library(fault, caplog):
    async with (cluster := DistantCluster(9, 100, 20)).client() as client:
        appender = EntryAppender(await client.create_ledger(**sizes()), None, client.metadata.tree)
        writer = await client.create_ledger(**sizes())
        cut_tunnel(cluster, client, fault)
        added = writer.append(b"x")
        await appender.append([b"x"])
        with pytest.raises(MetadataUnreachableError, match=r"stored for 6\d s.*the proxy has failed"):
            await asyncio.wait_for(appender.finish(), 75)
        assert caplog.text.count("the proxy has failed; still trying") == 1
        await asyncio.sleep(60)
        restore_tunnel(cluster, client, fault)
        assert await added == 0


async def test_a_command_with_working_bookies_outlasts_an_outage_of_the_store():
    async with DistantCluster(4, 0.1, 20).client() as client:
        appender = EntryAppender(await client.create_ledger(**sizes()), None, client.metadata.tree)
        client.metadata.tree.suspend()
        await appender.append([ENTRY] * 20)
        await appender.finish()
        assert (appender.entries, now_s() > 70) == (20, True)


@pytest.mark.parametrize(("max_outage_ms", "is_stored"), [(0, False), (10_000, False), (200_000, True)])
async def test_a_dead_tunnel_ends_the_stream_of_a_command_after_its_max_outage(max_outage_ms, is_stored):
    async with (cluster := DistantCluster(9, 100, 20)).client() as client, await namespace_of(client) as logs:
        writer = await logs.writer("orders", create=True, options=WriterOptions(max_outage_ms=max_outage_ms))
        writer._lifetime.sender.end_if_stalled(client.metadata.tree)
        await writer.append(b"first")
        cut_tunnel(cluster, client)
        added = writer.append(b"second")
        await asyncio.sleep(190 if is_stored else 80)
        restore_tunnel(cluster, client)
        await asyncio.wait([added], timeout=60)
        assert isinstance(added.exception(), type(None) if is_stored else MetadataUnreachableError)


@pytest.mark.system
async def test_a_dead_tunnel_ends_an_import_with_one_warning_about_its_ledgers():
    async with (cluster := DistantCluster(9, 5, 20)).client() as client:
        events = []
        asyncio.get_running_loop().call_later(0.5, cut_tunnel, cluster, client)
        importing = import_ledgers(client, archive_of(range(150), 1), (3, 3, 2), events.append, new_ids=True)
        errors = (await asyncio.wait_for(importing, 90)).errors
        assert {*map(type, errors)} == {MetadataUnreachableError}
        assert sum("import is repeated" in str(event) for event in events) == 1


async def test_an_interrupted_import_does_not_warn_about_each_writer(caplog):
    async with (cluster := DistantCluster(4, 5, 20)).client() as client:
        asyncio.get_running_loop().call_later(1, cut_tunnel, cluster, client)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(3):
                await import_ledgers(client, archive_of([0], 50), (3, 3, 2), None, new_ids=True)
    assert "did not end cleanly" not in caplog.text


async def test_small_ledgers_are_imported_concurrently_and_only_once():
    async with DistantCluster(3, 1000, 200).client() as client:
        result = await import_ledgers(client, archive_of([*range(30), 29], 1), (3, 3, 2), None, new_ids=True)
        assert [each.state for each in result.ledgers] == ["imported"] * 30 + ["there already"]
        assert [each.source_ledger_id for each in result.ledgers] == [*range(30), 29]
        assert now_s() < 10 * 0.2


async def test_new_ids_follow_the_archive_although_earlier_ledgers_are_delayed(monkeypatch):
    choose, delays_s = RequestedReplication.choose, [1, 2, 3, 4, 5]

    async def choose_late(*arguments):
        await asyncio.sleep(delays_s.pop())
        return await choose(*arguments)

    monkeypatch.setattr(RequestedReplication, "choose", choose_late)
    async with DistantCluster(3, 1000, 200).client() as client:
        result = await import_ledgers(client, archive_of(range(5), 1), (3, 3, 2), None, new_ids=True)
    assert [each.ledger_id for each in result.ledgers] == list(range(5))
