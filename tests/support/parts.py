"""Leaves what an interrupted copy would, without depending on the moment of a kill."""

import asyncio
from pathlib import Path

from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.formats.entry import Digester
from bkctl.types import BookieId, EntryId, LedgerId
from tests.support.timeouts import connect_client

LINES = b"".join(b"<entry %d>" % number + b"." * 4000 + b"\n" for number in range(400))


def leave_part(uri: str, ledger_id: int, source: str, target: str, count: int) -> None:
    """Copy the first entries of a ledger, without changing its metadata."""

    async def copy(ledger_id: LedgerId) -> None:
        async with await connect_client(uri) as client:
            key = Digester.of((await client.metadata.ledgers.read(ledger_id)).value).master_key
            channel = client.pool.channel(BookieId(source))
            bodies = {EntryId(n): await channel.read_entry(ledger_id, n) for n in range(count)}
            copier = EntryCopier(client.pool, client.chooser, client.settings)
            assert await copier.store(BookieId(target), ledger_id, key, bodies) is None

    asyncio.run(copy(LedgerId(ledger_id)))


def journaled_lines(home: Path) -> int:
    """Return how many adds of `LINES` the journal of a running bookie has."""
    return sum(path.read_bytes().count(b"<entry ") for path in home.rglob("*.txn"))
