"""Plans the steps of one directory's flushes, and measures the device with them. Needs no event loop.

A step ends with a write-back, which may only reach a drive's volatile cache, and does nothing on ZFS. Its
true duration is therefore known only after the next sync, and the device's model learns of it then.
"""

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from bkctl.storage.device.copy_limit import CopyLimit
from bkctl.storage.device.model import PROBE_BYTES
from bkctl.storage.device.scheduler import DirectoryNeeds, Scheduler

_PROBES = 3  # in a row, because the first ones may queue behind the adds that the last step has delayed
_PROBE_INTERVAL_S = 2.0
_UNSYNCED_S_MAX = 0.5  # of the device's time, because a longer sync would look like a stall


class _Wait(NamedTuple):
    """A wait for the device. The fields are the arguments of `DeviceModel.note_sync`."""

    own_s: float
    delay_s: float
    journal_bytes: float


class FlushIo:
    """The flushes of one directory. Methods run on its storage thread unless stated otherwise."""

    def __init__(self, scheduler: Scheduler, needs: DirectoryNeeds) -> None:
        self._scheduler = scheduler
        self._needs = needs
        self._began_s = self._step_began_s = time.monotonic()
        self._busy_s = 0.0
        self._first_added_bytes, self._probed_s = 0, -math.inf
        self._steps: list[tuple[int, _Wait]] = []  # since the last sync, with their sizes
        self._measured_bytes = 0
        self._copy_limit = CopyLimit()

    def busy_s(self, now_s: float) -> float:
        """Return the total duration of the flushes (any thread)."""
        return self._busy_s + (now_s - self._began_s if self._needs.flush_ended_s == math.inf else 0.0)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Mark a flush."""
        now_s, added_bytes, measured_bytes = (
            time.monotonic(),
            self._scheduler.added_bytes(),
            self._measured_bytes,
        )
        self._copy_limit.note_adds(added_bytes - self._first_added_bytes, now_s - self._began_s)
        self._began_s = self._step_began_s = now_s
        self._needs.flush_ended_s, self._first_added_bytes = math.inf, added_bytes
        try:
            yield
            journal_bytes, now_s = self._scheduler.added_bytes() - added_bytes, time.monotonic()
            copied_bytes = self._measured_bytes - measured_bytes
            self._copy_limit.note_flush(copied_bytes, journal_bytes, now_s - self._began_s, now_s)
        finally:
            self._steps.clear()
            self._needs.flush_ended_s = time.monotonic()
            self._busy_s += self._needs.flush_ended_s - self._began_s

    def piece_bytes_min(self) -> int | None:
        """Return the size of the pieces that should stay in the journal, or None if copies keep up."""
        return self._copy_limit.piece_bytes_min(self._scheduler.model, time.monotonic())

    @property
    def slices_steps(self) -> bool:
        """Whether a step's write overlaps its transfer, and counts towards it.

        On a fast device that would gain little, and the measurement would be that of the CPU.
        """
        return not self._scheduler.model.is_fast

    def next_step(self) -> tuple[int, int]:
        """Return the size of the next step, and the number of probes that precede it."""
        scheduler, now_s = self._scheduler, time.monotonic()
        # Right after a turn, a probe would queue behind the adds that the turn has delayed.
        is_quiet = scheduler.flushes <= 1 and scheduler.is_quiet_since(self._step_began_s)
        self._step_began_s = now_s
        is_due = is_quiet and now_s - self._probed_s >= _PROBE_INTERVAL_S
        return scheduler.step_bytes(now_s), _PROBES if is_due else 0

    def note_step(self, size_bytes: int, began_s: float) -> bool:
        """Note the write-back of a step, which has just ended, and return whether a sync should follow."""
        scheduler, now_s = self._scheduler, time.monotonic()
        scheduler.note_step(now_s - began_s - scheduler.throttling.delay_s(began_s, now_s), now_s)
        self._steps.append((size_bytes, self._wait(began_s, now_s)))
        # The first syncs follow each other closely, because the model begins with a guess.
        bytes_max = min(self._measured_bytes, _UNSYNCED_S_MAX * scheduler.model.bytes_per_s)
        waited_s = sum(wait.own_s for _, wait in self._steps)
        return sum(size for size, _ in self._steps) >= bytes_max or waited_s >= _UNSYNCED_S_MAX

    def note_probe(self, began_s: float) -> None:
        """Learn from the sync of a probe, which has just ended."""
        if self._steps:
            self.note_sync(began_s)
            return
        self._probed_s = time.monotonic()
        wait = self._wait(began_s, self._probed_s)
        if wait.delay_s < math.inf:
            self._needs.unmeasured_s = 0.0
        self._learn(PROBE_BYTES, wait)

    def note_sync(self, began_s: float) -> None:
        """Learn from the steps that a sync has just completed. Each bears a share of its duration."""
        sync, total_bytes = self._wait(began_s, time.monotonic()), sum(size for size, _ in self._steps)
        for size_bytes, step in self._steps:
            share = size_bytes / total_bytes
            self._learn(
                size_bytes, _Wait(*(own + share * rest for own, rest in zip(step, sync, strict=True)))
            )
        self._measured_bytes += total_bytes
        self._steps.clear()

    def _wait(self, began_s: float, now_s: float) -> _Wait:
        scheduler, needs, took_s = self._scheduler, self._needs, now_s - began_s
        was_alone = scheduler.is_quiet_since(began_s)
        if not was_alone:
            needs.unmeasured_s += took_s
        elif scheduler.flushes > 1:  # concurrent flushes make no probes
            needs.unmeasured_s = 0.0
        own_s = took_s / max(1, scheduler.flushes)  # concurrent flushes take steps of the same size
        journal_bytes = 0.0
        if scheduler.shares_journal and (flush_s := now_s - self._began_s) > 0:
            journal_bytes = (scheduler.added_bytes() - self._first_added_bytes) * own_s / flush_s
        return _Wait(
            own_s, scheduler.throttling.delay_s(began_s, now_s) if was_alone else math.inf, journal_bytes
        )

    def _learn(self, size_bytes: int, wait: _Wait) -> None:
        self._scheduler.model.note_sync(
            size_bytes, wait.own_s, time.monotonic(), delay_s=wait.delay_s, journal_bytes=wait.journal_bytes
        )
