"""The methods of `BookKeeperAdmin` that move, re-replicate or give up replicas."""

from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import nullcontext
from typing import TYPE_CHECKING

from bkctl.client.arguments import (
    FUNCTION,
    NON_NEGATIVE,
    checked,
    number,
    optional,
    with_method,
)
from bkctl.operations.api.base import AdminBase, ledger_id_list, undoable
from bkctl.operations.api.declaration import unless_raised
from bkctl.operations.bookies.common import (
    DEFAULT_GRACE_S,
    parse_bookie_id,
    parse_bookie_ids,
)
from bkctl.operations.progress import ProgressCallback
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.operations.bookies.accept_loss import LedgerLoss, LossPlan
    from bkctl.operations.bookies.decommission import DecommissionPlan, DecommissionResult
    from bkctl.operations.bookies.evacuation import OnLedgerDone
    from bkctl.operations.bookies.rebalance import RebalancePlan
    from bkctl.operations.bookies.recover import FragmentMove, MoveResult, RecoveryPlan
    from bkctl.operations.bookies.replicate import OnReplicated, ReplicationPlan, ReplicationResult


def _is_replicated(result: "ReplicationResult") -> bool:
    """Return whether all ledgers are fully replicated. Deleted ones count, unless no other was requested."""
    return not (result.errors or result.unfinished) and list(result.outcomes.values()) != ["gone"]


