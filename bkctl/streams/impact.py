"""Counts what a truncation or deletion destroys, in total and for each subscriber."""

import asyncio
import math
from collections.abc import Sequence
from typing import NamedTuple

from bkctl.errors import BookKeeperError, CorruptDataError
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_segment import LogSegment
from bkctl.runtime.text import count_of
from bkctl.streams.lookup_timeout import lookup_timeout
from bkctl.streams.positions import Positions
from bkctl.streams.retention import Subscriber
from bkctl.streams.segments import retained_from

_COUNT_TIMEOUT_S = 5  # unavailable bookies must not prevent a deletion
_SUBSCRIBERS_SHOWN = 10


class Impact(NamedTuple):
    """The records that an operation on a stream destroys, and the subscribers that it affects.

    `unread` has each subscriber that loses unread records, with their number.

    A number is None if it could not be determined.
    """

    records: int | None
    unread: dict[str, int | None]

    def with_unconfirmed_end(self, subscribers: Sequence[Subscriber]) -> "Impact":
        """Return the impact if uncounted records are destroyed too. A remaining count is a lower bound."""
        return Impact(self.records or None, dict.fromkeys(each.subscriber_id for each in subscribers))

    def describe_records(self) -> str:
        return "an unknown number of records" if self.records is None else count_of(self.records, "record")

    def describe_subscribers(self) -> str:
        if not self.unread:
            return "no subscriber loses unread records"
        shown = [
            f"{name} ({'unknown' if count is None else count})"
            for name, count in list(self.unread.items())[:_SUBSCRIBERS_SHOWN]
        ]
        more = len(self.unread) - len(shown)
        return f"subscribers lose unread records: {', '.join(shown)}{f' and {more} more' if more else ''}"


async def impact_of(
    positions: Positions,
    segments: Sequence[LogSegment],
    subscribers: Sequence[Subscriber],
    end: Dlsn,
    max_s: float = math.inf,
) -> Impact:
    """Return the impact of removing the remaining records before `end`. See `lookup_timeout` for `max_s`."""
    first = retained_from(segments)
    starts = [first, *(max(first, subscriber.position.following()) for subscriber in subscribers)]
    records, *unread = await count_until(positions, segments, starts, end, max_s)
    names = (subscriber.subscriber_id for subscriber in subscribers)
    return Impact(records, {name: count for name, count in zip(names, unread, strict=True) if count != 0})


async def count_until(
    positions: Positions,
    segments: Sequence[LogSegment],
    starts: Sequence[Dlsn],
    end: Dlsn,
    max_s: float = math.inf,
) -> list[int | None]:
    """Return the number of records from each of `starts` up to `end`, or None where it is unknown."""

    async def before(position: Dlsn) -> int | None:
        try:
            async with lookup_timeout(positions.client, _COUNT_TIMEOUT_S, max_s):
                return await positions.records_before(segments, position)
        except BookKeeperError, CorruptDataError, TimeoutError:
            return None

    earlier = list(dict.fromkeys(start for start in starts if start < end))
    if not earlier:
        return [0] * len(starts)
    total, *counts = await asyncio.gather(*map(before, [end, *earlier]))
    found = {
        start: None if total is None or count is None or count > total else total - count
        for start, count in zip(earlier, counts, strict=True)
    }
    return [found.get(start, 0) for start in starts]
