"""Bookies move, swap addresses and fail silently in a private network; see `tests/pods`."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.fault("F70", "F72", "F76", "F78")]


def test_moving_pods_lose_no_entry_and_no_replica(tmp_path):
    # With a namespace for process ids, no bookie can outlive a failed run.
    private = ["unshare", "--map-root-user", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
    result = subprocess.run(
        [*private, sys.executable, "-m", "tests.pods", tmp_path],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.stdout.endswith("ok\n"), result.stdout + result.stderr
