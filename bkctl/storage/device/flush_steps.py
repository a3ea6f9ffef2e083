"""Divides a directory's flushes into synced steps. Performs no I/O, and reads no clock.

A journal sync waits for whatever its disk is already writing. Beside a busy journal, a flush therefore
pauses between its steps while it is ahead of its schedule. A flush that is behind, or that runs without adds
as in a shutdown or a replay, never pauses, so the pauses limit no throughput.
"""

import math
from typing import NamedTuple

from bkctl.storage.device.model import PROBE_BYTES
from bkctl.storage.device.scheduler import STEP_BYTES_MIN, DirectoryNeeds, Scheduler

_ADDS_S = 0.025  # on a fast device, a step is as large as the adds of this time, which bounds the sync rate
_PAUSE_RATIO = 4  # a pause is this many times as long as the step before it
_PAUSE_S_MAX = 0.02
_PAUSES_S_MAX = 0.5  # in one flush, because they also hold up compactions
_URGENT_S = 0.5
_UNMEASURED_S_MAX = 2.0  # of consecutive syncs that have shared the device
_SHARED_PROBES = 3  # in a row, because the first ones queue behind the adds that the last step has delayed
_PROBE_INTERVAL_S = 0.5
_PROBE_SHARE_MAX = 0.01  # of the device's time
_PROBE_INTERVAL_S_MAX = 3.0  # a probe that has met a pause must soon be corrected


class Step(NamedTuple):
    """A write and its sync, which follow a pause. The first page is synced `probes` times before it."""

    size_bytes: int
    pause_s: float = 0.0
    probes: int = 0


class FlushSteps:
    """Plans the flushes of one directory, on its storage thread."""

    def __init__(self, scheduler: Scheduler, needs: DirectoryNeeds) -> None:
        self._scheduler = scheduler
        self._needs = needs
        self._busy_s = self._step_began_s = self._paused_s = self._unmeasured_s = 0.0
        self._first_bytes = self._seen_bytes = 0
        self._probed_s = -math.inf

    def busy_s(self, now_s: float) -> float:
        """Return the total duration of the flushes without their pauses (any thread)."""
        return self._busy_s + (0.0 if self._needs.progress is None else max(0.0, now_s - self._step_began_s))

    def begin(self, now_s: float) -> None:
        self._first_bytes = self._seen_bytes = self._scheduler.added_bytes()
        self._needs.flush_began_s = self._step_began_s = now_s
        self._needs.progress = self._paused_s = 0.0

    def end(self, now_s: float, *, failed: bool) -> None:
        needs = self._needs
        if failed:
            needs.flush_began_s = math.inf
        elif needs.is_behind and needs.is_late(now_s):  # otherwise each rotation would release all classes
            needs.urgent_until_s = now_s + _URGENT_S
        self._busy_s, needs.progress = self.busy_s(now_s), None

    def next_step(self, progress: float, now_s: float) -> Step:
        """Return the next step of a flush that has written the share `progress` of its entries."""
        scheduler, needs = self._scheduler, self._needs
        needs.progress = progress
        size_bytes, pause_s = scheduler.step_bytes(now_s), 0.0
        took_s = max(0.0, now_s - self._step_began_s)
        seen_bytes, self._seen_bytes = self._seen_bytes, scheduler.added_bytes()
        if scheduler.delays_journal(now_s) and not needs.is_behind:
            if needs.lag < 0 and self._seen_bytes > seen_bytes:
                pause_s = min(_PAUSE_RATIO * took_s, _PAUSE_S_MAX, _PAUSES_S_MAX - self._paused_s)
            if scheduler.model.is_fast and self._seen_bytes > self._first_bytes:
                size_bytes = min(size_bytes, max(STEP_BYTES_MIN, int(_ADDS_S * self._add_rate(now_s))))
        self._paused_s += pause_s
        self._busy_s, self._step_began_s = self._busy_s + took_s, now_s + pause_s
        # Right after a turn, a probe would queue behind the adds that the turn has delayed.
        is_quiet = scheduler.flushes <= 1 and scheduler.is_quiet_since(now_s - took_s)
        return Step(size_bytes, pause_s, self._due_probes(now_s) if is_quiet else 0)

    def note_sync(self, size_bytes: int, began_s: float, now_s: float) -> None:
        """Learn from the sync of a step or a probe."""
        scheduler, took_s = self._scheduler, now_s - began_s
        if size_bytes <= PROBE_BYTES:
            self._probed_s = now_s
        else:
            scheduler.note_step(took_s, now_s)
        was_alone = scheduler.is_quiet_since(began_s)
        own_s = took_s / max(1, scheduler.flushes)  # concurrent flushes take steps of the same size
        journal_bytes = own_s * self._add_rate(now_s) if scheduler.shares_journal else 0
        scheduler.model.note_sync(size_bytes, own_s, now_s, was_alone=was_alone, journal_bytes=journal_bytes)
        self._unmeasured_s = 0.0 if was_alone else self._unmeasured_s + took_s
        if self._unmeasured_s > _UNMEASURED_S_MAX:  # holding the others leaves gaps in which to measure
            self._needs.urgent_until_s = now_s + _URGENT_S

    def _add_rate(self, now_s: float) -> float:
        """Return the bytes added per second since the flush began."""
        elapsed_s = now_s - self._needs.flush_began_s
        return (self._scheduler.added_bytes() - self._first_bytes) / elapsed_s if elapsed_s > 0 else 0.0

    def _due_probes(self, now_s: float) -> int:
        model = self._scheduler.model
        count = _SHARED_PROBES if self._scheduler.delays_journal(now_s) and not model.is_fast else 1
        interval_s = max(_PROBE_INTERVAL_S, count * model.operation_s / _PROBE_SHARE_MAX)
        return count if now_s - self._probed_s >= min(interval_s, _PROBE_INTERVAL_S_MAX) else 0
