"""A disk that can lose power: an ext4 file system in a file, mounted through a loop device.

`lose_power` shuts the file system down without flushing its data or its journal (EXT4_IOC_SHUTDOWN), so
unsynced data in the page cache is lost. The loop device keeps all writes that it has received. Only the
simulator also models volatile disk caches.
"""

import fcntl
import os
import struct
import subprocess
from pathlib import Path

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

    def __init__(self, directory: Path, name: str) -> None:
        self._image = directory / f"{name}.ext4"
        self.mount = directory / name
        self.mount.mkdir(parents=True)
        with self._image.open("wb") as image:
            image.truncate(SIZE_MIB << 20)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", str(self._image)], check=True)
        self._mount()

    def _mount(self) -> None:
        # ext4 commits only every ten minutes, so that durability depends on the program's own syncs.
        options = "loop,noatime,commit=600"
        subprocess.run(["mount", "-o", options, str(self._image), str(self.mount)], check=True)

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
        subprocess.run(["umount", str(self.mount)], check=True)
