"""Lets the repeated stop checks of a rolling restart skip the ledgers that cannot forbid a restart.

Under the rules for a restart, a closed ledger forbids the stop of one bookie only if an entry has no other
replica. That is impossible for a *settled* ledger (closed, with an ack quorum of two or more, and on running
bookies) unless another bookie is down or incomplete, or the ledger is marked as under-replicated. It stays
impossible if replicas move, because the ack quorum never changes and the new bookie has a cookie.

Each check therefore lists all ledger ids, and reads the ledgers that are new, marked or not settled, and the
last one of each range of ids. It reads all ledgers if a bookie with a cookie is down or incomplete, or if
another one is in maintenance. A ledger that is deleted and created again with the same id between two checks
is not noticed.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import aclosing
from heapq import merge

from bkctl.inspection.incomplete import LedgerSample
from bkctl.metadata.ledgers import LedgerResult
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, LedgerId, LedgerMetadata


class SettledLedgers:
    """The settled ledgers of the last complete scan, at 8 bytes each."""

    def __init__(self) -> None:
        self._ids = array("q")  # ascending
        self._running: frozenset[BookieId] = frozenset()  # the only bookies that they named
        self._sample = LedgerSample()

    def sample_of(self, bookie_ids: Collection[BookieId]) -> LedgerSample:
        """Return a sample of the ledgers of these bookies."""
        sample = LedgerSample()
        sample.by_bookie.update({b: ids for b, ids in self._sample.by_bookie.items() if b in bookie_ids})
        return sample

    async def scan(
        self, store: MetadataStore, running: frozenset[BookieId], stray: Callable[[str], None], *, skip: bool
    ) -> AsyncGenerator[list[LedgerResult]]:
        """Scan like `LedgerManager.scan`. With `skip`, leave out the settled ledgers if that is safe.

        `running` are the bookies that respond, and the one that is to stop.
        """
        skip = skip and running.issuperset([*self._running, *await store.registration.all()])
        known = self._ids if skip else array("q")
        marked = (
            {i async for group in store.underreplication.list_marked() for i in group} if known else set()
        )
        skipped, read = array("q"), array("q")

        def select(listed: list[LedgerId]) -> list[LedgerId]:
            settled = set(known[bisect_left(known, listed[0]) : bisect_right(known, listed[-1])])
            settled -= marked.intersection(listed)
            settled.discard(listed[-1])  # the newest ledger shows how many bookies a new one needs
            skipped.extend(i for i in listed if i in settled)
            return [i for i in listed if i not in settled]

        async with aclosing(store.ledgers.scan(stray, select=select)) as groups:
            async for group in groups:
                read.extend(i for i, found in group if self._settles(i, found, running))
                yield group
        self._ids, self._running = array("q", merge(skipped, read)), running

    def _settles(self, ledger_id: LedgerId, metadata: object, running: frozenset[BookieId]) -> bool:
        """Add a ledger to the sample, and return whether it is settled."""
        if not isinstance(metadata, LedgerMetadata):
            return False
        ensembles = [set(segment.ensemble) for segment in metadata.segments]
        bookie_ids = set[BookieId]().union(*ensembles)
        self._sample.add(ledger_id, bookie_ids)
        return (
            metadata.closed
            and 2 <= metadata.ack_quorum_size <= metadata.write_quorum_size <= metadata.ensemble_size
            and {len(ensemble) for ensemble in ensembles} == {metadata.ensemble_size}
            and bookie_ids <= running
        )
