"""Measures the free space of a bookie's directories, and detects directories that vanish or are replaced.

A directory is *full* if its file system's usage exceeds diskUsageThreshold, or if less than the reserve is
free. The reserve is the space that the bookie needs to write out everything it holds in memory. For each pool
of space (see `storage.mounts`), it is the sum of:

- per ledger directory: bkctl.ledgerReserveBytes, by default the directory's share of the write cache plus 64
  MiB for index compactions;
- per separate index directory: minUsableSizeForIndexFileCreation;
- per journal directory: the preallocation size plus the limit of queued adds. These adds are in the write
  caches, so beside the default reserve of a ledger directory, the size of those caches suffices.

Acknowledged entries therefore always fit into the entry logs, and a restart has space for its replay. A full
directory becomes writable again when its usage is below diskUsageThreshold and `resume_bytes` are free.
If all ledger directories were full, their combined usage must also be below diskUsageLwmThreshold.

A full ledger directory accepts recovery adds above minUsableSizeForHighPriorityWrites, whose default shrinks
with the disk. They may also use half of the 64 MiB for index compactions, because a small disk is full only
at its reserve. The rest of the reserve still holds everything that is in memory.

With bkctl.sharedDisk, the size of a file system is the bookie's own files plus the free space. Other files
then matter only through the bytes that they leave free, here and for everything that reads the reports.

A directory has *failed* if it has vanished, has been replaced (by an unmount, or a mount over it), or cannot
be read and written. The first two conditions last until a restart, because the bookie keeps using the
directory that it has pinned, which the next start may not find. A directory that is *offline* is not
accessed; see `server.directories`.

Source: upstream LedgerDirsMonitor, LedgerDirsManager. Upstream does not monitor journal directories, and
keeps no reserve.
"""

import enum
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from bkctl.config.bookie import MIB, BookieSettings
from bkctl.config.fields import is_auto, nominal
from bkctl.formats.disk_reserve import resume_bytes
from bkctl.formats.journal import RECORD_BYTES_MAX
from bkctl.formats.small_files import SMALL_FILE_BYTES_MAX
from bkctl.server.directories.threads import DirectoryThreads
from bkctl.server.own_files import FileSizes, bytes_on_devices, measure_files, stat_files
from bkctl.storage.fs import Fs, read_file
from bkctl.storage.mounts import FileSystem, Pool, Space, file_system_of, find_quotas, pools_of

_INDEX_RESERVE_BYTES = 64 * MIB  # for flushing memtables and compacting their files

_limits_of = attrgetter("disk_usage_max", "disk_usage_low", "entry_log_room_bytes", "index_room_bytes")


@dataclass(frozen=True, slots=True)
class DiskSpace:
    """The total and free space of some directories, counting each pool of space once."""

    total_bytes: int
    free_bytes: int

    @property
    def usage(self) -> float:
        """The combined usage, from 0 to 1."""
        return 1 - self.free_bytes / self.total_bytes if self.total_bytes else 1.0


class DirectoryRole(enum.StrEnum):
    """What a directory stores."""

    JOURNAL = "journal"
    LEDGERS = "ledger"
    INDEX = "index"


class DirectoryState(enum.StrEnum):
    """The condition of a directory, as defined in the module docstring."""

    WRITABLE = "writable"
    ALMOST_FULL = "almost full"  # above diskUsageWarnThreshold, but still accepts adds
    FULL = "full"
    FAILED = "failed"
    OFFLINE = "offline"


class Loss(NamedTuple):
    """Why a path no longer leads to its directory. Both texts follow that path in a message."""

    summary: str
    with_advice: str


_MISSING = Loss("is missing or empty", "is gone; remount its disk and restart the bookie")
_REPLACED = Loss(
    "was unmounted or replaced",
    "is another one than at the start (unmounted, or something is mounted over it); remount its disk and"
    " restart the bookie",
)
_OLDER = Loss(_REPLACED.summary, "is another one than at the start (it has an older label); check its mount")


