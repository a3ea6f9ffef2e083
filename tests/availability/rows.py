"""Generates the rows of the comparison from the events, and runs them."""

import time
from dataclasses import dataclass, replace
from itertools import combinations

from tests.availability.clusters import Clusters, Workload, concurrently
from tests.availability.events import (
    EVENTS,
    FAILOVER,
    KILL,
    PROXY,
    RESTART,
    ROLLING_KILL,
    ZK_PAUSE,
    Event,
    zookeeper_pause,
)
from tests.availability.results import Run

_SETTLE_S = 2
_BETWEEN_STAGES_S = 5
_MIXED = Workload(
    busy_writers=2, idle_writers=4, empty_writers=2, readers=1, busy_topics=2, idle_topics=4, empty_topics=2
)


@dataclass(frozen=True)
class Scenario:
    """Overlapping `events` under a workload. The idle actors stay idle during the `earlier` event."""

    workload: Workload
    events: tuple[Event, ...]
    earlier: Event | None = None

    replicated = True
    runs_min = 1

    def run(self, clusters: Clusters) -> Run:
        clusters.start_workload(self.workload)
        time.sleep(_SETTLE_S)
        if self.earlier is not None:
            complete = self.earlier.begin(clusters)
            complete()
            time.sleep(_BETWEEN_STAGES_S)
        completions = [event.begin(clusters) for event in self.events]
        clusters.call("wake")
        concurrently(lambda complete: complete(), completions)
        clusters.start_bookies()
        clusters.wait_registered(3)
        time.sleep(_SETTLE_S)
        return clusters.call("finish")


@dataclass(frozen=True)
class MassRecovery:
    """A recovery of many ledgers. It is limited by CPU, so the sides take turns and use no proxies."""

    ledgers: int

    replicated = False
    runs_min = 3

    def run(self, clusters: Clusters) -> Run:
        return {
            side.name: side.driver.call("mass_recovery", uri=side.uri, ledgers=self.ledgers)
            for side in clusters.sides
        }


def _generated_rows() -> dict[str, Scenario]:
    # Restarts are expensive, so only one clean and one unclean kind overlap with other events.
    paired = [event for event in EVENTS if event not in (ROLLING_KILL, RESTART)]
    cases = [(None, (event,)) for event in EVENTS]
    cases += [(KILL, (ZK_PAUSE,)), (RESTART, (FAILOVER, ZK_PAUSE))]
    cases += [(None, (a, b)) for a, b in combinations(paired, 2) if a.component != b.component]
    rows = {}
    for earlier, events in cases:
        workload = replace(_MIXED, proxied=PROXY in events)
        if events == (FAILOVER,):
            workload = replace(workload, idle_topics=78, empty_topics=20)
        elif FAILOVER in events:
            workload = replace(workload, idle_topics=14, empty_topics=4)
        name = "+".join(event.name for event in events)
        rows[f"{earlier.name}/{name}" if earlier else name] = Scenario(workload, events, earlier)
    return rows


ROWS: dict[str, Scenario | MassRecovery] = {
    "idle-writers": Scenario(Workload(idle_writers=20), (zookeeper_pause(6),), earlier=RESTART),
    "takeover": Scenario(Workload(idle_topics=1, messages=100), (FAILOVER, ZK_PAUSE)),
    **_generated_rows(),
    "mass-recovery": MassRecovery(5000),
}
