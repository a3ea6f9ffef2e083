"""The poller over a fake cluster: its requests, its handling of failures, and its snapshots."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from bkctl.errors import BadInputError, MetadataSerializationError, MetadataUnreachableError
from bkctl.formats.availability import Availability
from bkctl.monitoring.event_log import EVENTS_MAX
from bkctl.monitoring.health_checks import find_unchecked
from bkctl.monitoring.ledger_scan import ScanPosition
from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.settings import PollerSettings
from bkctl.monitoring.snapshot import BookieState, LedgerQuery, Replication, Severity, Snapshot, Space
from bkctl.monitoring.sources.api import Member
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment, Versioned
from tests.support.polling import eventually_async
from tests.unit.monitoring.fake_source import FakeClock, FakeSource, bookie_id, ledger

pytestmark = pytest.mark.instant

# All answer at once, also where the machine halts meanwhile.
QUICK = PollerSettings(refresh_wait_ms=600_000, timeout_ms=600_000, slice_pause_ms=0)
HASTY = replace(QUICK, refresh_wait_ms=30)  # where a bookie hangs


class Stage:
    """A collector, its source and its clock."""

    def __init__(self, settings: PollerSettings = QUICK) -> None:
        self.source = FakeSource()
        self.source.add_bookies(3)
        self.clock = FakeClock()
        self.collector = ClusterPoller(self.source, settings, self.clock)

    async def after(self, elapsed_ms: int = 2_000) -> Snapshot:
        """The next snapshot, that much later."""
        self.clock.now_ms += elapsed_ms
        return await self.collector.refresh()

    async def passed(self) -> Snapshot:
        """A snapshot after a whole pass over the ledgers."""
        return await self.collector.collect_once()


@asynccontextmanager
async def staged(settings: PollerSettings = QUICK) -> AsyncIterator[Stage]:
    stage = Stage(settings)
    try:
        yield stage
    finally:
        await stage.collector.close()


def codes(snapshot: Snapshot) -> list[tuple[str, str]]:
    return [(problem.code, problem.subject) for problem in snapshot.problems]


async def test_a_dead_proxy_is_named_and_no_bookie_is_called_down() -> None:
    async with staged() as stage:
        await stage.after()
        stage.source.fails["members", None] = TimeoutError()
        stage.source.proxy_failure = "the proxy has failed"
        for number in range(3):
            stage.source.stop(number)
        found = await stage.after()
        assert codes(found) == [("METADATA_UNREACHABLE", ""), ("NO_BOOKIE_REACHABLE", "")]
        assert found.problems[0].text == "the proxy has failed"
        assert "down" not in found.describe_bookies()
        assert {event.kind for event in found.events} == {"metadata_unreachable", "bookies_unreachable"}


async def test_a_healthy_cluster_has_no_problem_and_no_event() -> None:
    async with staged() as stage:
        for _ in range(3):
            snapshot = await stage.after()
        assert [b.condition for b in snapshot.bookies] == ["rw"] * 3
        assert (snapshot.problems, snapshot.events, snapshot.state) == ((), (), "ok")
        assert snapshot.membership.age_ms(snapshot.taken_ms) == 0


async def test_a_bookie_that_dies_is_down_at_the_next_refresh_and_lost_once_its_session_ends() -> None:
    async with staged() as stage:
        await stage.after()
        stage.source.stop(1)
        down = await stage.after()
        assert down.bookies[1].condition == "down"
        assert codes(down) == [("BOOKIE_UNREACHABLE", bookie_id(1))]
        stage.source.set_state(1, BookieState.LOST)
        lost = await stage.after()
        assert codes(lost) == [("BOOKIE_LOST", bookie_id(1))]
        assert [(e.kind, e.time_ms) for e in lost.events] == [
            ("bookie_down", down.taken_ms),
            ("bookie_lost", lost.taken_ms),
        ]
        assert lost.state == "unhealthy"


async def test_what_cannot_be_read_again_keeps_its_value_and_reports_since_when() -> None:
    async with staged() as stage:
        first = await stage.after()
        stage.source.stop(0)
        failing = await stage.after()
        later = await stage.after(10_000)
        space = later.bookies[0].space
        assert space.value == first.bookies[0].space.value
        assert space.age_ms(later.taken_ms) == 12_000
        assert space.failing_since_ms == failing.taken_ms
        assert "connection refused" in str(space.error)


async def test_a_bookie_that_hangs_delays_no_other_and_is_queried_once() -> None:
    async with staged(HASTY) as stage:
        stage.source.fails["space", bookie_id(2)] = True
        for _ in range(3):
            snapshot = await stage.after()
        assert snapshot.bookies[2].space.value is None
        assert snapshot.bookies[0].space.age_ms(snapshot.taken_ms) == 0
        assert stage.source.calls.count("space") == 2 * 3 + 1


async def test_an_answer_that_takes_too_long_is_a_failure() -> None:
    async with staged() as stage:
        stage.collector = ClusterPoller(stage.source, replace(QUICK, timeout_ms=20), stage.clock)
        stage.source.fails["space", bookie_id(2)] = True
        snapshot = await stage.after()
        assert snapshot.bookies[2].space.error == "no response within 0.04 s"  # two probes
        assert snapshot.bookies[2].condition == "down"


async def test_a_metadata_store_that_is_gone_leaves_the_old_list_and_one_problem() -> None:
    async with staged() as stage:
        await stage.after()
        for what in ("members", "replication", "ledger_ranges"):
            stage.source.fails[what, None] = MetadataUnreachableError("zk1:2181: connection loss")
        gone = await stage.after(6_000)
        assert len(gone.bookies) == 3
        assert codes(gone) == [("METADATA_UNREACHABLE", "")]
        assert gone.membership.age_ms(gone.taken_ms) == 6_000
        stage.source.fails.clear()
        back = await stage.after(6_000)
        assert back.problems == ()
        assert [event.kind for event in back.events] == ["metadata_unreachable", "metadata_reachable"]


async def test_nothing_ever_read_is_a_snapshot_too() -> None:
    async with staged() as stage:
        stage.source.fails["members", None] = MetadataUnreachableError("no route to host")
        snapshot = await stage.after()
        assert (snapshot.membership.value, snapshot.bookies) == (None, ())
        assert codes(snapshot) == [("METADATA_UNREACHABLE", "")]


class SlowToList(FakeSource):
    """Lists the bookies only once one of them was asked for a LAC: in the second half of a refresh."""

    async def members(self) -> list[Member]:
        await eventually_async(lambda: "lac" in self.calls)
        return await super().members()


async def test_bookies_whose_list_comes_late_in_the_first_refresh_are_not_new() -> None:
    async with staged() as stage:
        source = SlowToList(ledgers={LedgerId(7): ledger((0, 1, 2))})
        source.add_bookies(3)
        stage.collector = ClusterPoller(source, replace(QUICK, refresh_wait_ms=300), stage.clock)
        stage.collector.select(ledger_id=7)
        first = await stage.after()
        assert (first.membership.value, first.bookies, first.problems) == (None, (), ())
        second = await stage.after()
        assert (second.membership.value, second.events) == (3, ())


@pytest.mark.parametrize("state", [BookieState.READONLY, BookieState.LOST])
async def test_without_a_writable_bookie_the_cluster_is_unhealthy(state: BookieState) -> None:
    async with staged() as stage:
        for number in range(3):
            stage.source.set_state(number, state)
        snapshot = await stage.after()
        assert ("NO_WRITABLE_BOOKIE", "") in codes(snapshot)
        assert snapshot.state == "unhealthy"


async def test_a_full_disk_is_an_error_before_the_bookie_gives_up() -> None:
    async with staged() as stage:
        for number, free in enumerate((0.2, 0.08, 0.04)):
            space = stage.source.spaces[bookie_id(number)]
            stage.source.spaces[bookie_id(number)] = replace(space, free_bytes=int(space.total_bytes * free))
        problems = (await stage.after()).problems
        assert [(p.code, p.severity, p.subject) for p in problems] == [
            ("DISK_NEARLY_FULL", Severity.ERROR, bookie_id(2)),
            ("DISK_NEARLY_FULL", Severity.WARNING, bookie_id(1)),
        ]


async def test_replication_is_reported_with_its_changes() -> None:
    async with staged() as stage:
        stage.source.underreplication = Replication(auditor=bookie_id(0), audited=True)
        await stage.after()
        stage.source.underreplication = Replication(enabled=False, auditor=None, audited=True, mark_count=7)
        changed = await stage.after(6_000)
        assert [c for c, _ in codes(changed)] == [
            "LEDGERS_UNDERREPLICATED",
            "REPLICATION_DISABLED",
            "AUDITOR_MISSING",
        ]
        assert changed.state == "degraded"
        kinds = ["replication_switched", "auditor_changed", "ledgers_marked"]
        assert [event.kind for event in changed.events] == kinds


async def test_replication_is_not_asked_at_every_refresh() -> None:
    async with staged() as stage:
        for _ in range(5):
            await stage.after(1_000)
        assert stage.source.calls.count("replication") == 1
        await stage.after(1_000)
        assert stage.source.calls.count("replication") == 2


async def test_a_scan_finds_replicas_that_are_too_close_together() -> None:
    async with staged() as stage:
        stage.source.ledgers = {LedgerId(n): ledger((0, 1 + n % 2)) for n in range(9)}
        assert (await stage.passed()).counts.value.one_rack is None  # type: ignore[union-attr]
        stage.source.rack_mapping = {bookie_id(0): "/a", bookie_id(1): "/a", bookie_id(2): "/b"}
        seen = await stage.passed()
        assert seen.counts.value.one_rack == 5  # type: ignore[union-attr]
        assert ("COPIES_IN_ONE_RACK", "") in codes(seen)


async def test_a_pass_counts_all_ledgers_and_keeps_the_window() -> None:
    async with staged() as stage:
        for number in range(2_500):
            closed = number % 5 != 0
            state = MetadataState.CLOSED if closed else MetadataState.OPEN
            stage.source.ledgers[LedgerId(number)] = ledger((0, 1, 2), state=state, last_entry_id=9)
        stage.collector.select(query=LedgerQuery(state="CLOSED", sort="ledger_id", offset=10, limit=5))
        snapshot = await stage.passed()
        counts, page = snapshot.counts.value, snapshot.page.value
        assert counts is not None
        assert page is not None
        assert (counts.ledgers, counts.open, counts.closed, counts.complete) == (2500, 500, 2000, True)
        assert counts.closed_bytes == 2000 * 10 * 1024
        assert page.matched == 2000
        assert [row.ledger_id for row in page.rows] == [13, 14, 16, 17, 18]


@pytest.mark.parametrize(
    ("query", "found"),
    [
        (LedgerQuery(text="entries>=30"), [2, 3]),
        (LedgerQuery(text="entries>=30", inverse=True), [0, 1]),
        (LedgerQuery(text="owner=orders-1"), [1]),
        (LedgerQuery(text="orders-[12] !orders-1"), [2]),
        (LedgerQuery(bookie_id=bookie_id(3)), [1, 2, 3]),
        (LedgerQuery(bookie_id=bookie_id(3), inverse=True), [0]),
        (LedgerQuery(state="CLOSED", text="length<20k"), [0]),
    ],
)
async def test_a_pass_finds_by_values_patterns_and_the_inverse(query: LedgerQuery, found: list[int]) -> None:
    async with staged() as stage:
        for n in range(4):
            stage.source.ledgers[LedgerId(n)] = ledger(
                (n, n + 1, n + 2), state=MetadataState.CLOSED, last_entry_id=10 * n + 9, owner=f"orders-{n}"
            )
        stage.collector.select(query=replace(query, sort="ledger_id"))
        page = (await stage.passed()).page.value
        assert page is not None
        assert [row.ledger_id for row in page.rows] == found


async def test_a_pass_stops_when_its_time_is_up_and_says_so() -> None:
    async with staged() as stage:
        stage.collector = ClusterPoller(stage.source, replace(QUICK, scan_ms_max=0), stage.clock)
        stage.source.ledgers = {LedgerId(n): ledger((0, 1)) for n in range(500)}
        counts = (await stage.passed()).counts.value
        assert counts is not None
        assert (counts.ledgers, counts.complete, counts.estimated_total) == (64, False, 500)


class Halting(FakeSource):
    """Never tells of ledger 64, and two minutes have passed, by the loop's clock, once it is asked."""

    async def ledger(self, ledger_id: LedgerId) -> Versioned[LedgerMetadata]:
        if ledger_id == 64:
            loop = asyncio.get_running_loop()
            clock = loop.time
            loop.time = lambda: clock() + 120  # type: ignore[method-assign]
            await asyncio.Event().wait()
        return await super().ledger(ledger_id)


