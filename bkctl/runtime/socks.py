"""Connects to hosts through a SOCKS5 proxy, which also resolves their names.

python-socks encodes and checks the messages. Its own connectors are not used, because their errors do not
show whether the proxy or the target has failed, and their name lookups cannot be abandoned.

Source: RFC 1928 and RFC 1929.
"""

import asyncio
import re
import socket
from dataclasses import dataclass, field
from urllib.parse import unquote, urlsplit

from python_socks._protocols import socks5
from python_socks._protocols.errors import ReplyError

from bkctl.errors import BadInputError
from bkctl.runtime import connection_errors, resolver, running_time
from bkctl.runtime.addresses import authority
from bkctl.runtime.connection_errors import ProxyError

_DEFAULT_PORT = 1080
_GREETING_S = 4.0  # less than the timeout of an admin call, so that its error can name the proxy
_HOST = re.compile(r"[\w.-]{1,253}")
_FIELD_BYTES_MAX = 255
_ADDRESS_BYTES: dict[int, int] = {socks5.AddressType.IPV4: 4, socks5.AddressType.IPV6: 16}
_TARGET_FAILURES: dict[int, str] = {
    socks5.ReplyCode.GENERAL_FAILURE: "the connection failed",
    socks5.ReplyCode.CONNECTION_NOT_ALLOWED: "its rules forbid this address",
    socks5.ReplyCode.NETWORK_UNREACHABLE: "network is unreachable",
    socks5.ReplyCode.HOST_UNREACHABLE: "the host is unknown or unreachable",
    socks5.ReplyCode.CONNECTION_REFUSED: "connection refused",
    socks5.ReplyCode.TTL_EXPIRED: "connection timed out",
}
_NOT_SOCKS = "does not respond as a SOCKS5 proxy; check that this is the port of 'ssh -D' or of such a proxy"


