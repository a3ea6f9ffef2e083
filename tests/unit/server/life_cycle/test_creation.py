"""bkctl's client creates a ledger with a used id only on bookies that have nothing of the earlier one."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from unittest.mock import patch

import pytest

from bkctl.client import BookKeeper
from bkctl.client.settings import ClientSettings
from bkctl.errors import ConflictError, LedgerExistsError, LedgerFencedError
from bkctl.metadata.deletion_pause import set_deletions_paused
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.requests.v3 import RequestProcessorV3
from tests.support.embedded_bookie import metadata_store, running_bookie
from tests.unit.server.word_entries import CHECKED

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

OLD = [b"old %d" % number for number in range(10)]
PAIR = {"ensemble_size": 2, "write_quorum_size": 2, "ack_quorum_size": 2}


@asynccontextmanager
async def cluster(directory, bookies):
    """Yield the bookies, and a function that connects a client."""
    memory = MemoryStore()
    async with AsyncExitStack() as stack:

        async def connect():
            client = BookKeeper.over(await metadata_store(memory), ClientSettings())
            return await stack.enter_async_context(client)

        start = partial(running_bookie, metadata=memory, **CHECKED)
        names = [f"b{number}" for number in range(bookies)]
        yield [await stack.enter_async_context(start(directory / n, bookieId=n)) for n in names], connect


async def write_old(client, **sizes):
    writer = await client.create_ledger(ledger_id=77, **sizes)
    for payload in OLD:
        await writer.append(payload)
    return writer


@pytest.mark.parametrize("count", [0, 2, 12])
@pytest.mark.parametrize(("write_quorum", "password"), [(3, b""), (2, b""), (3, b"another")])
async def test_readers_and_recoveries_get_only_the_new_entries(tmp_path, count, write_quorum, password):
    async with cluster(tmp_path, 3) as (_servers, connect):
        client, other = await connect(), await connect()
        await (await write_old(client)).close()
        await client.delete_ledger(77)
        writer = await client.create_ledger(ledger_id=77, write_quorum_size=write_quorum, password=password)
        assert (await other.open_ledger_no_recovery(77, password)).last_add_confirmed == -1
        payloads = [b"new %d" % number for number in range(count)]
        for payload in payloads:
            await writer.append(payload)
        reader = await other.open_ledger(77, password)
        assert reader.last_add_confirmed == count - 1
        assert [(await reader.read(n, n))[0].payload for n in range(count)] == payloads


async def test_the_earlier_writer_can_neither_add_to_the_new_ledger_nor_close_it(tmp_path):
    async with cluster(tmp_path, 3) as (_servers, connect):
        old, client = await write_old(await connect()), await connect()
        await client.delete_ledger(77)
        new = await client.create_ledger(ledger_id=77)
        with pytest.raises(LedgerFencedError):
            await old.append(b"old")
        await asyncio.sleep(5)
        await new.append(b"new")
        await new.close()
        assert (await client.open_ledger(77)).last_add_confirmed == 0


@pytest.mark.parametrize(
    ("obstacle", "error", "message"),
    [
        ("exists", LedgerExistsError, "already exists"),
        ("fence", LedgerFencedError, "keeps its fence"),
        ("pause", ConflictError, "must keep its entries"),
        ("silent bookie", ConflictError, "b0 does not confirm"),
    ],
)
async def test_a_rejected_creation_changes_nothing(tmp_path, obstacle, error, message):
    async with cluster(tmp_path, 3) as (servers, connect):
        client = await connect()
        store, writer = client.metadata, await write_old(client)
        await ((await connect()).open_ledger(77) if obstacle == "fence" else writer.close())
        if obstacle != "exists":
            await client.delete_ledger(77)
        await set_deletions_paused(store.tree, store.root, obstacle == "pause")
        if obstacle == "silent bookie":
            servers[0].successions.prepare_reuse = lambda *_, **__: asyncio.Event().wait()
        with pytest.raises(error, match=message):
            await client.create_ledger(ledger_id=77)
        assert await store.ledgers.exists(77) == (obstacle == "exists")
        assert all(server.storage.ledger(77).highest_entry_id == 9 for server in servers)


@pytest.mark.parametrize("ack_quorum_size", [1, 2])
async def test_each_member_must_confirm_that_it_has_no_earlier_ledger(tmp_path, ack_quorum_size):
    async with cluster(tmp_path, 2) as (servers, connect):
        client = await connect()
        servers[0].successions.prepare_reuse = lambda *_, **__: asyncio.Event().wait()
        with pytest.raises(ConflictError, match="b0 does not confirm"):
            await client.create_ledger(ledger_id=77, **PAIR | {"ack_quorum_size": ack_quorum_size})
        await (await client.create_ledger(**PAIR)).close()  # a generated id needs no confirmation


async def test_a_used_id_avoids_a_bookie_that_does_not_respond(tmp_path):
    async with cluster(tmp_path, 3) as (servers, connect):
        client = await connect()
        await (await write_old(client)).close()
        servers[0].successions.prepare_reuse = lambda *_, **__: asyncio.Event().wait()
        for _ in range(5):
            await client.delete_ledger(77)
            writer = await write_old(await connect(), **PAIR)
            await writer.close()
            assert {*writer.metadata.last_segment.ensemble} == {"b1", "b2"}


async def test_bookies_that_ignore_the_request_serve_only_a_writer_that_overwrites(tmp_path):
    with patch("bkctl.server.assembly.RequestProcessorV3", lambda *parts: RequestProcessorV3(*parts[:-1])):
        async with cluster(tmp_path, 3) as (_servers, connect):
            client = await connect()
            await (await write_old(client)).close()
            await client.delete_ledger(77)
            with pytest.raises(ConflictError, match="still has its entries"):
                await client.create_ledger(ledger_id=77)
            with client.reused_ids.overwriting(77):
                await (await write_old(client)).close()
