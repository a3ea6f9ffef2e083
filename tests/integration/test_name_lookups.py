"""Processes end promptly while the name server does not respond."""

import signal
import subprocess
import sys

import pytest

from bkctl.errors import BookieExitCode
from tests.support.polling import eventually

pytestmark = pytest.mark.fault("F73")

WITHOUT_NAME_SERVER = """
import socket, sys, threading
from bkctl.__main__ import main

def hang(*_, **__):
    print("lookup", file=sys.stderr, flush=True)
    threading.Event().wait()

socket.getaddrinfo = hang
sys.exit(main(sys.argv[1:]))
"""
PROGRAM = [sys.executable, "-c", WITHOUT_NAME_SERVER]


def test_sigterm_ends_the_wait_for_the_own_name(empty_cluster):
    bookie = empty_cluster.add("b1", ["bkctl.addressWaitSeconds=3600"], address="pod")
    bookie.program = PROGRAM
    bookie.start(wait=False)
    eventually(lambda: "lookup" in bookie.log.read_text())
    bookie.signal(signal.SIGTERM)
    assert bookie.process.wait(60) == BookieExitCode.INTERRUPTED


@pytest.mark.parametrize("uri", ["zk://store:2181/ledgers", "oxia://store:6648/default"])
def test_a_command_ends_at_its_timeout_and_names_the_lookup(uri):
    command = [*PROGRAM, "ledger", "list", "-u", uri, "--timeout", "3"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 124, done.stderr
    assert "(--timeout); host store cannot be looked up: no name server responds" in done.stderr
