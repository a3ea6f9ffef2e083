"""Reads past events from the history, and reconstructs others from the creation times of metadata nodes.

Reconstruction also works in a cluster without bkctl processes, but only for a few kinds of events, such as
the registration of a bookie and the marking of ledgers that are still under-replicated.
"""

from collections.abc import Callable, Iterator
from contextlib import aclosing
from itertools import batched, chain, starmap

from bkctl.errors import (
    MetadataAccessError,
    PartialResultError,
)
from bkctl.metadata.api import ITEMS_AT_ONCE, MetadataTree
from bkctl.metadata.event_history import EventHistory
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.maintenance import MaintenanceManager
from bkctl.metadata.store import MetadataStore
from bkctl.metadata.underreplication import Underreplication
from bkctl.monitoring.event_log import EventMerger, is_routine
from bkctl.monitoring.ledger_scan import ledger_row
from bkctl.monitoring.snapshot import Event, Replication, ReplicationMarker, Severity
from bkctl.monitoring.sources.replication import read_replication
from bkctl.runtime import running_time
from bkctl.runtime.tasks import map_concurrently, together
from bkctl.types import LedgerId, LedgerMetadata

LEDGERS_MAX = 1_000
_LEDGERS_S_MAX = 15.0  # the time limit for listing and reading the newest ledgers
_BATCH = 64
_READ_FIRST = 2 * _BATCH  # the other ledgers are read only if these are recent
_MARKER_EVENTS_MAX = 20  # more markers than this for the same bookies become one event
_BOOKIE_NODES = (
    ("cookies", Severity.INFO, "cookie_created", "created its cookie"),
    ("available", Severity.INFO, "bookie_rw", "registered as writable"),
    ("available/readonly", Severity.WARNING, "bookie_ro", "registered as read-only"),
)
_NOT_BOOKIES = ("readonly",)


async def read_events(
    store: MetadataStore, since_ms: int, *, ledgers: bool, merger: EventMerger | None = None
) -> list[Event]:
    """Return the events since `since_ms`, oldest first. Raises MetadataStoreError or PartialResultError.

    `ledgers` includes the routine events of ledgers. `merger` learns the stored events, so that it does not
    report them again.
    """
    omissions: list[str] = []
    history, derived, *created = await together(
        read_history(EventHistory(store.tree, store.root), omissions.append),
        past_events(store.tree, store.root, since_ms),
        *([_newest_creations(store.ledgers, since_ms, omissions.append)] if ledgers else []),
    )
    if merger is not None:
        merger.skip(history)
    past = EventMerger()
    found = chain(past.stored(history), past.derived(derived), *created)
    wanted = (each for each in found if each.time_ms >= since_ms and (ledgers or not is_routine(each)))
    events = sorted(wanted, key=lambda event: event.time_ms)
    if omissions:
        raise PartialResultError("; ".join(omissions), events)
    return events


async def read_history(history: EventHistory, warn: Callable[[str], None]) -> list[Event]:
    """Return the stored events, or none with a warning if the store denies access to them."""
    try:
        return await history.read()
    except MetadataAccessError as error:
        warn(f"without the history of events: {error}")
        return []


async def _newest_creations(
    ledgers: LedgerManager, since_ms: int, warn: Callable[[str], None]
) -> list[Event]:
    try:
        async with running_time.timeout(_LEDGERS_S_MAX):
            found = await ledger_creation_events(ledgers, since_ms, LEDGERS_MAX)
    except TimeoutError:
        warn(f"without created ledgers: they could not be listed within {_LEDGERS_S_MAX:g} s")
        return []
    if len(found) == LEDGERS_MAX:
        warn(f"only the {LEDGERS_MAX:,} newest ledgers are reported")
    return found


