"""Describes the use of a bookie's disks on a terminal, for `gc status` and `bookie show`."""

from collections.abc import Iterator

from bkctl.cli.description import Fields, Highlighted, Line
from bkctl.cli.render import Row
from bkctl.formats.disk_parts import DiskUse
from bkctl.monitoring.disk_use import describe_outlook, used_parts
from bkctl.runtime.text import format_bytes


def disks_of(row: Row) -> list[DiskUse]:
    """Return the disks in a row. Apache bookies and earlier releases report none."""
    return [DiskUse(**each) for each in row.get("disks") or ()]


def disk_fields(row: Row) -> Fields:
    """Return a field for each disk in a row."""
    return [("disk", list(_lines(disk))) for disk in disks_of(row)]


def _lines(disk: DiskUse) -> Iterator[Line]:
    yield from disk.paths
    for part, size_bytes in (*used_parts(disk).items(), ("free", disk.free_bytes)):
        yield f"  {part:8} {format_bytes(size_bytes):>10} {size_bytes / disk.total_bytes:6.1%}"
    if disk.obstacle_text:
        yield Highlighted(f"blocked: {disk.obstacle_text}", {"blocked:": "amber"})
    elif outlook := describe_outlook(disk):
        yield outlook
