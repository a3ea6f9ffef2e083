"""The client when the metadata store is unavailable or slow, or has lost the session."""

import asyncio
import logging
import re

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.ensemble import actions, bookie_watcher
from bkctl.errors import (
    AddEntryQuorumTimeoutError,
    LedgerFencedError,
    MetadataUnreachableError,
    NotEnoughBookiesError,
)
from bkctl.formats.cookie import make_cookie
from bkctl.metadata import outage, retry
from bkctl.metadata.api import Stat, Watcher
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.types import BookieId
from tests.support.polling import eventually_async
from tests.unit.client.fake_cluster import FakeCluster, payloads

pytestmark = pytest.mark.instant


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry, "RETRY_DELAY_S", 0.001)


def _tree(client: BookKeeper) -> MemoryTree:
    assert isinstance(client.metadata.tree, MemoryTree)
    return client.metadata.tree


async def _settle() -> None:
    """Let every task run until it waits for something outside."""
    for _ in range(50):
        await asyncio.sleep(0)


async def test_adds_wait_for_the_store_when_a_bookie_fails_meanwhile() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client, await client.create_ledger(ack_quorum_size=3) as ledger:
        _tree(client).suspend()
        failed = ledger.metadata.last_segment.ensemble[0]
        cluster.bookies[failed].down = True
        add = ledger.append_many(payloads(3))
        await _settle()
        assert not add.done()
        _tree(client).resume()
        assert await add == (0, 2)
        assert failed not in ledger.metadata.last_segment.ensemble


async def test_adds_do_not_wait_for_the_store_while_an_ack_quorum_is_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The bookie is replaced once the store is back."""
    monkeypatch.setattr(actions, "OPTIONAL_CHANGE_TIMEOUT_MS", 1)
    cluster = FakeCluster(4)
    async with cluster.client(add_timeout_ms=100) as client, await client.create_ledger() as ledger:
        _tree(client).suspend()
        failed = ledger.metadata.last_segment.ensemble[0]
        cluster.bookies[failed].down = True
        assert await ledger.append_many(payloads(3)) == (0, 2)
        assert ledger.metadata.last_segment.ensemble[0] == failed
        _tree(client).resume()
        async with asyncio.timeout(60):
            while failed in ledger.metadata.last_segment.ensemble:
                await ledger.append(b"more")
                await asyncio.sleep(0.01)


async def test_a_writer_whose_session_was_lost_continues_in_the_next_one() -> None:
    """As after a pause of the whole process: nobody has told it yet when its bookie's failure shows."""
    cluster = FakeCluster(4)
    async with cluster.client() as client, await client.create_ledger(ack_quorum_size=3) as ledger:
        cluster.bookies[ledger.metadata.last_segment.ensemble[0]].down = True
        add = ledger.append(b"x")
        _tree(client).expire_session()
        assert await add == 0
        assert ledger.ensemble_changes == 1


async def test_the_callers_limit_ends_the_wait_of_adds() -> None:
    cluster = FakeCluster(4)
    async with cluster.client(add_quorum_timeout_ms=40, open_timeout_ms=40) as client:
        ledger = await client.create_ledger(ack_quorum_size=3)
        _tree(client).suspend()
        cluster.bookies[ledger.metadata.last_segment.ensemble[0]].down = True
        with pytest.raises(AddEntryQuorumTimeoutError):
            await ledger.append(b"x")
        with pytest.raises(MetadataUnreachableError, match="is not closed yet"):
            await ledger.close()
        _tree(client).resume()
        await eventually_async(lambda: ledger.metadata.closed)


async def test_a_cancelled_caller_does_not_wait_for_the_store() -> None:
    cluster = FakeCluster(4)
    async with cluster.client(add_timeout_ms=50) as client:
        ledger = await client.create_ledger(ack_quorum_size=3)
        _tree(client).suspend()
        cluster.bookies[ledger.metadata.last_segment.ensemble[0]].down = True
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.02), ledger:
                await ledger.append(b"x")
        assert ledger.closed
        _tree(client).resume()
        assert not (await client.metadata.ledgers.read(ledger.ledger_id)).value.closed


async def test_a_stale_writer_in_a_new_session_leaves_a_fenced_ledger_alone() -> None:
    """Its session was lost, its bookies do not tell: the version of the metadata keeps it out."""
    cluster = FakeCluster(6)
    async with cluster.client() as client, cluster.client() as rival:
        ledger = await client.create_ledger()
        await ledger.append(b"mine")
        _tree(client).suspend()
        ensemble = ledger.metadata.last_segment.ensemble
        cluster.bookies[ensemble[0]].down = True
        add = ledger.append(b"too late")
        await _settle()
        await rival.fence_ledger(ledger.ledger_id)
        for bookie in cluster.bookies.values():
            bookie.fenced.clear()
        _tree(client).expire_session()
        with pytest.raises(LedgerFencedError):
            await add
        stored = (await rival.metadata.ledgers.read(ledger.ledger_id)).value
        assert [segment.ensemble for segment in stored.segments] == [ensemble]


