"""What `close` waits for, and what it leaves behind."""

import pytest

from bkctl.errors import MetadataVersionError
from bkctl.types import EntryId
from tests.unit.client.fake_cluster import FakeCluster, payloads

pytestmark = pytest.mark.instant

SLOW_S = 3.0


async def test_a_close_waits_for_pending_adds_even_without_a_linger_time() -> None:
    cluster = FakeCluster(3)
    cluster.delay_adds(SLOW_S)
    async with cluster.client(close_linger_ms=0) as client:
        ledger = await client.create_ledger()
        added = ledger.append_many(payloads(10))
        await ledger.close()
        assert added.done()
        assert added.result() == (0, 9)
        assert ledger.metadata.last_entry_id == 9


async def test_a_close_fails_if_another_client_has_closed_the_ledger_at_another_entry() -> None:
    cluster = FakeCluster(3)
    async with cluster.client() as client, cluster.client() as rival:
        ledger = await client.create_ledger()
        await ledger.append(b"acknowledged")
        found = await rival.metadata.ledgers.read(ledger.ledger_id)
        elsewhere = found.value.with_closed(EntryId(-1), 0)
        await rival.metadata.ledgers.write(ledger.ledger_id, elsewhere, found.version)
        with pytest.raises(MetadataVersionError):
            await ledger.close()
