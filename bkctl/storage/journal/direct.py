"""Writes small group commits with direct I/O into prepared space, so that each takes one round trip.

The first write to a preallocated block changes the file's metadata, so its sync also commits the file
system's own journal, which takes two more round trips. Blocks that were written with zeros need no commit. A
group that passes the *prepared* space therefore carries the next zeros in its own write, and pays one commit
for all the groups that will overwrite them.

Invariants:

- Zeros are written only after the end of the newest group, by the thread that writes the groups, and only
  into space that is already reserved.
- A direct write covers whole physical sectors, so the drive rewrites none that holds an earlier group.
- A direct write is durable only after a sync, which flushes the drive's cache.

Other groups and all readers use the page cache. Linux writes dirty pages before a direct write to their
range, and evicts the range both before and after it, so read-ahead cannot leave stale zeros there.
"""

import errno
import mmap
import os
import time
from contextlib import suppress
from pathlib import Path

from bkctl.runtime.paths import path_exists
from bkctl.storage.fs import NO_SPACE, Buffer, Fs

# Once groups exceed 2 KiB, about 1% of the adds wait for the zeros of a full step, which then determines the
# p99 latency. Such groups get short steps, as long as one of these still serves many of them.
STEP_BYTES, SHORT_STEP_BYTES = 512 << 10, 128 << 10

# Zeros double the written bytes, which is a net loss for larger groups. As groups grow with the load and with
# the delays of a device, this also keeps zeros from a volume whose bandwidth is needed.
SMALL_GROUP_BYTES = 64 << 10
_AVERAGED_GROUPS = 16

RETRIED = NO_SPACE | {errno.EINVAL}
"""The errors after which a group may be written again. EINVAL means that direct I/O is not possible."""

_BLOCK_BYTES = 4096


def find_sector_bytes(directory: Path, devices: Path = Path("/sys/dev/block")) -> int:
    """Return the unit of direct writes in a directory, or 0 if it is not on a known block device.

    That excludes ZFS, Btrfs, tmpfs and network file systems, where zeros would prepare nothing. The unit is
    the physical sector, up to the size in which the file system itself rewrites its data.
    """
    with suppress(OSError, ValueError):
        number = os.stat(directory).st_dev
        device = devices / f"{os.major(number)}:{os.minor(number)}"
        queue = device / ("../queue" if path_exists(device / "partition") else "queue")
        logical, physical = (
            int((queue / f"{kind}_block_size").read_text()) for kind in ("logical", "physical")
        )
        return max(logical, min(physical, _BLOCK_BYTES))
    return 0


class DirectWriter:
    """The direct writes to one journal file.

    Attributes:
        buffer: The aligned memory from which a group is written.
        prepared: The end of the zeros. The groups may have passed it.
    """

    def __init__(self, fs: Fs, path: Path, sector_bytes: int) -> None:
        """Open the file once more. Raises OSError, with EINVAL if its file system has no direct I/O."""
        self._fs = fs
        self._sector_bytes = sector_bytes
        # The second half is never written, so it provides the zeros without occupying memory.
        self._memory = memoryview(mmap.mmap(-1, 2 * STEP_BYTES, flags=mmap.MAP_PRIVATE))
        self.buffer = self._memory[:STEP_BYTES]
        self.fd = fs.open(path, os.O_WRONLY | getattr(os, "O_DIRECT", 0))
        self.prepared = 0
        self._mean_bytes = 0.0  # of the recent groups
        self._is_supported = True

    def note_groups(self, count: int, size_bytes: int) -> None:
        """Learn the load from groups of this total size, however they were written."""
        self._mean_bytes += (size_bytes - count * self._mean_bytes) / max(count, _AVERAGED_GROUPS)

    def accepts(self, position: int) -> bool:
        """Return whether the group at `position` should be written directly."""
        is_aligned = position % self._sector_bytes == 0  # the header is shorter than a large sector
        return self._is_supported and is_aligned and self._mean_bytes <= SMALL_GROUP_BYTES

    def write_synced(self, parts: list[Buffer], position: int, end: int, reserved: int) -> int | None:
        """Write and sync the group from `position` to `end`, with zeros up to `reserved` at most.

        Returns:
            The `time.monotonic_ns()` at which the wait for the device began, or None if the caller must write
            the group through the page cache instead.

        Raises:
            OSError: The write failed. Like a failed sync, it must not be retried.
            SyncFailedError: The sync failed.
        """
        start = STEP_BYTES - (end - position)
        if start < 0 or not self.accepts(position):
            return None
        self.buffer[start:] = b"".join(parts)
        zeros_bytes = 0
        if end > self.prepared:
            is_short = STEP_BYTES / 256 < self._mean_bytes <= SHORT_STEP_BYTES / 16
            step_bytes = SHORT_STEP_BYTES if is_short else STEP_BYTES
            self.prepared = min(end + -end % step_bytes, reserved - reserved % self._sector_bytes)
            zeros_bytes = self.prepared - end
        began_ns = time.monotonic_ns()
        try:
            self._fs.write_synced(self.fd, [self._memory[start : STEP_BYTES + zeros_bytes]], position)
        except OSError as error:
            if error.errno not in RETRIED:
                raise
            self._is_supported = error.errno != errno.EINVAL
            return None  # on a full disk, the group may still fit without the zeros
        return began_ns

    def close(self) -> None:
        self._fs.close(self.fd)