async def test_ledgers_are_created_opened_recovered_and_deleted_when_the_store_is_back(cluster):
    closed = await cluster.closed_ledger(5)
    async with cluster.client() as client, cluster.client() as other:
        left = await other.create_ledger()
        await left.append(b"x")
        for question in (
            lambda: client.create_ledger(),
            lambda: client.open_ledger(closed),
            lambda: client.recover_ledger(left.ledger_id),
            lambda: client.delete_ledger(closed),
        ):
            _tree(client).suspend()
            answer = asyncio.create_task(question())
            await _settle()
            assert not answer.done()
            _tree(client).resume()
            await answer


async def test_opening_a_ledger_fails_at_the_callers_timeout_during_an_outage(cluster: FakeCluster) -> None:
    closed = await cluster.closed_ledger(5)
    async with cluster.client(open_timeout_ms=20) as client:
        _tree(client).suspend()
        with pytest.raises(MetadataUnreachableError):
            await client.open_ledger(closed)


async def test_an_outage_is_reported_once_and_so_is_its_end(caplog: pytest.LogCaptureFixture) -> None:
    cluster = FakeCluster(6)
    async with cluster.client() as client:
        ledgers = [await client.create_ledger() for _ in range(5)]
        for _ in range(2):
            with caplog.at_level(logging.INFO):
                caplog.clear()
                _tree(client).suspend()
                failed = ledgers[0].metadata.last_segment.ensemble[0]
                cluster.bookies[failed].down = True
                adds = [ledger.append(b"x") for ledger in ledgers]
                await asyncio.sleep(0.02)
                _tree(client).resume()
                await asyncio.gather(*adds)
            cluster.bookies[failed].down = False
            told = [line for line in caplog.messages if line.startswith("the metadata store")]
            assert len(told) == 2
            assert told[0] == "the metadata store is unavailable: the connection was lost; waiting for it"
            assert re.fullmatch(r"the metadata store is back after \d\.\d s", told[1])


async def _unregister(client: BookKeeper, gone: list[BookieId]) -> None:
    for bookie_id in gone:
        await client.metadata.tree.delete(f"{client.metadata.root}/available/{bookie_id}", -1)


async def test_bookies_that_have_not_registered_again_after_an_outage_are_still_chosen() -> None:
    cluster = FakeCluster(5)
    async with cluster.client() as client, cluster.client() as other:
        ledger = await client.create_ledger(ack_quorum_size=3)
        _tree(client).suspend()
        await _unregister(other, list(cluster.bookies))  # and none has registered again yet
        cluster.bookies[ledger.metadata.last_segment.ensemble[0]].down = True
        add = ledger.append(b"x")
        await _settle()
        _tree(client).resume()
        assert await add == 0
        await (await client.create_ledger()).append(b"x")


def _delay_children(monkeypatch: pytest.MonkeyPatch, tree: MemoryTree, until: asyncio.Event) -> asyncio.Event:
    """Lists are answered then, and not before. The event is set once somebody asks for one."""
    children, asked = tree.children, asyncio.Event()

    async def delayed(path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        asked.set()
        await until.wait()
        return await children(path, watcher)

    monkeypatch.setattr(tree, "children", delayed)
    return asked


@pytest.mark.parametrize("noticed", [True, False])
async def test_unknown_bookies_are_awaited_after_an_outage(
    monkeypatch: pytest.MonkeyPatch, noticed: bool
) -> None:
    """The only spare bookie came after the client's last look, and registers again only after the client is
    back. The client may have kept its connection through the outage.
    """
    monkeypatch.setattr(bookie_watcher, "POLL_INTERVAL_S", 0.001)
    monkeypatch.setattr(outage, "SLOW_S", 0.005)
    cluster = FakeCluster(4)
    async with cluster.client() as client, cluster.client() as other:
        for bookie_id in cluster.bookies:
            await other.metadata.cookies.create(bookie_id, make_cookie(bookie_id, ["/j"], ["/l"], None))
        spare = BookieId("b4")
        await _unregister(other, [spare])
        ledger = await client.create_ledger(ack_quorum_size=3)
        silent = asyncio.Event()
        asked = None
        if noticed:
            _tree(client).suspend()
        else:
            asked = _delay_children(monkeypatch, _tree(client), silent)
        cluster.bookies[BookieId("b1")].down = True
        add = ledger.append(b"x")
        if asked is not None:
            await asked.wait()
        await asyncio.sleep(0.01)  # longer than SLOW_S
        silent.set()
        if noticed:
            _tree(client).resume()
        created = asyncio.create_task(client.create_ledger(ensemble_size=4))
        await asyncio.sleep(0.01)
        assert not add.done()
        assert not created.done()
        await other.metadata.tree.create(f"{other.metadata.root}/available/{spare}")
        assert await add == 0
        assert spare in (await created).metadata.last_segment.ensemble


async def test_a_bookie_that_left_is_not_chosen(cluster, monkeypatch):
    """Without an outage, or long after one, the store's list is the answer."""
    async with cluster.client() as client:
        await client.create_ledger()
        await _unregister(client, [BookieId("b1")])
        with pytest.raises(NotEnoughBookiesError):
            await client.create_ledger()
        monkeypatch.setattr(bookie_watcher, "REREGISTRATION_S", 0)
        _tree(client).suspend()
        _tree(client).resume()
        with pytest.raises(NotEnoughBookiesError):
            await client.create_ledger()
