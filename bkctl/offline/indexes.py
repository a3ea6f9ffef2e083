"""Reads a bookie's index offline: RocksDB per ledger directory, or a tree of `.idx` files.

Both kinds have the same interface, which provides ledger states and location records. A record has 24 bytes:
an entry's location followed by its key. Sorting records therefore puts them in entry log order.

Source: upstream LedgerMetadataIndex, EntryLocationIndex, FileInfo, IndexPersistenceMgr.
"""

import os
import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from io import FileIO
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, Protocol

from bkctl.errors import CorruptDataError, NotFoundError
from bkctl.formats import entry_log as log_format
from bkctl.formats import index as db_format
from bkctl.formats import index_file as idx_format
from bkctl.formats.index import LedgerData
from bkctl.offline.directories import BookieDirectories
from bkctl.runtime.paths import is_directory, path_exists

if TYPE_CHECKING:
    from bkctl.storage.index import LocationsIndex

RECORD = Struct(">iI16s")  # entry log id, position of the entry, key of the entry
_IDS = Struct(">qqq")
assert RECORD.size == _IDS.size == 24

_BLOCK_BYTES = 64 << 10  # of slots per read
_MASTER_KEY_BYTES = 20  # SHA-1 of the password
_EXPLICIT_LAC_BYTES_MAX = 36  # ledger id, last add confirmed, and at most 20 bytes of digest
_HEX_DIRECTORY = re.compile(r"[0-9a-f]{1,2}")
_INDEX_FILE = re.compile(r"([0-9a-f]{1,16})\.idx")
_MOVED_FILE = re.compile(r"([0-9a-f]{1,16})\.idx\.rloc")


class Locations(Protocol):
    """The entry locations of an index. With RocksDB, they come from one snapshot."""

    def records(
        self, ledger_id: int | None = None, first: int = 0, last: int | None = None
    ) -> Iterator[list[bytes]]:
        """Yield the records of all ledgers, or of one ledger from entry `first` to `last`, in batches.

        They are sorted by ledger and entry. Raises OSError or CorruptDataError after yielding everything that
        precedes the corruption.
        """

    def last_entry_id(self, ledger_id: int) -> int:
        """Return the ledger's last entry id, or -1. Raises OSError, CorruptDataError."""


class Index(Protocol):
    """A read-only view of one directory's index. Every call reads from disk again."""

    kind: str
    """`db` (DbLedgerStorage) or `idx` (SortedLedgerStorage, InterleavedLedgerStorage)"""

    directory: Path
    log_directories: tuple[Path, ...]
    """The directories of the entry logs that its locations refer to."""

    def ledgers(self) -> Iterator[tuple[int | None, LedgerData | Exception]]:
        """Yield each ledger's id with its state or error. The id is None if it is unreadable too.

        Raises OSError or CorruptDataError if nothing more can be read.
        """

    def ledger(self, ledger_id: int) -> LedgerData | None:
        """Return a ledger's state, or None if it is not in the index. Raises OSError, CorruptDataError."""

    def locations(self) -> AbstractContextManager[Locations]:
        """Open the entry locations. Raises OSError or CorruptDataError if the index is unreadable."""

    def size_bytes(self) -> int:
        """Return the total size of the index's files."""


def find_indexes(directories: BookieDirectories) -> list[Index]:
    """Find all indexes of a bookie. It has none if it has not stored anything yet.

    Raises NotFoundError if a directory is not a bookie's, and CorruptDataError if it has entries but no
    index.
    """
    found: list[Index] = []
    bare: list[tuple[Path, Path]] = []
    for position, directory in enumerate(directories.indexes):
        here: list[Index] = []
        if any(is_directory(directory / name) for name in ("ledgers", "locations")):
            here.append(DbIndex(directory, directories.ledgers[position]))
        if next(index_files(directory), None) is not None:
            here.append(IdxIndex(directory, directories.ledgers))
        if not here and not path_exists(directory / "VERSION"):
            raise NotFoundError(f"{directory} does not belong to a bookie: it has no index and no VERSION")
        if not here:
            bare.append((directory, directories.ledgers[position]))
        found += here
    if not any(index.kind == "idx" for index in found):  # .idx files may be in any directory
        for directory, log_directory in bare:
            _check_empty(directory, log_directory)
    return found


def _check_empty(directory: Path, log_directory: Path) -> None:
    for path in _files(log_directory):
        is_log = log_format.parse_file_name(path.name) is not None
        if is_log and _size_bytes(path) > log_format.HEADER_BYTES:
            raise CorruptDataError(
                f"{directory} has no index of the entries in {path}: neither RocksDB nor .idx files; specify"
                " its index directory with -i, or mount it"
            )


def entry_of(record: bytes) -> tuple[int, int, int]:
    """Unpack a record into (ledger id, entry id, location)."""
    location, ledger_id, entry_id = _IDS.unpack(record)
    return ledger_id, entry_id, location


