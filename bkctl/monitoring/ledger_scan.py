"""Scans the metadata of all ledgers in the background.

Each scan produces the ledger counts and a *page*: the rows that match the viewer's query. Memory use depends
on the size of the page, not on the number of ledgers.
"""

import asyncio
import math
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import aclosing, nullcontext, suppress
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import TYPE_CHECKING, Any, cast

from bkctl.errors import MetadataSerializationError, MetadataStoreError
from bkctl.metadata.scan import report_progress
from bkctl.monitoring.cache import while_store_responds
from bkctl.monitoring.ledger_filter import LedgerPages, named_ledger
from bkctl.monitoring.settings import PROBE_ATTEMPTS, PollerSettings, travel_s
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
from bkctl.runtime import connection_errors
from bkctl.runtime.tasks import cancel, together, wait_for
from bkctl.types import (
    IMPORTING,
    STATE_NAMES,
    BookieId,
    LedgerId,
    LedgerMetadata,
    is_unfinished_import,
    state_name,
)

if TYPE_CHECKING:
    from bkctl.metadata.ledgers import LedgerResult
    from bkctl.monitoring.space_forecast import ReplicaTally

_OWNER_CHARS_MAX = 200
_UNREADABLE_MAX = 20
_EXPOSED_MAX = 200
_RECOVERING_MAX = 100
_RECOVERY_S = 0.5  # an ordinary recovery takes a few round trips


class LedgerScan:
    """Accumulates the counts and the page of one scan. Raises BadInputError if the query is invalid."""

    def __init__(self, query: LedgerQuery) -> None:
        self.pages = LedgerPages(query)
        self.fingerprint = 0  # differs between two scans if a ledger has changed
        self.highest_id = -1
        self.estimated_total: int | None = None
        self._by_state = dict.fromkeys(STATE_NAMES, 0)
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
        self.streams_checked: tuple[int, ...] = ()
        self.recovering: list[LedgerId] = []  # a sample of the ledgers in recovery
        self._stay_in_recovery = 0
        self.importing: list[LedgerId] = []
        self._stay_importing: tuple[int, ...] = ()
        self._is_import_running = False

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

    @property
    def total(self) -> int | None:
        """The estimated number of all ledgers, unless it is unknown or has proved too low."""
        return self.estimated_total if (self.estimated_total or 0) > self.seen else None

    def add(self, ledger_id: LedgerId, metadata: LedgerMetadata, stream: str = "") -> None:
        """Count a ledger, and keep its row if it matches the query. For `stream`, see `ledger_row`."""
        row = ledger_row(ledger_id, metadata, stream)
        self._by_state[row.state] += 1
        self._closed_bytes += row.length_bytes or 0
        if row.state == IMPORTING:
            self.importing.append(ledger_id)
        elif row.state == "OPEN":
            self._open_ensemble_max = max(self._open_ensemble_max, metadata.ensemble_size)
            self._open_write_quorum_max = max(self._open_write_quorum_max, metadata.write_quorum_size)
        elif not metadata.closed and len(self.recovering) < _RECOVERING_MAX:
            self.recovering.append(ledger_id)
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
        if self._registered is not None:
            self._count_missing_replicas(row, metadata, self._registered)
            if metadata.closed:
                self._count_bytes(ledger_id, metadata, self._registered)
        self.pages.add(row)
        self.fingerprint ^= hash((ledger_id, row.state, row.bookies, row.former_bookies))
        self.highest_id = max(self.highest_id, ledger_id)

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

    def recheck_recoveries(self, results: "Sequence[LedgerResult]") -> None:
        """Count the ledgers that stay in recovery, given a later read of `recovering`."""
        if staying := sum(isinstance(found, LedgerMetadata) and not found.closed for _, found in results):
            self._stay_in_recovery = self._by_state["IN_RECOVERY"] - len(results) + staying

    def recheck_imports(self, results: "Sequence[LedgerResult]", *, is_running: bool) -> None:
        """Keep the imports that are still unfinished, given a later read of `importing`."""
        self._stay_importing = tuple(
            sorted(
                i for i, found in results if isinstance(found, LedgerMetadata) and is_unfinished_import(found)
            )
        )
        self._is_import_running = is_running

    def add_damaged(self) -> None:
        """Count a ledger whose metadata is corrupt."""
        self._corrupt += 1

    def counts(self, *, complete: bool) -> LedgerCounts:
        """Return the counts so far. `complete` states whether the scan has covered all ledgers."""
        return LedgerCounts(
            ledgers=self.seen,
            open=self._by_state["OPEN"],
            in_recovery=self._by_state["IN_RECOVERY"],
            closed=self._by_state["CLOSED"],
            damaged=self._corrupt,
            closed_bytes=self._closed_bytes,
            open_ensemble_max=self._open_ensemble_max,
            open_write_quorum_max=self._open_write_quorum_max,
            one_rack=None if self._rack_check is None else self._one_rack,
            complete=complete,
            on_missing_bookies=None if self._registered is None else self._on_missing_bookies,
            by_lost_bookie=dict(self._by_lost_bookie),
            unreadable=tuple(sorted(self._unreadable, key=attrgetter("ledger_id"))),
            missing_stream_ledgers=self.missing_stream_ledgers,
            streams_error=self.streams_error,
            single_replica=self._single_replica,
            shared_host=self._shared_host,
            bookies_in_maintenance=tuple(sorted(self._in_maintenance)),
            only_in_maintenance=self._only_in_maintenance,
            blocked=self._blocked.total(),
            blocked_by_cause=dict(self._blocked.most_common()),
            exposed=tuple(sorted(self._exposed, key=attrgetter("ledger_id"))),
            obstacle=self._obstacle,
            estimated_total=None if complete else self.total,
            streams_checked=self.streams_checked,
            stay_in_recovery=self._stay_in_recovery,
            importing=self._stay_importing,
            is_import_running=self._is_import_running,
        )