@dataclass(frozen=True, slots=True)
class DirectoryReport:
    """The state of one configured directory.

    `usage` ranges from 0 to 1. `reason` explains why the directory rejects adds, and is empty otherwise.
    `recovery_adds` is True if it has space for recovery adds, which even a full directory may accept.
    `device` identifies its pool of space, in which the bookie's other ZFS datasets hold `sibling_bytes` that
    `total_bytes` omits. `journal_bytes` is the size of a journal directory's files, and `transient_bytes`
    that of those whose deletion frees space, because they are not also entry logs.
    """

    path: str
    role: DirectoryRole
    state: DirectoryState
    total_bytes: int
    usable_bytes: int
    reserve_bytes: int
    reason: str = ""
    recovery_adds: bool = True
    device: int = 0
    journal_bytes: int = 0
    sibling_bytes: int = 0
    transient_bytes: int = 0

    @property
    def usage(self) -> float:
        return 1 - self.usable_bytes / self.total_bytes if self.total_bytes else 1.0

    @property
    def accepts_adds(self) -> bool:
        return self.state in (DirectoryState.WRITABLE, DirectoryState.ALMOST_FULL)


class DiskMonitor:
    """Checks the directories of one bookie. It remembers which are full, and is not thread-safe."""

    def __init__(
        self,
        settings: BookieSettings,
        fs: Fs,
        offline: Collection[str] = (),
        threads: DirectoryThreads | None = None,
    ) -> None:
        """Pin each directory that is not `offline` in `fs`. `check` reports a missing one. Blocks.

        With `threads`, the checks stop waiting for a directory when it goes offline.
        """
        self._threads = threads
        self._offline = frozenset(offline)
        self._settings = self._reloaded = settings
        self._fs = fs
        self._directories = _directories(settings)
        self._at_start: dict[str, tuple[int, int] | None] = {path: None for path, _ in self._directories}
        self._file_systems: dict[int, FileSystem] = {}  # by st_dev
        self._gone: dict[str, Loss] = {}
        for path in self._at_start:
            if path not in offline:
                with suppress(OSError):
                    self._pin(path)
        self._full: set[tuple[str, DirectoryRole]] = set()
        self._spaces: dict[str, Space] = {}
        self._quotas: Mapping[str, str | None] = dict.fromkeys(self._at_start)
        self._own_files: dict[str, FileSizes] = {path: {} for path, _ in self._directories}
        for path in settings.ledger_directories:
            if path not in offline:
                with suppress(OSError):
                    self._measure_space(path)

    def close(self) -> None:
        """Unpin the directories, after the bookie has closed its files. Blocks."""
        self.release(self._at_start)

    def reconfigure(self, settings: BookieSettings) -> None:
        """Use reloaded settings from the next check on. Any thread may call this."""
        self._reloaded = settings

    def _adopt(self, settings: BookieSettings) -> None:
        if _limits_of(settings) != _limits_of(self._settings):
            self._full = set()  # as at a start, only the new limits count
        self._settings = settings

    @property
    def _low(self) -> float:
        low = self._settings.disk_usage_low
        return self._settings.disk_usage_max if low < 0 else low

    def ledger_space(self) -> DiskSpace:
        """Return the space of the ledger directories in service, as last measured. This does not block."""
        in_service = [path for path in self._settings.ledger_directories if path not in self._offline]
        spaces = {path: self._spaces[path] for path in in_service if path in self._spaces}
        pools = {*pools_of(spaces, self._quotas).values()}
        return DiskSpace(sum(each.total_bytes for each in pools), sum(each.free_bytes for each in pools))

    def check(self) -> list[DirectoryReport]:
        """Check the journal, ledger and separate index directories, in that order. Blocks on the disks."""
        self._adopt(self._reloaded)
        measured = [self._measure(path, role) for path, role in self._directories]
        if self._update_quotas(measured) and self._settings.shared_disk:  # the sizes depend on the quotas
            measured = [self._measure(path, role) for path, role in self._directories]
        pools = pools_of(self._spaces.copy(), self._quotas)
        measured = [self._with_pool(report, pools) for report in measured]
        ledgers = [
            space
            for space in measured
            if space.role is DirectoryRole.LEDGERS and space.path not in self._offline
        ]
        all_full = all((space.path, space.role) in self._full for space in ledgers)
        usage = self.ledger_space().usage
        hold = all_full and usage > self._low
        found = [self._classify(space, hold and space.role is DirectoryRole.LEDGERS) for space in measured]
        self._full = {(s.path, s.role) for s in found if s.state is DirectoryState.FULL}
        return found

    def loss_of(self, path: str) -> Loss | None:
        """Return whether a directory has vanished or been replaced, and how. Blocks.

        Only this access uses the configured path instead of the pinned directory.
        """
        if path not in self._gone:
            now = _identity(path)
            if now is None or now != self._at_start[path]:
                self._gone[path] = _MISSING if now is None else _REPLACED
        return self._gone.get(path)

    def note_replaced(self, path: str) -> None:
        """Treat a directory as replaced, although its device and inode are unchanged."""
        self._gone[path] = _OLDER

    def is_ignored(self, path: str) -> bool:
        """Return whether a directory is offline. This does not block."""
        return path in self._offline

    def ignore(self, paths: Collection[str]) -> None:
        """Stop checking directories that have gone offline."""
        self._offline = self._offline.union(paths)

    def expect(self, paths: Collection[str]) -> None:
        """Pin directories that are about to come online. Blocks. Raises OSError."""
        for path in paths:
            self._pin(path)
            self._gone.pop(path, None)

    def release(self, paths: Collection[str]) -> None:
        """Unpin directories whose files are closed, so that their disks can be unmounted. Blocks."""
        for path in paths:
            self._fs.unpin(Path(path, "current"))

    def _pin(self, path: str) -> None:
        identity = _identity(path)  # first, so that `loss_of` notices an unmount between these two steps
        self._fs.pin(Path(path, "current"))
        if identity is not None:
            self._file_systems[identity[0]] = file_system_of(Path(path, "current"), identity[0])
        self._at_start[path] = identity

    def watch(self, paths: Collection[str]) -> None:
        """Check these directories again, after `expect`."""
        self._offline = self._offline.difference(paths)

    def _measure(self, path: str, role: DirectoryRole) -> DirectoryReport:
        if path in self._offline:
            return DirectoryReport(path, role, DirectoryState.OFFLINE, 0, 0, 0, recovery_adds=False)
        trouble, journal_bytes, transient_bytes = None, 0, 0
        try:
            trouble = self._run(self._missing, path)
            total, usable = self._run(self._measure_space, path)
            trouble = trouble or self._run(self._unusable, path)
            if role is DirectoryRole.JOURNAL:
                journal_bytes, transient_bytes = self._run(self._measure_journals, path)
        except OSError as error:
            total, usable = 0, 0
            trouble = trouble or f"cannot be read: {error.strerror or error}"
        if trouble is not None:
            with suppress(OSError):  # it may have gone between two checks, which is the better reason
                trouble = self._run(self._missing, path) or trouble
            reason = f"{role} directory {path} {trouble}"
            return DirectoryReport(
                path, role, DirectoryState.FAILED, total, usable, 0, reason, recovery_adds=False
            )
        return DirectoryReport(
            path,
            role,
            DirectoryState.WRITABLE,
            total,
            usable,
            0,
            journal_bytes=journal_bytes,
            transient_bytes=transient_bytes,
        )

    def _update_quotas(self, measured: Sequence[DirectoryReport]) -> bool:
        """Return whether the quotas have changed. A directory that cannot be measured keeps its own."""
        usable = [each.path for each in measured if each.accepts_adds]
        spaces, before = {path: self._spaces[path] for path in usable if path in self._spaces}, self._quotas
        with suppress(OSError):  # the next check reports it
            self._quotas = {**before, **find_quotas(spaces, partial(self._run, self._measure_free))}
        return self._quotas != before

    def _measure_free(self, path: str) -> int:
        return self._fs.usable_bytes(Path(path, "current"))

    def _with_pool(self, report: DirectoryReport, pools: Mapping[str, Pool]) -> DirectoryReport:
        """Add what depends on the other directories in the same pool of space."""
        if (pool := pools.get(report.path)) is None or report.state is DirectoryState.OFFLINE:
            return report
        roles = [role for path, role in self._directories if pools.get(path) == pool]
        is_dataset = bool(self._spaces[report.path].file_system.zfs_pool)
        return replace(
            report,
            reserve_bytes=reserve_bytes(self._settings, roles),
            device=pool.number,
            sibling_bytes=pool.total_bytes - report.total_bytes if is_dataset else 0,
        )

    def _run[Result](self, check: Callable[[str], Result], path: str) -> Result:
        return check(path) if self._threads is None else self._threads.run(path, check, path)

    def _measure_space(self, path: str) -> tuple[int, int]:
        identity = self._at_start[path]
        directory = Path(path) if identity is None else Path(path, "current")
        total, usable = self._fs.total_bytes(directory), self._fs.usable_bytes(directory)
        if identity is None:
            return total, usable
        file_system = self._file_systems[identity[0]]
        if self._settings.shared_disk:
            devices = {device for device, its in self._file_systems.copy().items() if its == file_system}
            with self._fs.locate(directory) as located:
                self._own_files[path] = measure_files(str(located))
            quotas = self._quotas
            sizes = (files for other, files in self._own_files.items() if quotas[other] == quotas[path])
            total = usable + bytes_on_devices(devices, sizes)
        self._spaces[path] = Space(file_system, total, usable)
        return total, usable

    def _measure_journals(self, path: str) -> tuple[int, int]:
        with self._fs.locate(Path(path, "current")) as located:
            return _journal_bytes(located)

    def _classify(self, measured: DirectoryReport, hold: bool) -> DirectoryReport:
        """Determine a directory's state. With `hold`, a full directory stays full despite its own usage."""
        settings = self._settings
        if measured.state in (DirectoryState.FAILED, DirectoryState.OFFLINE):
            return measured
        was_full = (measured.path, measured.role) in self._full
        reserve, by_usage = measured.reserve_bytes, measured.role is not DirectoryRole.JOURNAL
        what = f"{measured.role} directory {measured.path}"
        resumes_at = resume_bytes(reserve, measured.total_bytes)
        why = ""
        if exceeds_threshold(settings, measured.role, measured.usage):
            limit = f"diskUsageThreshold is {settings.disk_usage_max:.1%}"
            why = f"{what} is full: {measured.usage:.1%} used, {limit}, {_mib(measured.usable_bytes)} usable"
        elif measured.usable_bytes < (resumes_at if was_full else reserve):
            needed = _mib(resumes_at)
            why = f"{what} is full: {_mib(measured.usable_bytes)} usable, it accepts adds again at {needed}"
        elif was_full and hold:
            limit = f"diskUsageLwmThreshold is {self._low:.1%}"
            why = f"{what} was full: {measured.usage:.1%} used, {limit}, {_mib(measured.usable_bytes)} usable"
        if why:
            state = DirectoryState.FULL
        elif by_usage and measured.usage > settings.disk_usage_warn:
            state = DirectoryState.ALMOST_FULL
        else:
            state = DirectoryState.WRITABLE
        recovery_adds = measured.usable_bytes > _recovery_floor_bytes(settings, measured)
        recovery_adds = recovery_adds or measured.role is not DirectoryRole.LEDGERS
        return replace(measured, state=state, reason=why, recovery_adds=recovery_adds)

    def _missing(self, path: str) -> str | None:
        loss = self.loss_of(path)
        return None if loss is None else loss.with_advice

    def _unusable(self, path: str) -> str | None:
        """Return why the directory is unusable, or None. Raises OSError if its cookie cannot be read."""
        current = Path(path, "current")
        with self._fs.locate(current) as located:
            is_accessible = os.access(located, os.R_OK | os.W_OK | os.X_OK)
        if not is_accessible:
            return "cannot be read and written; check its owner, its mode and whether it is mounted read-only"
        read_file(self._fs, current / "VERSION", SMALL_FILE_BYTES_MAX)
        return None


