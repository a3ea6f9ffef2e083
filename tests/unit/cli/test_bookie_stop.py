"""`bkctl bookie ok-to-stop` over the ledgers of an SQLite metadata store."""

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from bkctl.errors import MetadataUnreachableError
from bkctl.formats import underreplication
from bkctl.metadata.api import Node
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.metadata.registration import RegistrationClient
from bkctl.metadata.store import MetadataStore
from bkctl.metadata.underreplication import Underreplication
from bkctl.operations.bookies import stop_check
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.metadata_fixtures import in_store, register, unregister
from tests.unit.cli.results import item
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = pytest.mark.slow

B1, B2, B3, B4 = BOOKIES = [BookieId(f"b{n}:3181") for n in (1, 2, 3, 4)]


def add_ledger(
    uri: str, ensemble: Sequence[BookieId], quorum: int, acks: int, *, last: int | None = 9, count: int = 1
) -> None:
    """`last` None leaves it open."""

    async def work(store: MetadataStore) -> None:
        segments = (Segment(EntryId(0), tuple(ensemble)),)
        metadata = LedgerMetadata(len(ensemble), quorum, acks, segments)
        for _ in range(count):
            closed = metadata if last is None else metadata.with_closed(EntryId(last), 100)
            await store.ledgers.create(closed, creator_token=7)

    in_store(uri, work)


def mark(uri: str, ledger_id: int, *missing: BookieId) -> None:
    async def work(store: MetadataStore) -> None:
        data = underreplication.encode_ledger(underreplication.UnderreplicatedLedger(tuple(missing)))
        path = underreplication.ledger_path(store.root, LedgerId(ledger_id))
        await store.tree.create(path, data, parents=True)

    in_store(uri, work)


def reasons(row: dict[str, Any]) -> dict[str, bool]:
    return {reason["reason"]: reason["blocks"] for reason in row["reasons"]}


@pytest.fixture
def ask(bkctl: Bkctl, uri: str) -> Callable[..., Result]:
    """None of these bookies runs."""
    trusting = ("bookie", "ok-to-stop", "--trust-registration")
    return lambda *arguments: bkctl(*trusting, *arguments, "-u", uri, "-o", "json")


Ask = Callable[..., Result]


def test_the_whole_document_of_a_yes(ask: Ask, uri: str) -> None:
    register(uri, B1, B2, B3, B4)
    add_ledger(uri, (B1, B2, B3), 3, 2, last=None)
    add_ledger(uri, (B2, B3, B4), 3, 2)
    assert item(ask(B1), 0) == {
        "verdict": "yes",
        "bookies": [B1],
        "not_registered": [],
        "silent": [],
        "silent_because": {},
        "incomplete": [],
        "in_maintenance": [],
        "for_restart": False,
        "complete": True,
        "problem": None,
        "ledgers": 2,
        "affected": 1,
        "blocking": 0,
        "warned": 0,
        "writable_left": 3,
        "ensemble_size": 3,
        "reasons": [],
        "blocking_ledgers": [],
    }


def test_the_whole_document_of_a_no(ask: Ask, uri: str) -> None:
    register(uri, B1, B2, B3)
    add_ledger(uri, (B1, B2), 1, 1)
    add_ledger(uri, (B1, B2, B3), 3, 3, last=None)
    assert item(ask(B1), 10) == {
        "verdict": "no",
        "bookies": [B1],
        "not_registered": [],
        "silent": [],
        "silent_because": {},
        "incomplete": [],
        "in_maintenance": [],
        "for_restart": False,
        "complete": True,
        "problem": None,
        "ledgers": 2,
        "affected": 2,
        "blocking": 2,
        "warned": 0,
        "writable_left": 2,
        "ensemble_size": 3,
        "reasons": [
            {
                "reason": "last_copy",
                "blocks": True,
                "ledgers": 1,
                "text": "entries would have no replica left",
            },
            {
                "reason": "ack_quorum",
                "blocks": True,
                "ledgers": 1,
                "text": "open ledgers would lose their ack quorum",
            },
            {
                "reason": "new_ledgers",
                "blocks": True,
                "ledgers": 0,
                "text": "too few bookies would be writable for new ledgers",
            },
            {
                "reason": "few_copies",
                "blocks": False,
                "ledgers": 1,
                "text": "entries would have fewer replicas left than their ack quorum",
            },
        ],
        "blocking_ledgers": [
            {
                "ledger_id": 0,
                "state": "CLOSED",
                "reason": "last_copy",
                "first_entry_id": 0,
                "left": 0,
                "needed": 1,
            },
            {
                "ledger_id": 1,
                "state": "OPEN",
                "reason": "ack_quorum",
                "first_entry_id": 0,
                "left": 2,
                "needed": 3,
            },
        ],
    }


def test_a_stop_is_safe_until_another_bookie_is_down(ask: Ask, uri: str) -> None:
    register(uri, *BOOKIES)
    add_ledger(uri, (B1, B2), 2, 1)
    assert item(ask(B1, "-E", "2"), 0)["verdict"] == "yes"
    unregister(uri, B2)
    row = item(ask(B1, "-E", "2"), 10)
    assert reasons(row) == {"last_copy": True}
    assert item(ask(B1, B2, "-E", "2"), 10)["not_registered"] == [B2]


