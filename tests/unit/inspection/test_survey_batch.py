"""Concurrent surveys share reads and connections, but never an outdated result."""

import asyncio

import pytest

from bkctl.client.bookkeeper import client_over
from bkctl.inspection.survey_batch import list_pool, shared_read, survey_batch
from bkctl.metadata.store import MetadataStore

pytestmark = pytest.mark.instant


async def new_client():
    return client_over(await MetadataStore.open("memory:///ledgers", create=True))


async def test_a_caller_shares_only_a_read_that_is_sent_after_its_call():
    reads = 0

    async def read():
        nonlocal reads
        number = reads = reads + 1
        await asyncio.sleep(10)
        return number

    async with await new_client() as client, survey_batch(client):
        cancelled, *early = (asyncio.create_task(shared_read(client, "key", read)) for _ in range(3))
        await asyncio.sleep(5)
        cancelled.cancel()
        assert await asyncio.gather(*early, shared_read(client, "key", read)) == [1, 1, 2]


async def test_only_short_ledgers_share_the_connections_for_lists():
    async with (
        await new_client() as client,
        survey_batch(client),
        list_pool(client, 10) as first,
        list_pool(client, 1_000) as second,
        list_pool(client, 1_000_000) as long,
    ):
        assert first is second
        assert len({first, long, client.pool}) == 3
