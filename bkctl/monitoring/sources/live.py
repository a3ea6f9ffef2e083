"""The `ClusterSource` for a running cluster.

It reads the metadata store and queries bookies over the bookie protocol. Statistics come from bkctl's gRPC
admin service if a bookie has one, and otherwise from /metrics over HTTP, which Apache BookKeeper also offers.
"""

import asyncio
import math
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from bkctl.client.transport.handshake import NO_CREDENTIALS, Credentials
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError, CorruptDataError
from bkctl.formats.availability import Availability
from bkctl.formats.entry import Digester
from bkctl.formats.events import Event
from bkctl.formats.service_info import ADMIN_GRPC, HTTP, BookieServiceInfo
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.event_history import EventHistory
from bkctl.metadata.flat_store import missing_parents
from bkctl.metadata.ledgers import LedgerManager, LedgerResult
from bkctl.metadata.maintenance import MaintenanceManager
from bkctl.metadata.rack_mapping import read_racks
from bkctl.metadata.registration import RegistrationClient
from bkctl.metadata.store import MetadataStore
from bkctl.monitoring.settings import PROBE_ATTEMPTS, travel_s
from bkctl.monitoring.snapshot import (
    BookieState,
    BookieStatistics,
    ClusterIdentity,
    Endpoint,
    Maintenance,
    Replication,
    Space,
    StoreState,
    StreamRow,
)
from bkctl.monitoring.sources.api import Member, RunningCopies
from bkctl.monitoring.sources.replication import ObstacleFinder, read_replication
from bkctl.quorum.reachability import Failure
from bkctl.runtime.tasks import cancel, together
from bkctl.streams.owners import OwnerSearch, StreamOwner
from bkctl.types import INVALID_ENTRY_ID, BookieId, LedgerId, LedgerMetadata, Versioned

if TYPE_CHECKING:  # each is imported at run time only when it is needed
    from bkctl.config.security import AccessSettings
    from bkctl.monitoring.sources.http import HttpStatistics
    from bkctl.monitoring.sources.rpc import AdminStatistics
    from bkctl.monitoring.sources.streams import StreamRows

_GAPS_EVERY_S = 60


def is_cacheable(path: str) -> bool:
    """Return whether to watch a node. Markers and locks are too many, and are read in bulk instead."""
    return "/underreplication/ledgers/" not in path and "/underreplication/locks/" not in path


