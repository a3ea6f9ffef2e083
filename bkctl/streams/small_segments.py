"""Reads small log segments ahead, so that a stream of many does not need round trips for each."""

from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from typing import Self

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.read.preload import preload_ledgers, size_in_memory
from bkctl.client.reader import FIRST_ENTRY_ID, LedgerReader
from bkctl.errors import BkctlError
from bkctl.formats.log_segment import LogSegment, Truncation
from bkctl.quorum.reads import Entry

_SMALL_BYTES = 256 << 10
AHEAD_BYTES_MAX = 2 << 20  # an application may have many readers


class SmallSegment:
    """The ledger of a completed log segment, with all its `entries` once they are read."""

    reader: LedgerReader

    def __init__(self, client: BookKeeper, password: bytes, ledger_id: int) -> None:
        self.preload_bytes = 0
        self.entries: list[Entry] | None = None
        self._client, self._password, self._ledger_id = client, password, ledger_id

    async def open(self) -> Self:
        with suppress(BkctlError):
            opening = self._client.open_ledger_no_recovery(self._ledger_id, self._password)
            async with await opening as self.reader:  # a closed reader still reads, but holds no watch
                if self.reader.closed and (size := size_in_memory(self.reader.metadata)) <= _SMALL_BYTES:
                    self.preload_bytes = size
        return self

    async def preload(self) -> Self:
        if self.preload_bytes:
            with suppress(BkctlError):
                async with aclosing(self.reader.entries(FIRST_ENTRY_ID)) as entries:
                    self.entries = [entry async for entry in entries]
        return self

    async def entries_from(self, first: int) -> AsyncGenerator[Entry]:
        assert self.entries is not None
        for entry in self.entries[first:]:
            yield entry


class SmallSegments:
    """Serves a pass over ascending segments. Errors are left to the caller's own attempt to read one."""

    def __init__(self, client: BookKeeper, password: bytes) -> None:
        self._client, self._password = client, password
        self._planned: deque[int] = deque()  # the ledgers that `_ahead` has yet to yield
        self._ahead: AsyncGenerator[SmallSegment] | None = None
        self._number: int | None = None  # of the last segment that was taken

    async def take(self, segment: LogSegment, segments: Sequence[LogSegment]) -> SmallSegment | None:
        """Return `segment`, which is one of `segments`, or None if the caller must read it itself."""
        previous, self._number = self._number, segment.number
        # Nothing is read ahead for a caller that stays in its first segment, or that tries one again.
        if previous in (None, segment.number) or not segment.completed:
            return None
        if self._ahead is None or not self._planned or self._planned[0] != segment.ledger_id:
            await self.aclose()
            ledger_ids = [s.ledger_id for s in segments if s.number >= segment.number and _has_records(s)]
            ledgers = (SmallSegment(self._client, self._password, each) for each in ledger_ids)
            self._planned, self._ahead = deque(ledger_ids), preload_ledgers(ledgers, AHEAD_BYTES_MAX)
        self._planned.popleft()
        found = await anext(self._ahead)
        return None if found.entries is None else found

    async def aclose(self) -> None:
        if self._ahead is not None:
            await self._ahead.aclose()


def _has_records(segment: LogSegment) -> bool:
    return segment.completed and not segment.empty and segment.truncation is not Truncation.TRUNCATED