def exceeds_threshold(settings: BookieSettings, role: DirectoryRole, usage: float) -> bool:
    """Return whether diskUsageThreshold makes a directory full. It does not apply to journals."""
    return role is not DirectoryRole.JOURNAL and usage > settings.disk_usage_max


def reserve_bytes(settings: BookieSettings, roles: Sequence[DirectoryRole]) -> int:
    """Return the bytes that must be free in a pool of space that has directories with these roles."""
    cache_bytes = nominal(settings.write_cache_mib) * MIB // len(settings.ledger_directories)
    if settings.frame_bytes_max > cache_bytes // 2:  # each half may grow by one entry
        cache_bytes += 2 * min(settings.frame_bytes_max, RECORD_BYTES_MAX)
    queued_bytes, ledger_bytes = nominal(settings.queued_add_bytes_max), settings.entry_log_room_bytes
    if ledger_bytes < 0:
        ledger_bytes = cache_bytes + _INDEX_RESERVE_BYTES
        if DirectoryRole.LEDGERS in roles:
            queued_bytes = min(queued_bytes, cache_bytes * len(settings.ledger_directories))
    sizes = {
        DirectoryRole.JOURNAL: settings.journal_preallocate_mib * MIB + queued_bytes,
        DirectoryRole.LEDGERS: ledger_bytes,
        DirectoryRole.INDEX: settings.index_room_bytes,
    }
    return sum(sizes[role] for role in roles)