def test_bookies_are_judged_all_together(ask: Ask, uri: str) -> None:
    register(uri, *BOOKIES)
    add_ledger(uri, (B1, B2), 2, 1)
    for one in (B1, B2):
        assert ask(one, "-E", "2").code == 0
    assert reasons(item(ask(B1, B2, "-E", "2"), 10)) == {"last_copy": True}


def test_readonly_bookies_take_no_new_ledgers(ask: Ask, uri: str) -> None:
    register(uri, B1, B2, B3)
    register(uri, B4, parent="available/readonly")
    assert reasons(item(ask(B1, "-E", "3"), 10)) == {"new_ledgers": True}
    assert reasons(item(ask(B1, "-E", "3", "--for-restart"), 0)) == {"new_ledgers": False}
    assert ask(B4, "-E", "3").code == 0
    assert reasons(item(ask(B1, B2, B3, "--for-restart"), 10)) == {"new_ledgers": True}


def test_a_restart_waits_for_marks_and_replacements_but_not_for_replicas(ask: Ask, uri: str) -> None:
    register(uri, B1, B2, B3)
    add_ledger(uri, (B1, B2, B3), 3, 2, last=None)
    add_ledger(uri, (B1, B2, B3), 3, 2)
    mark(uri, 1, B2)
    stop = item(ask(B1), 10)
    assert reasons(stop) == {
        "no_replacement": True,
        "under_replicated": True,
        "new_ledgers": True,
        "few_copies": False,
    }
    assert not any(reasons(item(ask(B1, "--for-restart"), 0)).values())
    unregister(uri, B3)
    assert reasons(item(ask(B1, "--for-restart"), 10))["ack_quorum"]


def test_a_mark_elsewhere_does_not_block(ask: Ask, uri: str) -> None:
    register(uri, *BOOKIES)
    add_ledger(uri, (B2, B3), 2, 2)
    mark(uri, 0, B2)
    assert ask(B1, "-E", "3").code == 0
    assert reasons(item(ask(B3, "-E", "3"), 10)) == {"last_copy": True, "under_replicated": True}


def test_limit_bounds_what_is_shown_and_not_what_is_counted(ask: Ask, uri: str) -> None:
    register(uri, *BOOKIES)
    add_ledger(uri, (B1,), 1, 1, count=30)
    row = item(ask(B1), 10)
    assert (row["blocking"], len(row["blocking_ledgers"])) == (30, 30)
    row = item(ask(B1, "--limit", "3"), 10)
    assert (row["blocking"], [r["ledger_id"] for r in row["blocking_ledgers"]]) == (30, [0, 1, 2])


def test_the_text_output_explains_the_verdict(bkctl: Bkctl, uri: str) -> None:
    register(uri, B1, B2, B3)
    add_ledger(uri, (B1,), 1, 1, count=3)
    words = ("--trust-registration", "--explain", "--limit", "2")
    result = bkctl("bookie", "ok-to-stop", B1, "-u", uri, *words)
    assert result.code == 10
    first, second, *rest = result.out.splitlines()
    assert first == "no: stop b1:3181: 3 ledgers checked, 3 affected, 3 blocking"
    assert second == "✗ entries would have no replica left: 3 ledgers"
    assert rest[0].startswith("    every replica of some entries")
    assert "LEDGER ID" in result.out
    assert rest[-1] == "… and 1 more; --limit shows them"