async def test_a_scan_that_stalls_reports_what_it_saw_and_delays_nothing() -> None:
    async with staged() as stage:
        source = Halting(ledgers={LedgerId(n): ledger((0, 1)) for n in range(500)})
        stage.collector = ClusterPoller(source, replace(QUICK, scan_ms_max=60_000), stage.clock)
        counts = (await stage.passed()).counts
        assert counts.value is not None
        assert (counts.value.ledgers, counts.value.complete, counts.error is None) == (64, False, False)


async def test_the_largest_quorums_of_open_ledgers_are_known() -> None:
    async with staged() as stage:
        closed = MetadataState.CLOSED
        stage.source.ledgers = {
            LedgerId(1): ledger((0, 1, 2), quorums=(2, 2)),
            LedgerId(2): ledger((0, 1), quorums=(1, 1)),
            LedgerId(3): ledger((0, 1, 2, 3, 4), quorums=(5, 3), state=closed, last_entry_id=3),
        }
        counts = (await stage.passed()).counts.value
        assert counts is not None
        assert (counts.open_ensemble_max, counts.open_write_quorum_max) == (3, 2)


async def test_one_snapshot_has_the_failure_of_a_bookie_that_hangs_and_probes_it_twice() -> None:
    async with staged() as stage:
        stage.collector = ClusterPoller(stage.source, replace(QUICK, timeout_ms=50), stage.clock)
        stage.source.fails["space", bookie_id(2)] = True
        snapshot = await stage.passed()
        assert [bookie.condition for bookie in snapshot.bookies] == ["rw", "rw", "down"]
        assert snapshot.pending_bookies == ()
        assert stage.source.calls.count("space") == 2 * 2 + 2


