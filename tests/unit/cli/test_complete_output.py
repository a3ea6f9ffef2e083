"""Output for scripts is complete, however long it is."""

import pytest

from bkctl.cli.commands.bookie.decommission import result_row
from bkctl.operations import DecommissionResult
from tests.unit.cli.results import items
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(uri, monkeypatch):
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    with scripted_cluster(uri, 2) as cluster:
        yield cluster


def test_a_decommission_names_every_remaining_ledger():
    result = DecommissionResult(
        remaining=dict.fromkeys(range(25), 0), errors=dict.fromkeys(range(25), "lost")
    )
    assert [each["ledger_id"] for each in result_row("a", result)["ledgers"]] == [*range(25)]


def test_a_stop_check_names_every_blocking_ledger(bkctl, cluster):
    for ledger_id in range(25):
        cluster.ledger(ledger_id, sizes=(1, 1, 1))
    (check,) = items(bkctl("bookie", "ok-to-stop", "a", "-o", "json"), 10)
    assert len(check["blocking_ledgers"]) == 25
    assert bkctl("bookie", "ok-to-stop", "a").out.count("CLOSED") == 25


@pytest.mark.parametrize(
    "line", ["replicas 1", "replicas 1 -o json", "replicas 1 -o csv", "diagnose 1 -o json"]
)
def test_every_missing_range_is_printed(bkctl, cluster, line):
    cluster.ledger(1, [b"x"] * 2_100, sizes=(2, 2, 1))
    for entry_id in range(1, 2_078, 2):
        del cluster["a"].entries[1][entry_id]
    assert "2077" in bkctl("ledger", *line.split()).out
