"""A bookie's scrubber: one `DirectoryScrubber` for each ledger directory, controlled and reported as one."""

import asyncio
from pathlib import Path

from bkctl.config.bookie import BookieSettings, scrub_window
from bkctl.formats.scrub import IDLE, LEDGERS_MAX, PAUSED, SCRUBBING, WAITING, ScrubStatus
from bkctl.formats.scrub_state import Incident, ScrubState
from bkctl.server.scrub.directory import DirectoryScrubber, load_state
from bkctl.server.scrub.environment import ScrubEnvironment
from bkctl.storage.directory_storage import DirectoryStorage


class Scrubber:
    """Scrubs and repairs all ledger directories of a bookie. Call its methods on the event loop."""

    def __init__(self, environment: ScrubEnvironment) -> None:
        self._environment = environment
        self._directories: dict[int, DirectoryScrubber] = {}
        self._detached = ScrubStatus()  # the counters of detached directories, so that no total decreases
        self._loaded: dict[Path, ScrubState] = {}

    def reconfigure(self, settings: BookieSettings) -> None:
        """Adopt a reloaded period, hours and rate. A requested pass keeps the rate of its request."""
        environment = self._environment
        environment.period_s, environment.hours = settings.scrub_period_s, scrub_window(settings)
        environment.repair_bytes_per_s = settings.integrity_bytes_per_s
        environment.repair_limiter.set_rate(settings.integrity_bytes_per_s)
        for directory in self._directories.values():
            directory.follow_settings()

    async def load(self, storage: DirectoryStorage) -> None:
        """Read the state of a directory's last run, which `attach` requires. Raises OSError."""
        environment, current = self._environment, storage.directory
        self._loaded[current] = await environment.in_thread(storage, load_state, environment.fs, current)

    def attach(self, number: int, *, scrub_now: bool = False) -> None:
        """Start scrubbing a ledger directory, if it has been loaded and is not attached yet.

        With `scrub_now`, a pass starts at once, as a directory that returns after a failure requires.
        """
        current = self._environment.bookie.storage.directories[number].directory
        if number not in self._directories and current in self._loaded:
            directory = DirectoryScrubber(self._environment, number, self._loaded.pop(current))
            directory.passes = min((each.passes for each in self._directories.values()), default=0)
            paused = any(each.progress.paused for each in self._directories.values())
            self._directories[number] = directory
            directory.open(paused=paused, scrub_now=scrub_now)

    async def detach(self, number: int) -> None:
        """Stop scrubbing a ledger directory, if it is attached."""
        if (directory := self._directories.pop(number, None)) is not None:
            self._detached = ScrubStatus(
                read_bytes=self._detached.read_bytes + directory.read_bytes,
                corrupt_entries=self._detached.corrupt_entries + directory.repair.found,
                repaired_entries=self._detached.repaired_entries + directory.repair.repaired,
            )
            await directory.close()

    async def close(self) -> None:
        for number, directory in [*self._directories.items()]:
            await directory.wait_saved()
            await self.detach(number)

    async def start(self, bytes_per_s: int = 0) -> None:
        """Start a new pass now, also if one is running or paused, and also outside the scrub hours.

        `bytes_per_s` limits each directory. With 0, the pass only yields to clients.
        """
        await asyncio.gather(*(each.start(bytes_per_s) for each in self._directories.values()))

    async def pause(self) -> None:
        """Stop reading entry logs until `resume` or `start`, also across restarts. Repairs continue."""
        await asyncio.gather(*(each.set_paused(True) for each in self._directories.values()))

    async def resume(self) -> None:
        await asyncio.gather(*(each.set_paused(False) for each in self._directories.values()))

    def incidents(self, number: int) -> list[Incident] | None:
        """Return the recent incidents of corruption in a ledger directory, or None if it is not attached."""
        return self._directories[number].history.recent() if number in self._directories else None

    def status(self) -> ScrubStatus:
        directories, environment = self._directories.values(), self._environment
        progress = [each.progress for each in directories]
        running = any(each.running for each in progress)
        reading = any(each.progress.running and not each.is_outside_hours() for each in directories)
        state = SCRUBBING if reading else WAITING if running else IDLE
        deadline_ms = environment.now_ms() - environment.overdue_s * 1000
        late = any(0 < (each.completed_ms or each.since_ms) < deadline_ms for each in progress)
        unrepaired = [ledger for each in directories for ledger in each.repair.unrepaired()]
        return ScrubStatus(
            state=PAUSED if any(each.paused for each in progress) else state,
            period_s=environment.period_s,
            scanned_bytes=sum(each.scanned_bytes for each in directories) if running else 0,
            total_bytes=sum(each.total_bytes for each in directories) if running else 0,
            last_pass_ms=min((each.completed_ms for each in progress), default=0),
            overdue=late and environment.period_s > 0,
            passes=min((each.passes for each in directories), default=0),
            read_bytes=self._detached.read_bytes + sum(each.read_bytes for each in directories),
            corrupt_entries=self._detached.corrupt_entries + sum(each.repair.found for each in directories),
            repaired_entries=self._detached.repaired_entries
            + sum(each.repair.repaired for each in directories),
            unrepaired_entries=sum(each.unrepaired_entries for each in directories),
            unrepaired=tuple(
                sorted(unrepaired, key=lambda each: (not each.lost, each.ledger_id))[:LEDGERS_MAX]
            ),
            corrupt_logs=sum(each.corrupt_logs for each in directories),
            error=next(filter(None, (each.error for each in directories)), ""),
            hours=environment.hours.describe(environment.now_ms()),
        )