@pytest.mark.parametrize("delays_s", [(4, 4), (100, 1)], ids=["slow", "first request lost"])
async def test_a_slow_probe_does_not_make_a_bookie_unreachable(
    monkeypatch: pytest.MonkeyPatch, delays_s: tuple[int, int]
) -> None:
    stage, delays, space = Stage(PollerSettings()), itertools.cycle(delays_s), FakeSource.space

    async def slow(source: FakeSource, asked: BookieId) -> Space:
        if asked == bookie_id(2):
            await asyncio.sleep(next(delays))
        return await space(source, asked)

    monkeypatch.setattr(FakeSource, "space", slow)
    snapshot = await stage.passed()
    await stage.collector.close()
    assert [bookie.condition for bookie in snapshot.bookies] == ["rw", "rw", "rw"]
    assert snapshot.problems == ()


async def test_an_unexpected_error_counts_as_a_failure() -> None:
    """As that of a host name which no name server takes."""
    async with staged() as stage:
        odd = UnicodeError("label empty or too long")
        stage.source.fails = {("space", bookie_id(2)): odd, ("ledger_ranges", None): odd}
        snapshot = await stage.passed()
        assert codes(snapshot) == [("BOOKIE_UNREACHABLE", bookie_id(2)), ("LEDGERS_PARTIALLY_SEEN", "")]
        assert snapshot.counts.error == "label empty or too long"


