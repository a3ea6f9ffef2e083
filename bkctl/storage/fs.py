"""The file system interface of the storage layer, which lets tests drop, tear and fail writes.

All file access in `bkctl.storage` goes through an `Fs`, or uses its `locate`. Every implementation ensures:

- `write` and `write_all` write every byte or raise, so a caller never sees a short write.
- Data is durable only after `fdatasync` or `fsync` of the file, and a name only after `fsync_dir` of its
  directory. A failed sync may have lost the data permanently, so the caller must never retry it.
- An OSError is propagated unchanged for the caller to interpret.
"""

import _thread
import errno
import fcntl
import logging
import os
import shutil
import threading
import time
from collections.abc import Container, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import cached_property
from pathlib import Path
from typing import Protocol

from bkctl.native import extension
from bkctl.storage import linux_calls, modes
from bkctl.storage.pinned import PinnedDirectories

log = logging.getLogger(__name__)

Buffer = bytes | bytearray | memoryview

NO_SPACE = frozenset((errno.ENOSPC, errno.EDQUOT))  # errno values for a full disk or quota

DIRECT_ALIGNMENT = 4096  # of the buffer, offset and size of an uncached read

# On macOS, fsync(2) leaves data in the drive's volatile cache, where a power failure loses it.
_FULL_SYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)
_NO_SUCH_CALL = frozenset((errno.ENOSYS, errno.EOPNOTSUPP, errno.ENOTSUP))
_NOT_SUPPORTED = _NO_SUCH_CALL | {errno.ENOTTY, errno.EINVAL}

_read_parts = extension.read_parts
_write_sliced = extension.write_sliced

_ZEROS = bytes(1 << 20)
SLICED_BYTES = 1 << 20  # two slices of native/write_sliced.c
_BUFFERS_PER_CALL = min(os.sysconf("SC_IOV_MAX"), 1024)

# Syncs stall while their disk frees space, for up to 1.5 s with a 2 GiB file. Freeing consecutive 64 MiB
# slices halved the throughput of three bookies for 3 s. Slices are therefore small, and freeing takes 10% of
# the time. With 16 outstanding adds, p99 latency is then 6 ms, compared with 5 ms when nothing is freed.
_SLICE_BYTES = 4 << 20
_PAUSE_RATIO = 9  # pause nine times as long as the last slice took