def test_before_a_restart_maintenance_is_suggested(
    ask: Ask, bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def auditor(_: Underreplication) -> tuple[str, int]:
        return B2, 0

    register(uri, B1, B2)
    assert "autorecovery" not in ask(B1, "--for-restart").err  # nobody would copy
    monkeypatch.setattr(Underreplication, "auditor", auditor)
    assert "before the restart: bkctl bookie maintenance start b1:3181" in ask(B1, "--for-restart").err
    assert "autorecovery" not in ask(B1).err  # its copies are to be made anew
    assert bkctl("autorecovery", "delay", "600", "-u", uri).code == 0
    assert "autorecovery" not in ask(B1, "--for-restart").err


def test_unknown_bookies_are_not_found(ask: Ask, uri: str) -> None:
    register(uri, B1)
    assert ask("b9:3181").code == 3
    assert ask("not a bookie").code == 2


@pytest.mark.usefixtures("reachable_bookies")
def test_bookies_that_do_not_answer_are_not_counted_on(bkctl: Bkctl, ask: Ask, uri: str) -> None:
    register(uri, B1, BookieId("127.0.0.1:1"))
    add_ledger(uri, (B1, BookieId("127.0.0.1:1")), 2, 1)
    assert ask(B1, "-E", "1").code == 0
    row = item(bkctl("bookie", "ok-to-stop", B1, "-E", "1", "-u", uri, "-o", "json"), 10)
    assert row["silent"] == ["127.0.0.1:1"]
    assert row["silent_because"] == {"127.0.0.1:1": "connection refused"}
    assert reasons(row) == {"last_copy": True, "new_ledgers": True}
    said = bkctl("bookie", "ok-to-stop", B1, "-E", "1", "-u", uri, "--explain").out
    assert "judged as if they were down: 127.0.0.1:1 does not respond: connection refused" in said
    assert "--trust-registration" in said


def test_replicas_that_a_bookie_lost_and_still_copies_back_are_not_counted_on(bkctl: Bkctl, uri: str) -> None:
    """Bookie b got an empty disk. It has ledger 2 again, and not yet ledger 1."""
    with scripted_cluster(uri, 4) as cluster:
        for ledger_id in (1, 2):
            cluster.ledger(ledger_id, sizes=(2, 2, 2))
        restart = ("bookie", "ok-to-stop", "a", "--for-restart", "-u", uri)
        assert item(bkctl(*restart, "-o", "json"), 0)["incomplete"] == []
        cluster["b"].limbo = True
        del cluster["b"].entries[1]
        row = item(bkctl(*restart, "-o", "json"), 10)
        assert (row["incomplete"], reasons(row)) == (
            ["b"],
            {"last_copy": True, "under_replicated": False, "few_copies": False},
        )
        assert [ledger["ledger_id"] for ledger in row["blocking_ledgers"]] == [1]
        assert "b may lack entries that it lost" in bkctl(*restart).out
        assert cluster.changes == []


# -- what is not known is never a yes -------------------------------------------------------------


def test_metadata_that_cannot_be_read_blocks(ask: Ask, uri: str) -> None:
    register(uri, *BOOKIES)
    add_ledger(uri, (B2, B3), 2, 2)

    async def damage(store: MetadataStore) -> None:
        await store.tree.set(f"{store.root}/00/0000/L0000", b"BookieMetadataFormatVersion\t9\n", 0)

    in_store(uri, damage)
    row = item(ask(B1), 10)
    assert reasons(row) == {"unreadable": True}
    assert [r["ledger_id"] for r in row["blocking_ledgers"]] == [0]


def test_a_mark_that_cannot_be_read_blocks(ask: Ask, uri: str) -> None:
    register(uri, *BOOKIES)
    add_ledger(uri, (B1, B2, B3), 3, 2)
    mark(uri, 0)

    async def damage(store: MetadataStore) -> None:
        path = underreplication.ledger_path(store.root, LedgerId(0))
        await store.tree.set(path, b"\xff{{", 0)

    in_store(uri, damage)
    assert reasons(item(ask(B1), 10)) == {"unreadable": True}


def test_a_stray_node_is_named_and_passed_over(ask: Ask, uri: str) -> None:
    """No client finds a ledger there."""
    register(uri, *BOOKIES)
    add_ledger(uri, (B2, B3), 2, 2)
    in_store(uri, lambda store: stray(store))
    assert item(ask(B1), 0)["complete"]
    assert "/ledgers/00/0000/other is not a ledger" in ask(B1).err


async def stray(store: MetadataStore) -> None:
    await store.tree.create(f"{store.root}/00/0000/other", b"")


def test_a_store_that_fails_is_reported_as_unreachable(
    ask: Ask, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    register(uri, *BOOKIES)
    add_ledger(uri, (B2, B3), 2, 2, count=200)
    get_many = SqliteTree.get_many

    async def failing(self: SqliteTree, paths: Sequence[str]) -> list[Node | None]:
        if paths[-1].endswith("L0199"):
            raise MetadataUnreachableError("gone")
        return await get_many(self, paths)

    monkeypatch.setattr(SqliteTree, "get_many", failing)
    result = ask(B1)
    assert (result.code, result.out) == (6, "")
    assert "not every ledger could be checked: gone" in result.err


def test_a_store_that_does_not_say_where_bookies_are_makes_none_silent(
    bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    named = BookieId("shelf-7")
    register(uri, B1, named)

    async def away(*_: object) -> None:
        raise MetadataUnreachableError("gone")

    monkeypatch.setattr(RegistrationClient, "locate", away)
    result = bkctl("bookie", "ok-to-stop", B1, "-u", uri, "-o", "json")
    assert (result.code, result.out) == (6, "")


def test_a_bookie_that_leaves_meanwhile_takes_the_yes_with_it(
    ask: Ask, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    register(uri, *BOOKIES)
    add_ledger(uri, (B1, B2, B3), 3, 2)
    look = stop_check._scan_ledgers

    async def leaving(store: MetadataStore, *scan: Any) -> None:
        await look(store, *scan)
        await store.tree.delete(f"{store.root}/available/{B4}", -1)

    monkeypatch.setattr(stop_check, "_scan_ledgers", leaving)
    row = item(ask(B1), 10)
    assert reasons(row) == {"changed": True}
    assert B4 in row["problem"]


def test_an_open_ledger_says_what_new_ones_need(ask: Ask, uri: str) -> None:
    register(uri, *BOOKIES)
    add_ledger(uri, BOOKIES, 2, 2)
    assert item(ask(B1), 10)["ensemble_size"] == 4  # the newest, where none is open
    add_ledger(uri, (B2, B3), 2, 2, last=None)
    assert item(ask(B1), 0)["ensemble_size"] == 2
