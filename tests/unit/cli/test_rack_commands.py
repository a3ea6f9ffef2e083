"""`bkctl rack`: the mapping as Pulsar writes it, and the ledgers that break it."""

import json
from collections.abc import Sequence
from typing import Any

import pytest

from bkctl.formats.rack_map import RACK_MAP_PATH
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.cli.results import items

pytestmark = pytest.mark.slow


def mapping(uri: str, data: bytes | None = None) -> Any:
    """What the store has; `data` is written first."""

    async def ask(store: MetadataStore) -> bytes:
        if data is not None:
            await store.tree.create(RACK_MAP_PATH, data)
        return (await store.tree.get(RACK_MAP_PATH)).data

    return json.loads(in_store(uri, ask))


def make_ledgers(uri: str, *ledgers: Sequence[Segment], damaged: int | None = None) -> None:
    """Closed at entry 9, with write quorum 2."""

    async def make(store: MetadataStore) -> None:
        for ledger_id, segments in enumerate(ledgers):
            size = len(segments[0].ensemble)
            metadata = LedgerMetadata(
                size, min(2, size), 1, tuple(segments), MetadataState.CLOSED, 10, EntryId(9)
            )
            await store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=1)
        if damaged is not None:
            await store.tree.set(store.ledgers._path(LedgerId(damaged)), b"what", -1)

    in_store(uri, make)


def add_bookies(uri: str, *bookie_ids: str) -> None:
    async def add(store: MetadataStore) -> None:
        for bookie_id in bookie_ids:
            await store.tree.create(f"{store.root}/available/{bookie_id}", parents=True)

    in_store(uri, add)


def segment(first: int, *bookies: str) -> Segment:
    return Segment(EntryId(first), tuple(map(BookieId, bookies)))


def test_set_writes_what_pulsar_reads_and_keeps_what_it_does_not_know(bkctl: Bkctl, uri: str) -> None:
    before = {"g": {"10.0.0.1:3181": {"rack": "/old", "hostname": "bk1", "new": 1}}}
    mapping(uri, json.dumps(before).encode())
    plan = bkctl("rack", "set", "r1", "10.0.0.1:3181", "b2", "-u", uri)
    assert plan.code == 4
    assert "puts 10.0.0.1:3181, b2 in /r1" in plan.err
    assert mapping(uri) == before
    rows = items(bkctl("rack", "set", "r1", "10.0.0.1:3181", "b2", "--yes", "-o", "json", "-u", uri))
    assert [(row["bookie_id"], row["rack"], row["group"]) for row in rows] == [
        ("10.0.0.1:3181", "/r1", "default"),
        ("b2", "/r1", "default"),
    ]
    assert mapping(uri) == {
        "default": {
            "10.0.0.1:3181": {"rack": "/r1", "hostname": "bk1", "new": 1},
            "b2": {"rack": "/r1", "hostname": None},
        },
        "g": {},
    }


def test_delete_takes_only_what_is_there(bkctl: Bkctl, uri: str) -> None:
    assert bkctl("rack", "delete", "b1", "--yes", "-u", uri).code == 3
    assert bkctl("rack", "set", "/r1", "b1", "b2", "--yes", "-u", uri).code == 0
    assert bkctl("rack", "delete", "b1", "--yes", "-u", uri).code == 0
    assert [row["bookie_id"] for row in items(bkctl("rack", "show", "-o", "json", "-u", uri))] == ["b2"]


@pytest.mark.parametrize("rack", ["", "/", "a b", "/a/b/c", "/a//b", "~/a", "a,b", "a\n"])
def test_an_invalid_rack_is_rejected(bkctl: Bkctl, uri: str, rack: str) -> None:
    refused = bkctl("rack", "set", rack, "b1", "--yes", "-u", uri)
    assert refused.code == 2
    assert len(refused.err.splitlines()) == 1


def test_check_lists_the_parts_whose_replicas_are_too_close(bkctl: Bkctl, uri: str) -> None:
    make_ledgers(
        uri,
        [segment(0, "a1", "b1")],
        [segment(0, "a1", "a2"), segment(5, "a1", "b1"), segment(10, "a1", "a2")],  # the last one is empty
        [segment(0, "a1", "a2", "b1")],  # striped: entries 0, 3, 6 … are in one rack
        [segment(0, "a1")],  # one copy needs one rack
    )
    assert bkctl("rack", "check", "-u", uri).code == 3
    for rack in "ab":
        assert bkctl("rack", "set", rack, f"{rack}1", f"{rack}2", "--yes", "-u", uri).code == 0
    rows = items(bkctl("rack", "check", "-o", "json", "-u", uri), code=10)
    assert [(row["ledger_id"], row["first_entry_id"], row["racks"], row["wanted"]) for row in rows] == [
        (1, 0, 1, 2),
        (2, 0, 1, 2),
    ]
    assert rows[1]["places"] == {"a1": "/a", "a2": "/a", "b1": "/b"}
    assert items(bkctl("rack", "check", "--min-racks", "1", "-o", "json", "-u", uri)) == []


def test_check_judges_by_regions_and_zones(bkctl: Bkctl, uri: str) -> None:
    make_ledgers(uri, [segment(0, "a1", "a2")], [segment(0, "a1", "b1")], [segment(0, "a1", "a1b")])
    for place, bookies in {"east/1": ["a1", "a1b"], "east/2": ["a2"], "west/1": ["b1"]}.items():
        assert bkctl("rack", "set", place, *bookies, "--yes", "-u", uri).code == 0
    add_bookies(uri, "a1", "b1")

    def close(*flags: str) -> list[tuple[int, int, int | None]]:
        rows = items(bkctl("rack", "check", *flags, "-o", "json", "-u", uri), code=10)
        return [(row["ledger_id"], row["racks"], row["regions"]) for row in rows]

    assert close() == [(2, 1, None)]
    assert close("--policy", "region-aware") == [(0, 2, 1), (2, 1, 1)]
    assert close("--policy", "zone-aware", "--min-racks", "1") == [(2, 1, 1)]
    result = bkctl("rack", "check", "--policy", "nearby", "-u", uri)
    assert (result.code, "unknown placement policy 'nearby'" in result.err) == (2, True)


def test_check_continues_beside_a_corrupt_ledger(bkctl: Bkctl, uri: str) -> None:
    make_ledgers(uri, [segment(0, "a1", "b1")], [segment(0, "a1", "a2")], damaged=0)
    assert bkctl("rack", "set", "a", "a1", "a2", "--yes", "-u", uri).code == 0
    result = bkctl("rack", "check", "-o", "json", "-u", uri)
    assert [row["ledger_id"] for row in items(result, code=9)] == [1]
    assert "skipped: ledger 0" in result.err


def test_a_corrupt_mapping_is_reported_and_not_overwritten(bkctl: Bkctl, uri: str) -> None:
    with pytest.raises(json.JSONDecodeError):
        mapping(uri, b"{")
    for words in (["show"], ["check"], ["set", "r", "b1", "--yes"], ["delete", "b1", "--yes"]):
        result = bkctl("rack", *words, "-u", uri)
        assert (result.code, "not JSON" in result.err) == (7, True), result
    with pytest.raises(json.JSONDecodeError):
        mapping(uri)
