"""Gives up the lost entries or the unknown end of one ledger, on an operator's decision.

`plan` finds the loss without changing anything. `apply` checks it again under the ledger's replication lock
and records it, unless it has become larger than the plan that the operator confirmed.
"""

import socket
from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from dataclasses import dataclass

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.components import ReplicationComponents, replication_components
from bkctl.autorecovery.worker.stray_replicas import adopt_stray_replica
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import reject_unfinished_import
from bkctl.config.security import AccessSettings
from bkctl.errors import BadInputError, BkctlError, ConflictError, DataUnknownError, NoNodeError, RefusedError
from bkctl.formats.entry_set import EntrySet, step_of
from bkctl.formats.ledger_metadata import is_same_ledger
from bkctl.formats.loss_record import LossRecord, has_loss_record
from bkctl.operations.bookies.control import call_own_bookie
from bkctl.operations.bookies.evacuation import closed_fragments_on
from bkctl.operations.bookies.lost_ends import LedgerEnd, LedgerEndFinder
from bkctl.operations.bookies.replicate import OnDemandReplicator
from bkctl.operations.progress import ProgressCallback, notify, report_step, warn
from bkctl.replicas.lost_entries import (
    bookies_holding,
    bookies_that_may_return,
    bookies_with_offline_directory,
    find_unreadable,
)
from bkctl.replicas.parts import bookies_with_parts, plan_rescue
from bkctl.runtime.advice import Command, quote
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, LedgerId, LedgerMetadata


@dataclass(frozen=True, slots=True)
class LedgerLoss:
    """What a ledger has lost, apart from losses that were accepted earlier. It is false if that is nothing.

    Attributes:
        metadata: The ledger's metadata, closed at the end that it has or would get.
        entries: The entries that have no intact replica.
        end: Where the ledger is closed, if its true end is unknown.
    """

    metadata: LedgerMetadata
    entries: EntrySet
    end: LedgerEnd | None

    def __bool__(self) -> bool:
        return bool(self.entries) or self.end is not None


@dataclass(frozen=True, slots=True)
class LossPlan:
    """The loss of one ledger, for an operator to accept.

    Attributes:
        ledger_id: The ledger.
        loss: The entries and the unknown end that would be given up.
        lost_bookies: The bookies whose replicas the operator has declared permanently lost.
    """

    ledger_id: LedgerId
    loss: LedgerLoss
    lost_bookies: frozenset[BookieId]