@checked(
    listed=optional(with_method("a set of ledger ids", "__contains__")),
    max_skew=number("a fraction of a disk, from 0 to 1", lambda skew: 0 <= skew <= 1),
    max_bytes=optional(NON_NEGATIVE),
    on_ledger=optional(FUNCTION),
)
class ReplicaOperations(AdminBase):
    """Operations that move, re-replicate or give up replicas."""

    async def plan_decommission(
        self,
        bookie_id: str,
        *,
        only_if_down: bool = False,
        also_leaving: str | Iterable[str] = (),
        keep_cookie: bool = False,
        on_move: "Callable[[FragmentMove], None] | None" = None,
        listed: Container[int] | None = None,
        progress: ProgressCallback | None = None,
    ) -> "DecommissionPlan":
        """Find the ledgers of a bookie, and check that the other bookies can take their replicas.

        Args:
            bookie_id: A bookie that is running or that is gone.
            only_if_down: Refuse a running bookie, and stop the decommission if the bookie returns.
            also_leaving: Other bookies that you will decommission. They receive no replicas, and the
                remaining bookies must be able to take their replicas too.
            keep_cookie: Only empty the bookie, so that it can start again on its disks.
            on_move: Called during the scan with each move that `preview_recovery` would list.
            listed: With `on_move`, the only ledgers that the plan lists, which bounds its memory. Its totals
                and `decommission` still cover all ledgers, but `plan_decommission_loss` does not.
            progress: Receives progress events and warnings.

        Returns:
            The plan for `decommission`. Its `refusal` is set if the other bookies are too few or too full, if
            the bookie is in maintenance, or if it violates `only_if_down`.

        Raises:
            NotFoundError: The bookie is not registered, has no cookie, and no ledger names it.
            RefusedError: The placement settings cannot be honoured.
        """
        from bkctl.operations.bookies.decommission import plan_decommission
        from bkctl.operations.bookies.recover import StreamedScan, open_preview

        client, parsed = self._client, parse_bookie_id(bookie_id)
        others = parse_bookie_ids(also_leaving) - {parsed}
        async with (
            open_preview(client, frozenset([parsed]), on_move, others)
            if on_move
            else nullcontext() as preview
        ):
            streamed = StreamedScan(preview, listed) if preview else None
            return await self._with_bookies(
                plan_decommission(
                    client,
                    parsed,
                    progress,
                    only_if_down=only_if_down,
                    streamed=streamed,
                    also_leaving=others,
                    keep_cookie=keep_cookie,
                )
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

        return await self._with_bookies(plan_loss(self._client, plan, parse_entry_ranges(entries), progress))

    @undoable(succeeded=lambda result: result.removed or result.emptied, targets=("bookie_id",))
    async def decommission(
        self,
        plan: "DecommissionPlan",
        *,
        bytes_per_second: float = 0,
        grace_s: float = DEFAULT_GRACE_S,
        result: "DecommissionResult | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "DecommissionResult":
        """Move all replicas of a bookie to other bookies, and delete its cookie unless the plan keeps it.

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

        options = RecoveryOptions(
            bytes_per_second, grace_s, given_up=plan.accepted_loss, excluded=plan.also_leaving
        )
        result = result or DecommissionResult()
        await self._require_bookies()
        await Decommission(self._client, plan, options, result, progress).run()
        return result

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
        self,
        plan: "RecoveryPlan | DecommissionPlan",
        *,
        on_move: "Callable[[FragmentMove], None] | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "list[FragmentMove]":
        """List each ensemble position that a plan would change, with a possible replacement bookie.

        Args:
            plan: A result of `plan_recovery` or `plan_decommission`.
            on_move: Receives each move as soon as it is chosen, instead of the returned list.
            progress: Receives progress events.

        Returns:
            The moves. Nothing is changed.

        Raises:
            RefusedError: The placement settings cannot be honoured.
        """
        from bkctl.operations.bookies.recover import RecoveryPlan, preview_moves

        moves: list[FragmentMove] = []
        recovery = plan if isinstance(plan, RecoveryPlan) else plan.recovery
        await self._with_bookies(preview_moves(self._client, recovery, on_move or moves.append, progress))
        return moves

    @undoable(succeeded=lambda result: not result.failed, targets=("bookies",))
    async def recover_bookies(
        self,
        plan: "RecoveryPlan",
        *,
        bytes_per_second: float = 0,
        grace_s: float = DEFAULT_GRACE_S,
        collect_garbage: bool = False,
        collect_if_short: bool = False,
        ignore_space: bool = False,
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
            collect_garbage: Whether the running old bookies delete the moved replicas at once, if they permit
                that request. `undo` can then no longer move the replicas back.
            collect_if_short: Whether at least those that are short of space do so, as with the command.
            ignore_space: Whether copies also start where they do not fit, which can make bookies read-only.
            on_ledger: Called with the id, the outcome and any error when a ledger is finished.
            result: A new result to fill, so that the caller also has it after an error or a cancellation.
            progress: Receives progress events.

        Returns:
            The outcome of each ledger. The ledgers in `failed` may still name the bookies.

        Raises:
            RefusedError: The placement settings cannot be honoured.
            NotRecordedError: The undo log cannot be written.
        """
        from bkctl.operations.bookies.evacuation import EvacuationOutcome
        from bkctl.operations.bookies.gc import free_moved_replicas
        from bkctl.operations.bookies.recover import MoveResult, RecoveryOptions, recover_bookies

        options = RecoveryOptions(bytes_per_second, grace_s, plan.skip_open, ignore_space=ignore_space)
        result = result or MoveResult()
        await self._require_bookies()
        await recover_bookies(self._client, plan, options, result, on_ledger, progress)
        if (collect_garbage or collect_if_short) and EvacuationOutcome.OK in result.outcomes.values():
            result.collecting = await free_moved_replicas(
                self._store, plan.bookies, self._admin_access, progress, everywhere=collect_garbage
            )
        return result

    async def plan_replication(self, ledgers: Iterable[int]) -> "ReplicationPlan":
        """Find out which of some ledgers would have to be closed to re-replicate them.

        Args:
            ledgers: The ledger ids. The ledgers need not be marked as under-replicated.

        Returns:
            The plan for `replicate`.
        """
        from bkctl.operations.bookies.replicate import plan_replication

        return await self._with_bookies(plan_replication(self._client, ledger_id_list(ledgers)))

    @undoable(succeeded=_is_replicated)
    async def replicate(
        self,
        plan: "ReplicationPlan",
        *,
        bytes_per_second: float = 0,
        grace_s: float = DEFAULT_GRACE_S,
        ignore_space: bool = False,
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
            ignore_space: Whether copies also start where they do not fit, which can make bookies read-only.
            on_ledger: Called with the id, the outcome and any error when a ledger is finished.
            progress: Receives progress events.

        Returns:
            The outcome of each ledger. The failure of one ledger does not stop the others.

        Raises:
            BadInputError: A limit is negative.
        """
        from bkctl.operations.bookies.replicate import replicate_ledgers

        await self._require_bookies()
        return await replicate_ledgers(
            self._client, plan, bytes_per_second, grace_s, on_ledger, progress, ignore_space=ignore_space
        )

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

        parsed = LedgerId(ledger_id)
        return await self._with_bookies(
            plan_loss_acceptance(
                self._client, parsed, parse_bookie_ids(lost_bookies), progress, self._admin_access
            )
        )

    @undoable(succeeded=unless_raised, targets=("ledger_id",))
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

        await self._require_bookies()
        return await accept_loss(self._client, plan, progress)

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

        return await self._with_bookies(plan_rebalance(self._client, max_skew, max_bytes, progress))

    @undoable(succeeded=lambda result: not result.failed)
    async def rebalance(
        self,
        plan: "RebalancePlan",
        *,
        bytes_per_second: float = 0,
        collect_garbage: bool = False,
        collect_if_short: bool = False,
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
            collect_garbage: Whether the running old bookies delete the moved replicas at once, if they permit
                that request. `undo` can then no longer move the replicas back.
            collect_if_short: Whether at least those that are short of space do so, as with the command.
            on_ledger: Called with the id, the outcome and any error when a ledger is finished.
            result: A new result to fill, so that the caller also has it after an error or a cancellation.
            progress: Receives progress events.

        Returns:
            The outcome of each ledger. The ledgers in `failed` have not moved.

        Raises:
            PartialResultError: The moves have ended, but the plan has left out a bookie or further ledgers.
            RefusedError: The placement settings cannot be honoured.
            NotRecordedError: The undo log cannot be written.
        """
        from bkctl.operations.bookies.evacuation import EvacuationOutcome
        from bkctl.operations.bookies.gc import free_moved_replicas
        from bkctl.operations.bookies.rebalance import find_omissions, rebalance
        from bkctl.operations.bookies.recover import MoveResult, RecoveryOptions

        result = result or MoveResult()
        await self._require_bookies()
        await rebalance(self._client, plan, RecoveryOptions(bytes_per_second), result, on_ledger, progress)
        moved = (move.replicas for move in plan.balance.moves)
        sources = {
            each.bookie_id for each in moved if result.outcomes.get(each.ledger_id) is EvacuationOutcome.OK
        }
        if (collect_garbage or collect_if_short) and sources:
            result.collecting = await free_moved_replicas(
                self._store, sources, self._admin_access, progress, everywhere=collect_garbage
            )
        if error := find_omissions(plan, result):
            raise error
        return result
