"""A program for what version 8 added to the library: python program.py METADATA_URI, on its store."""

import logging
import sys

from bkctl.client import BlockingBookKeeper
from bkctl.errors import BadInputError
from bkctl.operations import BlockingBookKeeperAdmin


def check_the_ledgers_of_a_bookie(client: BlockingBookKeeper, admin: BlockingBookKeeperAdmin) -> None:
    with client.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=2) as ledger:
        ledger.add(b"eight")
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
    with BlockingBookKeeper(sys.argv[1]) as client, BlockingBookKeeperAdmin(sys.argv[1]) as admin:
        check_the_ledgers_of_a_bookie(client, admin)
        reject_an_empty_selection(admin)
