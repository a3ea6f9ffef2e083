"""Walks the locations index in pages, and selects the entries whose location is suspect.

No iterator stays open between pages, so a slow walk neither pins old index files nor delays their closing.
A corrupt block is reported to `CorruptionReports`, and its ledgers are skipped.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import groupby
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as log_format
from bkctl.formats import index as fmt
from bkctl.formats.entry_set import Range
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.index.keys import RECORD, entry_keys
from bkctl.storage.scrub.uncached import file_size

_PAGE_ENTRIES = 4096
_RUN_ENTRIES_MIN = 32  # fewer entries of a ledger are cheaper to look up by key than by range
_KEYS_AT_ONCE = 1024  # per lookup by key, parts of which hold the GIL


class IndexPage(NamedTuple):
    """Consecutive entries of the index."""

    ledger_ids: NDArray[np.int64]
    entry_ids: NDArray[np.int64]
    locations: NDArray[np.int64]

    def select(self, chosen: NDArray[np.bool_]) -> list[bytes]:
        """Return the keys of the chosen entries."""
        return entry_keys(self.ledger_ids[chosen], self.entry_ids[chosen])


def _read_page(storage: DirectoryStorage, first: bytes, end: bytes | None, count_max: int) -> IndexPage:
    packed = storage.loader.packed_locations(first, end, count_max)
    if len(packed) % RECORD.itemsize:
        raise CorruptDataError(f"the locations index of {storage.directory} has a malformed record")
    records = np.frombuffer(packed, RECORD)
    return IndexPage(*(records[name].astype(np.int64) for name in ("ledger_id", "entry_id", "location")))


@contextmanager
def _reporting_corruption(storage: DirectoryStorage, ledger_id: int | None = None) -> Iterator[None]:
    """Report and suppress an error that means that the index is corrupt."""
    try:
        yield
    except (OSError, CorruptDataError) as error:
        if not storage.corruption.report_index(error, ledger_id):
            raise


def look_up(storage: DirectoryStorage, keys: Sequence[bytes]) -> dict[bytes, int | None]:
    """Return the location of each key, or None if it has none. Omit unreadable keys. Raises OSError."""
    with _reporting_corruption(storage):
        return dict(zip(keys, storage.loader.locations(keys), strict=True))
    found: dict[bytes, int | None] = {}
    for ledger_id, group in groupby(sorted(keys), fmt.unpack_ledger_key):
        some = list(group)
        with _reporting_corruption(storage, ledger_id):
            found.update(zip(some, storage.loader.locations(some), strict=True))
    return found


def is_readable(storage: DirectoryStorage, ledger_id: int) -> bool:
    """Return whether all locations of a ledger can be read. Raises OSError."""
    with _reporting_corruption(storage, ledger_id):
        for page in ledger_pages(storage, ledger_id):
            # Only a lookup by key reads the bloom filters.
            storage.loader.locations(entry_keys(page.ledger_ids[:1], page.entry_ids[:1]))
        return True
    return False


def locate(
    storage: DirectoryStorage, ledger_ids: NDArray[np.int64], entry_ids: NDArray[np.int64]
) -> NDArray[np.int64]:
    """Return the indexed location of each entry, or 0 if it has no readable one. Raises OSError."""
    found, order = np.zeros(len(ledger_ids), np.int64), np.lexsort((entry_ids, ledger_ids))
    bounds = np.flatnonzero(np.diff(ledger_ids[order], prepend=-1, append=-1))
    for number in np.flatnonzero(np.diff(bounds) >= _RUN_ENTRIES_MIN).tolist():
        run = order[bounds[number] : bounds[number + 1]]
        ledger_id, wanted = int(ledger_ids[run[0]]), entry_ids[run]
        first, last = fmt.entry_key(ledger_id, int(wanted[0])), fmt.entry_key(ledger_id, int(wanted[-1]))
        with _reporting_corruption(storage, ledger_id):
            page = _read_page(storage, first, last + b"\0", 2 * len(run))
            if len(page.locations):
                at = np.minimum(page.entry_ids.searchsorted(wanted), len(page.locations) - 1)
                found[run] = np.where(page.entry_ids[at] == wanted, page.locations[at], 0)
    rest = np.flatnonzero(found == 0)
    for start in range(0, len(rest), _KEYS_AT_ONCE):
        some = rest[start : start + _KEYS_AT_ONCE]
        keys = entry_keys(ledger_ids[some], entry_ids[some])
        found[some] = [each or 0 for each in map(look_up(storage, keys).get, keys)]
    return found


def pages_from(storage: DirectoryStorage, first: bytes) -> Iterator[IndexPage]:
    """Yield the readable entries from the key `first` on. Raises OSError."""
    ledger_id, stored = fmt.unpack_ledger_key(first) if first else 0, None
    while True:
        with _reporting_corruption(storage):
            for page in _pages(storage, first, None):
                ledger_id = max(ledger_id, int(page.ledger_ids[-1]))
                yield page
            return
        stored = storage.ledger_ids() if stored is None else stored
        following = stored[stored.searchsorted(ledger_id) :][:2].tolist()
        yield from pages_of(storage, following[:1])  # this reports the ledger if it is affected
        if len(following) < 2:
            return
        ledger_id = following[1]
        first = fmt.ledger_key(ledger_id)


def _pages(storage: DirectoryStorage, first: bytes, end: bytes | None) -> Iterator[IndexPage]:
    """Yield the entries from the key `first` to before `end`. Raises OSError, CorruptDataError."""
    while len((page := _read_page(storage, first, end, _PAGE_ENTRIES)).locations):
        yield page
        following = fmt.entry_key(int(page.ledger_ids[-1]), int(page.entry_ids[-1])) + b"\0"
        if following <= first:
            raise CorruptDataError(f"the locations index of {storage.directory} has a malformed record")
        first = following


def ledger_pages(storage: DirectoryStorage, ledger_id: int) -> Iterator[IndexPage]:
    """Yield all entries of a ledger. Raises OSError, or CorruptDataError instead of skipping any."""
    return _pages(storage, *fmt.entry_key_range(ledger_id))


def pages_of(storage: DirectoryStorage, ledger_ids: Collection[int] | None) -> Iterator[IndexPage]:
    """Yield the entries of these ledgers, or of all if that is None. Raises as `pages_from`."""
    if ledger_ids is None:
        yield from pages_from(storage, b"")
        return
    for ledger_id in filter(storage.is_stored, sorted(ledger_ids)):
        with _reporting_corruption(storage, ledger_id):
            yield from ledger_pages(storage, ledger_id)


class RangeFilter:
    """Selects the locations within given ranges of entry logs. The ranges of a log must be disjoint."""

    def __init__(self, ranges: Mapping[int, Sequence[Range]]) -> None:
        bounds = [
            log_format.pack_location(log_id, 0) + position
            for log_id, of_log in ranges.items()
            for first, last in of_log
            for position in (first, last + 1)
        ]
        self._bounds = np.sort(np.array(bounds, np.int64))

    def __call__(self, locations: NDArray[np.int64]) -> NDArray[np.bool_]:
        inside: NDArray[np.bool_] = self._bounds.searchsorted(locations, "right") % 2 == 1
        return inside


class DanglingFilter:
    """Selects the locations that no entry log covers, because the log is missing or too short."""

    def __init__(self, storage: DirectoryStorage, fs: Fs) -> None:
        self._directory = storage.directory
        self._fs = fs
        self._sizes: dict[int, int] = {}

    def __call__(self, locations: NDArray[np.int64]) -> NDArray[np.bool_]:
        """Return which locations are dangling. Raises OSError."""
        log_ids, inverse = np.unique(locations >> 32, return_inverse=True)
        positions = locations & 0xFFFF_FFFF
        sizes = np.array([self._sizes.get(log_id, 0) for log_id in log_ids.tolist()])
        for at in set(inverse[positions >= sizes[inverse]].tolist()):  # the log is new or may have grown
            log_id = int(log_ids[at])
            sizes[at] = self._sizes[log_id] = file_size(
                self._fs, self._directory / log_format.file_name(log_id)
            )
        dangling: NDArray[np.bool_] = (positions >= sizes[inverse]) | (positions <= log_format.FIRST_POSITION)
        return dangling