async def test_bookies_that_have_not_responded_yet_are_known() -> None:
    async with staged(HASTY) as stage:
        stage.source.fails["space", bookie_id(2)] = True
        stage.source.set_state(1, BookieState.LOST)
        snapshot = await stage.after()
        assert snapshot.pending_bookies == (bookie_id(2),)
        missed = find_unchecked(snapshot, ledgers=False, replication=False)
        assert [(p.code, p.subject) for p in missed] == [("BOOKIE_UNREACHABLE", bookie_id(2))]


async def test_statistics_and_replication_are_asked_only_where_they_are_wanted() -> None:
    async with staged() as stage:
        settings = replace(QUICK, statistics=False, replication=False)
        stage.collector = ClusterPoller(stage.source, settings, stage.clock)
        snapshot = await stage.after()
        assert {"statistics", "replication"}.isdisjoint(stage.source.calls)
        assert snapshot.bookies[0].space.value is not None


async def test_corrupt_metadata_is_counted_and_deleted_ledgers_are_not() -> None:
    async with staged() as stage:
        stage.source.ledgers = {LedgerId(n): ledger((0, 1)) for n in range(4)}
        stage.source.fails["ledger", LedgerId(2)] = MetadataSerializationError("nonsense")
        snapshot = await stage.passed()
        assert snapshot.counts.value is not None
        assert (snapshot.counts.value.ledgers, snapshot.counts.value.damaged) == (4, 1)
        assert codes(snapshot) == [("LEDGER_METADATA_DAMAGED", "")]


