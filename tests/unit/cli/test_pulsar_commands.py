"""`bkctl pulsar` and owners of ledgers, on what a broker leaves in the metadata store and on bookies."""

import asyncio
import json
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from bkctl.cli.commands.pulsar import orphans
from bkctl.formats import service_uri
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.types import MetadataState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.results import items
from tests.unit.inspection.scripted_cluster import ScriptedCluster, scripted_cluster
from tests.unit.pulsar.broker_bytes import (
    cursor,
    entry,
    in_batch,
    made_for,
    managed_ledger,
    pb,
    position,
    schemas,
)

pytestmark = pytest.mark.slow

ORDERS = "persistent://public/default/orders"
NAME = "public/default/persistent/orders"
OPEN = MetadataState.OPEN
BUCKET = "#pulsar.internal.delayed.bucket_10_11"


def write(uri: str, nodes: Mapping[str, bytes | None]) -> None:
    """Set nodes anywhere in the store; None deletes one."""

    async def each() -> None:
        tree = SqliteTree(service_uri.parse(uri).path)  # as a broker: no guard refuses a change
        await tree.open()
        try:
            for path, data in nodes.items():
                if await tree.exists(path) is None:
                    await tree.create(path, data or b"", parents=True)
                elif data is None:
                    await tree.delete(path, -1)
                else:
                    await tree.set(path, data, -1)
        finally:
            await tree.close()

    asyncio.run(each())


@pytest.fixture
def cluster(uri: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedCluster]:
    """A topic with ledgers 10 to 12, and what belongs to it in 13 to 17. Nobody may be disturbed."""
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    mine = {"managed_ledger": NAME}
    with scripted_cluster(uri) as cluster:
        cluster.ledger(10, [b"x"] * 10, custom_metadata=made_for("managed-ledger", **mine))
        cluster.ledger(11, [b"x"] * 20, custom_metadata=made_for("managed-ledger", **mine))
        cluster.ledger(12, [b"x"] * 5, state=OPEN, custom_metadata=made_for("managed-ledger", **mine))
        cluster.ledger(
            13,
            [position(10, 1), position(10, 9), position(11, 4)],  # the last one is not confirmed
            state=OPEN,
            custom_metadata=made_for("managed-ledger", **mine, cursor="s+1"),
        )
        cluster.ledger(
            14,
            [position(10, 9, {"CompactedTopicLedger": 9}), position(12, 3, {"CompactedTopicLedger": 15})],
            state=OPEN,
            custom_metadata=made_for("managed-ledger", **mine, cursor="__compaction"),
        )
        cluster.ledger(15, custom_metadata=made_for("compacted-ledger", compacted_topic=ORDERS))
        cluster.ledger(16, custom_metadata=made_for("schema", schema_id="public/default/orders"))
        cluster.ledger(
            17, custom_metadata=made_for("delayed-index-bucket", delayed_topic=ORDERS, delayed_cursor="s 1")
        )
        cluster.ledger(18, custom_metadata=made_for("managed-ledger", managed_ledger=NAME))  # nobody's
        cluster.ledger(19)
        topic = f"/managed-ledgers/{NAME}"
        write(
            uri,
            {
                topic: managed_ledger([(10, 10, 1000), (11, 20, 2000)], 12),
                f"{topic}/s+1": cursor((10, 0), 13, properties={BUCKET: "17", "for": "them"}),
                f"{topic}/__compaction": cursor((10, 0), 14),
                "/managed-ledgers/public/other/persistent/new": b"",
                "/schemas/public/default/orders": schemas([16]),
                "/admin/clusters/here": b"{}",
                "/admin/local-policies/public/default": b'{"bundles":{"boundaries":["0x0","0xffffffff"]}}',
                "/namespace/public/default/0x0_0xffffffff": b'{"nativeUrl":"pulsar://b:6650"}',
            },
        )
        yield cluster
        assert cluster.changes == []


