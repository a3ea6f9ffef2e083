"""Plans and accepts the losses of several ledgers. The failure of one does not affect the others."""

from collections.abc import Collection, Mapping

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reachability import require_bookies
from bkctl.config.security import admin_access
from bkctl.errors import BadInputError, BkctlError
from bkctl.formats.loss_record import has_loss_record
from bkctl.operations.bookies.accept_loss import (
    LedgerLoss,
    LossPlan,
    accept_loss,
    loss_components,
    plan_loss_acceptance,
)
from bkctl.operations.bookies.move_window import readers_at_once
from bkctl.operations.ledgers.each import for_each_ledger
from bkctl.operations.progress import ProgressCallback
from bkctl.types import BookieId, LedgerId

_LEDGERS_AT_ONCE = 8


async def plan_losses(
    client: BookKeeper,
    ledger_ids: Collection[LedgerId],
    lost_bookies: frozenset[BookieId],
    progress: ProgressCallback,
) -> dict[LedgerId, LossPlan | BkctlError]:
    """Return the plan or the error of each ledger.

    Raises BadInputError if none of the ledgers has a replica on one of `lost_bookies`, and RefusedError if
    the store has gone back in time.
    """
    await client.metadata.shards.require_current("cannot determine whether entries are lost")
    await require_bookies(client)
    named: set[BookieId] = set()
    recorded: set[LedgerId] = set()

    async def plan(ledger_id: LedgerId, events: ProgressCallback) -> LossPlan:
        metadata = (await client.metadata.ledgers.read(ledger_id)).value
        bookies = ledger_bookies(metadata)
        named.update(bookies)
        if has_loss_record(metadata):
            recorded.add(ledger_id)
        related = lost_bookies.intersection(bookies) if len(ledger_ids) > 1 else lost_bookies
        return await plan_loss_acceptance(
            client, ledger_id, related, events, admin_access(client.settings), parts
        )

    at_once = await readers_at_once(client.metadata, ledger_ids, _LEDGERS_AT_ONCE)
    async with loss_components(client) as parts:
        plans = await for_each_ledger(ledger_ids, plan, "reading ledgers", progress, at_once=at_once)
    has_new_loss = any(isinstance(each, LossPlan) and each.loss for each in plans.values())
    is_repeated = recorded and not has_new_loss  # the earlier run may have replaced the lost bookies
    if len(ledger_ids) > 1 and named and not is_repeated and (unrelated := lost_bookies - named):
        raise BadInputError(f"none of the ledgers has a replica on {', '.join(sorted(unrelated))}")
    return plans


async def accept_losses(
    client: BookKeeper, plans: Mapping[LedgerId, LossPlan], progress: ProgressCallback
) -> dict[LedgerId, LedgerLoss | BkctlError]:
    """Return the recorded loss or the error of each ledger."""

    async def accept(ledger_id: LedgerId, events: ProgressCallback) -> LedgerLoss:
        return await accept_loss(client, plans[ledger_id], events, parts)

    at_once = await readers_at_once(client.metadata, plans, _LEDGERS_AT_ONCE)
    async with loss_components(client) as parts:
        return await for_each_ledger(plans, accept, "recording losses", progress, at_once=at_once)
