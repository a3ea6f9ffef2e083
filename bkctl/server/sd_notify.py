"""Reports readiness, liveness and shutdown to systemd or a compatible service manager.

Source: sd_notify(3), sd_watchdog_enabled(3).
"""

import asyncio
import contextlib
import os
import re
import socket

_PINGS_PER_TIMEOUT = 4


def notify_service_manager(state: str, *, wait: bool = True) -> None:
    """Send `state`, such as `STOPPING=1`. This does nothing unless NOTIFY_SOCKET is set.

    Without `wait`, the message is dropped if the manager's queue is full.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address.startswith("@"):  # an abstract socket
        address = "\0" + address[1:]
    if address:
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.setblocking(wait)
            sock.sendto(state.encode(), address)


def notify_ready() -> None:
    """Report readiness, and feed the manager's watchdog for as long as the current event loop runs.

    A ping can arm the watchdog in any state of the service. There is therefore none during the startup, which
    has no time limit, and the pings continue during the shutdown.
    """
    notify_service_manager("READY=1")
    timeout_us, pid = os.environ.get("WATCHDOG_USEC", ""), str(os.getpid())
    if re.fullmatch(r"[1-9][0-9]{0,19}", timeout_us) and os.environ.get("WATCHDOG_PID", pid) == pid:
        _feed_watchdog(int(timeout_us) / 1e6 / _PINGS_PER_TIMEOUT)


def _feed_watchdog(interval_s: float) -> None:
    notify_service_manager("WATCHDOG=1", wait=False)
    asyncio.get_running_loop().call_later(interval_s, _feed_watchdog, interval_s)