def ledger_row(ledger_id: LedgerId, metadata: LedgerMetadata, stream: str = "") -> LedgerRow:
    """Build a ledger's row. `stream` names the stream that owns it, which its metadata does not record."""
    state = state_name(metadata)
    closed = state == "CLOSED"
    return LedgerRow(
        ledger_id=ledger_id,
        state=state,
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
_PUBLISH_S = 0.5  # between partial results
_CHANGING_PER_S, _UNCHANGED_PER_S = 1_000, 20  # the nodes that repeated scans may read, on average
_PAUSE_S_MAX = 600
_SAMPLED_OPEN, _SAMPLED_NEW = 112, 16  # one request reads these ledgers to detect a change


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

    A scan with a time limit continues the previous one. Any other begins with the newest ledgers. The pause
    between repeated scans grows with the number of ledgers, and is much longer while nothing seems to change.
    """

    def __init__(self, source: ClusterSource, settings: PollerSettings, clock: Callable[[], int]) -> None:
        self._source = source
        self._settings = settings
        self._clock = clock
        self.query = LedgerQuery()
        self._current: LedgerScan | None = None  # the scan in progress
        self._finished: LedgerScan | None = None  # the last complete scan
        self._has_changed = False
        self._progress_s = 0.0  # when a scan last received ledgers
        self._task: asyncio.Task[None] | None = None
        self._due = asyncio.Event()
        self._tally: ReplicaTally | None = None
        self._running = RunningCopies()
        self._is_tally_complete = False
        self._forecast: tuple[Sequence[object], SpaceForecast] | None = None
        self.counts: Reading[LedgerCounts] = Reading()
        self.page: Reading[LedgerPage] = Reading()
        self.streams = StreamLedgers(source)
        self.position = ScanPosition()
        """Where the next scan starts if `scan_ms_max` stops scans early."""
        self.open_rows: tuple[LedgerRow, ...] = ()
        """The newest open ledgers, regardless of the query."""
        self.on_progress: Callable[[int], None] = lambda ledgers: None
        """Receives the number of ledgers that the running scan has read, after each batch."""

    def select(self, query: LedgerQuery) -> None:
        """Set the query for the page. Raises BadInputError if it is invalid.

        The kept rows provide the page at once. If others may match, a new scan starts, but not before the
        first one has ended, because the health checks wait for that.
        """
        if query == self.query:
            return
        LedgerPages(query)  # validate the query here instead of in the background task
        self.query, self.page = query, Reading()
        for scan in filter(None, (self._current, self._finished)):
            scan.pages.select(query)
        if self._finished is not None:
            self.page = replace(
                cast("Reading[Any]", self.counts), value=self._finished.pages.page(complete=True)
            )
        elif self._current is not None and self._current.seen:
            self._publish(self._current, complete=False)
        if self._task is not None and self._lacks_rows():
            self.begin()

    def _lacks_rows(self) -> bool:
        """Return whether the last complete scan cannot provide the page, and no lookup by id does."""
        named = named_ledger(self.query)
        is_looked_up = named is not None and named.is_only_match
        return self._finished is not None and self._finished.pages.needs_scan and not is_looked_up

    def begin(self) -> None:
        """Start scanning repeatedly in the background, and cancel any scan in progress."""
        if self._task is not None:
            self._task.cancel()
        self._task = asyncio.create_task(self._scan_repeatedly(), name="ledger scan")

    def space_forecast(self, bookies: Sequence[Bookie], *, is_paused: bool) -> SpaceForecast:
        """Compare the last scan with the bookies' capacities.

        The result is kept until the next scan, unless the bookies' conditions change, or whether the deletion
        of ledgers `is_paused`. With later capacities, the copies since the scan would count both as stored
        and as pending.
        """
        if self._tally is None:
            return SpaceForecast(complete=self._is_tally_complete)
        states = [
            (b.bookie_id, b.condition, b.space.value is None, b.statistics.value is None) for b in bookies
        ]
        key = [is_paused, *states]
        if self._forecast is None or self._forecast[0] != key:
            if self._forecast is not None and self._forecast[1].repairs.needed_bytes:
                self.scan_soon()
            found = self._tally.forecast(
                bookies, self._running, complete=self._is_tally_complete, is_paused=is_paused
            )
            self._forecast = key, found
        return self._forecast[1]

    def scan_soon(self) -> None:
        """Shorten the pause before the next scan to twice the duration of the last one."""
        self._due.set()

    def note_change(self) -> None:
        """Choose the shorter pause before the next scan, because ledgers have probably changed."""
        self._has_changed = True

    async def close(self) -> None:
        await cancel([self._task])

    async def _scan_repeatedly(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            started = self._progress_s = loop.time()
            self._due.clear()
            self._has_changed = False
            await self.scan_once()
            if self.counts.error is not None:  # the wait for an unavailable store has caused no load
                await self._pause(self._progress_s - started)
            elif not self._lacks_rows():
                await self._pause(loop.time() - started)

    async def _pause(self, took_s: float) -> None:
        loop, scan = asyncio.get_running_loop(), self._finished
        least_s = self._settings.scan_pause_ms / 1000
        nodes = 0
        if scan is not None and self.counts.error is None and not scan.streams_error:
            nodes = scan.seen + self.streams.node_count
        check_s = max(least_s, min(nodes / _CHANGING_PER_S, _PAUSE_S_MAX))
        end_s = loop.time() + min(nodes / _UNCHANGED_PER_S, _PAUSE_S_MAX)
        await asyncio.sleep(2 * took_s)
        await wait_for(self._due, check_s - 2 * took_s)
        while scan is not None and loop.time() < end_s and not (self._due.is_set() or self._has_changed):
            if not await self._seems_current(scan):
                return
            await wait_for(self._due, min(check_s, end_s - loop.time()))

    async def _seems_current(self, scan: LedgerScan) -> bool:
        """Check the number of ledgers, the next ids and the newest open ledgers against a scan."""
        known = {row.ledger_id: row for row in scan.pages.unclosed_rows()[:_SAMPLED_OPEN]}
        sample = [*known, *range(scan.highest_id + 1, scan.highest_id + 1 + _SAMPLED_NEW)]
        try:
            total, results = await together(self._source.estimate_ledgers(), self._read(sample))
        except Exception:  # the scan reports it
            return False
        return total == scan.estimated_total and known == {
            ledger_id: ledger_row(ledger_id, found, self.streams.owner_of(ledger_id))
            for ledger_id, found in results
            if isinstance(found, LedgerMetadata)
        }

    async def scan_once(self, *, unthrottled: bool = False) -> None:
        """Run one scan.

        `unthrottled` omits the pauses between batches, for a caller that waits for the result.
        """
        scan = self._current = LedgerScan(self.query)
        pause_s = 0 if unthrottled else self._settings.slice_pause_ms / 1000
        # A scan checks its time limit between batches, which does not help if the store is unresponsive.
        silence_ms = PROBE_ATTEMPTS * self._settings.timeout_ms
        is_limited = self._settings.scan_ms_max is not None
        try:
            async with while_store_responds(self._source, silence_ms) if is_limited else nullcontext():
                complete, _ = await together(self._scan(scan, pause_s), self._estimate(scan))
                running = await self._running_copies() if scan.tally else RunningCopies()
        except Exception as error:  # any uncaught error would end the background scans permanently
            text = connection_errors.reason(error, late=connection_errors.within(silence_ms))
            now_ms = self._clock()
            if scan.seen:
                self._publish(scan, complete=False)
            self.counts, self.page = self.counts.failed(text, now_ms), self.page.failed(text, now_ms)
        else:
            self._publish(scan, complete=complete)
            self._tally, self._is_tally_complete = scan.tally, complete
            self._running, self._forecast = running, None
            if complete:
                self._has_changed |= (self._finished or scan).fingerprint != scan.fingerprint
                self._finished = scan
        finally:
            if self._current is scan:
                self._current = None

    async def _estimate(self, scan: LedgerScan) -> None:
        with suppress(MetadataStoreError):  # the scan remains valid without it
            scan.estimated_total = await self._source.estimate_ledgers()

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
        # The streams may take half of the time, or as long as the distance requires.
        streams_s = (
            None if longest_ms is None else max(longest_ms / 2000, travel_s(self._source.round_trip_s))
        )
        complete, publish_s = True, 0.0
        async with aclosing(self._batches(scan, begin.ledger_id)) as batches:
            batch, unlisted, corrupt = await together(
                anext(batches, None), self.streams.refresh(streams_s), self._prepare(scan, begin)
            )
            while batch is not None:
                for ledger_id, metadata in batch:
                    if isinstance(metadata, LedgerMetadata):
                        scan.add(ledger_id, metadata, self.streams.owner_of(ledger_id))
                    elif isinstance(metadata, MetadataSerializationError) and ledger_id not in corrupt:
                        corrupt.add(ledger_id)
                        scan.add_damaged()
                    unlisted.discard(ledger_id)
                self._progress_s = loop.time()
                self.on_progress(scan.seen)
                report_progress(
                    text=f"{scan.seen:,}{f' of about {scan.total:,}' if scan.total else ''} ledgers"
                )
                if longest_ms is not None:
                    last_id = batch[-1][0]
                    self.position = ScanPosition(last_id + 1, tuple(sorted(corrupt)[:_CORRUPT_KEPT_MAX]))
                    if loop.time() >= deadline:
                        unlisted = {each for each in unlisted if _is_between(begin.ledger_id, each, last_id)}
                        complete = False
                        break
                elif loop.time() >= publish_s:
                    self._publish(scan, complete=False)
                    publish_s = loop.time() + _PUBLISH_S
                await asyncio.sleep(pause_s)
                batch = await anext(batches, None)
        if complete:
            self.position = ScanPosition()
        scan.missing_stream_ledgers = await self.streams.missing(unlisted)
        scan.streams_error, scan.streams_checked = self.streams.error, self.streams.checked
        if scan.recovering:
            await asyncio.sleep(_RECOVERY_S)
            scan.recheck_recoveries(await self._read(scan.recovering))
        if scan.importing:  # in this order, an import that has just ended does not seem interrupted
            is_running = await self._source.has_running_import()
            scan.recheck_imports(await self._read(scan.importing), is_running=is_running)
        return complete

    async def _prepare(self, scan: LedgerScan, begin: ScanPosition) -> set[LedgerId]:
        """Enable the checks of a scan, and return the ledgers of earlier ones that are still corrupt."""
        racks, members, earlier = await together(
            self._source.racks(), self._source.members(), self._read(begin.damaged)
        )
        scan.check_racks(racks)
        scan.check_bookies(members, self._clock())
        corrupt = {ledger_id for ledger_id, found in earlier if isinstance(found, MetadataSerializationError)}
        for _ in corrupt:
            scan.add_damaged()
        return corrupt

    async def _batches(self, scan: LedgerScan, begin: int) -> "AsyncGenerator[list[LedgerResult]]":
        """Yield all ledgers in non-empty batches: first those from `begin` on, and then those below it."""
        strays: set[str] = set()

        def stray(path: str) -> None:
            """Count a stray node once, although both halves of the scan may list its parent."""
            if path not in strays:
                if len(strays) < _CORRUPT_KEPT_MAX:
                    strays.add(path)
                scan.add_damaged()

        newest_first = self._settings.scan_ms_max is None
        for first, end in ((begin, math.inf), (0, begin)):
            if first == end:
                return
            async with aclosing(
                self._source.scan_ledgers(stray, first, newest_first=newest_first)
            ) as batches:
                async for batch in batches:
                    if before_end := [result for result in batch if result[0] < end]:
                        yield before_end
                    if len(before_end) < len(batch):
                        return

    async def _read(self, ledger_ids: Sequence[int]) -> "list[LedgerResult]":
        groups = self._source.read_ledgers([LedgerId(each) for each in ledger_ids])
        return [result async for group in groups for result in group]

    def _publish(self, scan: LedgerScan, *, complete: bool) -> None:
        """Publish the results of a scan, unless the published ones cover more ledgers."""
        now_ms, shown = self._clock(), self.page.value
        if complete or self._finished is None:
            self.counts = self.counts.succeeded(scan.counts(complete=complete), now_ms)
            self.open_rows = tuple(row for row in scan.pages.unclosed_rows() if row.state == "OPEN")
        if complete or shown is None or shown.searched is not None:
            page = scan.pages.page(complete=complete)
            if complete or shown is None or (page.matched, scan.seen) >= (shown.matched, shown.searched or 0):
                self.page = self.page.succeeded(page, now_ms)


def _is_between(first: int, ledger_id: int, last: int) -> bool:
    """Return whether a scan from `first` to `last` covered the id. A scan wraps around to 0 at the end."""
    return first <= ledger_id <= last if first <= last else not last < ledger_id < first
