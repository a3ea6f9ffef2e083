"""Finds the ledger directories that have failed or hang, and takes them offline."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import count

from bkctl.config.bookie import BookieSettings
from bkctl.errors import CorruptDataError
from bkctl.runtime import running_time
from bkctl.runtime.cpu_limit import CpuLimit, UnthrottledTicks
from bkctl.server.directories.directory_set import DirectorySet
from bkctl.server.directories.probe import is_disk_failure
from bkctl.server.directories.slot import DirectorySlot
from bkctl.server.directories.threads import TICK_S
from bkctl.server.tasks import Spawn

log = logging.getLogger(__name__)

_WRITE_FAILURES_MAX = 2  # in succession; a second flush writes to a new entry log
_PROBE_PAUSE_S = 1.0


class FailureIsolation:
    """Watches the directories of one bookie, on the event loop. It probes them only if there are several."""

    def __init__(
        self,
        settings: BookieSettings,
        directories: DirectorySet,
        spawn: Spawn,
        resume_writers: Callable[[], None],
        cpu: CpuLimit,
    ) -> None:
        self._ticks = UnthrottledTicks(cpu, TICK_S)
        self._resume_writers = resume_writers
        self._timeout_s = settings.directory_timeout_s
        self._directories = directories
        self._spawn = spawn
        self._suspected = self._probing = False
        self._grace_ticks = 0  # while positive, a directory does not go offline for hanging

    async def watch(self) -> None:
        """Detect hung disks, until cancelled.

        Flushes, reads and short calls have a deadline. A compaction has none, so the disks are also probed.
        """
        directories = self._directories
        for ticks in count(1):
            await running_time.tick(TICK_S)
            while not self._ticks.counts():
                await running_time.tick(TICK_S)
            self._tick()
            is_due = ticks % self._timeout_s == 0 or any(slot.hangs for slot in directories.slots)
            if is_due and directories.has_several:
                self._start_probing()

    def _tick(self) -> None:
        slots = self._directories.slots
        self._directories.disks.threads.tick()
        for slot in slots:
            slot.tick()
        self._update_grace()
        responding = {slot for slot in slots if slot.in_service and not slot.stalls}
        for slot in slots:
            slot.judge(another_responds=bool(responding - {slot}))
        if any(slot.storage.rejects_when_full for slot in slots):
            self._resume_writers()  # their adds are now rejected, which unblocks their other requests

    def _update_grace(self) -> None:
        """After a stall of all directories, give the slower ones time to follow the first that returns.

        They get as long as the stall has lasted, up to the timeout. A whole timeout after each short stall
        would let a busy disk keep a dead one in service.
        """
        slots = [slot for slot in self._directories.slots if slot.in_service]
        ticks_max = self._timeout_s + 1  # the first tick may follow the return at once
        if all(slot.hangs for slot in slots):
            self._grace_ticks = ticks_max
        elif all(slot.stalls or slot.hangs for slot in slots):
            self._grace_ticks = min(self._grace_ticks + 1, ticks_max)
        else:
            self._grace_ticks = max(self._grace_ticks - 1, 0)

    def suspect(self) -> None:
        """Probe the directories soon, because an I/O error occurred."""
        directories = self._directories
        if directories.has_several and directories.started and not directories.stopped:
            self._start_probing()

    async def checkpoint(self, checkpoint: Callable[[], Awaitable[None]]) -> None:
        """Run `checkpoint`. If it fails, isolate the failed directories and retry at once.

        Raises OSError or CorruptDataError if that does not help.
        """
        directories, retried = self._directories, False
        while True:
            epoch = directories.record.epoch
            try:
                return await checkpoint()
            except OSError, CorruptDataError:
                await self.isolate_failures()
                if not directories.has_several or (retried and directories.record.epoch == epoch):
                    raise
            retried = True

    async def isolate_failures(self) -> None:
        """Probe the directories, and take those that have failed offline."""
        if self._directories.has_several and not self._directories.stopped:
            await self._directories.uninterrupted(self._isolate_failures)

    def _start_probing(self) -> None:
        self._suspected = True
        if not self._probing:
            self._probing = True
            self._spawn(self._probe_suspects())

    async def _probe_suspects(self) -> None:
        try:
            while self._suspected:
                self._suspected = False
                await self.isolate_failures()
                await asyncio.sleep(_PROBE_PAUSE_S)
        finally:
            self._probing = False

    async def _isolate_failures(self) -> None:
        directories = self._directories
        async with directories.lock:
            reasons = await self._probe_all()
            if None in reasons.values():
                for slot, reason in reasons.items():
                    if reason is not None and slot.separable:
                        directories.retire(slot, reason)
            try:
                await directories.save_pending()
            except OSError as error:
                log.error("cannot record the state of the ledger directories: %s", error)

    async def _probe_all(self) -> dict[DirectorySlot, str | None]:
        """Return why each directory in service has failed, or None if it works. Omit undecided ones."""
        reasons: dict[DirectorySlot, str | None] = {}
        probes: dict[DirectorySlot, asyncio.Future[str | None]] = {}
        for slot in self._directories.slots:
            if not slot.in_service:
                continue
            errors = [*filter(is_disk_failure, slot.storage.flush_errors)]
            label_errors = [*filter(is_disk_failure, slot.label_errors)]
            if len(errors) >= _WRITE_FAILURES_MAX:
                reasons[slot] = f"flushing {slot.path} failed: {errors[-1]}"
            elif len(label_errors) >= _WRITE_FAILURES_MAX:  # it would prevent every checkpoint
                reasons[slot] = f"writing the label of {slot.path} failed: {label_errors[-1]}"
            else:
                probes[slot] = slot.probe()
        for _ in range(self._timeout_s):
            pending = [probed for slot, probed in probes.items() if not (probed.done() or slot.hangs)]
            if not pending:
                break
            await running_time.wait(pending, TICK_S)
        for slot, probed in probes.items():
            if probed.done() and not slot.hangs:
                reasons[slot] = probed.result()
            elif not self._grace_ticks:
                reasons[slot] = f"{' or '.join(slot.paths)} does not respond"
        return reasons
