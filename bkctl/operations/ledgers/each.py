"""Runs an operation on several ledgers, so that the failure of one does not affect the others."""

from collections.abc import Awaitable, Callable, Collection

from bkctl.errors import BkctlError
from bkctl.operations.progress import Notice, Progress, ProgressCallback, report_step
from bkctl.runtime.tasks import for_each
from bkctl.types import LedgerId


async def for_each_ledger[T](
    ledger_ids: Collection[LedgerId],
    operation: Callable[[LedgerId, ProgressCallback], Awaitable[T]],
    step: str,
    progress: ProgressCallback,
    *,
    at_once: int,
) -> dict[LedgerId, T | BkctlError]:
    """Return the result or the error of each ledger, in the given order.

    `progress` receives each distinct notice once. It receives the operation's own progress if there is only
    one ledger, and otherwise the number of finished ledgers.
    """
    results: dict[LedgerId, T | BkctlError] = {}
    is_single = len(ledger_ids) == 1
    reported: set[Notice] = set()

    def forward(event: Progress | Notice) -> None:
        if isinstance(event, Notice) and event not in reported:
            reported.add(event)
            progress(event)
        elif isinstance(event, Progress) and is_single:
            progress(event)

    with report_step(None if is_single else progress, step, len(ledger_ids)) as update:

        async def run(ledger_id: LedgerId) -> None:
            try:
                results[ledger_id] = await operation(ledger_id, forward)
            except BkctlError as error:
                results[ledger_id] = error
            update(len(results), f"{len(results):,} done")

        await for_each(run, ledger_ids, at_once)
    return {ledger_id: results[ledger_id] for ledger_id in ledger_ids}
