"""A program for what version 3 added to the library: python program.py METADATA_URI, with three bookies."""

import asyncio
import logging
import os
import sys
import tempfile
from pathlib import Path

from bkctl.client import BookKeeper
from bkctl.operations import BlockingBookKeeperAdmin, BookKeeperAdmin


async def delete_and_undo(uri: str) -> int:
    async with await BookKeeper.connect(uri) as bk:
        async with await bk.create_ledger() as ledger:
            await ledger.add(b"important")
        admin = BookKeeperAdmin.from_client(bk)
        deletion = await admin.delete_ledgers(await admin.plan_ledger_deletion([ledger.ledger_id]))
        assert not (await admin.undo(await admin.plan_undo(deletion.undo_record))).blocked
        assert (await admin.verify_ledgers([ledger.ledger_id])).ok
        return ledger.ledger_id


def without_asyncio(uri: str, ledger_id: int, directory: Path) -> None:
    with BlockingBookKeeperAdmin(uri) as admin:
        backup = admin.backup_metadata(directory / "metadata.gz")
        assert backup.ledgers > 0
        assert backup.cookies >= 3
        admin.export_ledgers([ledger_id], directory / "ledgers.tar")
        assert (directory / "ledgers.tar").exists()
        assert [each.state for each in admin.list_directories("many")] == ["online", "online"]
        admin.start_scrub("many")
        assert admin.wait_for_scrub("many").corrupt_entries == 0


if __name__ == "__main__":
    logging.getLogger("bkctl").setLevel(logging.ERROR)  # the store's racks are uneven, which is a warning
    with tempfile.TemporaryDirectory() as name:
        os.environ["XDG_STATE_HOME"] = name  # for the undo records
        without_asyncio(sys.argv[1], asyncio.run(delete_and_undo(sys.argv[1])), Path(name))
