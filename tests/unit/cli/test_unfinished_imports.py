"""No command takes the ledger of an interrupted import for a complete one."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.types import IMPORTING_KEY
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.results import item, items
from tests.unit.cli.small_cluster import SmallCluster, small_cluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SmallCluster]:
    """Ledger 1 is complete, and the import of ledger 2 was interrupted. Both are on a, b and c."""
    with small_cluster(tmp_path, 4) as cluster:
        monkeypatch.setenv("BKCTL_METADATA_URI", cluster.uri)
        cluster.ledger(1)
        cluster.ledger(2, custom_metadata={IMPORTING_KEY: b"closed:1"})
        yield cluster


@pytest.mark.parametrize(
    "command", ["list", "list --columns ledger_id,state,last_entry_id,length", "show 1 2"]
)
def test_its_row_claims_no_entries(bkctl: Bkctl, command: str) -> None:
    rows = items(bkctl("ledger", *command.split(), "-o", "json"))
    shown = [(row["state"], row["last_entry_id"], row["length"]) for row in rows]
    assert shown == [("CLOSED", 9, 70), ("IMPORTING", None, None)]


@pytest.mark.parametrize("selection", ["--state {}", "--filter state={}", "--match state={}"])
def test_it_has_a_state_of_its_own(bkctl: Bkctl, selection: str) -> None:
    for state, listed in ("closed", "1\n"), ("importing", "2\n"):
        assert bkctl("ledger", "list", *selection.format(state).split(), "-o", "name").out == listed


def test_it_does_not_count_as_closed(bkctl: Bkctl) -> None:
    status = item(bkctl("cluster", "status", "-o", "json"))
    assert (status["ledgers"], status["closed"], status["closed_bytes"]) == (2, 1, 70)


def test_its_node_is_shown_as_it_is_stored(bkctl: Bkctl) -> None:
    assert '"CLOSED"' in bkctl("metadata", "get", "00/0000/L0002", "-o", "json").out


@pytest.mark.parametrize(
    "command",
    [
        "bookie recover a --dry-run",
        "bookie recover a --yes",
        "bookie decommission a --dry-run",
        "autorecovery verify 2",
        "autorecovery replicate 1 2",
        "ledger recover 1 2 --dry-run",
        "ledger recover 1 2 --yes",
        "ledger fence 1 2 --yes",
    ],
)
def test_a_command_that_needs_its_entries_fails(bkctl: Bkctl, command: str) -> None:
    result = bkctl(*command.split())
    assert result.code in (ExitCode.PARTIAL, ExitCode.INTEGRITY), result
    assert "its import has not finished" in result.out + result.err
