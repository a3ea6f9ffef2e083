"""Performs all name lookups of the process, and connects to hosts by name.

A call of the C library's resolver cannot be cancelled, and takes minutes if no name server responds. On the
event loop's executor, it would delay other work and the exit of the process. Lookups therefore run on daemon
threads of their own, and a caller can stop waiting at any time. Concurrent lookups of one name share a call,
and nothing is cached.

Every failure is a `NameLookupError`, which says that the lookup failed and names the host.
"""

import asyncio
import ipaddress
import os
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from bkctl.runtime import running_time
from bkctl.runtime.connection_errors import NameLookupError

TIMEOUT_S = 30.0  # enough for a search list whose first name server is down
_THREADS_MAX = 128  # a lookup waits for a thread only while this many others are in progress
_STALLED_S = 1.0
_TRY_AGAIN = 2  # of netdb.h

_Query = Callable[[str], list[str]]


class Proxy(Protocol):
    """Connects to hosts on behalf of this process, and resolves their names itself. `str` gives its URL."""

    async def open_socket(self, host: str, port: int) -> socket.socket:
        """Return a non-blocking socket that leads to the host. Raises OSError, which may be a ProxyError."""


class Lookup:
    """One call of the C library's resolver, for which several threads and event loops can wait."""

    def __init__(self, query: _Query, host: str) -> None:
        self._started_s = time.monotonic()
        self._query = query
        self._host = host
        self._found: list[str] = []
        self._error_number = socket.EAI_NONAME
        self._done = threading.Event()
        self._waiting: set[asyncio.Future[None]] = set()

    @property
    def is_done(self) -> bool:
        return self._done.is_set()

    def result(self, timeout_s: float) -> list[str]:
        """Block for up to `timeout_s`, and return what was found. Raises NameLookupError."""
        if not self._done.wait(timeout_s):
            raise NameLookupError(socket.EAI_AGAIN, self._host)
        if not self._found:
            raise NameLookupError(self._error_number, self._host)
        return list(self._found)

    async def wait(self, timeout_s: float) -> list[str]:
        """Wait for up to `timeout_s`, and return what was found. Raises NameLookupError."""
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.add(woken)
        timer = running_time.Timer(timeout_s, lambda: _wake(woken))
        try:
            if not self.is_done:
                await woken
        except asyncio.CancelledError as cancelled:
            # If the caller's timeout has expired, `connection_errors.reason` reports this cause.
            raise cancelled from NameLookupError(socket.EAI_AGAIN, self._host)
        finally:
            timer.cancel()
            self._waiting.discard(woken)
        return self.result(0)

    def _run(self) -> None:
        try:
            self._found = self._query(self._host)
        except socket.herror as error:
            self._error_number = socket.EAI_AGAIN if error.errno == _TRY_AGAIN else socket.EAI_NONAME
        except OSError as error:
            self._error_number = error.errno or socket.EAI_NONAME
        except Exception:  # Python rejects malformed names with several exception types
            return

    def _finish(self) -> None:
        self._done.set()
        for woken in self._waiting.copy():
            with suppress(RuntimeError):  # its loop is closed
                woken.get_loop().call_soon_threadsafe(_wake, woken)


def _wake(woken: "asyncio.Future[None]") -> None:
    if not woken.done():
        woken.set_result(None)


class _Threads:
    """Runs each lookup on a thread of its own, up to a limit.

    One idle thread remains for the next lookup.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all threads and lookups, because a forked child has none of them."""
        self._changed = threading.Condition()
        self._lookups: dict[tuple[_Query, str], Lookup] = {}  # queued or running
        self._queue: deque[tuple[_Query, str]] = deque()
        self._count = 0
        self._has_idle_thread = False

    def submit(self, query: _Query, host: str) -> Lookup:
        """Start a lookup, or return the one that is in progress."""
        key = query, host
        with self._changed:
            if (lookup := self._lookups.get(key)) is not None:
                return lookup
            lookup = self._lookups[key] = Lookup(query, host)
            self._queue.append(key)
            self._changed.notify()
            if self._count < min(len(self._lookups), _THREADS_MAX):
                with suppress(RuntimeError):  # the interpreter is exiting, or a limit on threads is reached
                    threading.Thread(target=self._work, name="bkctl-resolver", daemon=True).start()
                    self._count += 1
            if self._count:
                return lookup
            self._queue.pop()
        self._perform(key)  # without any thread, blocking the caller is the only way to get a result
        return lookup

    def in_progress(self) -> list[Lookup]:
        with self._changed:
            return list(self._lookups.values())

    def _work(self) -> None:
        while True:
            with self._changed:
                if not self._queue:
                    if self._has_idle_thread:
                        self._count -= 1
                        return
                    self._has_idle_thread = True
                    self._changed.wait_for(lambda: self._queue)
                    self._has_idle_thread = False
                key = self._queue.popleft()
            self._perform(key)

    def _perform(self, key: tuple[_Query, str]) -> None:
        lookup = self._lookups[key]
        lookup._run()
        with self._changed:  # before any caller wakes, so that its next lookup is a new one
            del self._lookups[key]
        lookup._finish()


_threads = _Threads()
os.register_at_fork(after_in_child=_threads.reset)


