"""Resolves the network locations of bookies and of the client, for topology-aware placement.

Locations come from a script, from a file, or from Pulsar's rack mapping in the metadata store.
"""

import asyncio
import codecs
import logging
import socket
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Protocol

from bkctl.client.ensemble.rack_script import LOCATION_REFRESH_S, RackScript
from bkctl.errors import BadInputError, CorruptDataError
from bkctl.formats import rack_map
from bkctl.formats.bookie_id import spelled_address
from bkctl.formats.rack_map import Groups
from bkctl.metadata.rack_mapping import RackMapping
from bkctl.metadata.registration import RegistrationClient
from bkctl.metadata.store import MetadataStore
from bkctl.security.credentials import proxy_of
from bkctl.types import BookieId

log = logging.getLogger(__name__)


class TopologySettings(Protocol):
    """The settings that select the source of locations."""

    @property
    def rack_script(self) -> str: ...
    @property
    def rack_script_args_max(self) -> int: ...
    @property
    def rack_file(self) -> str: ...
    @property
    def own_location(self) -> str: ...
    @property
    def ignore_own_location(self) -> bool: ...
    @property
    def proxy_url(self) -> str: ...


class Topology:
    """Caches the locations of bookies (`known`) and of the client itself (`own`)."""

    def __init__(
        self, mapping: RackMapping, registration: RegistrationClient, settings: TopologySettings
    ) -> None:
        self.known: dict[BookieId, str] = {}
        self.own = ""  # empty if unknown
        self._mapping = mapping
        self._registration = registration
        self._file = RackFile(Path(settings.rack_file)) if settings.rack_file else None
        self._is_proxied = bool(settings.proxy_url or proxy_of())
        self._script = (
            RackScript(settings.rack_script, settings.rack_script_args_max, is_proxied=self._is_proxied)
            if settings.rack_script
            else None
        )
        self._settings = settings
        self._faults: dict[BookieId, str] = {}  # why the script could not locate these
        self._own_due_s = 0.0  # when the script is asked for the client's location again
        self._own_from: Mapping[str, str | None] | None = None

    @classmethod
    def of(cls, store: MetadataStore, settings: TopologySettings) -> "Topology":
        """Create a topology that uses the rack mapping and the registrations of `store`."""
        return cls(RackMapping(store.tree, store.root), store.registration, settings)

    async def learn(self, bookie_ids: Iterable[BookieId]) -> None:
        """Resolve the locations of these bookies and the client. Raises MetadataStoreError, BadInputError."""
        bookie_ids = list(bookie_ids)
        racks: Mapping[str, str | None]
        if self._script is not None:
            hosts = await self._hosts(bookie_ids)
            racks = await self._run_script(self._script, hosts)
        else:
            racks = self._file.racks() if self._file is not None else await self._mapping.racks()
            hosts = await self._hosts([b for b in bookie_ids if b not in racks]) if racks else {}
            hosts |= {b: b for b in bookie_ids if b in racks}
            if racks is not self._own_from:
                self._own_from = racks
                self._learn_own(racks, (socket.gethostname(), *_own_addresses()) if racks else ())
        for bookie_id in bookie_ids:
            if rack := racks.get(hosts.get(bookie_id, "")):
                self.known[bookie_id] = rack
            else:
                self.known.pop(bookie_id, None)

    async def prefetch(self) -> None:
        """Read what `learn` needs from the store for any bookie. Raises MetadataStoreError."""
        if self._script is None and self._file is None:
            await self._mapping.racks()

    def fault(self, bookie_ids: Iterable[BookieId]) -> str:
        """Return why the source of racks could not locate some of these bookies in `learn`, or ""."""
        if self._script is None:
            return self._mapping.fault if self._file is None else ""
        return next((self._faults[b] for b in bookie_ids if b in self._faults), "")

    async def groups(self) -> Groups:
        """Return the groups of Pulsar's mapping. Raises MetadataStoreError, CorruptDataError."""
        if self._file is not None:
            self._file.racks()
            return self._file.groups
        await self._mapping.racks()
        if self._mapping.fault:
            raise CorruptDataError(self._mapping.fault)
        return self._mapping.groups

    async def _run_script(self, script: RackScript, hosts: Mapping[BookieId, str]) -> dict[str, str]:
        """Return the locations of the hosts, record the failures, and update the client's location."""
        racks = await script.locations([*filter(None, hosts.values())])
        failed = {b: script.lookup_fault(host) for b, host in hosts.items() if host and host not in racks}
        faults = {b: script.fault for b, lookup_fault in failed.items() if not lookup_fault}
        if len(faults) < len(failed):
            # The name of a lost bookie may never resolve again, which must not prevent its replacement.
            registered = await self._registration.hosts.registered(failed.keys() - faults.keys())
            faults |= {b: f"the rack of bookie {b} is unknown: {failed[b]}" for b in registered}
        self._faults = {b: fault for b, fault in self._faults.items() if b not in hosts} | faults
        if (now_s := asyncio.get_running_loop().time()) >= self._own_due_s:
            self._own_due_s, own = now_s + LOCATION_REFRESH_S, _own_addresses()[:1]
            # This is a separate run, because a script need not know the machines of clients.
            self._learn_own(await script.locations(own, optional=True), own)
        return racks

    def _learn_own(self, racks: Mapping[str, str | None], names: Iterable[str]) -> None:
        reported = self._settings.own_location
        if self._settings.ignore_own_location:
            self.own = ""
        elif reported:
            self.own = reported if reported.startswith("/") else f"/{reported}"
        elif not self._is_proxied:  # otherwise this machine's addresses are those of another network
            self.own = next((rack for name in names if (rack := racks.get(name))), "")

    async def _hosts(self, bookie_ids: Iterable[BookieId]) -> dict[BookieId, str]:
        """Return the host of each bookie, or "" if it is not registered and its id contains no host."""
        hosts = {b: spelled.host if (spelled := spelled_address(b)) else "" for b in bookie_ids}
        if unknown := [bookie_id for bookie_id, host in hosts.items() if not host]:
            hosts |= await self._registration.hosts.addresses_of(unknown)
        return hosts


