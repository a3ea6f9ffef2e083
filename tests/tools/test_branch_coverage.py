"""Checks that `make coverage` measures subprocesses, however they exit."""

import subprocess
import sys

import pytest

from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tools.branch_coverage import PACKAGE, environment, format_table, merge_logs, read_logs

pytestmark = pytest.mark.system

TEXT = PACKAGE / "runtime/text.py"


@pytest.fixture(autouse=True)
def _measure(tmp_path, monkeypatch):
    for name, value in environment(tmp_path).items():
        monkeypatch.setenv(name, value)


def run_python(program):
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert not result.stderr


def has_run(directory, module, statement):
    path = PACKAGE / module
    numbers = {number for number, line in enumerate(path.read_text().splitlines(), 1) if statement in line}
    assert numbers
    return any(end in numbers for _, end in read_logs(directory)[str(path)])


@pytest.mark.parametrize("ending", ["pass", "os._exit(0)", "os.kill(os.getpid(), 9)"])
def test_a_process_saves_its_coverage_when_it_exits(tmp_path, monkeypatch, ending):
    monkeypatch.delenv("PYTEST_CURRENT_TEST")  # disables the periodic saves
    run_python(f"import os, bkctl.runtime.text; {ending}")
    assert has_run(tmp_path, TEXT, "def count_of")


def test_a_bookie_and_its_index_process_save_their_coverage_before_a_kill(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_CURRENT_TEST", "test_index.py::test")
    with Cluster(tmp_path, 1, uri=f"sqlite://{tmp_path}/metadata.db"):
        eventually(lambda: has_run(tmp_path, "storage/rocksdb/process.py", "receive(responses)"))
    assert has_run(tmp_path, "storage/rocksdb/worker.py", "engines[number] = Engine(")


def test_runs_accumulate_despite_truncated_logs_and_unused_modules_count_as_missed(tmp_path):
    sources = [PACKAGE / "native/__init__.py", PACKAGE / "wire/client_connection.py"]
    for program in ("import bkctl.native", "import bkctl"):
        run_python(program)
        (log,) = tmp_path.glob("*.arcs")
        log.write_bytes(log.read_bytes() + log.read_bytes()[:20])
        merged = merge_logs(tmp_path, sources)
        _, native, wire, total = map(str.split, format_table(merged, sources).splitlines())
        merged.get_data().close()
        assert int(native[2]) < int(native[1])
        assert wire == ["wire", wire[1], wire[1], "0.0%"]
        assert int(total[1]) == int(native[1]) + int(wire[1])
