"""An in-memory file system that can lose power, and the bookie's indexes on it.

Synced data survives a power loss. `Loss` selects which unsynced writes and directory entries survive too.
Every modifying call is counted, so that a test can inject a power loss or an error at each one.

The file system follows the contract in `bkctl.storage.fs`. Like RocksDB, the indexes apply batches atomically
and in order.
"""

import enum
import errno
import os
import random
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bkctl.formats import entry_log_metadata as log_metadata
from bkctl.formats import index as fmt
from bkctl.formats.entry_log_metadata import EntryLogMetadata
from bkctl.storage.fs import Buffer, SyncFailedError
from bkctl.storage.index.keys import NOT_INDEXED, Keys, entry_keys

_SECTOR = 512
_BLOCK = 4096
_DISK_BYTES = 1 << 40


class PowerLossError(BaseException):
    """A simulated power loss, which the code under test must not catch."""


class Loss(enum.Enum):
    """What a power loss leaves of the writes that were not synced."""

    ALL = "none of them"
    NOTHING = "all of them"
    TAIL = "those before some moment"
    SOME = "any of them"
    TORN = "those before some moment, and sectors of the next one"


@dataclass(slots=True)
class _File:
    data: bytearray = field(default_factory=bytearray)
    durable: bytes = b""
    unsynced: list[tuple[int, bytes | None]] = field(default_factory=list)  # (offset, bytes), (size, None)

    def apply(self, offset: int, data: bytes | None) -> None:
        """Write at `offset`, or truncate to `offset` if the data is None."""
        if data is None:
            del self.data[offset:]
            self.data.extend(bytes(offset - len(self.data)))
        else:
            self.data.extend(bytes(max(0, offset - len(self.data))))
            self.data[offset : offset + len(data)] = data

    def sync(self) -> None:
        self.durable = bytes(self.data)
        self.unsynced.clear()

    def survivor(self, loss: Loss, rng: random.Random) -> "_File":
        left = _File(bytearray(self.durable))
        count = len(self.unsynced)
        kept = {Loss.ALL: 0, Loss.NOTHING: count}.get(loss, rng.randint(0, count))
        for number, (offset, data) in enumerate(self.unsynced):
            if rng.random() < 0.5 if loss is Loss.SOME else number < kept:
                left.apply(offset, data)
            elif loss is Loss.TORN and number == kept and data is not None:
                for start in range(0, len(data), _SECTOR):
                    if rng.random() < 0.5:
                        left.apply(offset + start, data[start : start + _SECTOR])
        left.sync()
        return left


def allocated_bytes(data: bytearray) -> int:
    """Return the space that a file occupies if each block of zeros is a hole."""
    blocks = (data[start : start + _BLOCK] for start in range(0, len(data), _BLOCK))
    return _BLOCK * sum(block.count(0) < len(block) for block in blocks)


class Disk:
    """A disk that counts its changes, and calls `operation(kind, name)` before each one.

    `operation` may raise OSError to prevent the change, raise PowerLossError, or call `lose_power`.
    """

    def __init__(self) -> None:
        self.names: dict[Path, _File] = {}
        self.directories: set[Path] = {Path("/")}
        self.indexes: dict[Path, _Table] = {}
        self._durable_names: dict[Path, _File] = {}
        self._renamed: list[tuple[Path, dict[Path, _File | None]]] = []  # unsynced changes of directories
        self.operation: Callable[[str, str], None] = lambda _kind, _name: None
        self.operations = 0
        self.off = False

    def change(self, kind: str, name: object) -> None:
        """Count an imminent change, and give `operation` a chance to fail it."""
        if self.off:
            raise PowerLossError
        self.operations += 1
        self.operation(kind, str(name))

    def lose_power(self) -> None:
        """Reject all further changes, and raise PowerLossError."""
        self.off = True
        raise PowerLossError

    def name(self, directory: Path, changes: dict[Path, _File | None]) -> None:
        """Create names, or remove those that map to None. The directory's next sync makes that durable."""
        for path, file in changes.items():
            if file is None:
                self.names.pop(path, None)
            else:
                self.names[path] = file
        self._renamed.append((directory, changes))

    def sync_names(self, directory: Path) -> None:
        left = []
        for where, changes in self._renamed:
            if where == directory:
                self._settle(self._durable_names, changes)
            else:
                left.append((where, changes))
        self._renamed = left

    @staticmethod
    def _settle(names: dict[Path, _File], changes: Mapping[Path, _File | None]) -> None:
        for path, file in changes.items():
            if file is None:
                names.pop(path, None)
            else:
                names[path] = file

    def copy(self) -> "Disk":
        """Return an independent disk with the same synced and unsynced state."""
        files: dict[int, _File] = {}

        def copy_names(names: Mapping[Path, _File | None]) -> dict[Path, Any]:
            for file in names.values():
                if file is not None and id(file) not in files:
                    files[id(file)] = _File(file.data.copy(), file.durable, file.unsynced.copy())
            return {path: file and files[id(file)] for path, file in names.items()}

        disk = Disk()
        disk.names, disk._durable_names = copy_names(self.names), copy_names(self._durable_names)
        disk._renamed = [(directory, copy_names(changes)) for directory, changes in self._renamed]
        disk.directories = set(self.directories)
        disk.indexes = {path: table.copy(disk) for path, table in self.indexes.items()}
        return disk

    def contents(self) -> object:
        """Return a value that is equal for disks with the same files, hard links, directories and indexes."""
        links = {id(file): path for path, file in self.names.items()}
        files = {path: (bytes(file.data), links[id(file)]) for path, file in self.names.items()}
        indexes = {path: dict(table.values) for path, table in self.indexes.items()}
        return files, set(self.directories), indexes

    def after_power_loss(self, loss: Loss, rng: random.Random) -> "Disk":
        """Return the disk as a reboot would find it."""
        disk = Disk()
        names = dict(self._durable_names)
        kept = {Loss.ALL: 0, Loss.NOTHING: len(self._renamed)}.get(loss, rng.randint(0, len(self._renamed)))
        for _, changes in self._renamed[:kept]:  # a journaling file system keeps their order
            self._settle(names, changes)
        disk.directories = set(self.directories)
        survivors: dict[int, _File] = {}
        for path, file in names.items():
            disk.names[path] = survivors.setdefault(id(file), file.survivor(loss, rng))
        disk._durable_names = dict(disk.names)
        disk.indexes = {path: table.survivor(disk, loss, rng) for path, table in self.indexes.items()}
        return disk