async def test_a_stray_node_is_counted_once_however_often_its_directory_is_read() -> None:
    async with staged(replace(QUICK, scan_ms_max=60000)) as stage:
        stage.source.ledgers = {LedgerId(n): ledger((0, 1)) for n in range(9)}
        stage.source.strays = ["/ledgers/00/0000/odd"]
        stage.collector.scanner.position = ScanPosition(5)
        counts = (await stage.passed()).counts.value
        assert counts is not None
        assert (counts.complete, counts.ledgers, counts.damaged) == (True, 10, 1)


async def test_a_query_that_cannot_be_answered_is_refused_at_once() -> None:
    async with staged() as stage:
        with pytest.raises(BadInputError, match="cannot be sorted by colour"):
            stage.collector.select(query=LedgerQuery(sort="colour"))


async def test_open_ledgers_of_the_window_get_their_lac_rate_and_new_ensembles() -> None:
    async with staged() as stage:
        one = LedgerId(7)
        stage.source.ledgers[one] = ledger((0, 1))
        stage.source.lacs[one, bookie_id(1)] = 100
        await stage.passed()
        stage.source.lacs[one, bookie_id(1)] = 500
        stage.source.ledgers[one] = ledger((0, 1), (0, 2), starts=(0, 101))
        snapshot = await stage.after(2_000)
        assert snapshot.page.value is not None
        (row,) = snapshot.page.value.rows
        assert (row.lac, row.entries_per_second, row.segment_count) == (100, 0, 2)
        assert [(e.kind, e.subject) for e in snapshot.events] == [("ensemble_changed", "7")]
        stage.source.lacs[one, bookie_id(2)] = 499
        await stage.after(2_000)
        stage.source.lacs[one, bookie_id(2)] = 999
        (row,) = (await stage.after(2_000)).page.value.rows  # type: ignore[union-attr]
        assert (row.lac, row.entries_per_second) == (999, 250)


async def test_the_last_scan_counts_for_a_ledger_that_is_no_longer_followed() -> None:
    async with staged(replace(QUICK, lac_rows_max=1)) as stage:
        one, other = LedgerId(7), LedgerId(8)
        stage.source.ledgers[one] = ledger((0, 1))
        stage.source.lacs = {(one, bookie_id(0)): 4, (other, bookie_id(0)): 9}
        await stage.passed()
        (row,) = (await stage.after()).page.value.rows  # type: ignore[union-attr]
        assert (row.lac, row.entries_per_second) == (4, 0)
        stage.source.ledgers[other] = ledger((0, 1))  # newer, so it takes the only place
        newer, older = (await stage.passed()).page.value.rows  # type: ignore[union-attr]
        assert (newer.lac, older.lac, older.entries_per_second) == (9, None, None)
        stage.source.ledgers[other] = ledger((0, 1), state=MetadataState.CLOSED, last_entry_id=9)
        rows = (await stage.passed()).page.value.rows  # type: ignore[union-attr]
        assert [(row.ledger_id, row.state) for row in rows] == [(7, "OPEN"), (8, "CLOSED")]


