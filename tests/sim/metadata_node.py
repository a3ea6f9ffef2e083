"""The simulated metadata store: the in-memory tree, with delays and outages.

The store accepts every change, and the oracle checks whether it was legal. Each program uses the production
managers on its own session. Bookies look up only the ledger under test.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any

from bkctl.errors import BadVersionError, MetadataStoreError, MetadataUnreachableError, NoNodeError
from bkctl.formats import ledger_metadata, service_info, underreplication
from bkctl.formats.layout import DEFAULT_LAYOUT
from bkctl.formats.ledger_path import ledger_path
from bkctl.formats.service_info import BOOKIE_RPC, IDENTITY_PROPERTY, BookieServiceInfo, Endpoint
from bkctl.formats.service_uri import parse
from bkctl.metadata.api import (
    ANY_VERSION,
    CreateOp,
    DeleteOp,
    EventKind,
    Node,
    SessionState,
    SetOp,
    Stat,
    Watcher,
)
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.drivers.session import Change
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, LedgerId, LedgerMetadata, MetadataState, Versioned
from tests.sim.world import MS, World

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster
    from tests.sim.event_loop import SimLoop

_URI = parse("memory:///ledgers")
ROOT = _URI.root
AVAILABLE = f"{ROOT}/available"
READONLY = f"{AVAILABLE}/readonly"
COOKIES = f"{ROOT}/cookies"
_NOTHING = Stat(0, 0, 0, 0, 0)
_CHANGES = {MetadataState.OPEN: "change", MetadataState.IN_RECOVERY: "mark", MetadataState.CLOSED: "close"}


@dataclass(slots=True)
class FaultRates:
    """The probabilities of faults, per request."""

    lost_request: float = 0.0  # the request is not applied, and the caller cannot know that
    lost_reply: float = 0.0  # the write was applied or rejected, but its response is lost
    lost_listing: float = 0.0  # a listing of the bookies times out
    delay_us_max: int = 3 * MS  # in each direction
    slow: float = 0.0
    slow_us_max: int = 300 * MS


class MetadataNode:
    """The store, which calls `observe(before, after)` for every change. `after` is None for a deletion."""

    def __init__(
        self,
        world: World,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fault_rates: FaultRates,
        observe: Callable[[LedgerMetadata, LedgerMetadata | None], None],
    ) -> None:
        self.world = world
        self.random = world.stream("metadata")
        self.fault_rates = fault_rates
        self.path = ledger_path(ROOT, DEFAULT_LAYOUT.manager, ledger_id)
        self.mark_path = underreplication.ledger_path(ROOT, ledger_id)
        self.lock_path = underreplication.lock_path(ROOT, ledger_id)
        self.store = MemoryStore()
        create = CreateOp(self.path, ledger_metadata.encode(metadata))
        self.store.create(create, 0, sequential=False, parents=True)
        self.current: Versioned[LedgerMetadata] | None = Versioned(metadata, 0)
        self._observe = observe
        self.bookies_changed: Callable[[], None] = lambda: None  # see registrations
        self.store.begin_session(self._changed)

    def delay(self) -> int:
        fault_rates = self.fault_rates
        delay = int(self.random.random() * fault_rates.delay_us_max)
        if self.random.random() < fault_rates.slow:
            delay += int(self.random.random() * fault_rates.slow_us_max)
        return delay

    def _changed(self, changes: Sequence[Change]) -> None:
        for kind, path in changes:
            if path != self.path or self.current is None:
                continue
            before, self.current = self.current.value, None
            if kind is not EventKind.DELETED:
                node = self.store.find(path)
                assert node is not None
                self.current = Versioned(ledger_metadata.decode(node.data), node.version)
            try:
                self._observe(before, None if self.current is None else self.current.value)
            # It ends the simulation, and the writing program must not catch it.
            except AssertionError as error:
                self.world.failure = error

    def delete(self) -> None:
        if self.current is not None:
            self.store.delete(DeleteOp(self.path, ANY_VERSION))

    # -- autorecovery --------------------------------------------------------------------------------

    @property
    def marked(self) -> bool:
        """Whether the ledger has an under-replication marker."""
        return self.store.find(self.mark_path) is not None

    @property
    def locked(self) -> bool:
        """Whether a worker holds the ledger's replication lock."""
        return self.store.find(self.lock_path) is not None

    def mark(self, bookie_ids: Collection[BookieId]) -> None:
        """Mark the ledger as under-replicated, as an operator would."""
        if not self.marked:
            mark = underreplication.UnderreplicatedLedger(tuple(sorted(bookie_ids)))
            create = CreateOp(self.mark_path, underreplication.encode_ledger(mark))
            self.store.create(create, 0, sequential=False, parents=True)

    # -- bookies -------------------------------------------------------------------------------------

    def read(
        self,
        then: Callable[[Versioned[LedgerMetadata] | None], None],
        failed: Callable[[], None] | None = None,
    ) -> None:
        """Read the metadata at some instant before the response. If `failed` is given, the read may fail."""
        if failed is not None and self.random.random() < self.fault_rates.lost_request:
            self.world.after(self.delay(), failed)
            return

        def response() -> None:
            current = self.current
            self.world.after(self.delay(), lambda: then(current))

        self.world.after(self.delay(), response)

    def is_final(self, entry_id: int) -> bool:
        """Return whether the entry is a permanent part of the ledger, or the ledger is deleted."""
        current = self.current
        return current is None or any(entry_id < end for _, end in current.value.finished_segments())


