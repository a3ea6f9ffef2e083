"""The process table agrees with psutil, whose start times earlier releases wrote to `cluster.json`."""

import os
import shutil
import subprocess

import pytest

from bkctl.localcluster.process_table import _ask_psutil, find_process


@pytest.mark.parametrize("find", [find_process, _ask_psutil])
def test_a_process_runs_then_is_a_zombie_and_then_is_gone(tmp_path, find):
    program = tmp_path / "a) Z (b"
    program.symlink_to(shutil.which("sh"))
    with subprocess.Popen(["sh", "-c", "read line"], executable=program, stdin=subprocess.PIPE) as child:
        assert find(child.pid) == (pytest.approx(_ask_psutil(child.pid).started, abs=0.02), False)
        child.kill()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert find(child.pid).is_zombie
    assert find(child.pid) is None
