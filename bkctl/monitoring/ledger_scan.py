"""Scans the metadata of all ledgers in the background, in small batches with pauses between them.

Each scan produces the ledger counts and a *page*: the rows that match the viewer's query. Memory use depends
on the size of the page, not on the number of ledgers.
"""

import asyncio
import math
from collections import Counter, deque
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from bkctl.errors import BadInputError, MetadataSerializationError, MetadataStoreError
from bkctl.filters.order import sort_rows
from bkctl.monitoring.ledger_filter import ledger_test
from bkctl.monitoring.settings import PollerSettings
from bkctl.monitoring.snapshot import (
    Bookie,
    BookieState,
    LedgerCounts,
    LedgerPage,
    LedgerQuery,
    LedgerRow,
    MissingLedger,
    Reading,
    ReplicationMarker,
    SpaceForecast,
)
from bkctl.monitoring.sources.api import ClusterSource, Member, RunningCopies, hosts_of
from bkctl.monitoring.sources.obstacles import cause_of, find_obstacle
from bkctl.monitoring.sources.racks import RackCheck, Racks
from bkctl.monitoring.stream_ledgers import StreamLedgers
from bkctl.placement.hosts import NO_HOSTS
from bkctl.pulsar.owners import describe_owner
from bkctl.runtime import connection_errors, running_time
from bkctl.runtime.batches import batched
from bkctl.runtime.tasks import cancel, wait_for
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, LedgerId, LedgerMetadata, MetadataState

if TYPE_CHECKING:
    from bkctl.monitoring.space_forecast import ReplicaTally

WINDOW_MAX = 10_000  # limit on a query's offset plus its row count

_SLACK = 1_000  # surplus rows that may accumulate before the list is trimmed again
_STATE_RANKS = {"OPEN": 0, "IN_RECOVERY": 1, "CLOSED": 2}
_OWNER_CHARS_MAX = 200
_UNREADABLE_MAX = 20
_EXPOSED_MAX = 200
_OPEN_ROWS_MAX = 2_000

SORT_KEYS: dict[str, Callable[[LedgerRow], Any]] = {
    "state": lambda row: _STATE_RANKS.get(row.state),
    "ledger_id": lambda row: row.ledger_id,
    "entries": lambda row: row.last_entry_id,
    "length": lambda row: row.length_bytes,
    "segments": lambda row: row.segment_count,
    "ctime": lambda row: row.ctime_ms,
    "owner": lambda row: row.owner,
}


def sort_ledgers(rows: Iterable[LedgerRow], query: LedgerQuery) -> list[LedgerRow]:
    """Sort rows for a query, and equal ones by id. The default order begins with the newest open ledger."""
    newest_first = query.sort == "state" and not query.descending
    by_id = sorted(rows, key=attrgetter("ledger_id"), reverse=newest_first)
    return sort_rows(by_id, SORT_KEYS[query.sort], descending=query.descending)


