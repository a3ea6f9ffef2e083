"""Estimates the speed of a device from the syncs of its flushes. Performs no I/O.

A sync of `size` bytes is taken to last `operation_s + size / bytes_per_s`. A *probe*, which is a sync of one
page, measures the first term, and the steps of a flush measure the second. Only recent samples count, because
a cloud volume changes its speed when it runs out of burst credits.
"""

import math
from collections import deque

from bkctl.runtime.estimate import RateEstimate
from bkctl.storage.device.speed_class import SpeedClass

PROBE_BYTES = 4096
OPERATION_BYTES = 256 << 10  # one operation of a cloud volume, whose limit of IOPS a probe cannot show

_PROBES_MAX = 12
_TRANSFER_SHARE_MIN = 1 / 3  # of a step's duration, in case `operation_s` is too high
_DURATION_S_MIN = 1e-6


class DeviceModel:
    """The speed of one device, which is that of a local SSD until it `is_measured`. Thread-safe.

    Attributes:
        is_fast: Whether the bookie's CPU limits sequential work before the device does.
    """

    def __init__(self) -> None:
        self.operation_s = 0.0001
        self.bytes_per_s = 500e6
        self.is_fast = True
        self._probes_s: deque[float] = deque(maxlen=_PROBES_MAX)
        self._transfers = RateEstimate(0.0)
        self._speed_class = SpeedClass()

    @property
    def is_measured(self) -> bool:
        return bool(self._probes_s and self._transfers.assumed_per_s)

    @property
    def piece_bytes(self) -> int:
        """The size whose transfer takes as long as one operation, such as a seek."""
        return int(self.operation_s * self.bytes_per_s)

    def duration_s(self, size_bytes: float) -> float:
        """Return how long a sync of this size is expected to take."""
        return self.operation_s + size_bytes / self.bytes_per_s

    def note_sync(
        self, size_bytes: int, took_s: float, now_s: float, *, delay_s: float = 0, journal_bytes: float = 0
    ) -> None:
        """Learn from a sync, unless `delay_s` explains why it took longer than expected.

        `delay_s` is the longest time for which a CPU quota may have delayed the sync, or infinity if it may
        have queued behind other I/O. `journal_bytes` is what a journal has written to the device meanwhile.
        """
        if took_s > self.duration_s(size_bytes):
            took_s -= delay_s
            if took_s <= self.duration_s(size_bytes):
                return
        took_s = max(took_s, _DURATION_S_MIN)
        if size_bytes <= PROBE_BYTES or took_s < self.operation_s:
            self._probes_s.append(took_s)
            self.operation_s = min(self._probes_s.copy())  # a busy CPU or a pause only lengthens a sample
        if size_bytes > PROBE_BYTES:
            transfer_s = max(took_s - self.operation_s, took_s * _TRANSFER_SHARE_MIN)
            self._transfers.note(size_bytes, transfer_s, now_s)
            # An idle device keeps its speed, so the last estimate remains when its samples are forgotten.
            self.bytes_per_s = self._transfers.assumed_per_s = self._transfers.per_s(now_s)
        if delay_s < math.inf:
            self._speed_class.note_sync(size_bytes, took_s, self.operation_s, journal_bytes)
            self.is_fast = self._speed_class.is_fast
