"""Reads and copies fill a narrow or distant link without duplicates, and still bypass slow bookies."""

import asyncio
import io
import tarfile
from itertools import product
from typing import NamedTuple

import pytest

from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import NoSuchLedgerOnMetadataServerError
from tests.support.narrow_link import Direction, DistantCluster
from tests.support.transfers import copy, export, export_inline, prepare, read, read_singly, recover, verify

pytestmark = [pytest.mark.slow, pytest.mark.instant]

SMALL, LARGE = 4_000, 5_000_000
TRANSFERS = {each.__name__: each for each in (read, read_singly, export, verify, recover, copy)}


class Case(NamedTuple):
    transfer: str
    mbit_per_s: int
    rtt_ms: int
    entry_bytes: int
    write_quorum: int
    has_batch_reads: bool
    is_fair: bool


def _cases():
    """Yield all combinations. The system tier has a sample, mostly from the narrowest link."""
    both = True, False
    links = (5, 2), (5, 200), (20, 80), (100, 20), (1000, 200)
    for number, (transfer, link, *rest) in enumerate(
        product(TRANSFERS, links, (SMALL, LARGE), (3, 2), both, both)
    ):
        case = Case(transfer, *link, *rest)
        is_sampled = number % (7 if link == (5, 200) else 41) == 0
        is_sampled |= case == ("recover", 5, 2, SMALL, 2, True, False)  # its reads queue behind its adds
        marks = pytest.mark.system if is_sampled else pytest.mark.long
        yield pytest.param(case, id="-".join(map(str, case)), marks=marks)


async def timed(work):
    clock = asyncio.get_running_loop().time
    started_s = clock()
    return await work, clock() - started_s


@pytest.mark.parametrize("case", [*_cases()])
async def test_a_transfer_carries_little_more_than_the_necessary_bytes(case, monkeypatch):
    cluster = DistantCluster(4, case.mbit_per_s, case.rtt_ms, is_fair=case.is_fair)
    if not case.has_batch_reads:
        monkeypatch.setattr(BookieChannel, "supports_batch_reads", False)
    sizes = [case.entry_bytes] * (2_000 if case.entry_bytes == SMALL else 4)
    ledger = await prepare(cluster, sizes, write_quorum=case.write_quorum, closed=case.transfer != "recover")
    async with cluster.client() as client:
        (down_bytes, up_bytes), took_s = await timed(TRANSFERS[case.transfer](client, ledger))
        await asyncio.sleep(60)  # abandoned responses and backfills count too
        assert not client.chooser.quarantined()
    assert cluster.down.carried_bytes <= 1.2 * down_bytes
    assert cluster.down.carried_bytes + cluster.up.carried_bytes <= 1.2 * (down_bytes + up_bytes)
    if case.mbit_per_s == 5 and not up_bytes:  # on faster links, so short a transfer is mostly its start
        assert cluster.down.busy_s >= 0.85 * took_s


@pytest.mark.system
async def test_the_read_ahead_grows_until_it_fills_a_distant_link():
    cluster, clock = DistantCluster(3, 300, 200), asyncio.get_running_loop().time
    ledger = await prepare(cluster, [50_000] * 2_000)
    async with cluster.client() as client:
        reader = await client.open_ledger(ledger.ledger_id)
        samples = [(clock(), cluster.down.busy_s) async for _ in reader.entries()]
    (middle_s, busy_before_s), (end_s, busy_s) = samples[600], samples[1_600]
    assert busy_s - busy_before_s >= 0.85 * (end_s - middle_s)


