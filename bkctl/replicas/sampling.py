"""Reads entries to find out what a bookie has, if it provides no list or to detect corruption.

Upstream's DbLedgerStorage lists no entries, and no other request reveals an entry without its payload. A
small replica is therefore read completely, and a large one is sampled. Each check draws a new sample, so it
may find what an earlier one missed.

Source: upstream LedgerChecker, which by default reads only the first and the last entry.
"""

import random
from array import array
from collections.abc import AsyncIterator, Iterable, Iterator
from itertools import islice
from math import ceil

from bkctl.client.read.in_parts import Part, read_in_parts
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError, DataUnknownError, ReadError
from bkctl.formats.availability import Availability
from bkctl.formats.entry import Digester
from bkctl.quorum.gaps import Stripe
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.fragments import segments_with_ends
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId, LedgerMetadata

_SMALL_BYTES = 1 << 20  # of a replica; also the expected size of the responses in flight
_ENTRIES_MIN = 64  # sampled from a large replica
_AT_ONCE_MAX = 500
_BAD = (ReadError, *NEGATIVE)  # corrupt or missing


class ReplicaSampler:
    """Reads samples of replicas. `share` is the fraction of each replica's entries that is always read."""

    def __init__(self, pool: BookiePool, share: float) -> None:
        self._pool = pool
        self._share = share

    async def stored(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        confirmed: EntryId,
        bookie_id: BookieId,
        *,
        listed: bool,
        seed: int,
    ) -> Availability | None:
        """Return the intact entries of a bookie, or None if the sample shows nothing missing.

        `listed` says whether the bookie has provided a list. The same `seed` draws the same entries. Raises
        BookKeeperError if the bookie does not respond.
        """
        stripes = _stripes(metadata, confirmed, bookie_id)
        count = sum(stripe.entry_count for stripe in stripes)
        affordable = _SMALL_BYTES * (confirmed + 1) // max(1, metadata.length) if metadata.closed else 0
        least = 0 if listed else max(_ENTRIES_MIN, affordable)
        if not count or not (wanted := max(least, ceil(count * self._share))):
            return None
        drawn = random.Random(f"{seed} {ledger_id} {bookie_id}")
        sample = (
            e for stripe in stripes for e in _sample(stripe, wanted * stripe.entry_count // count, drawn)
        )
        at_once = max(1, min(_AT_ONCE_MAX, affordable or _ENTRIES_MIN))
        async for asked, good in self._read(ledger_id, metadata, bookie_id, sample, at_once):
            if good != asked:
                break
        else:
            return None
        found, every = array("q"), (e for stripe in stripes for e in stripe.entry_ids())
        async for _, good in self._read(ledger_id, metadata, bookie_id, every, at_once):
            found.extend(good)
        return Availability.of(found)

    async def intact(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: BookieId, entry_ids: Iterable[int]
    ) -> Availability:
        """Read all `entry_ids` (ascending) from a bookie, and return those with a valid digest.

        Raises BookKeeperError if the bookie does not respond.
        """
        affordable = _SMALL_BYTES * (metadata.last_entry_id + 1) // max(1, metadata.length)
        at_once = max(1, min(_AT_ONCE_MAX, affordable if metadata.closed else _ENTRIES_MIN))
        found = array("q")
        async for _, good in self._read(
            ledger_id, metadata, bookie_id, entry_ids, at_once, (*_BAD, DataUnknownError)
        ):
            found.extend(good)
        return Availability.of(found)

    async def _read(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        bookie_id: BookieId,
        entry_ids: Iterable[int],
        at_once: int,
        bad: tuple[type[BookKeeperError], ...] = _BAD,
    ) -> AsyncIterator[tuple[list[int], list[int]]]:
        """Yield batches of entry ids, each with its intact entries. No entry is kept after its check."""
        digester, left = Digester.of(metadata), iter(entry_ids)
        intact: set[int] = set()
        errors: list[BookKeeperError] = []

        def check(part: Part) -> None:
            ids, responses = [entry_id for entry_id, _ in part], [response for _, response in part]
            invalid = dict(map(part.__getitem__, digester.verify_batch(ledger_id, ids, responses).invalid))
            failures = (each for each in invalid.values() if isinstance(each, BookKeeperError))
            errors.extend(error for error in failures if not isinstance(error, bad))
            intact.update(set(ids).difference(invalid))

        while asked := list(islice(left, at_once)):
            intact.clear()
            await read_in_parts(self._pool.channel(bookie_id), ledger_id, asked, check)
            if errors:
                raise errors.pop(0)
            yield asked, [entry_id for entry_id in asked if entry_id in intact]


def _stripes(metadata: LedgerMetadata, confirmed: EntryId, bookie_id: BookieId) -> list[Stripe]:
    """Return the stripes that the bookie should have."""
    schedule = RoundRobinSchedule.of(metadata)
    return [
        Stripe(schedule, BookieIndex(segment.ensemble.index(bookie_id)), segment.first_entry_id, last)
        for segment, last in segments_with_ends(metadata, confirmed)
        if bookie_id in segment.ensemble
    ]


def _sample(stripe: Stripe, wanted: int, drawn: random.Random) -> Iterator[int]:
    """Yield all entries, or about `wanted` in ascending order: both ends, and one from each interval."""
    if wanted >= stripe.entry_count:
        yield from stripe.entry_ids()
        return
    first, last = stripe.next_at(stripe.first), stripe.last_at(stripe.last)
    before, length = first, last - first + 1
    yield first
    for number in range(wanted):
        start, end = number * length // wanted, (number + 1) * length // wanted
        entry_id = stripe.next_at(first + drawn.randrange(start, end))
        if before < entry_id < last:
            yield entry_id
            before = entry_id
    if last > first:
        yield last
