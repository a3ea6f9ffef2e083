"""Uses `bkctl.testing` as documented: pytest clusters.py"""

import asyncio

from bkctl.client import BlockingBookKeeper, BookKeeper
from bkctl.testing import BlockingTemporaryCluster, TemporaryCluster

pytest_plugins = ["bkctl.testing.fixtures"]


def test_the_fixture_kills_and_starts_bookies(bkctl_cluster: BlockingTemporaryCluster) -> None:
    with BlockingBookKeeper(bkctl_cluster.uri) as bk:
        with bk.create_ledger() as ledger:
            ledger.add(b"one")
        bkctl_cluster.kill(1)
        with bk.open_ledger(ledger.ledger_id) as reader:
            assert [entry.payload for entry in reader.entries()] == [b"one"]
    bkctl_cluster.start()
    bkctl_cluster.stop(2)
    assert bkctl_cluster.log(2)


async def read_after_a_restart() -> list[bytes]:
    async with TemporaryCluster(bookies=1) as cluster, await BookKeeper.connect(cluster.uri) as bk:
        async with await bk.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1) as ledger:
            await ledger.add(b"one")
        await cluster.restart(1)
        async with await bk.open_ledger(ledger.ledger_id) as reader:
            return [entry.payload async for entry in reader.entries()]


def test_the_asyncio_form() -> None:
    assert asyncio.run(read_after_a_restart()) == [b"one"]
