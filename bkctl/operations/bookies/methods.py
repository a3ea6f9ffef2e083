"""The methods of `BookKeeperAdmin` that work on bookies and their replicas.

Each method imports its implementation when it is called, so that commands start quickly.
"""

from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Mapping
from contextlib import aclosing, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.errors import BadInputError
from bkctl.operations.arguments import ledger_id_list, valid_ledger_id
from bkctl.operations.base import AdminBase, BlockingAdminBase, blocking, undoable
from bkctl.operations.bookies.common import (
    DEFAULT_GRACE_S,
    parse_bookie_id,
    parse_bookie_ids,
    parse_bookie_list,
    require_non_negative,
    require_positive,
    require_registered_bookies,
)
from bkctl.operations.progress import ProgressCallback, report_step

if TYPE_CHECKING:
    from bkctl.client.transport.handshake import Credentials
    from bkctl.config.security import AccessSettings
    from bkctl.formats.scrub import ScrubStatus
    from bkctl.inspection.replica_faults import BadRange
    from bkctl.inspection.verify import EntrySample, LedgerVerification, VerificationScope
    from bkctl.operations.bookies.accept_loss import LedgerLoss, LossPlan
    from bkctl.operations.bookies.control import BookieMode
    from bkctl.operations.bookies.decommission import DecommissionPlan, DecommissionResult
    from bkctl.operations.bookies.evacuation import OnLedgerDone
    from bkctl.operations.bookies.ping import PingResult
    from bkctl.operations.bookies.probe import ProbeResult
    from bkctl.operations.bookies.rebalance import RebalancePlan
    from bkctl.operations.bookies.recover import FragmentMove, MoveResult, RecoveryPlan
    from bkctl.operations.bookies.rename import RenamePlan, RenameResult, ReplacementPlan, ReplacementResult
    from bkctl.operations.bookies.replicate import OnReplicated, ReplicationPlan, ReplicationResult
    from bkctl.operations.bookies.scrub import ScrubControl
    from bkctl.operations.bookies.self_test import SelfTestResult
    from bkctl.operations.bookies.stop_check import StopCheck
    from bkctl.operations.bookies.verify import ReplicationCheck, VerificationResult
    from bkctl.types import LedgerId