async def test_a_bookie_that_hangs_does_not_hide_how_far_a_ledger_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bkctl.monitoring.poller._LAC_SHARE", 0.001)

    async with staged() as stage:
        one = LedgerId(7)
        stage.source.ledgers[one] = ledger((0, 1))
        stage.source.lacs[one, bookie_id(0)] = 4
        stage.source.fails["lac", bookie_id(1)] = True
        (row,) = (await stage.passed()).page.value.rows  # type: ignore[union-attr]
        assert row.lac == 4
        stage.source.stop(0)
        stage.source.stop(1)
        (row,) = (await stage.after()).page.value.rows  # type: ignore[union-attr]
        assert (row.lac, row.entries_per_second) == (4, None)


async def test_the_only_entry_of_a_ledger_is_looked_for() -> None:
    async with staged() as stage:
        one = LedgerId(7)
        stage.source.ledgers[one] = ledger((0, 1))
        stage.source.lacs[one, bookie_id(0)] = 0
        stage.source.stored[one, bookie_id(0)] = Availability.of([0])
        stage.collector.select(ledger_id=one)
        await stage.after()
        view = (await stage.after()).ledger
        assert view is not None
        assert view.value is not None
        assert [r.present.value for r in view.value.replicas] == [(1,), (0,)]


async def test_entries_beyond_the_lac_are_counted_although_none_is_confirmed() -> None:
    async with staged() as stage:
        one = LedgerId(7)
        stage.source.ledgers[one] = ledger((0, 1))
        stage.source.stored[one, bookie_id(0)] = Availability.of(range(30))
        stage.collector.select(ledger_id=one)
        await stage.after()
        view = (await stage.after()).ledger.value
        assert (view.beyond_lac, [replica.beyond_lac for replica in view.replicas]) == (30, [30, 0])


async def test_the_inspected_ledger_shows_lac_and_replicas_of_each_bookie() -> None:
    async with staged() as stage:
        one = LedgerId(7)
        stage.source.ledgers[one] = ledger((0, 1, 2), quorums=(3, 2))
        stage.source.lacs |= {(one, bookie_id(0)): 9, (one, bookie_id(1)): 8}
        stage.source.stored[one, bookie_id(0)] = Availability.of(range(10))
        stage.source.stored[one, bookie_id(1)] = Availability.of([0, 1, 2, 3, 4, 8, 9])
        stage.source.stop(2)
        stage.collector.select(ledger_id=one)
        await stage.after()  # the LACs tell how far to list
        view = (await stage.after()).ledger
        assert view is not None
        assert view.value is not None
        assert (view.value.last_entry_id, view.value.bucket_entries, view.value.row.lac) == (9, 1, 9)
        assert [r.lac.value for r in view.value.replicas] == [9, 8, None]
        assert [r.expected for r in view.value.replicas] == [(1,) * 10] * 3
        assert view.value.replicas[0].present.value == (1,) * 10
        assert view.value.replicas[1].present.value == (1, 1, 1, 1, 1, 0, 0, 0, 1, 1)
        assert view.value.replicas[2].present.value is None
        assert view.value.replicas[2].lac.error is not None
        changed = replace(
            stage.source.ledgers[one],
            segments=(
                *stage.source.ledgers[one].segments,
                Segment(EntryId(10), (bookie_id(0), bookie_id(1), bookie_id(5))),
            ),
        )
        stage.source.ledgers[one] = changed
        events = (await stage.after()).events
        assert ("ensemble_changed", "7") in [(event.kind, event.subject) for event in events]