class LossAcceptance:
    """Accepts the loss of one ledger.

    A bookie that is merely down may return with its data, so its replicas count as lost only if it is among
    `lost_bookies` or has no cookie. The same holds for a directory that is offline.
    """

    def __init__(
        self,
        parts: ReplicationComponents,
        ledger_id: LedgerId,
        *,
        holder: str,
        lost_bookies: Collection[BookieId] = (),
        access: AccessSettings | None = None,
    ) -> None:
        self._access = access
        self._client = parts.client
        self._store = parts.client.metadata
        self._bookie_check = parts.bookie_check
        self._ends = LedgerEndFinder(parts.client, parts.bookie_check)
        self._ledger_id = ledger_id
        self._holder = holder
        self._lost_bookies = frozenset(lost_bookies)

    async def plan(self, on_read: Callable[[int], None] = lambda count: None) -> LedgerLoss:
        """Read the whole ledger and return its loss.

        Raises:
            RefusedError: A bookie that is down or an offline directory may have the entries, or a normal
                recovery must come first.
            BookKeeperError: A registered bookie does not respond.
        """
        metadata = (await self._store.ledgers.read(self._ledger_id)).value
        reject_unfinished_import(self._ledger_id, metadata)
        unrelated = self._lost_bookies - ledger_bookies(metadata)
        if unrelated and not has_loss_record(metadata):  # an earlier run may have replaced those bookies
            raise BadInputError(f"ledger {self._ledger_id} has no replica on {', '.join(sorted(unrelated))}")
        registered = await self._registered(metadata)
        end = None if metadata.closed else await self._ends.examine(self._ledger_id, metadata, registered)
        closed = metadata if end is None else end.applied_to(metadata)
        everything = EntrySet.of_ranges(step_of(metadata), [(0, closed.last_entry_id)])
        loss = await self._loss(closed, registered, everything, end if end and end.unknown else None, on_read)
        if loss and not metadata.closed and loss.end is None:
            raise RefusedError(
                f"ledger {self._ledger_id} has lost {loss.entries}, but it is not closed and its end can be "
                f"recovered; run '{Command('ledger recover', self._ledger_id)}' first"
            )
        if loss and metadata.digest_type is None:  # as in format 1, which cannot record a loss either
            raise RefusedError(
                f"ledger {self._ledger_id} cannot be read completely with CRC32, but may be intact,"
                " because its metadata names no digest type; check it with the application that wrote it"
            )
        return loss

    async def apply(self, planned: LedgerLoss) -> LedgerLoss:
        """Record the planned loss, and close the ledger if its end is unknown. Return what was recorded.

        Entries that an interrupted copy has left on another bookie are kept.

        Raises ConflictError or MetadataVersionError if the ledger is locked or has changed since the plan.
        """
        marks = self._store.underreplication
        if not await marks.lock(self._ledger_id, self._holder):
            raise ConflictError(f"ledger {self._ledger_id} is being re-replicated; try again in a moment")
        try:
            return await self._apply(planned)
        finally:
            with suppress(NoNodeError):
                await marks.unlock(self._ledger_id)

    async def _apply(self, planned: LedgerLoss) -> LedgerLoss:
        found, end = await self._store.ledgers.read(self._ledger_id), None
        is_same = is_same_ledger(found.value, planned.metadata)
        changed = ConflictError(f"ledger {self._ledger_id} has changed since it was examined; try again")
        if not is_same or found.value.closed != (planned.end is None):
            raise changed
        registered = await self._registered(found.value)
        closed, wanted = found.value, planned.entries
        if planned.end is not None:
            await self._require_lost(found.value.last_segment.ensemble, registered)
            found, end = await self._ends.fence(self._ledger_id, found, registered)
            confirmed = planned.end
            if (
                not end.unknown
                or end.last_entry_id < confirmed.last_entry_id
                or end.discarded > confirmed.discarded
            ):
                raise changed
            closed = end.applied_to(found.value)
            wanted |= EntrySet.of_ranges(wanted.step, [(confirmed.last_entry_id + 1, end.last_entry_id)])
        loss = await self._loss(closed, registered, wanted, end)
        if loss.entries - planned.entries:
            raise changed
        await self._require_no_stray(loss)
        if loss:
            closed, lost = await plan_rescue(self._client, self._ledger_id, closed, registered, loss.entries)
            loss = LedgerLoss(closed, lost, end)
            record = LossRecord.of(closed).with_entries(lost, now_ms())
            record = record if end is None else record.with_end(now_ms())
            await self._store.ledgers.write(self._ledger_id, record.stored_in(closed), found.version)
        return loss

    async def _require_no_stray(self, loss: LedgerLoss) -> None:
        """Raise an error if another bookie has the entries.

        After a metadata restore, the entries may be on a bookie that they moved to after the backup.
        """
        for fragment in closed_fragments_on(
            loss.metadata, frozenset(bookies_holding(loss.metadata, loss.entries))
        ):
            if fragment.entries & loss.entries and await adopt_stray_replica(
                self._client, self._bookie_check, self._ledger_id, fragment
            ):
                raise ConflictError(
                    f"nothing was given up: another bookie had the replicas that {fragment.bookie_id} lacks,"
                    f" and ledger {self._ledger_id} now names it; run the command again to check the rest"
                )

    async def _registered(self, metadata: LedgerMetadata) -> frozenset[BookieId]:
        if not (registered := await self._ends.registered(ledger_bookies(metadata))):
            raise RefusedError("no bookie is registered, so a loss cannot be established; start the bookies")
        return registered

    async def _loss(
        self,
        closed: LedgerMetadata,
        registered: frozenset[BookieId],
        among: EntrySet,
        end: LedgerEnd | None,
        on_read: Callable[[int], None] = lambda count: None,
    ) -> LedgerLoss:
        wanted = among - LossRecord.of(closed).entries
        lost = (
            await find_unreadable(self._client, self._ledger_id, closed, registered, wanted, on_read)
        ).entries
        await self._require_lost(
            {*bookies_holding(closed, lost), *(closed.last_segment.ensemble if end else ())}, registered
        )
        return LedgerLoss(closed, lost, end)

    async def _require_lost(self, holders: Collection[BookieId], registered: frozenset[BookieId]) -> None:
        if down := await bookies_that_may_return(self._store, set(holders) - self._lost_bookies, registered):
            options = " ".join(f"--lost-bookie {quote(bookie_id)}" for bookie_id in down)
            raise RefusedError(
                f"the missing entries of ledger {self._ledger_id} may be on a bookie that is down:"
                f" {', '.join(down)}; start it, or add {options} if its data is permanently lost"
            )
        running = registered.intersection(holders) - self._lost_bookies
        if offline := await bookies_with_offline_directory(self._client, self._ledger_id, running):
            names = [await self._name_directory(bookie_id) for bookie_id in offline]
            options = " ".join(f"--lost-bookie {quote(bookie_id)}" for bookie_id in offline)
            raise RefusedError(
                f"the missing entries of ledger {self._ledger_id} may be in a directory that is offline: "
                f"{', '.join(names)}; run '{Command('disk online')}' with --keep-data or with a new disk, "
                f"or add {options} if its data is permanently lost"
            )

    async def _name_directory(self, bookie_id: BookieId) -> str:
        try:
            found = await call_own_bookie(
                self._store, bookie_id, lambda admin: admin.ledger_directories(), self._access
            )
        except BkctlError:
            return f"one on {bookie_id} (see '{Command('disk list')}')"
        return f"{found[self._ledger_id % len(found)].path} on {bookie_id}"


