"""A client for the parts of Apache BookKeeper's HTTP admin API that bkctl uses.

Source: upstream HttpRouter and its services. Their documentation is wrong on two points: the flags of
`suspend` and `resume` must be JSON booleans, and most rejections have the status 404.
"""

import asyncio
import http.client
import json
import ssl
from contextlib import suppress
from functools import partial
from io import BytesIO
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

from bkctl.admin.endpoint import AdminEndpoint, find_endpoint
from bkctl.errors import (
    BookieHandleNotAvailableError,
    CorruptDataError,
    NotFoundError,
    RefusedError,
    SecurityError,
    UnauthorizedAccessError,
)
from bkctl.formats.bounded_json import parse_json
from bkctl.formats.service_info import HTTP, BookieServiceInfo
from bkctl.runtime import connection_errors, resolver, running_time
from bkctl.runtime.addresses import authority
from bkctl.runtime.redaction import REDACTED, is_secret, redact
from bkctl.security.certificate import describe_tls_error, is_hostname_mismatch
from bkctl.types import Address, BookieId

if TYPE_CHECKING:
    from bkctl.config.security import AccessSettings

_GC = "/api/v1/bookie/gc"
RESPONSE_BYTES_MAX = 8 * 1024 * 1024


class HttpAdminClient:
    """Sends HTTP admin requests to one bookie.

    Every request may raise the following errors.

    Raises:
        BookieHandleNotAvailableError: the bookie is unreachable, or did not respond in time.
        NotFoundError: the bookie does not have the route.
        RefusedError: the bookie rejected the request.
        UnauthorizedAccessError: authentication failed, or a permission is missing.
        SecurityError: TLS failed.
        CorruptDataError: the response has an unexpected form.
    """

    def __init__(self, endpoint: Address | AdminEndpoint, *, timeout_s: float = 5.0) -> None:
        self._endpoint = endpoint if isinstance(endpoint, AdminEndpoint) else AdminEndpoint(endpoint)
        self.address = self._endpoint.address
        self._timeout_s = timeout_s
        self._root = _url(self._endpoint)

    @classmethod
    def of(
        cls,
        bookie_id: BookieId,
        info: BookieServiceInfo,
        *,
        timeout_s: float = 5.0,
        access: "AccessSettings | None" = None,
    ) -> "HttpAdminClient":
        """Create a client from a bookie's registration. Raises NotFoundError if it has no HTTP endpoint."""
        endpoint = find_endpoint(info, HTTP, access)
        if endpoint is None:
            raise NotFoundError(f"bookie {bookie_id} registered no HTTP admin endpoint")
        return cls(endpoint, timeout_s=timeout_s)

    async def is_ready(self) -> bool:
        """Return whether the bookie has fully started.

        Raises NotFoundError if its version lacks this route.
        """
        status, _ = await self._request_text("GET", "/api/v1/bookie/is_ready", None)
        return status == http.client.OK

    async def gc_details(self) -> dict[str, Any]:
        """Return the garbage collection details of the first ledger directory, or an empty dictionary."""
        details = await self._request_json("GET", "/api/v1/bookie/gc_details")
        if not isinstance(details, list) or not all(isinstance(each, dict) for each in details):
            raise CorruptDataError(f"{self._root}: gc_details is not a list of objects")
        return details[0] if details else {}

    async def paused(self) -> tuple[bool, bool]:
        """Return whether minor and major compactions are suspended, in that order."""
        state = await self._request_json("GET", f"{_GC}/suspend_compaction")
        flags = [
            str(state.get(key)).lower() == "true" for key in ("isMinorGcSuspended", "isMajorGcSuspended")
        ]
        return flags[0], flags[1]

    async def trigger_gc(self, *, minor: bool, major: bool) -> None:
        await self._request_json("PUT", _GC, {"forceMajor": major, "forceMinor": minor})

    async def pause_gc(self, *, minor: bool, major: bool) -> None:
        await self._request_json(
            "PUT", f"{_GC}/suspend_compaction", {"suspendMajor": major, "suspendMinor": minor}
        )

    async def resume_gc(self, *, minor: bool, major: bool) -> None:
        await self._request_json(
            "PUT", f"{_GC}/resume_compaction", {"resumeMajor": major, "resumeMinor": minor}
        )

    async def state(self) -> dict[str, Any]:
        """Return the flags `running`, `readOnly`, `shuttingDown` and `availableForHighPriorityWrites`."""
        state: dict[str, Any] = await self._request_json("GET", "/api/v1/bookie/state")
        return state

    async def settings(self) -> dict[str, str]:
        """Return the bookie's configured settings in the notation of bk_server.conf, without secrets."""
        configured = await self._request_json("GET", "/api/v1/config/server_config")
        if not isinstance(configured, dict):
            raise CorruptDataError(f"{self._root}: server_config is not an object")
        texts = {
            key: ",".join(map(str, value)) if isinstance(value, list) else str(value)
            for key, value in configured.items()
        }
        return {key: REDACTED if text and is_secret(key) else redact(text) for key, text in texts.items()}

    async def set_read_only(self, read_only: bool) -> bool:
        response = await self._request_json("PUT", "/api/v1/bookie/state/readonly", {"readOnly": read_only})
        return bool(response.get("readOnly"))

    async def _request_json(self, method: str, path: str, body: dict[str, bool] | None = None) -> Any:
        status, text = await self._request_text(method, path, body)
        where = f"{self._root}{path}"
        if status != http.client.OK:
            raise RefusedError(f"{where} returned {status}: {' '.join(text.split())[:200]}")
        try:
            return parse_json(text)
        except ValueError as error:
            raise CorruptDataError(f"{where} did not return JSON: {' '.join(text.split())[:100]}") from error

    async def _request_text(self, method: str, path: str, body: dict[str, bool] | None) -> tuple[int, str]:
        """Send a request and return the status and body. Raises NotFoundError for a 404."""
        where = f"{self._root}{path}"
        try:
            async with running_time.timeout(self._timeout_s):
                status, text = await _request(self._endpoint, method, path, body)
        except OSError as error:
            timed_out = connection_errors.within(self._timeout_s * 1000)
            reason = connection_errors.reason(error, self.address.host, late=timed_out)
            raise BookieHandleNotAvailableError(f"{where}: {reason}") from error
        if status == http.client.NOT_FOUND:
            raise NotFoundError(
                f"{where} was not found: the bookie is too old, or its HTTP admin API is disabled"
            )
        return status, text


