"""Reserves TCP ports for tests that run in parallel."""

import socket


def free_port() -> int:
    """Reserve a loopback port on which a server can listen later, and again after a restart.

    The port stays bound, but not listening, until this process exits. The kernel therefore never assigns it
    as an ephemeral port, while a server that sets SO_REUSEADDR can still listen on it.
    """
    keeper = socket.socket()
    keeper.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    keeper.bind(("127.0.0.1", 0))
    port = int(keeper.getsockname()[1])
    keeper.detach()  # keep it bound until the process exits
    return port


def port_below_a_taken_one() -> tuple[int, socket.socket]:
    """Return a reserved port, and a listening socket that occupies the next port."""
    while True:
        port = free_port()
        try:
            return port, socket.create_server(("127.0.0.1", port + 1))
        except OSError, OverflowError:  # the next port is in use or out of range
            continue
