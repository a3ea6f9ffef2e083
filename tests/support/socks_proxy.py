"""A SOCKS5 proxy for tests, and a record of the hosts that are contacted without it."""

import select
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Self

import pytest

from bkctl.runtime import resolver

ADDRESS = "127.0.0.9"  # differs from that of the tests' servers


class SocksServer:
    """Leads every host to the same port of 127.0.0.1, and serves on threads during a `with` block.

    Attributes:
        targets: The host and port of each request.
        login: The required user and password.
        greeting: If set, this replaces the first response, and nothing follows.
        reply: If set, this is the response to a request, after which the connection is closed.
        exits: Stop listening at the next request, as an `ssh` does whose connection has broken.
    """

    def __init__(self) -> None:
        self.targets: list[tuple[str, int]] = []
        self.login: tuple[bytes, bytes] | None = None
        self.greeting: bytes | None = None
        self.reply: bytes | None = None
        self.exits = False
        self._listener = socket.create_server((ADDRESS, 0))
        self.url = f"socks5://{ADDRESS}:{self._listener.getsockname()[1]}"
        self._acceptor = threading.Thread(target=self._accept)
        self._clients: dict[socket.socket, threading.Thread] = {}

    def __enter__(self) -> Self:
        self._acceptor.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self._listener.close()

    def stop(self) -> None:
        """Refuse new connections, and break the open ones."""
        _shut_down(self._listener)
        self._acceptor.join()
        self.disconnect()
        for thread in self._clients.values():
            thread.join()

    def disconnect(self) -> None:
        for client in list(self._clients):
            _shut_down(client)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._clients[client] = threading.Thread(target=self._serve, args=[client])
                self._clients[client].start()

    def _serve(self, client: socket.socket) -> None:
        with client, suppress(OSError):
            if not self._greet(client):
                return
            kind = _read(client, 4)[3]
            family, size = (socket.AF_INET, 4) if kind == 1 else (socket.AF_INET6, 16)
            host = _field(client).decode() if kind == 3 else socket.inet_ntop(family, _read(client, size))
            port = int.from_bytes(_read(client, 2))
            self.targets.append((host, port))
            if self.exits:
                _shut_down(self._listener)
            elif self.reply is not None:
                client.sendall(self.reply)
            else:
                with socket.socket() as target:
                    target.connect(("127.0.0.1", port))
                    client.sendall(b"\5\0\0\1" + bytes(6))
                    _relay(client, target)

    def _greet(self, client: socket.socket) -> bool:
        _read(client, 1)
        methods, wanted = _field(client), 2 if self.login else 0
        if self.greeting is not None:
            client.sendall(self.greeting)
            client.recv(1)
            return False
        client.sendall(bytes([5, wanted if wanted in methods else 255]))
        if self.login is None:
            return True
        _read(client, 1)
        is_correct = (_field(client), _field(client)) == self.login
        client.sendall(bytes([1, not is_correct]))
        return is_correct


def _read(client: socket.socket, count: int) -> bytes:
    if len(data := client.recv(count, socket.MSG_WAITALL)) < count:
        raise ConnectionResetError
    return data


def _field(client: socket.socket) -> bytes:
    return _read(client, _read(client, 1)[0])


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def _relay(client: socket.socket, target: socket.socket) -> None:
    poller = select.poll()
    for each in client, target:
        each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        poller.register(each, select.POLLIN)
    while True:
        for descriptor, _ in poller.poll():
            source, sink = (client, target) if descriptor == client.fileno() else (target, client)
            if not (data := source.recv(1 << 16)):
                return
            sink.sendall(data)


@contextmanager
def direct_hosts() -> Iterator[set[str]]:
    """Yield the hosts other than the proxy that are looked up or contacted directly. Each attempt fails.

    tests/unit/runtime/test_resolver.py shows that every connection starts with one of these functions.
    """
    found: set[str] = set()
    of_earlier_tests = set(threading.enumerate()) - {threading.current_thread()}

    def guarded(function):
        def call(host, *arguments, **options):
            if host != ADDRESS and threading.current_thread() not in of_earlier_tests:
                found.add(host)
                raise resolver.NameLookupError(socket.EAI_NONAME, host)
            return function(host, *arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in ("resolve", "resolve_blocking", "start_resolving", "reverse", "reverse_blocking"):
            patch.setattr(resolver, name, guarded(getattr(resolver, name)))
        patch.setattr(socket, "getaddrinfo", guarded(socket.getaddrinfo))  # for kazoo
        yield found


@pytest.fixture
def proxy() -> Iterator[SocksServer]:
    """Yield a running proxy, and fail the test if anything bypasses it."""
    with SocksServer() as server, direct_hosts() as direct:
        yield server
    assert direct == set()
