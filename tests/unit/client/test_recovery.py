"""Recovery over scripted bookies: what it asks of them, and how long it waits."""

from dataclasses import replace
from typing import Any

import pytest

from bkctl.formats.entry import master_key
from bkctl.metadata.ledgers import LedgerManager
from bkctl.types import LedgerId, LedgerMetadata
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster, payloads

pytestmark = pytest.mark.instant

ADD_TIMEOUT_MS = 1_000


@pytest.mark.parametrize("attempts", [1, 2])
async def test_a_replacement_bookie_gets_the_whole_add_timeout_during_a_recovery(
    monkeypatch: pytest.MonkeyPatch, attempts: int
) -> None:
    """One bookie is silent; the others need three quarters of the timeout for each add."""
    cluster = FakeCluster(4)
    async with cluster.client() as client, cluster.client(add_timeout_ms=ADD_TIMEOUT_MS) as rival:
        ledger = await client.create_ledger(ack_quorum_size=3)
        await ledger.append_many(payloads(10))
        cluster.delay_adds(0.75 * ADD_TIMEOUT_MS / 1000)
        silent = ledger.metadata.last_segment.ensemble[2]
        cluster.bookies[silent].silent = True
        refused = _refuse_to_close(rival.metadata.ledgers, attempts - 1, monkeypatch)
        report = await rival.recover_ledger(ledger.ledger_id)
        assert len(refused) == attempts - 1
        assert report.last_entry_id == 9
        assert set(report.metadata.value.last_segment.ensemble) == cluster.bookies.keys() - {silent}


def _refuse_to_close(ledgers: LedgerManager, times: int, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Somebody changes the segments just before the ledger is closed. Returns the versions refused."""
    write, refused = ledgers.write, list[int]()

    async def behind_a_change(ledger_id: LedgerId, metadata: LedgerMetadata, version: int) -> Any:
        if metadata.closed and len(refused) < times:
            refused.append(version)
            stored = await ledgers.read(ledger_id)
            first, second, *rest = stored.value.last_segment.ensemble
            segment = replace(stored.value.last_segment, ensemble=(second, first, *rest))
            await write(ledger_id, stored.value.with_segments((segment,)), stored.version)
        return await write(ledger_id, metadata, version)

    monkeypatch.setattr(ledgers, "write", behind_a_change)
    return refused


async def test_every_read_of_a_recovery_also_fences(monkeypatch: pytest.MonkeyPatch) -> None:
    """A bookie that missed the fence must not take an add behind the read (upstream issue 2614)."""
    read_entry, keys = FakeChannel.read_entry, []

    async def noted(channel: FakeChannel, *arguments: Any, **options: Any) -> bytes:
        keys.append(options.get("fence_key"))
        return await read_entry(channel, *arguments, **options)

    cluster = FakeCluster(3)
    async with cluster.client() as client, cluster.client() as rival:
        ledger = await client.create_ledger(password=b"pw")
        await ledger.append_many(payloads(10))
        monkeypatch.setattr(FakeChannel, "read_entry", noted)
        await rival.recover_ledger(ledger.ledger_id)
    assert set(keys) == {master_key(b"pw")}
    assert len(keys) > 3, "more than the fence itself was read"
