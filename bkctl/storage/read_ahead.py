"""Read-ahead for clients that read a ledger sequentially.

Source: upstream SingleDirectoryDbLedgerStorage.fillReadAheadCache.
"""

from collections.abc import Iterator, Sequence

from bkctl.storage.entry_log import EntryLocation
from bkctl.storage.index import LocationsIndex

_AHEAD_BYTES = 128 * 1024
_FIRST_COUNT = 8
_EXPECTED_COUNT_MAX = 1024  # sequential readers that are tracked


class ReadAhead:
    """Chooses up to `count` entries to read ahead in one ledger directory; 0 disables it. Thread-safe."""

    def __init__(self, locations: LocationsIndex, count: int) -> None:
        self._locations = locations
        self._count = count
        # The (ledger id, entry id) that follows each recent read.
        self._expected: set[tuple[int, int]] = set()

    def entries_after(self, near: Sequence[EntryLocation]) -> list[EntryLocation]:
        """Return the entries after `near` to fetch in the same read. Raises OSError, CorruptDataError.

        They are looked up in the index, because the next bytes in the log may hold a superseded entry.
        """
        location_min, ledger_id, last_id = near[-1]
        location_max = near[0].location + _AHEAD_BYTES
        ahead: list[EntryLocation] = []
        if (near[0].ledger_id, near[0].entry_id) in self._expected and self._count:
            for entry_id, location in self._following(ledger_id, last_id):
                if entry_id != last_id + len(ahead) + 1 or not location_min < location < location_max:
                    break
                ahead.append(EntryLocation(location, ledger_id, entry_id))
                location_min = location
        if len(self._expected) >= _EXPECTED_COUNT_MAX:
            self._expected.clear()
        self._expected.add((ledger_id, last_id + len(ahead) + 1))
        return ahead

    def _following(self, ledger_id: int, entry_id: int) -> Iterator[tuple[int, int]]:
        """Yield (entry id, location) of the next entries. A few come first, because few large ones fit."""
        first = self._locations.following(ledger_id, entry_id, min(self._count, _FIRST_COUNT))
        yield from first
        if len(first) == _FIRST_COUNT < self._count:
            yield from self._locations.following(ledger_id, first[-1][0], self._count - _FIRST_COUNT)
