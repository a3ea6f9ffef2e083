"""The methods of `BookKeeperAdmin` that read the state of a cluster."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from bkctl.client.arguments import TEXT, TIMEOUT_S, checked, list_of, optional
from bkctl.errors import PartialResultError
from bkctl.operations.api.base import AdminBase
from bkctl.operations.bookies.common import parse_bookie_id

if TYPE_CHECKING:
    from bkctl.admin.rpc.client import AdminClient
    from bkctl.monitoring.ledger_scan import ScanPosition
    from bkctl.monitoring.poller import ClusterPoller
    from bkctl.operations.status.autorecovery import AutorecoveryStatus
    from bkctl.operations.status.bookies import BookieInfo
    from bkctl.operations.status.gc import GcStatus
    from bkctl.operations.status.health import ClusterHealth


@checked(mute=optional(list_of(TEXT), ()), within_s=optional(TIMEOUT_S))
class StatusOperations(AdminBase):
    """Operations that read the state of a cluster."""

    _scan_position: "ScanPosition | None" = None

    async def health(
        self, *, ledgers: bool = True, mute: str | Iterable[str] = (), within_s: float | None = None
    ) -> "ClusterHealth":
        """Run the checks of `bkctl health`.

        Args:
            ledgers: Also scan the ledger metadata. If time runs out, the next call continues the scan.
            mute: The codes to ignore. The mutes of `bkctl health --mute` do not apply.
            within_s: The time to divide among probes and the scan. By default, they get 3 s and 5 s.

        Returns:
            The state and the problems. An unavailable bookie or store is a problem, not an exception.

        Raises:
            BadInputError: A code is unknown, or `within_s` is not positive.
        """
        from bkctl.monitoring.health_codes import explain_code
        from bkctl.operations.status.health import health_of

        muted = {explain_code(code).code for code in mute}
        poller = self._poller(within_s, ledgers=ledgers)
        try:
            poller.scanner.position = self._scan_position or poller.scanner.position
            snapshot = await poller.collect_once()
            self._scan_position = poller.scanner.position
        finally:
            await poller.close()
        return health_of(snapshot, muted)

    async def list_bookies(self) -> "list[BookieInfo]":
        """List the registered bookies, and the lost ones that still have a cookie.

        Returns:
            The bookies, sorted by id. None is contacted, so one that has died keeps its state until its
            session expires.
        """
        from bkctl.operations.status.bookies import list_bookies

        return await list_bookies(self._store)

    async def autorecovery_status(
        self, *, scan: bool = True, within_s: float | None = None
    ) -> "AutorecoveryStatus":
        """Report whether autorecovery runs, and how many ledgers are under-replicated.

        Args:
            scan: Also count the ledgers that the auditor has not marked. Otherwise the count is unknown
                or incomplete whenever there may be such ledgers.
            within_s: The scan gets two fifths of this time. By default, it gets 5 s.

        Returns:
            The status.

        Raises:
            BadInputError: `within_s` is not positive.
            PartialResultError: The scan has not counted all ledgers.
        """
        from bkctl.operations.status.autorecovery import read_status

        poller = self._poller(within_s, ledgers=scan, statistics=False)
        try:
            snapshot = await poller.collect_once()
        finally:
            await poller.close()
        status = await read_status(self._store.underreplication, snapshot)
        if scan and not status.underreplicated_complete:
            raise PartialResultError(
                "the count may be too low: a bookie does not respond, or the scan needs more time", status
            )
        return status

    async def gc_status(self, bookie_id: str) -> "GcStatus":
        """Ask a running bookie for the state of its garbage collector.

        Args:
            bookie_id: The bookie.

        Returns:
            Its phase, counters and pauses.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            NotFoundError: It has neither an admin service nor an HTTP admin API.
        """
        from bkctl.operations.bookies.control import call_bookie
        from bkctl.operations.status.gc import complete_status, read_http_status

        async def call_grpc(admin: "AdminClient") -> "GcStatus":
            return await complete_status(self._store, await admin.gc_status())

        return await call_bookie(
            self._store, parse_bookie_id(bookie_id), call_grpc, read_http_status, self._admin_access
        )

    def _poller(self, within_s: float | None, *, ledgers: bool, statistics: bool = True) -> "ClusterPoller":
        from bkctl.monitoring.poller import ClusterPoller
        from bkctl.monitoring.settings import PollerSettings, budget_of, for_single_snapshot
        from bkctl.monitoring.sources.live import LiveSource

        settings = PollerSettings(
            **for_single_snapshot(budget_of(within_s)), ledgers=ledgers, statistics=statistics
        )
        source = LiveSource(
            self._store,
            interval_ms=settings.statistics_interval_ms,
            timeout_ms=settings.timeout_ms,
            credentials=self._credentials,
            access=self._admin_access,
            owns_store=False,
        )
        return ClusterPoller(source, settings)