class Fs(Protocol):
    """A file system with descriptor-based file access. Every call may block and may raise OSError."""

    def pin(self, directory: Path) -> None:
        """Let this path, and all paths below it, lead to the same directory as now, even after an unmount."""

    def unpin(self, directory: Path) -> None:
        """Undo `pin`, if the directory is pinned, so that its disk can be unmounted."""

    def locate(self, path: Path) -> AbstractContextManager[Path]:
        """Yield the path by which a call outside this interface must access a file, within the block."""

    def open(self, path: Path, flags: int) -> int:
        """Open a file with `os.open` flags, and return its descriptor. New files are private; see `modes`."""

    def close(self, fd: int) -> None: ...

    def read(self, fd: int, size_bytes: int, offset: int) -> bytes:
        """Read `size_bytes` bytes at `offset`. The result is shorter only at the end of the file."""

    def read_uncached(self, fd: int, buffer: memoryview, offset: int) -> int:
        """Fill `buffer` from the disk, not from the page cache, and return the number of bytes read.

        That is less than its size only at the end of the file. See `DIRECT_ALIGNMENT`. The descriptor must
        not be used for other reads afterwards.
        """

    def read_parts(self, parts: list[tuple[int, int, int]]) -> list[bytes | OSError]:
        """Read several (descriptor, size, offset) ranges, submitting them to the disk at once."""

    def write(self, fd: int, data: Buffer, offset: int) -> None:
        """Write all of `data` at `offset`."""

    def write_all(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        """Write `buffers` consecutively, starting at `offset`. Memoryviews must have the byte format."""

    def write_sliced(self, fd: int, buffers: list[Buffer], offset: int) -> None:
        """Call `write_all`. Above SLICED_BYTES, the device may store one part while the next is copied."""

    def write_synced(self, fd: int, buffers: list[Buffer], offset: int) -> int:
        """Call `write_sliced` and `fdatasync`, and return the `time.monotonic_ns()` between the two.

        Raises OSError if the write failed, and SyncFailedError if only the sync failed.
        """

    def size(self, fd: int) -> int:
        """Return the length of the file in bytes."""

    def allocated_bytes(self, fd: int) -> int:
        """Return the space that the file occupies, which excludes its holes."""

    def link_count(self, fd: int) -> int:
        """Return the number of names that the file has."""

    def truncate(self, fd: int, size_bytes: int) -> None: ...

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        """Reserve blocks and extend the file with zeros up to `offset + size_bytes`."""

    def punch_hole(self, fd: int, offset: int, size_bytes: int) -> bool:
        """Make a range read as zeros, and free its whole blocks. The file keeps its length.

        Returns False, and changes nothing, if the file system has no holes. Like a write, a hole may become
        durable at any time, in any order with other unsynced changes. It can fail with ENOSPC.
        """

    def write_back(self, fd: int) -> None:
        """Send the file's written data to the device, and wait for it. This makes nothing durable.

        A failure counts as a failed sync, because the kernel does not report the error again.
        """

    def fdatasync(self, fd: int) -> None: ...

    def fsync(self, fd: int) -> None: ...

    def drop_cached(self, fd: int, offset: int, size_bytes: int) -> None:
        """Advise the kernel that these synced bytes will not be read soon."""

    def prefetch(self, fd: int, offset: int, size_bytes: int) -> None:
        """Advise the kernel that these bytes will be read soon."""

    def fsync_dir(self, path: Path) -> None:
        """Make creations, renames and deletions in the directory `path` durable."""

    def exists(self, path: Path) -> bool: ...

    def listdir(self, path: Path) -> list[str]:
        """Return the names in the directory, sorted."""

    def mkdir(self, path: Path) -> None:
        """Create the directory and its parents, unless it exists."""

    def rename(self, old: Path, new: Path) -> None:
        """Rename `old` to `new`, replacing an existing file atomically."""

    def link(self, old: Path, new: Path) -> None:
        """Create a hard link to `old`. Raises FileExistsError if `new` exists."""

    def unlink(self, path: Path) -> None: ...

    def discard(self, path: Path) -> None:
        """Delete a file that is no longer read. The name is removed at once; the space may be freed later."""

    def usable_bytes(self, path: Path) -> int:
        """Return the space available to an unprivileged user on the file system of `path`."""

    def total_bytes(self, path: Path) -> int:
        """Return the size of the file system of `path`."""


class SyncFailedError(Exception):
    """A sync failed with `error`.

    This is not an OSError, so that code which retries failed writes cannot retry a sync by accident.
    """

    def __init__(self, error: OSError) -> None:
        super().__init__(str(error))
        self.error = error


class OsFs:
    """Implements `Fs` with the operating system's calls."""

    @cached_property
    def _directories(self) -> PinnedDirectories:
        return PinnedDirectories()

    def pin(self, directory: Path) -> None:
        self._directories.pin(directory)

    def unpin(self, directory: Path) -> None:
        self._directories.unpin(directory)

    def locate(self, path: Path) -> AbstractContextManager[Path]:
        return self._directories.locate(path)

    def open(self, path: Path, flags: int) -> int:
        return self._open_located(path, flags)

    def _open_located(self, path: Path, flags: int) -> int:
        with self.locate(path) as located:
            return modes.open_descriptor(located, flags)

    def close(self, fd: int) -> None:
        os.close(fd)

    def read(self, fd: int, size_bytes: int, offset: int) -> bytes:
        data = os.pread(fd, size_bytes, offset)
        while 0 < len(data) < size_bytes:  # cut short by a signal, a kernel limit or the end of the file
            more = os.pread(fd, size_bytes - len(data), offset + len(data))
            if not more:
                break
            data += more
        return data

    def read_uncached(self, fd: int, buffer: memoryview, offset: int) -> int:
        with suppress_errno(_NOT_SUPPORTED):
            _bypass_cache(fd, True)
            return _read_into(fd, buffer, offset)
        _bypass_cache(fd, False)
        self.drop_cached(fd, offset, len(buffer))
        count = _read_into(fd, buffer, offset)
        self.drop_cached(fd, offset, len(buffer))
        return count

    def read_parts(self, parts: list[tuple[int, int, int]]) -> list[bytes | OSError]:
        if len(parts) > 1:
            for fd, size_bytes, offset in parts:
                self.prefetch(fd, offset, size_bytes)
        found: list[bytes | OSError] = []
        for part in parts:
            try:
                found.append(self.read(*part))
            except OSError as error:
                found.append(error)
        return found

    def write(self, fd: int, data: Buffer, offset: int) -> None:
        written = os.pwrite(fd, data, offset)
        while written < len(data):
            written += os.pwrite(fd, memoryview(data)[written:], offset + written)

    def write_all(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        for first in range(0, len(buffers), _BUFFERS_PER_CALL):
            chunk = buffers[first : first + _BUFFERS_PER_CALL]
            size_bytes = sum(map(len, chunk))
            written = os.pwritev(fd, chunk, offset)
            if written < size_bytes:
                self.write(fd, memoryview(b"".join(chunk))[written:], offset + written)
            offset += size_bytes

    def write_sliced(self, fd: int, buffers: list[Buffer], offset: int) -> None:
        self.write_all(fd, buffers, offset)

    def write_synced(self, fd: int, buffers: list[Buffer], offset: int) -> int:
        self.write_all(fd, buffers, offset)
        written_ns = time.monotonic_ns()
        try:
            self.fdatasync(fd)
        except OSError as error:
            raise SyncFailedError(error) from error
        return written_ns

    def size(self, fd: int) -> int:
        return os.fstat(fd).st_size

    def allocated_bytes(self, fd: int) -> int:
        return 512 * os.fstat(fd).st_blocks

    def link_count(self, fd: int) -> int:
        return os.fstat(fd).st_nlink

    def truncate(self, fd: int, size_bytes: int) -> None:
        os.ftruncate(fd, size_bytes)

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        try:
            os.posix_fallocate(fd, offset, size_bytes)
        except AttributeError:  # macOS
            self._fill(fd, offset + size_bytes)
        except OSError as error:  # glibc falls back to writing zeros by itself, but musl does not
            if error.errno not in _NOT_SUPPORTED:
                raise
            self._fill(fd, offset + size_bytes)

    def _fill(self, fd: int, end: int) -> None:
        """Write zeros from the end of the file to `end`."""
        for offset in range(self.size(fd), end, len(_ZEROS)):
            self.write(fd, memoryview(_ZEROS)[: end - offset], offset)

    def punch_hole(self, fd: int, offset: int, size_bytes: int) -> bool:
        with suppress_errno(_NOT_SUPPORTED):
            linux_calls.punch_hole(fd, offset, size_bytes)
            return True
        return False

    def write_back(self, fd: int) -> None:
        with suppress_errno(_NO_SUCH_CALL):
            linux_calls.write_dirty_pages(fd)
            return
        self.fdatasync(fd)

    def fdatasync(self, fd: int) -> None:
        if _FULL_SYNC is None and hasattr(os, "fdatasync"):
            os.fdatasync(fd)
        else:
            self.fsync(fd)

    def fsync(self, fd: int) -> None:
        if _FULL_SYNC is None:
            os.fsync(fd)
            return
        try:
            fcntl.fcntl(fd, _FULL_SYNC)
        except OSError as error:
            if error.errno not in _NOT_SUPPORTED:
                raise
            reason = "this file system cannot flush the drive's cache (F_FULLFSYNC): use a local disk"
            raise OSError(error.errno, reason) from error

    def drop_cached(self, fd: int, offset: int, size_bytes: int) -> None:
        if hasattr(os, "posix_fadvise"):  # not on macOS
            os.posix_fadvise(fd, offset, size_bytes, os.POSIX_FADV_DONTNEED)

    def prefetch(self, fd: int, offset: int, size_bytes: int) -> None:
        if hasattr(os, "posix_fadvise"):
            os.posix_fadvise(fd, offset, size_bytes, os.POSIX_FADV_WILLNEED)

    def fsync_dir(self, path: Path) -> None:
        fd = self._open_located(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            self.fsync(fd)
        finally:
            os.close(fd)

    def exists(self, path: Path) -> bool:
        with self.locate(path) as located:
            return os.path.exists(located)

    def listdir(self, path: Path) -> list[str]:
        with self.locate(path) as located:
            return sorted(os.listdir(located))

    def mkdir(self, path: Path) -> None:
        with self.locate(path) as located:
            modes.create_directories(located)

    def rename(self, old: Path, new: Path) -> None:
        with self.locate(old) as source, self.locate(new) as target:
            os.replace(source, target)

    def link(self, old: Path, new: Path) -> None:
        with self.locate(old) as source, self.locate(new) as target:
            os.link(source, target)

    def unlink(self, path: Path) -> None:
        with self.locate(path) as located:
            os.unlink(located)

    def discard(self, path: Path) -> None:
        try:
            fd = self._open_located(path, os.O_RDWR)
        except PermissionError:  # another user owns the file, but it can still be unlinked
            self.unlink(path)
            return
        try:
            self.unlink(path)
            large = os.fstat(fd).st_size > _SLICE_BYTES
        except OSError:
            os.close(fd)
            raise
        if large:
            threading.Thread(target=_free_gradually, args=(fd,), name="free space", daemon=True).start()
        else:
            os.close(fd)

    def usable_bytes(self, path: Path) -> int:
        with self.locate(path) as located:
            stat = os.statvfs(located)
        return stat.f_bavail * stat.f_frsize

    def total_bytes(self, path: Path) -> int:
        with self.locate(path) as located:
            stat = os.statvfs(located)
        return stat.f_blocks * stat.f_frsize


class NativeFs(OsFs):
    """An `OsFs` that releases the GIL only once per call, for processes with a busy event loop.

    A `write_synced` of 100 KB to disk is 2% faster next to an event loop that is busy half the time, and 14%
    faster next to a saturated one. With an idle loop there is no difference. Without the C extension, this
    class behaves like `OsFs`, except for `close`.
    """

    def close(self, fd: int) -> None:
        """Close a file. The main thread runs the event loop, so its finalizers leave that to another."""
        if threading.get_ident() != threading.main_thread().ident:
            os.close(fd)
        else:  # `threading` takes locks that the code which a finalizer interrupts may hold
            _thread.start_new_thread(os.close, (fd,))

    def read_parts(self, parts: list[tuple[int, int, int]]) -> list[bytes | OSError]:
        if _read_parts is None:
            return super().read_parts(parts)
        return [
            OSError(found, os.strerror(found)) if isinstance(found, int) else found
            for found in _read_parts(parts)
        ]

    def write_sliced(self, fd: int, buffers: list[Buffer], offset: int) -> None:
        if _write_sliced is None:
            self.write_all(fd, buffers, offset)
        else:
            _write_sliced(fd, buffers, offset, False)

    def write_synced(self, fd: int, buffers: list[Buffer], offset: int) -> int:
        if _write_sliced is None:
            return super().write_synced(fd, buffers, offset)
        written_ns, failure = _write_sliced(fd, buffers, offset, True)
        if failure:
            raise SyncFailedError(OSError(failure, os.strerror(failure)))
        return written_ns


def _bypass_cache(fd: int, wanted: bool) -> None:
    """Enable or disable direct I/O. Raises OSError if the file system does not support it."""
    if hasattr(fcntl, "F_NOCACHE"):  # macOS
        fcntl.fcntl(fd, fcntl.F_NOCACHE, int(wanted))
    else:
        fcntl.fcntl(fd, fcntl.F_SETFL, os.O_DIRECT if wanted else 0)


def _read_into(fd: int, buffer: memoryview, offset: int) -> int:
    """Fill `buffer` up to the end of the file. A direct read may be cut short before a bad sector."""
    count = os.preadv(fd, [buffer], offset)
    while (
        count < len(buffer) and not count % 512 and (more := os.preadv(fd, [buffer[count:]], offset + count))
    ):
        count += more
    return count


def _free_gradually(fd: int) -> None:
    """Close an unlinked file, first truncating it in slices unless it has another hard link."""
    try:
        found = os.fstat(fd)
        if found.st_nlink == 0:
            for size_bytes in range(found.st_size - _SLICE_BYTES, 0, -_SLICE_BYTES):
                began = time.monotonic()
                os.ftruncate(fd, size_bytes)
                time.sleep(_PAUSE_RATIO * (time.monotonic() - began))
    except OSError as error:
        log.warning("cannot free the space of a deleted file gradually: %s", error)
    finally:
        os.close(fd)


def flush_drive(directory: Path) -> None:
    """Flush the drive's cache after a library's fsync(2), on systems where fsync is insufficient."""
    if _FULL_SYNC is not None:
        OsFs().fsync_dir(directory)


def is_disk_full(error: BaseException) -> bool:
    """Return whether the error or one of its causes has the errno of a full disk or an exceeded quota."""
    if isinstance(error, OSError) and error.errno in NO_SPACE:
        return True
    return error.__cause__ is not None and is_disk_full(error.__cause__)


@contextmanager
def suppress_errno(numbers: Container[int | None]) -> Iterator[None]:
    """Suppress an OSError that has one of these numbers."""
    try:
        yield
    except OSError as error:
        if error.errno not in numbers:
            raise


@contextmanager
def open_file(fs: Fs, path: Path, flags: int = os.O_RDONLY) -> Iterator[int]:
    """Yield the descriptor of a file, and close it afterwards. Raises OSError."""
    fd = fs.open(path, flags)
    try:
        yield fd
    finally:
        fs.close(fd)


def size_of(fs: Fs, path: Path) -> int:
    """Return the size of an existing file. Raises OSError."""
    with open_file(fs, path) as fd:
        return fs.size(fd)


def read_file(fs: Fs, path: Path, size_bytes_max: int) -> bytes:
    """Return the first `size_bytes_max` bytes of a small file.

    Raises:
        OSError: The file cannot be read; FileNotFoundError if it does not exist.
    """
    with open_file(fs, path) as fd:
        return fs.read(fd, min(fs.size(fd), size_bytes_max), 0)  # a read allocates all that it requests


def write_file(fs: Fs, path: Path, data: Buffer, *, sync: bool) -> None:
    """Overwrite a small file in place, as upstream does with lastMark and lastId.

    The file is truncated only after the write, so a crash never leaves it empty. A file of at most one sector
    has either the old or the new content. With `sync`, the name of a new file is made durable too.
    """
    existed = fs.exists(path)
    with open_file(fs, path, os.O_WRONLY | os.O_CREAT) as fd:
        fs.write(fd, data, 0)
        if fs.size(fd) > len(data):
            fs.truncate(fd, len(data))
        if sync:
            fs.fsync(fd)
    if sync and not existed:
        fs.fsync_dir(path.parent)


def write_atomically(fs: Fs, path: Path, data: Buffer) -> None:
    """Replace a file atomically and durably. A crash can leave the temporary `NAME.new` behind."""
    temporary = path.with_name(f"{path.name}.new")
    write_file(fs, temporary, data, sync=True)
    fs.rename(temporary, path)
    fs.fsync_dir(path.parent)


def copy_file(source: Path, target: Path) -> None:
    """Copy a file's content to a private file, without a sync."""
    with open(source, "rb") as old, open(target, "wb", opener=modes.open_descriptor) as new:
        shutil.copyfileobj(old, new)


def sync_file(path: Path, fs: Fs) -> None:
    with open_file(fs, path) as descriptor:
        fs.fsync(descriptor)