class LedgerScan:
    """Accumulates the counts and the page of one scan. Raises BadInputError if the query is invalid."""

    def __init__(self, query: LedgerQuery) -> None:
        if query.sort not in SORT_KEYS:
            raise BadInputError(
                f"ledgers cannot be sorted by {query.sort}; choose from {', '.join(SORT_KEYS)}"
            )
        self._query = query
        self._matches = ledger_test(query, now_ms())
        self._keep = min(max(query.offset, 0) + max(query.limit, 1), WINDOW_MAX)
        self._rows: list[LedgerRow] = []
        self._matched = 0
        self._by_state = dict.fromkeys(MetadataState, 0)
        self._corrupt = 0
        self._closed_bytes = 0
        self._open_ensemble_max = 0
        self._open_write_quorum_max = 0
        self._rack_check: RackCheck | None = None
        self._one_rack = 0
        self._hosts = NO_HOSTS
        self._shared_host = 0
        self._single_replica = 0
        self._registered: frozenset[BookieId] | None = None
        self._writable: frozenset[BookieId] = frozenset()
        self._in_maintenance: frozenset[BookieId] = frozenset()
        self._on_missing_bookies = 0
        self._only_in_maintenance = 0
        self._blocked = Counter[str]()  # by cause
        self._obstacle = ""
        self._unreadable: list[ReplicationMarker] = []
        self._exposed: list[ReplicationMarker] = []
        self._by_lost_bookie: dict[str, int] = {}
        self.tally: ReplicaTally | None = None
        self.missing_stream_ledgers: tuple[MissingLedger, ...] = ()
        self.streams_error = ""
        self.open_rows: deque[LedgerRow] = deque(maxlen=_OPEN_ROWS_MAX)

    def check_bookies(self, members: Collection[Member], time_ms: int) -> None:
        """Enable counting the ledgers that have replicas on unregistered bookies, or several on one host."""
        self._hosts = hosts_of(members)
        self._registered = frozenset(m.bookie_id for m in members if m.state is not BookieState.LOST)
        self._by_lost_bookie = {m.bookie_id: 0 for m in members if m.state is BookieState.LOST}
        self._writable = frozenset(m.bookie_id for m in members if m.state is BookieState.WRITABLE)
        self._in_maintenance = frozenset(
            m.bookie_id
            for m in members
            if m.state is BookieState.LOST and m.maintenance is not None and m.maintenance.left_ms(time_ms)
        )

    def check_racks(self, racks: Racks) -> None:
        """Enable counting the ledgers that have a write quorum within one rack, if there are several."""
        check = RackCheck(racks)
        self._rack_check = check if check.useful else None

    @property
    def seen(self) -> int:
        return sum(self._by_state.values()) + self._corrupt

    def add(self, ledger_id: LedgerId, metadata: LedgerMetadata, stream: str = "") -> None:
        """Count a ledger, and keep its row if it matches the query. For `stream`, see `ledger_row`."""
        self._by_state[metadata.state] += 1
        self._closed_bytes += metadata.length if metadata.closed else 0
        if metadata.state is MetadataState.OPEN:
            self._open_ensemble_max = max(self._open_ensemble_max, metadata.ensemble_size)
            self._open_write_quorum_max = max(self._open_write_quorum_max, metadata.write_quorum_size)
        if metadata.write_quorum_size == 1 and metadata.closed and metadata.last_entry_id >= 0:
            self._single_replica += 1
        if self._rack_check is not None:
            self._one_rack += self._rack_check.fails(metadata)
        if self._hosts:
            self._shared_host += any(
                self._hosts.excess(segment.ensemble, metadata.write_quorum_size)
                for segment in metadata.segments
                if not metadata.closed or segment.first_entry_id <= metadata.last_entry_id
            )
        row = ledger_row(ledger_id, metadata, stream)
        if self._registered is not None:
            self._count_missing_replicas(row, metadata, self._registered)
            if metadata.closed:
                self._count_bytes(ledger_id, metadata, self._registered)
        if metadata.state is MetadataState.OPEN:
            self.open_rows.append(row)
        if self._matches(row):
            self._matched += 1
            self._rows.append(row)
            if len(self._rows) > self._keep + _SLACK:
                self._trim()

    def _count_bytes(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, registered: frozenset[BookieId]
    ) -> None:
        if self.tally is None:
            from bkctl.monitoring.space_forecast import ReplicaTally

            self.tally = ReplicaTally(registered | self._in_maintenance)
        self.tally.add(ledger_id, metadata)

    def _count_missing_replicas(
        self, row: LedgerRow, metadata: LedgerMetadata, registered: frozenset[BookieId]
    ) -> None:
        missing = {b for segment in metadata.segments for b in segment.ensemble if b not in registered}
        if not missing:
            return
        self._on_missing_bookies += 1
        for bookie_id in missing & self._by_lost_bookie.keys():
            self._by_lost_bookie[bookie_id] += 1
        obstacle = find_obstacle(metadata, registered, self._writable, self._hosts)
        if missing <= self._in_maintenance:
            self._only_in_maintenance += 1
        elif obstacle is not None:
            self._blocked[cause_of(obstacle.reason)] += 1
            if obstacle.unreadable or not self._obstacle:
                self._obstacle = obstacle.reason
        if obstacle is not None and obstacle.unreadable and len(self._unreadable) < _UNREADABLE_MAX:
            marker = ReplicationMarker(
                row.ledger_id, tuple(sorted(missing)), obstacle=obstacle.reason, unreadable=True
            )
            self._unreadable.append(marker)
        if not missing <= self._in_maintenance and len(self._exposed) < _EXPOSED_MAX:
            marker = ReplicationMarker(
                row.ledger_id,
                tuple(sorted(missing)),
                length_bytes=row.length_bytes,
                obstacle="" if obstacle is None else obstacle.reason,
                unreadable=obstacle is not None and obstacle.unreadable,
                owner=row.owner,
            )
            self._exposed.append(marker)

    def add_damaged(self) -> None:
        """Count a ledger whose metadata is corrupt."""
        self._corrupt += 1

    def counts(self, *, complete: bool) -> LedgerCounts:
        """Return the counts so far. `complete` states whether the scan has covered all ledgers."""
        return LedgerCounts(
            ledgers=self.seen,
            open=self._by_state[MetadataState.OPEN],
            in_recovery=self._by_state[MetadataState.IN_RECOVERY],
            closed=self._by_state[MetadataState.CLOSED],
            damaged=self._corrupt,
            closed_bytes=self._closed_bytes,
            open_ensemble_max=self._open_ensemble_max,
            open_write_quorum_max=self._open_write_quorum_max,
            one_rack=None if self._rack_check is None else self._one_rack,
            complete=complete,
            on_missing_bookies=None if self._registered is None else self._on_missing_bookies,
            by_lost_bookie=dict(self._by_lost_bookie),
            unreadable=tuple(self._unreadable),
            missing_stream_ledgers=self.missing_stream_ledgers,
            streams_error=self.streams_error,
            single_replica=self._single_replica,
            shared_host=self._shared_host,
            bookies_in_maintenance=tuple(sorted(self._in_maintenance)),
            only_in_maintenance=self._only_in_maintenance,
            blocked=self._blocked.total(),
            blocked_by_cause=dict(self._blocked.most_common()),
            exposed=tuple(self._exposed),
            obstacle=self._obstacle,
        )

    def page(self) -> LedgerPage:
        self._trim()
        return LedgerPage(self._query, self._matched, tuple(self._rows[self._query.offset : self._keep]))

    def _trim(self) -> None:
        self._rows = sort_ledgers(self._rows, self._query)[: self._keep]


