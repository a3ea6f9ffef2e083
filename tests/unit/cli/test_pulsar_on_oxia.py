"""The `pulsar` commands on Oxia, with separate namespaces for brokers and bookies as in the Helm chart."""

import json
from collections.abc import Iterator
from dataclasses import replace

import pytest

from bkctl.cli.commands.pulsar import orphans
from bkctl.formats.oxia import key_hash
from bkctl.runtime.timestamps import now_ms
from bkctl.types import DigestType, LedgerMetadata, MetadataState, Segment
from tests.support.module_time import step_clock
from tests.support.oxia_server import OxiaServer
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.inspection.scripted_cluster import scripted_cluster
from tests.unit.pulsar.broker_bytes import cursor, made_for, managed_ledger, schemas

pytestmark = pytest.mark.system  # Oxia's test double is expensive

SEGMENT = "segment://a/b/orders/0000-ffff-0"
NAME = "a/b/segment/orders/0000-ffff-0"
NODES = {
    f"/managed-ledgers/{NAME}": managed_ledger([(10, 10, 70)]),
    f"/managed-ledgers/{NAME}/s": cursor((10, 0), properties={"#pulsar.internal.delayed.bucket_1_2": "11"}),
    "/managed-ledgers/a/b/persistent/plain": managed_ledger([(12, 10, 70), (404, 10, 70)]),
    "/schemas/a/b/orders": schemas([13, 405]),
    "/admin/clusters/here": b"{}",
}
LEDGERS = {
    10: made_for("managed-ledger", managed_ledger=NAME),
    11: made_for("delayed-index-bucket", delayed_topic=SEGMENT, delayed_cursor="s"),
    12: made_for("managed-ledger", managed_ledger="a/b/persistent/plain"),
    13: made_for("schema", schema_id="a/b/orders"),
    14: made_for("managed-ledger", managed_ledger=NAME),  # the orphan
}


def put_with_parents(server: OxiaServer) -> None:
    for path, data in NODES.items():
        parts = path.split("/")
        for parent in {"/".join(parts[:end]) for end in range(2, len(parts))} - NODES.keys():
            server.put(parent, b"", "broker")
        server.put(path, data, "broker")


@pytest.fixture
def server(bkctl: Bkctl, monkeypatch: pytest.MonkeyPatch) -> Iterator[OxiaServer]:
    """The commands do not wait between their scans, and everything is two hours old."""
    step_clock(monkeypatch, orphans, 3600)
    monkeypatch.setattr(orphans, "now_ms", lambda: now_ms() + 7_200_000)
    with OxiaServer(["broker", "bookkeeper"]) as server:
        monkeypatch.setenv("BKCTL_METADATA_URI", server.uri("bookkeeper"))
        assert bkctl("cluster", "init").code == 0
        with scripted_cluster(server.uri("bookkeeper")) as cluster:
            for ledger_id, custom_metadata in LEDGERS.items():
                cluster.ledger(ledger_id, custom_metadata=custom_metadata)
            put_with_parents(server)
            yield server


def names(result: Result, code: int = 0) -> list[str]:
    assert result.code == code, result.err
    return result.out.split()


@pytest.mark.parametrize(
    "lacking",
    [[], ["/managed-ledgers/a", "/managed-ledgers/a/b/segment/orders", "/schemas", "/schemas/a/b"]],
    ids=["all parents", "missing parents"],
)
def test_the_commands_see_every_topic(bkctl: Bkctl, server: OxiaServer, lacking: list[str]) -> None:
    for key in lacking:
        server.delete(key, "broker")
    also = ("--also", server.url("broker"))
    for namespace in ([], ["a/b"]):
        listed = bkctl("pulsar", "topics", *namespace, *also, "-o", "name")
        assert names(listed) == ["persistent://a/b/plain", SEGMENT]
    assert names(bkctl("pulsar", "orphans", *also, "--trust-shards", "-o", "name")) == ["14"]
    assert names(bkctl("pulsar", "missing", *also, "-o", "name"), 7) == ["404", "405"]
    owners = json.loads(bkctl("ledger", "owner", *map(str, LEDGERS), *also, "-o", "json").out)["items"]
    assert [row["in_use"] for row in owners] == [True, True, True, True, False]
    shown = json.loads(bkctl("pulsar", "show", "a/b/orders", *also, "-o", "json").out)["items"]
    assert [row["ledger_id"] for row in shown if row["ledger_id"]] == [10, 11, 13, 405]
    held = json.loads(bkctl("pulsar", "why", "a/b/orders", *also, "-o", "json").out)["items"]
    assert [(row["topic"], row["name"]) for row in held] == [(SEGMENT, "s")]


