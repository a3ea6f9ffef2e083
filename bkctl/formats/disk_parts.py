"""The parts into which a bookie divides each file system, in its gRPC messages and its metrics.

Field names are JSON keys and part of the recording format, so they must not change.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

PARTS = ("live", "garbage", "moved", "retained", "journal", "index", "other", "free")
"""They add up to its size. Each has a field `NAME_bytes`."""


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
            "no space", "unverified replicas", "kept logs", "corrupt logs" or "paused deletions". Later
            releases may add others.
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
