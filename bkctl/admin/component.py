"""The lifecycle component that starts a bookie's gRPC admin service and, if configured, its HTTP server.

Each service imports its libraries when it opens, so that a bookie loads only what its configuration requires.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from bkctl.admin.local_token import offer_token
from bkctl.config.bookie import BookieSettings
from bkctl.formats.service_info import ADMIN_GRPC, HTTP, Endpoint
from bkctl.metadata.event_history import EventQueue
from bkctl.runtime.addresses import WILDCARD_HOSTS
from bkctl.server.component import BookieView
from bkctl.types import Address

if TYPE_CHECKING:
    from bkctl.admin.http.bookie_routes import BookieRoutes
    from bkctl.admin.http.command_runner import CommandRunner
    from bkctl.admin.http.server import HttpServer
    from bkctl.admin.metrics.exposition import MetricsText
    from bkctl.admin.rpc.lazy_listener import LazyListener
    from bkctl.admin.rpc.service import AdminService
    from bkctl.security.monitor import SecurityMonitor


_PROMETHEUS = "PrometheusMetricsProvider"  # suffix of the statsProviderClass setting


class AdminComponent:
    """Runs the admin endpoints of one bookie. Implements `bkctl.server.component.Component`."""

    def __init__(
        self,
        settings: BookieSettings,
        metrics: Sequence["Callable[[MetricsText], None]"] = (),
        *,
        events: EventQueue | None = None,
        security: "SecurityMonitor | None" = None,
    ) -> None:
        """Create the component.

        Args:
            metrics: Each function adds the metrics of another part of the process.
            events: Receives the HTTP requests that change something.
            security: Reports on the certificates of the process and on its internal client.
        """
        self._settings = settings
        self._metrics = metrics
        self._events = events
        self._security = security
        self._service: AdminService | None = None
        self._listener: LazyListener | None = None
        self._token_socket: asyncio.Server | None = None
        self._http: HttpServer | None = None
        self._routes: BookieRoutes | None = None
        self._commands: CommandRunner | None = None

    async def open(self, view: BookieView) -> Sequence[Endpoint]:
        """Start the configured listeners and return the endpoints to register. Raises BookieStartError."""
        settings = self._settings
        endpoints = []
        if settings.admin_enabled:
            from bkctl.admin.authorizer import Authorizer
            from bkctl.admin.rpc.lazy_listener import LazyListener
            from bkctl.admin.rpc.service import AdminService
            from bkctl.admin.tls import grpc_tls_context

            self._service = AdminService(view, self._security)
            authorizer = Authorizer(settings, settings.grpc_ca, admits_owner=True)
            self._listener = LazyListener(self._service, authorizer, grpc_tls_context(view.keys))
            port = await self._listener.open(settings.admin_host, settings.admin_port)
            host = _advertised_host(settings.admin_host, view.address)
            if authorizer.local_token:
                self._token_socket = await offer_token(Address(host, port), authorizer.local_token)
            endpoints.append(
                Endpoint("admin", host, port, ADMIN_GRPC, extensions=_tls_extensions(settings.tls))
            )
        if address := http_bind_address(settings):
            port = await self._open_http(view, address)
            if settings.http_enabled:
                host = _advertised_host(settings.http_host, view.address)
                endpoints.append(
                    Endpoint("httpserver", host, port, HTTP, extensions=_tls_extensions(settings.http_tls))
                )
        return endpoints

    async def _open_http(self, view: BookieView, address: tuple[str, int, str]) -> int:
        """Start the HTTP server and return the port that it is bound to."""
        from bkctl.admin.http.autorecovery_routes import AutorecoveryRoutes
        from bkctl.admin.http.bookie_routes import BookieRoutes
        from bkctl.admin.http.cluster_routes import ClusterRoutes
        from bkctl.admin.http.command_runner import CommandRunner
        from bkctl.admin.http.disk_routes import DiskRoutes
        from bkctl.admin.http.ledger_routes import LedgerRoutes
        from bkctl.admin.http.server import HttpServer
        from bkctl.admin.metrics.bookie import BookieMetrics

        settings, handlers = self._settings, None
        if settings.http_enabled:
            self._commands = CommandRunner(settings.metadata_uri)
            self._routes = BookieRoutes(view, self._commands)
            handlers = self._routes.handlers | DiskRoutes(view).handlers
            handlers |= ClusterRoutes(view.store).handlers
            handlers |= LedgerRoutes(view.store, self._commands).handlers
            handlers |= AutorecoveryRoutes(view.store, self._commands).handlers
        self._http = HttpServer.of(settings, BookieMetrics(view, self._metrics).text, handlers, view.keys)
        self._http.events = self._events
        return await self._http.open(*address)

    async def serving(self, yes: bool) -> None:
        """Set the status that the gRPC health service reports for the bookie."""
        if self._listener is not None:
            await self._listener.serving(yes)

    async def close(self) -> None:
        """Stop the listeners and cancel the work that requests have started."""
        if self._token_socket is not None:
            self._token_socket.close()
        if self._http is not None:
            await self._http.close()
        for part in (self._routes, self._commands):
            if part is not None:
                await part.close()
        if self._listener is not None:
            await self._listener.close()
        if self._service is not None:
            await self._service.close()


def _tls_extensions(enabled: bool) -> tuple[str, ...]:
    return ("tls",) if enabled else ()


def http_bind_address(settings: BookieSettings) -> tuple[str, int, str] | None:
    """Return the HTTP host and port and the names of their settings, or None if HTTP is disabled.

    As in Apache BookKeeper, metrics use a port of their own only if the HTTP admin API is disabled.
    """
    if settings.http_enabled:
        return settings.http_host, settings.http_port, "httpServerHost, httpServerPort"
    if settings.prometheus_enabled and settings.stats_provider.endswith(_PROMETHEUS):
        setting_names = "prometheusStatsHttpAddress, prometheusStatsHttpPort"
        return settings.prometheus_host, settings.prometheus_port, setting_names
    return None


def _advertised_host(host: str, bookie: Address) -> str:
    """Return the host to advertise for a service bound to `host`, which may be a wildcard address."""
    return bookie.host if host in WILDCARD_HOSTS else host