class RackFile:
    """A file with the JSON of Pulsar's mapping, as `pulsar-admin bookies racks-placement` prints it."""

    def __init__(self, path: Path) -> None:
        self.groups: Groups = {}
        self._path = path
        self._read_at = (-1, -1)
        self._racks: Mapping[str, str | None] = {}

    def racks(self) -> Mapping[str, str | None]:
        """Return the racks, and reload the file if it changed. Raises BadInputError if it never loaded."""
        try:
            stat = self._path.stat()
            stamp = stat.st_mtime_ns, stat.st_size
            if stamp != self._read_at:
                if stat.st_size > rack_map.MAX_RACK_MAP_BYTES:
                    raise CorruptDataError(f"it has {stat.st_size} bytes")
                data = self._path.read_bytes()
                if not data.removeprefix(codecs.BOM_UTF8).strip():  # as after a failed export
                    raise CorruptDataError("it is empty; for no racks, write {}")
                self.groups = rack_map.decode_groups(data)
                self._racks = rack_map.racks_of(self.groups)
                self._read_at = stamp
        except (OSError, CorruptDataError) as error:
            if self._read_at == (-1, -1):
                raise BadInputError(f"racks cannot be read from {self._path}: {error}") from error
            log.warning("%s: %s; keeping the previous racks", self._path, error)
        return self._racks


def _own_addresses() -> list[str]:
    """Return the non-loopback IP addresses of this machine, IPv4 first."""
    import psutil

    families = socket.AF_INET, socket.AF_INET6
    found = [a for addresses in psutil.net_if_addrs().values() for a in addresses if a.family in families]
    found.sort(key=lambda address: families.index(address.family))
    hosts = [address.address.partition("%")[0] for address in found]
    return [host for host in hosts if host != "::1" and not host.startswith("127.")]
