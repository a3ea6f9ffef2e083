"""Describes what depends on ledgers or on one bookie's data, for prompts and warnings."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_store
from bkctl.cli.operation_events import show_events
from bkctl.errors import BadInputError
from bkctl.operations.ledgers.impact import LedgerImpact, measure_impact
from bkctl.types import BookieId, LedgerId

if TYPE_CHECKING:
    from bkctl.operations.bookies.erasure import ErasureCheck


async def assess_impact(uri: str, ledger_ids: Sequence[LedgerId]) -> LedgerImpact:
    """Summarize the ledgers of the cluster at `uri`."""
    async with metadata_store(uri) as store:
        return await measure_impact(store, ledger_ids)


async def assess_replicas(
    uri: str, bookie_id: BookieId, directories: Sequence[Path] | None = None, *, reads: bool = False
) -> "ErasureCheck":
    """Determine what depends on a bookie's data, or on the data in `directories`.

    With `reads`, the other replicas are read instead of only listed.
    """
    from bkctl.client.factory import client_settings
    from bkctl.client.transport.handshake import credentials_of
    from bkctl.offline.stored_data import identify_data
    from bkctl.operations.bookies.erasure import check_directories, check_erasure
    from bkctl.quorum.stop_safety import Proof

    proof = Proof.READ if reads else Proof.LIST
    data = None if directories is None else identify_data(directories)
    async with metadata_store(uri) as store:
        try:
            credentials = credentials_of(client_settings())
        except BadInputError as error:  # a bookie that no ledger needs can still be formatted
            note(f"warning: cannot connect to the other bookies: {error}")
            credentials = None
        with show_events() as progress:
            if data is None:
                return await check_erasure(store, credentials, bookie_id, None, progress, proof)
            return await check_directories(store, credentials, bookie_id, data, progress, proof)


async def describe_ledgers(uri: str, bookie_id: BookieId) -> str:
    """Return the result of `assess_replicas` as clauses that continue a prompt."""
    return f"; {await assess_replicas(uri, bookie_id)}"
