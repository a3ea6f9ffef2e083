"""Compiled and Python loops store the same bytes, and each can continue with the other's disk."""

import asyncio
import json

import pytest

from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.timeouts import connect_client

pytestmark = pytest.mark.long

LEDGERS, ENTRIES = 20, 50
IN_PYTHON = ("env", "BKCTL_NATIVE=0")


async def write(uri: str) -> list[str]:
    """Write entries of equal and of varying sizes round-robin, and return the ledger ids."""
    async with await connect_client(uri) as client:
        ledgers = [
            await client.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=2)
            for _ in range(LEDGERS)
        ]
        for n in range(ENTRIES):
            await asyncio.gather(
                *(ledger.append(bytes([n]) * (100 + n % 2 * k)) for k, ledger in enumerate(ledgers))
            )
        for ledger in ledgers:
            await ledger.close()
        return [str(ledger.ledger_id) for ledger in ledgers]


def test_both_forms_store_the_same_and_take_over_from_each_other(empty_cluster: Cluster, uri: str) -> None:
    bookies = [empty_cluster.add(name) for name in ("first", "second")]
    ledger_ids: list[str] = []
    for prefixes in ((IN_PYTHON, ()), ((), IN_PYTHON)):
        for bookie, prefix in zip(bookies, prefixes, strict=True):
            if bookie.process is not None:
                bookie.kill()
            bookie.prefix = prefix
            bookie.start()
        ledger_ids += asyncio.run(write(uri))
    checked = bkctl("-u", uri, "ledger", "verify", "--summary", "-o", "json", *ledger_ids)
    assert checked.returncode == 0, checked.stdout.decode() + checked.stderr.decode()
    copies = sum(row["copies"] for row in json.loads(checked.stdout)["items"])
    assert copies == 2 * 2 * LEDGERS * ENTRIES
