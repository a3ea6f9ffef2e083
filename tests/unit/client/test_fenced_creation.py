"""A ledger that is fenced before its creation returns."""

import pytest

from bkctl.client.bookkeeper import client_over
from bkctl.client.factory import open_store
from bkctl.errors import LedgerFencedError
from bkctl.formats.service_info import BOOKIE_RPC, BookieServiceInfo, Endpoint, encode
from bkctl.types import MetadataState


async def test_a_creation_that_is_repeated_after_a_fence_fails_cleanly():
    store = await open_store("memory:///ledgers", create=True)
    info = encode(BookieServiceInfo((Endpoint("bookie", "127.0.0.1", 1, BOOKIE_RPC),)))
    await store.tree.create("/ledgers/available/b1", info, ephemeral=True)
    create = store.ledgers.create

    async def create_and_fence(*arguments, **named):
        ledger_id, created = await create(*arguments, **named)
        fenced = created.value.with_state(MetadataState.IN_RECOVERY)
        return ledger_id, await store.ledgers.write(ledger_id, fenced, created.version)

    store.ledgers.create = create_and_fence
    async with client_over(store) as client:
        with pytest.raises(LedgerFencedError, match="while it was being created"):
            await client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
