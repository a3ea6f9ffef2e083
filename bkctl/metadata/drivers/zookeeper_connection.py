"""Customizes how kazoo connects: each server gets a bounded attempt, and callbacks run on the event loop.

By default, kazoo resolves all host names without a timeout before it connects, and waits for an unresponsive
server for the whole session timeout. This module bounds both, so that there is time to try the other servers.
ZooKeeper's ClientCnxn does the same: each attempt gets the session timeout divided by the number of servers.

kazoo notices an unresponsive server only by a ping, and every request postpones that ping. This module
measures the time since the last response instead, as ClientCnxn does.

TLS is also set up here, because kazoo verifies certificates against addresses and never against host names.

Source: kazoo's handlers/threading.py and protocol/connection.py; ConnectResponse in upstream zookeeper.jute.
"""

import asyncio
import logging
import random
import select
import socket
import ssl
import struct
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from kazoo.exceptions import ConnectionDropped
from kazoo.handlers.threading import SequentialThreadingHandler

from bkctl.errors import BookKeeperError, ConnectionFault, UnauthorizedAccessError
from bkctl.runtime import connection_errors, resolver, running_time
from bkctl.runtime.connection_errors import NameLookupError, ProxyError
from bkctl.security.faults import fault_of
from bkctl.security.sasl import SaslClient
from bkctl.security.zookeeper_access import OPEN, ZooKeeperAccess, describe_zookeeper_tls_error

log = logging.getLogger(__name__)

# Both are fractions of one server's share of the session timeout. A running server accepts a connection
# within that time. A starting server may accept it and never read, so the first attempt is short and later
# attempts get the remainder.
_CONNECT = _FIRST_ATTEMPT = 0.25
# With many servers, such a fraction is too short for a distant client. An attempt therefore gets at least
# this time for each of its round trips, up to half of the session timeout.
_ROUND_TRIP_S = 0.25
_SESSION_ROUND_TRIPS, _TLS_ROUND_TRIPS, _PROXY_ROUND_TRIPS = 2, 2, 3
_PARTIAL_RESPONSE = 0.25  # fraction of the session timeout for which a server may stall within a response
_LOOK_UP = 0.25  # fraction of the session timeout for which a slow lookup may delay other servers
_REFRESH_S = 0.2  # the same limit for a name that has addresses from an earlier lookup
# A connection is dropped once both fractions of the session timeout have passed: since the last response, and
# since the next request. The second one keeps a stall of this process from counting against the server.
_SINCE_RESPONSE, _SINCE_REQUEST = 2 / 3, 1 / 3

_GRANTED = struct.Struct(">iii")  # frame length, protocol version, session timeout in ms
_TLS_ALERT = 21  # the first byte from a server that expected TLS
_TLS_ADVICE = "it may require zookeeper.client.secure=true"


class Peer(NamedTuple):
    """The server of one connection: its configured name, and the address to which that resolved."""

    name: str
    address: str
    port: int


class Servers:
    """The server list that kazoo iterates: the (address, port) of every server in `configured` that resolves.

    Each iteration resolves the names again. A name whose lookup fails or is slow keeps its previous
    addresses. With `is_proxied`, nothing is looked up, and each name stands for its address.
    """

    def __init__(
        self, configured: Iterable[tuple[str, int]], session_s: float, *, is_proxied: bool = False
    ) -> None:
        self._is_proxied = is_proxied
        self._configured = tuple(configured)
        self._wait_s = session_s * _LOOK_UP
        self._addresses: dict[str, tuple[str, ...]] = {}
        self._lookups: dict[str, resolver.Lookup] = {}  # their results are not yet in `_addresses`
        self._failures: dict[str, str] = {}
        self._count = len(self._configured)

    def __len__(self) -> int:
        """Return the number of servers that share the session timeout."""
        return self._count

    def __iter__(self) -> Iterator[tuple[str, int]]:
        hosts = dict.fromkeys(host for host, _ in self._configured)
        for host in hosts:
            if host in self._lookups and self._lookups[host].is_done:
                self._collect(host, 0)
            if self._is_proxied or resolver.is_address(host):
                self._addresses[host] = (host,)
            else:
                self._lookups[host] = resolver.start_resolving(host)
        started_s = time.monotonic()
        for host in list(self._lookups):
            wait_s = min(self._wait_s, _REFRESH_S) if host in self._addresses else self._wait_s
            self._collect(host, max(started_s + wait_s - time.monotonic(), 0))
        found = [(each, port) for host, port in self._configured for each in self._addresses.get(host, ())]
        self._count = max(len(found), 1)
        return iter(found)

    def shuffled(self) -> list[tuple[str, str, int]]:
        """Return the servers for one round of attempts, as kazoo's (host, address, port)."""
        found = [(address, address, port) for address, port in self]
        random.shuffle(found)
        return found

    def name_of(self, address: str) -> str:
        """Return the configured host name that resolved to `address`."""
        return next((name for name, found in self._addresses.items() if address in found), address)

    @property
    def lookup_failures(self) -> list[str]:
        """The reason for each name that has never resolved. Any thread may read this."""
        return [
            self._failures.get(host) or str(NameLookupError(socket.EAI_AGAIN, host))
            for host, _ in self._configured
            if host not in self._addresses and not (self._is_proxied or resolver.is_address(host))
        ]

    def _collect(self, host: str, timeout_s: float) -> None:
        try:
            self._addresses[host] = tuple(self._lookups[host].result(timeout_s))
        except NameLookupError as error:
            self._failures[host] = str(error)
        else:
            del self._lookups[host]


