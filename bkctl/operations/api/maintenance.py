"""The methods of `BookKeeperAdmin` for maintenance mode and rolling restarts."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING

from bkctl.client.arguments import POSITIVE, TEXT, checked, list_of, number, unless_empty
from bkctl.errors import RefusedError
from bkctl.operations.api.base import AdminBase, changing
from bkctl.operations.api.declaration import unless_raised
from bkctl.operations.bookies.common import (
    parse_bookie_ids,
    parse_bookie_list,
)
from bkctl.operations.progress import ProgressCallback
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.formats.maintenance import Reservation
    from bkctl.operations.bookies.maintenance import MaintenanceList, MaintenanceResult
    from bkctl.operations.bookies.rolling_restart import RollingRestartPlan, RollingRestartResult
    from bkctl.operations.bookies.stop_check import StopCheck

DEFAULT_MAINTENANCE_S = 1800.0
DEFAULT_BOOKIE_TIMEOUT_S = 900.0
DEFAULT_PAUSE_S = 10.0

_DURATION = number("from 1 s to 7 days", lambda seconds: 1 <= seconds <= 7 * 86_400)


@checked(duration_s=_DURATION, bookie_timeout_s=POSITIVE)
class MaintenanceOperations(AdminBase):
    """Operations for maintenance mode and rolling restarts."""

    @changing(succeeded=bool, refused=lambda result: not result.reservations)
    async def start_maintenance(
        self,
        bookies: str | Iterable[str],
        *,
        duration_s: float = DEFAULT_MAINTENANCE_S,
        reason: str = "",
        extend: bool = False,
        ignore: Iterable[str] = (),
        progress: ProgressCallback | None = None,
    ) -> "MaintenanceResult":
        """Check that bookies may stop, and reserve them atomically, so that they are not re-replicated.

        The check is that of `check_stop` for a restart, with all other bookies in maintenance taken as
        stopped. The bookies keep running until the caller stops them.

        Args:
            bookies: The bookies that will be down at the same time. All of them are reserved, or none.
            duration_s: The time after which the maintenance expires, from 1 s to 7 days.
            reason: A description for other operators.
            extend: Accept bookies that are already in maintenance, and give them the new expiry.
            ignore: The names of `StopReason`s that do not forbid the stop.
            progress: Receives progress events and warnings.

        Returns:
            A result that is true if the bookies may stop now. Otherwise its `check` has the reasons.

        Raises:
            ConflictError: One of the bookies is already in maintenance, and `extend` is not set.
            NotFoundError: One of the bookies is unknown.
        """
        from bkctl.operations.bookies import maintenance

        request = maintenance.MaintenanceRequest(
            parse_bookie_ids(bookies), duration_s, reason, maintenance.parse_ignored(ignore), extend
        )
        result = await maintenance.reserve(self._store, self._credentials, request, progress)
        if result:
            await maintenance.warn_of_apache(self._store, sorted(request.bookies), progress)
        else:
            await self._confirm_objections(result.check)
        return result

    async def check_maintenance(
        self, bookies: str | Iterable[str], *, extend: bool = False, progress: ProgressCallback | None = None
    ) -> "StopCheck | None":
        """Run the check of `start_maintenance` without reserving the bookies.

        Args:
            bookies: The bookies that would be down at the same time.
            extend: Accept bookies that are already in maintenance.
            progress: Receives progress events and warnings.

        Returns:
            The check, or None if all bookies are in maintenance already, so that none is needed.

        Raises:
            ConflictError: One of the bookies is already in maintenance, and `extend` is not set.
            NotFoundError: One of the bookies is unknown.
        """
        from bkctl.operations.bookies.maintenance import MaintenanceRequest, check_request

        request = MaintenanceRequest(parse_bookie_ids(bookies), DEFAULT_MAINTENANCE_S, extend=extend)
        check = await check_request(self._store, self._credentials, request, progress)
        await self._confirm_objections(check)
        return check

    @changing(succeeded=unless_raised)
    async def stop_maintenance(
        self, bookies: str | Iterable[str] | None, *, progress: ProgressCallback | None = None
    ) -> "list[Reservation]":
        """End the maintenance of bookies. After the last one, lostBookieRecoveryDelay is restored.

        Args:
            bookies: The bookies, or None for all of them. None also resets corrupt reservations.
            progress: Receives a warning for each bookie that is still down or was not in maintenance.

        Returns:
            The reservations that were ended.

        Raises:
            NotFoundError: One of the bookies is unknown.
        """
        from bkctl.operations.bookies.maintenance import stop_maintenance

        return await stop_maintenance(
            self._store, None if bookies is None else parse_bookie_ids(bookies), progress
        )

    async def list_maintenance(self) -> "MaintenanceList":
        """List the bookies in maintenance.

        Returns:
            The reservations, and the metadata store's time.

        Raises:
            CorruptDataError: The stored reservations are corrupt.
        """
        from bkctl.operations.bookies.maintenance import list_maintenance

        return await list_maintenance(self._store)

    @checked(bookies=unless_empty(list_of(TEXT), ()))
    async def plan_rolling_restart(
        self,
        restart: str | Callable[[BookieId], Awaitable[object]],
        bookies: str | Iterable[str] | None = (),
        *,
        resume: bool = False,
        start_over: bool = False,
        progress: ProgressCallback | None = None,
    ) -> "RollingRestartPlan":
        """Choose the bookies of a rolling restart and their order.

        If a rolling restart with the same command was interrupted less than a day ago, the plan resumes it.

        Args:
            restart: A command with `{bookie}`, `{host}`, `{short_host}` or `{port}`, which runs without a
                shell, or a coroutine function that takes the bookie id.
            bookies: The bookies in their order; by default all registered ones. The auditor's is moved last.
                An empty list is rejected, so that a search without results cannot restart all bookies.
                The empty tuple is the default, so pass the results of a search as a list.
            resume: Resume an unfinished rolling restart even if it is older or had another command.
            start_over: Discard an unfinished rolling restart.
            progress: Receives warnings.

        Returns:
            The plan for `rolling_restart`.

        Raises:
            BadInputError: The command is invalid.
            ConflictError: A different rolling restart is unfinished.
            NotFoundError: One of the bookies is unknown, or there is nothing to resume.
            RefusedError: A bookie is down, has a value that is unsafe in a command, or has the same command
                as another one.
        """
        from bkctl.operations.bookies.rolling_restart import plan_rolling_restart

        named = parse_bookie_list(bookies or ())
        return await plan_rolling_restart(
            self._store, restart, named, resume=resume, start_over=start_over, progress=progress
        )

    async def preview_rolling_restart(
        self, plan: "RollingRestartPlan", *, progress: ProgressCallback | None = None
    ) -> "dict[BookieId, StopCheck]":
        """Check for each remaining bookie of a plan whether it could restart now, without reserving it.

        Args:
            plan: A result of `plan_rolling_restart`.
            progress: Receives progress events and warnings.

        Returns:
            The stop check of each bookie.

        Raises:
            ConflictError: One of the bookies is in another operator's maintenance.
        """
        from bkctl.operations.bookies.rolling_restart import RestartOptions, preview_rolling_restart

        options = RestartOptions(DEFAULT_BOOKIE_TIMEOUT_S, 0, frozenset())
        return await self._with_bookies(
            preview_rolling_restart(self._store, self._credentials, plan, options, progress)
        )

    @changing(
        succeeded=lambda result: result.error is None,
        refused=lambda result: isinstance(result.error, RefusedError),
    )
    async def rolling_restart(
        self,
        plan: "RollingRestartPlan",
        *,
        bookie_timeout_s: float = DEFAULT_BOOKIE_TIMEOUT_S,
        pause_s: float = DEFAULT_PAUSE_S,
        ignore: Iterable[str] = (),
        environment: Mapping[str, str] | None = None,
        result: "RollingRestartResult | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "RollingRestartResult":
        """Put each bookie into maintenance, restart it, and confirm that it is healthy. Stop at a failure.

        A cancellation waits for a running command, because ending it could leave the bookie stopped. After a
        failure or an interruption, plan and call again to resume. That call first waits while the earlier
        command may still stop its bookie, until its maintenance expires or `stop_maintenance` ends it.

        Args:
            plan: A result of `plan_rolling_restart`.
            bookie_timeout_s: How long a bookie may take from the start of its command until it is healthy,
                and how long to wait for other bookies before that.
            pause_s: The time between two bookies. A maintenance expires after the sum of both times.
            ignore: The names of `StopReason`s that do not forbid a restart.
            environment: The environment of the command. By default, it inherits that of this process.
            result: A new result to fill, so that the caller also has it after a cancellation.
            progress: Receives progress events and messages.

        Returns:
            A result that is true if all bookies were restarted. Otherwise its `error` has the reason.

        Raises:
            ConflictError: Another rolling restart is running, or has run since the plan was made, or the
                outcome of its command stays unknown.
        """
        from bkctl.operations.bookies.maintenance import parse_ignored
        from bkctl.operations.bookies.rolling_restart import (
            RestartOptions,
            RollingRestart,
            RollingRestartResult,
        )

        _DURATION("the sum of bookie_timeout_s and pause_s", bookie_timeout_s + pause_s)
        options = RestartOptions(bookie_timeout_s, pause_s, parse_ignored(ignore), environment)
        result = RollingRestartResult() if result is None else result
        await self._require_bookies()
        await RollingRestart(self._store, self._credentials, plan, options, result, progress).run()
        return result
