"""A fake cluster with bookies and ledgers in dictionaries, and with injected failures and hangs."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import batched

from bkctl.errors import (
    BookieHandleNotAvailableError,
    MetadataSerializationError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.formats.availability import Availability
from bkctl.metadata.ledgers import LedgerResult
from bkctl.monitoring.snapshot import (
    BookieState,
    BookieStatistics,
    CacheStatistics,
    ClusterIdentity,
    Directory,
    Endpoint,
    GcStatistics,
    JournalStatistics,
    Operations,
    Replication,
    Space,
    StoreState,
    StreamRow,
)
from bkctl.monitoring.sources.api import Member, RunningCopies
from bkctl.streams.owners import StreamOwner
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment, Versioned

START_MS = 1_767_225_600_000  # 2026-01-01T00:00:00Z
GIB = 1 << 30
TIB = 1 << 40


@dataclass(slots=True)
class FakeClock:
    now_ms: int = START_MS

    def __call__(self) -> int:
        return self.now_ms


def statistics(*, per_second: float = 1000.0, uptime_ms: int = 3_600_000) -> BookieStatistics:
    return BookieStatistics(
        source="admin",
        uptime_ms=uptime_ms,
        add=Operations(per_second, per_second * 1024, 0.0, 1.2, 6.5),
        read=Operations(per_second / 4, per_second * 256, 0.0, 0.3, 2.1),
        journal=JournalStatistics(None, 64 * 1024, per_second * 1100, 0.9, 4.2),
        caches=CacheStatistics(48 << 20, 128 << 20, 20 << 20, 64 << 20, 0.93),
        gc=GcStatistics(
            phase="idle",
            entry_log_count=40,
            entry_log_bytes=40 * GIB,
            live_bytes=31 * GIB,
            reclaimed_bytes=112 * GIB,
            minor_count=12,
            major_count=2,
            last_run_ago_ms=300_000,
            last_minor_ago_ms=900_000,
            last_major_ago_ms=40_000_000,
            usage_histogram=(1, 0, 2, 1, 0, 3, 2, 5, 8, 18),
        ),
        directories=(
            Directory("/data/journal", "journal", 100 * GIB, 60 * GIB),
            Directory("/data/ledgers-1", "ledgers", TIB, 400 * GIB),
            Directory("/data/ledgers-2", "ledgers", TIB, 500 * GIB),
        ),
        connection_count=17,
        ledger_count=1234,
        resident_bytes=310 << 20,
    )


def bookie_id(number: int) -> BookieId:
    return BookieId(f"10.0.{number // 250}.{number % 250 + 1}:3181")


def ledger(
    *ensembles: tuple[int, ...],
    starts: tuple[int, ...] = (0,),
    state: MetadataState = MetadataState.OPEN,
    last_entry_id: int = -1,
    owner: str = "",
    quorums: tuple[int, int] = (2, 2),
    ctime_ms: int = START_MS - 86_400_000,
) -> LedgerMetadata:
    """Segments with the bookies of these numbers, from these entries on."""
    segments = tuple(
        Segment(EntryId(first), tuple(map(bookie_id, numbers)))
        for first, numbers in zip(starts, ensembles, strict=True)
    )
    custom = {"pulsar/managed-ledger": owner.encode()} if owner else {}
    metadata = LedgerMetadata(
        len(ensembles[0]), *quorums, segments, ctime_ms=ctime_ms, custom_metadata=custom
    )
    if state is MetadataState.CLOSED:
        return metadata.with_closed(EntryId(last_entry_id), (last_entry_id + 1) * 1024)
    return metadata.with_state(state)


@dataclass(slots=True)
class FakeSource:
    """`fails[(what, of whom)]` is raised; with True it hangs instead. `what` names the method."""

    bookies: dict[BookieId, Member] = field(default_factory=dict)
    spaces: dict[BookieId, Space] = field(default_factory=dict)
    told: dict[BookieId, BookieStatistics] = field(default_factory=dict)
    ledgers: dict[LedgerId, LedgerMetadata] = field(default_factory=dict)
    versions: dict[LedgerId, int] = field(default_factory=dict)
    lacs: dict[tuple[LedgerId, BookieId], int] = field(default_factory=dict)
    stored: dict[tuple[LedgerId, BookieId], Availability] = field(default_factory=dict)
    underreplication: Replication = field(
        default_factory=lambda: Replication(auditor=bookie_id(0), audited=True)
    )
    rack_mapping: dict[str, str | None] = field(default_factory=dict)
    store: StoreState = field(default_factory=StoreState)
    owners: dict[LedgerId, StreamOwner] = field(default_factory=dict)
    truncated: set[LedgerId] = field(default_factory=set)
    fails: dict[tuple[str, object], Exception | bool] = field(default_factory=dict)
    strays: list[str] = field(default_factory=list)
    calls: list[str] = field(default_factory=list)
    closed: bool = False
    round_trip_s: float = 0.0
    responded_s: float = 0.0
    proxy_failure: str = ""
    copies: RunningCopies = field(default_factory=RunningCopies)

    def add_bookies(self, count: int) -> None:
        for number in range(count):
            endpoints = (
                Endpoint("bookie-rpc", f"10.0.{number // 250}.{number % 250 + 1}", 3181),
                Endpoint("bkctl-admin-grpc", f"10.0.{number // 250}.{number % 250 + 1}", 3182),
            )
            identity = bookie_id(number)
            self.bookies[identity] = Member(identity, BookieState.WRITABLE, endpoints, {"version": "4.18.0"})
            self.spaces[identity] = Space(2 * TIB, (900 + 10 * (number % 50)) * GIB)
            self.told[identity] = statistics(per_second=1000.0 + 10 * number)

    def set_state(self, number: int, state: BookieState) -> None:
        identity = bookie_id(number)
        self.bookies[identity] = replace(self.bookies[identity], state=state)

    def stop(self, number: int) -> None:
        """Still registered, but nobody listens."""
        identity = bookie_id(number)
        error = BookieHandleNotAvailableError(f"bookie {identity}: connection refused")
        for what in ("space", "statistics", "lac", "entries"):
            self.fails[what, identity] = error

    async def identity(self) -> ClusterIdentity:
        await self._called("identity", None)
        return ClusterIdentity(
            "zk+hierarchical://zk1:2181;zk2:2181/ledgers",
            "7d9a4f1e-2f67-4c0f-9a52-7d1b5ad1c0de",
            "hierarchical",
        )

    async def store_state(self) -> StoreState:
        await self._called("store_state", None)
        return self.store

    async def has_running_import(self):
        return False

    async def running_copies(self):
        return self.copies

    async def history(self):
        return []

    async def streams(self) -> tuple[StreamRow, ...]:
        return ()

    async def search_streams(self, search):
        await self._called("stream_owners", None)
        search.owners |= self.owners

    async def stream_needs(self, owner: StreamOwner, ledger_id: LedgerId) -> bool:
        return ledger_id not in self.truncated

    async def members(self) -> list[Member]:
        await self._called("members", None)
        return [self.bookies[identity] for identity in sorted(self.bookies)]

    async def space(self, bookie_id: BookieId) -> Space:
        await self._called("space", bookie_id)
        return self.spaces[bookie_id]

    async def statistics(self, member: Member) -> BookieStatistics | None:
        await self._called("statistics", member.bookie_id)
        return self.told.get(member.bookie_id)

    async def replication(self) -> Replication:
        await self._called("replication", None)
        return self.underreplication

    async def racks(self) -> dict[str, str | None]:
        return self.rack_mapping

    def ledger_ids(self) -> Sequence[int]:
        return sorted(self.ledgers)

    async def estimate_ledgers(self) -> int:
        return len(self.ledger_ids())

    async def scan_ledgers(self, stray: Callable[[str], None], first: int, *, newest_first: bool):
        await self._called("ledger_ranges", None)
        for path in self.strays:
            stray(path)
        for batch in batched((i for i in self.ledger_ids()[:: -1 if newest_first else 1] if i >= first), 64):
            async for group in self.read_ledgers(batch):
                yield group

    async def read_ledgers(self, ledger_ids: Sequence[LedgerId]) -> AsyncIterator[list[LedgerResult]]:
        found: list[LedgerResult] = []
        for ledger_id in ledger_ids:
            try:
                found.append((ledger_id, (await self.ledger(ledger_id)).value))
            except (NoSuchLedgerOnMetadataServerError, MetadataSerializationError) as error:
                found.append((ledger_id, error))
        yield found

    async def ledger(self, ledger_id: LedgerId) -> Versioned[LedgerMetadata]:
        await self._called("ledger", ledger_id)
        if ledger_id not in self.ledgers:
            raise NoSuchLedgerOnMetadataServerError(f"no such ledger: {ledger_id}")
        return Versioned(self.ledgers[ledger_id], self.versions.get(ledger_id, 0))

    async def lac(self, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: BookieId) -> int:
        await self._called("lac", bookie_id)
        return self.lacs.get((ledger_id, bookie_id), -1)

    async def entries(self, ledger_id: LedgerId, bookie_id: BookieId) -> Availability:
        await self._called("entries", bookie_id)
        return self.stored.get((ledger_id, bookie_id), Availability())

    async def close(self) -> None:
        self.closed = True

    async def _called(self, what: str, of_whom: object) -> None:
        self.calls.append(what)
        failure = self.fails.get((what, of_whom))
        if failure is True:
            await asyncio.Event().wait()
        elif isinstance(failure, Exception):
            raise failure