@pytest.mark.system
@pytest.mark.parametrize(("transfer", "count"), [(read, 1), (verify, 1), (verify, 40), (export, 40)])
async def test_a_transfer_does_not_starve_the_metadata_session(transfer, count):
    cluster, pings = DistantCluster(3, 5, 50, is_fair=False), []
    ledgers = [await prepare(cluster, [10_000] * (800 // count)) for _ in range(count)]
    async with cluster.client() as client:
        running = asyncio.create_task(transfer(client, *ledgers))
        while not running.done():
            pings.append(await cluster.ping())
        await running
        assert max(pings) < client.settings.session_timeout_ms / 1000 / 3


@pytest.mark.parametrize("position", range(3))
@pytest.mark.parametrize("write_quorum", [3, 2])
@pytest.mark.parametrize("fault", ["silent", "slow"])
@pytest.mark.parametrize(("transfer", "waits"), [(read, 1), (read_singly, 2)])
async def test_a_faulty_bookie_is_bypassed_at_the_speculative_timeout(
    transfer, waits, fault, write_quorum, position
):
    cluster = DistantCluster(3, 1000, 2)
    ledger = await prepare(cluster, [400_000] * 10, write_quorum=write_quorum)
    faulty = ledger.metadata.last_segment.ensemble[position]
    cluster.bookies[faulty].silent, cluster.outlets[faulty] = fault == "silent", Direction(1)
    async with cluster.client() as client:
        _, took_s = await timed(transfer(client, ledger))
        assert took_s < 1.1 * waits * client.settings.speculative_read_timeout_ms / 1000


@pytest.mark.system
async def test_a_link_that_becomes_narrow_causes_few_duplicates():
    cluster = DistantCluster(3, 1000, 20)
    ledger = await prepare(cluster, [10_000] * 3_000)
    async with cluster.client() as client:
        async for entry in (await client.open_ledger(ledger.ledger_id)).entries():
            if entry.entry_id == 1_000:
                cluster.down.mbit_per_s = 5
        await asyncio.sleep(60)
    assert cluster.down.carried_bytes <= 1.2 * ledger.wire_bytes


@pytest.mark.system
async def test_a_long_tail_is_recovered_in_few_round_trips():
    cluster = DistantCluster(3, 1000, 100)
    ledger = await prepare(cluster, [100] * 2_000, closed=False)
    async with cluster.client() as client:
        assert (await timed(recover(client, ledger)))[1] < 11 * 0.1


@pytest.mark.parametrize("position", range(3))
@pytest.mark.parametrize("fault", ["silent", "down"])
async def test_a_recovery_bypasses_a_bookie_that_fails_after_the_fence(fault, position):
    cluster = DistantCluster(3, 1000, 2)
    ledger = await prepare(cluster, [100] * 50, closed=False)

    def fail(progress):
        if progress.phase == "rewriting":
            setattr(cluster.bookies[ledger.metadata.last_segment.ensemble[position]], fault, True)

    async with cluster.client() as client:
        report, took_s = await timed(client.recover_ledger(ledger.ledger_id, on_progress=fail))
    assert report.last_entry_id == 49
    assert took_s < 0.4


@pytest.mark.parametrize("has_batch_reads", [True, False])
async def test_a_small_striped_ledger_is_copied_in_two_round_trips(has_batch_reads, monkeypatch):
    if not has_batch_reads:
        monkeypatch.setattr(BookieChannel, "supports_batch_reads", False)
    cluster = DistantCluster(4, 1000, 100)
    cluster.handshake_round_trips = 0
    ledger = await prepare(cluster, [100] * 30, write_quorum=2)
    async with cluster.client() as client:
        assert (await timed(copy(client, ledger)))[1] < 2.5 * 0.1


async def test_a_new_reader_waits_for_the_lac_of_a_more_distant_bookie():
    cluster = DistantCluster(3, 1000, 200)
    async with cluster.nearby_client(explicit_lac_interval_ms=10) as near, cluster.client() as client:
        writer = await near.create_ledger(ensemble_size=3, write_quorum_size=3, ack_quorum_size=2)
        await writer.add(b"entry")
        await asyncio.sleep(1)
        polled, *others = writer.metadata.last_segment.ensemble
        for bookie_id in others:
            cluster.bookies[bookie_id].explicit_lacs.clear()
        cluster.outlets[polled] = Direction(1000, delay_s=0.25)
        assert (await client.open_ledger_no_recovery(writer.ledger_id)).last_add_confirmed == 0


def _members(archive):
    with tarfile.open(fileobj=io.BytesIO(archive.getvalue())) as tar:
        return [(member.name, tar.extractfile(member).read()) for member in tar][1:-1]


async def test_many_ledgers_are_exported_in_few_round_trips_as_they_would_be_singly():
    cluster, expected = DistantCluster(3, 1000, 100), []
    ids = [(await prepare(cluster, [n] * (n % 4 + 1), closed=n != 7)).ledger_id for n in range(20)][::-1]
    for bookie in cluster.bookies.values():  # the writer of the open ledger has not added an entry yet
        del bookie.ledgers[ids[-8]]
    async with cluster.client() as client:
        result, took_s = await timed(export_inline(client, [999, *ids], together := io.BytesIO()))
        for ledger_id in ids:
            await export_inline(client, [ledger_id], alone := io.BytesIO())
            expected += _members(alone)
    assert _members(together) == expected
    assert [*map(type, result.errors)] == [NoSuchLedgerOnMetadataServerError]
    assert took_s < 7 * 0.1


async def test_a_large_ledger_that_is_deleted_before_its_turn_is_left_out_of_an_export():
    cluster = DistantCluster(3, 100, 100)
    ids = [(await prepare(cluster, [size])).ledger_id for size in (1, LARGE, 1)]
    async with cluster.client() as client:
        running = asyncio.create_task(export_inline(client, ids, io.BytesIO()))
        await asyncio.sleep(0.05)
        await client.delete_ledger(ids[1])
        assert [each.entries for each in (await running).ledgers] == [1, 0, 1]
