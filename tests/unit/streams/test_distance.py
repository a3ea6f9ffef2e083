"""Streams of many segments, and lookups over a narrow link."""

import asyncio
from contextlib import asynccontextmanager

import click
import pytest

from bkctl.cli.commands.log.end_check import warn_if_unconfirmed
from bkctl.cli.options import GlobalOptions
from bkctl.errors import NoSuchLedgerOnMetadataServerError, RecordsGoneError
from bkctl.formats.log_binding import Binding
from bkctl.streams import Dlsn, Last, LedgerShape, LogNamespace
from bkctl.streams.lookup_timeout import lookup_timeout
from bkctl.streams.small_segments import AHEAD_BYTES_MAX
from tests.support.narrow_link import DistantCluster

pytestmark = [pytest.mark.slow, pytest.mark.instant]


@asynccontextmanager
async def namespace(connecting):
    async with connecting as client:
        tree = client.metadata.tree
        await tree.create_if_missing("/logs")
        async with LogNamespace(client, tree, "/logs", Binding("memory", "/ledgers"), LedgerShape()) as logs:
            yield logs


@asynccontextmanager
async def distant_stream(segments, mbit_per_s=1000):
    cluster = DistantCluster(3, mbit_per_s, rtt_ms=100)
    async with namespace(cluster.nearby_client()) as logs:
        for records in segments:
            async with await logs.writer("s") as writer:
                for record in records:
                    await writer.write(record)
    async with namespace(cluster.client()) as logs:
        yield cluster, logs


async def test_the_last_records_are_found_across_segments_and_a_truncation():
    records = [b"%d" % number for number in range(12)]
    async with distant_stream(records[at : at + 3] for at in range(0, 12, 3)) as (_, logs):
        await logs.truncate("s", [record.dlsn async for record in await logs.reader("s")][1])
        for count in range(14):
            found = [record.payload async for record in await logs.reader("s", Last(count))]
            assert found == records[max(1, 12 - count) :]


@pytest.mark.parametrize("is_truncated", [False, True])
async def test_reading_ahead_reports_a_loss_at_its_place(is_truncated):
    async with distant_stream([b"%d" % number] for number in range(6)) as (_, logs):
        if not is_truncated:
            await logs.client.delete_ledger((await logs.store.segments("s"))[3].ledger_id)
        records = aiter(await logs.reader("s"))
        assert [(await anext(records)).payload for _ in range(3)] == [b"0", b"1", b"2"]
        if is_truncated:
            await logs.truncate("s", Dlsn(5, 0, 0))
        with pytest.raises(RecordsGoneError if is_truncated else NoSuchLedgerOnMetadataServerError):
            await anext(records)


async def test_a_paused_reader_holds_a_bounded_number_of_small_segments():
    size = 200_000
    async with distant_stream([[bytes(size)]] * 20) as (cluster, logs):
        records = aiter(await logs.reader("s"))
        for least, most in (size, 2 * size), (AHEAD_BYTES_MAX // 2, AHEAD_BYTES_MAX + size):
            await anext(records)
            await asyncio.sleep(10)
            assert least <= cluster.down.carried_bytes < most


async def test_a_lookup_outlasts_its_limit_only_while_entries_arrive():
    async with distant_stream([[bytes(900_000)]], mbit_per_s=2) as (cluster, logs):
        async with lookup_timeout(logs.client, 1):
            assert (await logs.positions("s").last()).dlsn == Dlsn(1, 0, 0)
        for bookie in cluster.bookies.values():
            bookie.silent = True
        with pytest.raises(TimeoutError):
            async with lookup_timeout(logs.client, 1):
                await logs.positions("s").last()


async def test_hung_distant_bookies_leave_most_of_a_short_timeout_to_the_command(capsys, monkeypatch):
    async with distant_stream([]) as (cluster, logs):
        writer = await logs.writer("s")
        await writer.write(b"x")
        for bookie in cluster.bookies.values():
            bookie.silent = True
        monkeypatch.setattr(type(logs.client.metadata.tree.pace), "round_trip_s", 0.2)
        with click.Context(click.Command("show"), obj=GlobalOptions(timeout_s=3)):
            async with asyncio.timeout(1.5):
                assert await warn_if_unconfirmed(logs, None, "s") is None
        assert "no response within 1 s" in capsys.readouterr().err
        for bookie in cluster.bookies.values():
            bookie.silent = False
