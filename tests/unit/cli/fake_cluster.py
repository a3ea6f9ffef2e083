"""A fake cluster for the commands that use the cluster poller."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pytest

from bkctl.errors import MetadataUnreachableError
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.settings import PollerSettings
from tests.support.virtual_time import InstantLoop
from tests.unit.monitoring.fake_source import FakeClock, FakeSource


@dataclass(slots=True)
class FakeStore:
    """What commands ask of a store beside the collector."""

    tree: MemoryTree = field(default_factory=MemoryTree)
    root: str = "/ledgers"

    async def close(self) -> None:
        await self.tree.close()


@dataclass(slots=True)
class FakeMonitoredCluster:
    """`before_look` is called with 1, 2, … before each snapshot, which `tick_ms` of its clock lie between.
    `settings`: how the last command wanted to look.

    `unreachable`: how many times the store cannot be opened.
    """

    source: FakeSource
    clock: FakeClock
    store: FakeStore
    before_look: Callable[[int], None] = lambda number: None
    unreachable: int = 0
    tick_ms: int = 1_000
    looks: int = 0
    settings: dict[str, Any] = field(default_factory=dict)

    async def open(self) -> FakeStore:
        if self.unreachable:
            self.unreachable -= 1
            raise MetadataUnreachableError("no server answered at zk1:2181")
        await self.store.tree.open()
        return self.store

    def collector(self, store: FakeStore, **settings: Any) -> ClusterPoller:
        cluster = self
        self.settings = settings

        class Stepping(ClusterPoller):
            following = False

            async def refresh(self) -> Any:
                cluster.looks += 1
                cluster.clock.now_ms += cluster.tick_ms
                cluster.before_look(cluster.looks)
                if self.following:
                    await self.scanner.scan_once()
                return await super().refresh()

        quick = {"refresh_wait_ms": 200, "slice_pause_ms": 0} | settings
        collector = Stepping(self.source, PollerSettings(**quick), self.clock)

        def begin() -> None:
            collector.following = True  # no background: one whole pass before each snapshot

        collector.scanner.begin = begin  # type: ignore[method-assign]
        return collector


def put_in_place(monkeypatch: pytest.MonkeyPatch) -> FakeMonitoredCluster:
    """Show three bookies to every command, whatever its metadata URI, and run it in virtual time."""
    source = FakeSource()
    source.add_bookies(3)
    cluster = FakeMonitoredCluster(source, FakeClock(), FakeStore())
    monkeypatch.setattr("bkctl.cli.shared.snapshots.open_store", cluster.open)
    monkeypatch.setattr("bkctl.cli.shared.snapshots.create_poller", cluster.collector)
    monkeypatch.setattr("asyncio.events.new_event_loop", InstantLoop)
    monkeypatch.setenv("BKCTL_METADATA_URI", "memory:///ledgers")
    return cluster
