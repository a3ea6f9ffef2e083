"""Derives from a snapshot how many ledgers are under-replicated, when their repair starts, and if it fits.

A ledger is under-replicated if it has a marker, or if its metadata names an unregistered bookie that is not
in maintenance. The markers are read often, and the metadata comes from the last ledger scan. All commands,
screens and metrics take the number from here.
"""

from typing import NamedTuple

from bkctl.errors import ConnectionFault
from bkctl.monitoring.event_log import down_since_ms
from bkctl.monitoring.snapshot import (
    BookieState,
    LedgerCounts,
    Replication,
    ReplicationMarker,
    Snapshot,
    SpaceForecast,
    SpaceNeed,
)
from bkctl.monitoring.sources.obstacles import UNFINISHED_IMPORT
from bkctl.runtime.text import count_of, first_of, format_bytes, format_span

_SESSION_MS_MAX = 60_000  # a bookie that stays registered for longer is running, even if it does not respond


class UnderReplicated(NamedTuple):
    """A count of under-replicated ledgers.

    Attributes:
        complete: False if there may be more. The count is then never 0.
        unmarked: how many of them the auditor has not marked.
    """

    ledgers: int
    complete: bool
    unmarked: int = 0


def under_replicated(snapshot: Snapshot) -> UnderReplicated | None:
    """Return the number of under-replicated ledgers, or None if it is unknown."""
    replication, counts = snapshot.replication.value, _current_counts(snapshot)
    if replication is None or snapshot.membership.value is None:
        return None
    ledgers, complete = replication.mark_count, replication.complete
    is_scanned = counts is not None and counts.complete and snapshot.counts.error is None
    if counts is not None and (exposed := (counts.on_missing_bookies or 0) - counts.only_in_maintenance):
        others = _marked_for_other_reasons(replication, snapshot)
        if len(replication.marks) < replication.mark_count and (others or ledgers > exposed):
            complete = False  # the markers that were not read may or may not be among the scanned ledgers
        ledgers = max(ledgers, exposed + others)
    markers_suffice = replication.running and replication.enabled and not _lost_bookies(snapshot)
    is_current = snapshot.replication.error is None and snapshot.membership.error is None
    complete = complete and (is_scanned or markers_suffice) and is_current and not failing_bookies(snapshot)
    if not ledgers and not complete:
        return None
    return UnderReplicated(ledgers, complete, ledgers - replication.mark_count)


def failing_bookies(snapshot: Snapshot) -> list[str]:
    """Return the bookies that have just stopped responding, and whose registration may be about to expire."""
    return [
        bookie.bookie_id
        for bookie in snapshot.bookies
        if bookie.condition == "down"
        and not bookie.in_maintenance(snapshot.taken_ms)
        and bookie.space.fault in (None, ConnectionFault.TIMEOUT)
        and snapshot.taken_ms - (bookie.space.failing_since_ms or snapshot.taken_ms) < _SESSION_MS_MAX
    ]


def describe_under_replicated(count: int, adverb: str = "") -> str:
    """Return a phrase for `count` under-replicated ledgers, with an optional adverb such as "still"."""
    state = f"{adverb} under-replicated" if adverb else "under-replicated"
    return f"{count_of(count, 'ledger is', 'ledgers are')} {state}"


def describe_replication(snapshot: Snapshot, *, with_state: bool = True) -> str:
    """Return the count with the start of the repair, or the reason why the count is unknown.

    `with_state` adds that autorecovery is disabled or not running, if that prevents the repair.
    """
    found, replication = under_replicated(snapshot), snapshot.replication.value
    if found is None or replication is None:
        return f"the number of under-replicated ledgers is unknown: {_why_unknown(snapshot)}"
    text = f"{'' if found.complete else 'at least '}{describe_under_replicated(found.ledgers)}"
    if not found.ledgers:
        return "; ".join(filter(None, (text, describe_maintenance(snapshot))))
    if with_state and not (replication.running and replication.enabled):
        return f"{text}, and autorecovery is {'disabled' if replication.running else 'not running'}"
    if start := repair_start(snapshot):
        text += f"; repair {f'of {found.unmarked:,} ' if replication.mark_count else ''}{start}"
        if (counts := _current_counts(snapshot)) is not None and counts.blocked:
            causes = counts.blocked_by_cause or {counts.obstacle: counts.blocked}  # as in an old recording
            at_least = "" if counts.complete else "at least "
            parts = [f"for {at_least}{count:,}: {cause}" for cause, count in causes.items()]
            text += f", but is blocked {'; and '.join(parts)}"
    return text


