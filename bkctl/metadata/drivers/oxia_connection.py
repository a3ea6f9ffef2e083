"""Finds the shards of an Oxia namespace and their leaders, without depending on any one server.

Every server streams the assignments that it has last received from the coordinator. They name only the
leaders, and have no version, so those of a frozen or partitioned server look current. Therefore:

1. The connection follows the address of the URI and every server that it has seen as a leader.
2. It accepts another leader only after that has committed a write, and the previous one has failed to. It
   thus never returns to a deposed leader, which would still serve reads.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from bkctl.errors import BkctlError, CorruptDataError, MetadataUnreachableError
from bkctl.formats import oxia
from bkctl.formats.message import Message, encode
from bkctl.formats.oxia import Shard, ShardMap
from bkctl.metadata.drivers.oxia_calls import RETRY_S, RETRY_S_MAX, OxiaCalls
from bkctl.metadata.drivers.oxia_errors import (
    UnassignedError,
    UnknownServiceError,
    no_namespace,
    with_tls_advice,
)
from bkctl.runtime import running_time
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import cancel
from bkctl.security.oxia_access import OxiaAccess
from bkctl.security.secrets import warn_once

_COORDINATOR_START_S = 2.0  # a first connection waits this long for assignments that are not empty
_FORMER_LEADER_S = 1.0  # the time for a response from a leader whose successor has committed a write
_REMOVED_AFTER_S = 3600.0  # a server that fails for this long has probably left the cluster

_Updates = AsyncGenerator[ShardMap]

log = logging.getLogger(__name__)


class OxiaConnection(OxiaCalls):
    """The calls to an Oxia cluster, and the current shards of one namespace.

    Attributes:
        shards: the latest assignments. They exist once `open` has returned.
        is_current: whether any server streams the assignments. `on_change` is called when that changes.
    """

    def __init__(self, address: str, namespace: str, access: OxiaAccess, timeout_ms: int) -> None:
        super().__init__(address, namespace, access, timeout_ms)
        self.shards: ShardMap
        self.is_current = False
        self.on_change: Callable[[], None] | None = None
        self._next_shards = asyncio.Event()  # set and replaced when the assignments change
        self._followers: dict[str, asyncio.Task[None]] = {}  # by the address of the server
        self._reported: dict[str, ShardMap] = {}  # by each server whose stream is intact
        self._candidates: dict[Shard, asyncio.Task[None]] = {}  # the reported leaders that are being checked

    async def open(self) -> None:
        """Receive the first assignments, and follow their changes until `close`."""
        if self._followers:
            return
        if self._token and not self._access.tls:
            warn_once("the token for Oxia is sent in plaintext; set bkctl.oxiaTls=true")
        try:
            self.shards, updates = await self._first_assignments()
        except MetadataUnreachableError as error:
            raise with_tls_advice(error, self._access) from None
        self._start_following(self.address, updates)
        self._follow_leaders()
        self._report(self.address, self.shards)

    async def close(self) -> None:
        self._is_closed, self.on_change = True, None
        tasks = [*self._followers.values(), *self._candidates.values()]
        self._followers, self._candidates = {}, {}
        try:
            await cancel(tasks)
        finally:
            await super().close()

    def next_shards(self) -> asyncio.Event:
        """Return an event that is set when a shard or a leader changes."""
        return self._next_shards

    # -- the streams of assignments --------------------------------------------------------------

    async def _first_assignments(self) -> tuple[ShardMap, _Updates]:
        loop, deadline_s = asyncio.get_running_loop(), float("inf")

        async def subscribe() -> tuple[ShardMap, _Updates]:
            nonlocal deadline_s
            updates = self._subscribe(self.address)
            try:
                return await anext(updates), updates
            except UnassignedError as error:
                deadline_s = min(deadline_s, loop.time() + min(_COORDINATOR_START_S, self._timeout_s / 2))
                if loop.time() >= deadline_s:
                    raise error.lasting(str(error)) from None
                raise

        return await self.retry(subscribe)

    async def _subscribe(self, address: str) -> _Updates:
        """Yield each of the assignments that a server reports. The iteration ends only with an error."""
        request = encode(oxia.ASSIGNMENTS_REQUEST, {"namespace": self.namespace})
        service = self._service
        updates = self._responses(address, "GetShardAssignments", request, oxia.ASSIGNMENTS)
        try:
            async with aclosing(updates):
                async for update in updates:
                    yield self._shard_map(address, update)
        except UnknownServiceError:
            if not self.is_current:
                self._service = oxia.SERVICES[oxia.SERVICES.index(service) - 1]
            raise
        raise MetadataUnreachableError("the stream of shard assignments has ended")

    def _shard_map(self, address: str, update: Message) -> ShardMap:
        found = [each for each in update["namespaces"] if each.get("name") == self.namespace]
        if not found or "shards" not in found[0]:
            raise no_namespace(address, self.namespace)
        try:
            return ShardMap(found[0]["shards"])
        except CorruptDataError as error:
            raise MetadataUnreachableError(str(error)) from None

    def _follow_leaders(self) -> None:
        for address in self._required_servers().difference(self._followers):
            self._start_following(address)

    def _start_following(self, address: str, updates: _Updates | None = None) -> None:
        name = f"follow the assignments of {address}"
        self._followers[address] = asyncio.create_task(self._follow(address, updates), name=name)

    def _required_servers(self) -> set[str]:
        return {self.address, *(shard.leader for shard in self.shards.shards if shard.leader)}

    async def _follow(self, address: str, updates: _Updates | None) -> None:
        loop, backoff = asyncio.get_running_loop(), Backoff(RETRY_S, RETRY_S_MAX)
        needed_s = loop.time()
        while not self._is_closed:
            try:
                async with (
                    running_time.timeout(None if updates else self._timeout_s) as first_response,
                    aclosing(updates or self._subscribe(address)) as updates,
                ):
                    async for shards in updates:
                        first_response.reschedule(None)
                        self._report(address, shards)
            except (BkctlError, TimeoutError) as error:
                log.debug("no shard assignments from Oxia at %s: %s", address, error)
            updates, has_worked = None, address in self._reported
            self._report(address, None)
            if has_worked or not self.is_current or address in self._required_servers():
                needed_s = loop.time()
            elif loop.time() >= needed_s + _REMOVED_AFTER_S:
                del self._followers[address]
                return
            await asyncio.sleep(backoff.reset() if has_worked else backoff.double())

    def _report(self, address: str, shards: ShardMap | None) -> None:
        """Record the assignments of a server, or with None, that its stream has ended."""
        if shards is None:
            self._reported.pop(address, None)
        else:
            self._reported[address] = shards
            self._check_candidates()
        if self.is_current != bool(self._reported):
            self.is_current = not self.is_current
            if self.on_change is not None:
                self.on_change()

    # -- changes of the leaders ------------------------------------------------------------------

    def _check_candidates(self) -> None:
        for reported in self._reported.values():
            for shard in reported.shards:
                if shard.leader and shard not in self.shards and shard not in self._candidates:
                    self._candidates[shard] = asyncio.create_task(self._check(shard), name="check a leader")

    def _reporters(self, shard: Shard) -> list[str]:
        """Return the servers that report `shard`, unless it has been accepted."""
        reporters = [address for address, reported in self._reported.items() if shard in reported]
        return [] if shard in self.shards else reporters

    async def _check(self, shard: Shard) -> None:
        """Accept a reported shard and its leader once that commits a write, unless the reports end first."""
        backoff = Backoff(RETRY_S, RETRY_S_MAX)
        while self._reporters(shard):
            if await self._commits(shard, self._timeout_s):
                await self._replace_leader(shard)
            if self._reporters(shard):
                await asyncio.sleep(backoff.take())
        self._candidates.pop(shard, None)

    async def _replace_leader(self, shard: Shard) -> None:
        """Replace the previous leader of the keys of `shard`, whose own leader has just committed a write."""
        former = self.shards.shard_at(shard.min_hash)
        if await self._commits(former, _FORMER_LEADER_S):
            if await self._commits(shard, _FORMER_LEADER_S):
                self._choose_cluster(self._reporters(shard))
        elif former in self.shards and (reporters := self._reporters(shard)):
            # Splits are never undone, so assignments that have a new shard are newer as a whole.
            is_same_shard = former._replace(leader=shard.leader) == shard
            self._assign(self.shards.with_leader(shard) if is_same_shard else self._reported[reporters[0]])

    def _choose_cluster(self, reporters: list[str]) -> None:
        """Handle servers that belong to another Oxia cluster now. The address of the URI decides."""
        if self.address in reporters:
            self._assign(self._reported[self.address])
            return
        for address in reporters:
            log.warning("ignoring the server %s, which has joined another Oxia cluster", address)
            self._followers.pop(address).cancel()
            self._report(address, None)

    async def _commits(self, shard: Shard, timeout_s: float) -> bool:
        try:
            async with running_time.timeout(timeout_s):
                await self.probe(shard)
        except BkctlError, TimeoutError:
            return False
        return True

    def _assign(self, shards: ShardMap) -> None:
        self.shards = shards
        self._abandon_others(shards)
        self._follow_leaders()
        self._check_candidates()
        changed, self._next_shards = self._next_shards, asyncio.Event()
        changed.set()
