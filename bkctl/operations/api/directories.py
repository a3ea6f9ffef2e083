"""The methods of `BookKeeperAdmin` for the ledger directories of running bkctl bookies."""

from functools import partial
from typing import TYPE_CHECKING

from bkctl.client.arguments import checked
from bkctl.errors import CorruptDataError, MetadataAccessError
from bkctl.operations.api.base import AdminBase, changing
from bkctl.operations.api.declaration import unless_raised
from bkctl.operations.bookies.common import parse_bookie_id
from bkctl.operations.bookies.control import call_own_bookie
from bkctl.operations.bookies.directories import (
    LedgerDirectory,
    OfflinePlan,
    decode_directory,
    require_no_objections,
)
from bkctl.operations.progress import ProgressCallback, notify
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.formats.maintenance import Reservation

_LISTED_MAX = 20


@checked()
class DirectoryOperations(AdminBase):
    """Operations for the ledger directories of running bkctl bookies."""

    async def list_directories(self, bookie_id: str) -> list[LedgerDirectory]:
        """Return the state of each ledger directory of a bookie.

        Args:
            bookie_id: The bookie.

        Returns:
            The directories, in the configured order.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            NotFoundError: It has no admin service.
            RefusedError: It is an Apache BookKeeper bookie.
        """
        found = await call_own_bookie(
            self._store,
            parse_bookie_id(bookie_id),
            lambda admin: admin.ledger_directories(),
            self._admin_access,
        )
        return [*map(decode_directory, found)]

    async def plan_directory_offline(
        self, bookie_id: str, path: str, *, force: bool = False, progress: ProgressCallback | None = None
    ) -> OfflinePlan:
        """Check whether the cluster can do without the replicas in one directory. This changes nothing.

        Args:
            bookie_id: The bookie.
            path: One of its ledger or index directories, as configured.
            force: Check only the bookie, and not the replicas.
            progress: Receives the progress of the scan of all ledgers.

        Returns:
            The plan, which has `objections` if the directory should stay in service.

        Raises:
            BadInputError: The bookie has no such directory.
            RefusedError: It is the bookie's last directory in service, or it also holds a journal.
            BookieHandleNotAvailableError, NotFoundError: As for `list_directories`.
        """
        directory = await self._take_offline(bookie_id, path, "", dry_run=True)
        return await self._plan_offline(bookie_id, directory, force, progress)

    async def _plan_offline(
        self,
        bookie_id: str,
        directory: LedgerDirectory,
        force: bool,
        progress: ProgressCallback | None,
        reserved: frozenset[BookieId] | None = None,
    ) -> OfflinePlan:
        from bkctl.operations.bookies.stop_check import check_stop

        if force or directory.state == "offline":
            return OfflinePlan(directory, None)
        check = await check_stop(
            self._store,
            self._credentials,
            frozenset([parse_bookie_id(bookie_id)]),
            for_restart=False,
            ensemble_size=None,
            trust_registration=False,
            listed_max=_LISTED_MAX,
            progress=progress,
            reserved=reserved,
            concerns=lambda ledger_id: ledger_id % directory.count == directory.number,
            permanent=True,
        )
        return OfflinePlan(directory, check)

    @changing(succeeded=unless_raised)
    async def take_directory_offline(
        self,
        bookie_id: str,
        path: str,
        *,
        reason: str = "",
        force: bool = False,
        progress: ProgressCallback | None = None,
    ) -> LedgerDirectory:
        """Take a ledger directory out of service, also across restarts. No file is deleted.

        The bookie marks the directory's ledgers as under-replicated, and autorecovery re-replicates them.
        The check also reserves the bookie until it has responded, so concurrent operations count it as gone.

        Args:
            bookie_id: The bookie.
            path: One of its ledger or index directories, as configured.
            reason: A note that `health` shows.
            force: Skip the check of the replicas; see `plan_directory_offline`.
            progress: Receives the progress of that check.

        Returns:
            The directory's new state.

        Raises:
            RefusedError: The check has objections, another operation has reserved the bookie, or as for
                `plan_directory_offline`.
            BadInputError, BookieHandleNotAvailableError, NotFoundError: As for `plan_directory_offline`.
        """
        from bkctl.operations.bookies.reservations import RESTART_TOKEN, Lease

        directory = await self._take_offline(bookie_id, path, "", dry_run=True)
        request = partial(self._take_offline, bookie_id, path, reason, dry_run=False)

        async def check(reserved: frozenset[BookieId]) -> None:
            require_no_objections(await self._plan_offline(bookie_id, directory, force, progress, reserved))

        def shares(found: "Reservation") -> bool:
            """Accept an operator's maintenance. Any other reservation may be released at any moment."""
            unchecked = force or directory.state == "offline"
            return unchecked or (found.is_maintenance and found.token != RESTART_TOKEN)

        operation = f"disk offline, directory {directory.number}"
        lease = Lease(self._store, parse_bookie_id(bookie_id), operation, check, shares)
        try:
            async with lease.hold(progress):
                return await lease.send(request)
        except (CorruptDataError, MetadataAccessError) as error:
            if not force:
                raise
            notify(progress, f"continuing without a reservation: {error}")
            return await request()

    async def _take_offline(
        self, bookie_id: str, path: str, reason: str, *, dry_run: bool
    ) -> LedgerDirectory:
        found = await call_own_bookie(
            self._store,
            parse_bookie_id(bookie_id),
            lambda admin: admin.take_directory_offline(path, reason, dry_run=dry_run),
            self._admin_access,
        )
        return decode_directory(found)

    @changing(succeeded=unless_raised)
    async def bring_directory_online(
        self,
        bookie_id: str,
        path: str,
        *,
        keep_data: bool = False,
        force: bool = False,
        dry_run: bool = False,
    ) -> LedgerDirectory:
        """Return an offline directory to service. The bookie then copies the entries that it should have.

        Args:
            bookie_id: The bookie.
            path: One of its ledger or index directories, as configured. It must exist and have no data.
            keep_data: Use the old files instead of an empty directory. Their ledgers are put in limbo.
            force: Accept another mount point than before, or a kept index of another age than its logs.
            dry_run: Only check the directory.

        Returns:
            The directory's new state. A directory that is not offline is left unchanged.

        Raises:
            RefusedError: The directory is missing, unusable or not empty, or its disk may not be mounted.
            BadInputError: The bookie has no such directory.
            BookieHandleNotAvailableError, NotFoundError: As for `list_directories`.
        """
        found = await call_own_bookie(
            self._store,
            parse_bookie_id(bookie_id),
            lambda admin: admin.bring_directory_online(
                path, keep_data=keep_data, force=force, dry_run=dry_run
            ),
            self._admin_access,
        )
        return decode_directory(found)
