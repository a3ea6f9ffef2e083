"""The bookies' registrations, as metadata nodes that a session can watch.

A crashed bookie stays registered until its session expires. Writers, readers and recoverers use
`Cluster.listed` instead.
"""

from typing import TYPE_CHECKING

from bkctl.metadata.api import ANY_VERSION, CreateOp, DeleteOp
from bkctl.types import BookieId
from tests.sim.metadata_node import AVAILABLE, COOKIES, READONLY, service_info_of
from tests.sim.world import MS

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster

_SESSION_US_MAX = 15 * MS  # how long the session of a crashed bookie lasts


class Registrations:
    """The registered bookies.

    `since` has the time at which each bookie registered or unregistered, and `changed` that of its last mode
    change.
    """

    def __init__(self, cluster: "Cluster") -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._store = cluster.metadata.store
        self._random = cluster.world.stream("registrations")
        self._paths: dict[BookieId, str] = {}
        self._ending: set[BookieId] = set()
        self.since: dict[BookieId, int] = {}
        self.changed: dict[BookieId, int] = {}
        self._store.create(CreateOp(READONLY), 0, sequential=False, parents=True)
        for name in cluster.bookies:
            self.since[name] = 0
            self._store.create(CreateOp(f"{COOKIES}/{name}"), 0, sequential=False, parents=True)

    def __contains__(self, bookie_id: BookieId) -> bool:
        return bookie_id in self._paths

    def was_writable(self, bookie_id: BookieId, since: int) -> bool:
        """Return whether the bookie has been registered as writable continuously since the given time."""
        path = self._paths.get(bookie_id, READONLY)
        return not path.startswith(READONLY) and self.changed[bookie_id] < since

    def refresh(self) -> None:
        """Update the nodes from the current states of the bookies."""
        for name, node in self._cluster.bookies.items():
            if node.up and node.registered:
                self._list(name, f"{READONLY if node.read_only else AVAILABLE}/{name}")
            elif node.up:
                self._list(name, None)
            elif name in self._paths and name not in self._ending:
                self._ending.add(name)
                delay_us = int(self._random.random() * _SESSION_US_MAX)
                self._world.after(delay_us, lambda name=name: self._end(name))  # type: ignore[misc]

    def _end(self, name: BookieId) -> None:
        self._ending.discard(name)
        if not self._cluster.bookies[name].up:
            self._list(name, None)

    def _list(self, name: BookieId, path: str | None) -> None:
        before = self._paths.get(name)
        if path == before:
            return
        self.changed[name] = self._world.now
        if path is not None:
            self._paths[name] = path
            self._store.create(CreateOp(path, service_info_of(name)), 0, sequential=False, parents=False)
        if before is not None:
            self._store.delete(DeleteOp(before, ANY_VERSION))
        if path is None:
            del self._paths[name]
        if path is None or before is None:
            self.since[name] = self._world.now
            self._world.log(name, "is listed" if path else "is not listed any more")