class LiveSource:
    """Reads a running cluster. `close` also closes `store`, unless `owns_store` is False.

    `interval_ms` is the interval at which bookies are asked to send statistics. `credentials` and `access`
    replace those of the process for bookies and for their admin services. `cache` is a `WatchedTree` for
    the store's session and for `is_cacheable`, which this source closes.
    """

    def __init__(
        self,
        store: MetadataStore,
        *,
        interval_ms: int,
        timeout_ms: int,
        credentials: Credentials = NO_CREDENTIALS,
        access: "AccessSettings | None" = None,
        owns_store: bool = True,
        cache: MetadataTree | None = None,
    ) -> None:
        self._store = store
        self._cache = cache
        self._tree = tree = cache or store.tree
        self._registration = RegistrationClient(tree, store.root) if cache else store.registration
        self._ledgers = LedgerManager(tree, store.root, store.layout)  # only for single ledgers
        self._maintenance = MaintenanceManager(tree, store.root)
        self._lost: set[BookieId] | None = None
        self._gaps_due_s = -math.inf
        self._owns_store = owns_store
        self._access = access
        self._interval_ms = interval_ms
        self._timeout_ms = timeout_ms
        pool_ms = PROBE_ATTEMPTS * timeout_ms  # the first probe stays in flight during its retry
        pool_ms += int(travel_s(self.round_trip_s) * 1000)
        self._pool = BookiePool(
            self._registration.locate,
            connect_timeout_ms=pool_ms,
            read_timeout_ms=pool_ms,
            credentials=credentials,
        )
        self._history = EventHistory(tree, store.root)
        self._obstacles = ObstacleFinder(store.ledgers)
        self._infos: dict[BookieId, BookieServiceInfo] = {}  # only of registered bookies
        self._admin: AdminStatistics | None = None
        self._http: HttpStatistics | None = None
        self._streams: StreamRows | None = None
        self._shard_check: asyncio.Task[list[BookieId]] | None = None

    @property
    def round_trip_s(self) -> float:
        return self._store.tree.pace.round_trip_s

    @property
    def proxy_failure(self) -> str:
        return self._store.tree.outage.proxy_failure

    @property
    def responded_s(self) -> float:
        return self._store.tree.pace.responded_s

    async def identity(self) -> ClusterIdentity:
        store = self._store
        instance_id = await read_instance_id(store.tree, store.root)
        return ClusterIdentity(store.uri.text, instance_id, store.layout.manager.value)

    async def store_state(self) -> StoreState:
        store = self._store
        migration = await store.migration.state()
        text = "" if migration.writable else migration.describe()
        if migration.completed:
            return StoreState(migration.phase.value, migration.target, text)
        holders, refusing, gaps = await asyncio.gather(
            store.migration.holders(),
            self._newer_bookies(),
            self._missing_parents(),
        )
        blockers = tuple(holder.name for holder in holders if not holder.follows)
        followed = store.migration.followed
        new_uri = "" if followed is None else followed.text.partition("?")[0]
        return StoreState(
            migration.phase.value, migration.target, text, blockers, tuple(refusing), new_uri, tuple(gaps)
        )

    async def _missing_parents(self) -> list[str]:
        """Check a flat store for gaps. That reads all parents, so a good result is kept for a while."""
        if (now_s := asyncio.get_running_loop().time()) < self._gaps_due_s:
            return []
        if not (gaps := await missing_parents(self._store.tree, self._store.root, thorough=False)):
            self._gaps_due_s = now_s + _GAPS_EVERY_S
        return gaps

    async def _newer_bookies(self) -> list[BookieId]:
        """Check the shards in a task that outlives a poll's timeout, so that a slow check still finishes."""
        check = self._shard_check or asyncio.create_task(self._store.shards.newer_bookies(polling=True))
        self._shard_check = check
        await asyncio.wait([check])
        self._shard_check = None
        return check.result()

    async def history(self) -> list[Event]:
        return await self._history.read()

    async def members(self) -> list[Member]:
        if self._cache is not None and self._lost is not None:
            await self._store.tree.exists(self._store.root)  # the cache would hide a silent store
        cookies, registered, reserved = await together(
            self._registration.all(), self._registration.sets(), self._maintenance.state_or_empty()
        )
        with_cookie = set(cookies)
        if self._cache is not None and (with_cookie - registered.registered).difference(self._lost or ()):
            # The cached lists may be of different ages, and then miss a bookie that is changing its mode.
            registered = await self._store.registration.sets()
        self._lost = with_cookie - registered.registered
        infos = await self._registration.service_infos(sorted(registered.registered))
        states = dict.fromkeys(with_cookie, BookieState.LOST)
        states |= dict.fromkeys(registered.readonly, BookieState.READONLY)
        states |= dict.fromkeys(registered.writable, BookieState.WRITABLE)
        for bookie_id in [b for b in self._infos if states.get(b, BookieState.LOST) is BookieState.LOST]:
            del self._infos[bookie_id]
            if self._admin is not None:
                self._admin.forget(bookie_id)
        members = [
            self._member(bookie_id, state, infos.get(bookie_id), has_cookie=bookie_id in with_cookie)
            for bookie_id, state in sorted(states.items())
        ]
        maintenance = {
            each.bookie_id: Maintenance(each.since_ms, each.until_ms, each.holder, each.reason)
            for each in reserved.reservations
            if each.is_maintenance
        }
        return [replace(member, maintenance=maintenance.get(member.bookie_id)) for member in members]

    def _member(
        self,
        bookie_id: BookieId,
        state: BookieState,
        info: BookieServiceInfo | Exception | None,
        *,
        has_cookie: bool,
    ) -> Member:
        if not isinstance(info, BookieServiceInfo):  # it has no registration, or a corrupt one
            return Member(bookie_id, state, has_cookie=has_cookie)
        self._infos[bookie_id] = info
        endpoints = tuple(Endpoint(e.protocol, e.host, e.port) for e in info.endpoints)
        return Member(bookie_id, state, endpoints, dict(info.properties), has_cookie)

    async def space(self, bookie_id: BookieId) -> Space:
        try:
            capacity = await self._pool.channel(bookie_id).capacity()
        except BookKeeperError as error:
            error.fault = Failure.of(error).fault  # a snapshot does not keep the error's class
            raise
        return Space(capacity.total_bytes, capacity.free_bytes, None if capacity.is_estimate else capacity)

    async def statistics(self, member: Member) -> BookieStatistics | None:
        info = self._infos.get(member.bookie_id)
        if info is None:
            return None
        if info.address_of(ADMIN_GRPC) is not None:
            if self._admin is None:
                from bkctl.monitoring.sources.rpc import AdminStatistics

                self._admin = AdminStatistics(self._registration, self._interval_ms, access=self._access)
            return await self._admin.latest(member.bookie_id)
        if info.address_of(HTTP) is not None:
            from bkctl.admin.endpoint import find_endpoint

            if self._http is None:
                from bkctl.monitoring.sources.http import HttpStatistics

                self._http = HttpStatistics()
            endpoint = find_endpoint(info, HTTP, self._access)
            assert endpoint is not None
            return await self._http.read(member.bookie_id, endpoint)
        return None

    async def replication(self) -> Replication:
        found = await read_replication(self._tree, self._store.root)
        if stored_s := found.lost_bookie_delay_s:
            delay_s = (await self._maintenance.state_or_empty()).configured_delay_s(stored_s)
            found = replace(found, configured_delay_s=None if delay_s == stored_s else delay_s)
        if not found.marks:
            return found
        sets = await self._store.registration.sets()
        hosts = await self._store.registration.hosts.read(sets.registered)
        return await self._obstacles.annotate(found, sets.registered, sets.writable, hosts)

    async def has_running_import(self) -> bool:
        return await self._store.underreplication.has_running_import()

    async def running_copies(self) -> RunningCopies:
        if not (locked := await self._store.underreplication.locked()):
            return RunningCopies()
        from bkctl.metadata.copies import CopyRecords, read_claims

        tree, root = self._store.tree, self._store.root
        recorded, claims = await asyncio.gather(CopyRecords(tree, root).ledgers(), read_claims(tree, root))
        return RunningCopies(
            frozenset(recorded.intersection(locked)), sum(map(Counter, claims), Counter[str]())
        )

    async def streams(self) -> tuple[StreamRow, ...]:
        if self._streams is None:
            from bkctl.monitoring.sources.streams import StreamRows

            self._streams = StreamRows(self._store, self._timeout_ms)
        return await self._streams.read()

    async def search_streams(self, search: OwnerSearch) -> None:
        await search.run(self._store.tree, self._store.root)

    async def stream_needs(self, owner: StreamOwner, ledger_id: LedgerId) -> bool:
        from bkctl.monitoring.sources.streams import needs_ledger

        return await needs_ledger(self._store, owner, ledger_id)

    async def racks(self) -> Mapping[str, str | None]:
        try:
            return await read_racks(self._tree, self._store.root)
        except CorruptDataError:  # clients also ignore a corrupt mapping
            return {}

    def scan_ledgers(
        self, stray: Callable[[str], None], first: int, *, newest_first: bool
    ) -> AsyncGenerator[list[LedgerResult]]:
        return self._store.ledgers.scan(stray, first=first, newest_first=newest_first)

    async def estimate_ledgers(self) -> int:
        return await self._store.ledgers.estimate_count()

    def read_ledgers(self, ledger_ids: Sequence[LedgerId]) -> AsyncIterator[list[LedgerResult]]:
        return self._store.ledgers.read_many(ledger_ids)

    async def ledger(self, ledger_id: LedgerId) -> Versioned[LedgerMetadata]:
        return await self._ledgers.read(ledger_id)

    async def lac(self, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: BookieId) -> int:
        from bkctl.quorum.lac import NEGATIVE, lac_of_response

        digester = Digester.of(metadata)
        try:
            packet, last_entry = await self._pool.channel(bookie_id).read_lac(ledger_id)
        except NEGATIVE:
            return INVALID_ENTRY_ID
        return lac_of_response(digester, ledger_id, packet, last_entry)

    async def entries(self, ledger_id: LedgerId, bookie_id: BookieId) -> Availability:
        from bkctl.quorum.lac import NEGATIVE

        try:
            return await self._pool.channel(bookie_id).list_entries(ledger_id)
        except NEGATIVE:
            return Availability()

    async def close(self) -> None:
        if self._shard_check is not None:
            await cancel([self._shard_check])
        if self._admin is not None:
            await self._admin.close()
        if self._streams is not None:
            await self._streams.close()
        await self._pool.close()
        if self._cache is not None:
            await self._cache.close()
        if self._owns_store:
            await self._store.close()
