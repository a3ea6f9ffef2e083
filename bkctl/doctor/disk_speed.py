"""Measures the write bandwidth and the read IOPS of a directory's disk, bypassing the page cache.

The measurement uses an unnamed file, and is limited in time and space. Its result is never a warning, because
the speed that a bookie needs depends on its load.
"""

import fcntl
import mmap
import os
import random
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.doctor.check import Check, CheckArea, CheckState
from bkctl.doctor.disk import IN_MEMORY, SYNC_MS_MAX, DirectoryFacts, nearest_existing, open_unnamed_file
from bkctl.runtime.text import format_short_bytes
from bkctl.server.disk_monitor import reserve_bytes
from bkctl.storage.fs import OsFs

_MIB = 1 << 20
_BLOCK_BYTES = 4096
_STEP_BYTES_MIN, _STEP_BYTES_MAX = 64 << 10, 8 * _MIB
_FILE_BYTES_MIN = 8 * _MIB
_READS_MAX = 2048
_F_NOCACHE = 48  # macOS has this instead of O_DIRECT


@dataclass(frozen=True, slots=True)
class Effort:
    """The limits of a measurement.

    Attributes:
        phase_s: No further write starts after this time, and likewise no further read.
        step_s: Writes grow until one takes about this long. Another process's sync may wait behind it.
        readers: The number of concurrent reads.
    """

    file_bytes: int
    phase_s: float
    step_s: float
    readers: int


ALONE = Effort(128 * _MIB, 1.0, 0.25, 16)
BESIDE_BOOKIE = Effort(32 * _MIB, 0.5, 0.05, 2)


@dataclass(frozen=True, slots=True)
class DiskSpeed:
    """The rates of synced sequential writes, and of random reads of 4 KiB."""

    bytes_per_s: float
    reads_per_s: float


def check_speeds(
    directories: Sequence[DirectoryFacts],
    settings: BookieSettings,
    *,
    in_use: bool,
    on_progress: Callable[[float, str], None],
) -> list[Check]:
    """Measure one directory after the other, which blocks for up to about two seconds each.

    Args:
        in_use: Whether a bookie is running on the directories.
        on_progress: Receives the number of finished directories, and the path of the next one.
    """
    found = []
    results: dict[Path, tuple[CheckState, str]] = {}
    for done, facts in enumerate(directories):
        # Device numbers do not show which directories share a volume's limits.
        path = nearest_existing(Path(facts.path, "current"))
        if path not in results:
            on_progress(done, facts.path)
            results[path] = _describe_speed(path, facts, spare_bytes(facts, directories, settings), in_use)
        state, detail = results[path]
        found.append(Check(CheckArea.DISK, "speed", state, f"{facts.role} {facts.path}", detail))
    return found


def spare_bytes(
    facts: DirectoryFacts, directories: Sequence[DirectoryFacts], settings: BookieSettings
) -> int:
    """Return a quarter of the space that can be used before a bookie would consider the disk almost full."""
    kept = reserve_bytes(settings, [each.role for each in directories if each.pool == facts.pool])
    if not settings.shared_disk:
        kept = max(kept, round(facts.total_bytes * (1 - settings.disk_usage_warn)))
    return max(facts.usable_bytes - kept, 0) // 4


def _describe_speed(
    path: Path, facts: DirectoryFacts, bytes_max: int, in_use: bool
) -> tuple[CheckState, str]:
    if facts.sync.error:
        reason = facts.sync.error
    elif facts.mount.file_system in IN_MEMORY:
        reason = "the directory is in memory"
    elif bytes_max < _FILE_BYTES_MIN:
        reason = "the disk is nearly full"
    elif in_use and facts.sync.median_ms > SYNC_MS_MAX:
        reason = "the disk is already too slow for the running bookie"
    else:
        try:
            speed = measure_speed(path, BESIDE_BOOKIE if in_use else ALONE, bytes_max)
        except OSError as error:
            reason = f"direct I/O failed: {error.strerror or error}"
        else:
            detail = (
                f"writes {format_short_bytes(speed.bytes_per_s)}/s, reads at {speed.reads_per_s:,.0f} IOPS"
            )
            if in_use:
                return CheckState.INFO, f"{detail} or more; the test was light, because a bookie is running"
            return CheckState.OK, detail
    return CheckState.UNKNOWN, f"its speed was not measured: {reason}"


def measure_speed(directory: Path, effort: Effort, bytes_max: int) -> DiskSpeed:
    """Measure a disk with a file of at most `bytes_max`. Raises OSError."""
    descriptor = open_unnamed_file(directory)
    try:
        if hasattr(os, "O_DIRECT"):
            fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_DIRECT)
        else:
            fcntl.fcntl(descriptor, _F_NOCACHE, 1)
        size_bytes, took_s = _write(descriptor, effort, min(effort.file_bytes, bytes_max))
        return DiskSpeed(size_bytes / took_s, _read_randomly(descriptor, effort, size_bytes))
    finally:
        os.close(descriptor)


def _write(descriptor: int, effort: Effort, bytes_max: int) -> tuple[int, float]:
    """Fill the file in growing steps, and return its size and the time that they took."""
    data = memoryview(mmap.mmap(-1, _STEP_BYTES_MAX))  # aligned, as direct I/O requires
    data[:] = os.urandom(_MIB) * (_STEP_BYTES_MAX // _MIB)  # zeros could be compressed
    size_bytes, step_bytes, total_s = 0, _STEP_BYTES_MIN, 0.0
    while size_bytes + step_bytes <= bytes_max and total_s < effort.phase_s:
        began_s = time.perf_counter()
        size_bytes += os.write(descriptor, data[:step_bytes])
        OsFs().fdatasync(descriptor)
        took_s = time.perf_counter() - began_s
        total_s += took_s
        if 2 * took_s <= effort.step_s:
            step_bytes = min(2 * step_bytes, _STEP_BYTES_MAX)
    return size_bytes, total_s


def _read_randomly(descriptor: int, effort: Effort, size_bytes: int) -> float:
    """Return the number of random reads that complete in a second."""
    offsets = random.choices(range(0, size_bytes, _BLOCK_BYTES), k=_READS_MAX)
    began_s = time.perf_counter()

    def read(first: int) -> int:
        block, count = mmap.mmap(-1, _BLOCK_BYTES), 0
        for offset in offsets[first :: effort.readers]:
            os.preadv(descriptor, [block], offset)
            count += 1
            if time.perf_counter() - began_s >= effort.phase_s:
                break
        return count

    with ThreadPoolExecutor(effort.readers) as pool:
        return sum(pool.map(read, range(effort.readers))) / (time.perf_counter() - began_s)
