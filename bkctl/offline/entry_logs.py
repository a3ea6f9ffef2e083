"""Reads a bookie's entry logs offline: files, headers, ledgers maps and entries.

See `formats.entry_log`, `storage.entry_log`.
"""

from array import array
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from bkctl.errors import CorruptDataError, NotFoundError
from bkctl.formats import entry_log as fmt
from bkctl.formats.entry import HEADER_BYTES, Digester
from bkctl.formats.entry_log import Header, ScannedEntry
from bkctl.offline.digests import KnownDigests, digest_matches
from bkctl.offline.files import Read, open_read_only
from bkctl.storage.entry_log import log_ids
from bkctl.storage.fs import OsFs
from bkctl.storage.sparse import punched_bytes, space_of

_ENTRY_BYTES_MAX = 128 << 20  # as in formats.journal: far more than a bookie accepts
_MAP_LEDGER_BYTES_MAX = 40  # per ledger in the map, if each has its own batch
_EXTRACTED_AT_ONCE_BYTES = 4 << 20
_COUNTED_ENTRIES = 4_096


@dataclass(frozen=True, slots=True)
class LogFile:
    """An entry log file with its `header`, or else an `error`.

    Both are None for an empty, preallocated file. `space_bytes` is its size without the holes.
    """

    path: Path
    log_id: int | None  # None if the file name contains no id
    size_bytes: int
    header: Header | None
    error: str | None
    space_bytes: int

    @property
    def is_mapped(self) -> bool:
        """Whether a ledgers map should list exactly its entries, which a hole rules out."""
        return self.sealed and self.header is not None and not self.header.hole_bytes

    @property
    def sealed(self) -> bool:
        return self.header is not None and self.header.ledgers_map_offset > 0


def log_files(directories: Sequence[Path]) -> list[LogFile]:
    """List the logs of these ledger directories, sorted by id within each directory.

    Logs that a running bookie deletes meanwhile are omitted. Raises OSError if a directory cannot be read.
    """
    paths = (d / fmt.file_name(log_id) for d in directories for log_id in log_ids(d, OsFs()))
    return [log for path in paths if (log := _listed(path)) is not None]


def _listed(path: Path) -> LogFile | None:
    try:
        return log_file(path)
    except NotFoundError, FileNotFoundError:
        return None
    except OSError as exc:
        status, error = path.stat(), exc.strerror or str(exc)
        return LogFile(path, fmt.parse_file_name(path.name), status.st_size, None, error, space_of(status))


def log_file(path: Path) -> LogFile:
    """Describe one log. Raises as `files.open_read_only`, but never because of the log's content."""
    header = error = None
    with open_read_only(path) as (read, size_bytes):
        try:
            header = fmt.unpack_header(read(0, fmt.HEADER_BYTES)) if size_bytes else None
        except CorruptDataError as exc:
            error = str(exc)
    space_bytes = size_bytes - (punched_bytes(OsFs(), path) if header and header.hole_bytes else 0)
    return LogFile(path, fmt.parse_file_name(path.name), size_bytes, header, error, space_bytes)


def read_ledgers_map(read: Read, file_bytes: int, header: Header) -> dict[int, int]:
    """Read a sealed log's map from ledger ids to the bytes of their entries, including size fields.

    Raises CorruptDataError if there is no valid map at the header's offset.
    """
    offset, count = header.ledgers_map_offset, header.ledgers_count
    if not fmt.HEADER_BYTES <= offset < file_bytes:
        raise CorruptDataError(
            f"the header specifies byte {offset} for the ledgers map; the file is too short"
        )
    if not 0 < count <= file_bytes:
        raise CorruptDataError(f"the header specifies {count} ledgers in the ledgers map")
    size_bytes = min(file_bytes - offset, _MAP_LEDGER_BYTES_MAX * count)
    return fmt.unpack_ledgers_map(read(offset, size_bytes), header)


def scan_ledger_bytes(
    path: Path, counted: Callable[[int, int], None] = lambda _at, _count: None
) -> dict[int, int]:
    """Compute a ledgers map by scanning the entries. Raises CorruptDataError, OSError.

    `counted` periodically receives the number of bytes and entries read so far.
    """
    sizes: dict[int, int] = {}
    for count, entry in enumerate(entries(path)):
        sizes[entry.ledger_id] = sizes.get(entry.ledger_id, 0) + fmt.SIZE_BYTES + len(entry.entry)
        if count % _COUNTED_ENTRIES == 0:
            counted(entry.position, count)
    return sizes


