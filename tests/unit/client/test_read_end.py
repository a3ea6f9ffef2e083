"""A read up to the end of an unclosed ledger returns every acknowledged entry, or fails."""

import asyncio
from contextlib import suppress

import pytest

from bkctl.client import ClientSettings
from bkctl.errors import NoSuchLedgerOnMetadataServerError, UnconfirmedEndError
from tests.unit.client.fake_cluster import payloads

pytestmark = pytest.mark.instant

# The writers of the fake cluster send no explicit LAC, so an idle one resembles a dead one.
DEFAULT = {"explicit_lac_interval_ms": ClientSettings().explicit_lac_interval_ms}


async def read_into(found, reader, first=0):
    async for entry in reader.entries(first):
        found.append(entry.payload)
    return found


async def test_the_confirmed_entries_are_followed_by_an_error(cluster):
    async with cluster.client() as client:
        writer = await client.create_ledger()
        await writer.append_many(payloads(3))
        await writer.append_many(payloads(4, 3))
        reader, found = await client.open_ledger_no_recovery(writer.ledger_id), []
        with pytest.raises(UnconfirmedEndError, match=r"entries 3 to 6.*ledger recover"):
            await read_into(found, reader)
        assert found == payloads(3)
        assert await read_into([], reader, 7) == []
        assert len([entry async for entry in reader.entries(0, reader.last_add_confirmed)]) == 3
        await writer.append(b"the writer is not fenced")


@pytest.mark.parametrize("follows", [False, True])
@pytest.mark.parametrize("event", ["add", "explicit LAC", "close", "recovery"])
async def test_a_snapshot_includes_what_is_confirmed_while_it_waits(cluster, event, follows):
    async with cluster.client() as client:
        writer = await client.create_ledger()
        await writer.append_many(payloads(5))
        reader = await client.open_ledger_no_recovery(writer.ledger_id, follows=follows)
        reading = asyncio.create_task(read_into([], reader))
        await asyncio.sleep(2)
        match event:
            case "add":
                await writer.append(b"later")
            case "explicit LAC":
                await writer.wait_visible()
            case "close":
                await writer.close()
            case "recovery":
                await client.recover_ledger(writer.ledger_id)
        assert await reading == payloads(5)


async def test_a_snapshot_does_not_chase_a_busy_writer(cluster):
    async with cluster.client() as client:
        writer = await client.create_ledger()

        async def write():
            while True:
                await writer.append(b"entry")
                await asyncio.sleep(0.001)

        writing = asyncio.create_task(write())
        await asyncio.sleep(0.1)
        acknowledged = writer.last_add_confirmed
        reader = await client.open_ledger_no_recovery(writer.ledger_id)
        assert acknowledged <= await reader.read_end() < acknowledged + 50
        writing.cancel()
        with suppress(asyncio.CancelledError):
            await writing


async def test_entries_after_a_gap_were_not_acknowledged(cluster):
    async with cluster.client() as client:
        writer = await client.create_ledger()
        await writer.append_many(payloads(3))
        for bookie in cluster.bookies.values():
            bookie.ledgers.get(writer.ledger_id, {}).pop(0, None)
        reader = await client.open_ledger_no_recovery(writer.ledger_id)
        assert await reader.read_end() == -1


async def test_a_reader_without_a_watch_notices_the_close_or_the_deletion(cluster):
    async with cluster.client() as client:
        writer = await client.create_ledger()
        await writer.append_many(payloads(3))
        readers = [await client.open_ledger_no_recovery(writer.ledger_id) for _ in range(2)]
        for reader in readers:
            await reader.close()
        await writer.close()
        assert await readers[0].read_end(0) == 2
        await client.delete_ledger(writer.ledger_id)
        with pytest.raises(NoSuchLedgerOnMetadataServerError):
            await readers[1].read_end(0)


@pytest.mark.parametrize("pause_s", [0, 0.3, 0.7, 1.2, 100])
async def test_a_snapshot_of_an_idle_writer_with_default_settings_is_complete(cluster, loops, pause_s):
    async with cluster.client(**DEFAULT) as client:
        writer = await client.create_ledger()
        for count in range(1, 6):
            await writer.append_many(payloads(1, count - 1))
            reader = await client.open_ledger_no_recovery(writer.ledger_id)
            assert await read_into([], reader) == payloads(count)
            await asyncio.sleep(pause_s)


async def test_a_busy_writer_sends_no_explicit_lac(cluster):
    async with cluster.client(**DEFAULT) as client:
        writer = await client.create_ledger()
        for _ in range(30):
            await writer.append(b"entry")
            await asyncio.sleep(0.3)
        assert not any(bookie.explicit_lacs for bookie in cluster.bookies.values())


async def test_a_tail_fails_if_a_deletion_leaves_confirmed_entries_unread(cluster):
    async with cluster.client() as client:
        writer = await client.create_ledger()
        await writer.append_many(payloads(3))
        await writer.wait_visible()
        reader = await client.open_ledger_no_recovery(writer.ledger_id)
        await client.delete_ledger(writer.ledger_id)
        await asyncio.sleep(1)
        with pytest.raises(NoSuchLedgerOnMetadataServerError, match="before its entry 0"):
            await anext(reader.tail())
