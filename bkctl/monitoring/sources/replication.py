"""Reads the state of autorecovery from the metadata store.

The state consists of the enabled flag, the auditor, the under-replicated ledgers and the workers that hold
their locks. Nothing is modified. If there are many markers, only the locked ones and the first of the others
are read, and the rest are counted.
"""

import asyncio
from collections.abc import Collection
from dataclasses import replace
from itertools import islice

from bkctl.errors import CorruptDataError, MetadataSerializationError, NoSuchLedgerOnMetadataServerError
from bkctl.formats.underreplication import Check
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.underreplication import ReplicationLock, ScannedMarker, Underreplication
from bkctl.monitoring.ledger_scan import ledger_row
from bkctl.monitoring.snapshot import LedgerRow, Replication, ReplicationMarker
from bkctl.monitoring.sources.obstacles import Obstacle, find_obstacle
from bkctl.placement.hosts import NO_HOSTS, Hosts
from bkctl.types import BookieId, LedgerId

MARKERS_READ_MAX = 200
_LOCKED_MAX = 50  # how many of these may be markers of locked ledgers
_LISTS_MAX = 200  # child listings to spend on counting markers


async def read_replication(tree: MetadataTree, root: str) -> Replication:
    """Read the current state of autorecovery. Raises MetadataStoreError."""
    stored = Underreplication(tree, root)
    processes, auditor, audited, switched_off, delay_s, checked_ms = await asyncio.gather(
        stored.processes(),
        stored.auditor(),
        stored.ever_audited(),
        stored.disabled_stat(),
        stored.lost_bookie_delay_s(),
        stored.last_check_ms(Check.ALL_LEDGERS),
    )
    (ledger_ids, count, complete), deletions_paused = await asyncio.gather(
        _list_marked(stored), are_deletions_paused(tree, root)
    )
    locks = {lock.ledger_id: lock for lock in await stored.locks()} if ledger_ids else {}
    first = list(locks)[:_LOCKED_MAX]
    chosen = sorted(
        {*first, *islice((i for i in ledger_ids if i not in first), MARKERS_READ_MAX - len(first))}
    )
    names = {process.session: process.bookie_id for process in processes if process.session}
    markers = await stored.read_markers(chosen)
    return Replication(
        enabled=switched_off is None,
        switched_off_ms=None if switched_off is None else switched_off.ctime_ms,
        auditor=None if auditor is None else auditor[0],
        auditor_since_ms=None if auditor is None else auditor[1],
        audited=audited or checked_ms is not None,
        lost_bookie_delay_s=delay_s,
        checked_all_ms=checked_ms,
        mark_count=count,
        lock_count=len(locks) if ledger_ids else None,
        worker_count=len(processes) or None,
        busy_count=len({lock.session for lock in locks.values()}) if ledger_ids else None,
        complete=complete,
        deletions_paused=deletions_paused,
        marks=tuple(_describe_marker(each, locks.get(each[0]), names) for each in markers),
    )


async def _list_marked(stored: Underreplication) -> tuple[list[LedgerId], int, bool]:
    """Return the first under-replicated ledgers, the total count, and whether that count is complete."""
    ledger_ids: list[LedgerId] = []
    async for found in stored.list_marked():
        ledger_ids += found
        if len(ledger_ids) > MARKERS_READ_MAX:
            count, complete = await stored.count_marked(_LISTS_MAX)
            return ledger_ids[:MARKERS_READ_MAX], max(count, len(ledger_ids)), complete
    return ledger_ids, len(ledger_ids), True


def _describe_marker(
    found: ScannedMarker, lock: ReplicationLock | None, names: dict[int, str]
) -> ReplicationMarker:
    ledger_id, marker = found
    if isinstance(marker, CorruptDataError):
        return ReplicationMarker(ledger_id)
    if lock is None:
        return ReplicationMarker(ledger_id, marker.replicas, marker.ctime_ms)
    return ReplicationMarker(
        ledger_id,
        marker.replicas,
        marker.ctime_ms,
        lock.holder or "?",
        lock.since_ms,
        worker_id=names.get(lock.session),
    )


class ObstacleFinder:
    """Adds the size, the owner and any obstacle to re-replication to under-replication markers.

    The result for a closed ledger is cached until the set of bookies changes, because the metadata store is
    already under load after a bookie is lost.
    """

    def __init__(self, ledgers: LedgerManager) -> None:
        self._ledgers = ledgers
        self._bookies: tuple[frozenset[BookieId], frozenset[BookieId], Hosts] = (
            frozenset(),
            frozenset(),
            NO_HOSTS,
        )
        self._known: dict[int, tuple[LedgerRow, Obstacle | None]] = {}  # for closed ledgers only

    async def annotate(
        self,
        replication: Replication,
        registered: Collection[BookieId],
        writable: Collection[BookieId],
        hosts: Hosts = NO_HOSTS,
    ) -> Replication:
        """Return `replication` with annotated markers. Raises MetadataStoreError.

        `registered` includes the read-only bookies.
        """
        bookies = frozenset(registered), frozenset(writable), hosts
        if bookies != self._bookies:
            self._bookies = bookies
            self._known.clear()
        markers = await asyncio.gather(*map(self._annotate_marker, replication.marks))
        self._known = {
            marker.ledger_id: self._known[marker.ledger_id]
            for marker in markers
            if marker.ledger_id in self._known
        }
        return replace(replication, marks=tuple(markers))

    async def _annotate_marker(self, marker: ReplicationMarker) -> ReplicationMarker:
        facts = self._known.get(marker.ledger_id)
        if facts is None:
            try:
                metadata = (await self._ledgers.read(LedgerId(marker.ledger_id))).value
            except (NoSuchLedgerOnMetadataServerError, MetadataSerializationError):
                return marker
            facts = ledger_row(LedgerId(marker.ledger_id), metadata), find_obstacle(metadata, *self._bookies)
            if metadata.closed:
                self._known[marker.ledger_id] = facts
        row, found = facts
        bookies = (*row.bookies, *row.former_bookies)
        marker = replace(marker, length_bytes=row.length_bytes, owner=row.owner, bookies=bookies)
        return _with_obstacle(marker, found)


def _with_obstacle(marker: ReplicationMarker, found: Obstacle | None) -> ReplicationMarker:
    return marker if found is None else replace(marker, obstacle=found.reason, unreadable=found.unreadable)