def test_the_namespace_of_the_brokers_must_be_named_and_have_its_top_key(
    bkctl: Bkctl, server: OxiaServer
) -> None:
    result = bkctl("pulsar", "orphans", "--no-others", "-o", "name")
    assert (names(result, 3), "--also" in result.err) == ([], True)
    server.delete("/managed-ledgers", "broker")
    result = bkctl("pulsar", "orphans", "--no-others", "--also", server.url("broker"), "-o", "name")
    assert (names(result, 4), "lacks their parent /managed-ledgers" in result.err) == ([], True)


def test_a_listing_that_breaks_off_adds_no_orphan(bkctl: Bkctl, server: OxiaServer) -> None:
    words = (
        "pulsar",
        "orphans",
        "--no-others",
        "--trust-shards",
        "--also",
        server.url("broker"),
        "-o",
        "name",
    )
    before = server.calls["List"]
    assert names(bkctl(*words)) == ["14"]
    requests = server.calls["List"] - before
    for _ in range(5):
        server.fail_next("List", skip=requests // 6, applied=True)
    assert names(bkctl(*words)) == ["14"]
    assert server.calls["List"] - before >= 2 * requests + 5  # each broken listing was repeated


@pytest.mark.fault("F80")
def test_only_trimmed_ledgers_are_listed_if_a_shard_of_the_brokers_may_be_older(
    bkctl: Bkctl, server: OxiaServer
) -> None:
    plain = "a/b/persistent/plain"
    with scripted_cluster(server.uri("bookkeeper")) as cluster:
        for ledger_id, ctime_ms, custom_metadata in [
            (2, 1, LEDGERS[12]),  # older than the topic's key, which may have been lost and created again
            (3, now_ms(), LEDGERS[12]),  # trimmed
            (4, now_ms(), made_for("managed-ledger", managed_ledger=plain, cursor="lost")),
            (5, now_ms(), made_for("managed-ledger", managed_ledger="a/b/persistent/lost")),
            (20, now_ms(), LEDGERS[12]),  # between two referenced ledgers
        ]:
            segments = (Segment(0, ("a",)),)
            closed = LedgerMetadata(1, 1, 1, segments, state=MetadataState.CLOSED, length=0, last_entry_id=-1)
            closed = replace(closed, digest_type=DigestType.CRC32C, password=b"")
            cluster.write_metadata(
                ledger_id, replace(closed, ctime_ms=ctime_ms, custom_metadata=custom_metadata)
            )
    words = ("pulsar", "orphans", "--no-others", "--also", server.url("broker"), "-o", "name")
    result = bkctl(*words)
    assert (names(result, 9), "--trust-shards" in result.err) == (["3"], True)
    assert names(bkctl(*words, "--trust-shards")) == ["2", "3", "4", "5", "14", "20"]


def test_a_topic_that_is_listed_but_cannot_be_read_is_not_deleted(bkctl: Bkctl, server: OxiaServer) -> None:
    path = "/managed-ledgers/a/b/persistent/plain"
    elsewhere = next(key for key in map(str, range(99)) if abs(key_hash(key) - key_hash(path)) > 1 << 31)
    server.delete(path, "broker")
    server.put(path, NODES[path], "broker", partition_key=elsewhere)
    result = bkctl("pulsar", "orphans", "--no-others", "--also", server.url("broker"), "-o", "name")
    assert (names(result, 4), f"{path} is listed, but" in result.err) == ([], True)


def test_a_namespace_whose_listings_are_incomplete_is_refused(bkctl: Bkctl, server: OxiaServer) -> None:
    with OxiaServer(["broker"], natural_order=True) as other:
        put_with_parents(other)
        result = bkctl("pulsar", "orphans", "--no-others", "--also", other.url("broker"), "-o", "name")
    assert (names(result, 4), "natural order" in result.err) == ([], True)
