"""Operations on the ledger directories of running bookies."""

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from bkctl.errors import CorruptDataError, MetadataAccessError, RefusedError
from bkctl.operations.base import BlockingAdminBase, blocking
from bkctl.operations.bookies.common import parse_bookie_id
from bkctl.operations.bookies.control import call_own_bookie
from bkctl.operations.bookies.methods import BookieOperations
from bkctl.operations.progress import ProgressCallback, notify
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.admin.v1 import admin_pb2 as pb
    from bkctl.formats.maintenance import Reservation
    from bkctl.operations.bookies.stop_check import StopCheck

_LISTED_MAX = 20


@dataclass(frozen=True, slots=True)
class LedgerDirectory:
    """One ledger directory of a running bookie.

    Attributes:
        number: Its position. It stores the ledgers whose id modulo `count` is this number.
        count: The number of the bookie's ledger directories.
        path: The directory, as configured.
        index_path: Its index directory, which goes offline and online with it.
        state: "online", "offline", or "restoring" while lost entries are copied from other bookies.
        reason: Why it went offline. Empty once it has been restored.
        changed_ms: When its state last changed, or None if it never did.
        ledgers: The number of ledgers that it serves.
        released: Whether it is offline and its files are closed, so that its disk can be unmounted.
    """

    number: int
    count: int
    path: str
    index_path: str
    state: str
    reason: str
    changed_ms: int | None
    ledgers: int
    released: bool


@dataclass(frozen=True, slots=True)
class OfflinePlan:
    """Whether a directory may go offline.

    Attributes:
        directory: The directory.
        check: The result of `check_stop` for the ledgers of this directory, or None if it was not needed.
    """

    directory: LedgerDirectory
    check: "StopCheck | None"

    @property
    def objections(self) -> list[str]:
        """The reasons against taking the directory offline."""
        reasons = [] if self.check is None else self.check.reasons
        return [
            f"{reason.text} ({reason.ledgers:,})" if reason.ledgers else reason.text
            for reason in reasons
            if reason.blocks
        ]


def _decode(message: "pb.LedgerDirectory") -> LedgerDirectory:
    return LedgerDirectory(
        message.number,
        message.count,
        message.path,
        message.index_path,
        message.state,
        message.reason,
        message.changed_ms or None,
        message.ledgers,
        message.released,
    )


class DirectoryOperations(BookieOperations):
    """The operations of `BookKeeperAdmin` on ledger directories. They need a running bkctl bookie."""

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
        return [*map(_decode, found)]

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
        )
        return OfflinePlan(directory, check)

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
        return _decode(found)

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
        return _decode(found)


def require_no_objections(plan: OfflinePlan) -> None:
    """Raise RefusedError if the plan has objections."""
    if plan.objections:
        assert plan.check is not None
        examples = "".join(
            f", for example ledger {each.ledger_id}" for each in plan.check.blocking_ledgers[:1]
        )
        reserved = ", ".join(plan.check.in_maintenance)
        wait = f"wait until the reservation of {reserved} has ended, " if reserved else ""
        raise RefusedError(
            f"{plan.directory.path} stays in service: {'; '.join(plan.objections)}{examples}; {wait}move its"
            " replicas with 'bkctl bookie recover', add a bookie, or use --force"
        )


class BlockingDirectoryOperations(BlockingAdminBase):
    """The blocking forms of `DirectoryOperations`."""

    list_directories = blocking(DirectoryOperations.list_directories)
    plan_directory_offline = blocking(DirectoryOperations.plan_directory_offline)
    take_directory_offline = blocking(DirectoryOperations.take_directory_offline)
    bring_directory_online = blocking(DirectoryOperations.bring_directory_online)
