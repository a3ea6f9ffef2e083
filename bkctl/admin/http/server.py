"""The HTTP server of a process, which serves Prometheus metrics and Apache BookKeeper's HTTP admin API.

Paths, bodies and status codes match Apache BookKeeper, including the 404 for a wrong method. As there, any
client that reaches the port may use it, unless credentials are configured (see `bkctl.admin.authorizer`).
There are two differences: cross-site requests from browsers are rejected (see `origin_check`), and no
response contains a ledger password.

Source: upstream HttpRouter.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING

from aiohttp import web

from bkctl.admin.http import responses
from bkctl.admin.http.connection import HttpConnection, drop_tracebacks
from bkctl.admin.http.origin_check import OriginCheck
from bkctl.admin.http.responses import Handler
from bkctl.admin.sockets import create_listening_socket
from bkctl.errors import BkctlError, BookieExitCode, BookieStartError, UnauthorizedAccessError
from bkctl.formats.events import Report
from bkctl.runtime import connection_errors
from bkctl.runtime.servers import stop_accepting
from bkctl.runtime.timestamps import now_ms
from bkctl.server.fd_limit import with_fd_reserve

if TYPE_CHECKING:
    from bkctl.admin.authorizer import Authorizer
    from bkctl.config.bookie import BookieSettings
    from bkctl.metadata.event_history import EventQueue
    from bkctl.security.tls import ReloadingContext

# These paths are exempt from the Host and Origin check, because probes and scrapers use them.
_PROBE_PATHS = frozenset(("/metrics", "/heartbeat", "/api/v1/bookie/is_ready"))
_METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_BODY_BYTES_MAX = 64 << 10
_CONNECTIONS_MAX = 256
_REQUESTS_MAX = 64  # concurrent requests


class HttpServer:
    """Serves /metrics and the admin routes, with limits on connections, requests and body size.

    Args:
        metrics: returns the metrics in Prometheus' text format.
        handlers: the admin API's handlers by path, or None to serve only /metrics (prometheusStatsHttpPort).
        names: additional host names to accept in the Host header.
        authorizer: checks each request; None allows every request.
        keys: the TLS context for HTTPS, or None for plaintext.
    """

    def __init__(
        self,
        metrics: Callable[[], str],
        handlers: Mapping[str, Handler] | None,
        *,
        names: Collection[str] = (),
        authorizer: "Authorizer | None" = None,
        keys: "ReloadingContext | None" = None,
    ) -> None:
        self._metrics = metrics
        self._authorizer = authorizer
        self._tls = keys
        self._origin_check = OriginCheck(names)
        self._requests = 0
        self.events: EventQueue | None = None  # receives the requests that change something
        self._listener: asyncio.Server | None = None
        app = web.Application(client_max_size=_BODY_BYTES_MAX, middlewares=[self._bounded, self._audited])
        all_handlers: dict[str, Handler] = {"/metrics": self._get_metrics}
        if handlers is not None:
            all_handlers |= {"/heartbeat": _heartbeat, **handlers}
        for path, handler in all_handlers.items():
            app.router.add_route("*", path, handler)
            # Apache BookKeeper's documentation writes these paths with a trailing slash.
            app.router.add_route("*", f"{path}/", handler)
        self._idle_s = responses.IDLE_TIMEOUT_S
        self._runner = web.AppRunner(app, shutdown_timeout=1)

    @classmethod
    def of(
        cls,
        settings: "BookieSettings",
        metrics: Callable[[], str],
        handlers: Mapping[str, Handler] | None,
        bookie_keys: "ReloadingContext | None" = None,
    ) -> "HttpServer":
        """Create a server from a bookie's settings. Raises BadInputError if a configured file is unusable."""
        from bkctl.admin.authorizer import Authorizer
        from bkctl.admin.tls import http_tls_context

        names = [*settings.http_names, settings.advertised_address]
        authorizer = Authorizer(settings, settings.http_ca)
        keys = http_tls_context(settings, bookie_keys)
        return cls(metrics, handlers, names=names, authorizer=authorizer, keys=keys)

    async def open(self, host: str, port: int, keys: str) -> int:
        """Start listening and return the bound port.

        Raises BookieStartError, whose message includes `keys`, the names of the host and port settings.
        """
        try:
            sock = await create_listening_socket(host, port)
        except OSError as error:
            raise BookieStartError(
                f"HTTP cannot listen at {host}:{port}: {connection_errors.reason(error)}; change {keys}",
                BookieExitCode.SERVER,
            ) from error
        try:
            await self._runner.setup()
            loop = asyncio.get_running_loop()
            self._listener = await loop.create_server(with_fd_reserve(self._protocol_factory()), sock=sock)
        except BaseException:
            sock.close()
            raise
        bound: int = sock.getsockname()[1]
        return bound

    def _protocol_factory(self) -> Callable[[], asyncio.BaseProtocol]:
        """Return the protocol factory for new connections."""
        if self._tls is None:
            return self._connection
        from bkctl.admin.tls import TlsAcceptor

        return TlsAcceptor(self._tls, self._connection, ["http/1.1"])

    def _connection(self) -> asyncio.BaseProtocol:
        server = self._runner.server
        assert server is not None  # created by `setup`
        if len(server.connections) >= _CONNECTIONS_MAX:
            return _RejectConnection()
        loop = asyncio.get_running_loop()
        return HttpConnection(server, loop=loop, access_log=None, keepalive_timeout=self._idle_s)  # type: ignore[arg-type]

    async def close(self) -> None:
        if self._listener is not None:
            await stop_accepting(self._listener)
        await self._runner.cleanup()

    @web.middleware
    async def _bounded(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if self._requests >= _REQUESTS_MAX:
            return web.Response(status=503, text="too many concurrent requests; try again later")
        if request.path.rstrip("/") not in _PROBE_PATHS and (
            rejection := await self._origin_check.rejection_reason(
                request.host, request.headers.get("Origin")
            )
        ):
            return web.Response(status=403, text=rejection)
        if (
            self._authorizer is not None
            and self._authorizer.restricted
            and (response := self._authorize(request, self._authorizer))
        ):
            return response
        self._requests += 1
        try:
            return await handler(request)
        except (BkctlError, OSError) as error:
            drop_tracebacks(error)  # the request references the error of a truncated body
            return web.Response(status=500, text=" ".join(str(error).split()))
        finally:
            self._requests -= 1

    @web.middleware
    async def _audited(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        changes = request.method in ("PUT", "POST", "DELETE") and request.path.startswith("/api/")
        if self.events is None or not changes or request.match_info.http_exception is not None:
            return await handler(request)
        from bkctl.admin.http.audit import request_event

        started_ms, status = now_ms(), 500
        try:
            response = await handler(request)
            status = response.status
            return response
        except web.HTTPException as error:
            status = error.status
            raise
        finally:
            self.events.put_report(Report(request_event(request, status, started_ms, self._authorizer)))

    def _authorize(self, request: web.Request, authorizer: "Authorizer") -> web.Response | None:
        from bkctl.admin.authorizer import UnauthenticatedError, identify_caller, required_permission

        path = request.path.rstrip("/")
        authorization = request.headers.get("Authorization", "")
        try:
            authorizer.authorize(
                path,
                required_permission(request.method, path),
                identify_caller(request.transport),
                authorization,
            )
        except UnauthenticatedError as error:
            return web.Response(status=401, text=str(error), headers={"WWW-Authenticate": "Bearer"})
        except UnauthorizedAccessError as error:
            return web.Response(status=403, text=str(error))
        return None

    async def _get_metrics(self, request: web.Request) -> web.Response:
        if request.method != "GET":
            return web.Response(status=403, text=f"{request.method} is forbidden. Should be GET method")
        text = self._metrics()
        return web.Response(body=text.encode(), headers={"Content-Type": _METRICS_TYPE})


async def _heartbeat(_request: web.Request) -> web.Response:
    return web.Response(text="OK\n")


class _RejectConnection(asyncio.Protocol):
    """Closes a connection that exceeds the connection limit."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()
