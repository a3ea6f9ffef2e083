"""What a bookie reports about the use of each file system, and its wording in commands and screens.

Field names are JSON keys and part of the recording format, so they must not change.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from bkctl.runtime.text import format_bytes, format_span

if TYPE_CHECKING:
    from bkctl.admin.v1 import admin_pb2 as pb


@dataclass(frozen=True, slots=True)
class DiskUse:
    """The use of one file system of a bookie. The sizes from `free_bytes` to `other_bytes` add up to it.

    Attributes:
        paths: The journal, ledger and index directories on it.
        total_bytes: Its size. With bkctl.sharedDisk, that is the bookie's files plus the free space.
        free_bytes: The space that the bookie can write to.
        live_bytes: The entries of the bookie's ledgers.
        garbage_bytes: The entries of the ledgers that the bookie has deleted, and superseded entries.
        moved_bytes: The replicas that the last search found to belong on other bookies.
        retained_bytes: The ledgers that are kept until `bkctl gc release`.
        journal_bytes: The journal files.
        index_bytes: The indexes.
        other_bytes: The files of other programs, the file system's own reserve, and `bkctl-reserve`.
        pressure: How urgently the bookie frees space, from 0 (on schedule) to 1 (the disk is nearly full).
        examined: False until the first collection since the start. Until then, all entries count as live.
        due_bytes: The part of the garbage that the next compactions free.
        due_in_ms: The time until these start; 0 while they run, and None if none is scheduled.
        obstacle: The kind of obstacle that keeps space from returning, or None: "error", "paused", "setting",
            "no space", "unverified replicas", "kept logs" or "corrupt logs". Later releases may add others.
        obstacle_text: Its cause and remedy.
        sufficient_settings: For the kind "setting", the values that together remove the obstacle.
    """

    paths: tuple[str, ...]
    total_bytes: int
    free_bytes: int
    live_bytes: int = 0
    garbage_bytes: int = 0
    moved_bytes: int = 0
    retained_bytes: int = 0
    journal_bytes: int = 0
    index_bytes: int = 0
    other_bytes: int = 0
    pressure: float = 0.0
    examined: bool = True
    due_bytes: int = 0
    due_in_ms: int | None = None
    obstacle: str | None = None
    obstacle_text: str | None = None
    sufficient_settings: Mapping[str, str] = field(default_factory=dict)


def decode_disks(status: "pb.GcStatus") -> tuple[DiskUse, ...]:
    """Return the file systems in a status. Earlier releases report none."""
    from bkctl.formats.disk_parts import PARTS

    return tuple(
        DiskUse(
            tuple(disk.paths),
            disk.total_bytes,
            **{f"{part}_bytes": getattr(disk, f"{part}_bytes") for part in PARTS},
            pressure=round(disk.pressure, 6),
            examined=disk.examined,
            due_bytes=disk.due_bytes,
            due_in_ms=None if disk.due_in_s < 0 else round(disk.due_in_s) * 1000,
            obstacle=disk.obstacle or None,
            obstacle_text=disk.obstacle_text or None,
            sufficient_settings=dict(sorted(disk.sufficient_settings.items())),
        )
        for disk in status.disks
    )


def used_parts(disk: DiskUse) -> dict[str, int]:
    """Return the size of each part that is not empty. Next to live data, the garbage is always included."""
    from bkctl.formats.disk_parts import PARTS

    sizes: dict[str, int] = {part: getattr(disk, f"{part}_bytes") for part in PARTS if part != "free"}
    shows_garbage = disk.live_bytes and disk.examined
    return {part: size for part, size in sizes.items() if size or (part == "garbage" and shows_garbage)}


def describe_outlook(disk: DiskUse) -> str:
    """Return when the garbage will be freed, or what blocks it. The text is empty if nothing is waiting."""
    if disk.obstacle_text:
        return disk.obstacle_text
    if disk.live_bytes and not disk.examined:
        return "garbage counts as live until the first collection; 'bkctl gc run' starts it now"
    if disk.due_in_ms:
        return f"a compaction frees {format_bytes(disk.due_bytes)} in {format_span(disk.due_in_ms)}"
    if disk.due_in_ms == 0:
        return f"a compaction is freeing {format_bytes(disk.due_bytes)}"
    if disk.garbage_bytes:
        return "the garbage is in mostly live entry logs, which are not worth compacting yet"
    return ""