def ledger_row(ledger_id: LedgerId, metadata: LedgerMetadata, stream: str = "") -> LedgerRow:
    """Build a ledger's row. `stream` names the stream that owns it, which its metadata does not record."""
    closed = metadata.closed
    return LedgerRow(
        ledger_id=ledger_id,
        state=metadata.state.name,
        ensemble_size=metadata.ensemble_size,
        write_quorum_size=metadata.write_quorum_size,
        ack_quorum_size=metadata.ack_quorum_size,
        segment_count=len(metadata.segments),
        bookies=metadata.last_segment.ensemble,
        last_entry_id=metadata.last_entry_id if closed else None,
        length_bytes=metadata.length if closed else None,
        ctime_ms=metadata.created_ms if metadata.ctime_ms is None else metadata.ctime_ms,
        owner=(stream or describe_owner(metadata.custom_metadata) or "")[:_OWNER_CHARS_MAX],
        former_bookies=_former_bookies(metadata) if len(metadata.segments) > 1 else (),
    )


def _former_bookies(metadata: LedgerMetadata) -> tuple[str, ...]:
    named = {bookie_id for segment in metadata.segments for bookie_id in segment.ensemble}
    return tuple(sorted(named.difference(metadata.last_segment.ensemble)))


_CORRUPT_KEPT_MAX = 1_000
_SLICE = 64  # ledgers whose metadata is read at once
_SLACK_MS = 250  # a scan is cancelled after 1.5 times `scan_ms_max` plus this margin


@dataclass(frozen=True, slots=True)
class ScanPosition:
    """The point at which a time-limited scan stopped, and at which the next one resumes.

    Attributes:
        ledger_id: the first ledger that was not read.
        damaged: the ledgers before that point whose metadata is corrupt.
    """

    ledger_id: int = 0
    damaged: tuple[int, ...] = ()


