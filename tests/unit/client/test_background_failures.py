"""Callers get an error if the client is closed under them, or if one of its background tasks fails."""

import asyncio

import pytest

from bkctl.client.read.coalesced import CoalescedReader
from bkctl.errors import ClientClosedError, UnexpectedConditionError
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = [pytest.mark.instant, pytest.mark.fault("F77")]


def _defect(*_arguments, **_options):
    raise ZeroDivisionError


async def test_closing_the_client_fails_running_and_waiting_recoveries(cluster):
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        for bookie in cluster.bookies.values():
            bookie.silent = True
        openings = [asyncio.create_task(client.open_ledger(ledger.ledger_id)) for _ in range(2)]
        await asyncio.sleep(1)
    for opening in openings:
        with pytest.raises(ClientClosedError):
            await opening


async def test_a_caller_that_is_cancelled_while_the_client_closes_stays_cancelled(cluster):
    async with cluster.client() as client:
        ledger = await client.create_ledger()
        for bookie in cluster.bookies.values():
            bookie.silent = True
        opening = asyncio.create_task(client.open_ledger(ledger.ledger_id))
        await asyncio.sleep(1)
        opening.cancel()
    await asyncio.wait([opening])
    assert opening.cancelled()


@pytest.mark.parametrize("method", ["read_last", "read_entry", "send_adds"])
async def test_a_defect_ends_a_recovery(monkeypatch, method):
    async with FakeCluster(3).client() as client, asyncio.timeout(600):
        ledger = await client.create_ledger()
        await ledger.add(b"entry")
        monkeypatch.setattr(FakeChannel, method, _defect)
        with pytest.raises(UnexpectedConditionError, match="ZeroDivisionError"):
            await client.recover_ledger(ledger.ledger_id)


async def test_an_error_of_the_progress_callback_ends_a_recovery():
    def on_progress(progress):
        if progress.phase == "rewriting":
            raise ZeroDivisionError

    async with FakeCluster(3).client() as client, asyncio.timeout(600):
        ledger = await client.create_ledger()
        with pytest.raises(ZeroDivisionError):
            await client.recover_ledger(ledger.ledger_id, on_progress=on_progress)


async def test_a_defect_fails_all_coalesced_reads(cluster, monkeypatch):
    ledger_id = await cluster.closed_ledger()
    monkeypatch.setattr(CoalescedReader, "begin", _defect)
    async with cluster.client() as client, asyncio.timeout(600):
        reader = await client.open_ledger(ledger_id)
        results = await asyncio.gather(reader.read(1, 1), reader.read(2, 2), return_exceptions=True)
        assert list(map(type, results)) == [ZeroDivisionError] * 2


async def test_a_follower_sees_the_end_although_its_watch_had_a_defect(cluster, monkeypatch):
    async with cluster.client() as client, asyncio.timeout(600):
        ledger = await client.create_ledger()
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        with monkeypatch.context() as patch:
            patch.setattr(client.metadata.tree, "get", _defect)
            await ledger.close()
            await asyncio.sleep(1)
        assert [entry async for entry in reader.tail()] == []
