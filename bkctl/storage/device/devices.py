"""Gives each device of a bookie one scheduler, which all ledger directories on it share."""

from collections.abc import Callable, Hashable, Iterable
from pathlib import Path
from weakref import WeakValueDictionary

from bkctl.runtime.cpu_limit import CpuLimit
from bkctl.storage.device.identity import device_of
from bkctl.storage.device.scheduler import STEP_BYTES_MAX, Scheduler


class Devices:
    """The schedulers of one bookie.

    The bookie sets `cpu_limit` before it opens its directories, and `added_bytes` to return the size of all
    its adds so far.
    """

    def __init__(
        self, journal_directories: Iterable[Path] = (), step_bytes_max: int = STEP_BYTES_MAX
    ) -> None:
        """Identify the devices of the journals. Blocks."""
        self.added_bytes: Callable[[], int] = lambda: 0
        self.cpu_limit = CpuLimit()
        self._journal_devices = set(map(device_of, journal_directories))
        self._step_bytes_max = step_bytes_max
        self._schedulers = WeakValueDictionary[Hashable, Scheduler]()

    def scheduler_of(self, directory: Path) -> Scheduler:
        """Return the scheduler of a directory's device. Blocks."""
        device = device_of(directory)
        scheduler = Scheduler(
            shares_journal=device in self._journal_devices,
            added_bytes=self._count_added_bytes,
            throttled_s=self.cpu_limit.throttled_s,
            step_bytes_max=self._step_bytes_max,
        )
        return self._schedulers.setdefault(device, scheduler)

    def _count_added_bytes(self) -> int:
        return self.added_bytes()