async def past_events(tree: MetadataTree, root: str, since_ms: int) -> list[Event]:
    """Return the bookie and autorecovery events since `since_ms`, oldest first. Raises MetadataStoreError."""
    stored = Underreplication(tree, root)
    maintenance, replication, switched_off, auditor, *ctimes = await together(
        MaintenanceManager(tree, root).state_or_empty(),
        read_replication(tree, root),
        stored.disabled_stat(),
        stored.auditor(),
        *(_ctimes(tree, f"{root}/{parent}") for parent, *_ in _BOOKIE_NODES),
    )
    found = [
        Event(ctime_ms, severity, kind, bookie_id, text)
        for (_, severity, kind, text), bookies in zip(_BOOKIE_NODES, ctimes, strict=True)
        for bookie_id, ctime_ms in bookies
    ]
    for each in maintenance.reservations:
        text = f"was put into maintenance by {each.holder}"
        found.append(Event(each.since_ms, Severity.INFO, "maintenance_started", each.bookie_id, text))
    found += _marker_events(replication)
    if switched_off is not None:
        text = "re-replication was disabled"
        found.append(Event(switched_off.ctime_ms, Severity.WARNING, "replication_switched", "", text))
    if auditor is not None:
        name, since = auditor
        found.append(Event(since, Severity.INFO, "auditor_changed", name, "is the auditor"))
    return sorted((e for e in found if e.time_ms >= since_ms), key=lambda event: event.time_ms)


async def ledger_creation_events(ledgers: LedgerManager, since_ms: int, limit: int) -> list[Event]:
    """Return the ledger creations since `since_ms`, oldest first, among the `limit` highest ledger ids.

    Ledger ids grow over time, so this reads backwards and stops at the first batch that is entirely older.
    Raises MetadataStoreError or CorruptDataError.
    """
    newest: list[LedgerId] = []
    async with aclosing(ledgers.ranges(lambda _stray: None, newest_first=True)) as batches:
        async for ledger_ids in batches:
            newest += ledger_ids[: limit - len(newest)]
            if len(newest) == limit:
                break
    found: list[Event] = []
    for part in (newest[:_READ_FIRST], newest[_READ_FIRST:]):
        read = [each async for group in ledgers.read_many(part) for each in group]
        for batch in batched(starmap(_creation, read), _BATCH):
            if not (since := [event for event in batch if event is not None and event.time_ms >= since_ms]):
                return sorted(found, key=_creation_order)
            found += since
    return sorted(found, key=_creation_order)


def _creation_order(event: Event) -> tuple[int, int]:
    return event.time_ms, int(event.subject)


def _creation(ledger_id: LedgerId, metadata: LedgerMetadata | Exception) -> Event | None:
    """Return a ledger's creation event, or None if the ledger is gone or its creation time is unknown."""
    if not isinstance(metadata, LedgerMetadata):
        return None
    row = ledger_row(ledger_id, metadata)
    if row.ctime_ms is None:
        return None
    text = f"now {row.state}, on {', '.join(row.bookies)}"
    return Event(row.ctime_ms, Severity.INFO, "ledger_created", str(ledger_id), text)


def _marker_events(replication: Replication) -> Iterator[Event]:
    """Yield an event for each marker, or a single event for many markers with the same missing replicas."""
    by_missing: dict[tuple[str, ...], list[tuple[int, ReplicationMarker]]] = {}
    for marker in replication.marks:
        if marker.marked_ms is not None:
            by_missing.setdefault(marker.missing, []).append((marker.marked_ms, marker))
        if marker.locked_ms is not None:
            text = f"by {marker.worker_id or marker.worker}"
            yield Event(marker.locked_ms, Severity.INFO, "repair_begun", str(marker.ledger_id), text)
    for missing, markers in by_missing.items():
        names = ", ".join(missing)
        if len(markers) > _MARKER_EVENTS_MAX:
            at_least = "at least " if replication.mark_count > len(replication.marks) else ""
            problem = f"are missing replicas on {names}" if names else "violate the placement policy"
            text = f"{at_least}{len(markers)} ledgers {problem}"
            yield Event(min(ms for ms, _ in markers), Severity.WARNING, "ledgers_marked", "", text)
            continue
        text = f"is missing replicas on {names}" if names else "violates the placement policy"
        for marked_ms, marker in markers:
            yield Event(marked_ms, Severity.WARNING, "ledger_marked", str(marker.ledger_id), text)


async def _ctimes(tree: MetadataTree, parent: str) -> list[tuple[str, int]]:
    names = [name for name in await tree.child_names(parent) if name not in _NOT_BOOKIES]
    stats = await map_concurrently(tree.exists, (f"{parent}/{name}" for name in names), ITEMS_AT_ONCE)
    return [(name, stat.ctime_ms) for name, stat in zip(names, stats, strict=True) if stat is not None]
