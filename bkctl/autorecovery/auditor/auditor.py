"""The auditor: detects lost bookies and marks their ledgers as under-replicated.

It also runs the periodic checks of a `CheckSchedule`. A cluster has one active auditor. It works only while
its metadata session is connected and holds the election. If that is in doubt it stops at once, before the
store can elect another one.

Source: upstream Auditor, AuditorElector. Upstream's auditor continues until its session has expired.
"""

import asyncio
import logging

from bkctl.autorecovery.auditor.absence_check import AbsenceCheck
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.auditor.lost_bookies import OUTAGE_GRACE_S, LostBookieTracker
from bkctl.autorecovery.auditor.schedule import CheckSchedule
from bkctl.autorecovery.session_guard import SessionGuard
from bkctl.autorecovery.statistics import AuditorStatistics
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BkctlError, MetadataStoreError
from bkctl.metadata.retry import is_temporary
from bkctl.metadata.underreplication import LostBookieDelay
from bkctl.metadata.watcher import watching
from bkctl.runtime.tasks import run_all, wait_for
from bkctl.types import BookieId

_RETRY_S = 1.0

log = logging.getLogger(__name__)


class Auditor:
    """Takes part in the election, and audits while it is elected. Call `run` once, and cancel it to stop."""

    def __init__(
        self,
        client: BookKeeper,
        bookie_check: BookieCheck,
        bookie_id: BookieId,
        *,
        delay_s: int,
        period_s: float,
        checks: CheckSchedule | None = None,
        absences: AbsenceCheck | None = None,
    ) -> None:
        """`bookie_id` is the name in the election. `checks` and `absences` run while this auditor is active.

        `delay_s` is stored as lostBookieRecoveryDelay if the cluster has none yet.
        """
        self._store = client.metadata
        self._underreplication = client.metadata.underreplication
        self._bookie_check = bookie_check
        self._checks = checks
        self._absences = absences
        self._bookie_id = bookie_id
        self._delay_s = delay_s
        self._losses = LostBookieTracker(period_s, asyncio.get_running_loop().time())
        self._guard = SessionGuard(client.metadata.tree)
        self._woken = asyncio.Event()
        self._to_sweep = asyncio.Event()
        self._on = True
        self._delay = LostBookieDelay(delay_s, (0, 0))
        self._asked = False  # rewriting the delay requests an audit
        self.statistics = AuditorStatistics()

    def set_period(self, period_s: float) -> None:
        self._losses.set_period(period_s)
        self._woken.set()

    @property
    def active(self) -> bool:
        """Whether this is the cluster's active auditor."""
        return self._guard.active

    async def run(self) -> None:
        """Run until cancelled. Raises the store's permanent errors, and those of `prepare`."""
        while True:
            try:
                await self._store.tree.connected()
                await self._underreplication.prepare()
                await self._underreplication.set_lost_bookie_delay(self._delay_s, if_missing=True)
                in_doubt = await self._underreplication.wait_until_elected(self._bookie_id)
                log.info("%s is the auditor of this cluster now", self._bookie_id)
                with watching(self._store.tree, in_doubt):
                    await self._guard.run(self._work(), in_doubt)
                log.info("%s may not be the auditor any more, and stops auditing", self._bookie_id)
            except MetadataStoreError as error:
                if not is_temporary(error):
                    raise
                log.info("the auditor is waiting for the metadata store: %s", error)
                await asyncio.sleep(_RETRY_S)

    async def _work(self) -> None:
        checks = [each.run() for each in (self._checks, self._absences) if each is not None]
        await run_all([self._audit_loop(), self._sweep(), *checks])

    async def _audit_loop(self) -> None:
        """Run an audit whenever one is due."""
        wake = self._woken.set
        ends = [
            await self._store.registration.watch_bookies(lambda _: wake()),
            await self._underreplication.watch_settings(self._settings_changed),
            self._store.maintenance.watch(wake),
        ]
        try:
            while True:
                self._woken.clear()
                try:
                    wait_s = await self._step()
                except MetadataStoreError:
                    raise
                except BkctlError as error:
                    log.warning("the audit failed and will be retried: %s", error)
                    wait_s = OUTAGE_GRACE_S
                await wait_for(self._woken, wait_s)
        finally:
            for end in ends:
                end()

    def _settings_changed(self, is_on: bool, delay: LostBookieDelay) -> None:
        rewritten = self._delay.written not in ((0, 0), delay.written)
        self._asked |= rewritten and delay.seconds in (0, self._delay.seconds)
        self._on, self._delay = is_on, delay
        self._woken.set()

    async def _step(self) -> float | None:
        """Do what is due. Return the seconds until the next step, or None to wait for a change."""
        now_s = asyncio.get_running_loop().time()
        registration = self._store.registration
        registered = await self._bookie_check.registered()
        back = self._losses.see(registered, await registration.all(), now_s)
        maintenance = await self._store.maintenance.state_or_empty()  # the keeper removes what has expired
        self._losses.reserve([each.bookie_id for each in maintenance.reservations if each.is_maintenance])
        if self._absences is not None:
            self._absences.observe(registered, maintenance.unchecked)
        delay_s = maintenance.configured_delay_s(self._delay.seconds or 0)
        self.statistics.waiting(bool(self._losses.spared(delay_s, now_s)), back=back)
        if not self._on:
            return None
        if registration.outage.ended_within(OUTAGE_GRACE_S):  # bookies may still be re-registering
            return _RETRY_S
        if self._asked or self._losses.due_s(delay_s) <= now_s:
            spared = frozenset() if self._asked else self._losses.spared(delay_s, now_s)
            spared |= registered  # the delay of a bookie that has left since the listing has not started yet
            self._asked = False
            postponed = set[BookieId]()
            marked = await self.statistics.measure_audit(self._bookie_check.mark(spared, postponed.add))
            self._losses.looked(spared | postponed, now_s)
            log.info("audited all ledgers: %d are newly marked as under-replicated", marked)
        elif not back:
            due_s = self._losses.due_s(delay_s)
            return None if due_s == float("inf") else due_s - now_s
        self._to_sweep.set()
        return 0

    async def _sweep(self) -> None:
        """Remove obsolete markers. This has its own task because it must not delay the next audit."""
        while True:
            await self._to_sweep.wait()
            self._to_sweep.clear()
            if dropped := await self._bookie_check.sweep():
                log.info("removed %d obsolete under-replication markers", dropped)
