"""The entries of a batch read, which stay in the receive buffer until a caller needs them as objects.

A batch consists of *records*: each is a signed 32-bit size, followed by an entry of that size.
"""

from collections.abc import Iterator, Sequence
from typing import overload

from bkctl.errors import CorruptDataError
from bkctl.formats.frame import LENGTH_BYTES
from bkctl.native import loop

RawEntries = bytes | memoryview | Sequence[object]
"""What the compiled loops take: the records of a batch read, or the responses to single reads."""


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
    return [response for response in responses if isinstance(response, bytes)]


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
