"""Determines whether the end of a stream is unconfirmed, and whether a position lies beyond it."""

import logging
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import LedgerReader
from bkctl.errors import (
    BookKeeperError,
    CorruptDataError,
    NoSuchLedgerOnMetadataServerError,
    PositionBeyondEndError,
    UnconfirmedEndError,
)
from bkctl.formats.dlsn import FIRST, Dlsn
from bkctl.formats.log_segment import LogSegment
from bkctl.formats.loss_record import LossRecord
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.reads import Entry
from bkctl.streams.lock import owner_of
from bkctl.streams.segments import records_in, user_records_of
from bkctl.streams.store import StreamStore

CONFIRMATION_MS = 2_000  # a live writer needs at most 200 ms and two adds
_ONLY_OPEN = 1 << 62  # a listing from this number on reads no completed segment

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class UnconfirmedEnd:
    """Records that a writer has stored and may have acknowledged, but that readers may not see.

    The next writer of the stream recovers them, even if it writes nothing.

    Attributes:
        position: Where these records begin.
        writer: The holder of the stream's lock, which has stalled or died, or None if there is none.
    """

    position: Dlsn
    writer: str | None

    def describe(self, stream: str) -> str:
        """Return a sentence that says which records of `stream` may be left out, and why."""
        cause = "its writer ended without confirming them"
        if self.writer is not None:
            cause = f"its writer {self.writer} has not confirmed them"
        return f"stream {stream} may have more records from {self.position} on, because {cause}"


