"""Keeps connections on this machine, because the addresses that tests invent may belong to real hosts."""

import errno
import os
import socket

import pytest
import uvloop


def require_local(host):
    """Raise the error of a machine without a network, unless `host` is one of its own addresses."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        try:
            probe.bind((host, 0))
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH)) from None


@pytest.fixture(autouse=True, scope="module")
def local_network():
    """Apply `require_local` to the TCP connections of Python's sockets and of uvloop."""
    connect, create_connection = socket.socket.connect, uvloop.Loop.create_connection

    def connect_locally(self, address):
        if self.type == socket.SOCK_STREAM and isinstance(address, tuple) and address[0] != "127.0.0.1":
            require_local(address[0])
        return connect(self, address)

    def create_local_connection(self, factory, host=None, port=None, **options):
        if host not in (None, "127.0.0.1"):
            require_local(host)
        return create_connection(self, factory, host, port, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket.socket, "connect", connect_locally)
        patch.setattr(uvloop.Loop, "create_connection", create_local_connection)
        yield