def entries(path: Path) -> Iterator[ScannedEntry]:
    """Yield the entries of a log in file order, holding only one in memory at a time.

    Raises CorruptDataError after yielding the entries before the corruption, OSError, and the errors of
    `files.file_status`.
    """
    with open_read_only(path) as (read, file_bytes):
        yield from fmt.scan(read, file_bytes, entry_bytes_max=_ENTRY_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class EntryFilter:
    """Selects the entries `first` to `last` (None: to the end) of one ledger (None: all ledgers)."""

    ledger_id: int | None = None
    first: int = 0
    last: int | None = None

    def holds(self, ledger_id: int, entry_id: int) -> bool:
        """Return whether the filter selects this entry."""
        return (
            self.ledger_id in (None, ledger_id)
            and entry_id >= self.first
            and (self.last is None or entry_id <= self.last)
        )


def extract(
    path: Path, wanted: EntryFilter, known: KnownDigests, digester: Digester | None = None, *, whole: bool
) -> Iterator[tuple[list[int], list[bytes]]]:
    """Yield (entry ids, payloads) of one ledger in ascending batches, with each entry once.

    If an entry occurs several times, the last valid occurrence wins. With `whole`, entries are yielded as
    stored, with header and digest, and are not verified. The digest type is detected unless `digester` is
    given. All entries are verified before the first batch is yielded. This takes a few MiB of memory, plus 24
    bytes per entry.

    Raises:
        NotFoundError: The log has no such entry.
        CorruptDataError: The log is corrupt, or no occurrence of an entry is valid.
        OSError: The log cannot be read. The errors of `files.file_status` are raised too.
    """
    assert wanted.ledger_id is not None
    ids, positions, sizes, bad = array("q"), array("q"), array("q"), array("q")
    for scanned in entries(path):
        if wanted.holds(scanned.ledger_id, scanned.entry_id):
            digest = digester or known.of(scanned.ledger_id, scanned.entry_id, scanned.entry)
            if whole or (
                digest and digest_matches(digest, scanned.ledger_id, scanned.entry_id, scanned.entry)
            ):
                ids.append(scanned.entry_id)
                positions.append(scanned.position)
                sizes.append(len(scanned.entry))
            else:
                bad.append(scanned.entry_id)
    _require_valid(path, wanted.ledger_id, bad, ids, digester or known.get(wanted.ledger_id))
    if not ids:
        raise NotFoundError(f"{path} has no such entry of ledger {wanted.ledger_id}")
    digest = digester or known.get(wanted.ledger_id)
    payload_at = 0 if whole or digest is None else HEADER_BYTES + digest.digest_bytes
    with open_read_only(path) as (read, _):
        group: tuple[list[int], list[bytes]] = ([], [])
        group_bytes = 0
        for index in _ascending(ids):
            group[0].append(ids[index])
            group[1].append(read(positions[index] + payload_at, sizes[index] - payload_at))
            group_bytes += sizes[index]
            if group_bytes >= _EXTRACTED_AT_ONCE_BYTES:
                yield group
                group, group_bytes = ([], []), 0
        yield group


def _require_valid(
    path: Path, ledger_id: int, bad: "array[int]", good: "array[int]", digester: Digester | None
) -> None:
    lost = sorted(set(bad) - set(good))
    if not lost:
        return
    if digester is None:
        raise CorruptDataError(
            f"{path}: the entries of ledger {ledger_id} have a digest type that cannot be detected; give"
            " --password-file (MAC) or --digest, or extract the entries with --whole"
        )
    raise CorruptDataError(
        f"{path}: {len(lost)} of the entries of ledger {ledger_id} do not match their"
        f" {digester.digest_type.name} digest, first entry {lost[0]}; exclude them with --entry, or extract"
        " the entries with --whole"
    )


def _ascending(ids: "array[int]") -> Iterator[int]:
    """Yield the index of the last occurrence of each id, in id order."""
    order: Sequence[int] = range(len(ids))
    if any(ids[i] >= ids[i + 1] for i in range(len(ids) - 1)):
        order = sorted(order, key=ids.__getitem__)  # stable, so the last occurrence stays last
    for at, index in enumerate(order):
        if at + 1 == len(order) or ids[order[at + 1]] != ids[index]:
            yield index
