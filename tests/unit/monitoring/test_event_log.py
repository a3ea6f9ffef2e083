"""Stored and derived events together, and what `top` keeps of them."""

from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.formats.events import Event, Severity
from bkctl.monitoring.event_log import EVENTS_MAX, EventMerger, RecentEvents
from bkctl.monitoring.events import events_between
from bkctl.monitoring.snapshot import LedgerPage, LedgerQuery, LedgerRow, Reading, Snapshot
from bkctl.monitoring.sources.rpc import statistics_of


def event(time_ms, kind="bookie_lost"):
    return Event(time_ms, Severity.INFO, kind, "1", "")


def test_each_event_is_passed_on_once_whichever_report_is_first():
    merger = EventMerger()
    assert merger.derived([event(1)]) == [event(1)]
    assert merger.stored([event(2)]) == []
    assert merger.stored([event(2), event(3)]) == [event(3)]
    assert merger.derived([event(4), event(5)]) == [event(5)]


def test_ledgers_do_not_displace_the_history():
    recent, history = RecentEvents(), [event(1)]
    for kind in ("ledger_closed", "ensemble_changed"):
        recent.update(history, [event(time_ms, kind) for time_ms in range(2, 1000)])
        assert (recent.events[0], len(recent.events)) == (event(1), EVENTS_MAX)


def test_an_outdated_scan_does_not_reopen_a_ledger():
    recovering, opened = (
        Snapshot(1, 1, page=Reading(LedgerPage(LedgerQuery(), 1, (LedgerRow(62, state, 1, 1, 1, 1, ()),))))
        for state in ("IN_RECOVERY", "OPEN")
    )
    assert events_between(recovering, opened) == ()
    assert [each.kind for each in events_between(opened, recovering)] == ["ledger_in_recovery"]


def test_repair_traffic_is_not_counted_as_adds():
    stats = pb.Stats(adds=pb.Operation(per_s=900), recovery_adds=pb.Operation(per_s=800))
    found = statistics_of(stats, version="", rates=True)
    assert (found.add.per_second, found.recovery_adds_per_second) == (100, 800)
