"""A bookie notifies systemd when it is ready."""

import asyncio
import os
import socket
from pathlib import Path

import pytest

from bkctl.server.sd_notify import notify_ready, notify_service_manager


@pytest.mark.parametrize("abstract", [False, True])
def test_the_service_manager_is_notified(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, abstract: bool
) -> None:
    directory = os.open(tmp_path, os.O_RDONLY)
    name = f"/proc/self/fd/{directory}/notify"  # a socket's name has 107 bytes at most
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind(f"\0{name}" if abstract else name)
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}" if abstract else name)
        notify_service_manager("READY=1")
        assert sock.recv(100) == b"READY=1"
    os.close(directory)


@pytest.mark.parametrize("address", ["", "/nowhere/notify"])
def test_a_missing_listener_is_not_an_error(monkeypatch: pytest.MonkeyPatch, address: str) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", address)
    notify_service_manager("READY=1")


@pytest.mark.instant
@pytest.mark.parametrize(
    ("timeout_us", "own", "pings"),
    [
        ("60000000", True, 5),
        ("60000000", False, 0),
        *((text, True, 0) for text in ("", "0", "-1", "9" * 400)),
    ],
)
async def test_the_event_loop_feeds_the_watchdog_of_its_process(monkeypatch, timeout_us, own, pings):
    sent = []
    monkeypatch.setattr(
        "bkctl.server.sd_notify.notify_service_manager", lambda state, **_: sent.append(state)
    )
    monkeypatch.setenv("WATCHDOG_USEC", timeout_us)
    monkeypatch.setenv("WATCHDOG_PID", str(os.getpid() if own else os.getppid()))
    notify_ready()
    await asyncio.sleep(61)
    assert sent == ["READY=1", *["WATCHDOG=1"] * pings]
