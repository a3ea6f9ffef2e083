"""Collects a page of items from the entries of ledgers, in either direction and in bounded memory."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import islice

from bkctl.client.reader import LedgerReader
from bkctl.errors import BookKeeperError, ClientClosedError, UnauthorizedAccessError
from bkctl.formats.dlsn import Dlsn
from bkctl.monitoring.entries.api import Item, Record, Search
from bkctl.monitoring.entries.decoders import Decode
from bkctl.quorum.reads import Entry
from bkctl.runtime.text import one_line
from bkctl.types import LedgerId

PAGE_BYTES = 16 << 20  # a page ends early once it has read this much
PREVIEW_BYTES = 240

_CHUNK_BYTES = 4 << 20
_CHUNK_ENTRIES_MAX = 8_192
_CHUNK_ENTRIES_MIN = 8  # of small entries, because some have no items
_GROWTH = 4  # from one chunk to the next, while the size of the entries is hardly known
_SINGLE_READS = 64  # after a failed batch
_FATAL = (ClientClosedError, UnauthorizedAccessError)


@dataclass(frozen=True, slots=True)
class Part:
    """A ledger, or one segment of a stream. Positions before `first` are truncated."""

    ledger_id: LedgerId
    first: Dlsn
    decode: Decode

    def label(self, entry_id: int, slot: int) -> str:
        if self.first.segment:
            return str(Dlsn(self.first.segment, entry_id, slot))
        return f"{entry_id}:{slot}" if slot else str(entry_id)


class PageBuilder:
    """Collects up to `count` items with `low <= position < high`, the first or the last ones."""

    def __init__(self, low: Dlsn, high: Dlsn, count: int, *, backwards: bool, search: Search | None) -> None:
        self._low, self._high = low, high
        self._count = count
        self._backwards = backwards
        self._search = search
        self._matches = None if search is None else _matcher(search.text)
        self._read_bytes = 0
        self._chunk_entries = 1
        self.items: list[Item] = []

    @property
    def is_full(self) -> bool:
        return len(self.items) >= self._count or (bool(self.items) and self._read_bytes >= PAGE_BYTES)

    def overlaps(self, part: Part) -> bool:
        return self._low.segment <= part.first.segment <= self._high.segment

    def add_unreadable(self, part: Part, error: BookKeeperError) -> None:
        """Add one item for a whole part whose ledger cannot be opened."""
        if isinstance(error, _FATAL):
            raise error
        if self._low <= part.first < self._high:
            self._add(self._unreadable(part, part.first.entry_id, error))

    async def read(self, part: Part, reader: LedgerReader) -> None:
        """Add the items of a part, until the page is full."""
        first, last = max(self._low, part.first).entry_id, int(reader.last_add_confirmed)
        if self._high.segment == part.first.segment:
            last = min(last, self._high.entry_id - (self._high.slot == 0))
        while first <= last and not self.is_full:
            size = min(self._chunk_entries, last + 1 - first)
            if self._search is None:
                size = min(size, max(self._count - len(self.items), _CHUNK_ENTRIES_MIN))
            start = last + 1 - size if self._backwards else first
            before = self._read_bytes
            self._add(await self._read_chunk(part, reader, start, start + size - 1))
            fitting = _CHUNK_BYTES * size // max(self._read_bytes - before, 1)
            self._chunk_entries = max(min(size * _GROWTH, fitting, _CHUNK_ENTRIES_MAX), 1)
            first, last = (first, last - size) if self._backwards else (first + size, last)
            if self._search is not None:
                self._search.searched += size
                self._search.on_progress(part.label(start if self._backwards else first - 1, 0))

    def _add(self, items: list[Item]) -> None:
        self.items = [*items, *self.items] if self._backwards else [*self.items, *items]

    async def _read_chunk(self, part: Part, reader: LedgerReader, first: int, last: int) -> list[Item]:
        wanted = self._count - len(self.items)
        found: deque[Item] = deque(maxlen=wanted)  # going backwards, it keeps the last ones
        async with aclosing(_entries(reader, first, last)) as batches:
            async for batch in batches:
                if isinstance(batch, tuple):
                    found.extend(self._unreadable(part, *batch))
                else:
                    self._read_bytes += sum(len(entry.payload) for entry in batch)
                    items = self._items(part, batch)
                    limited = items if self._backwards else islice(items, wanted - len(found))
                    # A compressed batch can take seconds to decode, which must not block the keys.
                    await asyncio.to_thread(found.extend, limited)
                if len(found) == wanted and not self._backwards:
                    break
        return list(found)

    def _items(self, part: Part, entries: Sequence[Entry]) -> Iterator[Item]:
        low, segment = max(self._low, part.first), part.first.segment
        for entry in entries:
            for record in part.decode(entry.payload):
                if self._matches is not None and not self._matches(record):
                    if record.error and self._search is not None:
                        self._search.unreadable += 1
                    continue
                position = Dlsn(segment, entry.entry_id, record.slot)
                if low <= position < self._high:
                    yield _item(position, part.label(entry.entry_id, record.slot), record)

    def _unreadable(self, part: Part, entry_id: int, error: BookKeeperError) -> list[Item]:
        if self._search is not None:
            self._search.unreadable += 1
            return []
        position = max(Dlsn(part.first.segment, entry_id, 0), part.first)
        if not self._low <= position < self._high:
            return []
        return [Item(position, part.label(entry_id, position.slot), error=one_line(str(error)))]


async def _entries(
    reader: LedgerReader, first: int, last: int
) -> AsyncGenerator[list[Entry] | tuple[int, BookKeeperError]]:
    """Yield a range in batches, and the id and the error of each entry that cannot be read."""
    single_until = first
    while first <= last:
        try:
            if first < single_until:
                yield await reader.read(first, first)
                first += 1
                continue
            async with aclosing(reader.batches(first, last)) as batches:
                async for batch in batches:
                    first += len(batch)
                    yield batch
        except _FATAL:
            raise
        except BookKeeperError as error:
            if first < single_until:
                yield first, error
                first += 1
            single_until = first + _SINGLE_READS


def _matcher(text: str) -> Callable[[Record], bool]:
    needle = text.encode(errors="surrogateescape")
    if needle != needle.lower():
        return lambda record: needle in (record.payload or b"") or text in record.note
    return lambda record: needle in (record.payload or b"").lower() or text in record.note.lower()


def _item(position: Dlsn, label: str, record: Record) -> Item:
    payload, note = record.payload, one_line(record.note[:PREVIEW_BYTES])
    size = None if payload is None else len(payload)
    return Item(position, label, size, _preview(payload or b""), note, one_line(record.error))


def _preview(payload: bytes) -> str:
    beginning = payload[:PREVIEW_BYTES]
    try:
        return one_line(beginning.decode())
    except UnicodeDecodeError as error:
        if len(payload) > PREVIEW_BYTES and error.reason == "unexpected end of data":
            return one_line(beginning[: error.start].decode())
        return f"hex:{beginning[: PREVIEW_BYTES // 2].hex()}"