def _query_addresses(host: str) -> list[str]:
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(_address_text(each[4]) for each in found))


def _address_text(address: Sequence[Any]) -> str:
    """Return the IP address of a socket address, with the zone of a link-local one."""
    return f"{address[0]}%{address[3]}" if len(address) > 3 and address[3] else str(address[0])


def _query_names(host: str) -> list[str]:
    name, aliases, _ = socket.gethostbyaddr(host)
    return [name, *aliases]


def is_address(host: str) -> bool:
    """Return whether `host` is an IP address, which needs no lookup."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


async def resolve(host: str, timeout_s: float = TIMEOUT_S) -> list[str]:
    """Return the IP addresses of `host`, in the system's order of preference. Raises NameLookupError.

    An event loop with a network of its own, such as a simulator's, can provide the method `resolve_host`.
    """
    if is_address(host):
        return [host]
    if (resolve_host := getattr(asyncio.get_running_loop(), "resolve_host", None)) is not None:
        return list(await resolve_host(host))
    return await start_resolving(host).wait(timeout_s)


def resolve_blocking(host: str, timeout_s: float = TIMEOUT_S) -> list[str]:
    """Do the same as `resolve`, for callers without an event loop."""
    return [host] if is_address(host) else start_resolving(host).result(timeout_s)


def start_resolving(name: str) -> Lookup:
    """Start looking up the IP addresses of a host name."""
    return _threads.submit(_query_addresses, name)


def describe_stalled(host: str | None = None) -> str:
    """Describe an overdue lookup of `host`, or else of any host, as the likely cause of a timeout.

    The result is "" if there is none.
    """
    for lookup in _threads.in_progress():
        if host in (None, lookup._host) and time.monotonic() - lookup._started_s >= _STALLED_S:
            return str(NameLookupError(socket.EAI_AGAIN, lookup._host))
    return ""


async def reverse(address: str, timeout_s: float = TIMEOUT_S) -> str:
    """Return the host name of an IP address. Raises NameLookupError."""
    return (await _threads.submit(_query_names, address).wait(timeout_s))[0]


def reverse_blocking(address: str, timeout_s: float = TIMEOUT_S) -> str:
    """Do the same as `reverse`, for callers without an event loop."""
    return _threads.submit(_query_names, address).result(timeout_s)[0]


async def qualified_name(timeout_s: float = TIMEOUT_S) -> str:
    """Return the fully qualified name of this machine, or its host name if the lookup fails."""
    try:
        return _first_qualified(await _threads.submit(_query_names, socket.gethostname()).wait(timeout_s))
    except NameLookupError:
        return socket.gethostname()


def qualified_name_blocking() -> str:
    """Do the same as `qualified_name`, for callers without an event loop."""
    try:
        return _first_qualified(_threads.submit(_query_names, socket.gethostname()).result(TIMEOUT_S))
    except NameLookupError:
        return socket.gethostname()


def _first_qualified(names: list[str]) -> str:
    return next((name for name in names if "." in name), names[0])


async def connect[ProtocolType: asyncio.BaseProtocol](
    factory: Callable[[], ProtocolType], host: str, port: int, proxy: Proxy | None = None
) -> tuple[asyncio.Transport, ProtocolType]:
    """Resolve `host`, and connect as the event loop's `create_connection` does. Raises OSError."""
    loop = asyncio.get_running_loop()
    if proxy is not None:
        return await loop.create_connection(factory, sock=await proxy.open_socket(host, port))
    return await _connect_to_any(host, port, partial(loop.create_connection, factory))


async def open_stream(
    host: str, port: int, proxy: Proxy | None = None, **options: Any
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Resolve `host`, and connect as `asyncio.open_connection` does. Raises OSError.

    The option `ssl` requires `server_hostname`, because the certificate would otherwise be checked against
    the address.
    """
    if proxy is not None:
        return await asyncio.open_connection(sock=await proxy.open_socket(host, port), **options)
    return await _connect_to_any(host, port, partial(asyncio.open_connection, **options))


async def open_socket(host: str, port: int) -> socket.socket:
    """Resolve `host`, and return a connected, non-blocking socket. Raises OSError."""
    return await _connect_to_any(host, port, _connected_socket)


async def _connected_socket(address: str, port: int) -> socket.socket:
    connection = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(connection, (address, port))
    except BaseException:
        connection.close()
        raise
    return connection


async def _connect_to_any[T](host: str, port: int, attempt: Callable[[str, int], Awaitable[T]]) -> T:
    addresses = await resolve(host)
    if len(addresses) == 1:
        return await attempt(addresses[0], port)
    failures = []
    for address in addresses:
        try:
            return await attempt(address, port)
        except ssl.SSLError:  # the host was reached
            raise
        except OSError as error:
            failures.append(str(error))
    raise OSError("; ".join(failures))


def grpc_target(addresses: Sequence[str], port: int) -> str:
    """Return a gRPC target for IP addresses, which gRPC tries in order and without its own resolver."""
    if not any(":" in address for address in addresses):
        return "ipv4:" + ",".join(f"{address}:{port}" for address in addresses)
    mapped = [address if ":" in address else f"::ffff:{address}" for address in addresses]
    return "ipv6:" + ",".join(f"[{address.replace('%', '%25')}]:{port}" for address in mapped)
