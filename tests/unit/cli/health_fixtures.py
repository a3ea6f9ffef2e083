"""A fake cluster and helpers for the tests of `bkctl health`."""

from typing import Any

import pytest

from bkctl.monitoring.snapshot import BookieState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.fake_cluster import FakeMonitoredCluster, put_in_place
from tests.unit.cli.results import items_of_kind
from tests.unit.monitoring.fake_source import bookie_id

ONE, TWO = bookie_id(0), bookie_id(1)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, _own_configuration: None) -> FakeMonitoredCluster:
    return put_in_place(monkeypatch)


def lose(cluster: FakeMonitoredCluster, *numbers: int) -> None:
    for number in numbers:
        cluster.source.set_state(number, BookieState.LOST)


def rows(bkctl: Bkctl, code: int, *arguments: str) -> list[dict[str, Any]]:
    return items_of_kind(bkctl("health", "-o", "json", *arguments), "HealthProblemList", code)