async def http_get(endpoint: AdminEndpoint, path: str) -> str:
    """Send a GET request and return the response body. The caller limits the time.

    Raises:
        BookieHandleNotAvailableError: the response is incomplete or too long, or its status is not 200.
        UnauthorizedAccessError: the status is 401 or 403.
        SecurityError: TLS failed.
        OSError: the connection failed.
    """
    status, text = await _request(endpoint, "GET", path)
    if status != http.client.OK:
        raise BookieHandleNotAvailableError(f"{_url(endpoint, path)}: status {status}")
    return text


def _authority(endpoint: AdminEndpoint) -> str:
    return authority(endpoint.address.host, endpoint.address.port)


def _url(endpoint: AdminEndpoint, path: str = "") -> str:
    return f"{'https' if endpoint.encrypted else 'http'}://{_authority(endpoint)}{path}"


async def _request(
    endpoint: AdminEndpoint, method: str, path: str, body: dict[str, bool] | None = None
) -> tuple[int, str]:
    """Send a request on a new connection, and return the status and body. A cancellation disconnects."""
    where, content = _url(endpoint, path), "" if body is None else json.dumps(body)
    headers = {"Host": _authority(endpoint), "Accept": "*/*", "Connection": "close", **endpoint.headers}
    if content:
        headers |= {"Content-Type": "application/json", "Content-Length": str(len(content))}
    head = "".join(f"{name}: {text}\r\n" for name, text in headers.items())
    received = bytearray()
    try:
        reader, writer = await _connect(endpoint, *endpoint.names)
        try:
            writer.write(f"{method} {path} HTTP/1.1\r\n{head}\r\n{content}".encode())
            while len(received) <= RESPONSE_BYTES_MAX and (more := await reader.read(RESPONSE_BYTES_MAX)):
                received += more
        finally:
            writer.transport.abort()  # `close` would wait for an unresponsive server's TLS shutdown
    except ssl.SSLError as error:
        raise SecurityError(f"{where}: {describe_tls_error(error)}") from error
    status, text = _parse_response(where, received)
    if status in (http.client.UNAUTHORIZED, http.client.FORBIDDEN):
        raise UnauthorizedAccessError(f"{where}: {' '.join(text.split())[:300]}")
    return status, text


def _parse_response(where: str, data: bytearray) -> tuple[int, str]:
    if len(data) > RESPONSE_BYTES_MAX:
        raise BookieHandleNotAvailableError(
            f"{where}: the response is longer than {RESPONSE_BYTES_MAX} bytes"
        )
    if b"\r\n\r\n" in data:  # HTTPResponse would accept truncated headers
        source = SimpleNamespace(makefile=lambda _mode: BytesIO(data))  # all that it needs of a socket
        response = http.client.HTTPResponse(cast(Any, source))
        with suppress(http.client.HTTPException, ValueError, OverflowError):
            response.begin()
            return response.status, response.read().decode("utf-8", "replace")
    raise BookieHandleNotAvailableError(f"{where}: the response is incomplete or not HTTP")


async def _connect(
    endpoint: AdminEndpoint, name: str, *others: str
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a connection. With HTTPS, the certificate must be valid for `name` or one of `others`."""
    address, context = endpoint.address, endpoint.context
    connect = partial(
        resolver.open_stream, address.host, address.port, endpoint.proxy, limit=RESPONSE_BYTES_MAX
    )
    if context is None:
        return await connect()
    try:
        return await connect(ssl=context, server_hostname=name)
    except ssl.SSLCertVerificationError as error:
        if not (others and is_hostname_mismatch(error)):
            raise
    return await _connect(endpoint, *others)
