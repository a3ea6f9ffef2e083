"""A whole bookie on volumes of a fixed size, on which a write fails if it does not fit."""

import errno
import os
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.storage.fs import Buffer
from tests.sim.operator.bookie import SimBookie, SimEnvironment, SimFs, SimJournal
from tests.sim.operator.processes import Machines, Process
from tests.sim.space.plans import LEDGER_RESERVE_BYTES, Layout, reserve_bytes
from tests.sim.world import MS
from tests.support.small_disks import MIB, SmallDisks, Volume

_JOURNAL_DISK_BYTES = 1 << 30
_LOG_HEADER_BYTES = 1024
_BLOCK_BYTES = 4096
_STARTS_MAX = 20
_CHECK_US = 100 * MS  # the shipped interval for disks of this size


class FiniteVolume(Volume):
    """Counts the bytes of its files as they change. Above `limit_bytes`, the manual calls it full."""

    used_bytes = 0

    def __init__(self, root: Path, total_bytes: int, limit_bytes: int) -> None:
        super().__init__(root, total_bytes)
        self.limit_bytes = limit_bytes
        self.holes = defaultdict[int, set[int]](set)  # the punched blocks of each inode

    def space_of(self, status: os.stat_result) -> int:
        return status.st_size - _BLOCK_BYTES * len(self.holes.get(status.st_ino, ()))

    @property
    def log_bytes(self) -> int:
        """The size of the entry logs, without their headers and the preallocated end of a journal file."""
        sizes = (
            len(path.read_bytes().rstrip(b"\0")) if path.stat().st_nlink > 1 else self.space_of(path.stat())
            for path in self.root.glob("*/current/*.log*")
        )
        return sum(size - _LOG_HEADER_BYTES for size in sizes)


