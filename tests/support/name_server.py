"""A replacement for the C library's resolver, whose records can change, fail and hang."""

import socket
import threading
from collections import Counter

import pytest

from bkctl.runtime import resolver


class NameServer:
    """Resolves the names in `records`, and blocks the lookups of those in `hung` until `release`."""

    def __init__(self):
        self.records = {}
        self.hung = set()
        self.queries = Counter()
        self.threads = set()
        self._released = threading.Event()
        self._original = socket.getaddrinfo

    def release(self):
        self.hung.clear()
        self._released.set()

    def getaddrinfo(self, host, port, *arguments, **options):
        if resolver.is_address(host):
            return self._original(host, port, *arguments, **options)
        self._query(host)
        if host not in self.records:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [found for each in self.records[host] for found in self._original(each, port, **options)]

    def gethostbyaddr(self, host):
        self._query(host)
        names = [name for name, addresses in self.records.items() if host in addresses or host == name]
        if not names:
            raise socket.herror(1, "Unknown host")
        return names[0], names[1:], [host]

    def _query(self, host):
        self.threads.add(threading.current_thread())
        self.queries[host] += 1
        if host in self.hung:
            self._released.wait()


@pytest.fixture
def name_server(monkeypatch):
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.getaddrinfo)
    monkeypatch.setattr(socket, "gethostbyaddr", server.gethostbyaddr)
    yield server
    server.release()
    for lookup in resolver._threads.in_progress():  # the next test must not share them
        lookup._done.wait()
