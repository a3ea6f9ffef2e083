"""Finds out from their registrations which bookies share a host."""

import asyncio
from collections.abc import Collection, Iterable
from functools import partial
from typing import Protocol

from bkctl.errors import BookieHandleNotAvailableError, CorruptDataError
from bkctl.formats.bookie_id import spelled_address
from bkctl.formats.service_info import HOST_PROPERTY, BookieServiceInfo
from bkctl.metadata.api import Watcher, WatchEvent
from bkctl.placement.hosts import Hosts
from bkctl.runtime.tasks import together
from bkctl.types import BookieId

_LAST_HOST_S = 600  # long enough for a restart; later, another machine may have the address


class _Registrations(Protocol):
    """The part of `RegistrationClient` that the directory needs."""

    async def all(self) -> list[BookieId]: ...
    async def writable(self) -> list[BookieId]: ...
    async def service_info(
        self, bookie_id: BookieId, watcher: Watcher | None = None
    ) -> BookieServiceInfo: ...


class HostDirectory:
    """Caches the host of each bookie until its registration changes.

    An unregistered bookie keeps its last known host for ten minutes. After that, or if this session has never
    seen it, only an id of the form `host:port` reveals the host.
    """

    def __init__(self, registration: _Registrations) -> None:
        self._registration = registration
        self._addresses: dict[BookieId, str] = {}
        self._declared: dict[BookieId, str] = {}
        self._current: set[BookieId] = set()  # their registrations are watched
        self._expiry_s: dict[BookieId, float] = {}  # of the hosts whose registration has changed since
        self._reading = asyncio.Lock()
        self._rounds = 0  # of lookups that have begun
        self._absent: dict[BookieId, int] = {}  # the last round in which each was not registered

    async def read(self, bookie_ids: Iterable[BookieId], gone: Iterable[BookieId] = ()) -> Hosts:
        """Return the hosts of `bookie_ids`, and of the bookies `gone`, which are not looked up.

        Raises MetadataStoreError.
        """
        wanted = dict.fromkeys(bookie_ids)
        await self._refresh(wanted)
        addresses, declared = {}, {}
        for bookie_id in (*wanted, *gone):
            if bookie_id in self._addresses:
                addresses[bookie_id], declared[bookie_id] = (
                    self._addresses[bookie_id],
                    self._declared[bookie_id],
                )
            elif (spelled := spelled_address(bookie_id)) is not None:
                addresses[bookie_id] = spelled.host
        return Hosts.of(addresses, declared)

    async def read_all(self) -> Hosts:
        """Return the hosts of all bookies that have a cookie or are writable. Raises MetadataStoreError."""
        known, writable = await together(self._registration.all(), self._registration.writable())
        return await self.read([*known, *writable])

    async def addresses_of(self, bookie_ids: Collection[BookieId]) -> dict[BookieId, str]:
        """Return the name or IP address that each bookie has registered, or "". Raises MetadataStoreError."""
        await self._refresh(bookie_ids)
        return {bookie_id: self._addresses.get(bookie_id, "") for bookie_id in bookie_ids}

    async def registered(self, bookie_ids: Collection[BookieId]) -> list[BookieId]:
        """Return those of the bookies that are registered. Raises MetadataStoreError."""
        await self._refresh(bookie_ids)
        return [bookie_id for bookie_id in bookie_ids if bookie_id in self._current]

    async def _refresh(self, bookie_ids: Iterable[BookieId]) -> None:
        earlier = self._rounds
        async with self._reading:  # concurrent ledger creations share the reads
            if stale := [
                b for b in bookie_ids if b not in self._current and self._absent.get(b, 0) <= earlier
            ]:
                self._rounds += 1
                for result in await asyncio.gather(*map(self._look_up, stale), return_exceptions=True):
                    if result is not None:
                        raise result
        now_s = asyncio.get_running_loop().time()
        for bookie_id in [each for each, expiry_s in self._expiry_s.items() if expiry_s <= now_s]:
            del self._expiry_s[bookie_id], self._addresses[bookie_id], self._declared[bookie_id]

    async def _look_up(self, bookie_id: BookieId) -> None:
        self._current.add(bookie_id)  # first, so that a change during the read resets it
        try:
            info = await self._registration.service_info(bookie_id, partial(self._changed, bookie_id))
        except CorruptDataError:  # no client can connect to it, and the watch reports a correction
            return
        except BookieHandleNotAvailableError:
            self._current.discard(bookie_id)
            self._absent[bookie_id] = self._rounds
            return
        except BaseException:
            self._current.discard(bookie_id)
            raise
        if (address := info.bookie_rpc_address) is not None:
            self._addresses[bookie_id] = address.host
            self._declared[bookie_id] = info.properties.get(HOST_PROPERTY, "")
            self._expiry_s.pop(bookie_id, None)

    def _changed(self, bookie_id: BookieId, _event: WatchEvent) -> None:
        self._current.discard(bookie_id)
        if bookie_id in self._addresses:
            self._expiry_s.setdefault(bookie_id, asyncio.get_running_loop().time() + _LAST_HOST_S)
