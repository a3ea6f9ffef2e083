"""An unexpected error in a task or a callback of a writer fails that writer, so that no caller hangs."""

import asyncio
from unittest.mock import patch

import pytest

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.write.timeouts import AddTimeouts, QuorumTimeout
from bkctl.errors import ClientClosedError, UnexpectedConditionError
from bkctl.metadata.ledgers import LedgerManager
from bkctl.quorum.adds import LedgerAdds
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant


@pytest.mark.parametrize(
    ("owner", "method"),
    [
        (LedgerManager, "write"),
        (BookieWatcher, "replacements"),
        (AddTimeouts, "check"),
        (QuorumTimeout, "overdue"),
        (LedgerAdds, "add_next"),
        (LedgerAdds, "stored_next"),
        (LedgerAdds, "bookie_failed"),
        (LedgerAdds, "metadata_written"),
        (LedgerAdds, "explicit_lac_due"),
    ],
)
async def test_an_unexpected_error_fails_the_pending_adds_and_the_close(owner, method):
    cluster = FakeCluster(4)
    async with cluster.client(add_quorum_timeout_ms=20_000, explicit_lac_interval_ms=100) as client:
        ledger = await client.create_ledger(ack_quorum_size=3)
        cluster.bookies[ledger.metadata.last_segment.ensemble[0]].silent = True
        with patch.object(owner, method, side_effect=RuntimeError("a defect")):
            for call in ledger.add(b"entry"), ledger.close():
                with pytest.raises(UnexpectedConditionError, match="a defect"):
                    await asyncio.wait_for(call, 10)


@pytest.mark.parametrize(
    ("cause", "error"),
    [(RuntimeError, UnexpectedConditionError), (asyncio.CancelledError, ClientClosedError)],
)
async def test_a_close_whose_task_fails_raises_instead_of_hanging(cause, error):
    async with FakeCluster(3).client() as client:
        ledger = await client.create_ledger()
        with patch.object(LedgerManager, "write", side_effect=cause):
            for _ in range(2):
                with pytest.raises(error):
                    await asyncio.wait_for(ledger.close(), 1)