def describe_space(forecast: SpaceForecast) -> str:
    """Describe the space for the pending repairs, or else for the loss of the fullest bookie, if known."""
    about = "about" if forecast.complete else "at least"
    if (need := forecast.repairs).needed_bytes:
        text = f"the remaining repairs need {about} {format_bytes(need.needed_bytes)}"
        if shortages := _describe_shortages(need):
            return f"{text}; {shortages}"
        return f"{text}, and there is space for them" if forecast.complete else text
    if forecast.loss is None:
        return ""
    need, loss = forecast.loss, f"absorb the loss of its fullest bookie, {forecast.fullest_bookie}"
    loss += f" ({about} {format_bytes(need.needed_bytes + need.no_source_bytes)})"
    if forecast.absorbs_loss is None:
        return f"not all ledgers and bookies were checked, so it is unknown whether the cluster could {loss}"
    if forecast.absorbs_loss:
        return f"the cluster could {loss}"
    single = f"{format_bytes(need.no_source_bytes)} have no other replica" if need.no_source_bytes else ""
    return f"the cluster could not {loss}: {'; '.join(filter(None, (single, _describe_shortages(need))))}"


def are_repairs_held_by_pause(snapshot: Snapshot) -> bool:
    """Return whether a bookie that lacks space for repairs has deleted ledgers that a pause keeps."""
    if snapshot.replication.value is None or not snapshot.replication.value.deletions_paused:
        return False
    full = map(snapshot.bookie, snapshot.space_forecast.repairs.full_bookies)
    return any(bookie and bookie.capacity and bookie.capacity.pool_repair_bytes for bookie in full)


def _describe_shortages(need: SpaceNeed) -> str:
    parts = []
    if need.no_target_bytes:
        parts.append(f"{format_bytes(need.no_target_bytes)} have no writable spare bookie")
    if need.missing_bytes:
        parts.append(
            f"{format_bytes(need.missing_bytes)} do not fit, in replicas of up to"
            f" {format_bytes(need.largest_bytes)}; add a bookie, delete ledgers, or add space on"
            f" {first_of(need.full_bookies, 3)}"
        )
    return "; ".join(parts)


def describe_maintenance(snapshot: Snapshot) -> str:
    """Return a phrase for the ledgers that only lack replicas on bookies in maintenance, or ""."""
    counts = _current_counts(snapshot)
    if counts is None or not counts.only_in_maintenance:
        return ""
    ledgers_have = count_of(counts.only_in_maintenance, "ledger has", "ledgers have")
    return f"{ledgers_have} replicas on a bookie that is down for maintenance"


def repair_start(snapshot: Snapshot) -> str:
    """Return when the auditor marks the unmarked ledgers, such as "starts in 4m20s".

    The result is empty if there are none, or if autorecovery is not working. It follows the rules of
    `autorecovery.auditor.lost_bookies`.
    """
    found, replication = under_replicated(snapshot), snapshot.replication.value
    counts = _current_counts(snapshot)
    if found is None or replication is None or counts is None or not found.unmarked:
        return ""
    if not (replication.running and replication.enabled):
        return ""
    marked = {bookie_id for marker in replication.marks for bookie_id in marker.missing}
    waiting = [each for each in _lost_bookies(snapshot) if counts.by_lost_bookie[each] and each not in marked]
    if not waiting:  # the auditor is marking them, or the scan is older than their repair
        return "" if replication.mark_count else "is due"
    delay_s = replication.configured_delay_s
    delay_ms = 1000 * ((replication.lost_bookie_delay_s or 0) if delay_s is None else delay_s)
    if not delay_ms or len(waiting) + len(counts.bookies_in_maintenance) > 1:
        return "is due"
    since_ms = down_since_ms(waiting[0], snapshot.events)
    if since_ms is None:
        return f"starts within {format_span(delay_ms)}"
    # A new auditor starts the delay again.
    left_ms = max(since_ms, replication.auditor_since_ms or 0) + delay_ms - snapshot.taken_ms
    return f"starts in {format_span(min(left_ms, delay_ms))}" if left_ms >= 1000 else "is due"


