"""Resolves the network locations of bookies and of the client, for topology-aware placement.

Locations come from a script, from a file, or from Pulsar's rack mapping in the metadata store.

Source: upstream ScriptBasedMapping, CachedDNSToSwitchMapping.
"""

import asyncio
import logging
import os
import signal
import socket
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from threading import Timer
from typing import Protocol

from bkctl.errors import BadInputError, BookieHandleNotAvailableError, CorruptDataError
from bkctl.formats import rack_map
from bkctl.formats.bookie_id import spelled_address
from bkctl.formats.rack_map import Groups
from bkctl.metadata.rack_mapping import RackMapping
from bkctl.metadata.registration import RegistrationClient
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.threads import in_thread
from bkctl.types import BookieId

_SCRIPT_TIMEOUT_S = 10
_SCRIPT_RETRY_S = 2  # after a failure; no bookies are chosen meanwhile
_SCRIPT_BACKOFF = 6  # times the duration of a slow failure, because opening a ledger waits for the script too
_SCRIPT_BYTES_MAX = 1 << 20  # of its output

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
        self._script = (
            RackScript(settings.rack_script, settings.rack_script_args_max) if settings.rack_script else None
        )
        self._settings = settings
        self._unresolved: set[BookieId] = set()  # the script failed for these
        self._own_from: Mapping[str, str | None] | None = None
        self._hosts: dict[BookieId, str] = {}  # for bookie ids that do not contain their host

    @classmethod
    def of(cls, store: MetadataStore, settings: TopologySettings) -> "Topology":
        """Create a topology that uses the rack mapping and the registrations of `store`."""
        return cls(RackMapping(store.tree, store.root), store.registration, settings)

    async def learn(self, bookie_ids: Iterable[BookieId]) -> None:
        """Resolve the locations of these bookies and the client. Raises MetadataStoreError, BadInputError."""
        bookie_ids = list(bookie_ids)
        if self._script is not None:
            hosts = {bookie_id: await self._host(bookie_id) for bookie_id in bookie_ids}
            own = _own_addresses()[:1]
            racks = await self._script.locations([*filter(None, hosts.values())])
            if self._own_from is None:  # separately and once, because a script need not know client machines
                self._own_from = racks
                await self._script.locations(own, optional=True)
            self._learn_own(racks, own)
            self._unresolved.difference_update(hosts)
            self._unresolved.update(b for b, host in hosts.items() if host and host not in racks)
        else:
            racks = self._file.racks() if self._file is not None else await self._mapping.racks()
            hosts = {b: b if b in racks else await self._host(b) for b in bookie_ids} if racks else {}
            if racks is not self._own_from:
                self._own_from = racks
                self._learn_own(racks, (socket.gethostname(), *_own_addresses()) if racks else ())
        for bookie_id in bookie_ids:
            if rack := racks.get(hosts.get(bookie_id, "")):
                self.known[bookie_id] = rack
            else:
                self.known.pop(bookie_id, None)

    def fault(self, bookie_ids: Iterable[BookieId]) -> str:
        """Return why the source of racks could not locate some of these bookies in `learn`, or ""."""
        if self._script is None:
            return self._mapping.fault if self._file is None else ""
        return self._script.fault if any(b in self._unresolved for b in bookie_ids) else ""

    async def groups(self) -> Groups:
        """Return the groups of Pulsar's mapping. Raises MetadataStoreError, CorruptDataError."""
        if self._file is not None:
            self._file.racks()
            return self._file.groups
        await self._mapping.racks()
        if self._mapping.fault:
            raise CorruptDataError(self._mapping.fault)
        return self._mapping.groups

    def _learn_own(self, racks: Mapping[str, str | None], names: Iterable[str]) -> None:
        reported = self._settings.own_location
        if self._settings.ignore_own_location:
            self.own = ""
        elif reported:
            self.own = reported if reported.startswith("/") else f"/{reported}"
        else:
            self.own = next((rack for name in names if (rack := racks.get(name))), "")

    async def _host(self, bookie_id: BookieId) -> str:
        """Return the host of a bookie, or "" if it is not registered and its id contains no host."""
        if (spelled := spelled_address(bookie_id)) is not None:
            return spelled.host
        if bookie_id not in self._hosts:
            try:
                self._hosts[bookie_id] = (await self._registration.resolve(bookie_id)).host
            except (BookieHandleNotAvailableError, CorruptDataError):
                return ""
        return self._hosts[bookie_id]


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
                self.groups = rack_map.decode_groups(self._path.read_bytes())
                self._racks = rack_map.racks_of(self.groups)
                self._read_at = stamp
        except (OSError, CorruptDataError) as error:
            if self._read_at == (-1, -1):
                raise BadInputError(f"racks cannot be read from {self._path}: {error}") from error
            log.warning("%s: %s; keeping the previous racks", self._path, error)
        return self._racks


