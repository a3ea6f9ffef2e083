"""Decides when a directory's write cache is flushed, and how far adds may fill it. Performs no I/O.

One half of the cache is active while the other is flushed. Sizes are *loads*, which include the memory for
indexing and sorting the entries; see `WriteCache.load_bytes`.

Invariants:

1. Neither half exceeds half of the maximum size. The cache exceeds its normal size only by as much as the
   disks have to spare.
2. A half grows only for a disk that is slow or has stalled, and only to a few seconds of that disk's work, so
   that a shutdown can flush it. If the CPU limits a flush, more memory would not raise the throughput.
3. A flush holds back a part of the active half, and releases it with each step. Adds that outpace the disk
   therefore wait for one step at a time, and never for the whole flush. Slower adds do not wait.
"""

from bkctl.storage.device.model import OPERATION_BYTES, DeviceModel

_BEHIND_S = 1.0  # a half holds this much of a slow disk's work
_STALLED_S = 10.0  # and this much if the disk has stalled
_STALL_S = 0.5  # without progress for so long, a disk has stalled; a busy CPU causes shorter gaps
_UPDATE_S_MAX = 0.05  # a longer gap between two updates is a stall of the process, not of the disk
_HELD_SHARE = 0.75  # of a flush's load is held back at its start
_RELEASE_S = 2.0  # a stall of this length releases what a cache of the normal size holds back
_REUSED_BYTES_MAX = 64 << 20  # keeping more would raise the peak too much
_DUE_SHARE_MAX = 0.875  # of a half; the rest takes the adds that arrive before the rotation

# A flush writes one contiguous piece for each ledger, and a cold reader pays one operation for each piece.
_FAST_PIECE_BYTES = 112 << 10  # about the kernel's read-ahead
_PIECE_OPERATIONS = 1.2  # on a slow disk, the transfer of a piece lasts as long as this many operations
_FLUSH_OPERATIONS = 48  # and that of a flush as long as this many, because a checkpoint adds about five syncs
_GATHERED_SHARE, _SPARE_BYTES_MAX = 0.75, 3 << 20  # a cache of the default size is then due at a quarter
_GATHERED_S = 2.25  # on a slow disk, both halves together gather at most this much of its work
_FAST_GATHERING = 0.78  # on a fast disk, a flush gathers at most this share of the normal size
_FAST_GATHERING_S = 1.0  # and the adds of this time, so that a light load needs no extra memory