class SimTree(MemoryTree):
    """One program's session, which delays and loses requests and responses, and delays watch events."""

    def __init__(self, cluster: "Cluster", loop: "SimLoop") -> None:
        self._node = cluster.metadata
        super().__init__(self._node.store)
        self._cluster = cluster
        self._loop = loop
        self._events: list[Change] = []  # in flight
        self._session_id = self._store.begin_session(self._on_changes)
        self._change_state(SessionState.CONNECTED)
        self.writes = _CHANGES  # the hook names, by the ledger state that is written

    async def _request(self) -> None:
        """Delay a request to the store, or lose it."""
        self._require_session()
        lost = self._node.random.random() < self._node.fault_rates.lost_request
        await self._travel(1 + lost)
        if lost:
            self._node.world.covered["metadata request lost"] += 1
            raise MetadataUnreachableError("the request to the metadata store was lost")

    async def _travel(self, ways: int = 1) -> None:
        node, arrived = self._node, self._expected()
        delay = sum(1 + node.delay() for _ in range(ways))
        node.world.after(delay, lambda: self._loop.post_event(_arrive, arrived))
        await arrived

    def _expected(self) -> "asyncio.Future[Any]":
        """Return a future for a response."""
        return self._loop.create_future()

    def _on_changes(self, changes: Sequence[Change]) -> None:
        if (
            self._watches and changes and changes[0].path == self._node.path
        ):  # it reads none of autorecovery's nodes
            self._events.extend(changes)
            self._node.world.after(self._node.delay(), lambda: self._loop.post_event(self._deliver_events))

    def _deliver_events(self) -> None:
        events, self._events = self._events, []
        self._fire(events)

    # -- reads ---------------------------------------------------------------------------------------

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        if path.startswith(AVAILABLE):
            return await self._registration(path)
        node = await super().get(path, watcher)
        await self._travel()
        self._deliver_events()  # an event arrives before its change can be read
        return node

    async def _registration(self, path: str) -> Node:
        await self._request()
        parent, _, name = path.rpartition("/")
        node = self._cluster.bookies.get(name)  # type: ignore[call-overload]
        there = node is not None and node.registered and parent == (READONLY if node.read_only else AVAILABLE)
        await self._travel()
        if not there:
            raise NoNodeError(f"no metadata node {path}")
        return Node(service_info_of(name), _NOTHING)

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        assert path in (AVAILABLE, READONLY, COOKIES), path
        assert watcher is None
        await self._request()
        if path == COOKIES:
            names = list(self._cluster.bookies)
        else:
            names = self._cluster.listed(read_only=path == READONLY)
        await self._travel()
        if self._node.random.random() < self._node.fault_rates.lost_listing:
            self._node.world.covered["bookies not listed"] += 1
            raise MetadataUnreachableError("the bookies could not be listed")
        return names, _NOTHING

    # -- writes --------------------------------------------------------------------------------------

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        self._require_session()
        cluster, what = self._cluster, self._called(data)
        cluster.hook("metadata sent")
        cluster.hook(f"{what} sent")
        stat = await self._write(self._change(SetOp(path, data, version)))
        cluster.hook("metadata completed")
        cluster.hook(f"{what} completed")
        return stat

    def _change(self, operation: SetOp) -> Callable[[], Stat]:
        """Apply a change of the ledger's metadata in the store."""
        return lambda: self._store.set(operation)

    def _called(self, data: bytes) -> str:
        return self.writes[ledger_metadata.decode(data).state]

    async def _write[T](self, write: Callable[[], T]) -> T:
        """Send a write, which is applied even if its sender dies or the response is lost."""
        node, cluster, pending = self._node, self._cluster, self._expected()
        cluster.writes_in_flight += 1

        def arrive() -> None:
            response: T | MetadataStoreError
            if node.random.random() < node.fault_rates.lost_request:
                node.world.covered["metadata request lost"] += 1
                response = MetadataUnreachableError("the request to the metadata store was lost")
            else:
                try:
                    response = write()
                except MetadataStoreError as error:
                    node.world.covered["metadata conflict"] += isinstance(error, BadVersionError)
                    response = error
                if node.random.random() < node.fault_rates.lost_reply:
                    node.world.covered["metadata reply lost"] += 1
                    response = MetadataUnreachableError("the reply of the metadata store was lost")
            node.world.after(1 + node.delay(), lambda: reply(response))

        def reply(response: T | MetadataStoreError) -> None:
            cluster.writes_in_flight -= 1
            self._loop.post_event(lambda: pending.done() or pending.set_result(response))

        node.world.after(1 + node.delay(), arrive)
        response: T | MetadataStoreError = await pending
        if isinstance(response, MetadataStoreError):
            raise response
        return response


@cache
def service_info_of(name: str) -> bytes:
    endpoint = Endpoint("bookie", name, 3181, BOOKIE_RPC)
    return service_info.encode(BookieServiceInfo((endpoint,), {IDENTITY_PROPERTY: "true"}))


def _arrive(arrived: "asyncio.Future[None]") -> None:
    if not arrived.done():
        arrived.set_result(None)


def store_of(tree: SimTree) -> MetadataStore:
    """Return the production metadata managers on a program's session."""
    return MetadataStore(_URI, tree, DEFAULT_LAYOUT)
