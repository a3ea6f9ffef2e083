"""Polls a cluster at regular intervals and produces snapshots of its state.

Cheap requests are sent at every refresh, and expensive ones less often. An unresponsive bookie does not delay
the results of the others (see `cache`). The metadata of all ledgers is scanned in the background (see
`ledger_scan`).
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Hashable
from dataclasses import replace
from functools import partial
from typing import Any

from bkctl.errors import IncorrectParameterError, NoSuchLedgerOnMetadataServerError
from bkctl.monitoring.busy_ledgers import BusyLedgers
from bkctl.monitoring.cache import ReadingCache
from bkctl.monitoring.event_log import RecentEvents
from bkctl.monitoring.events import events_between
from bkctl.monitoring.health_checks import find_problems, find_unchecked, sort_by_severity
from bkctl.monitoring.ledger_filter import NamedLedger, named_ledger, page_with
from bkctl.monitoring.ledger_scan import LedgerScanner, ledger_row
from bkctl.monitoring.ledger_view import EntryListing, bookies_of, last_known_entry, ledger_view
from bkctl.monitoring.settings import PROBE_ATTEMPTS, PollerSettings, travel_s
from bkctl.monitoring.snapshot import (
    Bookie,
    LedgerPage,
    LedgerQuery,
    LedgerRow,
    LedgerView,
    Reading,
    Replication,
    Snapshot,
)
from bkctl.monitoring.sources.api import ClusterSource, Member
from bkctl.monitoring.under_replication import is_scan_outdated, under_replicated
from bkctl.runtime import running_time
from bkctl.runtime.tasks import wait_for
from bkctl.types import BookieId, LedgerId, LedgerMetadata, Versioned

_LAC_SHARE = 0.5  # share of the timeout for a LAC read, so that a hung bookie does not hide the others
_RESCAN_MS = 60_000  # between ledger scans while only they can show that ledgers have been repaired


def wall_clock() -> Callable[[], int]:
    """Return a clock for wall time in ms that never goes backwards, because it reads the system time once."""
    offset_ns = time.time_ns() - time.monotonic_ns()
    return lambda: (time.monotonic_ns() + offset_ns) // 1_000_000


class ClusterPoller:
    """Produces snapshots of a cluster from a `ClusterSource`.

    Use `snapshots` or `run` for continuous polling, and `collect_once` for a single check. `select` chooses
    the ledgers that the snapshots include.
    """

    def __init__(
        self,
        source: ClusterSource,
        settings: PollerSettings | None = None,
        clock: Callable[[], int] | None = None,
    ) -> None:
        self.settings = settings or PollerSettings()
        self._source = source
        self._clock = clock or wall_clock()
        self._readings = ReadingCache(source, self._clock, self.settings.timeout_ms, self.settings.at_once)
        self.scanner = LedgerScanner(source, self.settings, self._clock)
        self._busy = BusyLedgers(self.settings.busiest_max, self._latest_row)
        self._ledger_id: LedgerId | None = None
        self._named: NamedLedger | None = None
        self._is_single_check = False
        self._last: Snapshot | None = None
        self._recent = RecentEvents()
        self._wake = asyncio.Event()

    # -- selection and interval ------------------------------------------------------------------

    def select(self, *, query: LedgerQuery | None = None, ledger_id: int | None = None) -> None:
        """Choose the page of ledgers, and the ledger to include in detail (None for no ledger)."""
        if query is not None:
            self.scanner.select(query)
            self._named = named_ledger(query)
        self._ledger_id = None if ledger_id is None else LedgerId(ledger_id)
        self._wake.set()

    def watch_streams(self, every_ms: int | None) -> None:
        """Start reading the streams at this interval, or stop with None. Their last entries are read."""
        self.settings = replace(self.settings, streams_every_ms=every_ms)
        self._wake.set()

    def refresh_soon(self) -> None:
        """Start the next refresh immediately, and the next ledger scan soon."""
        self.scanner.scan_soon()
        self._wake.set()

    def set_refresh(self, refresh_ms: int) -> None:
        self.settings = replace(self.settings, refresh_ms=refresh_ms)
        self._wake.set()

    # -- polling ---------------------------------------------------------------------------------

    async def run(self, publish: Callable[[Snapshot], None]) -> None:
        """Publish a snapshot at each interval, until cancelled."""
        async for snapshot in self.snapshots():
            publish(snapshot)

    async def snapshots(self) -> AsyncGenerator[Snapshot]:
        """Yield a snapshot at each interval, indefinitely."""
        self.scanner.begin()
        loop = asyncio.get_running_loop()
        while True:
            self._wake.clear()
            started = loop.time()
            yield await self.refresh()
            left_s = started + self.settings.refresh_ms / 1000 - loop.time()
            await wait_for(self._wake, max(left_s, 0.05))

    async def collect_once(self) -> Snapshot:
        """Return one complete snapshot, after waiting for every bookie and scanning all ledgers.

        Bookies are polled twice, because a rate needs two samples. A bookie that has failed all attempts of
        the first probe is skipped the second time. Data that could not be read is reported as a problem.
        """
        if self.settings.ledgers:
            await asyncio.gather(self.poll_once(), self.scanner.scan_once(unthrottled=True))
        else:
            await self.poll_once()
        snapshot = await self.refresh()
        missed = find_unchecked(
            snapshot,
            ledgers=self.settings.ledgers,
            replication=self.settings.replication,
            statistics=self.settings.statistics,
        )
        return replace(snapshot, problems=sort_by_severity([*snapshot.problems, *missed]))

    async def poll_once(self) -> Snapshot:
        """Return a snapshot without a ledger scan, after each read has succeeded or failed."""
        self._is_single_check = True
        return await self.refresh()

    async def refresh(self) -> Snapshot:
        """Send the requests that are due, wait briefly for their responses, and return a snapshot."""
        wait_ms = None if self._is_single_check else self.settings.refresh_wait_ms
        self._poll_store()
        # A check polls the bookies that it has just listed without waiting for the next list.
        polled: list[Member] = (self._is_single_check and self._readings.get("members").value) or []
        self._poll_bookies(polled)
        self._poll_lacs()
        await self._readings.wait_for_reads(wait_ms, ["members", ("ledger", self._ledger_id)])
        membership: Reading[Any] = self._readings.get("members")
        members: list[Member] = membership.value or []
        self._poll_bookies([member for member in members if member not in polled])
        self._poll_ledger()
        await self._readings.wait_for_reads(wait_ms)
        self._forget({member.bookie_id for member in members})
        return self._snapshot(membership)

    def _poll_store(self) -> None:
        settings, request = self.settings, self._readings.read_store
        if self._readings.get("identity").value is None:
            request("identity", self._source.identity)
        request("members", self._source.members)
        request("store", self._source.store_state)
        if settings.replication:
            request("replication", self._source.replication, every_ms=settings.replication_every_ms)
        if settings.streams_every_ms is not None:
            request("streams", self._source.streams, every_ms=settings.streams_every_ms)
        if settings.history_every_ms is not None:
            request("history", self._source.history, every_ms=settings.history_every_ms)
        if self._ledger_id is not None:
            request(("ledger", self._ledger_id), partial(self._source.ledger, self._ledger_id))
        if self._named is not None:
            request(("named", self._named), partial(self._look_up, self._named.ledger_id))

    def _poll_bookies(self, members: list[Member]) -> None:
        running = [member for member in members if member.state != "lost"]
        for member in running:
            self._poll_bookie("space", member.bookie_id, partial(self._source.space, member.bookie_id))
        for member in running if self.settings.statistics else ():
            self._poll_bookie("statistics", member.bookie_id, partial(self._source.statistics, member))

    def _poll_bookie(self, what: str, bookie_id: BookieId, read: Callable[[], Awaitable[Any]]) -> None:
        if not self._is_single_check or self._readings.get((what, bookie_id)).error is None:
            attempts = PROBE_ATTEMPTS if what == "space" else 1
            self._readings.read_bookie((what, bookie_id), read, attempts=attempts)

    async def close(self) -> None:
        await self.scanner.close()
        await self._readings.close()
        await self._source.close()

    def _snapshot(self, membership: Reading[Any]) -> Snapshot:
        """Build a snapshot from the cached readings. `membership` lists the bookies that were polled."""
        members: list[Member] = membership.value or []
        if membership.error is not None and (failure := self._source.proxy_failure):
            membership = replace(membership, error=failure)
        snapshot = Snapshot(
            taken_ms=self._clock(),
            refresh_ms=self.settings.refresh_ms,
            identity=self._readings.get("identity"),
            membership=replace(membership, value=None if membership.value is None else len(members)),
            bookies=tuple(map(self._bookie, members)),
            events=() if self._last is None else self._last.events,  # for the health checks
            counts=self.scanner.counts,
            page=self._latest_page(),
            ledger=self._view(),
            replication=self._replication(),
            streams=self._readings.get("streams"),
            store=self._readings.get("store"),
            busiest=self._busy.busiest if self.settings.busiest_max else None,
        )
        if snapshot.bookies and snapshot.counts.error is None and not is_scan_outdated(snapshot):
            is_paused = snapshot.replication.value is not None and snapshot.replication.value.deletions_paused
            forecast = self.scanner.space_forecast(snapshot.bookies, is_paused=is_paused)
            snapshot = replace(snapshot, space_forecast=forecast)
        snapshot = replace(snapshot, problems=find_problems(snapshot))
        if self._needs_scan(snapshot):
            self.scanner.scan_soon()
        if self._last is not None and _scan_inputs(self._last) not in (None, _scan_inputs(snapshot)):
            self.scanner.note_change()
        derived = () if self._last is None else events_between(self._last, snapshot)
        self._recent.update(self._readings.get("history").value, derived)
        self._last = replace(snapshot, events=self._recent.events)
        return self._last

    def _needs_scan(self, snapshot: Snapshot) -> bool:
        """Return whether the number of under-replicated ledgers has probably changed since the last scan."""
        found = under_replicated(snapshot)
        age_ms = snapshot.counts.age_ms(snapshot.taken_ms) or 0
        repairs = snapshot.space_forecast.repairs
        is_changing = found is not None and (found.unmarked > 0 or repairs.missing_bytes > 0)
        before, now = self._last and self._last.replication.value, snapshot.replication.value
        if is_changing and before and now and before.mark_count and not now.mark_count:
            return True
        return is_scan_outdated(snapshot) or (is_changing and age_ms >= _RESCAN_MS)

    def _replication(self) -> Reading[Replication]:
        """Return the autorecovery state, with the stream that owns each under-replicated ledger."""
        reading: Reading[Replication] = self._readings.get("replication")
        if reading.value is None or not reading.value.marks:
            return reading
        owner_of = self.scanner.streams.owner_of
        markers = tuple(replace(m, owner=owner_of(m.ledger_id) or m.owner) for m in reading.value.marks)
        return replace(reading, value=replace(reading.value, marks=markers))

    def _bookie(self, member: Member) -> Bookie:
        return Bookie(
            bookie_id=member.bookie_id,
            state=member.state,
            endpoints=member.endpoints,
            properties=member.properties,
            has_cookie=member.has_cookie,
            maintenance=member.maintenance,
            space=self._readings.get(("space", member.bookie_id)),
            statistics=self._readings.get(("statistics", member.bookie_id)),
        )

    def _forget(self, bookie_ids: set[BookieId]) -> None:
        """Drop the readings of bookies outside `bookie_ids` and of ledgers that are no longer selected."""
        followed = {row.ledger_id for row in self._followed()}

        def wanted(key: Hashable) -> bool:
            match key:
                case ("space" | "statistics", bookie_id):
                    return bookie_id in bookie_ids
                case "streams":
                    return self.settings.streams_every_ms is not None
                case ("named", named):
                    return bool(named == self._named)
                case ("row", ledger_id):
                    return ledger_id in followed
                case ("ledger" | "lac" | "entries", ledger_id, *_):
                    return ledger_id == self._ledger_id
            return True

        self._readings.keep(wanted)

    # -- one ledger ------------------------------------------------------------------------------

    def _poll_ledger(self) -> None:
        ledger_id = self._ledger_id
        stored: Versioned[LedgerMetadata] | None = self._readings.get(("ledger", ledger_id)).value
        if ledger_id is None or stored is None:
            return
        bookie_ids = bookies_of(stored.value)
        lacs = [self._readings.get(("lac", ledger_id, bookie_id)).value for bookie_id in bookie_ids]
        known = last_known_entry(stored.value, lacs)
        may_have_unconfirmed = not stored.value.closed and any(lac is not None for lac in lacs)
        for bookie_id in bookie_ids:
            lac = partial(self._source.lac, ledger_id, stored.value, bookie_id)
            self._readings.read_bookie(("lac", ledger_id, bookie_id), lac)
            if known >= 0 or may_have_unconfirmed:
                entries = partial(self._read_listing, ledger_id, bookie_id, known)
                every_ms = self.settings.entries_every_ms
                self._readings.read_bookie(("entries", ledger_id, bookie_id), entries, every_ms=every_ms)

    async def _read_listing(
        self, ledger_id: LedgerId, bookie_id: BookieId, last_entry_id: int
    ) -> EntryListing:
        return EntryListing.of(await self._source.entries(ledger_id, bookie_id), last_entry_id)

    def _view(self) -> Reading[LedgerView] | None:
        ledger_id = self._ledger_id
        if ledger_id is None:
            return None
        reading: Reading[Versioned[LedgerMetadata]] = self._readings.get(("ledger", ledger_id))
        if reading.value is None:
            return Reading(None, None, reading.error, reading.failing_since_ms, reading.fault)
        polled = bookies_of(reading.value.value)
        lacs = {b: self._readings.get(("lac", ledger_id, b)) for b in polled}
        entries = {b: self._readings.get(("entries", ledger_id, b)) for b in polled}
        view = ledger_view(ledger_id, reading.value, lacs, entries, self.scanner.streams.owner_of(ledger_id))
        return Reading(view, reading.read_ms, reading.error, reading.failing_since_ms, reading.fault)

    # -- open ledgers ----------------------------------------------------------------------------

    def _followed(self) -> list[LedgerRow]:
        page = self._page().value
        rows = () if page is None else page.rows
        listed = [row for row in rows if row.state == "OPEN"][: self.settings.lac_rows_max]
        return [*listed, *self._busy.followed]

    def _poll_lacs(self) -> None:
        self._busy.choose(self.scanner.open_rows)
        for row in self._followed():
            self._readings.read_bookie(
                ("row", row.ledger_id), partial(self._read_row, LedgerId(row.ledger_id))
            )

    async def _read_row(self, ledger_id: LedgerId) -> LedgerRow:
        """Read a ledger's current row, with the highest LAC among the bookies of its last ensemble."""
        stored = await self._source.ledger(ledger_id)
        row = ledger_row(ledger_id, stored.value, self.scanner.streams.owner_of(ledger_id))
        if stored.value.closed:
            return row
        each_s = self.settings.timeout_ms * _LAC_SHARE / 1000 + travel_s(self._source.round_trip_s)
        responses: list[Any] = await asyncio.gather(
            *(
                running_time.wait_for(self._source.lac(ledger_id, stored.value, bookie_id), each_s)
                for bookie_id in stored.value.last_segment.ensemble
            ),
            return_exceptions=True,
        )
        known = [response for response in responses if isinstance(response, int)]
        if not known:
            raise responses[0]
        lac = last_known_entry(stored.value, known)
        before: Reading[LedgerRow] = self._readings.get(("row", ledger_id))
        age_ms, rate = before.age_ms(self._clock()), None
        if age_ms and before.value is not None and before.value.lac is not None:
            rate = max(lac - before.value.lac, 0) * 1000 / age_ms
        return replace(row, lac=lac, entries_per_second=rate)

    async def _look_up(self, ledger_id: LedgerId) -> LedgerRow | None:
        try:
            stored = await self._source.ledger(ledger_id)
        except NoSuchLedgerOnMetadataServerError, IncorrectParameterError:
            return None
        return ledger_row(ledger_id, stored.value, self.scanner.streams.owner_of(ledger_id))

    def _page(self) -> Reading[LedgerPage]:
        """Return the page of the ledger scan. A ledger whose id is in the filter does not wait for that."""
        scanned, query = self.scanner.page, self.scanner.query
        found = self._readings.get(("named", self._named))
        if self._named is not None and self._named.is_only_match:
            if found.read_ms is not None:
                return replace(found, value=page_with(LedgerPage(query), found.value))
            return scanned if found.error is None else found
        if found.value is None:
            return scanned
        page = page_with(scanned.value or LedgerPage(query, searched=0), found.value)
        return replace(found if scanned.value is None else scanned, value=page)

    def _latest_page(self) -> Reading[LedgerPage]:
        """Return the page, updated with newer data about its open ledgers."""
        reading = self._page()
        if (page := reading.value) is None or (rows := tuple(map(self._latest_row, page.rows))) == page.rows:
            return reading
        return replace(reading, value=replace(page, rows=rows))

    def _latest_row(self, row: LedgerRow) -> LedgerRow:
        reading: Reading[LedgerRow] = self._readings.get(("row", row.ledger_id))
        if reading.value is None or reading.value.stage < row.stage:
            return row
        if reading.error is None or reading.value.stage > row.stage:
            return reading.value
        return replace(row, lac=reading.value.lac)


def _scan_inputs(snapshot: Snapshot) -> object:
    """Return what usually changes together with the results of a ledger scan, or None if it is unknown."""
    if snapshot.membership.value is None or (replication := snapshot.replication.value) is None:
        return None
    return replication.mark_count, [(bookie.bookie_id, bookie.state) for bookie in snapshot.bookies]
