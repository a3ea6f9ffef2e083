"""Makes the kernel close a TCP connection whose peer has become unreachable.

A machine that fails closes none of its connections. With Linux's defaults, the other side notices that after
15 minutes if it has sent data, and after more than two hours if the connection is idle.
"""

import socket

_PROBES = 4
_IDLE_S_MAX = 60
_TIMEOUT_S_MAX = 86_400  # the kernel rejects much larger values


def enable_keepalive(connection: socket.socket, timeout_s: int) -> None:
    """Close `connection` with ETIMEDOUT once its peer has acknowledged nothing for `timeout_s`.

    An idle connection is probed after a third of that time, or after a minute, which also keeps it in the
    tables of firewalls. The peer's kernel responds to the probes, so a slow process keeps its connection,
    unless it reads nothing for `timeout_s` while its receive buffer is full.
    """
    timeout_s = min(timeout_s, _TIMEOUT_S_MAX)
    idle_s = max(1, min(timeout_s // 3, _IDLE_S_MAX))
    options = {
        "TCP_KEEPIDLE": idle_s,
        "TCP_KEEPALIVE": idle_s,  # the name on macOS
        "TCP_KEEPINTVL": max(1, (timeout_s - idle_s) // _PROBES),
        "TCP_KEEPCNT": _PROBES,
        "TCP_USER_TIMEOUT": timeout_s * 1000,  # only Linux has it
    }
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in options.items():
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