class LedgerScanner:
    """Runs ledger scans and publishes their results.

    `counts` and `page` come from the last scan. During the first scan they hold its partial results.
    """

    def __init__(self, source: ClusterSource, settings: PollerSettings, clock: Callable[[], int]) -> None:
        self._source = source
        self._settings = settings
        self._clock = clock
        self._query = LedgerQuery()
        self._task: asyncio.Task[None] | None = None
        self._due = asyncio.Event()
        self._tally: ReplicaTally | None = None
        self._running = RunningCopies()
        self._is_tally_complete = False
        self._forecast: tuple[list[tuple[str, str, bool, bool]], SpaceForecast] | None = None
        self.counts: Reading[LedgerCounts] = Reading()
        self.page: Reading[LedgerPage] = Reading()
        limit_ms = settings.scan_ms_max
        self.streams = StreamLedgers(source, None if limit_ms is None else limit_ms // 3)
        self.position = ScanPosition()
        """Where the next scan starts if `scan_ms_max` stops scans early."""
        self.open_rows: tuple[LedgerRow, ...] = ()
        """The last open ledgers that the scan met, newest first and regardless of the query."""
        self.on_progress: Callable[[int], None] = lambda ledgers: None
        """Receives the number of ledgers that the running scan has read, after each batch."""

    def select(self, query: LedgerQuery) -> None:
        """Set the query for the page, and restart the scan if it changed.

        Raises BadInputError if it is invalid.
        """
        if query != self._query:
            LedgerScan(query)  # validate the query here instead of in the background task
            self._query = query
            self.page = Reading()
            self.begin()

    def begin(self) -> None:
        """Start scanning repeatedly in the background, and cancel any scan in progress."""
        if self._task is not None:
            self._task.cancel()
        self._task = asyncio.create_task(self._scan_repeatedly(), name="ledger scan")

    def space_forecast(self, bookies: Sequence[Bookie]) -> SpaceForecast:
        """Compare the last scan with the bookies' capacities.

        The result is kept until the next scan, unless the bookies' conditions change. With later capacities,
        the copies since the scan would count both as stored and as pending.
        """
        if self._tally is None:
            return SpaceForecast(complete=self._is_tally_complete)
        key = [(b.bookie_id, b.condition, b.space.value is None, b.statistics.value is None) for b in bookies]
        if self._forecast is None or self._forecast[0] != key:
            if self._forecast is not None and self._forecast[1].repairs.needed_bytes:
                self.scan_soon()
            found = self._tally.forecast(bookies, self._running, complete=self._is_tally_complete)
            self._forecast = key, found
        return self._forecast[1]

    def scan_soon(self) -> None:
        """Shorten the pause before the next scan to twice the duration of the last one."""
        self._due.set()

    async def close(self) -> None:
        await cancel([self._task])

    async def _scan_repeatedly(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            started = loop.time()
            self._due.clear()
            await self.scan_once()
            took_s = loop.time() - started
            await asyncio.sleep(2 * took_s)
            await wait_for(self._due, self._settings.scan_pause_ms / 1000 - 2 * took_s)

    async def scan_once(self, *, unthrottled: bool = False) -> None:
        """Run one scan.

        `unthrottled` omits the pauses between batches, for a caller that waits for the result.
        """
        scan = LedgerScan(self._query)
        longest_ms = self._settings.scan_ms_max
        pause_s = 0 if unthrottled else self._settings.slice_pause_ms / 1000
        try:
            # A scan checks its own time limit between batches, which does not help if the store is
            # unresponsive.
            limit_s = None if longest_ms is None else (1.5 * longest_ms + _SLACK_MS) / 1000
            async with running_time.timeout(limit_s):
                complete = await self._scan(scan, pause_s)
                running = await self._running_copies() if scan.tally else RunningCopies()
        except Exception as error:  # any uncaught error would end the background scans permanently
            text = connection_errors.reason(error, late=connection_errors.within(self._settings.timeout_ms))
            now_ms = self._clock()
            if self.counts.value is None and scan.seen:
                self._publish(scan, complete=False)
            self.counts, self.page = self.counts.failed(text, now_ms), self.page.failed(text, now_ms)
        else:
            self._publish(scan, complete=complete)
            self._tally, self._is_tally_complete = scan.tally, complete
            self._running, self._forecast = running, None

    async def _running_copies(self) -> RunningCopies:
        try:
            return await self._source.running_copies()
        except MetadataStoreError:  # they only refine the forecast, so the scan remains valid
            return RunningCopies()

    async def _scan(self, scan: LedgerScan, pause_s: float) -> bool:
        """Read all ledgers, starting where the last scan stopped. Return whether the scan is complete."""
        loop = asyncio.get_running_loop()
        longest_ms = self._settings.scan_ms_max
        begin = ScanPosition() if longest_ms is None else self.position
        deadline = math.inf if longest_ms is None else loop.time() + longest_ms / 1000
        scan.check_racks(await self._source.racks())
        scan.check_bookies(await self._source.members(), self._clock())
        unlisted, complete = await self.streams.refresh(), True
        corrupt = set(await self._still_corrupt(begin.damaged))
        for _ in corrupt:
            scan.add_damaged()
        async for batch in self._slices(scan, begin.ledger_id):
            async for group in self._source.read_ledgers(batch):
                for ledger_id, metadata in group:
                    if isinstance(metadata, LedgerMetadata):
                        scan.add(ledger_id, metadata, self.streams.owner_of(ledger_id))
                    elif isinstance(metadata, MetadataSerializationError) and ledger_id not in corrupt:
                        corrupt.add(ledger_id)
                        scan.add_damaged()
            self.on_progress(scan.seen)
            unlisted.difference_update(batch)
            if loop.time() >= deadline:
                self.position = ScanPosition(batch[-1] + 1, tuple(sorted(corrupt)[:_CORRUPT_KEPT_MAX]))
                unlisted, complete = (
                    {i for i in unlisted if _is_between(begin.ledger_id, i, batch[-1])},
                    False,
                )
                break
            await asyncio.sleep(pause_s)
        else:
            self.position = ScanPosition()
        scan.missing_stream_ledgers = await self.streams.missing(unlisted)
        scan.streams_error = self.streams.error
        return complete

    async def _slices(self, scan: LedgerScan, begin: int) -> AsyncGenerator[list[LedgerId], None]:
        """Yield all ledger ids in batches: first those from `begin` on, and then those below it."""
        strays: set[str] = set()

        def stray(path: str) -> None:
            """Count a stray node once, although both halves of the scan may list its parent."""
            if path not in strays:
                if len(strays) < _CORRUPT_KEPT_MAX:
                    strays.add(path)
                scan.add_damaged()

        for first, end in ((begin, math.inf), (0, begin)):
            if first == end:
                return
            async for ledger_ids in self._source.ledger_ranges(stray, first):
                before_end = [ledger_id for ledger_id in ledger_ids if ledger_id < end]
                for batch in batched(before_end, _SLICE):
                    yield batch
                if len(before_end) < len(ledger_ids):
                    return
                counts = self.counts.value
                if self.page.value is None or counts is None or not counts.complete:
                    self._publish(scan, complete=False)  # publish partial results until a scan completes

    async def _still_corrupt(self, ledger_ids: Sequence[int]) -> list[LedgerId]:
        return [
            ledger_id
            async for group in self._source.read_ledgers([LedgerId(each) for each in ledger_ids])
            for ledger_id, found in group
            if isinstance(found, MetadataSerializationError)
        ]

    def _publish(self, scan: LedgerScan, *, complete: bool) -> None:
        now_ms = self._clock()
        before = self.counts.value
        if complete or before is None or not before.complete:
            self.counts = self.counts.succeeded(scan.counts(complete=complete), now_ms)
            self.open_rows = tuple(reversed(scan.open_rows))
        self.page = self.page.succeeded(scan.page(), now_ms)


def _is_between(first: int, ledger_id: int, last: int) -> bool:
    """Return whether a scan from `first` to `last` covered the id. A scan wraps around to 0 at the end."""
    return first <= ledger_id <= last if first <= last else not last < ledger_id < first
