"""The scan after a start finds the ledgers whose adds need no metadata store."""

import asyncio
from types import SimpleNamespace

import pytest

from bkctl.errors import MetadataAccessError, MetadataUnreachableError
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.admission.known_fences import KnownFences
from bkctl.server.admission.startup_scan import StartupScan
from bkctl.storage.tombstones import Tombstones
from bkctl.types import LedgerMetadata, Segment
from tests.support.embedded_bookie import metadata_store

pytestmark = pytest.mark.instant

OPEN = LedgerMetadata(1, 1, 1, (Segment(0, ("bookie-1",)),))
CLOSED = OPEN.with_closed(3, 30)


async def prepared(ledgers):
    """Return a store with these ledgers, and the evidence and the scan of an empty bookie."""
    store = await metadata_store(MemoryStore())
    for ledger_id, metadata in ledgers.items():
        await store.ledgers.create(metadata, ledger_id, creator_token=1)
    directory = SimpleNamespace(ledgers={}, tombstones=Tombstones(()))
    fences = KnownFences("bookie-1", SimpleNamespace(directory_for=lambda _ledger_id: directory))
    return store, fences, StartupScan(store, fences, reads_per_s=1)


@pytest.mark.parametrize("step", ["ranges", "read_many"])
@pytest.mark.parametrize("fault", ["unreachable", "a new session's server lags"])
async def test_only_new_and_open_ledgers_are_known_whatever_interrupts_the_scan(monkeypatch, step, fault):
    closed = [5000, 5900, 1 << 20, (1 << 62) + 3]
    store, fences, scan = await prepared(dict.fromkeys(closed, CLOSED) | {5001: OPEN})
    await store.tree.create("/ledgers/00/0000/stray", b"")

    async def fail_once(*_arguments):
        monkeypatch.undo()
        if fault == "unreachable":
            raise MetadataUnreachableError("no connection")
        store.tree._lose("expired")
        await store.tree.reopen()
        yield [5000] if step == "ranges" else [(5000, OPEN)]

    monkeypatch.setattr(store.ledgers, step, fail_once)
    assert not fences.suffice_for(1 << 50)
    await scan.run()
    assert not any(map(fences.suffice_for, (*closed, 5002)))
    assert all(map(fences.suffice_for, (0, 4999, 5001, 5901, (1 << 20) + 1, 1 << 62, 1 << 62 | 4)))
    await store.close()


def list_open_ledgers(monkeypatch, store, count):
    """Have the store report this many open ledgers, which would take too long to create."""

    async def ranges(_on_stray):
        yield range(count)

    async def read_many(ledger_ids):
        yield [(ledger_id, OPEN) for ledger_id in ledger_ids]

    monkeypatch.setattr(store.ledgers, "ranges", ranges)
    monkeypatch.setattr(store.ledgers, "read_many", read_many)


async def test_the_newest_ledgers_come_first_and_the_others_are_rate_limited(monkeypatch):
    store, fences, scan = await prepared({})
    list_open_ledgers(monkeypatch, store, 22_000)
    now_s = asyncio.get_running_loop().time
    began_s, running = now_s(), asyncio.create_task(scan.run())
    await scan.wait_for_newest()
    assert now_s() - began_s < 0.1
    assert all(map(fences.suffice_for, range(2000, 22_000)))
    assert not any(map(fences.suffice_for, range(1500)))
    await running
    assert all(map(fences.suffice_for, range(2000)))
    assert now_s() - began_s == pytest.approx(1500, abs=0.1)
    await store.close()


async def test_a_start_does_not_wait_for_an_unreachable_store():
    store, fences, scan = await prepared({7: OPEN})
    store.tree.suspend()
    running = asyncio.create_task(scan.run())
    await scan.wait_for_newest()
    assert not fences.suffice_for(7)
    store.tree.resume()
    await running
    assert fences.suffice_for(7)
    await store.close()


async def test_a_node_that_denies_access_does_not_end_the_scan(monkeypatch, caplog):
    store, fences, scan = await prepared({})
    list_open_ledgers(monkeypatch, store, 508)  # the first batch ends with ledger 8
    read_many = store.ledgers.read_many

    def deny_the_newest(ledger_ids):
        if 8 in ledger_ids:
            raise MetadataAccessError("no permission")
        return read_many(ledger_ids)

    monkeypatch.setattr(store.ledgers, "read_many", deny_the_newest)
    await scan.run()
    assert (fences.suffice_for(7), fences.suffice_for(8)) == (True, False)
    assert "no permission" in caplog.text
    await store.close()
