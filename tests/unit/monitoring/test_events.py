"""Events beyond those of bookies: problems that come and go, ledgers that are new or deleted."""

from dataclasses import replace
from itertools import pairwise

import pytest

from bkctl.monitoring.events import events_between, ledger_lifecycle_events
from bkctl.monitoring.health_checks import find_problems
from bkctl.monitoring.snapshot import (
    Event,
    LedgerCounts,
    LedgerPage,
    LedgerQuery,
    LedgerRow,
    Reading,
    Replication,
    ReplicationMarker,
    Severity,
    Snapshot,
    Space,
)
from tests.unit.monitoring.fake_source import START_MS, TIB
from tests.unit.monitoring.snapshots import ONE, bookie, snapshot, told

LATER_MS = START_MS + 2_000


def judged(seen: Snapshot, taken_ms: int = START_MS) -> Snapshot:
    return replace(seen, taken_ms=taken_ms, problems=find_problems(seen))


def kinds(events: tuple[Event, ...]) -> list[tuple[str, str]]:
    return [(event.kind, event.subject) for event in events]


def with_free(ratio: float) -> Snapshot:
    return judged(snapshot(bookie(ONE, space=Reading(Space(TIB, round(TIB * ratio)), START_MS))))


def test_a_disk_that_fills_is_reported_at_each_step_and_when_it_is_over() -> None:
    empty, fuller, full = with_free(0.5), with_free(0.08), with_free(0.03)
    (warned,) = events_between(empty, fuller)
    assert (warned.kind, warned.subject, warned.severity) == ("disk_nearly_full", ONE, Severity.WARNING)
    (worse,) = events_between(fuller, full)
    assert worse.severity is Severity.ERROR
    (over,) = events_between(full, empty)
    assert (over.kind, over.severity) == ("disk_nearly_full_over", Severity.INFO)
    assert events_between(full, full) == ()


def test_a_previously_unknown_value_is_not_a_change() -> None:
    unread = judged(snapshot(bookie(ONE, space=Reading())))
    assert events_between(unread, with_free(0.03)) == ()


def test_a_problem_of_a_bookie_that_is_gone_is_not_over() -> None:
    slow = judged(snapshot(bookie(ONE, space=Reading(Space(TIB, 0), START_MS)), bookie("b2:3181")))
    gone = judged(snapshot(bookie("b2:3181")))
    assert kinds(events_between(slow, gone)) == [("bookie_removed", ONE)]


def test_problems_that_other_events_cover_are_reported_once() -> None:
    down = judged(snapshot(bookie(ONE, space=Reading(None, None, "refused", START_MS)), bookie("b2:3181")))
    assert kinds(events_between(judged(snapshot(told(), bookie("b2:3181"))), down)) == [("bookie_down", ONE)]


def marked(count: int, *missing: str) -> Snapshot:
    marks = (ReplicationMarker(1, missing),) if missing else ()
    told = Replication(auditor=ONE, audited=True, mark_count=count, marks=marks)
    return snapshot(replication=Reading(told, START_MS))


def test_marks_that_go_are_reported_in_a_few_lines() -> None:
    """Of 10,000 ledgers that get their copies back, some at each refresh."""
    counts = [10_000, *range(9_990, 0, -30), 1, 0]
    texts = [
        event.text
        for before, after in pairwise(counts)
        for event in events_between(marked(before), marked(after))
    ]
    assert len(texts) < 15
    assert texts[0] == "8,190 ledgers are still under-replicated"
    assert texts[-2:] == ["1 ledger is still under-replicated", "all ledgers are fully replicated again"]


def test_new_marks_are_reported_as_a_number() -> None:
    counts = [0, 1, *range(50, 10_000, 30)]
    events = [
        event for before, after in pairwise(counts) for event in events_between(marked(before), marked(after))
    ]
    assert len(events) < 15
    assert (events[0].kind, events[0].severity) == ("ledgers_marked", Severity.WARNING)
    assert events[-1].text == "8,210 ledgers are under-replicated"


def test_the_next_lost_bookie_is_reported_among_many_marks() -> None:
    (event,) = events_between(marked(10_000, ONE), marked(10_001, ONE, "b2:3181"))
    assert event.text == "10,001 ledgers are under-replicated; missing replicas on b2:3181"


def row(ledger_id: int, state: str = "OPEN") -> LedgerRow:
    return LedgerRow(ledger_id, state, 1, 1, 1, 1, (ONE,))


def page(*rows: LedgerRow, matched: int | None = None, complete: bool = True) -> Snapshot:
    found = LedgerPage(LedgerQuery(), len(rows) if matched is None else matched, rows)
    counts = LedgerCounts(ledgers=found.matched, complete=complete)
    return replace(snapshot(), counts=Reading(counts, START_MS), page=Reading(found, START_MS))


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (page(row(1)), page(row(3), row(2), row(1)), [("ledger_created", "2"), ("ledger_created", "3")]),
        (page(), page(row(0)), [("ledger_created", "0")]),
        (page(row(1), row(2)), page(row(2)), [("ledger_deleted", "1")]),
        (page(row(2)), page(row(2), row(1)), []),  # an old one that came into the window
        (page(row(1), row(2)), page(row(2), matched=5), []),  # it may be beyond the window
        (page(row(1)), page(row(1), row(2), complete=False), []),
        (page(row(1), complete=False), page(row(1), row(2)), []),
    ],
)
def test_ledgers_are_created_and_deleted_as_far_as_the_window_reports(
    before: Snapshot, after: Snapshot, expected: list[tuple[str, str]]
) -> None:
    events = ledger_lifecycle_events(before, replace(after, taken_ms=LATER_MS))
    assert kinds(events) == expected
    assert all(event.time_ms == LATER_MS for event in events)
