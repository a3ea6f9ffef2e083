"""An add waits only for the ack quorum, but every entry ends up on its whole write quorum."""

import asyncio
import signal
from pathlib import Path

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.writer import LedgerWriter
from tests.support.bookie_process import BookieProcess
from tests.support.cluster import Cluster
from tests.support.polling import eventually, eventually_async
from tests.support.replicas import replicas_by_ledger
from tests.support.timeouts import connect_client

pytestmark = pytest.mark.long

COUNT = 20_000  # of 1 KiB: more than the sockets to one bookie hold
SHORT_LEDGERS = 10

# Even on a busy machine, the slow bookie is not replaced and has time to receive its backlog.


async def replicas_of(client: BookKeeper, ledger: LedgerWriter) -> dict[str, int]:
    ensemble = ledger.metadata.last_segment.ensemble
    found = {b: await client.pool.channel(b).list_entries(ledger.ledger_id) for b in ensemble}
    return {bookie_id: entries.entry_count for bookie_id, entries in found.items()}


async def replicas_after_close(uri: str, slow: BookieProcess) -> dict[str, int]:
    """Suspend `slow` until the close, and return the entries per bookie after the client exits."""
    async with await connect_client(uri, close_linger_ms=60_000) as client:
        ledger = await client.create_ledger(ensemble_size=3, write_quorum_size=3, ack_quorum_size=2)
        await ledger.add(b"first")
        slow.signal(signal.SIGSTOP)
        while ledger.last_add_pushed < COUNT - 1:
            await ledger.wait_writable()
            done = ledger.append_many([bytes(1024)] * min(500, COUNT - 1 - ledger.last_add_pushed))
            await asyncio.sleep(0)
        await done
        asyncio.get_running_loop().call_later(0.2, slow.signal, signal.SIGCONT)
        await ledger.close()
    async with await connect_client(uri) as client:
        return await replicas_of(client, ledger)


def test_a_closed_ledger_has_every_replica_although_a_bookie_was_slow(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 3, uri=uri) as running:
        counts = asyncio.run(replicas_after_close(uri, running[1]))
        assert set(counts.values()) == {COUNT}, counts


async def replicas_after_outage(uri: str, away: BookieProcess) -> dict[str, int]:
    """Suspend `away` temporarily, and return the entries per bookie after the client exits."""
    async with (
        await connect_client(uri, add_timeout_ms=3000, copies_linger_ms=60_000) as client,
        await client.create_ledger(ensemble_size=3, write_quorum_size=3, ack_quorum_size=2) as ledger,
    ):
        await ledger.append_many([b"with all"] * 100)
        away.hold()
        await ledger.append_many([b"without one"] * 100)
        failures = ledger._adds._failures
        await eventually_async(lambda: failures.delayed or failures.absent, "the adds time out")
        await ledger.append_many([b"without one"] * 100)
        away.signal(signal.SIGCONT)
    async with await connect_client(uri) as client:
        return await replicas_of(client, ledger)


def test_a_bookie_that_stalled_gets_what_it_missed(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 3, uri=uri) as running:
        counts = asyncio.run(replicas_after_outage(uri, running[1]))
        assert set(counts.values()) == {300}, counts


async def replicas_after_restart(uri: str, killed: BookieProcess) -> dict[str, int]:
    """Kill and restart `killed`, and return the entries per bookie after the client exits."""
    async with (
        await connect_client(uri, copies_linger_ms=60_000) as client,
        await client.create_ledger(ensemble_size=5, write_quorum_size=5, ack_quorum_size=3) as ledger,
    ):
        await ledger.append_many([b"with all"] * 100)
        killed.kill()
        await ledger.append_many([b"without one"] * 100)
        await asyncio.to_thread(killed.start)
        await ledger.append_many([b"with all, or without one"] * 100)
    async with await connect_client(uri) as client:
        return await replicas_of(client, ledger)


def test_a_bookie_that_was_killed_and_restarted_gets_what_it_missed(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 5, uri=uri) as running:
        counts = asyncio.run(replicas_after_restart(uri, running[1]))
        assert set(counts.values()) == {300}, counts


async def write_short_ledgers(uri: str, slow: BookieProcess) -> list[int]:
    """Close each ledger after its first entry, before `slow` has processed that entry."""
    async with await connect_client(uri, close_linger_ms=0) as client:
        ledgers = [await client.create_ledger() for _ in range(SHORT_LEDGERS)]
        async with await client.create_ledger(ack_quorum_size=3) as connected:
            await connected.add(b"to all three")
        slow.hold()
        try:
            for ledger in ledgers:
                await ledger.add(b"the only one")
                await ledger.close()
        finally:
            slow.signal(signal.SIGCONT)
        return [ledger.ledger_id for ledger in ledgers]


def test_a_ledger_closed_right_after_its_first_entry_has_every_replica(tmp_path: Path) -> None:
    """The slow bookie learns from the metadata store that the ledger is closed, and stores its entry."""
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 3, uri=uri) as running:
        names = [bookie.name for bookie in running]
        written = asyncio.run(write_short_ledgers(uri, running[1]))
        whole = dict.fromkeys(written, 3)
        eventually(lambda: asyncio.run(replicas_by_ledger(uri, written, names)) == whole, "three copies each")
