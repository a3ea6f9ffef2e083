"""New cgroups for any program. No existing group is changed.

A new group is a child of this process's own. With cgroup v2, only the root or a group without processes can
limit its children, so BKCTL_TEST_CGROUP must usually name the directory of a group that is delegated to you.
"""

import os
import signal
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Self

from tests.support.polling import eventually

VARIABLE = "BKCTL_TEST_CGROUP"


class NoCgroupError(Exception):
    """This process cannot create a cgroup with the limit that it needs."""


def find_own_group(process: Path = Path("/proc/self"), controller: str = "memory") -> Path:
    """Return the directory of a process's cgroup for one controller."""
    groups = {}
    for line in (process / "cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        groups |= dict.fromkeys(controllers.split(","), Path(path))
    is_v1 = controller in groups
    group = groups.get(controller if is_v1 else "")
    for line in (process / "mountinfo").read_text().splitlines():
        _, _, _, root, mount_point, *_, kind, _, options = line.split(" ")
        matches = kind == "cgroup" and controller in options.split(",") if is_v1 else kind == "cgroup2"
        if matches and group and group.is_relative_to(root):
            return mount_point / group.relative_to(root)
    raise NoCgroupError(f"no cgroup file system with the {controller} controller is mounted")


class ChildGroup:
    """A group for the processes that start with `prefix`, and their children.

    The end of its `with` block kills those that remain, and removes the group.

    Args:
        v1_file: A file of the controller that only cgroup v1 has.
        beside: The group of another limit of the same processes. It is shared if it is in the same hierarchy,
            as always with cgroup v2, because a process has only one group there.
    """

    def __init__(self, controller: str, v1_file: str, beside: "ChildGroup | None") -> None:
        parent = Path(os.environ.get(VARIABLE) or find_own_group(controller=controller))
        advice = f"set {VARIABLE} to a writable cgroup whose children have the {controller} controller"
        delegated = parent / "cgroup.subtree_control"
        self.is_v1 = (parent / v1_file).exists()
        if not (self.is_v1 or (delegated.exists() and controller in delegated.read_text().split())):
            raise NoCgroupError(f"{parent} cannot limit the {controller} of a child group; {advice}")
        self.directory: Path
        try:
            if beside is not None and beside.directory.parent == parent:
                self.directory = beside.directory
            else:
                self.directory = Path(tempfile.mkdtemp(prefix="bkctl-test-", dir=parent))
        except OSError as error:
            raise NoCgroupError(f"cannot create a group in {parent}: {error.strerror}; {advice}") from error
        self._members = self.directory / "cgroup.procs"
        self.prefix = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self._members)]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        eventually(self._remove, f"{self.directory} is removed")

    def _remove(self) -> bool:
        for pid in self._members.read_text().split() if self.directory.exists() else ():
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        with suppress(OSError):  # it is busy until they have exited
            self.directory.rmdir()
        return not self.directory.exists()
