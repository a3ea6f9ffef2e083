"""A server that stops hands every connection that it has accepted to a protocol."""

import asyncio
import socket

import pytest

from bkctl.runtime.servers import stop_accepting


@pytest.mark.parametrize("iterations", range(5))
async def test_a_connection_that_arrives_while_the_server_stops_is_not_lost(iterations):
    protocols, connected = [], []

    class Rejecting(asyncio.Protocol):
        def __init__(self):
            protocols.append(self)

        def connection_made(self, transport):
            connected.append(self)
            transport.abort()

    server = await asyncio.get_running_loop().create_server(Rejecting, "127.0.0.1", 0)
    with socket.create_connection(server.sockets[0].getsockname()):
        for _ in range(iterations):
            await asyncio.sleep(0)
        await stop_accepting(server)
        await asyncio.sleep(0)  # a socket that was accepted too late would get its protocol now
    assert not server.is_serving()
    assert connected == protocols
