"""Scrubs one ledger directory: schedules passes, follows up reports of corruption, and retries repairs.

A pass reads each entry log and looks up its records in the index. It then walks the index, to find locations
in logs that are missing or truncated, and in suspect ranges of logs whose ledgers are not known for certain.
After a restart, it resumes at the start of the log or ledger that it had reached.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import BkctlError, CorruptDataError
from bkctl.formats import scrub_state
from bkctl.formats.entry_log import file_name
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.index import ledger_key
from bkctl.formats.scrub_state import ScrubState
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import cancel, wait_for
from bkctl.server.scrub.environment import ScrubEnvironment
from bkctl.server.scrub.history import CorruptionHistory
from bkctl.server.scrub.index_markers import IndexMarkers
from bkctl.server.scrub.repair import EntryRepair
from bkctl.server.scrub.throttle import ScrubThrottle
from bkctl.storage.entry_log import log_ids
from bkctl.storage.fs import Fs, read_file, write_atomically
from bkctl.storage.scrub.index_search import DanglingFilter, IndexPage, RangeFilter, pages_from, pages_of
from bkctl.storage.scrub.log_scan import LogScan
from bkctl.storage.scrub.uncached import file_size

log = logging.getLogger(__name__)

STARTUP_DELAY_S = 600  # no pass starts or resumes by itself while the bookie warms up
FOLLOW_PERIOD = -1  # in place of a rate
_BYTES_PER_S_MIN = 1 << 20  # so that a restart, which repeats one log, cannot prevent all progress
_INDEX_SHARE = 0.25  # an index entry is charged as this fraction of an average record
_PERIOD_SHARE = 0.9  # the fraction of the period that a pass should take
_FAILED_PASS_RETRY_S = 3600
_RETRY_S_MIN, _RETRY_S_MAX = 5.0, 300.0
_REPORTS_INTERVAL_S = 0.2  # collects the reports of concurrent reads
_SAVE_INTERVAL_S = 60
_SAVED_RANGES_MAX = 16  # per log

_Filter = Callable[[NDArray[np.int64]], NDArray[np.bool_]]


class DirectoryScrubber:
    """Scrubs and repairs one ledger directory, on the event loop.

    Attributes:
        total_bytes: The size of the current pass.
        passes: The complete passes since startup.
        read_bytes: The bytes that were scanned since startup.
    """

    def __init__(self, environment: ScrubEnvironment, number: int, state: ScrubState) -> None:
        """`state` is the result of `load_state`."""
        self._environment = environment
        self._storage = environment.bookie.storage.directories[number]
        self._reports = reports = self._storage.corruption
        self._path = self._storage.directory / scrub_state.NAME
        self.progress, self._ranges = state.progress, state.ranges
        reports.unrepaired.update(state.unrepaired)
        reports.corrupt_logs.update(state.corrupt_logs)
        self.history = CorruptionHistory(state, environment.now_ms)
        self.repair = EntryRepair(environment, self._storage, self.progress, self.history)
        self._markers, self._index_reported = IndexMarkers(environment, self._storage), asyncio.Event()
        self._to_scan = set(state.corrupt_logs)  # corrupt logs that must be scanned before their rewrite
        self._scanning: list[int] = []
        self._reported, self._logs_reported = asyncio.Event(), asyncio.Event()
        self._requested, self._resumed = asyncio.Event(), asyncio.Event()
        if not self.progress.paused:
            self._resumed.set()
        self._throttle = ScrubThrottle(
            self._storage.io, self._resumed, _BYTES_PER_S_MIN, self.is_outside_hours
        )
        self._repair_throttle = ScrubThrottle(self._storage.io, self._resumed, environment.repair_bytes_per_s)
        self._idle: asyncio.Timeout | None = None  # the wait for the next pass
        self._saving = asyncio.Lock()
        self._errors = (
            {"pass": "an earlier pass had to skip part of the data"} if self.progress.failed else {}
        )
        self._tasks: list[asyncio.Task[None]] = []
        self._restart = False
        self._log_bytes = 0  # scanned in the current log of the pass
        self.total_bytes = self.passes = self.read_bytes = 0

    @property
    def error(self) -> str:
        errors = filter(None, (self._reports.index_error, *self._errors.values()))
        return next((f"{self._storage.directory}: {error}" for error in errors), "")

    @property
    def scanned_bytes(self) -> int:
        return min(self.progress.scanned_bytes + self._log_bytes, self.total_bytes)

    @property
    def corrupt_logs(self) -> int:
        return len(self._reports.corrupt_logs)

    @property
    def unrepaired_entries(self) -> int:
        return len(self._reports.unrepaired)

    def is_outside_hours(self) -> bool:
        """Return whether the pass is a periodic one that may not read now."""
        environment = self._environment
        return self.progress.bytes_per_s == FOLLOW_PERIOD and not environment.hours.is_open(
            environment.now_ms()
        )

    def open(self, *, paused: bool, scrub_now: bool) -> None:
        """Start the background tasks. The flags add to the stored state."""
        if paused:
            self.progress.paused = True
            self._resumed.clear()
        if scrub_now:
            self._begin_pass()
            self.progress.bytes_per_s = self._environment.repair_bytes_per_s
            self._requested.set()
        loop = asyncio.get_running_loop()
        self._reports.notify = partial(_set_soon, loop, self._reported)
        self._tasks = [
            loop.create_task(self._repeat(step))
            for step in (self._next_pass, self._next_repairs, self._next_reported_log, self._next_markers)
        ]

    async def close(self) -> None:
        """Stop the background tasks, without waiting for a read in progress."""
        self._reports.notify = None
        await cancel(self._tasks)

    async def wait_saved(self) -> None:
        """Wait until the state that is being stored is durable."""
        async with self._saving:
            pass

    async def start(self, bytes_per_s: int) -> None:
        """Start a pass from the beginning, so that its end covers all that was stored before this call."""
        self._restart = bool(self.progress.running)
        if not self._restart:
            self._begin_pass()
        self.progress.bytes_per_s = bytes_per_s
        self._throttle.set_rate(bytes_per_s)
        await self.set_paused(False)

    async def set_paused(self, paused: bool) -> None:
        """Pause or resume all scans. Repairs continue."""
        self.progress.paused = paused
        (self._resumed.clear if paused else self._resumed.set)()
        if self.progress.running and not paused:
            self._requested.set()
        await self._save()

    def follow_settings(self) -> None:
        """Adapt the scans in progress, or the wait for the next pass, to the environment's new settings."""
        self._repair_throttle.set_rate(self._environment.repair_bytes_per_s)
        if self._idle is None:
            self._choose_rate()
        elif not self._idle.expired():
            idle_s = self._idle_s()
            self._idle.reschedule(None if idle_s is None else asyncio.get_running_loop().time() + idle_s)

    async def _repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run `step` until cancelled, and back off after a failure. No failure stops the bookie."""
        backoff = Backoff(_RETRY_S_MIN, _RETRY_S_MAX)
        while True:
            try:
                await step()
            except Exception as error:
                if self._errors.get(step.__name__) != str(error):
                    unexpected = not isinstance(error, BkctlError | OSError)
                    where = self._storage.directory
                    log.error(
                        "the scrub of %s failed and will be retried: %s", where, error, exc_info=unexpected
                    )
                self._errors[step.__name__] = str(error)
                await asyncio.sleep(backoff.take())
            else:
                self._errors.pop(step.__name__, None)
                backoff.reset()

    # -- passes ----------------------------------------------------------------------------------

    async def _next_pass(self) -> None:
        progress = self.progress
        await self._await_pass()
        await self._resumed.wait()
        self._requested.set()  # after a failure, continue without another wait
        if self._restart or not progress.running:
            progress.bytes_per_s = progress.bytes_per_s if self._restart else FOLLOW_PERIOD
            self._begin_pass()
        await self._plan_pass()
        unscanned = self._reports.unscanned_logs
        while unscanned and not self._restart:
            progress.next_log_id = log_id = min(unscanned.copy())
            await self._save()
            self._log_bytes = 0
            await self._skip_if_unreadable(self._scan_log(log_id, self._throttle))
            progress.scanned_bytes, self._log_bytes = progress.scanned_bytes + self._log_bytes, 0
            unscanned.discard(log_id)
            self._errors.pop(self._next_pass.__name__, None)
        if not self._restart:
            progress.next_log_id = -1
            await self._skip_if_unreadable(self._walk_index())
        if self._reports.index_error:
            progress.failed = True
            self._environment.suspect_disk()
            await self._markers.update()
        if not self._restart:
            self._end_pass()
            await self._save()

    async def _await_pass(self) -> None:
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._idle_s()) as self._idle:
                    await self._requested.wait()
        finally:
            self._idle = None

    def _idle_s(self) -> float | None:
        """Return the time until the next pass is due, or None if only a request starts it."""
        progress, period_s = self.progress, self._environment.period_s
        if progress.running:
            return STARTUP_DELAY_S
        if not period_s:
            return None
        interval_s = min(period_s, _FAILED_PASS_RETRY_S) if progress.failed else period_s
        due_s = (progress.started_ms - self._environment.now_ms()) / 1000 + interval_s
        return max(min(due_s, interval_s), min(STARTUP_DELAY_S, period_s / 10))

    def _begin_pass(self) -> None:
        progress = self.progress
        progress.started_ms = self._environment.now_ms()
        progress.since_ms = progress.since_ms or progress.started_ms
        progress.running, progress.failed, progress.omitted = True, False, False
        progress.next_log_id = progress.next_ledger_id = 0
        progress.scanned_bytes = progress.scanned_entries = 0
        self._ranges.clear()
        self._restart = False
        if not self._reports.unreadable_ledgers:
            self._reports.index_error = ""

    async def _plan_pass(self) -> None:
        """List the logs that remain, and choose the rate."""
        progress, environment, unscanned = self.progress, self._environment, self._reports.unscanned_logs
        first = progress.next_log_id
        # The second listing finds the output of a compaction that did not see the result of the first.
        for _ in range(2):
            found = await environment.in_thread(
                self._storage, log_ids, self._storage.directory, environment.fs
            )
            remaining = [log_id for log_id in found if 0 <= first <= log_id]
            unscanned.update(remaining)
        sizes = await environment.in_thread(self._storage, lambda: sum(map(self._log_size, remaining)))
        self.total_bytes = progress.scanned_bytes + sizes
        self._choose_rate()

    def _choose_rate(self) -> None:
        rate: float = self.progress.bytes_per_s
        if rate == FOLLOW_PERIOD:
            duration_s = _PERIOD_SHARE * self._environment.scan_time_s or float("inf")
            rate = max(self.total_bytes * (1 + _INDEX_SHARE) / duration_s, _BYTES_PER_S_MIN)
        self._throttle.set_rate(rate)

    def _log_size(self, log_id: int) -> int:
        with suppress(OSError):  # the scan reports it
            return file_size(self._environment.fs, self._storage.directory / file_name(log_id))
        return 0

    async def _skip_if_unreadable(self, work: Awaitable[None]) -> None:
        """Do part of a pass. If a file or the index cannot be read, the pass continues but is incomplete."""
        try:
            await work
        except (OSError, CorruptDataError) as error:
            if not self.progress.failed:
                log.error("the scrub of %s skips what it cannot read: %s", self._storage.directory, error)
            self._environment.suspect_disk()
            self.progress.failed = True
            self._errors["pass"] = str(error)

    def _end_pass(self) -> None:
        progress = self.progress
        progress.running = False
        self._requested.clear()
        self._request_pass_for_omitted()
        self._ranges.clear()
        if not progress.failed:
            progress.completed_ms = self._environment.now_ms()
            self._errors.pop("pass", None)
            self.passes += 1
        log.info(
            "the scrub of %s has finished: %d bytes were read, and %d entries are unrepaired",
            self._storage.directory, progress.scanned_bytes, self.unrepaired_entries,
        )  # fmt: skip

    async def _walk_index(self) -> None:
        progress = self.progress
        dangling, in_ranges = DanglingFilter(self._storage, self._environment.fs), RangeFilter(self._ranges)
        pages = pages_from(self._storage, ledger_key(progress.next_ledger_id))
        loop = asyncio.get_running_loop()
        save_at = loop.time()
        await self._throttle.begin()
        while not self._restart:
            page = await self._search(pages, lambda found: dangling(found) | in_ranges(found), self._throttle)
            if page is None:
                return
            progress.next_ledger_id = int(page.ledger_ids[-1])
            if loop.time() >= save_at:
                save_at = loop.time() + _SAVE_INTERVAL_S
                await self._save()

    async def _search(
        self, pages: Iterator[IndexPage], chosen: _Filter, throttle: ScrubThrottle
    ) -> IndexPage | None:
        """Examine the chosen entries of the next page of the index. Return that page, or None at the end."""

        def read() -> tuple[IndexPage | None, list[bytes]]:
            page = next(pages, None)
            return page, [] if page is None else page.select(chosen(page.locations))

        async with throttle.turn():
            page, keys = await self._environment.in_thread(self._storage, read)
        if page is not None:
            await self._examine(keys)
            record_bytes = self.progress.scanned_bytes / max(self.progress.scanned_entries, 1)
            await throttle.charge(min(record_bytes, _BYTES_PER_S_MIN) * _INDEX_SHARE * len(page.locations))
        return page

    # -- one log ---------------------------------------------------------------------------------

    async def _scan_log(self, log_id: int, throttle: ScrubThrottle) -> None:
        """Verify one log, and repair its faulty entries."""
        await throttle.begin()  # meanwhile, a report of corruption may start another scan of this log
        self._scanning.append(log_id)
        try:
            scan = await self._environment.in_thread(
                self._storage, LogScan, self._storage, self._environment.fs, log_id
            )
            if await self._scan_windows(scan, log_id, throttle):
                await self._finish_scan(scan, log_id, throttle)
        finally:
            self._scanning.remove(log_id)
        if log_id in self._reports.corrupt_logs:
            self.repair.affected_logs.add(log_id)
            await self._follow_up()

    async def _scan_windows(self, scan: LogScan, log_id: int, throttle: ScrubThrottle) -> bool:
        """Examine all records of the log. Return False if a restart of the pass interrupted the scan."""
        in_thread, in_pass = self._environment.in_thread, throttle is self._throttle
        async with throttle.turn():
            window = await in_thread(self._storage, scan.read, self._window_bytes())
        while window is not None:
            async with throttle.turn():
                following, findings = await asyncio.gather(
                    in_thread(self._storage, scan.read, self._window_bytes()),
                    in_thread(self._storage, scan.compare, window),
                )
            if findings.without_crc:
                digesters = await self.repair.digesters(findings.without_crc)
                async with throttle.turn():
                    findings.keys += await in_thread(self._storage, scan.verify, window, findings, digesters)
            await self._examine(findings.keys, log_id)
            self.read_bytes += window.size_bytes
            if in_pass:
                self._log_bytes += window.size_bytes
                self.progress.scanned_entries += len(window.rows)
            if not window.data:
                self._environment.suspect_disk()
            await throttle.charge(window.size_bytes)
            if in_pass and self._restart:
                return False
            window = following
        return True

    def _window_bytes(self) -> int:
        return min(self._storage.io.step_bytes(), self._environment.scan_bytes_max // 2)

    async def _finish_scan(self, scan: LogScan, log_id: int, throttle: ScrubThrottle) -> None:
        async with throttle.turn():
            summary = await self._environment.in_thread(self._storage, scan.finish)
        if summary.corruption and log_id not in self._reports.corrupt_logs:
            log.error("%s is corrupt: %s", self._storage.directory / file_name(log_id), summary.corruption)
            self._reports.corrupt_logs.add(log_id)
        pages, in_ranges = pages_of(self._storage, summary.ledger_ids), RangeFilter({log_id: summary.ranges})
        while await self._search(pages, in_ranges, throttle) is not None:
            pass
        if summary.ranges and not summary.complete and throttle is self._throttle:
            self._ranges[log_id] = EntrySet(1, summary.ranges).spans(_SAVED_RANGES_MAX)
        self._to_scan.discard(log_id)

    # -- reports and repairs ---------------------------------------------------------------------

    async def _next_repairs(self) -> None:
        """Examine what reads and compactions report, and retry failed repairs, until none is left."""
        reports, loop = self._reports, asyncio.get_running_loop()
        if not (reports.unrepaired or reports.suspect_keys or reports.suspect_logs):
            await self._reported.wait()
        backoff, retry_at = Backoff(_RETRY_S_MIN, _RETRY_S_MAX), loop.time() + _RETRY_S_MIN
        while True:
            await asyncio.sleep(_REPORTS_INTERVAL_S)
            self._reported.clear()
            if reports.unreadable_ledgers:
                self._index_reported.set()
            while reports.suspect_logs:
                self.repair.affected_logs.add(log_id := reports.suspect_logs.pop())
                reports.corrupt_logs.discard(log_id)  # so that it is scanned again
            keys = reports.suspect_keys.copy()
            await self._examine(sorted(keys))
            reports.suspect_keys -= keys
            if loop.time() >= retry_at:
                await self._examine(sorted(reports.unrepaired))
                retry_at = loop.time() + backoff.double()
            self._errors.pop(self._next_repairs.__name__, None)
            if not reports.unrepaired:
                break
            await wait_for(self._reported, retry_at - loop.time())
        self._request_pass_for_omitted()

    async def _next_markers(self) -> None:
        """Mark the ledgers of a corrupt index as soon as they are reported, and repeat that regularly."""
        if not self._reports.unreadable_ledgers:
            self._index_reported.clear()
            await self._index_reported.wait()
        self._environment.suspect_disk()
        await self._markers.update()
        for _ in range(round(_RETRY_S_MAX / _RETRY_S_MIN)):
            await asyncio.sleep(_RETRY_S_MIN)
            if self._markers.has_new_reports:
                break

    def _request_pass_for_omitted(self) -> None:
        """Start a pass to find the entries that did not fit the list, once that is empty."""
        if self.progress.omitted and not self.progress.running and not self._reports.unrepaired:
            self._requested.set()

    async def _next_reported_log(self) -> None:
        """Scan a corrupt log ahead of the pass, because a corrupt entry is rarely the only one."""
        self._logs_reported.clear()
        if not self._to_scan:
            await self._logs_reported.wait()
            return
        await self._scan_log(min(self._to_scan), self._repair_throttle)

    async def _examine(self, keys: list[bytes], seen_in: int = -1) -> None:
        before = len(self._reports.unrepaired), self.repair.found
        await self.repair.examine(keys, seen_in)
        self.progress.failed |= bool(self.progress.running and self._reports.index_error)
        if self.repair.affected_logs or before != (len(self._reports.unrepaired), self.repair.found):
            await self._follow_up()

    async def _follow_up(self) -> None:
        """Record the logs in which faults were found, and release the repaired ones for their rewrite."""
        reports, affected = self._reports, self.repair.affected_logs
        self.repair.affected_logs = set()
        self._to_scan |= affected.difference(reports.corrupt_logs, self._scanning)
        reports.corrupt_logs |= affected
        for log_id in affected:
            if not await self._environment.in_thread(self._storage, self._log_size, log_id):
                reports.forget_log(log_id)
        if self._to_scan:
            self._logs_reported.set()
        if reports.unrepaired:
            self._reported.set()
        repaired = affected.difference(self._to_scan, self._scanning, reports.unrepaired.values())
        if repaired & reports.corrupt_logs and not self.progress.omitted:
            with suppress(OSError, CorruptDataError):  # the checkpoint task reports it
                await self._environment.flush()
                reports.rewritable_logs |= repaired & reports.corrupt_logs
        await self._save()

    # -- state -----------------------------------------------------------------------------------

    async def _save(self) -> None:
        """Store the state. If that fails, as on a full disk, a restart only repeats more work."""
        async with self._saving:
            reports = self._reports
            state = ScrubState(
                self.progress,
                reports.corrupt_logs.copy(),
                self._ranges,
                reports.unrepaired,
                self.history.recent(),
            )
            try:
                await self._environment.in_thread(self._storage, self._write, scrub_state.encode(state))
            except OSError as error:
                log.info("%s cannot be written: %s", self._path, error)

    def _write(self, data: bytes) -> None:
        write_atomically(self._environment.fs, self._path, data)


def load_state(fs: Fs, current: Path) -> ScrubState:
    """Return the state of a directory's last run. Blocks."""
    path = current / scrub_state.NAME
    try:
        if fs.exists(path):
            return scrub_state.decode(read_file(fs, path, scrub_state.BYTES_MAX))
    except (OSError, CorruptDataError) as error:
        log.warning("%s cannot be read, so the scrub starts from the beginning: %s", path, error)
    return ScrubState()


def _set_soon(loop: asyncio.AbstractEventLoop, event: asyncio.Event) -> None:
    """Set an event from any thread."""
    if not event.is_set():
        loop.call_soon_threadsafe(event.set)
