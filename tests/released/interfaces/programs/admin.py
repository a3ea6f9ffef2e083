"""Uses `bkctl.operations` as documented: python admin.py METADATA_URI, on the newest store."""

import asyncio
import logging
import os
import sys
import tempfile
from pathlib import Path

from bkctl.client import BlockingBookKeeper, BookKeeper
from bkctl.errors import BadInputError
from bkctl.operations import BlockingBookKeeperAdmin, BookKeeperAdmin, DiskUse

LABEL = {"program": b"admin"}


async def delete_and_undo(uri: str) -> int:
    async with await BookKeeper.connect(uri) as bk:
        async with await bk.create_ledger(custom_metadata=LABEL) as ledger:
            await ledger.add(b"important")
        admin = BookKeeperAdmin.from_client(bk)
        deletion = await admin.delete_ledgers(await admin.plan_ledger_deletion([ledger.ledger_id]))
        assert not (await admin.undo(await admin.plan_undo(deletion.undo_record))).blocked
        assert (await admin.verify_ledgers([ledger.ledger_id])).ok
        routine = await admin.list_events(ledgers=True)
        assert len(routine) > len(await admin.list_events(since_ms=1 << 60))
        return ledger.ledger_id


def back_up_and_scrub(admin: BlockingBookKeeperAdmin, ledger_id: int, directory: Path) -> None:
    backup = admin.backup_metadata(directory / "metadata.gz")
    assert backup.ledgers > 0
    assert backup.cookies >= 3
    admin.export_ledgers([ledger_id], directory / "ledgers.tar")
    assert (directory / "ledgers.tar").exists()
    assert [each.state for each in admin.list_directories("many")] == ["online", "online"]
    admin.start_scrub("many")
    assert admin.wait_for_scrub("many").corrupt_entries == 0


def query_status(admin: BlockingBookKeeperAdmin) -> None:
    assert "many" in [bookie.bookie_id for bookie in admin.list_bookies()]
    assert admin.autorecovery_status(scan=False).enabled
    assert not admin.gc_status("many").paused
    problems = admin.health(ledgers=False, mute="BOOKIE_LOST").problems
    assert "JOURNAL_STUCK" not in [problem.code for problem in problems]


def select_ledgers(admin: BlockingBookKeeperAdmin) -> None:
    assert admin.count_ledgers(custom_metadata=LABEL).count == 1
    assert admin.count_ledgers(custom_metadata=LABEL, older_than_ms=86_400_000).count == 0
    assert admin.autorecovery_status(scan=False).summary


def inspect_disk_use(admin: BlockingBookKeeperAdmin) -> None:
    (disk,) = admin.gc_status("one").disks
    assert isinstance(disk, DiskUse)
    assert disk.paths
    assert 0 < disk.free_bytes <= disk.total_bytes


def plan_to_decommission_two_bookies(admin: BlockingBookKeeperAdmin) -> None:
    plan = admin.plan_decommission("one", also_leaving=["many"])
    assert set(plan.also_leaving) == {"many"}


def check_the_ledgers_of_a_bookie(client: BlockingBookKeeper, admin: BlockingBookKeeperAdmin) -> None:
    with client.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=2) as ledger:
        ledger.add(b"entry")
    bookie = ledger.metadata.last_segment.ensemble[0]
    states = {check.ledger_id: check.state for check in admin.check_replication(bookie=bookie)}
    assert states[ledger.ledger_id] == "whole"
    assert admin.plan_decommission(bookie, keep_cookie=True).keep_cookie
    client.delete_ledger(ledger.ledger_id)


def reject_an_empty_selection(admin: BlockingBookKeeperAdmin) -> None:
    try:
        admin.plan_rolling_restart(bookies=[])
    except BadInputError:
        return
    raise AssertionError("an empty list has selected all bookies")


if __name__ == "__main__":
    logging.getLogger("bkctl").setLevel(logging.ERROR)  # the store's racks are uneven, which is a warning
    with tempfile.TemporaryDirectory() as name:
        os.environ["XDG_STATE_HOME"] = name  # for the undo records
        ledger_id = asyncio.run(delete_and_undo(sys.argv[1]))
        with BlockingBookKeeper(sys.argv[1]) as client, BlockingBookKeeperAdmin(sys.argv[1]) as admin:
            back_up_and_scrub(admin, ledger_id, Path(name))
            query_status(admin)
            select_ledgers(admin)
            inspect_disk_use(admin)
            plan_to_decommission_two_bookies(admin)
            check_the_ledgers_of_a_bookie(client, admin)
            reject_an_empty_selection(admin)