def ledgers_on(snapshot: Snapshot, bookie_id: str) -> UnderReplicated | None:
    """Return the number of ledgers that have replicas on a lost bookie, or None if it is unknown."""
    counts, store = snapshot.counts.value, snapshot.store.value
    if counts is None or bookie_id not in counts.by_lost_bookie:
        return None
    if store is None or store.refusing_bookies or store.migration_text:  # the metadata may be out of date
        return None
    found = UnderReplicated(counts.by_lost_bookie[bookie_id], counts.complete and not counts.damaged)
    return found if found.ledgers or (found.complete and snapshot.counts.error is None) else None


def unreadable_ledgers(snapshot: Snapshot) -> list[ReplicationMarker]:
    """Return a sample of the ledgers that cannot be read or recovered unless a bookie returns."""
    replication, counts = snapshot.replication.value, _current_counts(snapshot)
    if replication is None:
        return []
    marked = [marker for marker in replication.marks if marker.unreadable]
    if marked or counts is None or (replication.running and replication.enabled):
        return marked
    return list(counts.unreadable)


def are_only_imports_blocked(snapshot: Snapshot) -> bool:
    """Return whether marked ledgers cannot be re-replicated, and all of them are unfinished imports."""
    markers = () if snapshot.replication.value is None else snapshot.replication.value.marks
    return {marker.obstacle for marker in markers if marker.obstacle} == {UNFINISHED_IMPORT}


def unmarked_ledgers(snapshot: Snapshot) -> list[ReplicationMarker]:
    """Return a sample of the under-replicated ledgers that the auditor has not marked."""
    found, replication = under_replicated(snapshot), snapshot.replication.value
    counts = _current_counts(snapshot)
    if found is None or replication is None or counts is None:
        return []
    if len(replication.marks) < replication.mark_count:  # any ledger may have a marker that was not read
        return []
    marked = {marker.ledger_id for marker in replication.marks}
    # Once a bookie is audited, its ledgers without a marker have been repaired since the last scan.
    audited = {bookie_id for marker in replication.marks for bookie_id in marker.missing}
    waiting = [each for each in counts.exposed if not audited.issuperset(each.missing)]
    return [each for each in waiting if each.ledger_id not in marked][: found.unmarked]


def is_scan_outdated(snapshot: Snapshot) -> bool:
    """Return whether the lost bookies or their maintenance have changed since the last scan began."""
    return snapshot.counts.value is not None and _current_counts(snapshot) is None


def _current_counts(snapshot: Snapshot) -> LedgerCounts | None:
    """Return the counts of the last scan, or None if it saw other lost bookies than the snapshot has."""
    counts = snapshot.counts.value
    lost = {bookie.bookie_id for bookie in snapshot.bookies if bookie.state is BookieState.LOST}
    if counts is None or counts.on_missing_bookies is None or lost != counts.by_lost_bookie.keys():
        return None
    return counts if lost.difference(_lost_bookies(snapshot)) == set(counts.bookies_in_maintenance) else None


def _lost_bookies(snapshot: Snapshot) -> list[str]:
    """Return the lost bookies that are not in maintenance."""
    return [
        bookie.bookie_id
        for bookie in snapshot.bookies
        if bookie.state is BookieState.LOST and not bookie.in_maintenance(snapshot.taken_ms)
    ]


def _marked_for_other_reasons(replication: Replication, snapshot: Snapshot) -> int:
    """Count the listed markers of ledgers that the scan does not count, because no bookie is missing."""
    present = {bookie.bookie_id for bookie in snapshot.bookies}.difference(_lost_bookies(snapshot))
    return sum(present.issuperset((*marker.missing, *marker.bookies)) for marker in replication.marks)


def _why_unknown(snapshot: Snapshot) -> str:
    if error := snapshot.membership.error or snapshot.replication.error or snapshot.counts.error:
        return error
    if failing := failing_bookies(snapshot):
        if snapshot.reaches_no_bookie:
            return "no bookie responds"
        return f"{failing[0]} does not respond, but is still registered"
    return "not all ledgers have been checked"
