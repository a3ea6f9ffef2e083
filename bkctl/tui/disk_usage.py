"""Finds the directory that limits a bookie. An average over its disks would hide the one that is full."""

from collections.abc import Iterable
from typing import NamedTuple

from bkctl.monitoring.snapshot import Bookie, Directory

OUT_OF_SERVICE = ("failed", "offline")  # states of a directory


class Usage(NamedTuple):
    """The usage of a directory. One that the bookie considers full orders above all others."""

    full: bool
    ratio: float


def used_ratio(directory: Directory) -> float | None:
    total, free = directory.total_bytes, directory.free_bytes
    return None if not total or free is None else 1 - free / total


def fullest(bookies: Iterable[Bookie]) -> Usage | None:
    """Return the usage of the fullest directory in service, or a bookie's total if it reports none."""
    found = []
    for bookie in bookies:
        statistics = bookie.current_statistics
        usages = [
            Usage(directory.state == "ro", ratio)
            for directory in (() if statistics is None else statistics.directories)
            if directory.state not in OUT_OF_SERVICE and (ratio := used_ratio(directory)) is not None
        ]
        if not usages and bookie.space.value is not None:
            usages = [Usage(False, bookie.space.value.used_ratio)]
        found += usages
    return max(found, default=None)
