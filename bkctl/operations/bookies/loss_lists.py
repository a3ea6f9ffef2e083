"""Plans and accepts the losses of several ledgers. The failure of one does not affect the others."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import TypeVar

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.worker.fragment_replicator import run_concurrently
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BadInputError, BkctlError
from bkctl.formats.loss_record import has_loss_record
from bkctl.operations.bookies.accept_loss import LedgerLoss, LossPlan, accept_loss, plan_loss_acceptance
from bkctl.operations.progress import Notice, Progress, ProgressCallback, report_step
from bkctl.types import BookieId, LedgerId

_LEDGERS_AT_ONCE = 8

T = TypeVar("T")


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
    named: set[BookieId] = set()
    recorded: set[LedgerId] = set()

    async def plan(ledger_id: LedgerId) -> LossPlan:
        metadata = (await client.metadata.ledgers.read(ledger_id)).value
        bookies = ledger_bookies(metadata)
        named.update(bookies)
        if has_loss_record(metadata):
            recorded.add(ledger_id)
        return await plan_loss_acceptance(client, ledger_id, lost_bookies.intersection(bookies), None)

    plans = await _for_each(ledger_ids, plan, "reading ledgers", progress)
    has_new_loss = any(isinstance(each, LossPlan) and each.loss for each in plans.values())
    is_repeated = recorded and not has_new_loss  # the earlier run may have replaced the lost bookies
    if named and not is_repeated and (unrelated := lost_bookies - named):
        raise BadInputError(f"none of the ledgers has a replica on {', '.join(sorted(unrelated))}")
    return plans


async def accept_losses(
    client: BookKeeper, plans: Mapping[LedgerId, LossPlan], progress: ProgressCallback
) -> dict[LedgerId, LedgerLoss | BkctlError]:
    """Return the recorded loss or the error of each ledger."""
    reported: set[Notice] = set()

    def report_once(event: Progress | Notice) -> None:
        if isinstance(event, Notice) and event not in reported:
            reported.add(event)
            progress(event)

    async def accept(ledger_id: LedgerId) -> LedgerLoss:
        return await accept_loss(client, plans[ledger_id], report_once)

    return await _for_each(plans, accept, "recording losses", progress)


async def _for_each(
    ledger_ids: Collection[LedgerId],
    operation: Callable[[LedgerId], Awaitable[T]],
    step: str,
    progress: ProgressCallback,
) -> dict[LedgerId, T | BkctlError]:
    results: dict[LedgerId, T | BkctlError] = {}
    remaining = iter(ledger_ids)
    with report_step(progress, step, len(ledger_ids)) as update:

        async def work() -> None:
            for ledger_id in remaining:
                try:
                    results[ledger_id] = await operation(ledger_id)
                except BkctlError as error:
                    results[ledger_id] = error
                update(len(results), f"{len(results):,} done")

        await run_concurrently(work() for _ in range(_LEDGERS_AT_ONCE))
    return {ledger_id: results[ledger_id] for ledger_id in ledger_ids}
