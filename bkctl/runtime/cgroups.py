"""Finds the directories of a process's cgroup and of its ancestors, for cgroup v1 and v2.

Source: proc(5), cgroups(7), cgroup_namespaces(7).
"""

import os
import re
from pathlib import Path


def find_groups(controller: str, pid: int | None, proc: Path) -> list[Path]:
    """Return a process's own group for a controller, followed by the ancestors that this process can see."""
    groups: dict[str, Path] = {}
    for controllers, path in re.findall(
        r"(?m)^\d+:([^:\n]*):(.*)$", read_file(proc / str(pid or "self") / "cgroup")
    ):
        groups |= dict.fromkeys(controllers.split(","), Path(path))
    is_v1 = controller in groups
    group = groups.get(controller if is_v1 else "")
    found: list[list[Path]] = []
    pattern = r"(?m)^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) \S* (\S+)$"
    for root, mount_point, kind, options in re.findall(pattern, read_file(proc / "self/mountinfo")):
        matches = controller in options.split(",") if is_v1 else kind == "cgroup2"
        if matches and group is not None and group.is_relative_to(_unescape(root)):
            own = group.relative_to(_unescape(root))
            if ".." not in own.parts:
                found.append([_unescape(mount_point) / each for each in (own, *own.parents)])
    # Of several mounts, the highest one shows the most ancestors, unless a later mount covers it.
    return max((each for each in found if os.path.isdir(each[0])), key=len, default=[])


def read_file(path: Path) -> str:
    """Return the text of a kernel's file, or "" if it is absent or unreadable."""
    try:
        with path.open("rb", buffering=0) as file:
            return os.fsdecode(file.readall())
    except OSError:
        return ""


def _unescape(text: str) -> Path:
    return Path(re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text))
