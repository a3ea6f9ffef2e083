"""The interface through which the poller reads a cluster, which may be a running cluster or a fake.

Each method makes one attempt, and either returns a result or raises BkctlError, OSError or TimeoutError. The
poller decides when to call it, how to handle a failure, and how long a result stays valid.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

from bkctl.formats.availability import Availability
from bkctl.formats.bookie_id import spelled_address
from bkctl.formats.events import Event
from bkctl.formats.service_info import BOOKIE_RPC, HOST_PROPERTY
from bkctl.monitoring.snapshot import (
    Bookie,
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
from bkctl.placement.hosts import Hosts
from bkctl.types import BookieId, LedgerId, LedgerMetadata, Versioned

if TYPE_CHECKING:
    from bkctl.metadata.ledgers import LedgerResult
    from bkctl.streams.owners import OwnerSearch, StreamOwner


@dataclass(frozen=True, slots=True)
class Member:
    """A bookie that is registered, or has a cookie."""

    bookie_id: BookieId
    state: BookieState
    endpoints: tuple[Endpoint, ...] = ()
    properties: Mapping[str, str] = field(default_factory=dict)
    has_cookie: bool = True
    maintenance: Maintenance | None = None


@dataclass(frozen=True, slots=True)
class RunningCopies:
    """The ledgers that are being copied, and the bytes that they may still add, by `BOOKIE/POOL`."""

    ledger_ids: frozenset[LedgerId] = frozenset()
    claims: Mapping[str, int] = field(default_factory=dict)


class ClusterSource(Protocol):
    """Provides the raw data for cluster snapshots."""

    @property
    def round_trip_s(self) -> float:
        """The round-trip time to the metadata store, which also stands for the distance to the bookies."""

    @property
    def proxy_failure(self) -> str:
        """Why the client's proxy keeps it from reconnecting to the metadata store, or an empty string."""

    @property
    def responded_s(self) -> float:
        """The event loop's time of the metadata store's latest response."""

    async def identity(self) -> ClusterIdentity: ...

    async def store_state(self) -> StoreState: ...

    async def history(self) -> list[Event]:
        """Return the stored events, oldest first."""

    async def members(self) -> list[Member]:
        """Return all bookies that are registered or have a cookie, sorted by id."""

    async def space(self, bookie_id: BookieId) -> Space:
        """Request a bookie's disk space over the bookie protocol, which also serves as a liveness probe."""

    async def statistics(self, member: Member) -> BookieStatistics | None:
        """Return a bookie's statistics, or None if it offers none."""

    async def replication(self) -> Replication: ...

    async def running_copies(self) -> RunningCopies: ...

    async def has_running_import(self) -> bool: ...

    async def streams(self) -> tuple[StreamRow, ...]:
        """Return a limited number of streams, or none if there is no stream namespace."""

    async def search_streams(self, search: "OwnerSearch") -> None:
        """Run a search for the streams that own ledgers."""

    async def stream_needs(self, owner: "StreamOwner", ledger_id: LedgerId) -> bool:
        """Return whether the stream still has a segment in this ledger that is not completely truncated."""

    async def racks(self) -> Mapping[str, str | None]:
        """Return the rack of each bookie id or host. The mapping is empty if racks are unknown."""

    def scan_ledgers(
        self, stray: Callable[[str], None], first: int, *, newest_first: bool
    ) -> "AsyncGenerator[list[LedgerResult]]":
        """Yield the metadata of the ledgers from `first` on, as `LedgerManager.scan` does."""

    async def estimate_ledgers(self) -> int:
        """Return the approximate number of ledgers, without a scan."""

    def read_ledgers(self, ledger_ids: Sequence[LedgerId]) -> "AsyncIterator[list[LedgerResult]]":
        """Yield the metadata of many ledgers, as `LedgerManager.read_many` does."""

    async def ledger(self, ledger_id: LedgerId) -> Versioned[LedgerMetadata]: ...

    async def lac(self, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: BookieId) -> int:
        """Return the ledger's last add confirmed on this bookie, or -1 if it has none."""

    async def entries(self, ledger_id: LedgerId, bookie_id: BookieId) -> Availability:
        """Return the entries of the ledger that this bookie stores."""

    async def close(self) -> None: ...


def hosts_of(bookies: Iterable[Member | Bookie]) -> Hosts:
    """Return the hosts that several of these bookies share, from registrations that were already read."""
    addresses, declared = {}, {}
    for bookie in bookies:
        bookie_id = BookieId(bookie.bookie_id)
        found = next((e for e in bookie.endpoints if e.protocol == BOOKIE_RPC), spelled_address(bookie_id))
        if found is not None:
            addresses[bookie_id], declared[bookie_id] = found.host, bookie.properties.get(HOST_PROPERTY, "")
    return Hosts.of(addresses, declared)