class StreamEnd:
    """Examines the end of one stream, without disturbing its writer."""

    def __init__(self, store: StreamStore, client: BookKeeper, name: str, password: bytes) -> None:
        self._store = store
        self._client = client
        self._name = name
        self._password = password

    async def unconfirmed(self, wait_ms: float) -> UnconfirmedEnd | None:
        """Return the unconfirmed end, if there is one; see `Positions.unconfirmed_end`."""
        nodes = await self._store.nodes(self._name, _ONLY_OPEN)
        unfinished = [node.segment for node in nodes if not node.segment.completed]
        for segment in sorted(unfinished, key=lambda each: each.number):
            async with await self._client.open_ledger_no_recovery(
                segment.ledger_id, self._password
            ) as reader:
                if (end := await self._await_confirmation(reader, segment, 0, wait_ms)) is not None:
                    return end
        return None

    async def require_confirmed(self, reader: LedgerReader, segment: LogSegment, first: int = 0) -> None:
        """Advance the LAC of a segment's reader past all acknowledged records from entry `first` on.

        Raises UnconfirmedEndError if their writer does not confirm them, and the reader's other errors.
        """
        if (end := await self._await_confirmation(reader, segment, first, CONFIRMATION_MS)) is not None:
            raise UnconfirmedEndError(f"{end.describe(self._name)}; the next writer recovers them")

    async def entries(self, reader: LedgerReader, segment: LogSegment, first: int) -> AsyncGenerator[Entry]:
        """Yield the entries from `first` up to the last acknowledged record; see `require_confirmed`."""
        last = reader.last_add_confirmed
        async with aclosing(reader.entries(first, last)) as entries:
            async for entry in entries:
                yield entry
        first = max(first, last + 1)
        await self.require_confirmed(reader, segment, first)
        async with aclosing(reader.entries(first, reader.last_add_confirmed)) as entries:
            async for entry in entries:
                yield entry

    async def _await_confirmation(
        self, reader: LedgerReader, segment: LogSegment, first: int, wait_ms: float
    ) -> UnconfirmedEnd | None:
        """Apply `LedgerReader.read_end` to the entries that have user records."""
        stored = await reader._unconfirmed_ids()
        entry_id = await _first_with_records(reader, segment, range(max(first, stored.start), stored.stop))
        if entry_id is None:
            return None
        writer = await owner_of(self._store, self._name)
        try:
            await reader.read_end(0 if writer is None else wait_ms)
        except UnconfirmedEndError:
            left = range(max(entry_id, reader.last_add_confirmed + 1), stored.stop)
            if (entry_id := await _first_with_records(reader, segment, left)) is not None:
                return UnconfirmedEnd(Dlsn(segment.number, entry_id, 0), writer)
        return None

    async def require_reached(
        self, position: Dlsn, segments: Sequence[LogSegment], *, follows: bool = False
    ) -> None:
        """Raise PositionBeyondEndError if a reader at `position` would skip records that are not written yet.

        `segments` are the newest ones, from before the position on. The position after a stored record is
        reached, whether that is confirmed or not. Raises BookKeeperError if a ledger cannot be opened.
        """
        if position <= max(FIRST, Dlsn(self._store.first_segment_number, 0, 0)):
            return
        if segments and not await self._exceeds(position, segments[-1], follows=follows):
            own = next((each for each in segments[:-1] if each.number == position.segment), None)
            if own is not None and await self._exceeds(position, own, follows=follows):
                raise self._beyond(position, f"whose segment {own.number} ends before it")
            return
        # The position may come from a process whose server is ahead of this one's.
        await self._store.call(partial(self._store.tree.sync, self._store.paths(self._name).segments))
        if segments := await self._store.segments(self._name):
            newest = segments[-1]
            if not await self._exceeds(position, newest, follows=follows):
                return
            has_last = newest.completed and not newest.empty
            end = f"ends at {newest.last}" if has_last else f"ends in segment {newest.number}"
        elif position <= Dlsn((await self._store.versions(self._name)).highest.value + 1, 0, 0):
            return
        else:
            end = "is empty"
        raise self._beyond(position, f"which {end}")

    def _beyond(self, position: Dlsn, detail: str) -> PositionBeyondEndError:
        return PositionBeyondEndError(
            f"position {position} is beyond the end of stream {self._name}, {detail}; if the stream was "
            "deleted and created again, start at its oldest record"
        )

    async def _exceeds(self, position: Dlsn, segment: LogSegment, *, follows: bool) -> bool:
        """Return whether it is certain that `position` skips something after what `segment` stores."""
        following = Dlsn(segment.number + 1, 0, 0)
        if position > following:
            return True
        if position <= Dlsn(segment.number, 0, 0):
            return False
        if segment.completed and (position == following or position <= segment.last.following()):
            return False
        opening = self._client.open_ledger_no_recovery(segment.ledger_id, self._password, follows=follows)
        try:
            async with await opening as reader:
                return (
                    not reader.closed
                    if position == following
                    else await self._lacks(reader, segment, position)
                )
        except NoSuchLedgerOnMetadataServerError:  # reading reports that
            return False

    async def _lacks(self, reader: LedgerReader, segment: LogSegment, position: Dlsn) -> bool:
        """Return whether it is certain that the ledger lacks the record before `position`."""
        entry_id = position.entry_id - (position.slot <= 0)
        is_confirmed = entry_id <= reader.last_add_confirmed
        if is_confirmed and position.slot <= 1:
            return False
        if reader.closed and not is_confirmed:
            return LossRecord.of(reader.metadata).end_ms is None  # otherwise reading reports the gap
        try:
            (entry,) = await reader.read_unconfirmed(entry_id, entry_id)
        except BookKeeperError as error:
            if is_confirmed:
                return False
            if isinstance(error, NEGATIVE):  # all replicas agree, so it was never acknowledged
                return True
            try:
                stored = await reader._unconfirmed_ids()
            except (
                BookKeeperError
            ):  # only a follower opens a ledger with so few bookies, and it must not fail
                log.warning("stream %s: position %s may be beyond its end: %s", self._name, position, error)
                return False
            return entry_id > reader.last_add_confirmed and entry_id not in stored
        return position.slot > records_in(entry.payload, segment, entry_id)[-1].slot + 1


async def _first_with_records(reader: LedgerReader, segment: LogSegment, entry_ids: range) -> int | None:
    """Return the first of the entries that may have user records. An idle writer's last one has none."""
    for entry_id in entry_ids:
        try:
            (entry,) = await reader.read_unconfirmed(entry_id, entry_id)
            if user_records_of(records_in(entry.payload, segment, entry_id)):
                return entry_id
        except BookKeeperError, CorruptDataError:
            return entry_id
    return None
