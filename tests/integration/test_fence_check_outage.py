"""Writers of new ledgers keep their bookies while the metadata store is unresponsive."""

import asyncio
from pathlib import Path

import pytest

from bkctl.client.bookkeeper import BookKeeper
from tests.support.cluster import Cluster
from tests.support.timeouts import LONG_MS
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = pytest.mark.zookeeper

COUNT = 200


async def test_a_burst_of_new_ledgers_costs_no_bookie_while_the_store_stalls(
    tmp_path: Path, zookeeper_server: ZooKeeperServer
) -> None:
    uri = f"zk+hierarchical://{zookeeper_server.hosts}/{tmp_path.name}"
    with Cluster(tmp_path, 3, uri=uri):
        async with await BookKeeper.connect(uri, session_timeout_ms=LONG_MS) as client:  # outlasts the stall
            ledgers = [await client.create_ledger() for _ in range(COUNT)]
            async with await client.create_ledger(ack_quorum_size=3) as connected:
                await connected.add(b"to all three")
            zookeeper_server.pause()
            try:
                await asyncio.gather(*(ledger.add(b"first") for ledger in ledgers))
            finally:
                zookeeper_server.resume()
            await asyncio.gather(*(ledger.close() for ledger in ledgers))
            assert {len(ledger.metadata.segments) for ledger in ledgers} == {1}, "an ensemble was changed"
