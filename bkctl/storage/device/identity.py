"""Determines which directories are on the same device.

Partitions, logical volumes and subvolumes have their own `st_dev`, but wait in the queue of the disks below
them. Volumes whose disks only overlap count as separate devices.
"""

import os
from collections.abc import Hashable
from pathlib import Path

from bkctl.runtime.paths import path_exists
from bkctl.storage import mounts


def device_of(path: Path, sysfs: Path = Path("/sys")) -> Hashable:
    """Return a value that is equal for the directories of one device. Blocks."""
    try:
        device, zfs_pool = mounts.file_system_of(path, os.stat(path).st_dev)
    except OSError:  # opening the directory reports the error
        return path
    if zfs_pool:
        return zfs_pool
    block = sysfs / "dev/block" / f"{os.major(device)}:{os.minor(device)}"
    if (
        not os.major(device)
        and (mount := mounts.find_mount(path, mounts.read_mounts())).file_system == "btrfs"
    ):
        block = sysfs / "class/block" / os.path.basename(os.path.realpath(mount.source))
    try:
        return _disks_below(block)
    except OSError:  # there is no block device, or no sysfs
        return device


def _disks_below(block: Path) -> frozenset[str]:
    """Return the names of the whole disks that hold a block device of sysfs. Raises OSError."""
    block = block.resolve(strict=True)
    if path_exists(block / "partition"):
        block = block.parent
    return frozenset(
        [disk for lower in block.glob("slaves/*") for disk in _disks_below(lower)] or [block.name]
    )