class RackScript:
    """Runs a topology script, which prints a location for each IP address, and caches the results."""

    def __init__(self, program: str, args_max: int) -> None:
        self.fault = ""
        """The reason for the most recent failure."""
        self._program = program
        self._args_max = args_max
        self._known: dict[str, str | None] = {}
        self._running = asyncio.Lock()
        self._retry_at_s = 0.0

    async def locations(self, hosts: Sequence[str], *, optional: bool = False) -> Mapping[str, str | None]:
        """Return the locations by host. Hosts for which the script fails are omitted, with a warning.

        A failure for `optional` hosts does not delay the next call.
        """
        async with self._running:
            unknown = [host for host in dict.fromkeys(hosts) if host not in self._known]
            if unknown and asyncio.get_running_loop().time() >= self._retry_at_s:
                await self._resolve(unknown)
                if optional:
                    self._retry_at_s = 0.0
        return self._known

    async def _resolve(self, unknown: Sequence[str]) -> None:
        addresses = [await _ip_of(host) for host in unknown]
        for start in range(0, len(unknown), self._args_max):
            some, started_s = addresses[start : start + self._args_max], asyncio.get_running_loop().time()
            try:
                reported = (await in_thread(self._run, some)).split()
                if len(reported) != len(some):
                    raise ValueError(f"it printed {len(reported)} locations for {len(some)} addresses")
            except (OSError, ValueError) as error:
                self.fault = f"the rack script {self._program} failed: {error}"
                log.warning("%s; the racks of %s are unknown", self.fault, ", ".join(some))
                now_s = asyncio.get_running_loop().time()
                self._retry_at_s = now_s + max(_SCRIPT_RETRY_S, _SCRIPT_BACKOFF * (now_s - started_s))
                return
            for host, location in zip(unknown[start:], reported, strict=False):
                self._known[host] = location if location.startswith("/") else f"/{location}"

    def _run(self, addresses: Sequence[str]) -> str:
        """Run the script and return its output. Raises OSError or ValueError if it fails."""
        command = [self._program, *addresses]
        with Popen(command, stdin=DEVNULL, stdout=PIPE, start_new_session=True) as process:
            assert process.stdout is not None
            timer = Timer(_SCRIPT_TIMEOUT_S, _kill, [process])
            timer.start()
            try:
                output = process.stdout.read(_SCRIPT_BYTES_MAX + 1)
                if len(output) > _SCRIPT_BYTES_MAX:
                    _kill(process)
                    raise ValueError(f"it printed more than {_SCRIPT_BYTES_MAX} bytes")
                status = process.wait()
            finally:
                timer.cancel()
        if status:
            took_too_long = status == -signal.SIGKILL
            raise ValueError(
                f"timed out after {_SCRIPT_TIMEOUT_S} s" if took_too_long else f"exit status {status}"
            )
        return output.decode("utf-8", "replace")


def _kill(process: "Popen[bytes]") -> None:
    """Kill the script's whole process group."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


async def _ip_of(host: str) -> str:
    """Return the IP address of `host`, or `host` itself if it cannot be resolved."""
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError:
        return host
    return str(found[0][4][0])


def _own_addresses() -> list[str]:
    """Return the non-loopback IP addresses of this machine, IPv4 first."""
    import psutil

    families = socket.AF_INET, socket.AF_INET6
    found = [a for addresses in psutil.net_if_addrs().values() for a in addresses if a.family in families]
    found.sort(key=lambda address: families.index(address.family))
    hosts = [address.address.partition("%")[0] for address in found]
    return [host for host in hosts if host != "::1" and not host.startswith("127.")]
