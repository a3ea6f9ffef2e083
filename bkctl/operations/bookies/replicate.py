"""Re-replicates chosen ledgers on request, as a worker would: under their locks, and with their markers set.

If it is interrupted, the markers stay, and workers continue.
"""

import asyncio
import enum
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import compress

from bkctl.autorecovery.components import ReplicationComponents, replication_components
from bkctl.autorecovery.session_guard import SessionGuard
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.autorecovery.worker.space_budget import NoSpaceError, Shortage
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import reject_unfinished_import
from bkctl.errors import (
    BkctlError,
    ConflictError,
    MetadataStoreError,
    NoNodeError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.operations.bookies.move_window import copy_by_urgency, ledgers_at_once
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.runtime.tasks import for_each, map_concurrently
from bkctl.runtime.timestamps import now_ms
from bkctl.types import LedgerId, LedgerMetadata

_LEDGERS_AT_ONCE = 4
_SPACE_POLL_S = 0.5
_TICK_S = 0.01  # a sleep may end this much too early


class ReplicationOutcome(enum.StrEnum):
    """What happened to a ledger that was to be re-replicated."""

    WHOLE = "whole"  # it was fully replicated already
    RESTORED = "restored"
    GONE = "gone"  # it was deleted, or never existed
    BUSY = "busy"  # a worker holds its lock, or its writer is active
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class ReplicationPlan:
    """The ledgers to re-replicate.

    Attributes:
        ledgers: All ledgers to work on.
        closing: The unclosed ones whose last ensemble has lost a bookie. They are fenced and closed unless
            their writers add entries or replace the bookie within the grace period.
    """

    ledgers: list[LedgerId]
    closing: list[LedgerId]


@dataclass(frozen=True, slots=True)
class ReplicationResult:
    """The result of re-replicating ledgers.

    Attributes:
        outcomes: The outcome of each ledger that was finished.
        errors: The reason for each BUSY or FAILED outcome.
        unfinished: The ledgers that were not finished because the connection to the metadata store broke,
            which ends the replication locks. Run the operation again for these.
    """

    outcomes: dict[LedgerId, ReplicationOutcome]
    errors: dict[LedgerId, str]
    unfinished: list[LedgerId]


OnReplicated = Callable[[LedgerId, ReplicationOutcome, BkctlError | None], None]


class OnDemandReplicator:
    """Re-replicates any ledger on request."""

    def __init__(self, parts: ReplicationComponents, holder: str, *, grace_s: float) -> None:
        """Create the replicator.

        `holder` is the name in locks. A writer has `grace_s` to replace a lost bookie on its own.
        """
        self._parts = parts
        self._ledgers = parts.client.metadata.ledgers
        self._underreplication = parts.client.metadata.underreplication
        self._replicator = LedgerReplicator(
            parts.client, parts.bookie_check, parts.fragment_replicator, grace_s=grace_s
        )
        self._holder = holder

    async def may_close(self, ledger_id: LedgerId) -> bool:
        """Return whether the ledger has to be closed unless its writer replaces a lost bookie."""
        try:
            metadata = (await self._ledgers.read(ledger_id)).value
        except NoSuchLedgerOnMetadataServerError:
            return False
        registered = await self._parts.bookie_check.registered()
        return not metadata.closed and not registered.issuperset(metadata.last_segment.ensemble)

    async def replicate(self, ledger_id: LedgerId) -> ReplicationOutcome:
        """Re-replicate a ledger.

        Raises ConflictError if a worker holds its lock or its writer continues without a lost bookie, and
        another BkctlError if it cannot be re-replicated.
        """
        if not await self._underreplication.lock(ledger_id, self._holder):
            name, _ = await self._underreplication.lock_holder(ledger_id) or ("a worker", 0)
            raise ConflictError(f"{name or 'a worker'} is re-replicating it")
        try:
            return await self._replicate(ledger_id)
        finally:
            try:
                await self._underreplication.unlock(ledger_id)
            except NoNodeError:
                pass

    async def _replicate(self, ledger_id: LedgerId) -> ReplicationOutcome:
        try:
            metadata = (await self._ledgers.read(ledger_id)).value
        except NoSuchLedgerOnMetadataServerError:
            await self._parts.bookie_check.settle(ledger_id)
            return ReplicationOutcome.GONE
        reject_unfinished_import(ledger_id, metadata)
        if not await self._mark(ledger_id, metadata):
            mark = await self._underreplication.read_marker(ledger_id)
            if mark is not None and mark.replicas:  # otherwise it stands for a placement violation
                await self._parts.bookie_check.settle(ledger_id)
            return ReplicationOutcome.WHOLE
        waited = False
        while wait_s := await self._replicator.replicate(ledger_id):
            if waited:
                raise ConflictError(
                    "its writer is still active, and replaces lost bookies itself when others are available"
                )
            await asyncio.sleep(wait_s + _TICK_S)
            waited = True
        return ReplicationOutcome.RESTORED

    async def _mark(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> bool:
        """Mark the ledger if it is under-replicated, and return whether it is."""
        found = await self._parts.checker.check(
            ledger_id, metadata, await self._parts.bookie_check.registered()
        )
        lacking = sorted({fragment.bookie_id for fragment in found.fragments})
        if lacking:
            await self._underreplication.add_missing(ledger_id, lacking, now_ms())
        return bool(lacking)


async def plan_replication(client: BookKeeper, ledger_ids: list[LedgerId]) -> ReplicationPlan:
    """Find the ledgers that may have to be closed. This changes nothing."""
    async with replication_components(client, ReplicationThrottle(0)) as parts:
        replicator = OnDemandReplicator(parts, socket.gethostname(), grace_s=0)
        at_once = ledgers_at_once(client.metadata, _LEDGERS_AT_ONCE)
        closing = await map_concurrently(replicator.may_close, ledger_ids, at_once)
        return ReplicationPlan(ledger_ids, [*compress(ledger_ids, closing)])


async def replicate_ledgers(
    client: BookKeeper,
    plan: ReplicationPlan,
    bytes_per_s: float,
    grace_s: float,
    on_ledger: OnReplicated | None,
    progress: ProgressCallback | None,
    *,
    ignore_space: bool = False,
) -> ReplicationResult:
    """Re-replicate a few ledgers at a time, and stop if the connection to the metadata store breaks."""
    outcomes: dict[LedgerId, ReplicationOutcome] = {}
    errors: dict[LedgerId, str] = {}
    async with replication_components(
        client, ReplicationThrottle(bytes_per_s), ignore_space=ignore_space
    ) as parts:
        await client.metadata.underreplication.prepare()
        replicator = OnDemandReplicator(parts, socket.gethostname(), grace_s=grace_s)
        budget = parts.fragment_replicator.budget
        contended: dict[LedgerId, Sequence[Shortage]] = {}
        with report_step(progress, "re-replicating", len(plan.ledgers)) as update:

            async def replicate(ledger_id: LedgerId) -> None:
                if budget.is_contended(contended.get(ledger_id, ())):
                    return
                outcome, error = await _attempt(replicator, ledger_id)
                if isinstance(error, NoSpaceError) and error.is_contended:
                    contended[ledger_id] = error.shortages
                    update(len(outcomes), f"ledger {ledger_id}: {error}")
                    return
                contended.pop(ledger_id, None)
                outcomes[ledger_id] = outcome
                if error is not None:
                    errors[ledger_id] = str(error)
                if on_ledger is not None:
                    on_ledger(ledger_id, outcome, error)
                update(len(outcomes), f"ledger {ledger_id}")

            async def replicate_all() -> None:
                await copy_by_urgency(client.metadata, replicate, plan.ledgers, _LEDGERS_AT_ONCE)
                while contended:
                    await asyncio.sleep(_SPACE_POLL_S)
                    await budget.refresh({each.bookie_id for some in contended.values() for each in some})
                    await for_each(replicate, [*contended], _LEDGERS_AT_ONCE)

            await SessionGuard(client.metadata.tree).run(replicate_all(), asyncio.Event())
    return ReplicationResult(outcomes, errors, [i for i in plan.ledgers if i not in outcomes])


async def _attempt(
    replicator: OnDemandReplicator, ledger_id: LedgerId
) -> tuple[ReplicationOutcome, BkctlError | None]:
    try:
        return await replicator.replicate(ledger_id), None
    except MetadataStoreError:
        raise
    except ConflictError as error:
        return ReplicationOutcome.BUSY, error
    except BkctlError as error:
        return ReplicationOutcome.FAILED, error
