"""A ledger whose replicas differ without a majority can still be closed (I23)."""

from pathlib import Path

import pytest

from bkctl.types import MetadataState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.results import item
from tests.unit.cli.small_cluster import small_cluster

pytestmark = pytest.mark.slow


def test_the_operator_closes_it_before_the_first_different_entry(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with small_cluster(tmp_path, 2) as cluster:
        monkeypatch.setenv("BKCTL_METADATA_URI", cluster.uri)
        cluster.ledger(9, [b"same", b"second"], sizes=(2, 2, 1), state=MetadataState.OPEN)
        foreign = dict(cluster["a"].entries[9])
        cluster.write_metadata(9, None)
        cluster.ledger(9, [b"same", b"first"], sizes=(2, 2, 1), state=MetadataState.OPEN)
        cluster["a"].entries[9] = foreign
        failed = bkctl("ledger", "recover", "9", "--yes")
        assert failed.code != 0
        assert "the replicas of entry 1 differ" in failed.out + failed.err
        assert item(bkctl("ledger", "accept-loss", "9", "--confirm", "9", "-o", "json"))["lost"] == ["9:1-"]
        assert bkctl("ledger", "read", "9", "--raw").out == "same\n"
