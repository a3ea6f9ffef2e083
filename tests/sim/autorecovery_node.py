"""A simulated autorecovery process, with the production auditor and worker.

Its clock runs faster than the world's, so that intervals of seconds last milliseconds.
"""

from typing import Any
from unittest.mock import patch

from bkctl.autorecovery import components, service
from bkctl.autorecovery.metrics import AutorecoveryMetrics
from bkctl.client.settings import ClientSettings
from bkctl.config.bookie import BookieSettings
from bkctl.formats.request_v2 import RECOVERY_ADD
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId
from tests.sim.cluster import Cluster
from tests.sim.metadata_node import SimTree
from tests.sim.programs import Program
from tests.sim.session import SimSession


class AutorecoveryNode(Program):
    clock_rate = 30

    def __init__(self, cluster: Cluster, name: str) -> None:
        choice = cluster.world.stream("menders").choice
        self._chosen = BookieSettings(
            metadata_uri="memory:///ledgers",
            lost_bookie_delay_s=choice((0, 0, 1)),
            open_ledger_grace_ms=choice((500, 2_000, 5_000)),
            failed_ledger_ms_max=20_000,
            audit_interval_s=600,  # finds a bookie that was chosen just before it was unregistered
        )
        cluster.list_bookies()
        super().__init__(cluster, name)
        self.world.log(name, "begins")

        async def opened(*_uri: str, **_named: int) -> MetadataStore:
            return self.store

        def pool(*_resolve: object, **_named: int) -> Any:
            return cluster.carrier.pool(self)

        with (
            patch.multiple(service, open_store=opened, client_over=lambda _store: self.client),
            patch.object(components, "BookiePool", pool),
        ):
            self.loop.post_event(self.loop.create_task, self._run())

    async def _run(self) -> None:
        try:
            metrics = AutorecoveryMetrics(self._chosen.prometheus_window_s)
            await service.run_autorecovery(self._chosen, BookieId(self.name), metrics)
        except Exception as error:  # a violated invariant, or a defect
            self.loop.fail(error)

    def _settings(self) -> ClientSettings:
        return ClientSettings(allow_shared_hosts=True)

    def _session(self) -> SimTree:
        self.session = SimSession(self.cluster, self.loop)
        return self.session

    def kill(self) -> None:
        if self.alive:
            self.session.stop_heartbeats()
        super().kill()

    def stop(self) -> None:
        if not self.stopped:
            self.session.stop_heartbeats()
        super().stop()

    def unsuspend(self) -> None:
        if self.stopped and self.alive:
            self.session.resume_heartbeats()
        super().unsuspend()

    def disconnect(self) -> None:
        """Break the connection to the metadata store."""
        self.world.log(self.name, "is partitioned from the metadata store")
        self.loop.post_event(self.session.disconnect)

    def reconnect(self) -> None:
        self.loop.post_event(self.session.reconnect)

    def check_add(self, flags: int, body: bytes) -> None:
        assert flags & RECOVERY_ADD
        self.cluster.oracle.replica_sent(body)
