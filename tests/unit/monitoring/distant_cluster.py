"""A cluster in memory that is monitored over a link with a delay, for tests in virtual time."""

import asyncio
from contextlib import asynccontextmanager
from functools import cache

from bkctl.errors import BookieHandleNotAvailableError
from bkctl.formats import ledger_metadata, service_info, underreplication
from bkctl.formats.ledger_path import ManagerType, ledger_path
from bkctl.formats.log_binding import Binding, encode_binding
from bkctl.metadata.api import CreateOp, DeleteOp, Node, SetOp
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.metadata.watched_tree import WatchedTree
from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.settings import PollerSettings
from bkctl.monitoring.snapshot import Space
from bkctl.monitoring.sources.live import LiveSource, is_cacheable
from bkctl.runtime.tasks import cancel
from bkctl.streams.transactions import StreamPaths
from bkctl.types import MetadataState
from tests.unit.metadata.world import ROOT, cluster
from tests.unit.monitoring.fake_source import START_MS, TIB, bookie_id, ledger, statistics

SETUP_ROUND_TRIPS = 10  # of a secured connection to a bookie


class FarTree(MemoryTree):
    """A session in which each call is one request. It stops responding after `silent_after` of them."""

    def __init__(self, store, round_trip_s):
        super().__init__(store)
        self.round_trip_s, self.requests, self.ledger_reads, self.silent_after = round_trip_s, 0, 0, None

    async def _request(self):
        self.requests += 1
        if self.silent_after is not None and self.requests > self.silent_after:
            await asyncio.Event().wait()
        await asyncio.sleep(self.round_trip_s)
        await super()._request()
        self.pace.record_response(self.round_trip_s)

    async def get_many(self, paths):
        await self._request()
        self.ledger_reads += sum("/L" in path for path in paths)
        return [node and Node(node.data, node.stat()) for node in map(self._store.find, paths)]


class _Source(LiveSource):
    async def space(self, bookie_id):
        await asyncio.sleep(SETUP_ROUND_TRIPS * self.round_trip_s)
        if (delay_s := self.delays_s.get(bookie_id, 0)) is None:
            raise BookieHandleNotAvailableError(f"bookie {bookie_id}: connection refused")
        await asyncio.sleep(delay_s)
        return Space(2 * TIB, TIB)

    async def statistics(self, member):
        await self.space(member.bookie_id)
        return statistics()

    async def lac(self, ledger_id, metadata, bookie_id):
        return 5


@cache
def _encoded(ensemble, state):
    return ledger_metadata.encode(ledger(ensemble, state=MetadataState[state], last_entry_id=9))


class DistantCluster:
    """`delays_s` has the time that a bookie needs for a response, or None if it refuses connections."""

    @classmethod
    async def create(cls, bookies=4):
        self = cls()
        self.nodes, _ = await cluster()
        self.delays_s = {}
        self.add_bookies(bookies)
        return self

    def put(self, path, data=b""):
        if self.nodes.find(path):
            self.nodes.set(SetOp(path, data))
        else:
            self.nodes.create(CreateOp(path, data), 0, sequential=False, parents=True)

    def add_bookies(self, count):
        for number in range(count):
            self.put(f"{ROOT}/cookies/{bookie_id(number)}")
            vote = underreplication.encode_bookie(bookie_id(number))
            self.put(f"{ROOT}/underreplication/auditorelection/V_{number:010}", vote)
            self.register(number)

    def register(self, number, parent="available"):
        protocols = service_info.BOOKIE_RPC, service_info.ADMIN_GRPC
        endpoints = tuple(service_info.Endpoint(each, f"b{number}.invalid", 1, each) for each in protocols)
        info = service_info.encode(service_info.BookieServiceInfo(endpoints))
        self.put(f"{ROOT}/{parent}/{bookie_id(number)}", info)

    def unregister(self, number):
        self.nodes.delete(DeleteOp(f"{ROOT}/available/{bookie_id(number)}"))

    def add_ledgers(self, ledger_ids, ensemble=(0, 1), state="CLOSED"):
        for each in ledger_ids:
            self.put(ledger_path(ROOT, ManagerType.HIERARCHICAL, each), _encoded(ensemble, state))

    def delete_ledger(self, ledger_id):
        self.nodes.delete(DeleteOp(ledger_path(ROOT, ManagerType.HIERARCHICAL, ledger_id)))

    def mark(self, ledger_ids):
        marker = underreplication.UnderreplicatedLedger((bookie_id(0),), START_MS)
        for each in ledger_ids:
            self.put(underreplication.ledger_path(ROOT, each), underreplication.encode_ledger(marker))

    def add_streams(self, count, ledger_ids=()):
        """Create streams, of which the first have one segment each."""
        self.put("/logs", encode_binding(Binding("h:1", ROOT)))
        for number in range(count):
            for path, data in StreamPaths(f"/logs/s{number}").all_nodes().items():
                self.put(path, data)
        for number, each in enumerate(ledger_ids):
            path = StreamPaths(f"/logs/s{number}").segment("inprogress_000000000000000001")
            self.put(path, b"5;%d;1;1;0;0;-1" % each)

    async def open(self, round_trip_s):
        self.tree = FarTree(self.nodes, round_trip_s)
        return await MetadataStore.open(f"memory://{ROOT}", tree=self.tree)

    @asynccontextmanager
    async def poller(self, round_trip_s, **options):
        store, settings = await self.open(round_trip_s), PollerSettings(**options)
        watched = WatchedTree(store.tree, is_cacheable) if settings.watches else None
        source = _Source(store, interval_ms=0, timeout_ms=settings.timeout_ms, cache=watched)
        source.delays_s = self.delays_s
        poller = ClusterPoller(source, settings, lambda: START_MS + int(now_s() * 1000))
        try:
            yield poller
        finally:
            await poller.close()

    @asynccontextmanager
    async def watched(self, round_trip_s=0.05, **options):
        """Poll continuously, and keep the newest snapshot in `latest`."""
        async with self.poller(round_trip_s, watches=True, **options) as poller:
            task = asyncio.create_task(poller.run(lambda snapshot: setattr(self, "latest", snapshot)))
            try:
                yield poller
                assert not task.done()
            finally:
                await cancel([task])


def now_s():
    return asyncio.get_running_loop().time()
