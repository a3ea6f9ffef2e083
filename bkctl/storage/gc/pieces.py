"""Divides a sealed entry log into pieces, and chooses the hole fillers that replace the dead ones.

A *piece* is a run of adjacent records with one owner, together with the padding before them. It starts and
ends where a scan of the log passes, and a filler consists of whole pieces. Any subset of new fillers thus
leaves a log that can be scanned.
"""

import math
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from bkctl.formats import entry_log as fmt
from bkctl.formats.entry_log import Read
from bkctl.formats.journal import SECTOR_BYTES
from bkctl.storage.device.model import DeviceModel
from bkctl.storage.gc.records import Records

BLOCK_BYTES = 4096
HOLE_BYTES_MIN = 32 << 10  # a hole costs two scattered writes
_SLOW_HOLE_BYTES_MIN = 192 << 10  # the fragments of smaller ones would use up a cloud volume's IOPS
_SEEK_S_MIN = 0.006  # holes of any size would slow down a hard disk severalfold
_PIECE_BYTES_MAX = 1 << 20  # unless it is one record; several must fit into a filler
DEAD, PUNCHED = -1, -2  # the owners that are no ledgers

PIECE = np.dtype([("start", np.int32), ("end", np.int32), ("owner", np.int64)])
type Pieces = NDArray[np.void]


class Filler(NamedTuple):
    """A hole filler. `new_bytes` is the part of its hole that is not a hole yet."""

    start: int
    end: int
    new_bytes: int


class PieceFinder:
    """Collects the pieces of a log whose entries end at `end`, from all batches of its scan."""

    def __init__(self, read: Read, end: int) -> None:
        self._read = read
        self._end = end
        self._position = fmt.FIRST_POSITION
        self._parts: list[Pieces] = []
        _, following, is_hole = next(fmt.scan_fillers(read, self._position, end), (0, 0, True))
        if not is_hole:  # readers recognize a former journal and a direct I/O log by this filler
            self._position = following

    def add(self, records: Records, is_alive: NDArray[np.bool_]) -> None:
        starts, ends = records.positions - fmt.SIZE_BYTES, records.positions + records.sizes
        previous, self._position = np.append(self._position, ends[:-1]), int(ends[-1])
        is_padding = starts - previous < HOLE_BYTES_MIN
        for start, end in zip(previous[~is_padding].tolist(), starts[~is_padding].tolist(), strict=True):
            self._add_fillers(start, end)
        starts, owners = np.where(is_padding, previous, starts), np.where(is_alive, records.ledger_ids, DEAD)
        self._parts.append(pieces_of(starts, ends, owners))

    def finish(self) -> Pieces:
        """Return the pieces in file order."""
        self._add_fillers(self._position, self._end)
        return _in_order(*self._parts)

    def _add_fillers(self, start: int, end: int) -> None:
        found = fmt.scan_fillers(self._read, start, end)
        rows = ((*span, PUNCHED if is_hole else DEAD) for *span, is_hole in found)
        self._parts.append(np.fromiter(rows, PIECE))


def pieces_of(starts: NDArray[np.int64], ends: NDArray[np.int64], owners: NDArray[np.int64]) -> Pieces:
    """Join ascending records into pieces.

    If these are smaller than a block on average, such ones are omitted to save memory, and get no hole.
    """
    is_first = np.ones(len(starts) + 1, np.bool_)
    is_first[1:-1] = (owners[1:] != owners[:-1]) | (starts[1:] != ends[:-1])
    is_first[1:-1] |= ends[1:] // _PIECE_BYTES_MAX != starts[:-1] // _PIECE_BYTES_MAX
    firsts = np.flatnonzero(is_first[:-1])
    is_first[firsts[~holds_head(starts[firsts])] + 1] = True  # so that a filler can start at the next record
    bounds = np.flatnonzero(is_first)
    pieces = np.empty(len(bounds) - 1, PIECE)
    pieces["start"], pieces["end"] = starts[bounds[:-1]], ends[bounds[1:] - 1]
    pieces["owner"] = owners[bounds[:-1]]
    if len(pieces) > 2 + (ends[-1] - starts[0]) // BLOCK_BYTES:
        pieces = pieces[pieces["end"] - pieces["start"] >= BLOCK_BYTES]
    return pieces


