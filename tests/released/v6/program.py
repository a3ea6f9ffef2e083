"""A program for what version 6 added to the library: python program.py METADATA_URI, on its store."""

import logging
import sys

from bkctl.operations import BlockingBookKeeperAdmin, DiskUse


def inspect_disk_use(admin: BlockingBookKeeperAdmin) -> None:
    (disk,) = admin.gc_status("one").disks
    assert isinstance(disk, DiskUse)
    assert disk.paths
    assert 0 < disk.free_bytes <= disk.total_bytes


def plan_to_decommission_two_bookies(admin: BlockingBookKeeperAdmin) -> None:
    plan = admin.plan_decommission("one", also_leaving=["many"])
    assert set(plan.also_leaving) == {"many"}


if __name__ == "__main__":
    logging.getLogger("bkctl").setLevel(logging.ERROR)  # the store's racks are uneven, which is a warning
    with BlockingBookKeeperAdmin(sys.argv[1]) as admin:
        inspect_disk_use(admin)
        plan_to_decommission_two_bookies(admin)
