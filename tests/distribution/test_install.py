"""Installs what `make dist` has built in clean environments outside the checkout. Run by `make dist-test`."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from bkctl import __version__
from bkctl.runtime.build import build_id
from tests.distribution.commands import ROOT, run
from tests.support import client_only
from tests.support.bookie_process import BookieProcess, bkctl


@pytest.fixture(autouse=True)
def outside_the_checkout(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("PYTHONPATH", "BKCTL_NATIVE"):
        monkeypatch.delenv(name, raising=False)


def built(suffix):
    (path,) = (ROOT / "dist").glob(f"bkctl-{__version__}{'*' * (suffix == '.whl')}{suffix}")
    return path


def install(*arguments):
    run("venv/bin/pip", "install", "--no-compile", *arguments)


def assert_complete():
    run("venv/bin/pip", "check")
    (row,) = json.loads(run("venv/bin/bkctl", "version", "-o", "json"))["items"]
    assert (row["bkctl"], row["loops"]) == (__version__, "compiled")
    assert row["build"] == build_id(), "the installed sources differ from the checkout; commit all changes"
    for name in ("man/man1/bkctl.1", "bash-completion/completions/bkctl", "zsh/site-functions/_bkctl"):
        assert os.path.getsize(f"venv/share/{name}")
    run("venv/bin/bkctl", "demo")


def test_the_wheel_needs_no_compiler(tmp_path, monkeypatch):
    run(sys.executable, "-m", "venv", "venv")
    monkeypatch.setenv("PATH", str(tmp_path / "venv/bin"))
    monkeypatch.setenv("CC", "/bin/false")
    install("--no-cache-dir", built(".whl"))
    assert_complete()


@pytest.mark.parametrize("source", ["sdist", "git"])
def test_a_source_installation(source):
    run(sys.executable, "-m", "venv", "venv")
    install("--no-cache-dir", built(".tar.gz") if source == "sdist" else f"git+{ROOT.as_uri()}")
    assert_complete()


def test_the_client_alone_writes_and_reads_through_zookeeper(zookeeper_server, tmp_path):
    run(sys.executable, "-m", "venv", "venv")
    install(*client_only.documented_requirements())
    install("--no-deps", built(".whl"))
    assert len(run("venv/bin/pip", "freeze", "--exclude", "bkctl").splitlines()) == 5
    command = subprocess.run(["venv/bin/bkctl", "version"], capture_output=True, text=True, check=False)
    assert command.returncode == 1
    assert command.stderr.endswith("install bkctl again without --no-deps\n")

    uri = f"zk://{zookeeper_server.hosts}/ledgers"
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    with ExitStack() as running:
        for name in ("b1", "b2", "b3"):
            bookie = BookieProcess(uri, tmp_path / name, name)
            bookie.start(wait=False)
            running.callback(bookie.kill)
            bookie.wait_ready()
        assert run("venv/bin/python", "-I", client_only.__file__, uri) == "verified\n"
