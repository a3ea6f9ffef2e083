"""A program for what version 4 added to the library: python program.py METADATA_URI, with three bookies."""

import asyncio
import logging
import sys

from bkctl.client import BookKeeper
from bkctl.operations import BlockingBookKeeperAdmin, BookKeeperAdmin


async def write_and_list_events(uri: str) -> None:
    async with await BookKeeper.connect(uri, slow_bookie_ms=0) as bk:
        async with await bk.create_ledger() as ledger:
            await ledger.add(b"entry")
        admin = BookKeeperAdmin.from_client(bk)
        routine = await admin.list_events(ledgers=True)
        assert len(routine) > len(await admin.list_events(since_ms=1 << 60))


def query_status(uri: str) -> None:
    with BlockingBookKeeperAdmin(uri) as admin:
        assert "many" in [bookie.bookie_id for bookie in admin.list_bookies()]
        assert admin.autorecovery_status(scan=False).enabled
        assert not admin.gc_status("many").paused
        problems = admin.health(ledgers=False, mute="BOOKIE_LOST").problems
        assert "JOURNAL_STUCK" not in [problem.code for problem in problems]


if __name__ == "__main__":
    logging.getLogger("bkctl").setLevel(logging.ERROR)  # the store's racks are uneven, which is a warning
    asyncio.run(write_and_list_events(sys.argv[1]))
    query_status(sys.argv[1])
