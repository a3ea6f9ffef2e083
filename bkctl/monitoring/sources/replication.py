"""Reads the state of autorecovery from the metadata store.

The state consists of the enabled flag, the auditor, the under-replicated ledgers and the workers that hold
their locks. Nothing is modified. If there are many markers, only the locked ones and the first of the others
are read, and the rest are counted.
"""

from collections.abc import Collection
from contextlib import aclosing, suppress
from dataclasses import replace
from itertools import islice
from operator import itemgetter

from bkctl.errors import CorruptDataError, MetadataStoreError
from bkctl.formats.underreplication import Check
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.underreplication import ReplicationLock, ScannedMarker, Underreplication
from bkctl.monitoring.ledger_scan import ledger_row
from bkctl.monitoring.snapshot import LedgerRow, Replication, ReplicationMarker
from bkctl.monitoring.sources.obstacles import Obstacle, find_obstacle
from bkctl.placement.hosts import NO_HOSTS, Hosts
from bkctl.runtime.tasks import together
from bkctl.types import BookieId, LedgerId, LedgerMetadata

MARKERS_READ_MAX = 200
_LOCKED_MAX = 50  # how many of these may be markers of locked ledgers


async def read_replication(tree: MetadataTree, root: str) -> Replication:
    """Read the current state of autorecovery. Raises MetadataStoreError."""
    stored = Underreplication(tree, root)
    election, settings, marked = await together(
        together(stored.processes(), stored.auditor(), stored.ever_audited()),
        together(
            stored.disabled_stat(),
            stored.lost_bookie_delay_s(),
            stored.last_check_ms(Check.ALL_LEDGERS),
            are_deletions_paused(tree, root),
        ),
        _first_markers(stored),
    )
    processes, auditor, audited = election
    switched_off, delay_s, checked_ms, deletions_paused = settings
    listed, count, complete = marked
    locks = {lock.ledger_id: lock for lock in await stored.locks()} if listed else {}
    first = list(locks)[:_LOCKED_MAX]
    others = islice((each for each in listed if each[0] not in first), MARKERS_READ_MAX - len(first))
    markers = sorted([*await stored.read_markers(first), *others], key=itemgetter(0))
    names = {process.session: process.bookie_id for process in processes if process.session}
    return Replication(
        enabled=switched_off is None,
        switched_off_ms=None if switched_off is None else switched_off.ctime_ms,
        auditor=None if auditor is None else auditor[0],
        auditor_since_ms=None if auditor is None else auditor[1],
        audited=audited or checked_ms is not None,
        lost_bookie_delay_s=delay_s,
        checked_all_ms=checked_ms,
        mark_count=count,
        lock_count=len(locks) if listed else None,
        worker_count=len(processes) or None,
        busy_count=len({lock.session for lock in locks.values()}) if listed else None,
        complete=complete,
        deletions_paused=deletions_paused,
        marks=tuple(_describe_marker(each, locks.get(each[0]), names) for each in markers),
    )


async def _first_markers(stored: Underreplication) -> tuple[list[ScannedMarker], int, bool]:
    """Return the first markers, the total count, and whether that count is complete."""
    markers: list[ScannedMarker] = []
    async with aclosing(stored.scan_markers()) as scanned:
        async for marker in scanned:
            markers.append(marker)
            if len(markers) > MARKERS_READ_MAX:
                break
        else:
            return markers, len(markers), True
    count, complete = 0, False
    with suppress(MetadataStoreError):  # a lower bound still shows the incident
        async for part in stored.marker_counts():
            count += part
        complete = True
    return markers[:MARKERS_READ_MAX], max(count, len(markers)), complete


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
        known = {
            m.ledger_id: self._known[m.ledger_id] for m in replication.marks if m.ledger_id in self._known
        }
        unknown = [LedgerId(m.ledger_id) for m in replication.marks if m.ledger_id not in known]
        async for group in self._ledgers.read_many(unknown):
            for ledger_id, metadata in group:
                if isinstance(metadata, LedgerMetadata):
                    known[ledger_id] = ledger_row(ledger_id, metadata), find_obstacle(metadata, *bookies)
        self._known = {ledger_id: facts for ledger_id, facts in known.items() if facts[0].state == "CLOSED"}
        markers = (
            _annotated(m, *known[m.ledger_id]) if m.ledger_id in known else m for m in replication.marks
        )
        return replace(replication, marks=tuple(markers))


def _annotated(marker: ReplicationMarker, row: LedgerRow, found: Obstacle | None) -> ReplicationMarker:
    bookies = (*row.bookies, *row.former_bookies)
    marker = replace(marker, length_bytes=row.length_bytes, owner=row.owner, bookies=bookies)
    return marker if found is None else replace(marker, obstacle=found.reason, unreadable=found.unreadable)
