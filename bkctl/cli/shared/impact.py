"""Describes what depends on ledgers or on one bookie's data, for prompts and warnings."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from bkctl.cli.context import metadata_store
from bkctl.cli.operation_events import show_events
from bkctl.operations.ledgers.impact import LedgerImpact, measure_impact
from bkctl.types import BookieId, LedgerId

if TYPE_CHECKING:
    from bkctl.operations.bookies.last_replicas import BookieReplicas


async def assess_impact(uri: str, ledger_ids: Sequence[LedgerId]) -> LedgerImpact:
    """Summarize the ledgers in a metadata session of its own."""
    async with metadata_store(uri) as store:
        return await measure_impact(store, ledger_ids)


async def assess_replicas(uri: str, bookie_id: BookieId, directories: Sequence[str] = ()) -> "BookieReplicas":
    """Determine what depends on a bookie's data. This reads the metadata of all ledgers.

    If the `directories` have a cookie, that decides whose data they hold.
    """
    from bkctl.offline.cookies import version_source
    from bkctl.operations.bookies.last_replicas import find_replicas, find_replicas_on_disk

    cookie = None
    for directory in directories:
        with suppress(OSError):  # a bad sector must not prevent a format
            cookie = cookie or version_source(directory).cookie
    async with metadata_store(uri) as store:
        with show_events() as progress:
            if cookie is not None:
                return await find_replicas_on_disk(store, cookie, progress)
            return await find_replicas(store, bookie_id, progress)


async def describe_ledgers(uri: str, bookie_id: BookieId) -> str:
    """Return the result of `assess_replicas` as clauses that continue a prompt."""
    return f"; {await assess_replicas(uri, bookie_id)}"