class DbIndex:
    """The two RocksDB indexes of one directory, whose locations refer to one ledger directory's logs."""

    kind = "db"

    def __init__(self, directory: Path, log_directory: Path) -> None:
        self.directory = directory
        self.log_directories: tuple[Path, ...] = (log_directory,)

    def ledgers(self) -> Iterator[tuple[int | None, LedgerData | Exception]]:
        pending: tuple[int | None, LedgerData | Exception] | None = None
        for key, value in self._ledger_records():
            ledger_id = _ledger_id(key)
            if isinstance(ledger_id, int) and ledger_id < 0:
                continue  # reserved
            if pending is not None and pending[0] != ledger_id:
                yield pending
            if isinstance(ledger_id, int):  # a 16-byte key sorts after the 8-byte one, and wins
                pending = (ledger_id, _ledger_data(value))
            else:
                yield None, ledger_id
                pending = None
        if pending is not None:
            yield pending

    def ledger(self, ledger_id: int) -> LedgerData | None:
        found = None
        wanted = db_format.ledger_key(ledger_id)
        for key, value in self._ledger_records():
            if key[: db_format.LEDGER_KEY_BYTES] == wanted:
                found = db_format.unpack_ledger_data(value)
        return found

    @contextmanager
    def locations(self) -> Iterator[Locations]:
        from bkctl.storage.index import open_locations_offline

        with open_locations_offline(self.directory) as database:
            yield _DbLocations(self.directory, database)

    def size_bytes(self) -> int:
        files = (file for name in ("ledgers", "locations") for file in _files(self.directory / name))
        return sum(map(_size_bytes, files))

    def _ledger_records(self) -> Iterator[tuple[bytes, bytes]]:
        from bkctl.storage.index import open_ledgers_offline

        with open_ledgers_offline(self.directory) as database:
            for batch in database.records():
                yield from batch


class _DbLocations:
    """Implements `Locations` on a RocksDB locations index."""

    def __init__(self, directory: Path, database: "LocationsIndex") -> None:
        self._directory = directory
        self._database = database
        self.last_entry_id = database.last_entry_id

    def records(
        self, ledger_id: int | None = None, first: int = 0, last: int | None = None
    ) -> Iterator[list[bytes]]:
        start, end = b"", None
        if ledger_id is not None:
            start, end = db_format.entry_key(ledger_id, first), db_format.entry_key_range(ledger_id)[1]
            if last is not None and last < db_format.ID_MAX:
                end = db_format.entry_key(ledger_id, last + 1)
        for batch in self._database.records(start, end):
            keys, values = zip(*batch, strict=True)
            if {*map(len, keys)} != {db_format.ENTRY_KEY_BYTES} or {*map(len, values)} != {8}:
                raise CorruptDataError(
                    f"index {self._directory}/locations: a key or value has an invalid length"
                )
            yield [value + key for key, value in batch]


class IdxIndex:
    """The `.idx` files of one directory. Their locations refer to the logs of all ledger directories."""

    kind = "idx"

    def __init__(self, directory: Path, log_directories: tuple[Path, ...]) -> None:
        self.directory = directory
        self.log_directories = log_directories

    def ledgers(self) -> Iterator[tuple[int | None, LedgerData | Exception]]:
        for ledger_id, path in index_files(self.directory):
            if path != self.directory / idx_format.index_file_path(ledger_id):
                yield None, CorruptDataError(f"{path}: a bookie looks for ledger {ledger_id:d} elsewhere")
                continue
            try:
                yield ledger_id, index_file_ledger(path, ledger_id)
            except FileNotFoundError:
                continue  # the ledger was deleted meanwhile
            except (OSError, CorruptDataError) as error:
                yield ledger_id, error

    def ledger(self, ledger_id: int) -> LedgerData | None:
        try:
            return index_file_ledger(self._path(ledger_id), ledger_id)
        except FileNotFoundError:
            return None

    def locations(self) -> AbstractContextManager[Locations]:
        return nullcontext(self)

    def records(
        self, ledger_id: int | None = None, first: int = 0, last: int | None = None
    ) -> Iterator[list[bytes]]:
        if ledger_id is not None:
            yield from _idx_records(self._path(ledger_id), ledger_id, first, last)
        else:
            for found_id, path in index_files(self.directory):
                yield from _idx_records(path, found_id, 0, None)

    def last_entry_id(self, ledger_id: int) -> int:
        try:
            with open(self._path(ledger_id), "rb", buffering=0) as file:
                return _last_entry_id(file)
        except FileNotFoundError:
            return -1

    def size_bytes(self) -> int:
        return sum(_size_bytes(path) for _, path in index_files(self.directory))

    def _path(self, ledger_id: int) -> Path:
        return self.directory / idx_format.index_file_path(ledger_id)


