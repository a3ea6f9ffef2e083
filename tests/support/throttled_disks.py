"""Loop devices with ext4 that the kernel itself throttles, for results that do not depend on `disks`.

They need root, and the blkio controller of cgroup v1. The limits belong to a new child of this process's own
group, and no existing group is changed. Unlike a real disk, the throttle limits reads and writes separately,
adds no latency, and exempts the kernel's own threads, which write ext4's journal and old dirty pages.
"""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Self

from tests.support.cgroups import NoCgroupError, find_own_group
from tests.support.disks import Speed, VolumeCounts, evict
from tests.support.polling import eventually

_SECTOR_BYTES, _WRITTEN_SECTORS, _FLUSHES = 512, 6, 15  # the last two are fields of a device's `stat`


def _run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


@contextmanager
def memory_device(mount: Path, gib: int) -> Iterator[Path]:
    """Mount a new file system, and yield its device. Its sparse image is in memory."""
    with ExitStack() as exits:
        with tempfile.NamedTemporaryFile(dir="/dev/shm") as image:
            image.truncate(gib << 30)
            _run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init=1", image.name)
            device = Path(_run("losetup", "--find", "--show", image.name))
            exits.callback(_run, "losetup", "--detach", device)
        mount.mkdir(parents=True)
        _run("mount", "-o", "noatime,noinit_itable", device, mount)
        exits.callback(_run, "umount", mount)
        (mount / "lost+found").rmdir()
        yield device


class ThrottledVolume:
    """A mounted device with its limits in the cgroup `group`."""

    def __init__(self, group: Path, device: Path, mount: Path, speed: Speed) -> None:
        self._group, self._mount, self._speed = group, mount, speed
        self._device = Path("/sys/block", device.name)
        self._number = (self._device / "dev").read_text().strip()
        for direction in ("read", "write"):
            for unit, limit in (("iops", speed.iops), ("bps", speed.mb_per_s * 1e6)):
                self._file(f"{direction}_{unit}_device").write_text(f"{self._number} {round(limit)}")

    def evict(self) -> None:
        evict(self._mount)

    @property
    def counts(self) -> VolumeCounts:
        """The I/O so far. Of the `written_bytes`, the `synced_bytes` have passed the throttle.

        The busy time is what the reads need at their tighter limit, plus the same for the writes.
        """
        operations, sizes = self._by_direction("io_serviced"), self._by_direction("io_service_bytes")
        device = (self._device / "stat").read_text().split()
        busy_s = sum(
            max(count / self._speed.iops, size / self._speed.mb_per_s / 1e6)
            for count, size in zip(operations, sizes, strict=True)
        )
        return VolumeCounts(
            reads=operations[0],
            read_bytes=sizes[0],
            cached_reads=0,
            written_bytes=int(device[_WRITTEN_SECTORS]) * _SECTOR_BYTES,
            syncs=int(device[_FLUSHES]),
            synced_bytes=sizes[1],
            operations=sum(operations),
            busy_ns=round(busy_s * 1e9),
            stalls=0,
        )

    def _file(self, name: str) -> Path:
        return self._group / f"blkio.throttle.{name}"

    def _by_direction(self, name: str) -> list[int]:
        values = dict(line.rsplit(" ", 1) for line in self._file(name).read_text().splitlines())
        return [int(values.get(f"{self._number} {direction}", 0)) for direction in ("Read", "Write")]


class ThrottledDisks:
    """Throttles the processes that start with `prefix`. They must exit before its `with` block ends."""

    def __init__(self) -> None:
        parent = find_own_group(controller="blkio")
        if not (parent / "blkio.throttle.read_iops_device").exists():
            raise NoCgroupError(f"{parent} lacks the blkio controller of cgroup v1")
        self._group = Path(tempfile.mkdtemp(prefix="bkctl-test-", dir=parent))
        self.prefix = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self._group / "cgroup.procs")]
        self._devices = ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._devices:
            eventually(self._remove, f"{self._group} is removed")

    def volume(self, speed: Speed, mount: Path, gib: int) -> ThrottledVolume:
        device = self._devices.enter_context(memory_device(mount, gib))
        return ThrottledVolume(self._group, device, mount, speed)

    def _remove(self) -> bool:
        with suppress(OSError):  # it is busy until its processes have exited
            self._group.rmdir()
        return not self._group.exists()
