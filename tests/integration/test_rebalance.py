"""An empty bookie joins bookies that are filled, each on a disk of its own, and gets its share."""

import asyncio
import subprocess
import sys

import pytest

from tests.integration.replication import assert_fully_replicated, count_ledgers_on, items
from tests.integration.small_disk import SETTINGS, mounted
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.timeouts import connect_client

pytestmark = pytest.mark.long

LEDGERS, ENTRIES, ENTRY_BYTES = 36, 16, 65_536


@pytest.fixture
def cluster(empty_cluster: Cluster) -> Cluster:
    """Four bookies that are not started."""
    for _ in range(4):
        home = empty_cluster.add(settings=SETTINGS).directory
        home.mkdir()
        empty_cluster.keep(mounted(home / "ledgers"))
    return empty_cluster


async def fill(uri: str) -> None:
    async with await connect_client(uri) as client:
        for _ in range(LEDGERS):
            async with await client.create_ledger(
                ensemble_size=2, write_quorum_size=2, ack_quorum_size=2
            ) as ledger:
                await ledger.append_many([bytes(ENTRY_BYTES)] * ENTRIES)
        await client.create_ledger(ensemble_size=3)  # it stays open


def test_a_bookie_that_joined_gets_its_share_though_the_command_is_killed(uri: str, cluster: Cluster) -> None:
    for bookie in cluster[:3]:
        bookie.start()
    asyncio.run(fill(uri))
    cluster[3].start()
    joined, words = cluster[3].name, ["cluster", "rebalance", "--yes"]

    def is_settled() -> bool:
        return all(row["used_ratio"] > 0.1 for row in items(uri, *words, "--plan"))

    eventually(is_settled, "the new bookie reports the space of its own files")
    plan = items(uri, *words, "--plan")
    count = sum(len(row["moves"]) for row in plan)
    before, after = ([row[key] for row in plan] for key in ("used_ratio", "expected_ratio"))
    assert max(before) - min(before) > 0.1 >= max(after) - min(after)
    limited = items(uri, *words, "--plan", "--limit", "2M")
    assert 0 < sum(row["gets_bytes"] for row in limited) <= 2 << 20
    assert (count > 3, count_ledgers_on(uri, joined)) == (True, 0)

    slow = [sys.executable, "-m", "bkctl", *words, "--rate", "500K", "-u", uri]
    with subprocess.Popen(slow, stdout=subprocess.DEVNULL) as killed:
        eventually(lambda: count_ledgers_on(uri, joined) > 0, "a ledger has moved")
        killed.kill()
    assert {row["state"] for row in items(uri, *words)} <= {"ok"}
    assert count_ledgers_on(uri, joined) > 3
    # The old disks are as full as they were, 17 % or more above the new one.
    again = items(uri, *words, "--max-skew", "14")
    assert again == [], "what garbage collection has yet to free moved again"
    assert_fully_replicated(uri)