class BookieOperations(AdminBase):
    """Operations on bookies and their replicas."""

    @property
    def _credentials(self) -> "Credentials":
        """The credentials for additional connections to bookies. This does not create a client."""
        from bkctl.client.transport.handshake import NO_CREDENTIALS

        return NO_CREDENTIALS if self._created_client is None else self._created_client.pool.credentials

    @property
    def _admin_access(self) -> "AccessSettings | None":
        from bkctl.config.security import admin_access

        return admin_access(self._settings)

    # -- decommissioning -------------------------------------------------------------------------

    async def plan_decommission(
        self, bookie_id: str, *, only_if_down: bool = False, progress: ProgressCallback | None = None
    ) -> "DecommissionPlan":
        """Find the ledgers of a bookie, and check that the other bookies can take their replicas.

        Args:
            bookie_id: A bookie that is running or that is gone.
            only_if_down: Refuse a running bookie, and stop the decommission if the bookie returns.
            progress: Receives progress events and warnings.

        Returns:
            The plan for `decommission`. Its `refusal` is set if the other bookies are too few or too full, if
            the bookie is in maintenance, or if it violates `only_if_down`.

        Raises:
            NotFoundError: The bookie is not registered, has no cookie, and no ledger names it.
            RefusedError: The placement settings cannot be honoured.
        """
        from bkctl.operations.bookies.decommission import plan_decommission

        return await plan_decommission(
            self._client, parse_bookie_id(bookie_id), progress, only_if_down=only_if_down
        )

    async def plan_decommission_loss(
        self,
        plan: "DecommissionPlan",
        entries: Mapping[int, Iterable[tuple[int, int | None]]],
        *,
        progress: ProgressCallback | None = None,
    ) -> "DecommissionPlan":
        """Extend a plan so that it permanently gives up entries that have no intact replica.

        Without this step, a decommission keeps the bookie in every range that contains such an entry.

        Args:
            plan: A result of `plan_decommission`.
            entries: For each ledger id, the inclusive ranges of entry ids that may be given up. A range that
                ends with None also covers the unknown end of an unclosed ledger.
            progress: Receives progress events and warnings.

        Returns:
            A plan whose `losses` are the given entries that are lost now. Only these will be given up.

        Raises:
            BadInputError: A range is invalid.
            RefusedError: A bookie in maintenance may have some of the lost entries.
        """
        from bkctl.operations.bookies.decommission import parse_entry_ranges, plan_loss

        return await plan_loss(self._client, plan, parse_entry_ranges(entries), progress)

    @undoable
    async def decommission(
        self,
        plan: "DecommissionPlan",
        *,
        bytes_per_second: float = 0,
        grace_s: float = DEFAULT_GRACE_S,
        result: "DecommissionResult | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "DecommissionResult":
        """Move all replicas of a bookie to other bookies, and delete its cookie.

        The checks of the plan are repeated first, and ledgers that were created since are included. A running
        bookie is made read-only. Autorecovery may run at the same time. After an interruption, call the
        method again to resume.

        Args:
            plan: A result of `plan_decommission` or `plan_decommission_loss`.
            bytes_per_second: The limit for copying, or 0 for none.
            grace_s: How long the writer of an unclosed ledger may be idle before the ledger is fenced.
            result: A new result to fill, so that the caller also has it after an error or a cancellation.
            progress: Receives progress events and warnings.

        Returns:
            The result. Discard the bookie's disks only if `removed` is true.

        Raises:
            RefusedError: A check of the plan fails now, the bookie cannot be made read-only, or it has
                returned although the plan is `only_if_down`.
            NotFoundError: The cluster no longer knows the bookie.
            NotRecordedError: The undo log cannot be written.
        """
        from bkctl.operations.bookies.decommission import Decommission, DecommissionResult
        from bkctl.operations.bookies.recover import RecoveryOptions

        options = RecoveryOptions(bytes_per_second, grace_s, given_up=plan.accepted_loss)
        result = result or DecommissionResult()
        await Decommission(self._client, plan, options, result, progress).run()
        return result

    # -- bookie recovery -------------------------------------------------------------------------

    async def plan_recovery(
        self,
        bookies: str | Iterable[str],
        *,
        ledgers: Iterable[int] | None = None,
        skip_open: bool = False,
        progress: ProgressCallback | None = None,
    ) -> "RecoveryPlan":
        """Find the ledgers that have replicas on some bookies.

        Args:
            bookies: One or more bookies, which may be running or gone.
            ledgers: The ids of the ledgers to consider, or None for all ledgers.
            skip_open: Whether to leave ledgers that are not closed unchanged.
            progress: Receives progress events and warnings.

        Returns:
            The plan for `recover_bookies` and `preview_recovery`.

        Raises:
            NotFoundError: No ledger names the bookies, and one of them is unknown.
            NoSuchLedgerOnMetadataServerError: One of `ledgers` does not exist.
        """
        from bkctl.operations.bookies.recover import plan_recovery

        only = None if ledgers is None else ledger_id_list(ledgers)
        return await plan_recovery(self._store, parse_bookie_ids(bookies), only, skip_open, progress)

    async def preview_recovery(
        self, plan: "RecoveryPlan | DecommissionPlan", *, progress: ProgressCallback | None = None
    ) -> "list[FragmentMove]":
        """List each ensemble position that a plan would change, with a possible replacement bookie.

        Args:
            plan: A result of `plan_recovery` or `plan_decommission`.
            progress: Receives progress events.

        Returns:
            The moves. Nothing is changed.

        Raises:
            RefusedError: The placement settings cannot be honoured.
        """
        from bkctl.operations.bookies.recover import RecoveryPlan, preview_moves

        moves: list[FragmentMove] = []
        await preview_moves(
            self._client, plan if isinstance(plan, RecoveryPlan) else plan.recovery, moves.append, progress
        )
        return moves

    @undoable
    async def recover_bookies(
        self,
        plan: "RecoveryPlan",
        *,
        bytes_per_second: float = 0,
        grace_s: float = DEFAULT_GRACE_S,
        on_ledger: "OnLedgerDone | None" = None,
        result: "MoveResult | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "MoveResult":
        """Move the replicas of the planned ledgers to other bookies.

        Each ledger is read again under its replication lock. The bookies keep their cookies, and new ledgers
        may use them again; `decommission` removes a bookie permanently.

        Args:
            plan: A result of `plan_recovery`.
            bytes_per_second: The limit for copying, or 0 for none.
            grace_s: How long the writer of an unclosed ledger may be idle before the ledger is fenced.
            on_ledger: Called with the id, the outcome and any error when a ledger is finished.
            result: A new result to fill, so that the caller also has it after an error or a cancellation.
            progress: Receives progress events.

        Returns:
            The outcome of each ledger. The ledgers in `failed` may still name the bookies.

        Raises:
            RefusedError: The placement settings cannot be honoured.
            NotRecordedError: The undo log cannot be written.
        """
        from bkctl.operations.bookies.recover import MoveResult, RecoveryOptions, recover_bookies

        options, result = RecoveryOptions(bytes_per_second, grace_s, plan.skip_open), result or MoveResult()
        await recover_bookies(self._client, plan, options, result, on_ledger, progress)
        return result

    # -- re-replication and accepted loss --------------------------------------------------------

    async def plan_replication(self, ledgers: Iterable[int]) -> "ReplicationPlan":
        """Find out which of some ledgers would have to be closed to re-replicate them.

        Args:
            ledgers: The ledger ids. The ledgers need not be marked as under-replicated.

        Returns:
            The plan for `replicate`.
        """
        from bkctl.operations.bookies.replicate import plan_replication

        return await plan_replication(self._client, ledger_id_list(ledgers))

    @undoable
    async def replicate(
        self,
        plan: "ReplicationPlan",
        *,
        bytes_per_second: float = 0,
        grace_s: float = DEFAULT_GRACE_S,
        on_ledger: "OnReplicated | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "ReplicationResult":
        """Re-replicate ledgers now, as a replication worker would, even if autorecovery is disabled.

        Each ledger is checked again under its replication lock, and is marked as under-replicated before
        anything is copied, so that workers continue after an interruption.

        Args:
            plan: A result of `plan_replication`.
            bytes_per_second: The limit for copying, or 0 for none.
            grace_s: How long the writer of an unclosed ledger may be idle before the ledger is fenced.
            on_ledger: Called with the id, the outcome and any error when a ledger is finished.
            progress: Receives progress events.

        Returns:
            The outcome of each ledger. The failure of one ledger does not stop the others.

        Raises:
            BadInputError: A limit is negative.
        """
        from bkctl.operations.bookies.replicate import replicate_ledgers

        require_non_negative(bytes_per_second=bytes_per_second, grace_s=grace_s)
        return await replicate_ledgers(self._client, plan, bytes_per_second, grace_s, on_ledger, progress)

    async def plan_loss_acceptance(
        self,
        ledger_id: int,
        *,
        lost_bookies: str | Iterable[str] = (),
        progress: ProgressCallback | None = None,
    ) -> "LossPlan":
        """Read a whole ledger, and find its entries without an intact replica and whether its end is lost.

        Args:
            ledger_id: The ledger.
            lost_bookies: Bookies that are down or whose directory is offline, and whose data will not return.
            progress: Receives progress events.

        Returns:
            The plan for `accept_loss`. Its `loss` is false if there is nothing to give up.

        Raises:
            RefusedError: Another bookie that is down or an offline directory may have the entries, or a
                normal recovery is possible.
            BadInputError: The ledger has no replica on one of `lost_bookies`.
            BookKeeperError: The ledger does not exist, or a registered bookie does not respond.
        """
        from bkctl.operations.bookies.accept_loss import plan_loss_acceptance

        parsed = valid_ledger_id(ledger_id)
        return await plan_loss_acceptance(
            self._client, parsed, parse_bookie_ids(lost_bookies), progress, self._admin_access
        )

    @undoable
    async def accept_loss(
        self, plan: "LossPlan", *, progress: ProgressCallback | None = None
    ) -> "LedgerLoss":
        """Permanently give up the planned entries, close the ledger if necessary, and re-replicate the rest.

        Args:
            plan: A result of `plan_loss_acceptance`.
            progress: Receives progress events, and a warning if the other entries stay under-replicated.

        Returns:
            The loss that was recorded, which is never larger than the planned one.

        Raises:
            ConflictError: The ledger has changed since the plan, or a worker holds its lock.
            MetadataVersionError: The ledger changed during the call.
            RefusedError: A bookie that is down may have the entries.
        """
        from bkctl.operations.bookies.accept_loss import accept_loss

        return await accept_loss(self._client, plan, progress)

    # -- rebalancing -----------------------------------------------------------------------------

    async def plan_rebalance(
        self,
        *,
        max_skew: float = 0.1,
        max_bytes: int | None = None,
        progress: ProgressCallback | None = None,
    ) -> "RebalancePlan":
        """Choose replicas of closed ledgers to move from full bookies to emptier ones.

        Args:
            max_skew: The acceptable difference between the fullest and the emptiest disk, from 0 to 1.
            max_bytes: The most to move in total, or None for no limit.
            progress: Receives progress events and warnings.

        Returns:
            The plan for `rebalance`.

        Raises:
            BadInputError: An argument is out of range.
            BookieHandleNotAvailableError: No bookie reports its disk usage.
            RefusedError: The placement settings cannot be honoured.
        """
        from bkctl.operations.bookies.rebalance import plan_rebalance

        require_non_negative(max_bytes=max_bytes)
        if max_skew < 0 or max_skew > 1:
            raise BadInputError(f"max_skew is a fraction of a disk, from 0 to 1, not {max_skew}")
        return await plan_rebalance(self._client, max_skew, max_bytes, progress)

    @undoable
    async def rebalance(
        self,
        plan: "RebalancePlan",
        *,
        bytes_per_second: float = 0,
        on_ledger: "OnLedgerDone | None" = None,
        result: "MoveResult | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "MoveResult":
        """Execute the moves of a rebalance plan.

        A ledger is skipped if it has become under-replicated, or if the move no longer keeps its replicas in
        as many racks and regions.

        Args:
            plan: A result of `plan_rebalance`.
            bytes_per_second: The limit for copying, or 0 for none.
            on_ledger: Called with the id, the outcome and any error when a ledger is finished.
            result: A new result to fill, so that the caller also has it after an error or a cancellation.
            progress: Receives progress events.

        Returns:
            The outcome of each ledger.

        Raises:
            RefusedError: The placement settings cannot be honoured.
            NotRecordedError: The undo log cannot be written.
        """
        from bkctl.operations.bookies.rebalance import rebalance
        from bkctl.operations.bookies.recover import MoveResult, RecoveryOptions

        result = result or MoveResult()
        await rebalance(self._client, plan, RecoveryOptions(bytes_per_second), result, on_ledger, progress)
        return result

    # -- checks ----------------------------------------------------------------------------------

    async def check_stop(
        self,
        bookies: str | Iterable[str],
        *,
        for_restart: bool = False,
        ensemble_size: int | None = None,
        trust_registration: bool = False,
        max_listed: int = 20,
        progress: ProgressCallback | None = None,
    ) -> "StopCheck":
        """Check whether bookies can stop without blocking writers or making entries unavailable.

        Args:
            bookies: The bookies that would stop at the same time.
            for_restart: Refuse only if an entry has no other replica, a writer loses its ack quorum, or no
                bookie stays writable.
            ensemble_size: The bookies that a new ledger needs. By default that is the largest ensemble of an
                unclosed ledger, or else the ensemble of the newest ledger.
            trust_registration: Do not contact the other bookies, and assume that they have their entries.
            max_listed: The number of blocking ledgers to list.
            progress: Receives progress events and warnings.

        Returns:
            The verdict `ok`, with its reasons.

        Raises:
            NotFoundError: One of the bookies is unknown.
            MetadataUnreachableError: Not every ledger could be checked.
        """
        from bkctl.operations.bookies.stop_check import check_stop

        require_positive(ensemble_size=ensemble_size)
        if not (stopping := parse_bookie_ids(bookies)):
            raise BadInputError("no bookie was given; pass at least one bookie id")
        return await check_stop(
            self._store,
            self._credentials,
            stopping,
            for_restart=for_restart,
            ensemble_size=ensemble_size,
            trust_registration=trust_registration,
            listed_max=max_listed,
            progress=progress,
        )

    async def verify_ledgers(
        self,
        ledgers: "Iterable[int | VerificationScope] | AsyncIterable[int | VerificationScope]",
        *,
        sample: "EntrySample | None" = None,
        entries_per_second: float | None = None,
        on_bad: "Callable[[LedgerId, BadRange], None] | None" = None,
        on_ledger: "Callable[[LedgerVerification], None] | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "VerificationResult":
        """Read every replica of the confirmed entries of ledgers, check its digest, and compare the replicas.

        Args:
            ledgers: Ledger ids, or scopes that also select entries, bookies, a sample and a password.
            sample: The entries to check of a ledger that is given by its id, or None for all.
            entries_per_second: The limit for checking, or None.
            on_bad: Called with the ledger id for each range of bad replicas.
            on_ledger: Called with the result of each ledger.
            progress: Receives progress events.

        Returns:
            The totals. A ledger that cannot be checked does not stop the others.

        Raises:
            BadInputError: The limit is not positive.
        """
        from bkctl.inspection.verify import VerificationScope
        from bkctl.operations.bookies.verify import verify_ledgers

        def scope(ledger: int | VerificationScope) -> VerificationScope:
            if isinstance(ledger, VerificationScope):
                return ledger
            return VerificationScope(valid_ledger_id(ledger), sample=sample)

        async def scopes() -> AsyncIterator[VerificationScope]:
            if isinstance(ledgers, AsyncIterable):
                async for ledger in ledgers:
                    yield scope(ledger)
            else:
                for ledger in ledgers:
                    yield scope(ledger)

        require_positive(entries_per_second=entries_per_second)
        return await verify_ledgers(self._client, scopes(), entries_per_second, on_bad, on_ledger, progress)

    @undoable
    async def check_replication(
        self,
        ledgers: Iterable[int] | None = None,
        *,
        clear_markers: bool = False,
        progress: ProgressCallback | None = None,
    ) -> "list[ReplicationCheck]":
        """Ask the bookies of ledgers which entries they have, and report what is missing.

        Args:
            ledgers: The ledger ids, or None for all ledgers that are marked as under-replicated.
            clear_markers: Whether to remove the markers of ledgers that are fully replicated or deleted.
            progress: Receives progress events.

        Returns:
            One result for each ledger.

        Raises:
            IncorrectParameterError: A ledger id is not an integer.
        """
        from bkctl.operations.bookies.verify import check_replication

        ledger_ids, checks = None if ledgers is None else ledger_id_list(ledgers), []
        with report_step(progress, "ledgers", None if ledger_ids is None else len(ledger_ids)) as update:
            async with aclosing(check_replication(self._client, ledger_ids, clear=clear_markers)) as batches:
                async for batch in batches:
                    checks += batch
                    update(len(checks), "")
        return checks

    async def probe(
        self,
        bookie_id: str,
        *,
        ready: bool = True,
        write: bool = False,
        allow_readonly: bool = False,
        within_s: float = 3.0,
    ) -> "ProbeResult":
        """Check that a bookie responds, and optionally that it is ready and stores entries.

        Args:
            bookie_id: The bookie.
            ready: Also check that it is registered as writable and reports that it serves requests.
            write: Also add an entry to a temporary ledger on this bookie, and read it back.
            allow_readonly: Whether a read-only bookie counts as ready.
            within_s: The deadline for all checks together.

        Returns:
            The verdict and the times. A failed check is a result, not an exception.

        Raises:
            BadInputError: The bookie id or the deadline is invalid.
        """
        from bkctl.operations.bookies.probe import Probe, run_probe
        from bkctl.operations.metadata.recording import without_undo

        require_positive(within_s=within_s)
        probe = Probe(
            parse_bookie_id(bookie_id),
            address=None,
            live=True,
            ready=ready,
            write=write,
            allow_readonly=allow_readonly,
            within_s=within_s,
            credentials=self._credentials,
            access=self._admin_access,
        )
        with without_undo(self._store):
            return await run_probe(probe, nullcontext(self._store))

    async def ping(
        self,
        bookies: str | Iterable[str] | None = None,
        *,
        count: int = 5,
        interval_s: float = 0.5,
        write: bool = False,
        result: "PingResult | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "PingResult":
        """Measure how long bookies take to accept a connection and to respond.

        Args:
            bookies: One or more bookies, or None for all registered ones.
            count: The number of rounds, or 0 to continue until the call is cancelled.
            interval_s: The pause between two rounds.
            write: Also add 1 KiB to a temporary ledger and read it back in each round.
            result: A new result to fill, so that the caller also has it after a cancellation.
            progress: Receives an event for each bookie and round.

        Returns:
            The latencies. A failed request is a result, not an exception.

        Raises:
            NotFoundError: `bookies` is None, and no bookie is registered.
        """
        from bkctl.operations.bookies.ping import PingResult, ping
        from bkctl.operations.metadata.recording import without_undo

        require_non_negative(count=count, interval_s=interval_s)
        store, result = self._store, result or PingResult()
        chosen = sorted(await require_registered_bookies(store)) if bookies is None else bookies
        with without_undo(store):
            await ping(
                store,
                self._credentials,
                parse_bookie_list(chosen),
                result,
                count=count,
                interval_s=interval_s,
                write=write,
                progress=progress,
            )
        return result

    async def self_test(self, *, progress: ProgressCallback | None = None) -> "SelfTestResult":
        """Write, read, recover and delete a small ledger on each writable bookie, and one on all together.

        The timeouts are those of `connect`.

        Args:
            progress: Receives progress events.

        Returns:
            The result of each test. A failed test is a result, not an exception.

        Raises:
            MetadataStoreError: The bookies cannot be listed.
        """
        from bkctl.operations.bookies.self_test import SelfTestResult, self_test
        from bkctl.operations.metadata.recording import without_undo

        result = SelfTestResult()
        with without_undo(self._store):
            await self_test(self._client, result, progress)
        return result

    # -- changing a bookie's id ------------------------------------------------------------------

    async def plan_rename(
        self, old: str, new: str, conf: str | Path, *, progress: ProgressCallback | None = None
    ) -> "RenamePlan":
        """Check that a stopped bookie on this machine can get another id.

        Args:
            old: The id that the bookie has.
            new: The id that it gets.
            conf: The bookie's configuration file, which must already result in the new id.
            progress: Receives progress events and warnings.

        Returns:
            The plan for `rename_bookie`.

        Raises:
            BadInputError: The ids are equal, or the file does not result in the new id.
            NotFoundError: Neither id has a cookie.
            RefusedError: The bookie is running, or it has the only replica of an unclosed ledger's end.
            ConflictError: Another bookie has the new id, or the directories belong to another bookie.
        """
        from bkctl.config.bookie import load_bookie_settings
        from bkctl.operations.bookies import rename
        from bkctl.operations.bookies.control import resolve_own_bookie_id

        old_id, new_id, path = parse_bookie_id(old), parse_bookie_id(new), Path(conf)
        rename.require_new_id(old_id, new_id)
        settings = load_bookie_settings(path, {})
        empty = load_bookie_settings(path, {"journalDirectories": rename.NO_JOURNAL})
        rename.require_configured_id(path, resolve_own_bookie_id(empty), new_id)
        return await rename.plan_rename(self._store, settings, old_id, new_id, progress)

    async def rename_bookie(
        self, plan: "RenamePlan", *, progress: ProgressCallback | None = None
    ) -> "RenameResult":
        """Change a stopped bookie's id in its directories, its ledgers and its cookie.

        The checks of the plan are repeated while the directories are locked. After an interruption the bookie
        does not start; plan and rename it again.

        Args:
            plan: A result of `plan_rename`.
            progress: Receives progress events and warnings.

        Returns:
            The number of ledgers, and the backups of the old cookie files.

        Raises:
            RefusedError: A process uses the directories, or a check of `plan_rename` fails now.
            ConflictError: Another bookie has got the new id since the plan.
        """
        from bkctl.operations.bookies.rename import rename_bookie, rename_rollback_hint
        from bkctl.operations.metadata.recording import undo_scope

        hint = rename_rollback_hint(plan)
        with undo_scope(self._store, "rename_bookie", rollback_hint=hint, progress=progress):
            return await rename_bookie(self._store, plan, progress)

    async def plan_replacement(
        self, old: str, new: str, *, limit: int | None = None, progress: ProgressCallback | None = None
    ) -> "ReplacementPlan":
        """Find the ledgers that name a bookie whose disks now run under another id.

        Args:
            old: A bookie that no longer runs.
            new: The running bookie that has its disks.
            limit: The most ledgers to change, or None for all.
            progress: Receives progress events and warnings.

        Returns:
            The plan for `replace_bookie`.

        Raises:
            BadInputError: The ids are equal.
            RefusedError: `old` is registered.
            NotFoundError: `new` is not registered.
        """
        from bkctl.operations.bookies.rename import plan_replacement

        require_non_negative(limit=limit)
        return await plan_replacement(
            self._store, parse_bookie_id(old), parse_bookie_id(new), limit, progress
        )

    @undoable
    async def replace_bookie(
        self,
        plan: "ReplacementPlan",
        *,
        ledgers_per_second: float = 0,
        dry_run: bool = False,
        progress: ProgressCallback | None = None,
    ) -> "ReplacementResult":
        """Name the new bookie in each planned ledger whose entries it has. Nothing is copied.

        Args:
            plan: A result of `plan_replacement`.
            ledgers_per_second: The limit for changes, or 0 for none.
            dry_run: Only check which ledgers could be changed.
            progress: Receives progress events.

        Returns:
            The changed ledgers, and the reason for each other one.

        Raises:
            RefusedError: The old bookie has registered since the plan.
            NotFoundError: The new bookie is no longer registered.
        """
        from bkctl.operations.bookies.rename import replace_bookie

        require_non_negative(ledgers_per_second=ledgers_per_second)
        return await replace_bookie(self._client, plan, ledgers_per_second, progress, apply=not dry_run)

    # -- running bookies -------------------------------------------------------------------------

    async def bookie_mode(self, bookie_id: str) -> "BookieMode":
        """Ask a running bookie whether it accepts adds.

        Args:
            bookie_id: The bookie.

        Returns:
            Its mode, with the reasons if it is read-only.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            NotFoundError: It has neither an admin service nor an HTTP admin API.
        """
        from bkctl.operations.bookies.control import read_mode

        return await read_mode(self._store, parse_bookie_id(bookie_id), self._admin_access)

    async def set_read_only(self, bookie_id: str, read_only: bool = True) -> "BookieMode":
        """Make a running bookie read-only until its next restart, or revert that.

        Args:
            bookie_id: The bookie.
            read_only: False removes only the operator's reason. A full disk still keeps the bookie read-only.

        Returns:
            The new mode.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            NotFoundError: It has neither an admin service nor an HTTP admin API.
        """
        from bkctl.operations.bookies.control import set_read_only

        return await set_read_only(self._store, parse_bookie_id(bookie_id), read_only, self._admin_access)

    async def flush_bookie(self, bookie_id: str) -> float:
        """Flush a bookie's write cache to its entry logs and indexes, which shortens its next start.

        Args:
            bookie_id: The bookie.

        Returns:
            The milliseconds that the flush took.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: It has only Apache BookKeeper's HTTP API, which cannot do this.
        """
        from bkctl.operations.bookies.control import flush

        return await flush(self._store, parse_bookie_id(bookie_id), self._admin_access)

    async def scrub_status(self, bookie_id: str) -> "ScrubStatus":
        """Return the state of a bookie's scrubbing and repairs.

        Args:
            bookie_id: The bookie.

        Returns:
            Its progress, its counters, and the entries that it could not repair.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: It has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).status()

    async def start_scrub(self, bookie_id: str, *, bytes_per_s: int = 0) -> "ScrubStatus":
        """Start a new scrub pass on a bookie, also if one is running or paused. `wait_for_scrub` awaits it.

        Args:
            bookie_id: The bookie.
            bytes_per_s: The rate limit for each ledger directory. With 0, the pass only yields to clients.

        Returns:
            Its status afterwards.

        Raises:
            BadInputError: The rate is out of range.
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: Its scrubbing is disabled, or it has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).start(bytes_per_s)

    async def wait_for_scrub(
        self, bookie_id: str, *, progress: "ProgressCallback | None" = None
    ) -> "ScrubStatus":
        """Wait until a bookie's current scrub pass has ended or is paused.

        Args:
            bookie_id: The bookie.
            progress: Receives the progress of the pass.

        Returns:
            Its status then. Check `unrepaired` and `error`.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: It has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).wait(progress)

    async def pause_scrub(self, bookie_id: str) -> "ScrubStatus":
        """Pause a bookie's scrubbing, also across restarts. It still repairs the corruption that reads meet.

        Args:
            bookie_id: The bookie.

        Returns:
            Its status afterwards.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: Its scrubbing is disabled, or it has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).pause()

    async def resume_scrub(self, bookie_id: str) -> "ScrubStatus":
        """Resume a bookie's scrubbing where `pause_scrub` stopped it.

        Args:
            bookie_id: The bookie.

        Returns:
            Its status afterwards.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: Its scrubbing is disabled, or it has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).resume()

    def _scrub_control(self, bookie_id: str) -> "ScrubControl":
        from bkctl.operations.bookies.scrub import ScrubControl

        return ScrubControl(self._store, parse_bookie_id(bookie_id), self._admin_access)

    async def set_log_level(self, bookie_id: str, level: str) -> str:
        """Change the log level of a running bookie until its next restart.

        Args:
            bookie_id: The bookie.
            level: "debug", "info", "warning" or "error".

        Returns:
            The level that the bookie reports.

        Raises:
            BadInputError: The level is unknown.
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: It has only Apache BookKeeper's HTTP API, which cannot do this.
        """
        from bkctl.operations.bookies.control import set_log_level

        return await set_log_level(self._store, parse_bookie_id(bookie_id), level, self._admin_access)


class BlockingBookieOperations(BlockingAdminBase):
    """The blocking forms of `BookieOperations`."""

    plan_decommission = blocking(BookieOperations.plan_decommission)
    plan_decommission_loss = blocking(BookieOperations.plan_decommission_loss)
    decommission = blocking(BookieOperations.decommission)
    plan_recovery = blocking(BookieOperations.plan_recovery)
    preview_recovery = blocking(BookieOperations.preview_recovery)
    recover_bookies = blocking(BookieOperations.recover_bookies)
    plan_replication = blocking(BookieOperations.plan_replication)
    replicate = blocking(BookieOperations.replicate)
    plan_loss_acceptance = blocking(BookieOperations.plan_loss_acceptance)
    accept_loss = blocking(BookieOperations.accept_loss)
    plan_rebalance = blocking(BookieOperations.plan_rebalance)
    rebalance = blocking(BookieOperations.rebalance)
    check_stop = blocking(BookieOperations.check_stop)
    verify_ledgers = blocking(BookieOperations.verify_ledgers)
    check_replication = blocking(BookieOperations.check_replication)
    probe = blocking(BookieOperations.probe)
    ping = blocking(BookieOperations.ping)
    self_test = blocking(BookieOperations.self_test)
    plan_rename = blocking(BookieOperations.plan_rename)
    rename_bookie = blocking(BookieOperations.rename_bookie)
    plan_replacement = blocking(BookieOperations.plan_replacement)
    replace_bookie = blocking(BookieOperations.replace_bookie)
    bookie_mode = blocking(BookieOperations.bookie_mode)
    set_read_only = blocking(BookieOperations.set_read_only)
    flush_bookie = blocking(BookieOperations.flush_bookie)
    scrub_status = blocking(BookieOperations.scrub_status)
    start_scrub = blocking(BookieOperations.start_scrub)
    wait_for_scrub = blocking(BookieOperations.wait_for_scrub)
    pause_scrub = blocking(BookieOperations.pause_scrub)
    resume_scrub = blocking(BookieOperations.resume_scrub)
    set_log_level = blocking(BookieOperations.set_log_level)
