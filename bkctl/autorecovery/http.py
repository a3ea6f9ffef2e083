"""The HTTP server of a standalone autorecovery process: metrics, and the cluster routes of the admin API.

A process that has a bookie's id was started with that bookie's configuration. It leaves the port to the
bookie, which would not start without it.

Source: upstream AutoRecoveryMain. Upstream takes the port if it starts first.
"""

import asyncio
import logging
import time

from bkctl.admin.component import http_bind_address
from bkctl.autorecovery.metrics import AutorecoveryMetrics
from bkctl.config.bookie import BookieSettings
from bkctl.errors import BookieStartError, MetadataStoreError
from bkctl.metadata.event_history import EventQueue
from bkctl.metadata.retry import is_temporary
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId

_RETRY_S = 1.0

log = logging.getLogger(__name__)


class AutorecoveryHttpService:
    """Serves HTTP for the autorecovery process `name`."""

    def __init__(self, settings: BookieSettings, name: BookieId) -> None:
        self.metrics = AutorecoveryMetrics(settings.prometheus_window_s)
        self.port: int | None = None
        self._settings = settings
        self._name = name
        self._started_s = time.monotonic()

    async def serve(self, store: MetadataStore, events: EventQueue | None = None) -> None:
        """Serve until cancelled. Return at once if HTTP is disabled or its port cannot be used."""
        address = http_bind_address(self._settings)
        if address is None:
            return
        if await self._is_of_a_bookie(store):
            log.info(
                "the HTTP port is left to bookie %s; to serve HTTP from this process,"
                " set another --bookie-id",
                self._name,
            )
            return
        from bkctl.admin.http.autorecovery_routes import AutorecoveryRoutes
        from bkctl.admin.http.cluster_routes import ClusterRoutes
        from bkctl.admin.http.command_runner import CommandRunner
        from bkctl.admin.http.server import HttpServer

        runner = CommandRunner(self._settings.metadata_uri)
        handlers = AutorecoveryRoutes(store, runner).handlers | ClusterRoutes(store).handlers
        server = HttpServer.of(self._settings, self._text, handlers if self._settings.http_enabled else None)
        server.events = events
        try:
            self.port = await server.open(*address)
            log.info("serving HTTP on port %d", self.port)
            await asyncio.Event().wait()
        except BookieStartError as error:
            log.warning("%s", error)
        finally:
            await server.close()
            await runner.close()

    async def _is_of_a_bookie(self, store: MetadataStore) -> bool:
        while True:
            try:
                return await store.cookies.read_bytes(self._name) is not None
            except MetadataStoreError as error:
                if not is_temporary(error):
                    raise
                log.info("the HTTP server is waiting for the metadata store: %s", error)
                await asyncio.sleep(_RETRY_S)

    def _text(self) -> str:
        from bkctl.admin.metrics.bookie import write_process
        from bkctl.admin.metrics.exposition import MetricsText

        out = MetricsText()
        write_process(out, self._started_s)
        self.metrics.write(out)
        return out.text()
