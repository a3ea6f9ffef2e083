"""Detects directories whose disk is not mounted, so that nothing is written to the file system beneath.

The variable BKCTL_MOUNT_POINTS lists the expected mount points, separated by commas. The item `auto` stands
for those of /etc/fstab and of the administrator's mount units. Generated units set the variable, because a
dependency on a mount would stop the whole bookie when one disk fails.

Source: fstab(5), systemd.mount(5), and systemd.unit(5) for the escaping of paths.
"""

import os
import re
from collections.abc import Iterable
from pathlib import Path

from bkctl.errors import BookieStartError

VARIABLE, AUTO = "BKCTL_MOUNT_POINTS", "auto"

_MOUNTED, _FSTAB = Path("/proc/self/mounts"), Path("/etc/fstab")
_UNIT_DIRECTORIES = ("/etc/systemd/system", "/run/systemd/system", "/run/systemd/generator")


def mounted_points() -> set[str]:
    """Return the current mount points, including those of bind mounts."""
    return _read_table(_MOUNTED)


def possible_mount_points(path: Path | str) -> list[str]:
    """Return `path` and its ancestors except the root, both as written and with symbolic links resolved."""
    forms = (Path(os.path.abspath(path)), Path(os.path.realpath(path)))
    return [*dict.fromkeys(str(each) for form in forms for each in (*form.parents[::-1], form) if each.name)]


def mount_unit(point: str) -> str:
    """Return the name of the systemd unit of a mount point."""
    name = re.sub(rb"^\.|[^\w:./]", lambda match: b"\\x%02x" % match[0][0], os.fsencode(point.strip("/")))
    return f"{name.decode().replace('/', '-')}.mount"


def describe_unmounted(path: str) -> str:
    """Describe the expected mount that a directory lacks, or return "". Blocks."""
    if not (listed := os.environ.get(VARIABLE)):
        return ""
    expected = {os.path.normpath(each) for each in listed.split(",")}
    points, mounted = possible_mount_points(path), mounted_points()
    if AUTO in expected:
        expected |= _read_table(_FSTAB) | set(filter(_has_unit, points))
    for point in points:
        if point in expected and point not in mounted and os.path.realpath(point) not in mounted:
            return f"{path} is unusable: {point} is not mounted"
    return ""


def require_mounted(paths: Iterable[str]) -> None:
    """Raise BookieStartError if one of the directories lacks an expected mount. Blocks."""
    for path in paths:
        if reason := describe_unmounted(path):
            raise BookieStartError(
                f"{reason}; mount the disk, or remove an obsolete mount point from /etc/fstab, the mount"
                f" units and the service's {VARIABLE}"
            )


def _has_unit(point: str) -> bool:
    return any(os.path.isfile(Path(directory, mount_unit(point))) for directory in _UNIT_DIRECTORIES)


def _read_table(table: Path) -> set[str]:
    """Return the mount points of a file in the format of fstab, or none if it is unreadable."""
    try:
        rows = [line.split() for line in table.read_bytes().splitlines()]
    except OSError:
        return set()
    return {_unescape(row[1]) for row in rows if len(row) > 1 and not row[0].startswith(b"#")}


def _unescape(field: bytes) -> str:
    raw = re.sub(rb"\\([0-3][0-7]{2})", lambda match: bytes([int(match[1], 8)]), field)
    return os.path.normpath(os.fsdecode(raw))
