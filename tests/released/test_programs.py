"""A program and a script that were written for a release run with today's code."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.released.bookies import environment_of
from tests.released.stored import HERE, VERSIONS, Store
from tests.support.forking.process import path_with_bkctl


def test_its_program_runs(running: Store) -> None:
    program = HERE / running.version / "program.py"
    command = [sys.executable, "-W", "error", str(program), running.uri]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", ""), done.stderr


@pytest.mark.system
@pytest.mark.parametrize("version", VERSIONS)
def test_its_script_runs(version: str, tmp_path: Path) -> None:
    environment = environment_of(tmp_path)
    environment["PATH"] = path_with_bkctl()
    command = ["sh", str(HERE / version / "script.sh")]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", ""), done.stderr
