"""The socket options that bound the silence of a connection."""

import socket

import pytest

from bkctl.runtime.keepalive import enable_keepalive


@pytest.mark.parametrize("timeout_s", [5, 15, 60, 3600, 86_400])
def test_the_last_probe_is_sent_within_the_timeout(timeout_s):
    with socket.socket() as connection:
        enable_keepalive(connection, timeout_s)

        def option(name):
            return connection.getsockopt(socket.IPPROTO_TCP, name)

        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert option(socket.TCP_USER_TIMEOUT) == timeout_s * 1000
        probing_s = option(socket.TCP_KEEPINTVL) * option(socket.TCP_KEEPCNT)
        assert option(socket.TCP_KEEPIDLE) + probing_s <= timeout_s
