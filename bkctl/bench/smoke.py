"""Writes a ledger, reads it back and deletes it."""

import time
from typing import TYPE_CHECKING, Any

from bkctl.bench.load import iso_now, replication
from bkctl.bench.scratch import scratch_ledgers
from bkctl.errors import CorruptDataError
from bkctl.operations.ledgers.create import NewLedger
from bkctl.operations.progress import ProgressCallback
from bkctl.runtime.text import count_of
from bkctl.types import EntryId

if TYPE_CHECKING:
    from bkctl.client.reader import LedgerReader

PAYLOAD = bytes(65 + i % 26 for i in range(100))
_AT_ONCE = 1000  # entries


async def run_smoke_test(
    uri: str, wanted: NewLedger, entries: int, *, progress: ProgressCallback | None = None
) -> dict[str, Any]:
    """Write, close, read and delete a ledger.

    Raises CorruptDataError if the entries read differ from those written, and the client's errors.
    """
    from bkctl.client.bookkeeper import BookKeeper

    started_at = iso_now()
    async with (
        await BookKeeper.connect(uri) as client,
        scratch_ledgers(client, wanted, 1, progress=progress) as (writer,),
    ):
        began = time.monotonic()
        for first in range(0, entries, _AT_ONCE):
            await writer.append_many([PAYLOAD] * min(_AT_ONCE, entries - first))
        await writer.close()
        written = time.monotonic()
        async with await client.open_ledger(writer.ledger_id) as reader:
            await _compare(reader, entries)
        return {
            "ledger_id": writer.ledger_id,
            "entries": entries,
            "last_entry_id": entries - 1,
            "write_seconds": round(written - began, 3),
            "read_seconds": round(time.monotonic() - written, 3),
            **replication(writer.metadata),
            "started_at": started_at,
        }


async def _compare(reader: "LedgerReader", entries: int) -> None:
    if reader.last_add_confirmed != entries - 1:
        raise CorruptDataError(
            f"ledger {reader.ledger_id} ends with entry {reader.last_add_confirmed};"
            f" {count_of(entries, 'entry was', 'entries were')} written"
        )
    async for entry in reader.entries(EntryId(0), EntryId(entries - 1)):
        if entry.payload != PAYLOAD:
            raise CorruptDataError(
                f"ledger {reader.ledger_id}: entry {entry.entry_id} is not what was written"
            )