class CachePolicy:
    """The limits of one directory's active half. Call `update` after each event, and often during a flush.

    Attributes:
        normal_bytes: The size of both halves on a fast disk. The disk's reserve covers it.
        bytes_max: The size to which both halves together may grow.
        spare_disk_bytes: How much more than `normal_bytes` may be unflushed. The disk checks set it.
        due_bytes: A flush is due above this load.
        limit_bytes: Adds wait above this load.
        capacity_bytes: What that limit will be at the end of the running flush.
    """

    def __init__(self, normal_bytes: int, bytes_max: int) -> None:
        self.normal_bytes = normal_bytes
        self.bytes_max = max(normal_bytes, bytes_max)
        self.spare_disk_bytes = 0
        self.due_bytes = normal_bytes // 4
        self.limit_bytes = self.capacity_bytes = normal_bytes // 2
        self._flushing_bytes = self._flushed_bytes = 0
        self._ledgers = 0  # in the last flush that had entries
        self._overlap = 0.0  # the load that arrives during a flush, relative to that flush
        self._updated_s = self._waited_s = 0.0
        self._filling_since_s: float | None = None

    def begin_flush(self, load_bytes: int, ledgers: int) -> None:
        """Note that the halves were swapped, with this load of so many ledgers to flush."""
        self._flushing_bytes, self._flushed_bytes = load_bytes, 0
        self._ledgers = ledgers or self._ledgers
        self._waited_s, self._filling_since_s = 0.0, None
        # A grown cache shrinks over several flushes, so that each of them admits adds from its start.
        self.capacity_bytes = int(_HELD_SHARE * load_bytes) + self.normal_bytes // 8

    def end_flush(self, active_bytes: int) -> None:
        """Note that the flushed half is free again."""
        if self._flushing_bytes >= self.normal_bytes // 4:  # a smaller flush consists mostly of its syncs
            self._overlap = (self._overlap + min(1.0, active_bytes / self._flushing_bytes)) / 2
        self._flushing_bytes = self._flushed_bytes = 0

    def backlog(self, active_bytes: int) -> float:
        """Return the queued load, relative to that at which a flush is due."""
        queued_bytes = active_bytes + _HELD_SHARE * (self._flushing_bytes - self._flushed_bytes)
        return queued_bytes / min(self.due_bytes, _DUE_SHARE_MAX * self.capacity_bytes)

    def reused_bytes(self, disk: DeviceModel) -> int:
        """Return how much memory a grown half keeps after its flush, because adds wait for page faults."""
        return 0 if disk.is_fast else min(self.due_bytes, _REUSED_BYTES_MAX)

    def update(self, now_s: float, disk: DeviceModel, active_bytes: int, flushed_bytes: int) -> None:
        """Compute the limits. `flushed_bytes` is the part of its load that the running flush has done."""
        normal, flushing = self.normal_bytes, self._flushing_bytes
        half = min(self.bytes_max, normal + self.spare_disk_bytes) // 2
        # Memory that the operator has set aside is used, unless the disk is known to be fast.
        due_min = normal / 4 if disk.is_fast and disk.is_measured else self._due_bytes_max(normal / 2)
        if self._filling_since_s is None:
            self._filling_since_s = self._updated_s = now_s
        filled_s = now_s - self._filling_since_s
        gathered = self._gathered_bytes(disk, active_bytes / filled_s if filled_s > 0 else 0.0)
        self.due_bytes = int(max(due_min, min(gathered, self._due_bytes_max(half))))

        self._note_progress(now_s, active_bytes, flushed_bytes)
        held = _HELD_SHARE * min(flushing, half) * max(0.0, 1 - flushed_bytes / flushing) if flushing else 0.0
        stall = self._waited_s / _STALL_S  # below 1, the disk may be about to stall
        wanted = max(
            self.capacity_bytes,
            normal / 2,
            0 if disk.is_fast and flushing else self.due_bytes / _DUE_SHARE_MAX,
            0 if disk.is_fast else _BEHIND_S * disk.bytes_per_s,
            _STALLED_S * disk.bytes_per_s if stall >= 1 else held + stall * normal,
        )
        self.capacity_bytes = int(min(wanted, half))
        released = min(held, normal / 2) * min(1.0, self._waited_s / _RELEASE_S)
        self.limit_bytes = self.capacity_bytes - int(held - released)

    def _due_bytes_max(self, half_bytes: float) -> float:
        """Return how much of a half a flush may gather, so that the rest absorbs delays."""
        return _GATHERED_SHARE * half_bytes - min(self.normal_bytes / 8, _SPARE_BYTES_MAX)

    def _gathered_bytes(self, disk: DeviceModel, load_per_s: float) -> float:
        """Return the load that is worth gathering for one flush."""
        if disk.is_fast:
            bytes_max = min(_FAST_GATHERING * self.normal_bytes, _FAST_GATHERING_S * load_per_s)
            return min(self._ledgers * _FAST_PIECE_BYTES, bytes_max)
        pieces_bytes = self._ledgers * max(OPERATION_BYTES, _PIECE_OPERATIONS * disk.piece_bytes)
        wanted_bytes = max(pieces_bytes, _FLUSH_OPERATIONS * disk.piece_bytes)
        return min(wanted_bytes, _GATHERED_S * disk.bytes_per_s / (1 + self._overlap))

    def _note_progress(self, now_s: float, active_bytes: int, flushed_bytes: int) -> None:
        """Measure for how long the process has run while a running or due flush made no progress."""
        is_idle = flushed_bytes >= self._flushing_bytes and active_bytes <= self.due_bytes
        if is_idle or flushed_bytes != self._flushed_bytes:
            self._waited_s = 0.0
        else:
            self._waited_s += min(now_s - self._updated_s, _UPDATE_S_MAX)
        self._updated_s, self._flushed_bytes = now_s, flushed_bytes
