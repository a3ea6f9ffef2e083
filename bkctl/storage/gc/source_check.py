"""Cross-checks the source log of a compaction against the index, before the log is deleted.

An entry with corrupt ids looks dead, because the index has nothing under those ids. Its own ids are therefore
not enough to discard it. CRC32C and CRC32 digests need no key and cover the ids, so they prove the ids of an
entry that matches one. If an entry matches neither (it has a MAC or no digest, or is corrupt), or if part of
the log may be lost, the check runs in reverse: it reads from the index which entries the log should contain.

A scan skips records with a negative id, and a wrong size field can hide the following entries, so the scan
must also find every byte that the ledgers map accounts for. If it does not, the map cannot be trusted either,
and the index is searched for the entries of every ledger. A log with holes lacks bytes of its map, which was
known to be right before the first hole, so the index is searched only for the stored ledgers that lack some.
"""

from array import array
from collections import Counter
from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from itertools import chain

import numpy as np
from numpy.typing import NDArray

from bkctl.formats.entry import keyless_digests
from bkctl.formats.record_scan import CRC_TYPES, match_crcs
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.gc.records import Records
from bkctl.storage.scrub.index_search import IndexPage, ledger_pages
from bkctl.types import DigestType

_BATCH_ENTRIES = 4096
_LEDGER_COST_ENTRIES = 256  # starting to read a ledger takes as long as reading this many of its locations

type Search[Result] = Generator[None, None, Result]
"""Work that only reads, and yields after each short batch."""


