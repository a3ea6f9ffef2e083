"""Decides whether the flushes' copy of the entries limits the adds. Performs no I/O, and reads no clock.

A device that also has the journal writes each entry twice, so it sustains adds at half of its throughput.
Near that rate, a flush should leave its entries in the journal file even if the ledgers are interleaved
there; see `storage.journal.entry_logs`.
"""

import math

from bkctl.runtime.estimate import RateEstimate
from bkctl.storage.device.model import DeviceModel

_LIMIT_SHARE = 0.9  # of the rate that copies sustain
_SAMPLE_BYTES_MIN = 4 << 20  # a smaller flush consists mostly of its syncs
_SAMPLES = 4

# Flushes that copy nothing do not show that the device has become faster, so two of them copy again after
# this time.
_COPIES_AGE_S_MAX = 600.0

# A cold reader pays one operation for each piece. These bounds leave it 24 MB/s of a volume with 3,000 IOPS,
# and keep a hard disk from storing shorter pieces than it otherwise would.
_PIECE_BYTES_MIN = 8 << 10
_PIECE_OPERATIONS_MIN = 1 / 16  # the duration of a piece's transfer


class CopyLimit:
    """Compares the rate at which a flush's entries have arrived with that which recent copies sustained."""

    def __init__(self) -> None:
        self._added_per_s = 0.0
        self._sustained = RateEstimate(math.inf, samples_max=_SAMPLES, age_s_max=_COPIES_AGE_S_MAX)

    def note_adds(self, size_bytes: int, took_s: float) -> None:
        """Note the adds of the flush that begins now, which have arrived since the last one began."""
        self._added_per_s = size_bytes / took_s if took_s else 0.0

    def note_flush(self, copied_bytes: int, journal_bytes: int, took_s: float, now_s: float) -> None:
        """Note a flush that has just ended, and what the journal has written meanwhile."""
        if copied_bytes >= _SAMPLE_BYTES_MIN:
            self._sustained.note((copied_bytes + journal_bytes) / 2, took_s, now_s)

    def piece_bytes_min(self, model: DeviceModel, now_s: float) -> int | None:
        """Return the size of the pieces that should stay in the journal, or None if copies keep up.

        A fast device always keeps up, because the CPU limits its flushes first.
        """
        if model.is_fast or self._added_per_s <= _LIMIT_SHARE * self._sustained.per_s(now_s):
            return None
        return max(_PIECE_BYTES_MIN, int(_PIECE_OPERATIONS_MIN * model.piece_bytes))
