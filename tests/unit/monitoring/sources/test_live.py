"""The source over a real metadata tree: in memory, and in SQLite."""

from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.errors import BookieHandleNotAvailableError, MetadataUnreachableError
from bkctl.formats import underreplication
from bkctl.formats.cookie import make_cookie
from bkctl.formats.service_info import BookieServiceInfo
from bkctl.formats.underreplication import UnderreplicatedLedger
from bkctl.metadata import registration
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.metadata.underreplication import Underreplication
from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.settings import PollerSettings
from bkctl.monitoring.snapshot import BookieState, Replication, ReplicationMarker
from bkctl.monitoring.sources.live import LiveSource
from bkctl.monitoring.sources.replication import MARKERS_READ_MAX, read_replication
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.unit.monitoring.fake_source import ledger
from tests.unit.monitoring.registrations import ALIVE, LOST, READONLY, new_store, register, with_bookies

pytestmark = pytest.mark.slow


@pytest.fixture(params=["memory", "sqlite"])
def uri(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return "memory:///ledgers" if request.param == "memory" else f"sqlite://{tmp_path}/metadata.db"


def source_of(store: MetadataStore) -> LiveSource:
    return LiveSource(store, interval_ms=1000, timeout_ms=30_000)


async def test_members_are_those_registered_and_those_with_a_cookie(uri: str) -> None:
    async with new_store(uri) as store:
        await with_bookies(store)
        stranger = BookieId("10.0.0.9:3181")
        await register(store, stranger)
        members = await source_of(store).members()
        assert [(m.bookie_id, m.state, m.has_cookie) for m in members] == [
            (ALIVE, BookieState.WRITABLE, True),
            (READONLY, BookieState.READONLY, True),
            (LOST, BookieState.LOST, True),
            (stranger, BookieState.WRITABLE, False),
        ]
        assert members[0].properties == {"version": "4.18.0"}
        assert members[0].endpoints[0].port == 1


@pytest.mark.parametrize("readonly", [False, True])
@pytest.mark.parametrize("looks", [1, 2, 3])
async def test_a_bookie_that_changes_its_mode_is_never_lost(
    looks: int, readonly: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`looks`: at lists of bookies, before it changes."""
    store = await MetadataStore.open("memory:///ledgers", create=True, tree=MemoryTree())
    await store.cookies.create(ALIVE, make_cookie(ALIVE, ["/j"], ["/l"], None))
    manager = RegistrationManager(store.tree, store.root)
    await manager.register(ALIVE, BookieServiceInfo(()), readonly=readonly)
    left, look = [looks], registration.list_bookies

    async def changing(*arguments: Any) -> list[BookieId]:
        found = await look(*arguments)
        left[0] -= not arguments[2].endswith("cookies")
        if left[0] == 0:
            await (manager.to_writable() if readonly else manager.to_readonly())
        return found

    monkeypatch.setattr(registration, "list_bookies", changing)
    [member] = await source_of(store).members()
    assert member.state is not BookieState.LOST
    await manager.close()
    await store.close()


async def test_members_are_not_reported_without_the_store(monkeypatch: pytest.MonkeyPatch) -> None:
    """It goes away half-way: what a bookie offers is unknown then, not nothing."""
    store = await MetadataStore.open("memory:///ledgers", create=True, tree=MemoryTree())
    await with_bookies(store)

    async def away(*_: object) -> None:
        raise MetadataUnreachableError("gone")

    monkeypatch.setattr(store.registration, "service_infos", away)
    with pytest.raises(MetadataUnreachableError):
        await source_of(store).members()
    await store.close()


async def test_a_registered_bookie_that_does_not_respond_is_down_with_the_reason(uri: str) -> None:
    async with new_store(uri) as store:
        await with_bookies(store)
        collector = ClusterPoller(source_of(store), PollerSettings(refresh_wait_ms=30_000, timeout_ms=30_000))
        await collector.refresh()
        snapshot = await collector.refresh()
        assert [b.condition for b in snapshot.bookies] == ["down", "down", "lost"]
        assert snapshot.bookies[0].unreachable_reason == "connection refused"
        assert snapshot.bookies[0].statistics.error is None  # it offers none
        await collector.close()


async def test_ledgers_come_from_the_tree(uri: str) -> None:
    async with new_store(uri) as store:
        await with_bookies(store)
        closed = ledger((0, 1), state=MetadataState.CLOSED, last_entry_id=9, owner="t")
        for _ in range(130):
            await store.ledgers.create(closed, creator_token=7)
        await store.ledgers.create(ledger((0, 1)), creator_token=7)
        collector = ClusterPoller(source_of(store), PollerSettings(timeout_ms=30_000))
        snapshot = await collector.collect_once()
        counts, page, identity = snapshot.counts.value, snapshot.page.value, snapshot.identity.value
        assert counts is not None
        assert page is not None
        assert identity is not None
        assert (counts.ledgers, counts.open, counts.closed) == (131, 1, 130)
        assert (page.rows[0].state, page.rows[1].owner) == ("OPEN", "t")
        assert identity.layout == "hierarchical"
        assert identity.instance_id
        with pytest.raises(BookieHandleNotAvailableError):
            await source_of(store).lac(LedgerId(0), closed, ALIVE)
        await collector.close()


async def test_replication_of_a_cluster_that_never_had_any(uri: str) -> None:
    async with new_store(uri) as store:
        assert await read_replication(store.tree, store.root) == Replication()


async def test_the_auditor_of_a_cluster_of_pulsar(uri: str) -> None:
    """Its metadata driver has an election of its own."""
    async with new_store(uri) as store:
        path = f"{store.root}/underreplication/leader"
        await store.tree.create(path, b'"127.0.0.1:0"', parents=True)
        found = await read_replication(store.tree, store.root)
        leader = await store.tree.exists(path)
        assert leader is not None
        assert found == Replication(auditor="127.0.0.1:0", auditor_since_ms=leader.ctime_ms, audited=True)


async def test_an_auditor_is_one_since_its_election_not_since_its_vote(uri: str) -> None:
    async with new_store(uri) as store:
        base = f"{store.root}/underreplication"
        vote = underreplication.encode_bookie("a:1")
        await store.tree.create(f"{base}/auditorelection/V_", vote, sequential=True, parents=True)
        before = await store.underreplication.auditor()
        assert before is not None
        elected_ms = before[1]
        while elected_ms == before[1]:  # until the clock shows another millisecond
            if await store.tree.exists(f"{base}/leader") is not None:
                await store.tree.delete(f"{base}/leader", ANY_VERSION)
            await store.tree.create(f"{base}/leader", b'"a:1"')
            leader = await store.tree.exists(f"{base}/leader")
            assert leader is not None
            elected_ms = leader.ctime_ms
        assert await store.underreplication.auditor() == ("a:1", elected_ms)


async def test_marks_workers_auditor_and_switches(uri: str) -> None:
    async with new_store(uri) as store:
        tree, root = store.tree, store.root
        base = f"{root}/underreplication"
        for ledger_id, missing in ((LedgerId(5), ("a:1", "b:1")), (LedgerId(1 << 40), ())):
            data = underreplication.encode_ledger(UnderreplicatedLedger(missing, 1_700_000_000_000))
            await tree.create(underreplication.ledger_path(root, ledger_id), data, parents=True)
        lock = underreplication.lock_path(root, LedgerId(5))
        await tree.create(lock, underreplication.encode_bookie("worker-1"), parents=True)
        for vote in ("b:1", "a:1"):
            path = f"{base}/auditorelection/V_"
            await tree.create(path, underreplication.encode_bookie(vote), sequential=True, parents=True)
        await tree.create(f"{base}/disable")
        await tree.create(f"{base}/lostBookieRecoveryDelay", b"600")
        await tree.create(f"{base}/checkallledgersctime", underreplication.encode_check_time(77))
        locked, disabled = await tree.exists(lock), await tree.exists(f"{base}/disable")
        first_vote = await tree.exists(f"{base}/auditorelection/V_0000000000")
        assert locked is not None
        assert disabled is not None
        assert first_vote is not None
        assert await read_replication(tree, root) == Replication(
            enabled=False,
            switched_off_ms=disabled.ctime_ms,
            auditor="b:1",
            auditor_since_ms=first_vote.ctime_ms,
            audited=True,
            lost_bookie_delay_s=600,
            checked_all_ms=77,
            mark_count=2,
            lock_count=1,
            worker_count=2,
            busy_count=1,
            marks=(
                ReplicationMarker(5, ("a:1", "b:1"), 1_700_000_000_000, "worker-1", locked.ctime_ms),
                ReplicationMarker(1 << 40, (), 1_700_000_000_000, None),
            ),
        )


async def test_very_many_marks_are_counted_and_some_of_them_read(uri: str) -> None:
    """Among them those in work, wherever they are."""
    async with new_store(uri) as store:
        tree, root = store.tree, store.root
        data = underreplication.encode_ledger(UnderreplicatedLedger(("a:1",), 1))
        ledger_ids = [LedgerId(i) for i in (*range(0xFF00, 0xFF00 + MARKERS_READ_MAX + 98), 1 << 40, 1 << 41)]
        for ledger_id in ledger_ids:
            await tree.create(underreplication.ledger_path(root, ledger_id), data, parents=True)
        lock = underreplication.lock_path(root, ledger_ids[-1])
        await tree.create(lock, underreplication.encode_bookie("w"), parents=True)
        found = await read_replication(tree, root)
        assert (found.mark_count, found.lock_count, found.complete) == (MARKERS_READ_MAX + 100, 1, True)
        assert [m.ledger_id for m in found.marks] == [*ledger_ids[: MARKERS_READ_MAX - 1], ledger_ids[-1]]
        assert found.marks[-1].worker == "w"
        with patch.object(Underreplication, "marker_counts", side_effect=MetadataUnreachableError("gone")):
            partial = await read_replication(tree, root)
        assert (partial.mark_count, partial.complete, partial.marks) == (
            MARKERS_READ_MAX + 1,
            False,
            found.marks,
        )


async def test_a_lock_without_a_marker_is_not_a_repair(uri: str) -> None:
    """Garbage collections take locks, too."""
    async with new_store(uri) as store:
        data = underreplication.encode_ledger(UnderreplicatedLedger(("a:1",), 1))
        await store.tree.create(underreplication.ledger_path(store.root, LedgerId(1)), data, parents=True)
        lock = underreplication.lock_path(store.root, LedgerId(2))
        await store.tree.create(lock, underreplication.encode_bookie("w"), parents=True)
        assert (await read_replication(store.tree, store.root)).marks == (ReplicationMarker(1, ("a:1",), 1),)


async def test_marks_say_why_a_ledger_cannot_get_its_replicas_back(uri: str) -> None:
    async with new_store(uri) as store:
        await with_bookies(store)
        for ledger_id, bookie_ids in ((1, (ALIVE, LOST)), (2, (LOST,)), (3, (READONLY, LOST))):
            segments = (Segment(EntryId(0), bookie_ids),)
            size = len(bookie_ids)
            metadata = LedgerMetadata(size, size, size, segments).with_closed(EntryId(9), 70)
            await store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=7)
            await store.underreplication.add_missing(LedgerId(ledger_id), [LOST], 1)
        source = source_of(store)
        marks = (await source.replication()).marks
        assert [(mark.obstacle, mark.unreadable, mark.length_bytes) for mark in marks] == [
            ("no replacement bookie is writable", False, 70),
            ("all bookies that had entry 0 are lost", True, 70),
            ("", False, 70),
        ]
        assert (await source.replication()).marks == marks
        await register(store, LOST)
        assert [mark.obstacle for mark in (await source.replication()).marks] == ["", "", ""]


async def test_nonsense_below_underreplication_is_passed_over(uri: str) -> None:
    async with new_store(uri) as store:
        tree, base = store.tree, f"{store.root}/underreplication"
        await tree.create(underreplication.ledger_path(store.root, LedgerId(3)), b"\xff", parents=True)
        await tree.create(f"{base}/ledgers/0000/0000/0000/0000/stranger", parents=True)
        await tree.create(f"{base}/lostBookieRecoveryDelay", b"soon")
        await tree.create(f"{base}/checkallledgersctime", b"\xff\xff")
        found = await read_replication(tree, store.root)
        assert (found.mark_count, found.marks, found.lost_bookie_delay_s) == (
            1,
            (ReplicationMarker(3),),
            None,
        )