class SimFs:
    """An `Fs` on a `Disk`, with its own descriptor table.

    A direct write needs a sync like any other. If it covers only a part of a physical sector of
    `sector_bytes`, the drive rewrites that sector, and a power loss may destroy it.
    """

    def __init__(self, disk: Disk, sector_bytes: int = _SECTOR) -> None:
        self.disk = disk
        self._sector_bytes = sector_bytes
        self._direct: set[int] = set()
        self._open: dict[int, tuple[_File, Path]] = {}
        self._next = 1000

    def open(self, path: Path, flags: int) -> int:
        file = self.disk.names.get(path)
        if file is None:
            if not flags & os.O_CREAT:
                raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
            self.disk.change("create", path)
            file = _File()
            self.disk.name(path.parent, {path: file})
        elif flags & os.O_CREAT and flags & os.O_EXCL:
            raise FileExistsError(errno.EEXIST, "exists", str(path))
        if flags & os.O_TRUNC and file.data:
            self.disk.change("truncate", path)
            self._write(file, 0, None)
        self._next += 1
        self._open[self._next] = (file, path)
        if flags & getattr(os, "O_DIRECT", 0):
            self._direct.add(self._next)
        return self._next

    @staticmethod
    def _write(file: _File, offset: int, data: bytes | None) -> None:
        file.apply(offset, data)
        file.unsynced.append((offset, data))

    def close(self, fd: int) -> None:
        del self._open[fd]

    def read(self, fd: int, size_bytes: int, offset: int) -> bytes:
        return bytes(self._open[fd][0].data[offset : offset + size_bytes])

    def read_uncached(self, fd: int, buffer: memoryview, offset: int) -> int:
        data = self.read(fd, len(buffer), offset)
        buffer[: len(data)] = data
        return len(data)

    def read_parts(self, parts: list[tuple[int, int, int]]) -> list[bytes | OSError]:
        return [self.read(*part) for part in parts]

    def write(self, fd: int, data: Buffer, offset: int) -> None:
        file, path = self._open[fd]
        self.disk.change("write", path)
        data = bytes(data)
        if fd in self._direct:
            assert offset % _SECTOR == len(data) % _SECTOR == 0, "an unaligned direct write"
            if before_bytes := offset % self._sector_bytes:
                data, offset = (
                    self.read(fd, before_bytes, offset - before_bytes) + data,
                    offset - before_bytes,
                )
                self._write(file, offset, bytes(before_bytes))
        self._write(file, offset, data)

    def write_all(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        self.write(fd, b"".join(bytes(buffer) for buffer in buffers), offset)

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
        return len(self._open[fd][0].data)

    def allocated_bytes(self, fd: int) -> int:
        return allocated_bytes(self._open[fd][0].data)

    def link_count(self, fd: int) -> int:
        return sum(file is self._open[fd][0] for file in self.disk.names.values())

    def truncate(self, fd: int, size_bytes: int) -> None:
        file, path = self._open[fd]
        self.disk.change("truncate", path)
        self._write(file, size_bytes, None)

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        file, path = self._open[fd]
        if offset + size_bytes > len(file.data):
            self.disk.change("allocate", path)
            self._write(file, offset + size_bytes, None)

    def punch_hole(self, fd: int, offset: int, size_bytes: int) -> bool:
        file, path = self._open[fd]
        self.disk.change("punch", path)
        if offset < len(file.data):
            self._write(file, offset, bytes(min(size_bytes, len(file.data) - offset)))
        return True

    def write_back(self, fd: int) -> None:
        self.disk.change("write back", self._open[fd][1])

    def fdatasync(self, fd: int) -> None:
        file, path = self._open[fd]
        self.disk.change("sync", path)
        file.sync()

    fsync = fdatasync

    def prefetch(self, fd: int, offset: int, size_bytes: int) -> None: ...

    def drop_cached(self, fd: int, offset: int, size_bytes: int) -> None:
        """Do nothing, because there is no page cache."""

    def fsync_dir(self, path: Path) -> None:
        self.disk.change("sync names", path)
        self.disk.sync_names(path)

    def exists(self, path: Path) -> bool:
        if path.name == "CURRENT" and path.parent in self.disk.indexes:
            return True  # RocksDB syncs it when it creates the database
        return path in self.disk.names or path in self.disk.directories

    def listdir(self, path: Path) -> list[str]:
        if path not in self.disk.directories:
            raise FileNotFoundError(errno.ENOENT, "no such directory", str(path))
        return sorted(name.name for name in self.disk.names if name.parts[:-1] == path.parts)

    def mkdir(self, path: Path) -> None:
        if path not in self.disk.directories:
            self.disk.directories.update((path, *path.parents))

    def rename(self, old: Path, new: Path) -> None:
        self.disk.change("rename", new)
        file = self.disk.names[old]
        self.disk.name(new.parent, {old: None, new: file})

    def link(self, old: Path, new: Path) -> None:
        if new in self.disk.names:
            raise FileExistsError(errno.EEXIST, "exists", str(new))
        self.disk.change("link", new)
        self.disk.name(new.parent, {new: self.disk.names[old]})

    def unlink(self, path: Path) -> None:
        if path not in self.disk.names:
            raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
        self.disk.change("unlink", path)
        self.disk.name(path.parent, {path: None})

    discard = unlink

    def usable_bytes(self, path: Path) -> int:
        return _DISK_BYTES // 2

    def total_bytes(self, path: Path) -> int:
        return _DISK_BYTES


class _Table:
    """A key-value store with a log: batches in order, durable with the next sync."""

    def __init__(self, disk: Disk, name: Path) -> None:
        self.disk = disk
        self.name = name
        self.values: dict[bytes, bytes] = {}
        self._durable: dict[bytes, bytes] = {}
        self._unsynced: list[Callable[[dict[bytes, bytes]], None]] = []

    def write(self, batch: Callable[[dict[bytes, bytes]], None]) -> None:
        self.disk.change("write", self.name)
        batch(self.values)
        self._unsynced.append(batch)

    def sync(self) -> None:
        self.disk.change("sync", self.name)
        self._durable = dict(self.values)
        self._unsynced.clear()

    def copy(self, disk: Disk) -> "_Table":
        table = _Table(disk, self.name)
        table.values, table._durable = dict(self.values), dict(self._durable)
        table._unsynced = list(self._unsynced)
        return table

    def survivor(self, disk: Disk, loss: Loss, rng: random.Random) -> "_Table":
        left = _Table(disk, self.name)
        left.values = dict(self._durable)
        count = len(self._unsynced)
        # Recovery stops at the first lost batch, and ignores later ones.
        kept = {Loss.ALL: 0, Loss.NOTHING: count}.get(loss, rng.randint(0, count))
        for batch in self._unsynced[:kept]:
            batch(left.values)
        left._durable = dict(left.values)
        return left


def _table(disk: Disk, path: Path) -> _Table:
    return disk.indexes.setdefault(path, _Table(disk, path))


class SimLocationsIndex:
    """A `LocationsIndex` on a `Disk`."""

    has_garbage = False
    estimated_count = 0

    def __init__(self, disk: Disk, path: Path) -> None:
        self._table = _table(disk, path)

    def get(self, keys: Sequence[bytes]) -> list[int | None]:
        values = map(self._table.values.get, keys)
        return [None if value is None else fmt.unpack_location_value(value) for value in values]

    def locate(self, ledger_ids: NDArray[np.int64], entry_ids: NDArray[np.int64]) -> NDArray[np.int64]:
        found = self.get(entry_keys(ledger_ids, entry_ids))
        return np.array([NOT_INDEXED if location is None else location for location in found], np.int64)

    def put(self, keys: Keys, locations: Sequence[int], on_batch: object = None) -> None:
        if len(keys):
            rows = dict(zip(keys.tolist(), map(fmt.pack_location_value, locations), strict=True))
            self._table.write(lambda values: values.update(rows))

    def delete_ledgers(self, ledger_ids: Collection[int], on_batch: object = None) -> None:
        ranges = [fmt.entry_key_range(ledger_id) for ledger_id in ledger_ids]

        def delete(values: dict[bytes, bytes]) -> None:
            for key in [k for k in values if any(first <= k < end for first, end in ranges)]:
                del values[key]

        self._table.write(delete)

    def sync(self) -> None:
        self._table.sync()

    def _keys(self, ledger_id: int) -> list[bytes]:
        first, end = fmt.entry_key_range(ledger_id)
        return sorted(key for key in self._table.values if first <= key < end)

    def last_entry_id(self, ledger_id: int) -> int:
        return max(fmt.entry_ids_of_keys(self._keys(ledger_id)), default=-1)

    def entry_ids(self, ledger_id: int) -> NDArray[np.int64]:
        return np.array(fmt.entry_ids_of_keys(self._keys(ledger_id)), np.int64)

    def packed_records(self, first: bytes, end: bytes | None, count_max: int) -> bytes:
        stored = self._table.values.items()
        found = sorted(key + value for key, value in stored if first <= key and (end is None or key < end))
        return b"".join(found[:count_max])

    def following(self, ledger_id: int, entry_id: int, count_max: int) -> list[tuple[int, int]]:
        first = fmt.entry_key(ledger_id, entry_id + 1)
        keys = [k for k in self._keys(ledger_id) if k >= first][:count_max]
        values = (fmt.unpack_location_value(self._table.values[key]) for key in keys)
        return list(zip(fmt.entry_ids_of_keys(keys), values, strict=True))

    def close(self) -> None:
        """Do nothing, because there are no resources to release."""


class SimLedgersIndex:
    """A `LedgersIndex` on a `Disk`."""

    def __init__(self, disk: Disk, path: Path) -> None:
        self._table = _table(disk, path)

    def states(self) -> Iterator[tuple[int, fmt.LedgerData]]:
        for key, value in self._table.values.items():
            if fmt.unpack_ledger_key(key) >= 0:
                yield fmt.unpack_ledger_key(key), fmt.unpack_ledger_data(value)

    def flags(self) -> int:
        value = self._table.values.get(fmt.STORAGE_FLAGS_KEY)
        return 0 if value is None else fmt.unpack_storage_flags(value)

    def set_flags(self, flags: int) -> None:
        self._table.write(
            lambda values: values.update({fmt.STORAGE_FLAGS_KEY: fmt.pack_storage_flags(flags)})
        )
        self.sync()

    def tombstones(self) -> list[int]:
        first, end = fmt.tombstone_key_range()
        return fmt.entry_ids_of_keys(sorted(key for key in self._table.values if first <= key < end))

    def write(
        self,
        changed: Mapping[int, fmt.LedgerData],
        deleted: Collection[int],
        new_tombstones: Collection[int] = (),
        old_tombstones: Collection[int] = (),
        on_batch: object = None,
    ) -> None:
        rows = {fmt.ledger_key(ledger_id): fmt.pack_ledger_data(data) for ledger_id, data in changed.items()}
        rows |= {fmt.tombstone_key(ledger_id): fmt.TOMBSTONE for ledger_id in new_tombstones}
        gone = [fmt.ledger_key(ledger_id) for ledger_id in deleted]
        gone += [fmt.tombstone_key(ledger_id) for ledger_id in old_tombstones]

        def batch(values: dict[bytes, bytes]) -> None:
            for key in gone:
                values.pop(key, None)
            values.update(rows)

        self._table.write(batch)

    def sync(self) -> None:
        self._table.sync()

    def close(self) -> None:
        """Do nothing, because there are no resources to release."""


class SimEntryLogMetadataIndex:
    """An `EntryLogMetadataIndex` on a `Disk`."""

    def __init__(self, disk: Disk, path: Path) -> None:
        self._table = _table(disk, path)

    def get(self, log_id: int) -> EntryLogMetadata | None:
        value = self._table.values.get(log_metadata.pack_key(log_id))
        return None if value is None else log_metadata.decode(value)

    def log_ids(self) -> list[int]:
        return sorted(int.from_bytes(key, "big") for key in self._table.values)

    def put(self, metadata: EntryLogMetadata) -> None:
        key, value = log_metadata.pack_key(metadata.log_id), log_metadata.encode(metadata)
        self._table.write(lambda values: values.update({key: value}))

    def delete(self, log_id: int) -> None:
        def delete(values: dict[bytes, bytes]) -> None:
            values.pop(log_metadata.pack_key(log_id), None)

        self._table.write(delete)

    def sync(self) -> None:
        self._table.sync()

    def close(self) -> None:
        """Do nothing, because there are no resources to release."""