def _in_order(*parts: Pieces) -> Pieces:
    pieces = np.concatenate(parts)
    return pieces[pieces["start"].argsort()]


def holds_head(starts: NDArray[np.int64] | NDArray[np.int32]) -> NDArray[np.bool_]:
    """Return where the head of a filler would lie within one sector, so that no power loss can tear it."""
    return starts % SECTOR_BYTES + fmt.HOLE_HEAD.size <= SECTOR_BYTES


def hole_of(start: int, end: int) -> tuple[int, int]:
    """Return the offset and size of the range to punch in a filler.

    It begins directly after the head, because a stale location must not find a record that is partly zeros.
    """
    first = start + fmt.HOLE_HEAD.size
    return first, max(0, end - end % BLOCK_BYTES - first)


def freed_bytes(start: int, end: int) -> int:
    """Return the size of the blocks that the hole of a filler frees."""
    return hole_of(start, end)[1] // BLOCK_BYTES * BLOCK_BYTES


def punched_spans(pieces: Pieces) -> list[tuple[int, int]]:
    """Return the start and end of each filler that has its hole."""
    spans: list[tuple[int, int]] = pieces[pieces["owner"] == PUNCHED][["start", "end"]].tolist()
    return spans


def filler_bytes(pieces: Pieces) -> int:
    """Return the size of all hole fillers."""
    return sum(end - start for start, end in punched_spans(pieces))


def hole_bytes_min(model: DeviceModel) -> float:
    """Return the smallest hole that suits a device, whose later logs will consist of such fragments."""
    if model.is_fast:
        return HOLE_BYTES_MIN
    return _SLOW_HOLE_BYTES_MIN if model.operation_s < _SEEK_S_MIN else math.inf


def plan_fillers(pieces: Pieces, bytes_min: float, *, repeats: bool = False) -> list[Filler]:
    """Return the fillers whose holes have `bytes_min`, and free enough. `repeats` includes the existing ones.

    They absorb adjacent holes, which frees the blocks in between.
    """
    dead = pieces[pieces["owner"] < 0]
    if repeats:
        dead["owner"] = DEAD
    runs = (each for each in _dead_runs(dead) if each.new_bytes >= HOLE_BYTES_MIN)
    return [each for each in runs if freed_bytes(each.start, each.end) >= bytes_min]


def large_live_bytes(pieces: Pieces, bytes_min: float) -> int:
    """Return the size of the live pieces that will each be large enough for a hole."""
    sizes = pieces["end"] - pieces["start"]
    return int(sizes[(pieces["owner"] >= 0) & (sizes >= bytes_min)].sum())


def _dead_runs(dead: Pieces) -> Iterator[Filler]:
    first = last = old_bytes = 0
    for (start, end, owner), can_start in zip(dead.tolist(), holds_head(dead["start"]), strict=True):
        if start != last or end - first > fmt.HOLE_FILLER_BYTES_MAX:
            yield Filler(first, last, freed_bytes(first, last) - old_bytes)
            first = last = old_bytes = 0
            if not can_start or end - start > fmt.HOLE_FILLER_BYTES_MAX:
                continue
            first = start
        last = end
        old_bytes += freed_bytes(start, end) if owner == PUNCHED else 0
    yield Filler(first, last, freed_bytes(first, last) - old_bytes)


def with_fillers(pieces: Pieces, fillers: list[Filler]) -> Pieces:
    """Return the pieces that a log has once these ascending fillers are punched."""
    new = np.array([(each.start, each.end, PUNCHED) for each in fillers], PIECE)
    is_replaced = new["start"].searchsorted(pieces["start"], "right") > new["end"].searchsorted(
        pieces["start"], "right"
    )
    return _in_order(pieces[~is_replaced], new)
