"""Programs and scripts that follow the manual of the last release run with today's code."""

import subprocess
import sys

import pytest

from tests.released.bookies import environment_of
from tests.released.stored import INTERFACES, VERSIONS, Store
from tests.support.forking.process import path_with_bkctl

PROGRAMS = INTERFACES / "programs"


def run_silently(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", ""), done.stderr


def test_a_program_writes_and_recovers_ledgers(running):
    run_silently(sys.executable, "-W", "error", PROGRAMS / "ledgers.py", running.uri)


@pytest.mark.parametrize("program", ["streams.py", "admin.py"])
def test_a_program_runs_on_the_newest_store(program, tmp_path):
    store = Store.copied(VERSIONS[-1], tmp_path)
    with store.bookies_running():
        run_silently(sys.executable, "-W", "error", PROGRAMS / program, store.uri)


def test_an_application_tests_itself_on_temporary_clusters(tmp_path):
    (PROGRAMS / "clusters.py").copy(tmp_path / "test_clusters.py")
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, "2 passed" in done.stdout) == (0, True), done.stdout


@pytest.mark.system
@pytest.mark.parametrize("script", sorted((INTERFACES / "scripts").iterdir()), ids=lambda path: path.name)
def test_a_script_runs(script, tmp_path):
    run_silently("sh", script, cwd=tmp_path, env=environment_of(tmp_path) | {"PATH": path_with_bkctl()})
