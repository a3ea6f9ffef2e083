"""Keeps readers from taking a partly imported ledger for the whole one."""

from bkctl.errors import ReadError
from bkctl.formats.ledger_identity import IMPORTING_KEY
from bkctl.types import LedgerId, LedgerMetadata


def reject_unfinished_import(ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
    """Raise ReadError if an import has created the ledger and has not completed it."""
    if IMPORTING_KEY in metadata.custom_metadata:
        raise ReadError(
            f"ledger {ledger_id} may be incomplete, because its import has not finished; wait for"
            " 'bkctl ledger import', or run it again"
        )