class _FiniteFs(SimFs):
    def __init__(self, volumes: Sequence[FiniteVolume], on_change: Callable[[], None]) -> None:
        super().__init__()
        self._volumes = volumes
        self._on_change = on_change
        self._open: dict[int, FiniteVolume] = {}

    def _volume_of(self, path: Path) -> FiniteVolume:
        return next(each for each in self._volumes if str(path).startswith(str(each.root)))

    def _resize(self, fd: int, size_bytes: int, *, may_shrink: bool = False) -> None:
        self._check()
        volume, status = self._open[fd], os.fstat(fd)
        added_bytes = size_bytes - status.st_size
        if status.st_nlink and (added_bytes > 0 or may_shrink):
            if volume.used_bytes + added_bytes > volume.total_bytes:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            volume.used_bytes += added_bytes
            self._on_change()

    def _release(self, path: Path) -> None:
        self._check()
        if path.exists() and (status := path.stat()).st_nlink == 1:
            volume = self._volume_of(path)
            volume.used_bytes -= volume.space_of(status)
            volume.holes.pop(status.st_ino, None)
            self._on_change()

    def open(self, path: Path, flags: int) -> int:
        if flags & os.O_TRUNC:
            self._release(path)
        self._open[fd := super().open(path, flags)] = self._volume_of(path)
        return fd

    def write(self, fd: int, data: Buffer, offset: int) -> None:
        self._resize(fd, offset + len(data))
        super().write(fd, data, offset)

    def write_all(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        self._resize(fd, offset + sum(map(len, buffers)))
        super().write_all(fd, buffers, offset)

    def truncate(self, fd: int, size_bytes: int) -> None:
        self._resize(fd, size_bytes, may_shrink=True)
        super().truncate(fd, size_bytes)

    def punch_hole(self, fd: int, offset: int, size_bytes: int) -> bool:
        self._check()
        volume, status = self._open[fd], os.fstat(fd)
        blocks = range(-(-offset // _BLOCK_BYTES), min(offset + size_bytes, status.st_size) // _BLOCK_BYTES)
        if blocks and volume.used_bytes >= volume.total_bytes:  # a hole splits an extent
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        os.pwrite(fd, bytes(max(0, min(size_bytes, status.st_size - offset))), offset)
        volume.used_bytes -= volume.space_of(status)
        volume.holes[status.st_ino].update(blocks)
        volume.used_bytes += volume.space_of(status)
        self._on_change()
        return True

    def allocated_bytes(self, fd: int) -> int:
        return self._open[fd].space_of(os.fstat(fd))

    def rename(self, old: Path, new: Path) -> None:
        self._release(new)
        super().rename(old, new)

    def unlink(self, path: Path) -> None:
        self._release(path)
        super().unlink(path)

    discard = unlink

    def usable_bytes(self, path: Path) -> int:
        volume = self._volume_of(path)
        return volume.total_bytes - volume.used_bytes

    def total_bytes(self, path: Path) -> int:
        return self._volume_of(path).total_bytes


class _Journal(SimJournal):
    preallocate_bytes = MIB


class _Environment(SimEnvironment):
    journal_class = _Journal
    cache_bytes = LEDGER_RESERVE_BYTES


class FiniteBookie(SimBookie):
    """A bookie whose disks can fill up.

    `volumes` has the volume of each ledger directory. `on_full` is called when adds are first rejected.
    """

    environment_class = _Environment

    def __init__(
        self,
        machines: Machines,
        name: str,
        directory: Path,
        disks: SmallDisks,
        layout: Layout,
        usage_max: float,
        sizes: Sequence[int],
    ) -> None:
        super().__init__(machines, name, directory)
        self.layout = layout
        self.is_full = False
        self.is_leaving = False  # a decommission has made it read-only
        self.on_full: Callable[[FiniteBookie], None] = lambda _bookie: None
        self._is_check_due = False
        self._mounted = [
            FiniteVolume(
                self._directory / f"disk{number}",
                size,
                min(int(usage_max * size), size - reserve_bytes(layout)),
            )
            for number, size in enumerate(sizes)
        ]
        self.volumes = self._mounted * (2 if layout is Layout.POOL else 1)
        if layout is not Layout.SHARED:
            self._mounted.append(
                FiniteVolume(self._directory / "fast", _JOURNAL_DISK_BYTES, _JOURNAL_DISK_BYTES)
            )
        disks.volumes += self._mounted
        defaults = BookieSettings()
        self.settings = replace(
            self.settings,
            journal_directories=(str(self._mounted[-1].root / "journal"),),
            ledger_directories=tuple(str(each.root / f"ledgers{n}") for n, each in enumerate(self.volumes)),
            journal_piece_bytes_min=defaults.journal_piece_bytes_min if layout is Layout.SHARED else 0,
            disk_usage_max=usage_max,
            disk_usage_warn=usage_max - 0.05,
            entry_log_room_bytes=LEDGER_RESERVE_BYTES,
            queued_add_bytes_max=MIB,
            journal_preallocate_mib=1,
            reserve_file_bytes=0,
            flush_interval_ms=defaults.flush_interval_ms,
            gc_wait_ms=defaults.gc_wait_ms,
            gc_over_replicated_wait_ms=defaults.gc_over_replicated_wait_ms,
            major_compaction_ratio=0.99,  # so that a major compaction leaves no garbage
        )

    def volume_of(self, ledger_id: int) -> FiniteVolume:
        return self.volumes[ledger_id % len(self.volumes)]

    def stored_entries(self) -> list[tuple[int, int]]:
        """Return the ledger and entry id of everything that the running bookie stores."""
        return self._keys()

    def enlarge_if_cramped(self) -> bool:
        """Give each directory the space that a compaction needs, and return whether one has lacked it.

        That space has a minimum of 1 MiB, which the default reserves cover, but not those of these disks.
        """
        was_cramped = False
        for volume in self.volumes if self.server else ():
            sizes = (path.stat().st_size for path in volume.root.glob("*/current/*.log"))
            needed_bytes = self.volumes.count(volume) * (MIB + max(sizes, default=0))
            if volume.used_bytes + needed_bytes > volume.total_bytes:
                volume.total_bytes += needed_bytes
                volume.limit_bytes += int(self.settings.disk_usage_max * needed_bytes)
                was_cramped = True
                self._check_soon()
        return was_cramped

    def _new_fs(self) -> SimFs:
        return _FiniteFs(self._mounted, self._check_soon)

    def _check_soon(self) -> None:
        """Schedule a disk check. Those of an unchanged disk are left out to save time."""
        if not self._is_check_due:
            self._is_check_due = True
            self._machines.world.after(_CHECK_US, self._check_disks)

    def _check_disks(self) -> None:
        self._is_check_due = False
        if self.server is not None:
            self.process.post_event(self.server.disk_checks.request_after_current)

    async def _start(self, process: Process, settings: BookieSettings) -> None:
        await super()._start(process, settings)
        self.server.mode.observers.append(self._note_mode)

    def _exit(self, process: Process) -> None:
        """Start again, as a service manager would after a start that has lost a reply of the store."""
        assert self.process is not process or self.server is None, f"expect that {self.name} keeps running"
        super()._exit(process)
        if self.starts < _STARTS_MAX:  # a decommissioned bookie refuses every start
            self.start()

    def _note_mode(self) -> None:
        if self.server is not None:
            was_full, self.is_full = self.is_full, self.server.bookie.read_only and not self.is_leaving
            if self.is_full and not was_full:
                self.on_full(self)