def newly_full(settings: BookieSettings, reports: Collection[DirectoryReport]) -> list[DirectoryReport]:
    """Return the directories that accept adds, but would be full with these settings."""

    def is_full(report: DirectoryReport) -> bool:
        reserve = reserve_bytes(settings, [each.role for each in reports if each.device == report.device])
        return exceeds_threshold(settings, report.role, report.usage) or report.usable_bytes < reserve

    return [report for report in reports if report.accepts_adds and is_full(report)]


def _recovery_floor_bytes(settings: BookieSettings, report: DirectoryReport) -> float:
    """Return the free space above which a full ledger directory accepts recovery adds."""
    floor_bytes: float = nominal(settings.high_priority_bytes_min)
    if is_auto(settings.high_priority_bytes_min):
        floor_bytes = min(floor_bytes, (1 - settings.disk_usage_max) * report.total_bytes / 2)
    spare_bytes = _INDEX_RESERVE_BYTES // 2 if settings.entry_log_room_bytes < 0 else 0
    return max(floor_bytes, report.reserve_bytes - spare_bytes)


def _directories(settings: BookieSettings) -> list[tuple[str, DirectoryRole]]:
    own_indexes = [d for d in settings.index_directories if d not in settings.ledger_directories]
    return [
        *((path, DirectoryRole.JOURNAL) for path in settings.journal_directories),
        *((path, DirectoryRole.LEDGERS) for path in settings.ledger_directories),
        *((path, DirectoryRole.INDEX) for path in own_indexes),
    ]


def _identity(path: str) -> tuple[int, int] | None:
    """Return the device and inode of `current`, or None if it is missing or inaccessible."""
    try:
        found = os.stat(Path(path, "current"))
    except OSError:
        return None
    return found.st_dev, found.st_ino


def _journal_bytes(current: Path) -> tuple[int, int]:
    """Return the size of a directory's journal files, and that of those which have no second name."""
    files = [*stat_files(str(current), lambda name: name.endswith(".txn"))]
    return sum(each.st_size for each in files), sum(each.st_size for each in files if each.st_nlink == 1)


def _mib(size_bytes: float) -> str:
    return f"{int(size_bytes) >> 20:,} MiB"