def _ledger_id(key: bytes) -> int | CorruptDataError:
    try:
        return db_format.unpack_ledger_key(key)
    except CorruptDataError as error:
        return error


def _ledger_data(value: bytes) -> LedgerData | CorruptDataError:
    try:
        return db_format.unpack_ledger_data(value)
    except CorruptDataError as error:
        return CorruptDataError(str(error))  # a traceback would keep the callers alive, and the index open


def index_file_ledger(path: Path, ledger_id: int) -> LedgerData:
    """Read a ledger's state from its `.idx` file. Raises CorruptDataError, OSError."""
    with open(path, "rb", buffering=0) as file:
        return parse_ledger_header(file.read(idx_format.HEADER_BYTES), path, ledger_id)


def parse_ledger_header(data: bytes, path: Path, ledger_id: int) -> LedgerData:
    """Parse a ledger's state from the header of its `.idx` file. Raises CorruptDataError."""
    try:
        header = idx_format.parse_index_file_header(data)
        _check_header(data, header, ledger_id)
    except CorruptDataError as error:
        raise CorruptDataError(f"{path}: {error}") from error
    return LedgerData(header.fenced, header.master_key, header.explicit_lac)


def _check_header(data: bytes, header: idx_format.IndexFileHeader, ledger_id: int) -> None:
    """Validate the header's values, because a header with a flipped bit may still parse."""
    state_at = len(idx_format.MAGIC) + 8 + len(header.master_key)
    lac = header.explicit_lac or b""
    end = state_at + 4 + (len(lac) + 4 if header.version == 1 else 0)
    if len(data) < idx_format.HEADER_BYTES:
        raise CorruptDataError(f"index file ends within its header, at byte {len(data)}")
    if len(header.master_key) not in (0, _MASTER_KEY_BYTES):
        raise CorruptDataError(f"index file header with a master key of {len(header.master_key)} bytes")
    if int.from_bytes(data[state_at : state_at + 4], "big") > 1:
        raise CorruptDataError(f"index file header with unknown state bits at byte {state_at}")
    if lac and (len(lac) > _EXPLICIT_LAC_BYTES_MAX or int.from_bytes(lac[:8], "big") != ledger_id):
        raise CorruptDataError(f"index file header with an explicit LAC of a ledger other than {ledger_id}")
    if any(data[end:]):
        raise CorruptDataError(f"index file header with bytes after its end at {end}")


def _last_entry_id(file: FileIO) -> int:
    """Return the entry id of the last nonempty slot, searching from the end, or -1 if there is none."""
    end = _slot_count(file)
    while end > 0:
        first = max(0, end - _BLOCK_BYTES // idx_format.SLOT_BYTES)
        file.seek(idx_format.slot_offset(first))
        data = file.read((end - first) * idx_format.SLOT_BYTES)
        if present := list(idx_format.parse_slots(data, first)):
            return present[-1][0]
        end = first
    return -1


def _idx_records(path: Path, ledger_id: int, first: int, last: int | None) -> Iterator[list[bytes]]:
    """Yield the entries of one file, or nothing if it does not exist."""
    pack = _IDS.pack
    try:
        with open(path, "rb", buffering=0) as file:
            end = _slot_count(file) if last is None else min(_slot_count(file), last + 1)
            while first < end:
                count = min(end - first, _BLOCK_BYTES // idx_format.SLOT_BYTES)
                file.seek(idx_format.slot_offset(first))
                data = file.read(count * idx_format.SLOT_BYTES)
                if not data:
                    return  # the file was truncated meanwhile
                yield [pack(location, ledger_id, i) for i, location in idx_format.parse_slots(data, first)]
                first += count
    except FileNotFoundError:
        return


def _slot_count(file: FileIO) -> int:
    size_bytes = os.fstat(file.fileno()).st_size
    return max(0, size_bytes - idx_format.HEADER_BYTES) // idx_format.SLOT_BYTES


def index_files(directory: Path, *, moved: bool = False) -> Iterator[tuple[int, Path]]:
    """Yield (ledger id, path) for each `.idx` file, two levels below `directory`.

    With `moved`, yield the `.idx.rloc` files instead, which a bookie writes while relocating an index file.
    """
    pattern = _MOVED_FILE if moved else _INDEX_FILE
    for high in _directories(directory):
        for low in _directories(high):
            for name in _names(low):
                match = pattern.fullmatch(name)
                if match and int(match[1], 16) <= db_format.ID_MAX:
                    yield int(match[1], 16), low / name


def _directories(parent: Path) -> list[Path]:
    names = (name for name in _names(parent) if _HEX_DIRECTORY.fullmatch(name))
    return [parent / name for name in names if is_directory(parent / name)]


def _files(directory: Path) -> list[Path]:
    return [directory / name for name in _names(directory)]


def _names(directory: Path) -> list[str]:
    try:
        return sorted(os.listdir(directory))
    except FileNotFoundError:
        return []


def _size_bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
