"""Each program that a generated unit runs feeds systemd's watchdog once it is ready."""

import socket
import subprocess
import sys
import uuid

import pytest

from bkctl.__main__ import main
from tests.support.bookie_process import READY_S_MAX


@pytest.mark.parametrize(
    "command",
    [
        "bookie start -p 0 -j j -l l --advertised-address 127.0.0.1 --set allowLoopback=true",
        "autorecovery start --bookie-id recovery",
        "exporter --listen 127.0.0.1:0",
    ],
)
def test_pings_follow_readiness(tmp_path, monkeypatch, command):
    uri, name = f"sqlite://{tmp_path}/metadata.db", uuid.uuid4()
    assert main(["cluster", "init", "-u", uri]) == 0
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    monkeypatch.setenv("WATCHDOG_USEC", "400000")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind(f"\0{name}")
        sock.settimeout(READY_S_MAX)
        with subprocess.Popen(
            [sys.executable, "-m", "bkctl", *command.split(), "-u", uri], cwd=tmp_path
        ) as process:
            try:
                assert [sock.recv(100) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]
            finally:
                process.kill()
