"""Autorecovery changes nothing without its session, its lock and evidence."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.auditor.ledger_check import AllLedgersCheck
from bkctl.autorecovery.session_guard import SessionGuard
from bkctl.autorecovery.worker.stray_replicas import adopt_stray_replica
from bkctl.errors import CorruptDataError, MetadataSerializationError, MetadataStoreError, RequestTimeoutError
from bkctl.metadata.api import SessionState
from bkctl.metadata.generations import Generations
from bkctl.replicas.fragments import fragments_to_move
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant


async def test_work_starts_only_while_the_session_is_connected():
    for state in SessionState:
        work = AsyncMock()
        await SessionGuard(Mock(session_state=state)).run(work(), asyncio.Event())
        assert work.await_count == (state is SessionState.CONNECTED)


@pytest.mark.parametrize(
    "fault", [None, "incomplete", "timeout", "store_outage", "lock_lost", "changed", "moved"]
)
async def test_a_stray_replica_is_adopted_only_if_nothing_is_in_doubt(fault, monkeypatch):
    cluster = FakeCluster(4)
    ledger_id = await cluster.closed_ledger()
    async with cluster.client() as client:
        store = client.metadata
        before = await store.ledgers.read(ledger_id)
        segment = before.value.last_segment
        (spare,) = set(cluster.bookies) - set(segment.ensemble)
        wanted = (spare, *segment.ensemble[1:])
        (fragment,) = fragments_to_move(before.value, segment, 99, {0: spare})

        async def find_missing_entries(_ledger_id, _metadata, stripe, _bookie_id):
            if stripe.entry_count == 1:
                return []
            if fault == "timeout":
                raise RequestTimeoutError("no response")
            if fault == "store_outage":
                raise MetadataStoreError("unreachable")
            if fault == "changed":
                await store.ledgers.write(ledger_id, before.value, before.version)
            return [99] if fault == "incomplete" else []

        check = Mock(BookieCheck, checker=Mock(find_missing_entries=find_missing_entries))
        check.registered.return_value = set(cluster.bookies)
        monkeypatch.setattr(Generations, "restore_id", AsyncMock(return_value="restored"))
        monkeypatch.setattr(
            type(store.underreplication), "holds_lock", AsyncMock(return_value=fault != "lock_lost")
        )
        if fault == "moved":
            assert await adopt_stray_replica(client, check, ledger_id, fragment)
        if fault == "store_outage":
            with pytest.raises(MetadataStoreError):
                await adopt_stray_replica(client, check, ledger_id, fragment)
        else:
            assert await adopt_stray_replica(client, check, ledger_id, fragment) == (fault is None)
        after = (await store.ledgers.read(ledger_id)).value.last_segment.ensemble
        assert after == (wanted if fault in (None, "moved") else segment.ensemble)


def _check_with_a_silent_bookie(client):
    bookie_check, checker = Mock(BookieCheck), AsyncMock()
    bookie_check.mark_underreplicated.return_value = 0
    checker.check.return_value = Mock(unknown_error=RequestTimeoutError("no response"), fragments=[])
    return AllLedgersCheck(client, bookie_check, checker), checker


async def test_a_silent_bookie_leaves_a_ledger_unchecked_but_a_deleted_ledger_needs_no_check(cluster):
    kept, deleted = await cluster.closed_ledger(), await cluster.closed_ledger()
    async with cluster.client() as client:
        await client.delete_ledger(deleted)
        check, _ = _check_with_a_silent_bookie(client)
        assert await check.check_ledgers([kept, deleted]) == [kept]


async def test_the_ledger_check_waits_while_autorecovery_is_disabled(cluster):
    ledger_id = await cluster.closed_ledger()
    async with cluster.client() as client:
        await client.metadata.underreplication.set_enabled(on=False)
        check, checker = _check_with_a_silent_bookie(client)
        checking = asyncio.create_task(check.check_ledgers([ledger_id]))
        await asyncio.sleep(60)
        assert checker.check.await_count == 0
        await client.metadata.underreplication.set_enabled(on=True)
        await checking
        assert checker.check.await_count == 1


async def test_a_ledger_that_cannot_be_parsed_does_not_stop_the_check(monkeypatch):
    async with FakeCluster(3).client() as client:
        read = AsyncMock(side_effect=MetadataSerializationError("truncated"))
        monkeypatch.setattr(type(client.metadata.ledgers), "read", read)
        check, _ = _check_with_a_silent_bookie(client)
        assert await check.check_ledgers([7]) == []
        assert read.await_count == 1


async def test_a_bookie_that_leaves_during_the_check_keeps_the_ledger_marked(cluster, monkeypatch):
    ledger_id = await cluster.closed_ledger()
    leaving, *others = cluster.bookies
    async with cluster.client() as client:
        check = BookieCheck(client, Mock(check=AsyncMock(return_value=Mock(fragments=[]))))
        await check.mark_underreplicated([(ledger_id, [leaving])])
        monkeypatch.setattr(check, "registered", AsyncMock(side_effect=[{leaving, *others}, set(others)]))
        assert await check.settle(ledger_id) is not None
        assert list((await client.metadata.underreplication.read_marker(ledger_id)).replicas) == [leaving]


async def test_the_sweep_removes_the_marker_of_a_deleted_ledger_only(cluster):
    kept = await cluster.closed_ledger()
    async with cluster.client() as client:
        check = BookieCheck(client, Mock())
        await check.mark_underreplicated([(kept, ["gone:3181"]), (kept + 1, ["gone:3181"])])
        assert await check.sweep() == 1
        assert [i async for ids in client.metadata.underreplication.list_marked() for i in ids] == [kept]


async def test_a_corrupt_marker_does_not_keep_other_ledgers_from_being_marked():
    client = Mock()
    client.metadata.underreplication.add_missing = AsyncMock(
        side_effect=[CorruptDataError("truncated"), True]
    )
    assert (
        await BookieCheck(client, Mock()).mark_underreplicated([(1, ["gone:3181"]), (2, ["gone:3181"])]) == 1
    )
