"""A forked bkctl process behaves as a new one does."""

import os
import signal
import subprocess

import psutil
import pytest

from tests.support.command_line import gone
from tests.support.forking.process import COMMAND, path_with_bkctl, run_bkctl, start_bkctl
from tests.support.polling import eventually

pytestmark = pytest.mark.slow

PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}


def wait_until_ready(shell):
    shell.stdin.write(b"version -o jsonl\n")
    shell.stdin.flush()
    assert shell.stdout.readline().startswith(b"{")


def is_forked(pid):
    return "tests.support.forking.server" in psutil.Process(pid).cmdline()


def test_it_has_the_callers_streams_directory_and_environment(tmp_path):
    (tmp_path / "sämple.conf").write_text("bookiePort=${env:PORT}\n")
    options = {
        "input": "context list -o json\nbookie files -c sämple.conf\n".encode(),
        "cwd": tmp_path,
        "env": os.environ | {"PORT": "many"},
        "capture_output": True,
    }
    forked, new = run_bkctl(["repl"], **options), subprocess.run([*COMMAND, "repl"], **options)
    assert (forked.returncode, forked.stdout, forked.stderr) == (new.returncode, new.stdout, new.stderr)
    assert b"many" in forked.stderr


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)])
def test_signals_reach_it_and_its_status_returns(number, code):
    with start_bkctl(["repl"], **PIPES) as shell:
        wait_until_ready(shell)
        assert is_forked(shell.pid)
        shell.send_signal(number)
        assert shell.wait() == code


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)])
def test_it_ends_when_a_script_signals_its_proxy(number, code):
    before = set(psutil.Process().children(recursive=True))
    with subprocess.Popen(["bkctl", "repl"], env=os.environ | {"PATH": path_with_bkctl()}, **PIPES) as proxy:
        wait_until_ready(proxy)
        started = set(psutil.Process().children(recursive=True)) - before - set(psutil.Process().children())
        assert started
        proxy.send_signal(number)
        assert proxy.wait() == code
        eventually(lambda: gone(started))


def test_a_variable_that_is_read_during_imports_needs_a_new_interpreter():
    with start_bkctl(["repl"], env=os.environ | {"PYTHONHASHSEED": "4711"}, **PIPES) as shell:
        wait_until_ready(shell)
        assert not is_forked(shell.pid)
