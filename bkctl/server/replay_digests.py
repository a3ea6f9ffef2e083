"""Verifies a possibly torn journal entry with the digest type and password in its ledger's metadata."""

import asyncio

from bkctl.errors import DigestMatchError, MetadataSerializationError, NoSuchLedgerOnMetadataServerError
from bkctl.formats.entry import Digester
from bkctl.formats.journal import JournalRecord
from bkctl.metadata.ledgers import LedgerManager
from bkctl.types import LedgerId


def check_digest(
    ledgers: LedgerManager, loop: asyncio.AbstractEventLoop, record: JournalRecord
) -> bool | None:
    """Implement `storage.journal.tail.DigestCheck` on the replaying thread. Raises MetadataStoreError."""
    try:
        metadata = (
            asyncio.run_coroutine_threadsafe(ledgers.read(LedgerId(record.ledger_id)), loop).result().value
        )
    except NoSuchLedgerOnMetadataServerError, MetadataSerializationError:
        return None
    if metadata.digest_type is None:  # metadata format 1
        return None
    try:
        Digester.of(metadata).open_entry(record.body, record.ledger_id, record.entry_id)
    except DigestMatchError:
        return False
    return True