def _connect_through(proxy: resolver.Proxy, address: tuple[str, int], timeout_s: float) -> socket.socket:
    """Connect on kazoo's thread, which must keep a session alive even if the client's event loop is busy."""

    async def connect() -> socket.socket:
        async with running_time.timeout(timeout_s):
            return await proxy.open_socket(*address)

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        return runner.run(connect())


def _peek(connection: socket.socket) -> bytes:
    try:
        return connection.recv(_GRANTED.size, socket.MSG_PEEK)
    except ConnectionResetError:  # the server closed the connection without reading the request
        return b""


def _wait_for_sockets(
    readers: Sequence[Any], writers: Sequence[Any], timeout_s: float | None
) -> tuple[list[Any], list[Any], list[Any]]:
    """Return the sockets that are ready or have failed, as `select.select` does.

    kazoo waits five times for each request, and its own function creates an epoll instance each time.
    """
    poller = select.poll()
    for each in readers:
        poller.register(each, select.POLLIN)
    for each in writers:
        poller.register(each, select.POLLOUT)
    ready = dict(poller.poll(None if timeout_s is None else timeout_s * 1000))
    readable = [each for each in readers if each.fileno() in ready]
    return readable, [each for each in writers if each.fileno() in ready], []


class _LoopQueue:
    """A replacement for kazoo's queues that runs their callbacks on the event loop, in order."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def put(self, callback: Callable[[], object]) -> None:
        try:
            self._loop.call_soon_threadsafe(callback)
        except RuntimeError:
            pass  # the loop is closed, so there is no listener


class _EncryptedSocket(ssl.SSLSocket):
    """A TLS socket that reports the start of the first response, because MSG_PEEK does not work with TLS."""

    on_start: Callable[[bytes], None] | None = None
    _start = b""

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        data = super().recv(buflen, flags)
        if self.on_start is not None:
            self._start += data
            if len(self._start) >= _GRANTED.size:
                self.on_start(self._start[: _GRANTED.size])
                self.on_start = None
        return data


class LoopHandler(SequentialThreadingHandler):  # type: ignore[misc] # kazoo ships no types
    """A kazoo handler that needs no worker threads and applies timeouts to connection attempts."""

    running = True  # callbacks always go through the queue

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        session_s: float,
        access: ZooKeeperAccess = OPEN,
    ) -> None:
        super().__init__()
        self.completion_queue = self.callback_queue = _LoopQueue(loop)
        self.on_next_result: Callable[[Any], None] | None = None
        self.servers = Servers((), session_s)
        self.peer: Peer | None = None
        """The server of the latest connection attempt. Each attempt has its own object."""
        self.granted_ms: int | None = None
        """The session timeout that the server granted, within its own limits. kazoo does not report it."""
        self.last_error = ""
        """Why the last reachable server did not grant a session."""
        self.unreachable: dict[str, str] = {}
        """The unreachable servers, each with its connection error."""
        self.proxy_failure = ""
        """Why the proxy itself has failed in the last attempt."""
        self.on_proxy_failure: Callable[[str], None] = lambda _why: None
        """Receives each new value of `proxy_failure` on the event loop."""
        self.on_all_unusable: Callable[[], None] = lambda: None
        self.authentication_ended = asyncio.Event()
        """Set when the first authentication has succeeded, or when the client is stopped."""
        self._is_serving = False
        self.sasl_exchange: tuple[SaslClient, bytes] | None = None
        self.auth_error = ""
        self.has_no_ticket = False
        """Whether Kerberos refused a ticket for the server of the last attempt."""
        self._logged_error = ""  # the error that was logged last
        self._access = access
        self._server = ""  # the server of the current attempt
        self._unusable: set[tuple[str, int]] = set()  # servers with a bad certificate, no ticket or no proxy
        self._session_s = session_s
        self._attempts = 0  # attempts since a server last granted a session
        self._attempt_end_s: float | None = None  # the deadline of the current attempt
        self._received_s = 0.0
        self._response_due_s: float | None = None  # set by the first request after a response

    @property
    def all_unusable(self) -> bool:
        """Whether retrying is futile, because every server has a bad certificate, no ticket or no proxy."""
        return len(self._unusable) >= len(self.servers)

    def start(self) -> None:
        """Do nothing: there are no worker threads."""

    def stop(self) -> None:
        """Do nothing: there are no worker threads."""

    def create_connection(self, *arguments: Any, **options: Any) -> Any:
        """Connect to one server within its share of the session timeout, with TLS if it is configured."""
        address = options.get("address", ("", 0))
        name = self.servers.name_of(address[0])
        self._server = f"{name}:{address[1]}"
        self.peer = Peer(name, address[0], address[1])
        self._begin_sasl(name, address)
        share_s = self._session_s / len(self.servers)
        part = _FIRST_ATTEMPT if self._attempts < len(self.servers) else 1 - _FIRST_ATTEMPT
        self._attempts += 1
        self._attempt_end_s = time.monotonic() + max(share_s * part, self._attempt_s_min)
        connect_s, proxy = max(share_s * _CONNECT, self._attempt_s_min), self._access.proxy
        try:
            if proxy is None:
                connection = super().create_connection(*arguments, **options | {"timeout": connect_s})
            else:
                connection = _connect_through(proxy, address, max(connect_s, share_s * part))
        except OSError as error:
            self._record_unreachable(address, error)
            raise
        self._set_proxy_failure("")
        self.unreachable.pop(self._server, None)
        if self._access.context is None:
            return connection
        try:
            return self._encrypted(connection, name, self._access.context())
        except ssl.SSLCertVerificationError:
            self._give_up(address)
            raise

    @property
    def _attempt_s_min(self) -> float:
        round_trips = _SESSION_ROUND_TRIPS
        round_trips += 0 if self._access.context is None else _TLS_ROUND_TRIPS
        round_trips += 0 if self._access.proxy is None else _PROXY_ROUND_TRIPS
        return min(round_trips * _ROUND_TRIP_S, self._session_s / 2)

    def _record_unreachable(self, address: tuple[str, int], error: OSError) -> None:
        through = "" if self._access.proxy is None else f" through the proxy {self._access.proxy}"
        self.unreachable[self._server] = why = connection_errors.reason(error, late=f"no connection{through}")
        self._set_proxy_failure(why if fault_of(error) is ConnectionFault.PROXY else "")
        if isinstance(error, ProxyError) and self.granted_ms is None:  # a proxy that has worked may return
            self._give_up(address)

    def _set_proxy_failure(self, why: str) -> None:
        self.proxy_failure = why
        if self._access.proxy is not None:
            self.completion_queue.put(lambda: self.on_proxy_failure(why))

    def _begin_sasl(self, name: str, address: tuple[str, int]) -> None:
        """Prepare the first SASL message before connecting, because Kerberos may be slow. Raises OSError."""
        self.auth_error, self.has_no_ticket = "", False
        sasl = self._access.new_login(name, address[0])
        if sasl is None:
            return
        self.last_error = f"{self._server}: still waiting for a Kerberos ticket"
        try:
            self.sasl_exchange = sasl, sasl.begin()
        except BookKeeperError as error:
            self._record_error(f"{self._server}: {error}")
            if isinstance(error, UnauthorizedAccessError):
                self.has_no_ticket = True
                self._give_up(address)
            raise ConnectionError(self.last_error) from error
        self.last_error = ""

    def _record_error(self, error_text: str) -> None:
        """Record a connection error. It is logged only for a reconnect, since `open` reports it otherwise."""
        self.last_error = error_text
        if self.granted_ms is not None and error_text != self._logged_error:
            self._logged_error = error_text
            log.warning("no connection to ZooKeeper: %s", error_text)

    def _give_up(self, address: tuple[str, int]) -> None:
        self._unusable.add(address)
        if self.all_unusable:
            self.completion_queue.put(self.on_all_unusable)

    def _encrypted(self, connection: socket.socket, name: str, context: ssl.SSLContext) -> ssl.SSLSocket:
        context.sslsocket_class = _EncryptedSocket
        connection.settimeout(max((self._attempt_end_s or 0) - time.monotonic(), 0.001))  # remaining time
        try:
            encrypted = context.wrap_socket(connection, server_hostname=name)
        except OSError as error:
            connection.close()
            if self.granted_ms is not None and isinstance(error, ssl.SSLEOFError | ConnectionResetError):
                self.last_error = self._describe_closed()
            else:
                self._record_error(f"{self._server}: {describe_zookeeper_tls_error(error)}")
            raise
        assert isinstance(encrypted, _EncryptedSocket)
        encrypted.on_start = self._granted
        return encrypted

    def select(self, readers: Any, writers: Any, _others: Any, timeout: float | None = None) -> Any:
        """Wait for sockets, of which the first is the server's.

        Raises ConnectionDropped if a response is overdue, so that kazoo tries the next server.
        """
        if not self._is_serving and len(readers) > 1:  # kazoo now also waits for requests
            self._is_serving = True
            self.completion_queue.put(self.authentication_ended.set)
        if writers and self._response_due_s is None:
            self._response_due_s = max(
                self._received_s + self._session_s * _SINCE_RESPONSE,
                time.monotonic() + self._session_s * _SINCE_REQUEST,
            )
        due_s = self._response_due_s if len(readers) > 1 else None
        if due_s is not None:
            left_s = max(due_s - time.monotonic(), 0)
            timeout = left_s if timeout is None else min(timeout, left_s)
        ready = self._select(readers, writers, timeout)
        if readers and readers[0] in ready[0]:
            self._received_s, self._response_due_s = time.monotonic(), None
        elif due_s is not None and time.monotonic() >= due_s:
            self._record_error(f"{self._server} has stopped responding")
            raise ConnectionDropped(self.last_error)
        return ready

    def _select(self, readers: Any, writers: Any, timeout: float | None) -> Any:
        """Wait for sockets, with a shorter timeout while a session request or a partial response is pending.

        kazoo waits for a single socket only in these two situations.
        """
        decrypted = [each for each in readers if isinstance(each, ssl.SSLSocket) and each.pending()]
        if decrypted:  # buffered TLS data does not make the socket readable
            others, _, _ = _wait_for_sockets([each for each in readers if each not in decrypted], [], 0)
            return [*decrypted, *others], [], []
        if len(readers) != 1:
            return _wait_for_sockets(readers, writers, timeout)
        limit_s = self._session_s * _PARTIAL_RESPONSE
        if self._attempt_end_s is not None:
            limit_s = max(self._attempt_end_s - time.monotonic(), 0)
        if timeout is not None:
            limit_s = min(timeout, limit_s)
        ready = _wait_for_sockets(readers, writers, limit_s)
        if ready[0] and self._attempt_end_s is not None and not isinstance(readers[0], ssl.SSLSocket):
            self._peek_session(readers[0])
        return ready

    def _peek_session(self, connection: socket.socket) -> None:
        """Peek at the server's connect response, and leave it in the socket for kazoo."""
        while len(start := _peek(connection)) < _GRANTED.size:
            if not start:
                self.last_error = self._describe_closed()
                return
            if start[0] == _TLS_ALERT:
                self.last_error = f"{self._server} responded with TLS; {_TLS_ADVICE}"
                return
            if time.monotonic() > (self._attempt_end_s or 0):
                return
            time.sleep(0.001)
        self._granted(start)

    def _describe_closed(self) -> str:
        """List why a server may close a new connection. TLS is no cause if these settings have worked."""
        other = _TLS_ADVICE if self.granted_ms is None else "its data may be older than this session"
        return (
            f"{self._server} closed the connection; it may have no quorum or have reached maxClientCnxns,"
            f" or {other}"
        )

    def _granted(self, start: bytes) -> None:
        """Record the granted session timeout from the start of the server's connect response."""
        _, _, granted_ms = _GRANTED.unpack(start)
        self._attempt_end_s = None
        self.last_error = self._logged_error = ""
        if granted_ms > 0:  # 0 means that the session has expired
            self.granted_ms, self._session_s, self._attempts = granted_ms, granted_ms / 1000, 0

    def async_result(self) -> Any:
        """Create a result, and link its callback before the request is sent.

        The response, and an event that follows it, may arrive before the call that sends the request returns.
        """
        result = super().async_result()
        callback, self.on_next_result = self.on_next_result, None
        if callback is not None:
            result.rawlink(callback)
        return result
