"""A local cluster that has ended is not the one that commands work on."""

import json
from pathlib import Path

import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.config.contexts import read_contexts
from bkctl.localcluster.state import state_path
from tests.unit.cli.conftest import Bkctl

PROD = "sqlite:///nonexistent/prod.db"
GONE = {"pid": 1, "started": 1.0}  # the process of that number is another one now


def _end_abruptly(directory: Path, context: str, **way_back: object) -> None:
    """What `kill -9` or a power cut leaves of `cluster up`."""
    bookie = {"bookie_id": "127.0.0.1:3181", "port": 3181, "process": GONE}
    state = {"metadata_uri": f"sqlite://{directory}/metadata.db", "bookies": [bookie], "supervisor": GONE}
    state_path(directory).write_text(json.dumps({**state, "ready": True, "context": context, **way_back}))


@pytest.mark.parametrize("way_back", [{"way_back": ["gone", "prod"]}, {"previous_context": "prod"}])
def test_commands_leave_a_dead_local_cluster_and_say_so(
    bkctl: Bkctl, uri: str, tmp_path: Path, way_back: dict[str, object]
) -> None:
    assert bkctl("context", "add", "prod", PROD).code == 0
    assert bkctl("context", "add", "local", uri, "--use").code == 0
    assert bkctl("ledger", "list").code == 0  # no cluster of `cluster up`
    _end_abruptly(tmp_path, "local", **way_back)
    assert bkctl("autorecovery", "off").code == ExitCode.UNREACHABLE
    assert read_contexts().current == "local"  # a repeated change must not reach prod
    result = bkctl("ledger", "list")
    assert result.code == ExitCode.UNREACHABLE
    assert f"bkctl cluster up -d --dir {tmp_path}" in result.err
    assert "commands now work on 'prod'" in result.err
    assert read_contexts().current == "prod"
    assert bkctl("ledger", "list", "-C", "local").code == 0


def test_down_ends_a_dead_cluster_and_goes_back(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    assert bkctl("context", "add", "prod", PROD).code == 0
    assert bkctl("context", "add", "local", uri, "--use").code == 0
    _end_abruptly(tmp_path, "local", way_back=["prod"])
    assert "commands now work on 'prod' again" in bkctl("cluster", "down").err
    assert read_contexts().current == "prod"