class SourceCheck:
    """Detects corruption in one source log. Pass every entry to `add`, then run `damage`."""

    def __init__(self, log_id: int, *, has_holes: bool) -> None:
        self._log_id = log_id
        self._has_holes = has_holes
        self._alive = array("I")  # positions of the live entries, ascending
        self._scanned_bytes = Counter[int]()  # by ledger, including size fields, as in a ledgers map
        self._alive_bytes = Counter[int]()
        self._types: dict[int, DigestType | None] = {}
        self._unverified: dict[int, int] = {}  # ledger id -> a live entry that matches no CRC
        self._has_unverified = False

    def add(self, records: Records, is_alive: NDArray[np.bool_]) -> None:
        """Add the next entries, and whether each of them is live."""
        alive = records.select(is_alive)
        self._scanned_bytes.update(records.ledger_bytes())
        self._alive_bytes.update(alive.ledger_bytes())
        self._alive.frombytes(alive.positions.astype(np.uint32).tobytes())
        types = np.frombuffer(match_crcs(bytes(records.data), records.offsets, records.sizes), np.uint8)
        has_crc = types > 0
        for ledger_id, crc_type in _first_of_each(records.ledger_ids[has_crc], types[has_crc]):
            self._types[ledger_id] = CRC_TYPES[crc_type]
        if not has_crc.all():
            self._has_unverified = True
            unverified = records.select(is_alive & ~has_crc)
            for ledger_id, entry_id in _first_of_each(unverified.ledger_ids, unverified.entry_ids):
                self._unverified.setdefault(ledger_id, entry_id)

    def lacking(self, mapped: Mapping[int, int] | None) -> list[int]:
        """Return the ledgers of which the scan has found less than the ledgers map lists."""
        return [each for each, size in (mapped or {}).items() if self._scanned_bytes[each] < size]

    def is_complete(self, storage: DirectoryStorage, mapped: Mapping[int, int] | None) -> bool:
        """Return whether a ledgers map confirms that the scan has skipped only holes of deleted ledgers."""
        lacking = self.lacking(mapped)
        return mapped is not None and not (
            any(map(storage.is_stored, lacking)) if self._has_holes else lacking
        )

    def confirms(self, mapped: Mapping[int, int]) -> bool:
        """Return whether the scan found all bytes of a ledgers map, and no live entry of another ledger."""
        return not self.lacking(mapped) and all(each in mapped for each in self._alive_bytes)

    def damage(self, storage: DirectoryStorage, mapped: Mapping[int, int] | None) -> Search[str]:
        """Return how digests or the index contradict the log, or "" if they agree.

        `mapped` is the log's ledgers map, or None if it has no trustworthy one. Raises OSError or
        CorruptDataError if the index cannot be read.
        """
        for count, (ledger_id, entry_id) in enumerate(self._unverified.items(), 1):
            digest = self._types.get(ledger_id) or detect_digest(storage, ledger_id)
            if digest is not None:
                return f"entry {entry_id} of ledger {ledger_id} does not match its {digest.name} digest"
            if count % (_BATCH_ENTRIES // _LEDGER_COST_ENTRIES) == 0:
                yield
        if mapped is None or not (self._has_holes or accounts_for(self._scanned_bytes, mapped)):
            suspects = None
        else:
            suspects = {
                ledger_id
                for ledger_id in chain(self._scanned_bytes, mapped)
                if self._has_unverified or self._alive_bytes[ledger_id] != mapped.get(ledger_id, 0)
            }
        return (yield from find_stray_entry(storage, self._log_id, suspects, self._alive))


def _first_of_each(
    ledger_ids: NDArray[np.int64], values: NDArray[np.int64] | NDArray[np.uint8]
) -> Iterator[tuple[int, int]]:
    """Yield each ledger with its first value."""
    distinct, first = np.unique(ledger_ids, return_index=True)
    return zip(distinct.tolist(), values[first].tolist(), strict=True)


def accounts_for(scanned_bytes: Mapping[int, int], mapped: Mapping[int, int]) -> bool:
    """Return whether a scan found every byte in the ledgers map. A former journal may hold more."""
    return all(scanned_bytes.get(ledger_id, 0) >= size_bytes for ledger_id, size_bytes in mapped.items())


def find_stray_entry(
    storage: DirectoryStorage, log_id: int, ledger_ids: Collection[int] | None, positions: Sequence[int]
) -> Search[str]:
    """Describe an entry that the index locates in the log but at none of `positions`, or return "".

    `positions` must be ascending. Only `ledger_ids` are searched, or all ledgers if that is None. Raises as
    `SourceCheck.damage`.
    """
    seen, work = np.asarray(positions, np.uint32), 0
    searched = (
        chain(map(int, storage.ledger_ids()), [*storage.retained]) if ledger_ids is None else ledger_ids
    )
    for ledger_id in filter(storage.is_stored, searched):
        for page in chain(ledger_pages(storage, ledger_id), [None]):
            if page is not None and (stray := _describe_unseen(page, log_id, seen)):
                return stray
            work += _LEDGER_COST_ENTRIES if page is None else len(page.locations)
            if work >= _BATCH_ENTRIES:
                work = 0
                yield
    return ""


def detect_digest(storage: DirectoryStorage, ledger_id: int) -> DigestType | None:
    """Return the CRC type that the ledger's first or last entry matches, if any."""
    ids = [(ledger_id, entry_id) for entry_id in storage.loader.load_end_entry_ids(ledger_id)]
    entries = [entry for entry in storage.loader.load_entries(ids) if isinstance(entry, bytes)]
    return next(filter(None, keyless_digests(entries)), None)


def _describe_unseen(page: IndexPage, log_id: int, seen: NDArray[np.uint32]) -> str:
    """Describe an entry that the page locates in this log but not in `seen`, or return ""."""
    here = np.flatnonzero(page.locations >> 32 == log_id)
    positions = page.locations[here].astype(np.uint32)
    unseen = np.flatnonzero(seen.searchsorted(positions) == seen.searchsorted(positions, "right"))
    if not unseen.size:
        return ""
    ledger_id, entry_id = page.ledger_ids[here[unseen[0]]], page.entry_ids[here[unseen[0]]]
    return f"position {positions[unseen[0]]}: the index has entry {entry_id} of ledger {ledger_id} there"
