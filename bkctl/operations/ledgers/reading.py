"""Opens a ledger for a command that reads it."""

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import LedgerReader, reject_unfinished_import
from bkctl.errors import ReadError
from bkctl.types import LedgerId


async def open_reader(
    client: BookKeeper, ledger_id: LedgerId, password: bytes | None, *, follows: bool = False
) -> LedgerReader:
    """Open a ledger without fencing it. If `password` is None, use the one in its metadata."""
    reader = await client.open_ledger_no_recovery(ledger_id, password, follows=follows)
    try:
        reject_unfinished_import(ledger_id, reader.metadata)
    except ReadError:
        await reader.close()
        raise
    return reader
