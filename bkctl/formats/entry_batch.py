"""The entries of a batch read, which stay in the receive buffer until a caller needs them as objects.

A batch consists of *records*: each is a signed 32-bit size, followed by an entry of that size.
"""

from collections.abc import Iterator, Sequence
from itertools import count, pairwise
from typing import NamedTuple, cast, overload

from bkctl.errors import CorruptDataError
from bkctl.formats.frame import LENGTH_BYTES
from bkctl.native import loop

RawEntries = bytes | memoryview | Sequence[object]
"""What the compiled loops take: the records of a batch read, or the responses to single reads."""

PERIOD_MAX = 64


class IdPattern(NamedTuple):
    """The ids of a batch: bit n of `mask` selects the n-th of each `period` ids, from the first entry on.

    >>> IdPattern.of([3, 4, 7, 8, 11])
    IdPattern(period=4, mask=3)
    """

    period: int
    mask: int

    @classmethod
    def of(cls, entry_ids: Sequence[int]) -> "IdPattern | None":
        """Return the pattern of several ascending ids, or None if they have none."""
        found = find_pattern(entry_ids)
        return None if found is None else cls(*found)

    @property
    def is_valid(self) -> bool:
        """Whether the period is within the limit, and the mask fits it and selects the first entry."""
        return 0 < self.period <= PERIOD_MAX and self.mask >> self.period == 0 and self.mask & 1 == 1

    def entry_ids(self, first_entry_id: int, skipped: int = 0) -> Iterator[int]:
        """Yield the selected ids without end, except for the first `skipped` ones."""
        offsets = [offset for offset in range(self.period) if self.mask >> offset & 1]
        for number in count(skipped):
            periods, position = divmod(number, len(offsets))
            yield first_entry_id + periods * self.period + offsets[position]


CONSECUTIVE = IdPattern(1, 1)


class EntryBatch(Sequence[bytes]):
    """A sequence of entries that `Digester` verifies in place. Only the last one is cheap to index.

    Raises:
        CorruptDataError: The sizes do not add up to the length of `records`.
    """

    __slots__ = ("_count", "_last", "records")

    def __init__(self, records: bytes | memoryview) -> None:
        self.records = records
        self._count, self._last, end = count_records(records)
        if end < len(records):
            body = end + LENGTH_BYTES
            size = int.from_bytes(records[end:body], signed=True)
            raise CorruptDataError(f"records: entry of {size} bytes at {body} of {len(records)}")

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        return iter(copy_records(self.records))

    @overload
    def __getitem__(self, index: int) -> bytes: ...
    @overload
    def __getitem__(self, index: slice) -> list[bytes]: ...
    def __getitem__(self, index: int | slice) -> bytes | list[bytes]:
        if index == -1 and self._count:
            return bytes(self.records[self._last :])
        return copy_records(self.records)[index]

    def __eq__(self, other: object) -> bool:
        if isinstance(other, EntryBatch):  # two memoryviews would be compared byte by byte
            return bytes(self.records) == bytes(other.records)
        return isinstance(other, list) and [*self] == other

    __hash__ = None  # type: ignore[assignment]


def entries_among(responses: Sequence[object]) -> Sequence[bytes]:
    """Return the responses that are entries instead of errors."""
    if isinstance(responses, EntryBatch):
        return responses
    return cast(list[bytes], [*filter(bytes.__instancecheck__, responses)])


def total_size(entries: Sequence[bytes]) -> int:
    """Return the size of the entries, with their headers and digests."""
    if isinstance(entries, EntryBatch):
        return len(entries.records) - LENGTH_BYTES * len(entries)
    return sum(map(len, entries))


def raw(entries: Sequence[object]) -> RawEntries:
    """Return the entries in the form for the compiled loops, without copying them."""
    return entries.records if isinstance(entries, EntryBatch) else entries


def items_of(entries: RawEntries) -> Sequence[object]:
    """Return the entries one by one, for the Python forms of these loops."""
    if isinstance(entries, bytes | memoryview):
        return [bytes(entries[start:end]) for start, end in _record_bounds(entries)]
    return entries


def _record_bounds(records: bytes | memoryview) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each entry, up to the first record that is invalid or incomplete."""
    end = 0
    while (start := end + LENGTH_BYTES) <= len(records):
        end = start + int.from_bytes(records[end:start], signed=True)
        if not start <= end <= len(records):
            return
        yield start, end


@loop
def count_records(records: bytes | memoryview) -> tuple[int, int, int]:
    """Return the number of valid records, and the start and the end of the last one's entry."""
    bounds = [*_record_bounds(records)]
    return len(bounds), *max(bounds, default=(0, 0))


@loop
def copy_records(records: bytes | memoryview) -> list[bytes]:
    """Return the entries of the valid records."""
    return [bytes(records[start:end]) for start, end in _record_bounds(records)]


def _are_ascending(entry_ids: Sequence[int]) -> bool:
    return all(earlier < later for earlier, later in pairwise([-1, *entry_ids]))


@loop
def find_pattern(entry_ids: Sequence[int]) -> tuple[int, int] | None:
    """Implement `IdPattern.of`, with the shortest period."""
    if not _are_ascending(entry_ids):
        return None
    for step in range(1, len(entry_ids)):
        period = entry_ids[step] - entry_ids[0]
        if period > PERIOD_MAX:
            break
        if all(entry_ids[n] - entry_ids[n - step] == period for n in range(step, len(entry_ids))):
            return period, sum(1 << (entry_id - entry_ids[0]) for entry_id in entry_ids[:step])
    return None


@loop
def merge_replicas(
    replicas: Sequence[tuple[Sequence[int], RawEntries]],
) -> tuple[list[int], list[bytes]] | None:
    """Merge the ascending ids and the responses of several bookies, so that each entry occurs once.

    Returns None if a response is missing or an error, or if two replicas of an entry differ.
    """
    merged: dict[int, bytes] = {}
    for entry_ids, entries in replicas:
        responses = items_of(entries)
        if len(responses) < len(entry_ids) or not _are_ascending(entry_ids):
            return None
        for entry_id, response in zip(entry_ids, responses, strict=False):
            if not isinstance(response, bytes) or merged.setdefault(entry_id, response) != response:
                return None
    ascending = sorted(merged)
    return ascending, [merged[entry_id] for entry_id in ascending]
