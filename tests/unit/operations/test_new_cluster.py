"""A new cluster does not generate the ledger ids of streams that an earlier cluster has left behind."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from bkctl.metadata.store import MetadataStore
from bkctl.operations.metadata import new_cluster


@pytest.mark.parametrize(
    ("left_behind", "first_id"),
    [([], 0), ([3, 700], 701), ([5_000_000], 1 << 32), ([(3 << 32) + 5_000_000], 4 << 32)],
)
def test_the_first_id_is_above_those_of_the_streams(monkeypatch, left_behind, first_id):
    monkeypatch.setattr(new_cluster, "stream_owners", AsyncMock(return_value=dict.fromkeys(left_behind)))

    async def first_generated():
        store = await MetadataStore.open("memory:///ledgers", create=True)
        try:
            await new_cluster.skip_ledger_ids_of_streams(store.tree, store.root, store.layout.manager)
            return await store.ledgers._ids.next()
        finally:
            await store.close()

    assert asyncio.run(first_generated()) == first_id
