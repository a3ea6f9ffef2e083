"""Reads the end of a broker's open ledgers, and the latest positions of a cursor, without fencing."""

import asyncio

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import LedgerReader
from bkctl.errors import BookKeeperError, ReadError
from bkctl.formats.entry import Digester
from bkctl.pulsar.managed_ledgers import CursorProgress, decode_progress
from bkctl.pulsar.unknown_metadata import UnknownHandler, decode_known
from bkctl.quorum.lac import Coverage, LacCoverage
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId


async def last_stored(client: BookKeeper, ledger_id: int) -> int:
    """Return the last stored entry, whether or not it is confirmed, or -1 if there is none.

    Raises BkctlError.
    """
    async with await _open_reader(client, ledger_id) as reader:
        last = reader.last_add_confirmed
        return last if reader.closed else max(last, await _last_stored(client, reader))


async def newest_positions(
    client: BookKeeper, ledger_id: int, on_unknown: UnknownHandler
) -> list[CursorProgress]:
    """Return a cursor's last confirmed position and all later ones, oldest first.

    Unconfirmed entries are included because the broker relies on an entry as soon as it is acknowledged,
    whereas the next entry, which advances the LAC, may come much later. The list is empty if the ledger has
    no entries. Raises BkctlError, which never implies that there is no position.
    """
    async with await _open_reader(client, ledger_id) as reader:
        last = confirmed = reader.last_add_confirmed
        if not reader.closed:
            last = max(last, await _last_stored(client, reader))
        ids = map(EntryId, range(max(0, confirmed), last + 1))
        entries = [entry for each in ids for entry in await reader.read_unconfirmed(each, each)]
    source = f"a position in cursor ledger {ledger_id}"
    return [decode_known(decode_progress, entry.payload, source, on_unknown) for entry in entries]


async def _last_stored(client: BookKeeper, reader: LedgerReader) -> EntryId:
    """Return the highest entry on any responding bookie, if the responses cover every ack quorum."""
    metadata, ledger_id = reader.metadata, reader.ledger_id
    digester, coverage = Digester.of(metadata), LacCoverage(RoundRobinSchedule.of(metadata))

    async def query(index: int, bookie_id: BookieId) -> None:
        try:
            _, last_entry = await client.pool.channel(bookie_id).read_lac(ledger_id)
            entry_id = digester.open_last_entry(last_entry, ledger_id).entry_id if last_entry else -1
            coverage.record_response(BookieIndex(index), EntryId(entry_id))
        except BookKeeperError as error:
            coverage.failed(BookieIndex(index), error)

    await asyncio.gather(*(query(*each) for each in enumerate(metadata.last_segment.ensemble)))
    if coverage.state is not Coverage.COVERED:
        raise coverage.error or ReadError(
            f"ledger {ledger_id}: too few bookies responded to determine its end"
        )
    return coverage.last_add_confirmed


async def _open_reader(client: BookKeeper, ledger_id: int) -> LedgerReader:
    metadata = (await client.metadata.ledgers.read(LedgerId(ledger_id))).value
    return await client.open_ledger_no_recovery(LedgerId(ledger_id), metadata.password or b"")
