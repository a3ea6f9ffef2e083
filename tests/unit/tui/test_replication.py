"""The screen that shows the progress of re-replication."""

from dataclasses import replace

import pytest

from bkctl.monitoring.snapshot import (
    BookieState,
    LedgerCounts,
    Reading,
    Replication,
    ReplicationMarker,
    Snapshot,
    SpaceForecast,
    SpaceNeed,
)
from tests.unit.monitoring.fake_source import START_MS
from tests.unit.monitoring.snapshots import ONE, TWO, bookie, snapshot
from tests.unit.tui.stage import Stage, later, play, still

pytestmark = pytest.mark.system  # each test draws the whole view

BLOCKED = ReplicationMarker(7, (TWO,), START_MS, obstacle="no replacement bookie is writable")
IN_WORK = ReplicationMarker(9, (TWO,), START_MS, "worker-1", START_MS, 1 << 20)


def seen(mark_count: int, *marks: ReplicationMarker, **changes: object) -> Snapshot:
    told = Replication(auditor=ONE, audited=True, mark_count=mark_count, marks=marks)
    return snapshot(replication=Reading(replace(told, **changes), START_MS))  # type: ignore[arg-type]


def test_it_reports_how_many_are_left_and_when_they_are_fully_replicated() -> None:
    async def story(stage: Stage) -> None:
        await stage.press("6")
        for step, count in enumerate((600, 550, 500, 450), 1):
            feed.give(later(seen(count, BLOCKED, IN_WORK, worker_count=3, busy_count=1), 2_000 * step))
            await stage.until(lambda count=count: f"{count} ledgers" in stage.text)  # type: ignore[misc]
        assert "17s at 25/s, 1 blocked" in stage.line_of("ETA")
        assert "on, 1 of 3 busy" in stage.line_of("repairs")
        assert "2 of 450" in stage.lines[2]
        assert "blocked" in stage.line_of("no replacement bookie is writable")
        assert "1.0 MiB" in stage.line_of("worker-1")
        await stage.press("/")
        await stage.type("worker=worker")
        await stage.press("enter")
        assert "no replacement" not in stage.text

    app, feed = still(seen(650))
    play(app, story, (160, 30))


def test_the_space_for_repairs_and_for_the_next_loss_is_shown():
    async def story(stage):
        await stage.press("6")
        assert "84.0 MiB, fits" in stage.line_of("next loss")
        short = SpaceForecast(SpaceNeed(84 << 20, 84 << 20), complete=True)
        feed.give(later(replace(seen(7), space_forecast=short), 2_000))
        await stage.until(lambda: "84.0 MiB, 84.0 MiB short" in stage.text)
        assert "needs 84.0 MiB more" in stage.line_of("ETA")

    app, feed = still(replace(seen(0), space_forecast=SpaceForecast(loss=SpaceNeed(84 << 20), complete=True)))
    play(app, story, (80, 24))


def test_recordings_of_older_versions_show_less() -> None:
    async def story(stage: Stage) -> None:
        await stage.press("6")
        assert "disabled, 1 busy" in stage.line_of("repairs")
        assert stage.line_of("auditor").split("│")[1].split() == ["auditor", ONE]

    play(still(seen(1, replace(IN_WORK, length_bytes=None), enabled=False))[0], story, (80, 24))


def test_without_an_auditor_repairs_are_not_running_and_the_metadata_is_counted() -> None:
    async def story(stage: Stage) -> None:
        for screen in "16":
            await stage.press(screen)
            assert "not running" in stage.line_of("repairs")
            assert "50 ledgers" in stage.line_of("pending")
        assert "bkctl autorecovery start" in stage.text

    counts = LedgerCounts(60, complete=True, on_missing_bookies=50, by_lost_bookie={TWO: 50})
    stopped = snapshot(
        bookie(ONE),
        bookie(TWO, state=BookieState.LOST),
        counts=Reading(counts, START_MS),
        replication=Reading(Replication(audited=True), START_MS),
    )
    play(still(stopped)[0], story, (80, 24))


def test_a_marked_ledger_is_shown_with_its_stream() -> None:
    async def story(stage: Stage) -> None:
        await stage.press("6")
        assert "stream orders" in stage.line_of("worker-1")

    play(still(seen(1, replace(IN_WORK, owner="stream orders")))[0], story, (160, 30))
