"""Loads whole blocks of the entry logs for repairs, so that the pieces of many ledgers share one seek.

A flush writes its ledgers in the order of their ids, and a re-replication copies them in that order. The
neighbours of a piece are therefore usually read soon after it. They wait in the page cache, so the process
stores only the positions of the blocks.

That fails if few of the neighbours are copied, or if the kernel evicts them first. The additional bytes are
therefore paid from a *credit*, which grows by the disk time that earlier blocks have saved. Without savings,
blocks cost a small initial credit, and then a sixteenth of the seeks' time.
"""

import resource
import threading
from collections import OrderedDict
from collections.abc import Callable

from bkctl.formats.entry_log import HEADER_BYTES, SIZE_BYTES, unpack_location
from bkctl.storage.device.model import DeviceModel
from bkctl.storage.entry_log import EntryLogReader

HDD_SEEK_BYTES = 1 << 20  # its transfer takes about as long as a seek of a hard disk

_BLOCK_SEEKS = 2  # a block's transfer lasts at least this many seeks, which gives two thirds of the bandwidth
_BLOCKS_MAX = 2048  # that are remembered, with about 150 bytes each
_INITIAL_BLOCKS, _CREDIT_BLOCKS_MAX = 16, 512
_TRIAL_SHARE = 1 / 16
_UNMEASURED_GAIN_MAX = 8  # times a piece's size, because the device may not seek at all


def bytes_read() -> int:
    """Return how much this thread has requested from disks. Only Linux counts that by thread."""
    return 512 * resource.getrusage(getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)).ru_inblock


class BlockPrefetcher:
    """Prefetches the pieces that repairs read from one directory. Thread-safe."""

    def __init__(
        self, reader: EntryLogReader, model: DeviceModel, read_so_far: Callable[[], int] = bytes_read
    ) -> None:
        self._reader = reader
        self._model = model
        self._read_so_far = read_so_far
        self._loaded: OrderedDict[tuple[int, int], None] = OrderedDict()  # locations and sizes, oldest first
        self._credit_blocks = float(_INITIAL_BLOCKS)
        self._in_flight: int | None = None  # a location in the newest block
        self._lock = threading.Lock()

    def prefetch(self, location: int, size_bytes: int) -> None:
        """Start to load a piece, and possibly its blocks. Blocks, and raises as `EntryLogReader.prefetch`."""
        is_measured = self._model.is_measured
        seek_bytes = min(self._model.piece_bytes, HDD_SEEK_BYTES) if is_measured else HDD_SEEK_BYTES
        block_bytes = 1 << (_BLOCK_SEEKS * seek_bytes - 1).bit_length()
        if size_bytes >= block_bytes:
            self._reader.prefetch(location, size_bytes)
            return
        if not is_measured:
            seek_bytes = min(seek_bytes, _UNMEASURED_GAIN_MAX * size_bytes)
        with self._lock:
            gained_bytes = self._load(location, size_bytes, block_bytes, seek_bytes)
            self._credit_blocks = min(self._credit_blocks + gained_bytes / block_bytes, _CREDIT_BLOCKS_MAX)

    def _load(self, location: int, size_bytes: int, block_bytes: int, seek_bytes: int) -> float:
        """Return the change of the credit, in bytes."""
        first = location - (location - HEADER_BYTES - SIZE_BYTES) % block_bytes
        blocks = [(each, block_bytes) for each in range(first, location + size_bytes, block_bytes)]
        new = [each for each in blocks if each not in self._loaded]
        before = self._read_so_far()
        if new and self._credit_blocks >= len(new):
            self._await_previous()
            self._reader.prefetch(new[0][0], len(new) * block_bytes)
            self._in_flight = max(location, new[-1][0])
            self._loaded.update(dict.fromkeys(new))
            while len(self._loaded) > _BLOCKS_MAX:
                self._loaded.popitem(last=False)
            return min(0, size_bytes - (self._read_so_far() - before))
        self._reader.prefetch(location, size_bytes)
        if self._read_so_far() == before:
            return 0 if new else seek_bytes + size_bytes
        for evicted in () if new else blocks:
            del self._loaded[evicted]
        return _TRIAL_SHARE * seek_bytes

    def _await_previous(self) -> None:
        """Keep the device's queue short, because the syncs and reads of clients wait behind it."""
        location, self._in_flight = self._in_flight, None
        if location is not None:
            log_id, position = unpack_location(location)
            self._reader.read_spans([(log_id, 1, position)])
