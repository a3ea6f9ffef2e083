"""Records what only a bookie knows: why it started, stopped or changed its mode, and its disks' incidents.

The reporter reads the bookie's state in memory, so it never waits for a disk.
"""

import asyncio
from collections.abc import Iterator
from functools import partial

from bkctl import __version__
from bkctl.formats.directory_record import ServiceState
from bkctl.formats.events import Severity, Topic, Transition
from bkctl.formats.scrub import ScrubStatus
from bkctl.metadata.api import SessionState
from bkctl.metadata.event_history import EventQueue
from bkctl.runtime.text import count_of
from bkctl.server.disk_monitor import DirectoryRole, DirectoryState
from bkctl.server.start_stop import BookieServer
from bkctl.types import BookieId

_POLL_S = 1.0
# A bookie does not know its peers' latencies, so these are ten times the minimums of the check DISK_SLOW.
_SLOW_JOURNAL_MS, _SLOW_DISK_MS = 250, 1_000

# The severity of each lasting condition, and the text for its end.
_CONDITIONS = {
    "directory_offline": (Severity.WARNING, "is online again"),
    "directory_restoring": (Severity.INFO, "is no longer being restored"),
    "directory_failed": (Severity.ERROR, "is no longer reported as failed"),
    "directory_full": (Severity.WARNING, "is no longer full"),
    "journal_stuck": (Severity.ERROR, "syncs again"),
    "directory_stuck": (Severity.ERROR, "has caught up"),
    "disk_slow": (Severity.WARNING, "is no longer slow"),
    "disk_saturated": (Severity.WARNING, "keeps up with the adds again"),
    "gc_failed": (Severity.WARNING, "works again"),
    "entries_unrepaired": (Severity.WARNING, "has no unrepaired entries"),
    "metadata_disconnected": (Severity.WARNING, "is connected again"),
}


def report_failed_start(queue: EventQueue, bookie_id: BookieId, error: BaseException) -> None:
    queue.put(Severity.ERROR, "bookie_start_failed", bookie_id, f"cannot start: {error}", None)


class EventReporter:
    """Reports the events of one bookie to `queue`."""

    def __init__(self, server: BookieServer, queue: EventQueue) -> None:
        self._server = server
        self._queue = queue
        self._mode = ""
        self._conditions: dict[tuple[str, str], str] = {}
        self._repaired = 0

    def started(self) -> None:
        if self._server.crashed:
            text = "did not shut down cleanly before this start: it failed, was killed or lost power"
            self._put(Severity.ERROR, "bookie_crashed", text)
        self._put(Severity.INFO, "bookie_started", f"started with bkctl {__version__}")
        check_soon = partial(asyncio.get_running_loop().call_soon, self.check)
        self._server.mode.observers.append(check_soon)
        self._server.directories.hooks.changed.append(check_soon)
        self.check()

    def stopping(self, failure: BaseException | None) -> None:
        self.check()
        if failure is None:
            self._put(Severity.INFO, "bookie_stopped", "was stopped by a signal", "stopping")
        else:
            self._put(Severity.ERROR, "bookie_failed", f"stopped after an error: {failure}")

    async def run(self) -> None:
        """Report changes until cancelled."""
        while True:
            await asyncio.sleep(_POLL_S)
            self.check()

    def check(self) -> None:
        """Report what has changed since the last call."""
        if not self._server.view.serving:
            return
        scrub = None if self._server.scrubber is None else self._server.scrubber.status()
        before, self._conditions = self._conditions, {(k, part): text for k, part, text in self._find(scrub)}
        for kind, part in sorted(before.keys() - self._conditions.keys()):
            self._put(Severity.INFO, f"{kind}_over", f"{part} {_CONDITIONS[kind][1]}")
        for (kind, part), text in self._conditions.items():
            if (kind, part) not in before:
                self._put(_CONDITIONS[kind][0], kind, f"{part} {text}")
        self._check_mode()
        if scrub is not None:
            known, self._repaired = self._repaired, scrub.repaired_entries
            if self._repaired > known:
                entries = count_of(self._repaired - known, "corrupt or missing entry")
                self._put(Severity.WARNING, "entries_repaired", f"repaired {entries}")

    def _check_mode(self) -> None:
        reasons = "; ".join(sorted(self._server.view.read_only_reasons))
        before, self._mode = self._mode, "ro" if reasons else "rw"
        if before != self._mode and reasons:
            self._put(Severity.WARNING, "bookie_ro", f"registered as read-only: {reasons}", "ro")
        elif before != self._mode:
            self._put(Severity.INFO, "bookie_rw", "registered as writable", "rw")

    def _find(self, scrub: ScrubStatus | None) -> Iterator[tuple[str, str, str]]:
        """Yield the kind, the affected part and a description of each current condition."""
        server = self._server
        yield from self._find_on_disks()
        for status in server.directories.statuses:
            if status.state is ServiceState.OFFLINE:
                yield "directory_offline", status.paths[0], f"is offline: {status.reason}"
            elif status.state is ServiceState.RESTORING:
                yield "directory_restoring", status.paths[0], "is being restored"
        for slot in server.directories.slots:
            if slot.stuck:
                yield "directory_stuck", slot.path, "does not respond, and cannot go offline"
        if error := server.collector.status().error:
            yield "gc_failed", "garbage collection", f"fails: {error}"
        if scrub is not None and (unrepaired := scrub.unrepaired):
            yield "entries_unrepaired", "the scrub", f"cannot repair {unrepaired[0]}: {unrepaired[0].reason}"
        if server.store.tree.session_state is not SessionState.CONNECTED:
            yield "metadata_disconnected", "its metadata session", "is disconnected"

    def _find_on_disks(self) -> Iterator[tuple[str, str, str]]:
        for bottleneck in self._server.saturation.bottlenecks():
            if bottleneck.saturated:
                yield "disk_saturated", bottleneck.path, f"is saturated: {bottleneck.text}"
        watchdog = self._server.watchdog
        for report in self._server.mode.policy.reports:
            path, is_journal = report.path, report.role is DirectoryRole.JOURNAL
            if report.state is DirectoryState.FAILED:
                yield "directory_failed", path, f"has failed: {report.reason}"
            elif report.state is DirectoryState.FULL:
                yield "directory_full", path, "is full"
            if is_journal and watchdog.journals[path].stuck:
                yield "journal_stuck", path, "has stopped syncing"
            limit_ms = _SLOW_JOURNAL_MS if is_journal else _SLOW_DISK_MS
            if ("disk_slow", path) in self._conditions:
                limit_ms //= 2  # so that a disk near the limit does not flap
            if (sync_ms := watchdog.sync_ms(report.role, path) or 0) >= limit_ms:
                yield "disk_slow", path, f"needs {sync_ms:,.0f} ms per sync"

    def _put(self, severity: Severity, kind: str, text: str, state: str = "") -> None:
        bookie_id = self._server.bookie_id
        transition = Transition(Topic.REGISTRATION, bookie_id, state) if state else None
        self._queue.put(severity, kind, bookie_id, text, transition)
