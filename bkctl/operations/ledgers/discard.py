"""Deletes the ledger of a failed write or import, so that no client takes it for a complete one."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from bkctl.errors import BadVersionError, BkctlError, NoSuchLedgerOnMetadataServerError
from bkctl.types import LedgerId, LedgerMetadata, MetadataState

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.writer import LedgerWriter


async def discard_ledger(
    client: "BookKeeper", ledger_id: LedgerId, is_disposable: Callable[[LedgerMetadata], bool]
) -> bool:
    """Delete a ledger by compare-and-set if its metadata is disposable, and return whether it is gone.

    This waits only briefly for the store, and raises no error, because its callers have already failed.
    """
    ledgers = client.metadata.ledgers

    async def delete() -> bool:
        while is_disposable((found := await ledgers.read(ledger_id)).value):
            with suppress(BadVersionError):
                await ledgers.delete(ledger_id, version=found.version)
                return True
        return False

    try:
        return await asyncio.wait_for(delete(), client.settings.add_timeout_ms / 1000)
    except (BkctlError, TimeoutError) as error:
        return isinstance(error, NoSuchLedgerOnMetadataServerError)


async def discard_if_empty(client: "BookKeeper", writer: "LedgerWriter") -> bool:
    """Stop a failed writer, and delete its ledger unless an entry was acknowledged or may be recovered."""

    def is_empty(found: LedgerMetadata) -> bool:
        has_no_entry = found.last_entry_id < 0 if found.closed else found.state is MetadataState.OPEN
        return has_no_entry and found.creator_token == writer.metadata.creator_token

    await writer.abort()
    return writer.last_add_confirmed < 0 and await discard_ledger(client, writer.ledger_id, is_empty)
