"""The sizes that the kernel reports for real sockets under a budget."""

import random
import select
import socket
from contextlib import ExitStack, suppress

import pytest

from bkctl.server.requests.socket_buffers import SocketBuffers

pytestmark = pytest.mark.system  # because it needs Linux 5.14

MIB = 1 << 20
SO_BUF_LOCK = 72


class Server(ExitStack):
    def __init__(self, bytes_max: int) -> None:
        super().__init__()
        self.buffers = SocketBuffers(bytes_max)
        self.listening = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.buffers.listen_on(self.listening)

    def connect(self) -> tuple[socket.socket, socket.socket]:
        client = self.enter_context(socket.create_connection(self.listening.getsockname(), timeout=60))
        accepted = self.enter_context(self.listening.accept()[0])
        self.buffers.add(accepted)
        return client, accepted

    def transfer(self, client: socket.socket, accepted: socket.socket, size_bytes: int) -> None:
        """Send as fast as the window allows, and adjust the buffer after each read."""
        unsent = memoryview(bytes(size_bytes))
        while size_bytes:
            if unsent and select.select([], [client], [], 0)[1]:
                unsent = unsent[client.send(unsent) :]
            size_bytes -= len(accepted.recv(MIB))
            self.buffers.adjust(accepted)


def size_of(sock: socket.socket) -> int:
    return sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)


@pytest.mark.parametrize("seed", range(5))
def test_buffers_stay_within_the_budget_and_never_shrink(seed):
    draw = random.Random(seed)
    bytes_max = draw.randint(24, 100) * MIB
    with Server(bytes_max) as server:
        pairs = [server.connect() for _ in range(draw.choice([32, 100]))]
        sizes = {accepted: size_of(accepted) for _, accepted in pairs}
        (base_bytes,) = set(sizes.values())
        for _ in range(20):
            for client, accepted in draw.sample(pairs, draw.choice([1, 3, 10])):
                server.transfer(client, accepted, draw.choice([1000, 500_000, 2 * MIB]))
            for _, accepted in pairs:
                assert size_of(accepted) >= sizes[accepted]
                sizes[accepted] = size_of(accepted)
            assert sum(sizes.values()) + (1000 - len(sizes)) * base_bytes <= bytes_max * 3 // 4
        assert max(sizes.values()) > 2 * base_bytes


def test_only_a_busy_socket_grows_and_a_closed_one_returns_its_memory():
    with Server(28 * MIB) as server:
        for _ in range(30):
            client, accepted = server.connect()
            base_bytes = size_of(accepted)
            for _ in range(50):
                server.transfer(client, accepted, 100)
            assert size_of(accepted) <= 4 * base_bytes
            server.transfer(client, accepted, 4 * MIB)
            assert size_of(accepted) > 16 * base_bytes
            accepted.close()
            server.buffers.adjust(accepted)
            server.buffers.remove(accepted)


def test_a_grown_socket_offers_a_large_window():
    with Server(28 * MIB) as server:
        client, accepted = server.connect()
        server.transfer(client, accepted, 16 * MIB)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 32 << 10)
        client.sendall(bytes(MIB // 2))  # which would time out otherwise
        assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == 1
        scales = client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[6]
        assert scales >> 4 == scales & 15


def test_the_kernel_tunes_the_sockets_if_memory_is_ample():
    with Server(4096 * MIB) as server:
        client, accepted = server.connect()
        server.buffers.adjust(accepted)
        assert accepted.getsockopt(socket.SOL_SOCKET, SO_BUF_LOCK) == 0
        assert size_of(accepted) == size_of(client)


def test_the_kernel_takes_little_for_peers_that_do_not_read():
    with Server(28 * MIB) as server:
        taken_bytes = 0
        for _ in range(50):
            client, accepted = server.connect()
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * MIB)  # as after a fast transfer
            with suppress(BlockingIOError):
                while True:
                    taken_bytes += accepted.send(bytes(64 << 10), socket.MSG_DONTWAIT)
            taken_bytes -= size_of(client)
        assert taken_bytes <= 14 * MIB
