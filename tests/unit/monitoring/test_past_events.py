"""Past events and racks, as read from the metadata tree."""

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats import underreplication
from bkctl.formats.underreplication import UnderreplicatedLedger
from bkctl.metadata.rack_mapping import read_racks
from bkctl.monitoring.past_events import ledger_creation_events, past_events
from bkctl.monitoring.snapshot import Endpoint
from bkctl.monitoring.sources.racks import rack_of
from bkctl.placement.rack_aware import DEFAULT_RACK
from bkctl.types import LedgerId
from tests.unit.monitoring.fake_source import ledger
from tests.unit.monitoring.registrations import ALIVE, LOST, READONLY, new_store, with_bookies
from tests.unit.monitoring.snapshots import bookie

MARKED_MS = 1_700_000_000_000


async def test_the_past_is_what_nodes_were_made_oldest_first() -> None:
    async with new_store() as store:
        tree, root = store.tree, store.root
        await with_bookies(store)
        mark = underreplication.encode_ledger(UnderreplicatedLedger((LOST,), MARKED_MS))
        await tree.create(underreplication.ledger_path(root, LedgerId(5)), mark, parents=True)
        lock = underreplication.lock_path(root, LedgerId(5))
        await tree.create(lock, underreplication.encode_bookie("w"), parents=True)
        vote = underreplication.encode_bookie(ALIVE)
        path = f"{root}/underreplication/auditorelection/V_"
        await tree.create(path, vote, sequential=True, parents=True)
        await tree.create(f"{root}/underreplication/disable")
        found = await past_events(tree, root, 0)
        assert found[0].time_ms == MARKED_MS
        assert [event.time_ms for event in found] == sorted(event.time_ms for event in found)
        assert sorted((event.kind, event.subject) for event in found) == sorted(
            [
                *(("cookie_created", each) for each in (ALIVE, READONLY, LOST)),
                ("bookie_rw", ALIVE),
                ("bookie_ro", READONLY),
                ("ledger_marked", "5"),
                ("repair_begun", "5"),
                ("auditor_changed", ALIVE),
                ("replication_switched", ""),
            ]
        )
        since_ms = MARKED_MS + 1
        assert "ledger_marked" not in [event.kind for event in await past_events(tree, root, since_ms)]


async def test_many_marks_that_say_the_same_are_one_event() -> None:
    async with new_store() as store:
        for ledger_id in range(300):
            await store.underreplication.add_missing(LedgerId(ledger_id), [LOST], MARKED_MS + ledger_id)
        await store.underreplication.add_missing(LedgerId(7), [ALIVE], MARKED_MS + 7)
        found = await past_events(store.tree, store.root, 0)
        assert [(event.time_ms, event.kind, event.text) for event in found] == [
            (MARKED_MS, "ledgers_marked", f"at least 199 ledgers are missing replicas on {LOST}"),
            (MARKED_MS + 7, "ledger_marked", f"is missing replicas on {LOST}, {ALIVE}"),
        ]


async def test_a_new_cluster_has_no_past() -> None:
    async with new_store() as store:
        assert await past_events(store.tree, store.root, 0) == []


async def test_ledgers_are_reported_by_the_time_of_their_creation() -> None:
    async with new_store() as store:
        for ledger_id, ctime_ms in ((1, 30), (2, 20), (3, 40)):
            await store.ledgers.create(
                ledger((0, 1), ctime_ms=ctime_ms), LedgerId(ledger_id), creator_token=7
            )
        assert [(e.subject, e.time_ms) for e in await ledger_creation_events(store.ledgers, 0, 10)] == [
            ("2", 20),
            ("1", 30),
            ("3", 40),
        ]
        assert [e.subject for e in await ledger_creation_events(store.ledgers, 25, 10)] == ["1", "3"]
        assert [e.subject for e in await ledger_creation_events(store.ledgers, 0, 2)] == ["2", "3"]


async def test_ledgers_are_read_backwards_until_they_are_too_old(monkeypatch: pytest.MonkeyPatch) -> None:
    async with new_store() as store:
        for number in range(400):
            made = ledger((0, 1), ctime_ms=1_000 + number)
            await store.ledgers.create(made, LedgerId(number), creator_token=7)
        asked: list[int] = []
        read_many = store.ledgers.read_many

        def counted(ledger_ids: list[LedgerId]) -> object:
            asked.extend(ledger_ids)
            return read_many(ledger_ids)

        monkeypatch.setattr(store.ledgers, "read_many", counted)
        found = await ledger_creation_events(store.ledgers, 1_000 + 390, 1_000)
        assert [event.subject for event in found] == [str(number) for number in range(390, 400)]
        assert len(asked) == 128


async def test_racks_come_from_the_mapping_by_id_host_or_address() -> None:
    async with new_store() as store:
        assert await read_racks(store.tree) == {}
        mapping = b'{"g": {"b1:3181": {"rack": "r1"}, "10.0.0.2:3181": {"rack": "/r2"}, "x": {"rack": ""}}}'
        await store.tree.create("/bookies", mapping)
        racks = await read_racks(store.tree)
        assert rack_of(bookie("b1:3181"), racks) == "/r1"
        by_address = bookie("b2", endpoints=(Endpoint("bookie-rpc", "10.0.0.2", 3181),))
        assert rack_of(by_address, racks) == "/r2"
        assert rack_of(bookie("x"), racks) == rack_of(bookie("y"), racks) == DEFAULT_RACK
        await store.tree.set("/bookies", b"nonsense", -1)
        with pytest.raises(CorruptDataError):
            await read_racks(store.tree)
