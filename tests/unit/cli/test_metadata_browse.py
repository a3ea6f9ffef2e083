"""`bkctl metadata ls|get|tree|stats`."""

import json

import pytest

from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import full, node

pytestmark = pytest.mark.slow

__all__ = ["full"]  # a fixture


def test_nodes_are_listed_by_what_they_are(bkctl: Bkctl, full: str) -> None:
    root = {row["name"]: row for row in items(bkctl, "metadata", "ls", "-u", full)}
    kinds = {"LAYOUT": "layout", "INSTANCEID": "instance_id", "cookies": "other"}
    assert {name: root[name]["kind"] for name in kinds} == kinds
    assert root["cookies"]["children"] == 1
    (cookie,) = items(bkctl, "metadata", "ls", "cookies", "-u", full)
    assert (cookie["kind"], cookie["name"], cookie["path"]) == (
        "cookie",
        "b1:3181",
        "/ledgers/cookies/b1:3181",
    )
    names = [row["name"] for row in items(bkctl, "metadata", "ls", "/", "-u", full)]
    assert names == ["bookies", "ledgers"]


def test_a_tree_is_indented_and_as_deep_as_wished(bkctl: Bkctl, full: str) -> None:
    rows = items(bkctl, "metadata", "tree", "--depth", "3", "--filter", "kind=ledger", "-u", full)
    assert [row["name"] for row in rows] == ["0", "1", "2", "3", "4"]
    assert items(bkctl, "metadata", "tree", "--filter", "kind=ledger", "-u", full) == []
    assert "\n  cookies " in bkctl("metadata", "tree", "-u", full).out


@pytest.mark.parametrize(
    ("path", "value"),
    [
        (
            "underreplication/ledgers/0000/0000/0000/0003/urL0000000003",
            {"missing": ["b1:3181"], "since": "2023-11-14T22:13:20.000Z"},
        ),
        ("/bookies", {"default": {"b1:3181": {"rack": "/r1", "hostname": "b1"}}}),
        ("LAYOUT", None),
    ],
)
def test_values_are_decoded(bkctl: Bkctl, full: str, path: str, value: object) -> None:
    (row,) = items(bkctl, "metadata", "get", path, "-u", full)
    assert row["value"] == (value or node(full, f"/ledgers/{path}")[0].decode())


def test_a_ledger_is_shown_without_its_password(bkctl: Bkctl, full: str) -> None:
    (row,) = items(bkctl, "metadata", "get", "2", "-u", full)
    assert (row["kind"], row["value"]["state"]) == ("ledger", "CLOSED")
    assert "secret" not in json.dumps(row)
    missing = bkctl("metadata", "get", "77", "-u", full)
    assert (missing.code, "no node /ledgers/00/0000/L0077" in missing.err) == (3, True)


def test_nodes_and_bytes_are_counted(bkctl: Bkctl, full: str) -> None:
    rows = {row["kind"]: row for row in items(bkctl, "metadata", "stats", "-u", full)}
    assert (rows["ledger"]["nodes"], rows["cookie"]["nodes"], rows["mark"]["nodes"]) == (6, 1, 1)
    assert rows["ledger"]["bytes"] >= 6 * 100