def test_topics_report_what_their_slowest_cursor_holds(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    rows = items(bkctl("pulsar", "topics", "-o", "json"))
    assert rows == [
        {
            "topic": ORDERS, "size_bytes": 3000, "ledgers": 3, "copies": 3,
            "oldest": "1970-01-01T00:00:00.001Z", "cursors": 2, "held_ledgers": 1, "held_bytes": 2000,
            "held_by": "s 1", "terminated": False, "properties": {},
        },
        {
            "topic": "persistent://public/other/new", "size_bytes": 0, "ledgers": 0, "copies": None,
            "oldest": None, "cursors": 0, "held_ledgers": 0, "held_bytes": 0, "held_by": None,
            "terminated": False, "properties": {},
        },
    ]  # fmt: skip
    assert bkctl("pulsar", "topics", "public/other", "-o", "name").out == "persistent://public/other/new\n"
    missing = bkctl("pulsar", "topics", "public/none")
    assert (missing.code, missing.err.count("\n")) == (3, 1)


def test_offloaded_ledgers_take_no_space(bkctl: Bkctl, cluster: ScriptedCluster, uri: str) -> None:
    elsewhere = pb((1, 8), (2, 10), (3, 5000), (4, 1), (5, pb((3, 1), (4, 1))))
    topic = pb((1, elsewhere)) + managed_ledger([(10, 10, 1000)], 12)
    write(uri, {f"/managed-ledgers/{NAME}": topic, f"/managed-ledgers/{NAME}/s+1": cursor((7, 0))})
    row, _ = items(bkctl("pulsar", "topics", "-o", "json"))
    assert (row["size_bytes"], row["ledgers"], row["held_ledgers"], row["held_bytes"]) == (1000, 3, 2, 1000)
    assert row["oldest"] == "1970-01-01T00:00:00.001Z"
    rows = items(bkctl("pulsar", "show", "orders", "-o", "json"))
    assert [(row["state"], row["size_bytes"]) for row in rows[:3]] == [
        (None, 1000), ("OFFLOADED", 5000), ("CLOSED", 1000),
    ]  # fmt: skip
    assert items(bkctl("pulsar", "why", "orders", "-o", "json"))[0]["size_bytes"] == 1000


def test_a_topic_that_cannot_be_read_is_skipped_and_reported(
    bkctl: Bkctl, cluster: ScriptedCluster, uri: str
) -> None:
    write(uri, {"/managed-ledgers/public/other/persistent/new": b"\xff"})
    result = bkctl("pulsar", "topics", "-o", "json")
    assert [row["topic"] for row in items(result, 9)] == [ORDERS]
    assert "/managed-ledgers/public/other/persistent/new" in result.err


def test_show_has_every_ledger_of_a_topic(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    rows = items(bkctl("pulsar", "show", "orders", "-o", "json"))
    assert rows[0]["broker"] == "pulsar://b:6650"
    keys = ("kind", "name", "ledger_id", "state", "entries", "position", "lag", "held_ledgers")
    assert [tuple(row[key] for key in keys) for row in rows] == [
        ("topic", ORDERS, None, None, 35, None, None, None),
        ("ledger", None, 10, "CLOSED", 10, None, None, None),
        ("ledger", None, 11, "CLOSED", 20, None, None, None),
        ("ledger", None, 12, "OPEN", 5, None, None, None),
        ("cursor", "__compaction", 14, "OPEN", None, "12:3", 1, 0),
        ("compacted", None, 15, "CLOSED", 10, "12:3", None, None),
        ("cursor", "s 1", 13, "OPEN", None, "11:4", 20, 1),
        ("delayed", "s 1", 17, "CLOSED", 10, None, None, None),
        ("schema", "version 0", 16, "CLOSED", 10, "16:0", None, None),
    ]


def test_show_reports_missing_ledgers_and_unreadable_cursors(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.write_metadata(10, None)
    rows = items(bkctl("pulsar", "show", ORDERS, "-o", "json"), 7)
    assert [row["state"] for row in rows[1:3]] == ["MISSING", "CLOSED"]
    cluster.write_metadata(13, None)
    result = bkctl("pulsar", "topics", "-o", "json")
    assert items(result, 9)[0]["held_by"] is None
    assert "cursor s 1 of persistent://public/default/orders: its ledger 13 is gone" in result.err
    assert bkctl("pulsar", "show", "nothing").code == 3
    assert bkctl("pulsar", "show", "a/b").code == 2


def test_partitions_are_shown_together(bkctl: Bkctl, cluster: ScriptedCluster, uri: str) -> None:
    names = ("t-partition-10", "t-partition-2", "t-partition-x", "t2-partition-0")
    write(uri, {f"/managed-ledgers/public/default/persistent/{name}": managed_ledger([]) for name in names})
    rows = items(bkctl("pulsar", "show", "t", "-o", "json"))
    assert [row["name"] for row in rows] == [
        "persistent://public/default/t-partition-2",
        "persistent://public/default/t-partition-10",
    ]


def test_owners_say_whether_they_use_a_ledger(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    rows = items(bkctl("ledger", "owner", *map(str, range(10, 20)), "-o", "json"))
    assert {row["ledger_id"]: (row["owner"], row["in_use"]) for row in rows} == {
        10: (ORDERS, True),
        11: (ORDERS, True),
        12: (ORDERS, True),
        13: (f"{ORDERS} cursor s 1", True),
        14: (f"{ORDERS} cursor __compaction", True),
        15: (f"{ORDERS} compacted", True),  # only an entry that is not confirmed names it
        16: (f"{ORDERS} schema", True),
        17: (f"{ORDERS} delayed for s 1", True),
        18: (ORDERS, False),
        19: (None, None),
    }
    assert bkctl("ledger", "owner", "99").code == 3


def test_owners_are_columns_of_ledgers(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    assert bkctl("ledger", "list", "--filter", "component=schema", "-o", "name").out == "16\n"
    assert bkctl("ledger", "list", "--filter", "subscription=s 1", "-o", "name").out == "13\n17\n"
    (row,) = items(bkctl("ledger", "show", "13", "-o", "json"))
    assert (row["owner"], row["component"], row["topic"], row["subscription"]) == (
        f"{ORDERS} cursor s 1", "managed-ledger", ORDERS, "s 1",
    )  # fmt: skip


@pytest.fixture
def later(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Nobody waits between the looks, and everything is two hours old. What was said before the wait."""
    said: list[str] = []

    async def pause(wait_ms: int, found: str) -> None:
        assert wait_ms == 3_600_000
        said.append(found)

    now_ms = orphans.now_ms
    monkeypatch.setattr(orphans, "_pause", pause)
    monkeypatch.setattr(orphans, "now_ms", lambda: now_ms() + 7_200_000)
    return said


def test_orphans_are_a_list_to_delete_from(bkctl: Bkctl, cluster: ScriptedCluster, later: list[str]) -> None:
    (row,) = items(bkctl("pulsar", "orphans", "-o", "json"))
    assert row == {
        "ledger_id": 18, "owner": ORDERS, "state": "CLOSED", "size_bytes": 70, "copies": 3,
        "ctime": "1970-01-01T00:00:00.001Z", "component": "managed-ledger", "topic": ORDERS,
        "subscription": None,
    }  # fmt: skip
    result = bkctl("pulsar", "orphans", "-o", "name")
    assert (result.code, result.out) == (0, "18\n")
    assert "1 ledger is not Pulsar's" in result.err
    assert later == ["1 of 10 ledgers are unreferenced"] * 2


@pytest.fixture
def far(bkctl: Bkctl, cluster: ScriptedCluster, tmp_path: Path) -> str:
    """The metadata store of a cluster with a topic whose ledger 20 is on the same bookies."""
    store = f"sqlite://{tmp_path}/far.db"
    assert bkctl("cluster", "init", "-u", store).code == 0
    cluster.ledger(20, custom_metadata=made_for("managed-ledger", managed_ledger="a/b/persistent/far"))
    write(store, {"/managed-ledgers/a/b/persistent/far": managed_ledger([(20, 10, 70)])})
    return store


def test_ledgers_of_a_cluster_with_another_store_are_in_use(
    bkctl: Bkctl, later: list[str], uri: str, far: str, tmp_path: Path
) -> None:
    write(uri, {"/admin/clusters/far": b"{}", "/admin/clusters/global": b"{}"})
    alone, twice = (bkctl("pulsar", "orphans", "-o", "name", *words) for words in ([], ["--also", uri]))
    for result in (alone, twice):
        assert (result.code, result.out, "Pulsar has the clusters far, here" in result.err) == (4, "", True)
    assert bkctl("pulsar", "orphans", "-o", "name", "--also", far).out == "18\n"
    assert bkctl("pulsar", "orphans", "-o", "name", "--no-others").out == "18\n20\n"
    write(uri, dict.fromkeys(["/admin/clusters/far", "/admin/clusters/global", "/admin/clusters/here"]))
    unlisted = bkctl("pulsar", "orphans", "-o", "name")
    assert (unlisted.code, unlisted.out, "--no-others" in unlisted.err) == (4, "", True)
    empty = f"sqlite://{tmp_path}/empty.db"
    assert bkctl("cluster", "init", "-u", empty).code == 0
    nothing = bkctl("pulsar", "orphans", "--also", empty)
    assert (nothing.code, nothing.out, empty in nothing.err) == (3, "", True)


@pytest.mark.parametrize(
    "leftover",
    [
        {"/old-copy/managed-ledgers": b""},
        {f"/old-copy/managed-ledgers/{NAME}": managed_ledger([(10, 10, 1000), (18, 10, 70)])},
        {f"/old-copy/managed-ledgers/{NAME}": managed_ledger([(3, 10, 1000)])},
    ],
    ids=["empty", "copy", "deleted ledgers"],
)
def test_a_leftover_does_not_count_as_a_cluster(
    bkctl: Bkctl, cluster: ScriptedCluster, later: list[str], uri: str, leftover: dict[str, bytes]
) -> None:
    write(uri, {"/admin/clusters/west": b"{}", **leftover})
    result = bkctl("pulsar", "orphans", "-o", "name")
    assert (result.code, result.out) == (4, "")
    assert "here, west, but only 1 of them can be seen (/managed-ledgers)" in result.err


def test_ledgers_of_unknown_topics_are_listed_only_with_no_others(
    bkctl: Bkctl, later: list[str], far: str
) -> None:
    careful = bkctl("pulsar", "orphans", "-o", "name")
    assert (careful.code, careful.out) == (9, "18\n")
    assert "1 ledger is left out because some topics, such as persistent://a/b/far," in careful.err
    told = bkctl("pulsar", "orphans", "-o", "name", "--no-others")
    assert told.out == "18\n20\n"
    assert "1 of the ledgers belong to topics that do not exist here" in told.err


def test_topics_may_be_in_another_store_than_bookies(bkctl: Bkctl, uri: str, far: str) -> None:
    topic = "persistent://a/b/far"
    both = bkctl("pulsar", "topics", "-o", "name", "--also", far, "--also", uri).out
    assert both.split() == [ORDERS, "persistent://public/other/new", topic]
    (row,) = items(bkctl("ledger", "owner", "20", "-o", "json"))
    assert (row["owner"], row["in_use"]) == (topic, False)
    (row,) = items(bkctl("ledger", "owner", "20", "--also", far, "-o", "json"))
    assert (row["owner"], row["in_use"]) == (topic, True)
    assert bkctl("pulsar", "show", topic).code == 3
    assert items(bkctl("pulsar", "show", topic, "--also", far, "-o", "json"))[1]["ledger_id"] == 20
    assert items(bkctl("pulsar", "why", topic, "--also", far, "-o", "json"))[0]["first_ledger_id"] == 20


def test_a_failed_migration_does_not_prevent_the_search(
    bkctl: Bkctl, cluster: ScriptedCluster, later: list[str], uri: str
) -> None:
    write(uri, {"/pulsar/migration-coordinator/migration": b'{"phase":"FAILED"}'})
    assert bkctl("pulsar", "orphans", "-o", "name").out == "18\n"


def test_a_doubt_ends_without_a_list(
    bkctl: Bkctl, cluster: ScriptedCluster, later: list[str], uri: str
) -> None:
    bookie_down = "a", "b"
    doubts = [
        ({"/managed-ledgers/public/other/persistent/new": b"\x48\x01"}, 4, "persistent/new"),
        ({"/managed-ledgers/public/other/new-domain/t": b""}, 4, "other/new-domain/t"),
        ({"/managed-ledgers/public/other/persistent/new/s": b"\x08"}, 7, "persistent/new/s"),
        ({"/schemas/public/default/x": b"\xff"}, 7, "/schemas/public/default/x"),
        ({"/pulsar/migration-coordinator/migration": b"{}"}, 4, "migration"),
        ({"/ledgers/00/0000/what": b""}, 7, "/ledgers/00/0000/what"),
    ]
    for nodes, code, named in doubts:
        write(uri, nodes)
        result = bkctl("pulsar", "orphans", "-o", "name")
        assert (result.code, result.out, named in result.err) == (code, "", True), result
        write(uri, dict.fromkeys(nodes))
    assert bkctl("pulsar", "orphans", "-o", "name").out == "18\n"
    cluster.ledger(20, custom_metadata=made_for("new-component"))
    result = bkctl("pulsar", "orphans", "-o", "name")
    assert (result.code, result.out, "component 'new-component'" in result.err) == (4, "", True)
    cluster.write_metadata(20, None)
    cluster.ledger(21, custom_metadata=made_for("compacted-ledger", compacted_topic=ORDERS))
    cluster.down(*bookie_down)  # now nobody can tell which compacted ledger is in use
    result = bkctl("pulsar", "orphans", "-o", "name")
    assert (result.code != 0, result.out) == (True, "")


def test_a_ledger_that_names_no_topic_is_not_an_orphan(
    bkctl: Bkctl, cluster: ScriptedCluster, later: list[str]
) -> None:
    """Old brokers wrote other names, or none; other programs use Pulsar's library."""
    bucket = {"delayed_key": "#pulsar.internal.delayed.bucket_1_2"}
    cluster.ledger(20, custom_metadata=made_for("delayed-index-bucket", **bucket))
    cluster.ledger(21, custom_metadata=made_for("managed-ledger") | {"psr/managed-ledger": NAME.encode()})
    cluster.ledger(22, custom_metadata=made_for("managed-ledger", managed_ledger="a/b/of-another-program"))
    result = bkctl("pulsar", "orphans", "-o", "name")
    assert (result.code, result.out) == (0, "18\n")
    assert "4 ledgers are not Pulsar's or without an owner" in result.err
    assert "ledger 22, whose owner has an unknown kind of name: pulsar managed-ledger a/b/of-" in result.err
    cluster.ledger(23, custom_metadata=made_for("compacted-ledger", compacted_topic="new://a/b/c"))
    rows = items(bkctl("ledger", "owner", "22", "23", "-o", "json"))
    assert [(row["owner"], row["in_use"]) for row in rows] == [
        ("pulsar managed-ledger a/b/of-another-program", None),
        ("new://a/b/c compacted", None),
    ]


def test_missing_ledgers_are_reported(bkctl: Bkctl, cluster: ScriptedCluster, later: list[str]) -> None:
    assert items(bkctl("pulsar", "missing", "-o", "json")) == []
    for ledger_id in (11, 15, 16):
        cluster.write_metadata(ledger_id, None)
    rows = items(bkctl("pulsar", "missing", "-o", "json"), 7)
    assert [(row["ledger_id"], row["owner"], row["entries"]) for row in rows] == [
        (11, ORDERS, 20),
        (15, f"{ORDERS} compacted", None),
        (16, f"{ORDERS} schema", None),
    ]


@pytest.mark.system
@pytest.mark.parametrize(
    ("path", "data"),
    [
        (f"/managed-ledgers/{NAME}", managed_ledger([(10, 10, 1000), (11, 20, 2000)], 12) + pb((15, 1))),
        (f"/managed-ledgers/{NAME}/new", cursor((10, 0)) + pb((15, 1))),
        (f"/managed-ledgers/{NAME}/new", b"\xff"),
    ],
    ids=["topic field", "cursor field", "corrupt cursor"],
)
def test_what_cannot_be_interpreted_is_named_and_not_reported_as_lost(
    bkctl: Bkctl, cluster: ScriptedCluster, later: list[str], uri: str, path: str, data: bytes
) -> None:
    write(uri, {path: data})
    cluster.write_metadata(10, None)
    for words in (["topics"], ["show", "orders"], ["why", "orders"], ["missing"]):
        result = bkctl("pulsar", *words)
        assert (result.code, f"{path}: " in result.err, "MISSING" in result.out) == (9, True, False), words
    result = bkctl("ledger", "owner", "16", "18", "-o", "json")
    assert ([row["in_use"] for row in items(result, 9)], path in result.err) == ([True, None], True)
    cluster.write_metadata(16, None)
    result = bkctl("pulsar", "missing", "-o", "name")
    assert (result.code, result.out, path in result.err) == (7, "16\n", True)


def test_an_unknown_field_in_a_position_or_a_schema_is_named(
    bkctl: Bkctl, cluster: ScriptedCluster, later: list[str], uri: str
) -> None:
    compaction = made_for("managed-ledger", managed_ledger=NAME, cursor="__compaction")
    cluster.ledger(20, [position(12, 3) + pb((15, 1))], custom_metadata=compaction)
    write(uri, {f"/managed-ledgers/{NAME}/__compaction": cursor((10, 0), 20)})
    named = "a position in cursor ledger 20: field 15"
    for command, code in (("topics", 9), ("missing", 9), ("orphans", 4)):
        result = bkctl("pulsar", command, "-o", "name")
        assert (result.code, named in result.err, "15\n" in result.out) == (code, True, False), command
    write(uri, {"/schemas/public/default/orders": schemas([16, 404]) + pb((15, 1))})
    for words in (["missing"], ["show", "orders"]):
        result = bkctl("pulsar", *words)
        assert (result.code, "/schemas/public/default/orders: field 15" in result.err) == (9, True), words


def test_a_stray_node_among_the_ledgers_is_not_reported_as_lost(
    bkctl: Bkctl, cluster: ScriptedCluster, later: list[str], uri: str
) -> None:
    write(uri, {"/ledgers/00/0000/what": b""})
    result = bkctl("pulsar", "missing", "-o", "name")
    assert (result.code, result.out, "/ledgers/00/0000/what" in result.err) == (4, "", True)


def test_a_scalable_topic_is_shown_with_its_segments(
    bkctl: Bkctl, cluster: ScriptedCluster, later: list[str], uri: str
) -> None:
    """`orders` has been migrated to a scalable topic, so the persistent topic is its first segment."""
    parent, sealed, active = "public/default/segment/orders", "8000-ffff-2", "0000-ffff-10"
    for ledger_id, segment in ((20, sealed), (21, active), (22, active), (23, active)):
        made = made_for("managed-ledger", managed_ledger=f"{parent}/{segment}")
        cluster.ledger(ledger_id, custom_metadata=made)
    write(
        uri,
        {
            f"/managed-ledgers/{parent}/{sealed}": managed_ledger([(20, 10, 70)]) + pb((2, position(20, 9))),
            f"/managed-ledgers/{parent}/{active}": managed_ledger([(21, 10, 70)], 22),
            f"/managed-ledgers/{parent}/{active}/idle": cursor((21, 0)) + pb((9, 1000)),
        },
    )
    first, second = (f"segment://public/default/orders/{each}" for each in (sealed, active))
    assert bkctl("pulsar", "topics", "public/default", "-o", "name").out.split() == [ORDERS, second, first]
    for name in ("orders", "topic://public/default/orders"):
        rows = items(bkctl("pulsar", "show", name, "-o", "json"))
        assert [row["name"] for row in rows if row["kind"] == "topic"] == [ORDERS, first, second]
    rows = items(bkctl("pulsar", "show", second, "-o", "json"))
    assert [(row["kind"], row["ledger_id"], row["idle_since"]) for row in rows] == [
        ("topic", None, None), ("ledger", 21, None), ("ledger", 22, None),
        ("cursor", None, "1970-01-01T00:00:01.000Z"), ("schema", 16, None),
    ]  # fmt: skip
    rows = items(bkctl("pulsar", "why", "orders", "-o", "json"))[-3:]
    assert [(row["topic"], row["reason"].partition(";")[0], row["next_command"]) for row in rows] == [
        (first, "the segment is sealed", None),
        (second, "the subscription is behind", "pulsar-admin scalable-topics stats public/default/orders"),
        (second, "the broker writes to it", None),
    ]
    assert first in bkctl("pulsar", "why", "orders", "-o", "table").out
    rows = items(bkctl("ledger", "owner", "20", "23", "-o", "json"))
    assert [(row["topic"], row["in_use"]) for row in rows] == [(first, True), (second, False)]
    assert bkctl("pulsar", "orphans", "-o", "name").out == "18\n23\n"


def test_a_shadow_topic_shares_the_ledgers_of_its_source(
    bkctl: Bkctl, cluster: ScriptedCluster, later: list[str], uri: str
) -> None:
    """It keeps the names of those that the source has deleted: nothing is lost then."""
    shadow = "persistent://public/default/shadow"
    shared = managed_ledger([(9, 10, 1000), (10, 10, 1000)], 12, {"PULSAR.SHADOW_SOURCE": "orders"})
    write(uri, {"/managed-ledgers/public/default/persistent/shadow": shared})
    assert items(bkctl("pulsar", "missing", "-o", "json")) == []
    rows = items(bkctl("pulsar", "show", shadow, "-o", "json"))
    assert [(row["name"], row["ledger_id"]) for row in rows[1:]] == [("shared", 10), ("shared", 12)]
    sizes = {row["topic"]: row["size_bytes"] for row in items(bkctl("pulsar", "topics", "-o", "json"))}
    assert (sizes[ORDERS], sizes[shadow]) == (3000, 0)
    why = bkctl("pulsar", "why", shadow, "-o", "json")
    assert (items(why), f"its space is that of {ORDERS}" in why.err) == ([], True)


def test_a_wrong_column_is_reported_before_the_search(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    for words in (["orphans", "--sort", "colour"], ["missing", "--columns", "colour"]):
        result = bkctl("pulsar", *words)
        assert (result.code, result.out, "no column 'colour'" in result.err) == (2, "", True)


def test_scans_are_not_too_close_together(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    for words in (["orphans", "--wait", "59s"], ["orphans", "--older", "1s"], ["missing", "--wait", "0s"]):
        result = bkctl("pulsar", *words)
        assert (result.code, "use 1m or more" in result.err) == (2, True)


def test_why_names_what_holds_the_space(bkctl: Bkctl, cluster: ScriptedCluster, uri: str) -> None:
    policies = {"retention_policies": {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}}
    write(uri, {"/admin/policies/public/default": json.dumps(policies).encode()})
    rows = items(bkctl("pulsar", "why", "orders", "-o", "json"))
    assert [(row["held_by"], row["name"], row["first_ledger_id"], row["size_bytes"]) for row in rows] == [
        ("cursor", "s 1", 11, 2000),
        ("retention", None, 10, 1000),
        ("writer", None, 12, 0),
    ]
    assert rows[0]["reason"] == "the subscription is behind; all up to 11:4 is acknowledged"
    cluster.store("available/a", None)
    away = items(bkctl("pulsar", "why", "orders", "-o", "json"), 0)[-1]
    assert (away["held_by"], away["reason"]) == ("copy", "bookies with its replicas are unavailable: a")
    cluster.write_metadata(11, None)
    gone = items(bkctl("pulsar", "why", "orders", "-o", "json"))[-1]
    assert gone["reason"] == "BookKeeper does not have it, so no cursor gets past it"


def test_a_cursor_that_cannot_be_read_may_hold_all(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.write_metadata(13, None)
    result = bkctl("pulsar", "why", "orders", "-o", "json")
    assert [row["held_by"] for row in items(result, 9)] == ["writer"]
    assert "cursor s 1" in result.err


def test_read_decodes_what_pulsar_wrote(bkctl: Bkctl, cluster: ScriptedCluster, uri: str) -> None:
    numbers = made_for("managed-ledger", managed_ledger="public/default/persistent/numbers")
    batch = in_batch((5).to_bytes(4, "big"), (2, "k")) + in_batch((6).to_bytes(4, "big"))
    stored = [
        entry(batch, (11, 2), (16, (1).to_bytes(8, "big"))),
        entry(b"secret", (13, pb((1, "key-1")))),
        b"what",
        entry(b"far", (12, 2**62)),
    ]
    cluster.ledger(30, stored, custom_metadata=numbers)
    info = pb((1, "public/default/numbers"), (2, ""), (3, 9), (4, b""), (5, 1), (6, 0))
    cluster.ledger(
        31, [pb((2, info))], custom_metadata=made_for("schema", schema_id="public/default/numbers")
    )
    write(uri, {"/schemas/public/default/numbers": schemas([404, 31])})  # the first one is lost
    result = bkctl("ledger", "read", "30", "--decode", "pulsar", "-o", "json")
    assert (result.code, "entry 1 was not decoded: encrypted" in result.err) == (9, True)
    rows = json.loads(result.out)["items"]
    keys = ("entry_id", "batch_index", "key", "payload", "schema", "error")
    assert [tuple(row[key] for key in keys) for row in rows] == [
        (0, 0, "k", "5", "version 1: INT32", None),
        (0, 1, None, "6", "version 1: INT32", None),
        (1, None, None, None, None, "encrypted with key-1"),
        (2, None, None, "what", None, "not a Pulsar message: a length field exceeds the entry"),
        (3, None, None, "far", None, None),
    ]
    positions = items(bkctl("ledger", "read", "14", "--decode", "pulsar", "--unconfirmed", "-o", "json"))
    assert [(row["kind"], row["payload"], row["confirmed"]) for row in positions] == [
        ("position", "all up to 10:9, CompactedTopicLedger=9", True),
        ("position", "all up to 12:3, CompactedTopicLedger=15", False),
    ]
    assert items(bkctl("ledger", "read", "31", "--decode", "pulsar", "-o", "json"))[0]["schema"] == "INT32"
    log = "pulsar/system/persistent/__transaction_log_0"
    cluster.ledger(32, [b"\x08\x01"], custom_metadata=made_for("managed-ledger", managed_ledger=log))
    for ledger_id, kind in ((17, "delayed index"), (32, "transaction log")):
        row = items(bkctl("ledger", "read", str(ledger_id), "--decode", "pulsar", "-o", "json"))[0]
        assert (row["kind"], row["error"]) == (kind, None)
    for words in (["--decode", "kafka"], ["--decode", "pulsar", "--raw"]):
        assert bkctl("ledger", "read", "30", *words).code == 2


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        (((8, 2), (9, 1 << 30)), "its uncompressed size is 1073741824 bytes"),
        (((11, 10_000_000),), "its batch has 10000000 messages"),
    ],
    ids=["size", "count"],
)
def test_an_entry_over_a_decoding_limit_is_refused_after_the_others_are_printed(
    bkctl: Bkctl, cluster: ScriptedCluster, fields: tuple[tuple[int, int], ...], reason: str
) -> None:
    cluster.ledger(30, [entry(b"x", *fields), entry(b"next")], custom_metadata=made_for("managed-ledger"))
    result = bkctl("ledger", "read", "30", "--decode", "pulsar")
    refused, following = map(json.loads, result.out.splitlines())
    assert (result.code, following["payload"]) == (4, "next")
    assert reason in refused["error"]
    (line,) = result.err.splitlines()
    assert f"entry 0 was not decoded: {reason}" in line
