"""Generates the disks of a bookie, with its directories, thresholds and reserves."""

import random
from dataclasses import dataclass
from pathlib import Path

from tests.support.small_disks import MIB, Volume


@dataclass
class Layout:
    """The volumes to mount, the settings that use them, and the number of ledger directories."""

    volumes: list[Volume]
    settings: dict[str, str]
    directories: int


def generate_layout(seed: int, home: Path, room_bytes: int) -> Layout:
    """Return a layout in which each ledger directory has room for one to three times `room_bytes`."""
    chance = random.Random(seed)
    threshold = round(chance.uniform(0.6, 0.98), 2)
    reserve_bytes = chance.choice((4 * MIB, room_bytes))
    disks = [chance.randrange(3) for _ in range(chance.randint(1, 3))]
    journal, index = chance.choice((disks[0], "journal")), chance.choice((None, None, disks[-1], "index"))
    volumes = [Volume(home / name, 4 * room_bytes) for name in ("journal", "index")]
    for disk in sorted({*disks}):
        total_bytes = int(disks.count(disk) * room_bytes * chance.uniform(6, 9))
        free_bytes = max((1 - threshold) * total_bytes, disks.count(disk) * reserve_bytes)
        free_bytes += disks.count(disk) * room_bytes * chance.uniform(2 if disk == journal else 1, 3)
        volumes.append(Volume(home / str(disk), total_bytes, total_bytes - int(free_bytes)))
    settings = {
        "ledgerDirectories": ",".join(f"{home}/{disk}/ledgers-{n}" for n, disk in enumerate(disks)),
        "journalDirectories": f"{home}/{journal}/journal",
        "diskUsageThreshold": str(threshold),
        "diskUsageWarnThreshold": str(threshold),
        "readOnlyModeOnAnyDiskFullEnabled": chance.choice(("true", "true", "false")),
        "dbStorage_writeCacheMaxSizeMb": "4",
        "journalPreAllocSizeMB": "1",
        "minUsableSizeForIndexFileCreation": str(MIB),
        "bkctl.queuedAddBytesMax": str(MIB),
        "bkctl.ledgerReserveBytes": str(reserve_bytes),
    }
    if journal == "journal":
        settings["bkctl.journalPieceBytesMin"] = "0"
    if index is not None:
        settings["indexDirectories"] = ",".join(f"{home}/{index}/index-{n}" for n in range(len(disks)))
    return Layout(volumes, settings, len(disks))
