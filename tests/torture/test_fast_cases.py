"""Runs one round of each case that needs no privileges. `make torture` runs all cases repeatedly."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.torture.cases import CASES
from tests.torture.cluster import Cluster
from tests.torture.round import Round
from tests.torture.run import recover_cluster

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("torture"), bookies=4, network=False, zookeeper=False) as running:
        yield running


@pytest.mark.parametrize("number", ["F01", "F03", "F09", "F30"])
def test_a_round_ends_without_a_violation(number: str, cluster: Cluster, tmp_path: Path) -> None:
    torture = Round(cluster, tmp_path, f"fast/{number}")
    try:
        CASES[number].run(torture)
    finally:
        torture.close()
        recover_cluster(cluster)
    assert torture.counts["ledgers"] == 1
    assert torture.counts["acknowledged"] > 0


def test_every_case_has_its_number_and_a_docstring() -> None:
    for number, case in CASES.items():
        assert case.run.__name__.startswith(f"{number.lower()}_")
        assert case.run.__doc__
