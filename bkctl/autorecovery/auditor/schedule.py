"""Schedules the auditor's periodic checks.

The time of each check's last run is in the metadata store, so that the next auditor continues the schedule,
also if one of the two is Apache BookKeeper's.

Source: upstream Auditor, AuditorCheckAllLedgersTask, AuditorReplicasCheckTask.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Mapping

from bkctl.errors import BkctlError, MetadataStoreError
from bkctl.formats.underreplication import Check
from bkctl.metadata.underreplication import Underreplication
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import run_all
from bkctl.runtime.timestamps import now_ms

_POLL_S = 60.0  # for the stored times, which an operator may reset
_REPEAT_S = 3600.0  # after a check that was not complete
_FIRST_REPEAT_S = 10.0  # if none was ever complete, as after a restore; it doubles up to _REPEAT_S

CheckTask = Callable[[int | None], Awaitable[bool]]
"""A check. It gets the time of the last complete one, and returns whether it was complete itself."""

log = logging.getLogger(__name__)


class CheckSchedule:
    """Runs each check when it is due. Call `run` while this process is the auditor."""

    def __init__(
        self,
        marks: Underreplication,
        intervals_s: Mapping[Check, float],
        works: Mapping[tuple[Check, ...], CheckTask],
    ) -> None:
        """An interval of 0 or less disables a check. Each task in `works` covers all checks of its key."""
        self._underreplication = marks
        self.intervals_s = intervals_s  # new ones apply at the next poll
        self._works = works
        self._seen: dict[Check, tuple[int, float]] = {}  # a stored time, and since when it is known

    async def run(self) -> None:
        """Run until cancelled. Raises MetadataStoreError."""
        await run_all(self._repeat(checks, work) for checks, work in self._works.items())

    async def _repeat(self, checks: Collection[Check], work: CheckTask) -> None:
        backoff = Backoff(_FIRST_REPEAT_S, _REPEAT_S)
        while True:
            wanted = [check for check in checks if self.intervals_s.get(check, 0) > 0]
            times = {check: await self._underreplication.last_check_ms(check) for check in wanted}
            wait_s = min((self._wait_s(*each) for each in times.items()), default=_POLL_S)
            if wait_s > 0:
                await asyncio.sleep(min(max(wait_s, 1), _POLL_S))
                continue
            if await self._underreplication.disabled_stat() is not None:
                await self._underreplication.wait_until_enabled()
                continue
            done = False
            try:
                done = await work(max((t for t in times.values() if t is not None), default=None))
            except MetadataStoreError:
                raise
            except BkctlError as error:
                log.warning("a check of all ledgers failed and will be retried: %s", error)
            if not done:
                await asyncio.sleep(_REPEAT_S if any(times.values()) else backoff.delay_s)
                backoff.double()
                continue
            for check in checks:
                await self._underreplication.set_last_check(check, now_ms())

    def _wait_s(self, check: Check, checked_ms: int | None) -> float:
        """Return the seconds until the check is due. A future time counts from when it was first seen."""
        if checked_ms is None:
            return 0
        now_s = asyncio.get_running_loop().time()
        if self._seen.get(check, (None, 0))[0] != checked_ms:
            self._seen[check] = checked_ms, now_s
        since_s = max(time.time() - checked_ms / 1000, now_s - self._seen[check][1])
        return self.intervals_s[check] - since_s
