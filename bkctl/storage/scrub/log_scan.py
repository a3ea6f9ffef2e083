"""Reads one entry log sequentially, and compares its records with the index.

The scan only raises suspicions, and `verification` decides. A record is cleared if it matches a CRC, which
covers its ids, and the index agrees or has no use for it. All other bytes form the *suspect ranges*: they may
hide an entry whose ids or size field are corrupt, so the index must be searched for locations in them.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as fmt
from bkctl.formats.entry import Digester
from bkctl.formats.entry_set import EntrySet, Range
from bkctl.formats.record_scan import AFTER_GAP, HAS_CRC, RECORD_BYTES_MAX, ROW, scan_records
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import DIRECT_ALIGNMENT, Fs
from bkctl.storage.gc.log_usage import trusted_ledgers_map
from bkctl.storage.gc.source_check import accounts_for
from bkctl.storage.index.keys import entry_keys
from bkctl.storage.scrub.index_search import locate
from bkctl.storage.scrub.uncached import file_size, is_bad_data, new_buffer, read_range
from bkctl.types import DigestType

_BUFFER_BYTES = RECORD_BYTES_MAX + 2 * DIRECT_ALIGNMENT
_RANGES_MAX = 256  # beyond this, the nearest ranges are joined


class Window(NamedTuple):
    """The records of one read.

    `data` starts at `position`, and is valid until the second next read. It is empty if the read failed.
    """

    position: int
    data: memoryview
    rows: NDArray[np.void]
    size_bytes: int  # by which the scan advanced


@dataclass(slots=True)
class Findings:
    """The records of a window that are not cleared yet.

    Attributes:
        keys: The intact entries that the index locates elsewhere or nowhere.
        without_crc: The live records that match no CRC, by ledger.
    """

    keys: list[bytes] = field(default_factory=list)
    without_crc: dict[int, NDArray[np.void]] = field(default_factory=dict)


class Summary(NamedTuple):
    """The result of a scan.

    Attributes:
        ranges: The suspect ranges.
        ledger_ids: The ledgers that may have entries in them.
        complete: Whether a checksum proves that no other ledger has.
        corruption: What is wrong with the log apart from its entries, or "".
    """

    ranges: list[Range]
    ledger_ids: Collection[int]
    complete: bool
    corruption: str


class LogScan:
    """One scan of an entry log, up to the size that it had at the start.

    All methods block and raise OSError. `read` may run at the same time as one call of the other methods.
    """

    def __init__(self, storage: DirectoryStorage, fs: Fs, log_id: int) -> None:
        self._storage = storage
        self._fs = fs
        self._log_id = log_id
        self._path = storage.directory / fmt.file_name(log_id)
        self._end = file_size(fs, self._path)
        self._buffers = [new_buffer(min(self._end + 1, _BUFFER_BYTES)) for _ in range(2)]
        self._position = self._last_record = fmt.FIRST_POSITION
        self._in_gap = False
        self._ranges: list[Range] = []
        self._ledger_bytes, self._live_bytes = Counter[int](), Counter[int]()
        self._read_error = ""

    def read(self, size_bytes: int) -> Window | None:
        """Read and parse the next `size_bytes`, or more for a larger record. Return None at the end."""
        first = self._position
        if self._end - first < fmt.ENTRY_HEAD.size:
            return None
        self._buffers.reverse()
        end = min(first + size_bytes, self._end)
        try:
            data = read_range(self._fs, self._path, first, end, self._buffers[0])
        except FileNotFoundError:
            return None
        except OSError as error:
            if not is_bad_data(error):
                raise
            self._read_error = f"position {first}: {error.strerror}"
            self._position, self._in_gap = end, True
            return Window(first, memoryview(b""), np.empty(0, ROW), end - first)
        if len(data) < end - first:  # sealing truncates a journal file
            self._end = end = first + len(data)
        rows, advanced, self._in_gap = scan_records(data, 0, self._end - end, self._in_gap)
        if not advanced and end < self._end:
            self._buffers.reverse()
            return self.read(fmt.SIZE_BYTES + max(int.from_bytes(data[: fmt.SIZE_BYTES]), size_bytes))
        self._position += advanced
        return Window(first, data, np.frombuffer(rows, ROW), advanced)

    def compare(self, window: Window) -> Findings:
        """Look up the records of a window in the index. Also raises CorruptDataError."""
        rows = window.rows
        if not len(rows):
            return Findings()
        positions = rows["offset"] + window.position
        # The record before a gap is suspect too, because its size field may have caused the gap.
        previous = np.append(self._last_record, positions[:-1])
        self._last_record = int(positions[-1])
        after_gap = rows["flags"] & AFTER_GAP > 0
        self._add_ranges(previous[after_gap], positions[after_gap] - 1)

        ledger_ids, inverse = np.unique(rows["ledger_id"], return_inverse=True)
        sizes = np.bincount(inverse, rows["size"] + fmt.SIZE_BYTES).astype(np.int64)
        self._ledger_bytes.update(dict(zip(ledger_ids.tolist(), sizes.tolist(), strict=True)))
        stored = np.array([*map(self._storage.ledgers.__contains__, ledger_ids.tolist())])[inverse]
        locations = np.zeros(len(rows), np.int64)
        locations[stored] = locate(self._storage, rows["ledger_id"][stored], rows["entry_id"][stored])
        live = locations == positions + fmt.pack_location(self._log_id, 0)
        sizes = np.bincount(inverse, live * (rows["size"] + fmt.SIZE_BYTES)).astype(np.int64)
        self._live_bytes.update(dict(zip(ledger_ids.tolist(), sizes.tolist(), strict=True)))

        intact = rows["flags"] & HAS_CRC > 0
        unknown = ~intact & ~live
        self._add_ranges(positions[unknown], positions[unknown] + rows["size"][unknown])
        elsewhere = stored & intact & ~live
        findings = Findings(_keys_to_verify(rows[elsewhere], locations[elsewhere]))
        if len(undecided := rows[live & ~intact]):
            undecided = undecided[np.argsort(undecided["ledger_id"], kind="stable")]
            ledger_ids, starts = np.unique(undecided["ledger_id"], return_index=True)
            findings.without_crc = dict(
                zip(ledger_ids.tolist(), np.split(undecided, starts[1:]), strict=True)
            )
        return findings

    def verify(self, window: Window, findings: Findings, digesters: Mapping[int, Digester]) -> list[bytes]:
        """Return the keys of the records without a CRC that do not match their ledger's digest either."""
        keys: list[bytes] = []
        for ledger_id, rows in findings.without_crc.items():
            digester = digesters.get(ledger_id)
            if digester is None or digester.digest_type is DigestType.DUMMY:
                continue
            entries = [bytes(window.data[at : at + size]) for at, size in rows[["offset", "size"]].tolist()]
            bad = rows[digester.verify_batch(ledger_id, rows["entry_id"].tolist(), entries).invalid]
            self._add_ranges(bad["offset"] + window.position, bad["offset"] + window.position + bad["size"])
            keys += entry_keys(bad["ledger_id"], bad["entry_id"])
        return keys

    def finish(self) -> Summary:
        """Check the header and the ledgers map after the last window, and return the result."""
        if self._in_gap or self._position != self._end:
            self._ranges.append((self._last_record, self._end))
        corruption, mapped, complete, header = self._read_error, None, False, fmt.Header()
        try:
            head = bytes(read_range(self._fs, self._path, 0, fmt.HEADER_BYTES, self._buffers[0]))
            if self._end > fmt.HEADER_BYTES:
                header = fmt.unpack_header(head)
            if header.ledgers_map_offset:
                mapped = trusted_ledgers_map(self._fs, self._path)
                if mapped is None and header.ledgers_count:
                    raise CorruptDataError("its ledgers map is invalid")
                complete = mapped is not None and header.map_checksum is not None
        except FileNotFoundError:
            return Summary([], (), True, "")
        except (CorruptDataError, OSError) as error:
            if isinstance(error, OSError) and not is_bad_data(error):
                raise
            corruption = corruption or str(error)
        suspects = {*self._ledger_bytes, *(mapped or ())}
        if mapped and header.hole_bytes:
            stored = self._storage.ledgers
            if lacking := {i for i, size in mapped.items() if i in stored and self._live_bytes[i] < size}:
                suspects = suspects if self._ranges else lacking
                self._ranges.append(
                    (0, self._end)
                )  # their records are superseded, or a hole has replaced some
        elif mapped and not self._ranges and not accounts_for(self._ledger_bytes, mapped):
            self._ranges.append((0, self._end))  # it was sealed meanwhile, or other records replaced some
        ranges = EntrySet(1, self._ranges).spans(_RANGES_MAX)
        return Summary(ranges, suspects if ranges else (), complete, corruption)

    def _add_ranges(self, firsts: NDArray[np.int64], lasts: NDArray[np.int64]) -> None:
        """Add ascending suspect ranges, joining those of adjacent records."""
        if not len(firsts):
            return
        breaks = np.flatnonzero(firsts[1:] - lasts[:-1] > fmt.SIZE_BYTES)
        firsts, lasts = firsts[np.append(0, breaks + 1)], lasts[np.append(breaks, -1)]
        self._ranges += zip(firsts.tolist(), lasts.tolist(), strict=True)
        if len(self._ranges) > 2 * _RANGES_MAX:
            self._ranges = EntrySet(1, self._ranges).spans(_RANGES_MAX)


def _keys_to_verify(rows: NDArray[np.void], locations: NDArray[np.int64]) -> list[bytes]:
    """Return the keys of those records whose entry may not be at the other location that the index has.

    A flush that copies entries out of a journal leaves many such records. A location that lies exactly
    between those of two other entries is not a corrupt value, so only the ends of each run are verified.
    """
    if not len(rows):
        return []
    order = np.argsort(locations, kind="stable")
    rows, locations = rows[order], locations[order]
    adjacent = np.diff(locations) == rows["size"][:-1] + fmt.SIZE_BYTES
    ends = rows[~(np.append(False, adjacent) & np.append(adjacent, False))]
    return entry_keys(ends["ledger_id"], ends["entry_id"])