def loss_components(
    client: BookKeeper, shared: ReplicationComponents | None = None
) -> AbstractAsyncContextManager[ReplicationComponents]:
    """Return the components that several ledgers share, or else new ones with their own connections."""
    return replication_components(client, ReplicationThrottle(0)) if shared is None else nullcontext(shared)


async def plan_loss_acceptance(
    client: BookKeeper,
    ledger_id: LedgerId,
    lost_bookies: frozenset[BookieId],
    progress: ProgressCallback | None,
    access: AccessSettings | None = None,
    shared: ReplicationComponents | None = None,
) -> LossPlan:
    """Read the whole ledger and find its loss. Raises as `LossAcceptance.plan`."""
    async with loss_components(client, shared) as parts:
        with report_step(progress, f"reading ledger {ledger_id}", None) as update:
            total = 0

            def on_read(count: int) -> None:
                nonlocal total
                total += count
                update(total, count_of(total, "entry"))

            acceptance = LossAcceptance(
                parts, ledger_id, holder=socket.gethostname(), lost_bookies=lost_bookies, access=access
            )
            plan = LossPlan(ledger_id, await acceptance.plan(on_read), lost_bookies)
        if plan.loss.entries:
            await _report_parts(client, plan, await parts.bookie_check.registered(), progress)
        return plan


async def _report_parts(
    client: BookKeeper, plan: LossPlan, registered: frozenset[BookieId], progress: ProgressCallback | None
) -> None:
    """Report which of the planned entries may survive in the parts of interrupted copies."""
    ledger_id, loss = plan.ledger_id, plan.loss
    rescue = await plan_rescue(client, ledger_id, loss.metadata, registered, loss.entries)
    if saved := loss.entries - rescue.lost:
        notify(
            progress,
            f"ledger {ledger_id}: of the lost entries, accepting the loss restores {saved} from an"
            f" interrupted copy, so it gives up only {rescue.lost.count:,}",
        )
    parts = await bookies_with_parts(client, ledger_id, loss.metadata) if rescue.lost else {}
    holders = [bookie_id for bookie_id, is_usable in parts.items() if is_usable]
    for bookie_id in sorted(parts.keys() - holders):
        warn(
            progress,
            f"ledger {ledger_id}: the interrupted copy on {bookie_id} is not used, because it may include"
            " entries of an earlier ledger with this id; inspect them there before you accept the loss",
        )
    for bookie_id in await bookies_that_may_return(client.metadata, holders, registered):
        warn(
            progress,
            f"ledger {ledger_id}: {bookie_id} is down, and may have some of the lost entries from an"
            " interrupted copy; start it first to keep them",
        )


async def accept_loss(
    client: BookKeeper,
    plan: LossPlan,
    progress: ProgressCallback | None,
    shared: ReplicationComponents | None = None,
) -> LedgerLoss:
    """Record the planned loss, and then try to re-replicate the other entries."""
    if not plan.loss:
        return plan.loss
    ledger_id, holder = plan.ledger_id, socket.gethostname()
    async with loss_components(client, shared) as parts:
        await client.metadata.underreplication.prepare()
        acceptance = LossAcceptance(parts, ledger_id, holder=holder, lost_bookies=plan.lost_bookies)
        loss = await acceptance.apply(plan.loss)
        try:
            with report_step(progress, "re-replicating the other entries", None):
                await OnDemandReplicator(parts, holder, grace_s=0).replicate(ledger_id)
        except DataUnknownError:
            notify(
                progress,
                "a bookie that lost data copies its entries back by itself, within about five minutes",
            )
        except BkctlError as error:
            notify(
                progress,
                f"the loss is recorded, but the other entries are still under-replicated: {error}; to "
                f"retry: {Command('autorecovery replicate', ledger_id)}",
            )
    return loss