@dataclass(frozen=True, slots=True)
class SocksProxy:
    """A SOCKS5 proxy. Neither `str` nor `repr` shows its credentials."""

    host: str
    port: int
    user: str = field(default="", repr=False)
    password: str = field(default="", repr=False)

    @classmethod
    def parse(cls, url: str, origin: str) -> "SocksProxy":
        """Parse the URL that `origin` has provided.

        Raises BadInputError. It quotes nothing, because any part of a malformed URL may be the password.
        """

        def invalid(why: str) -> BadInputError:
            return BadInputError(f"{origin} is invalid: {why}; write socks5://[USER:PASSWORD@]HOST[:PORT]")

        url = url.strip()
        if not url.lower().startswith(("socks5://", "socks5h://")):
            raise invalid("only SOCKS5 proxies are supported" if "://" in url else "it has no scheme")
        try:
            parts = urlsplit(url)
            if parts.path not in ("", "/") or parts.query or parts.fragment:
                raise invalid("it has a path, or a password with '/', '?' or '#' that is not percent-encoded")
            host, port = parts.hostname or "", parts.port
        except ValueError:
            host, port = "", None
        if port == 0 or not (_HOST.fullmatch(host) or resolver.is_address(host)):
            raise invalid("it needs a host, and its port must be from 1 to 65535")
        login = unquote(parts.username or ""), unquote(parts.password or "")
        if any(login) and not all(each.isascii() and 0 < len(each) <= _FIELD_BYTES_MAX for each in login):
            raise invalid(
                f"the user and the password must each have 1 to {_FIELD_BYTES_MAX} ASCII characters"
            )
        return cls(host, port or _DEFAULT_PORT, *login)

    def __str__(self) -> str:
        return f"socks5://{authority(self.host, self.port)}"

    async def open_socket(self, host: str, port: int) -> socket.socket:
        """Return a non-blocking socket that leads to a host. The caller limits the time.

        Raises:
            ProxyError: The proxy is unavailable, or has rejected this client.
            OSError: The proxy works, but cannot connect to the host.
        """
        try:
            request = socks5.ConnectRequest(host.strip("[]"), port).dumps()
        except ValueError, OverflowError:
            raise connection_errors.NameLookupError(socket.EAI_NONAME, host) from None
        connection = await self._open_session()
        try:
            if why := await self._request_connection(connection, request):
                raise ConnectionError(f"the proxy {self} cannot connect to it: {why}")
        except BaseException:
            connection.close()
            raise
        return connection

    async def _open_session(self) -> socket.socket:
        """Connect to the proxy itself, and authenticate. Raises ProxyError."""
        connection = None
        try:
            async with running_time.timeout(_GREETING_S):
                connection = await resolver.open_socket(self.host, self.port)
                await self._authenticate(connection)
        except BaseException as error:
            if connection is None:
                why = connection_errors.reason(error if isinstance(error, OSError) else TimeoutError())
                failure = self._error(
                    f"is unreachable: {why}; start it, as with 'ssh -D', or correct its URL"
                )
            else:
                connection.close()
                failure = self._error(_NOT_SOCKS)
            if isinstance(error, asyncio.CancelledError):
                raise error from failure  # `connection_errors.reason` reports it for the caller's timeout
            if isinstance(error, OSError) and not isinstance(error, ProxyError):
                raise failure from None
            raise
        return connection

    async def _authenticate(self, connection: socket.socket) -> None:
        offer = socks5.AuthMethodsRequest(self.user, self.password)
        version, method = await _exchange(connection, offer.dumps(), socks5.AuthMethodReply.SIZE)
        if version != socks5.SOCKS_VER:
            raise self._error(_NOT_SOCKS)
        if method not in offer.methods:
            if self.user:
                raise self._error("accepts no password; bkctl supports no other kind of authentication")
            raise self._error("requires authentication; add USER:PASSWORD@ to its URL")
        if method == socks5.AuthMethod.USERNAME_PASSWORD:
            request = socks5.AuthRequest(self.user, self.password).dumps()
            try:
                socks5.AuthReply.loads(await _exchange(connection, request, socks5.AuthReply.SIZE))
            except ReplyError, ConnectionError:
                raise self._error("rejects the user or the password in its URL") from None

    async def _request_connection(self, connection: socket.socket, request: bytes) -> str:
        """Return why the proxy cannot connect to the target, or "" if it has. Raises ProxyError."""
        try:
            reply = await _exchange(connection, request, 2)
            if reply[1] == socks5.ReplyCode.SUCCEEDED:
                reply += await _receive(
                    connection, 3
                )  # up to the first byte of an address, or a name's length
                reply += await _receive(connection, _ADDRESS_BYTES.get(reply[3], 1 + reply[4]) + 1)
            socks5.ConnectReply.loads(reply)
        except ReplyError as error:
            if error.error_code is None:
                raise self._error(_NOT_SOCKS) from None
            return _TARGET_FAILURES.get(error.error_code, str(error).lower())
        except ValueError:
            raise self._error(_NOT_SOCKS) from None
        except OSError:
            # OpenSSH closes the connection without a reply, both if the target fails and if it exits itself.
            (await self._open_session()).close()
            return "the port is closed, the name is unknown there, or forwarding is forbidden"
        return ""

    def _error(self, predicate: str) -> ProxyError:
        return ProxyError(f"the proxy {self} {predicate}")


async def _exchange(connection: socket.socket, request: bytes, reply_bytes: int) -> bytes:
    await asyncio.get_running_loop().sock_sendall(connection, request)
    return await _receive(connection, reply_bytes)


async def _receive(connection: socket.socket, count: int) -> bytes:
    """Receive exactly `count` bytes, because those after the proxy's reply belong to the target."""
    data = b""
    while len(data) < count:
        if not (more := await asyncio.get_running_loop().sock_recv(connection, count - len(data))):
            raise ConnectionResetError
        data += more
    return data