async def test_entries_added_since_a_bookie_listed_its_own_are_not_missing() -> None:
    async with staged() as stage:
        one = LedgerId(7)
        stage.source.ledgers[one] = ledger((0, 1))
        stage.source.lacs[one, bookie_id(0)] = 9
        stage.source.stored[one, bookie_id(0)] = Availability.of(range(10))
        stage.collector.select(ledger_id=one)
        await stage.after()
        await stage.after()
        stage.source.lacs[one, bookie_id(0)] = 500
        view = (await stage.after()).ledger
        assert view is not None
        assert view.value is not None
        assert view.value.bucket_entries == 8
        assert view.value.replicas[0].present.value == (8,)  # the only whole bucket by then
        stage.source.stored[one, bookie_id(0)] = Availability.of(range(501))
        view = (await stage.after(11_000)).ledger
        assert view is not None
        assert view.value is not None
        assert view.value.replicas[0].present.value == view.value.replicas[0].expected


async def test_a_ledger_that_is_not_there_is_an_error_in_its_place() -> None:
    async with staged() as stage:
        stage.collector.select(ledger_id=404)
        view = (await stage.after()).ledger
        assert view is not None
        assert view.value is None
        assert "no such ledger: 404" in str(view.error)
        stage.collector.select()
        assert (await stage.after()).ledger is None


async def test_bookies_that_are_gone_are_forgotten() -> None:
    async with staged(HASTY) as stage:
        await stage.after()
        stage.source.bookies.pop(bookie_id(2))
        snapshot = await stage.after()
        assert len(snapshot.bookies) == 2
        assert snapshot.events[-1].kind == "bookie_removed"
        stage.source.add_bookies(3)
        stage.source.fails["space", bookie_id(2)] = True
        again = await stage.after()
        assert again.bookies[2].space.value is None  # not that of its earlier life


@pytest.mark.slow
async def test_events_are_bounded() -> None:
    async with staged() as stage:
        for number in range(EVENTS_MAX + 20):
            stage.source.set_state(0, BookieState.READONLY if number % 2 else BookieState.WRITABLE)
            snapshot = await stage.after()
        assert len(snapshot.events) == EVENTS_MAX


def test_run_publishes_until_it_is_cancelled_and_wakes_on_demand() -> None:
    async def run() -> None:
        source = FakeSource()
        source.add_bookies(2)
        source.ledgers = {LedgerId(n): ledger((0, 1)) for n in range(3)}
        collector = ClusterPoller(source, replace(QUICK, refresh_ms=3_600_000))
        published: asyncio.Queue[Snapshot] = asyncio.Queue()
        task = asyncio.create_task(collector.run(published.put_nowait))
        await published.get()
        collector.select(query=LedgerQuery(sort="ledger_id"))
        await published.get()
        collector.refresh_soon()
        snapshot = await published.get()
        while snapshot.page.value is None:
            collector.refresh_soon()
            snapshot = await published.get()
        assert [row.ledger_id for row in snapshot.page.value.rows] == [0, 1, 2]
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await collector.close()
        assert source.closed

    asyncio.run(run())


async def test_a_scan_continues_where_the_last_one_ended() -> None:
    """It remembers damaged ledgers and looks at them again."""
    async with staged() as stage:
        stage.collector = ClusterPoller(stage.source, replace(QUICK, scan_ms_max=0), stage.clock)
        stage.source.ledgers = {LedgerId(n): ledger((0, 1)) for n in range(200)}
        for number in (3, 150):
            stage.source.fails["ledger", LedgerId(number)] = MetadataSerializationError("damaged")
        looks = []
        for _ in range(5):
            counts = (await stage.passed()).counts.value
            assert counts is not None
            looks.append((counts.ledgers, counts.damaged, stage.collector.scanner.position.ledger_id))
        assert looks == [(64, 1, 64), (65, 1, 128), (65, 2, 192), (10, 2, 200), (65, 2, 64)]
        assert stage.collector.scanner.position.damaged == (3, 150)
        del stage.source.fails["ledger", LedgerId(150)]
        await stage.passed()
        position = stage.collector.scanner.position
        assert position == ScanPosition(128, (3,))
        stage.collector = ClusterPoller(stage.source, replace(QUICK, scan_ms_max=60_000), stage.clock)
        stage.collector.scanner.position = position
        counts = (await stage.passed()).counts.value
        assert counts is not None
        assert (counts.ledgers, counts.damaged, counts.complete) == (200, 1, True)
        assert stage.collector.scanner.position == ScanPosition()
