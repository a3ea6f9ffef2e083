"""Resolves bookie ids to addresses, so that connections do not depend on the metadata store's availability.

The store is queried at each connect, because a bookie may have moved. While the store is unavailable or slow,
the cached address is used. An id of the form host:port is an address in itself, even while the bookie is not
registered. Its last registration then decides whether it must prove its identity.

Cached addresses are watched, because an outdated address may now belong to another bookie, and not every
bookie can prove its identity. Watches end with the session, so a new session refreshes all addresses at once,
before the store can fail again. For the same reason, the address of a bookie that restarts is read as soon as
it has registered again.

Source: upstream DefaultBookieAddressResolver, ZKRegistrationClient.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from bkctl.errors import BookieHandleNotAvailableError, CorruptDataError
from bkctl.formats.bookie_id import spelled_address
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget
from bkctl.metadata.api import EventKind, MetadataTree, SessionState, Watcher, WatchEvent
from bkctl.metadata.registration import RegistrationClient
from bkctl.metadata.retry import STORE_UNAVAILABLE, RetryPolicy
from bkctl.metadata.watcher import WatchTasks
from bkctl.runtime import running_time
from bkctl.runtime.tasks import cancel, shielded
from bkctl.types import Address, BookieId

LOOKUP_TIMEOUT_S = 0.5  # how long to wait for the store if a fallback address is known
# After an outage, bookies may register later than clients reconnect, so the refresh is retried.
REFRESH_ATTEMPTS, REFRESH_INTERVAL_S = 30, 1.0


class BookieAddresses:
    """Resolves and caches the bookie addresses for one client."""

    def __init__(self, tree: MetadataTree, registration: RegistrationClient) -> None:
        self._tree = tree
        self._registration = registration
        self._cached: dict[BookieId, tuple[BookieTarget, int]] = {}  # with the id of the session that read it
        self._spelled: dict[BookieId, BookieTarget] = {}  # at the address in their id, which needs no watch
        self._refreshing: asyncio.Task[None] | None = None
        self._awaited: set[BookieId] = set()  # their cached registrations have ended
        self._watches = WatchTasks(tree)
        self._watchers: dict[BookieId, Watcher] = {}  # of the latest lookups
        self._prefetches: dict[BookieId, asyncio.Future[bool]] = {}  # whether each pending one succeeds
        self._is_closed = False
        tree.on_session(self._session_changed)

    def unknown(self, bookie_ids: Iterable[BookieId]) -> list[BookieId]:
        """Return the bookies that `prefetch` would look up."""
        return [b for b in bookie_ids if b not in self._spelled and self._cached_target(b) is None]

    async def prefetch(self, bookie_ids: Iterable[BookieId]) -> None:
        """Cache the addresses of bookies, in case the store becomes unavailable.

        Raises MetadataStoreError.
        """
        lookups = map(self._prefetch, self.unknown(bookie_ids))
        for error in await asyncio.gather(*lookups, return_exceptions=True):
            if error is not None:
                raise error

    async def _prefetch(self, bookie_id: BookieId) -> None:
        """Look a bookie up, unless the lookup of a concurrent call succeeds."""
        if (other := self._prefetches.get(bookie_id)) is not None and await shielded(other):
            return
        outcome = self._prefetches[bookie_id] = asyncio.get_running_loop().create_future()
        has_succeeded = False
        try:
            # Ignore bookies that are not registered, or whose registration is corrupt.
            with suppress(BookieHandleNotAvailableError, CorruptDataError):
                await self._look_up(bookie_id)
            has_succeeded = True
        finally:
            self._prefetches.pop(bookie_id, None)
            outcome.set_result(has_succeeded)

    async def locate(self, bookie_id: BookieId) -> BookieTarget:
        """Return a bookie's address and identity. Wait for the store only if there is no fallback address.

        Raises BookieHandleNotAvailableError if the bookie is not registered and its id is not an address.
        """
        spelled = spelled_address(bookie_id)
        known = self._cached_target(bookie_id) or self._spelled.get(bookie_id)
        if known is None and spelled is not None:
            known = BookieTarget(spelled, BookieIdentity(bookie_id))
        if known is None:
            return await RetryPolicy(self._tree, None).call(partial(self._look_up, bookie_id))
        try:
            async with running_time.timeout(LOOKUP_TIMEOUT_S):
                return await self._look_up(bookie_id)
        except (TimeoutError, *STORE_UNAVAILABLE):
            return known

    async def close(self) -> None:
        """Stop the background refresh."""
        self._is_closed = True
        await self._watches.close()
        await cancel([self._refreshing])

    def _session_changed(self, state: SessionState) -> None:
        if state is SessionState.CONNECTED and (self._refreshing is None or self._refreshing.done()):
            self._refreshing = asyncio.create_task(self._refresh(), name="renew addresses of bookies")

    async def _refresh(self) -> None:
        """Read all addresses that were cached in earlier sessions again."""
        for _ in range(REFRESH_ATTEMPTS):
            stale = [b for b in self._cached if self._cached_target(b) is None]
            if not stale:
                return
            await asyncio.gather(*map(self._look_up, stale), return_exceptions=True)
            await asyncio.sleep(REFRESH_INTERVAL_S)

    def _cached_target(self, bookie_id: BookieId) -> BookieTarget | None:
        """Return the cached target, or None if it comes from an earlier session and is no longer watched."""
        target, session_id = self._cached.get(bookie_id, (None, 0))
        return target if session_id == self._tree.session_id else None

    async def _look_up(self, bookie_id: BookieId) -> BookieTarget:
        spelled = spelled_address(bookie_id)
        if spelled is None:
            return await self._look_up_and_watch(bookie_id)
        try:
            target = await self._registration.locate(bookie_id)
            if target.address != spelled:
                target = await self._look_up_and_watch(bookie_id)
        except BookieHandleNotAvailableError:
            target = await self._unregistered(bookie_id, spelled)
        self._spelled[bookie_id] = replace(target, address=spelled)
        return target

    async def _look_up_and_watch(self, bookie_id: BookieId) -> BookieTarget:
        watcher = partial(self._changed, bookie_id)
        try:
            target = await self._registration.locate(bookie_id, watcher)
        except BaseException:
            self._tree.unwatch(watcher)
            raise
        if bookie_id in self._watchers:  # otherwise every connection to the bookie would add a watch
            self._tree.unwatch(self._watchers[bookie_id])
        self._watchers[bookie_id] = watcher
        self._cached[bookie_id] = target, self._tree.session_id
        return target

    async def _unregistered(self, bookie_id: BookieId, spelled: Address) -> BookieTarget:
        last = self._spelled.get(bookie_id)
        proof_required = last is not None and last.proof_required
        return BookieTarget(
            spelled, await self._registration.identity(bookie_id), proof_required, registered=False
        )

    def _changed(self, bookie_id: BookieId, event: WatchEvent) -> None:
        if event.kind is EventKind.LOST:  # the next session refreshes the address
            return
        self._cached.pop(bookie_id, None)
        if bookie_id not in self._awaited and not self._is_closed:
            self._awaited.add(bookie_id)
            self._watches.start(f"the address of {bookie_id}", partial(self._look_up_again, bookie_id))

    async def _look_up_again(self, bookie_id: BookieId, watcher: Watcher) -> bool:
        """Cache the address if the bookie is registered. Return whether it is still awaited."""
        if await self._registration.watch_registration(bookie_id, watcher):
            with suppress(BookieHandleNotAvailableError):
                await self._look_up_and_watch(bookie_id)
                self._awaited.discard(bookie_id)
        return bookie_id in self._awaited
