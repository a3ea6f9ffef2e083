"""Read-ahead for clients that read a ledger sequentially, on the general path, and lookups of sequences.

A read *matches* if it starts where a recent one ended. Random reads often do so by chance, so read-ahead
needs two consecutive matches. Two other reads count as a first match: that of a ledger's first entry, and the
one that follows a sequence in its ledger, because the reader of a stripe skips the entries of other bookies.

Source: upstream SingleDirectoryDbLedgerStorage.fillReadAheadCache.
"""

from collections.abc import Iterator, Sequence

from bkctl.formats.index import ID_MAX, entry_key
from bkctl.storage.entry_log import EntryLocation
from bkctl.storage.index import LocationsIndex

_AHEAD_BYTES = 128 * 1024
_FIRST_COUNT = 8
_COUNT_MAX = 4096  # no more entries fit in _AHEAD_BYTES
_EXPECTED_COUNT_MAX = 1024  # sequential readers that are tracked
_SEQUENCE_MATCHES = 2


class ReadAhead:
    """Chooses up to `count` entries to read ahead in one ledger directory; 0 disables it. Thread-safe."""

    def __init__(self, locations: LocationsIndex, count: int) -> None:
        self._locations = locations
        self.count = min(count, _COUNT_MAX)
        self.chosen = 0  # entries since startup
        # The (ledger id, entry id) that follows each recent read, with the matches that its read would have.
        self._expected: dict[tuple[int, int], int] = {}
        self._in_sequence: set[int] = set()  # the ledgers whose last read continued a sequence

    def entries_after(self, near: Sequence[EntryLocation]) -> list[EntryLocation]:
        """Return the entries after `near` to fetch in the same read. Raises OSError, CorruptDataError.

        They are looked up in the index, because the next bytes in the log may hold a superseded entry.
        """
        location_min, ledger_id, last_id = near[-1]
        location_max = near[0].location + _AHEAD_BYTES
        ahead: list[EntryLocation] = []
        matches = self._expected.get((near[0].ledger_id, near[0].entry_id), 0)
        if matches == _SEQUENCE_MATCHES and self.count:
            following = consecutive_locations(self._locations, ledger_id, last_id + 1, self.count)
            for entry_id, location in enumerate(following, last_id + 1):
                if not location_min < location < location_max:
                    break
                ahead.append(EntryLocation(location, ledger_id, entry_id))
                location_min = location
            count = len(ahead)  # a call inside the increment would allow a thread switch
            self.chosen += count
        if len(near) > 1 and near[-2][1:] == (ledger_id, last_id - 1):
            matches = min(matches + 1, _SEQUENCE_MATCHES)
        self._note_sequence(ledger_id, last_id, len(ahead), matches)
        return ahead

    def _note_sequence(self, ledger_id: int, entry_id: int, ahead_count: int, matches: int) -> None:
        is_match = matches or ledger_id in self._in_sequence or not entry_id
        if len(self._expected) >= _EXPECTED_COUNT_MAX:
            self._expected.clear()
            self._in_sequence.clear()
        self._expected[ledger_id, entry_id + ahead_count + 1] = _SEQUENCE_MATCHES if is_match else 1
        if matches == _SEQUENCE_MATCHES:
            self._in_sequence.add(ledger_id)
        else:
            self._in_sequence.discard(ledger_id)


def consecutive_locations(
    index: LocationsIndex, ledger_id: int, first_entry_id: int, count_max: int
) -> Iterator[int]:
    """Yield the locations from `first_entry_id` up to the first gap. Raises OSError, CorruptDataError.

    A few are looked up first, because a striped ledger soon has a gap, and few large entries fit in a read.
    """
    entry_ids = range(first_entry_id, min(first_entry_id + count_max, ID_MAX + 1))
    for part in filter(None, (entry_ids[:_FIRST_COUNT], entry_ids[_FIRST_COUNT:])):
        for location in index.get([entry_key(ledger_id, entry_id) for entry_id in part]):
            if location is None:
                return
            yield location
