"""Finds the mount of a directory, and the directories that draw on the same pool of space.

`st_dev` does not identify such a pool, because each btrfs subvolume and each ZFS dataset has its own. A
subvolume reports the size of its whole file system. A dataset reports as its size what it holds itself, plus
the free space of its pool or the rest of its quota.

Conversely, project quotas divide one file system into several pools. Their sizes may be equal, and their free
space is that of the file system once that is lower. Only different free space therefore shows that
directories are separate. Without that evidence they count as one pool, which promises less and reserves more.

`storage.device.identity` has the rule for devices.

Source: `zfs_statvfs` of OpenZFS.
"""

import os
import re
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from bkctl.storage.fs import Fs

_MOUNTS = Path("/proc/self/mountinfo")
_DRIFT_SHARE = 0.01  # of a dataset's size, by which its free space may change while the others are measured
_RECHECKS = 3  # of the free space, before directories on one file system count as separate


@dataclass(frozen=True, slots=True)
class Mount:
    """A mounted file system. `device` is its number, which all subvolumes have in common."""

    point: str = ""
    file_system: str = ""
    options: tuple[str, ...] = ()
    source: str = ""
    device: int = 0


class FileSystem(NamedTuple):
    """The identity of a file system, including its subvolumes. `zfs_pool` is empty unless it is a dataset."""

    device: int
    zfs_pool: str = ""


class Space(NamedTuple):
    """The size and the free space that a directory reports."""

    file_system: FileSystem
    total_bytes: int
    free_bytes: int


class Pool(NamedTuple):
    """Space that directories share. `number` distinguishes the pools of one measurement, and is not 0."""

    number: int
    total_bytes: int
    free_bytes: int


def read_mounts() -> list[Mount]:
    """Return the mounts visible to this process in mount order, or none if they are not listed."""
    try:
        lines = _MOUNTS.read_text(errors="surrogateescape").splitlines()
    except OSError:
        return []
    return [mount for line in lines if (mount := parse_mount(line)) is not None]


def parse_mount(line: str) -> Mount | None:
    """Parse a line of /proc/self/mountinfo; options of the mount and of the file system are combined."""
    before, separator, after = line.partition(" - ")
    fields, more = before.split(), after.split()
    if not separator or len(fields) < 6 or len(more) < 3:
        return None
    options = tuple(dict.fromkeys((*fields[5].split(","), *more[2].split(","))))
    device = os.makedev(*map(int, fields[2].split(":")))
    return Mount(_unescape(fields[4]), more[0], options, _unescape(more[1]), device)


def _unescape(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


def find_mount(directory: Path, mounts: Sequence[Mount]) -> Mount:
    """Return the mount of a directory: the innermost, and of equal mount points the last. Blocks."""
    resolved, best = Path(os.path.realpath(directory)), Mount()
    for mount in mounts:
        if resolved.is_relative_to(mount.point) and len(mount.point) >= len(best.point):
            best = mount
    return best


def file_system_of(directory: Path, device: int) -> FileSystem:
    """Return the file system of a directory whose `st_dev` is `device`. Blocks."""
    if os.major(device):  # subvolumes and datasets have the major number 0
        return FileSystem(device)
    mount = find_mount(directory, read_mounts())
    if mount.file_system == "btrfs":
        return FileSystem(mount.device)
    return FileSystem(device, mount.source.partition("/")[0] if mount.file_system == "zfs" else "")


def find_quotas[Key](
    spaces: Mapping[Key, Space], measure_free: Callable[[Key], int]
) -> dict[Key, Key | None]:
    """Return the first directory with the same quota for each, or None if its file system is not divided.

    Directories whose free space differs are measured again in turn, because a write or a deletion between two
    measurements also causes a difference. Raises what `measure_free` raises.
    """
    quotas: dict[Key, Key | None] = dict.fromkeys(spaces)
    for file_system in dict.fromkeys(space.file_system for space in spaces.values()):
        samples = {key: [each.free_bytes] for key, each in spaces.items() if each.file_system == file_system}
        if len({first for (first,) in samples.values()}) == 1:
            continue
        for key in [*samples] * _RECHECKS:
            samples[key].append(measure_free(key))
        firsts: dict[Key, Key] = {}
        for key, own in samples.items():
            firsts[key] = next((each for each in firsts.values() if not _differ(own, samples[each])), key)
        if len({*firsts.values()}) > 1:
            quotas |= firsts
    return quotas


def _differ(one: Sequence[int], other: Sequence[int]) -> bool:
    """Return whether two series are further apart than either of them varies."""
    gap = max(min(one) - max(other), min(other) - max(one))
    return gap > max(max(one) - min(one), max(other) - min(other))


def pools_of[Key](spaces: Mapping[Key, Space], quotas: Mapping[Key, Key | None]) -> dict[Key, Pool]:
    """Return the pool of each directory, given the result of `find_quotas`. Performs no I/O."""
    limits = {key: (space.file_system, quotas.get(key)) for key, space in spaces.items()}
    # If quotas of different sizes count as one pool, diskUsageThreshold is reached first in the largest.
    distinct = {limits[key]: spaces[key] for key in sorted(spaces, key=lambda key: spaces[key].total_bytes)}
    groups: dict[Hashable, dict[Hashable, Space]] = {}
    for limit, space in distinct.items():
        sharing = (first for first, group in groups.items() if _share_free_space(space, group[first]))
        groups.setdefault(next(sharing, limit), {})[limit] = space
    pools: dict[Hashable, Pool] = {}
    for number, (first, group) in enumerate(groups.items(), 1):
        used_bytes = sum(each.total_bytes - each.free_bytes for each in group.values())
        free_bytes = group[first].free_bytes
        pools |= dict.fromkeys(group, Pool(number, used_bytes + free_bytes, free_bytes))
    return {key: pools[limit] for key, limit in limits.items()}


def _share_free_space(one: Space, other: Space) -> bool:
    """Return whether both are datasets that are limited by the same pool, and not by quotas of their own.

    With equal quotas, the free space may be similar too, but the sizes then agree better.
    """
    if not one.file_system.zfs_pool or one.file_system.zfs_pool != other.file_system.zfs_pool:
        return False
    smaller, larger = sorted((one.total_bytes, other.total_bytes))
    return abs(one.free_bytes - other.free_bytes) <= min(_DRIFT_SHARE * smaller, larger - smaller)


def measure_pools(directories: Iterable[Path], fs: Fs) -> dict[Path, Pool]:
    """Return the pool of each of these existing directories. Blocks. Raises OSError."""
    spaces = {
        each: Space(file_system_of(each, each.stat().st_dev), fs.total_bytes(each), fs.usable_bytes(each))
        for each in directories
    }
    return pools_of(spaces, find_quotas(spaces, fs.usable_bytes))
