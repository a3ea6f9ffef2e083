"""A disk that can lose power: an ext4 or XFS file system in a file, mounted through a loop device.

`lose_power` shuts the file system down without flushing its data or its journal (EXT4_IOC_SHUTDOWN, which
XFS shares), so unsynced data in the page cache is lost. The loop device keeps all writes that it has
received. Only the simulator also models volatile disk caches.
"""

import fcntl
import os
import struct
import subprocess
from pathlib import Path

from tests.support.polling import eventually

SIZE_MIB = 512
_EXT4_IOC_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2


def shut_down(mount: Path) -> None:
    """Shut a file system down, so that nothing more reaches the disk and every access fails."""
    fd = os.open(mount, os.O_RDONLY)
    try:
        fcntl.ioctl(fd, _EXT4_IOC_SHUTDOWN, struct.pack("I", _NO_LOG_FLUSH))
    finally:
        os.close(fd)


class Disk:
    """A file system that is mounted at `mount` from its creation until `close`."""

    def __init__(
        self, directory: Path, name: str, file_system: str = "ext4", sector_bytes: int = 512
    ) -> None:
        self._image = directory / f"{name}.{file_system}"
        self._is_ext4, self._sector_bytes = file_system == "ext4", sector_bytes
        self.mount = directory / name
        self.mount.mkdir(parents=True)
        with self._image.open("wb") as image:
            image.truncate(SIZE_MIB << 20)
        options = ["-m", "0", "-b", "4096"] if self._is_ext4 else ["-s", f"size={sector_bytes}"]
        subprocess.run([f"mkfs.{file_system}", "-q", *options, str(self._image)], check=True)
        self._mount()

    def _mount(self) -> None:
        # ext4 commits only every ten minutes, so that durability depends on the program's own syncs.
        options = "noatime,commit=600" if self._is_ext4 else "noatime,nouuid"
        attach = ["losetup", "--find", "--show", f"--sector-size={self._sector_bytes}", str(self._image)]
        device = subprocess.check_output(attach, text=True).strip()
        try:
            subprocess.run(["mount", "-o", options, device, str(self.mount)], check=True)
        finally:  # a mounted device is detached at its unmount
            subprocess.run(["losetup", "--detach", device], check=True)

    def lose_power(self) -> None:
        shut_down(self.mount)

    def return_power(self) -> None:
        """Remount the file system. No process may have files open on it."""
        self._unmount()
        # The mount namespace of a concurrent test may still hold the file system that was shut down.
        # Mounting the same image would reuse that one instead of recovering it.
        if subprocess.check_output(["losetup", "--associated", str(self._image)]):
            copy = self._image.with_suffix(".copy")
            subprocess.run(["cp", "--sparse=always", str(self._image), str(copy)], check=True)
            copy.replace(self._image)
        self._mount()

    def close(self) -> None:
        self._unmount()
        self._image.unlink()

    def _unmount(self) -> None:
        """A killed bookie's index processes exit a moment after it."""
        command = ["umount", str(self.mount)]
        eventually(lambda: subprocess.run(command, check=False).returncode == 0, f"{self.mount} is unmounted")
